"""One client of each kind in one room, half of them at each gateway."""

from functools import partial
from typing import Any

from tests.integration.node.party import LOBBY, Native, Party
from tests.integration.node.python_clients import PythonPhoenix, PythonRealtime
from tests.integration.node.stock_client import StockClient

#: These users connect through the balancer, which prefers gateway 0. The others connect directly.
BEHIND = ("olaf", "otto", "ruth", "rosa", "rita", "piet")
ALL_USERS = (*BEHIND, "oona", "orla", "paul", "nina", "nick")

#: The npm package of each user.
_PHOENIX = {"olaf": "phoenix-1-6", "oona": "phoenix-1-7", "orla": "phoenix-1-8"}
_SUPABASE = {"ruth": "realtime-2-10", "rosa": "realtime-2-99", "rita": "realtime-2-121"}


class Crowd:
    """Eleven users.

    ========  =====================================================
    olaf      phoenix 1.6
    oona      phoenix 1.7
    orla      phoenix 1.8
    otto      phoenix 1.8 without a socket: it polls
    ruth      realtime-js 2.10
    rosa      realtime-js 2.99
    rita      realtime-js 2.121
    piet      Python's realtime
    paul      Python's phoenix-channels-python-client
    nina      our own client, at gateway 0
    nick      our own client, at gateway 1
    ========  =====================================================
    """

    def __init__(self, party: Party) -> None:
        self._party = party
        self.stock: dict[str, StockClient] = {}
        self.natives: dict[str, Native] = {}
        self.marks: dict[str, int] = {}

    async def join_all(self) -> Crowd:
        """Connect all clients to the lobby, and wait until each sees all the others."""
        party = self._party
        front = await party.front(0)
        bases = {name: front.base if name in BEHIND else party.urls[1] for name in ALL_USERS}
        for name, package in _PHOENIX.items():
            self.stock[name] = await party.stock(package, name, f"{bases[name]}/socket")
        self.stock["otto"] = await party.stock(
            "phoenix-1-8", "otto", f"{front.base}/socket", polls=True
        )
        for name, package in _SUPABASE.items():
            self.stock[name] = await party.stock(package, name, f"{bases[name]}/realtime/v1")
        for name, client in self.stock.items():
            assert (await client.join(LOBBY, meta={"of": name}))["event"] == "ok", name
        self.piet = await party.enter(
            PythonRealtime(front.base, party.token("piet"), {"of": "piet"})
        )
        self.paul = await party.enter(
            PythonPhoenix(bases["paul"], party.token("paul"), {"of": "paul"})
        )
        self.natives["nina"] = await party.native("nina", 0, of="nina")
        self.natives["nick"] = await party.native("nick", 1, of="nick")
        await self.until_there(*ALL_USERS)
        return self

    async def until_there(self, *names: str) -> None:
        """Wait until each of the named users sees exactly these users."""
        keys = dict.fromkeys(names, 1)
        for name, client in self.stock.items():
            if name in names:
                await client.until_listed(LOBBY, **keys)
        for python, name in ((self.piet, "piet"), (self.paul, "paul")):
            if name in names:
                await python.until_there(**keys)
        for native in self.natives.values():
            await native.until(f"{names}", lambda native=native: set(native.there()) == set(names))  # type: ignore[misc]

    async def until_updated(self, key: str, n: int, *, by: tuple[str, ...] = ALL_USERS) -> None:
        """Wait until the clients in `by` have received a meta of `key` with the number `n`."""
        for name in by:
            condition = partial(self._shows, name, key, n)
            if name in self.natives:
                await self.natives[name].until(f"{key} shows {n}", condition)
            elif name in self.stock:
                await self.stock[name].until(f"{name} sees {key} show {n}", condition)
            else:
                await self._python(name).recorder.until(f"{name} sees {key} show {n}", condition)

    def _shows(self, name: str, key: str, n: int) -> bool:
        if name in self.natives:
            return any(meta.get("n") == n for meta in self.natives[name].there().get(key, []))
        return any(
            meta.get("n") == n
            for call in self._received(name)
            if call["event"] == "join" and call.get("key") == key
            for meta in call.get("metas") or []
        )

    def _python(self, name: str) -> PythonRealtime | PythonPhoenix:
        return self.piet if name == "piet" else self.paul

    def _received(self, name: str) -> list[dict[str, Any]]:
        if name in self.stock:
            return self.stock[name].received
        return self._python(name).recorder.received

    def mark(self) -> None:
        """Mark the current position in each client's events."""
        for name in (*self.stock, "piet", "paul"):
            self.marks[name] = len(self._received(name))
        for name, native in self.natives.items():
            self.marks[name] = len(native.received)

    def changed(self, name: str) -> set[str]:
        """Return the users that the client has received changes for since the mark."""
        if name in self.natives:
            recent = self.natives[name].received[self.marks[name] :]
            entries = (getattr(event, "entry", None) for event in recent)
            return {str(entry.key) for entry in entries if entry is not None}
        recent = self._received(name)[self.marks[name] :]
        return {call["key"] for call in recent if call["event"] in ("join", "leave")}

    def never_missed(self, name: str, key: str) -> bool:
        """Return whether, in the client's events since the mark, `key` always had a meta."""
        count = 1
        for call in self._received(name)[self.marks[name] :]:
            if call.get("key") == key and call["event"] in ("join", "leave"):
                count += 1 if call["event"] == "join" else -1
                if count < 1:
                    return False
        return True

    async def has_rejoined(self, name: str) -> None:
        """Wait until the client has rejoined its channel since the mark."""
        if name == "piet":
            recorder = self.piet.recorder
            await recorder.until(
                "piet is back",
                lambda: any(
                    call["event"] == "subscribed"
                    for call in recorder.received[self.marks["piet"] :]
                ),
            )
            return
        client = self.stock[name]
        await client.until(
            f"{name} is back",
            lambda: any(
                (call["event"] == "ok" and call.get("name") == "join")
                or call.get("status") == "SUBSCRIBED"
                for call in client.received[self.marks[name] :]
            ),
        )

    async def say(self, speaker: str, /, **what: Any) -> None:
        """Send a broadcast, and assert that it was accepted."""
        client = self.stock[speaker]
        order = what.pop("order", "say")
        answer = await client.answer(client.order(order, topic=LOBBY, **what))
        assert answer["event"] == "ok", answer

    def broadcasts_to(self, name: str, word: str) -> list[Any]:
        """Return the client's received broadcasts with this name: payloads, or bytes in hex."""
        return [
            call.get("payload", call.get("bytes"))
            for call in self._received(name)
            if call["event"] == "broadcast" and call["name"] == word
        ]

    async def until_broadcast(self, word: str, *names: str) -> None:
        """Wait until the named clients have received the broadcast."""
        for name in names:
            condition = partial(self.broadcasts_to, name, word)
            if name in self.stock:
                await self.stock[name].until(f"{name} receives {word}", condition)
            else:
                await self._python(name).recorder.until(f"{name} receives {word}", condition)
