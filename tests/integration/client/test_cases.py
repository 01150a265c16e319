"""Plays `tests/client_cases.json`, like the JavaScript client, and what only Python has.

The client is whole but for its sockets and its clock.
"""

import asyncio
import base64
import json
from pathlib import Path
from random import Random

import aiohttp
import msgspec
import pytest

from presence_actors import LoggedOut, Quality, Refused, UsageError, connect
from presence_actors.client.connector import Connector
from presence_actors.errors import Unavailable

CASES = json.loads((Path(__file__).parents[2] / "client_cases.json").read_text())["cases"]
CLOSED = ["room:closed", "user:ben"]
PAGE = "<h1>502 Bad Gateway</h1>"


class VirtualLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer instead of waiting for it."""

    def __init__(self) -> None:
        super().__init__()
        self.ms = 1_000
        self._selector.select = self._jump

    def _jump(self, timeout: float) -> list:
        self.ms += max(1, round(timeout * 1_000)) if timeout else 0
        return []

    def time(self) -> float:
        return self.ms / 1_000


@pytest.fixture
def play(monkeypatch):
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        loop = runner.get_loop()
        monkeypatch.setattr("presence_actors.runtime.clock._instant_ns", lambda: loop.ms * 10**6)
        monkeypatch.setattr("presence_actors.client.client.Connector", Gateway)
        yield lambda story: runner.run(story())


def server_ms() -> int:
    return 1_764_000_000_000 + asyncio.get_running_loop().ms


class Socket:
    """A connection to the fake gateway, with the calls of aiohttp's."""

    close_code = None

    def __init__(self, gateway: Gateway) -> None:
        self.gateway, self.inbox, self.has_greeted = gateway, asyncio.Queue(), False
        self.receive = self.inbox.get
        asyncio.get_running_loop().call_later(5, lambda: self.has_greeted or self.hang_up(4408))

    def hang_up(self, code: int) -> None:
        self.inbox.put_nowait(aiohttp.WSMessage(aiohttp.WSMsgType.CLOSE, code, "closed"))

    async def send_str(self, text: str) -> None:
        self.gateway.take(json.loads(text))

    async def send_bytes(self, data: bytes) -> None:
        self.gateway.take(msgspec.msgpack.decode(data))

    async def close(self, **_details) -> None:
        self.hang_up(1000)


class Gateway(Connector):
    """The fake gateway that the table describes."""

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self.down_until, self.activities, self.intents = 0, "ok", "ok"
        self.sent, self.hellos, self.accepted, self.permitted = [], [], set(), {}
        self.failures, self.greets, self.revoked = [], "ok", None

    def tell(self, **frame) -> None:
        text = json.dumps(frame)
        self.socket.inbox.put_nowait(aiohttp.WSMessage(aiohttp.WSMsgType.TEXT, text, None))

    def open(self, url: str, via: str = "") -> None:
        super().open(url, via)
        self._connections[-1]._dial = self._dial

    async def _dial(self, _http) -> Socket | str:
        self.accepted, self.permitted = set(), {}
        self.retry_ms = self.failures.pop(0) if self.failures else 0
        if self.retry_ms is None or server_ms() < self.down_until:
            return "down"
        self.socket = Socket(self)
        return self.socket

    def _greet(self, hello: dict) -> None:
        is_new, self.socket.has_greeted = not self.socket.has_greeted, True
        self.hellos += [hello] * is_new
        code = "unauthorized" if hello["token"] == self.revoked else self.greets
        if code == "ok":
            spans = {"heartbeat_ms": 25_000, "lease_ms": 60_000, "grace_ms": 15_000}
            session = {"session": "s1", "user": "alice", "resume": hello.get("resume", 0)}
            gateway = {"gateway": "g", "caps": ["messages", "own"], "grace_gateway_ms": 30_000}
            self.tell(type="welcome", server_ms=server_ms(), since=1, **spans, **session, **gateway)
        elif code != "silent":
            self.tell(type="err", code=code, message="no")
            if is_new:
                self.socket.hang_up(4401)

    def take(self, frame: dict) -> None:
        self.sent.append(frame)
        if self.retry_ms:
            self.tell(type="err", code="rate_limited", message="no", retry_after_ms=self.retry_ms)
            self.socket.hang_up(4529)
        elif frame["type"] == "hello":
            self._greet(frame)
        elif frame["type"] == "ping":
            self.tell(type="pong", t=frame.get("t"), server_ms=server_ms())
        elif frame.get("permit") == PAGE:
            self.tell(type="err", id=frame["id"], code="forbidden", message="not valid")
        elif frame["type"] == "permit":
            claims = json.loads(base64.urlsafe_b64decode(frame["permit"].split(".")[1]))
            if claims["exp"] * 1_000 <= server_ms():
                self.tell(type="err", id=frame["id"], code="forbidden", message="expired")
                return
            self.permitted |= dict.fromkeys(claims["opens"], claims["exp"] * 1_000)
            self.tell(type="ok", id=frame["id"])
        elif frame["type"] in ("set", "sub", "listen") and "id" in frame:
            self._open_topics(frame)
        elif frame["type"] == "activity" and (code := self.activities) != "ok":
            if code != "silent":
                self.tell(
                    type="err", id=frame["id"], code=code, message="no", retry_after_ms=20_000
                )
        elif frame["type"] == "intent" and self.intents != "ok":
            self.tell(type="err", id=frame["id"], code=self.intents, message="no")
        elif "id" in frame:
            self.tell(type="ok", id=frame["id"])

    def _open_topics(self, frame: dict) -> None:
        rooms, users = frame.get("topics", []), frame.get("users", [])
        topics = [*filter(None, [frame.get("topic")]), *rooms, *(f"user:{one}" for one in users)]
        for topic in topics:
            if topic in CLOSED and self.permitted.get(topic, 0) <= server_ms():
                missing = {"target": topic, "action": "join" if frame["type"] == "set" else "watch"}
                self.tell(type="err", id=frame["id"], code="forbidden", message="no", **missing)
                return
        self.accepted |= {f"{frame['type']} {topic}" for topic in topics}
        self.tell(type="ok", id=frame["id"])
        entry = {"status": "online", "device": "web", "since": 1, "meta": {}}
        for room in rooms:
            state = [{"ref": user, "key": user, **entry} for user in ("alice", "bob")]
            self.tell(type="snap", topic=room, state=state)
        for user in users:
            self.tell(type="status", user=user, status="online")


class Backend:
    """A permit function."""

    def __init__(self) -> None:
        self.mode, self.fetches = "works", 0

    async def __call__(self) -> str:
        self.fetches += 1
        if self.mode == "hangs":
            await asyncio.Event().wait()
        if self.mode in ("fails", "logged_out"):
            raise OSError("503") if self.mode == "fails" else LoggedOut()
        if self.mode == "page":
            return PAGE
        claims = {"exp": server_ms() // 1_000 + 60, "opens": CLOSED * (self.mode == "works")}
        return f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode()}.x"


class Case:
    """A connected client, and the steps of the table."""

    def __init__(self, token_ms: int | None = 0, **options) -> None:
        self.tokens, self.token_ms = 0, token_ms
        self.client = connect("ws://gateway", self._token, rng=Random(1), **options)
        self.gateway, self.backend = self.client._connector, Backend()
        self.rooms, self.watches, self.calls, self.intents = {}, [], [], []

    async def __aenter__(self):
        await self.client.open()
        self._reader = asyncio.create_task(self._read_intents())
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.client.abandon()
        await asyncio.gather(self._reader, *self.calls, return_exceptions=True)

    async def _token(self) -> str:
        self.tokens += 1
        token = f"t{self.tokens}"
        if self.token_ms == "fails":
            raise OSError("503")
        if self.token_ms == "page":
            return PAGE
        await (asyncio.Future() if self.token_ms is None else asyncio.sleep(self.token_ms / 1_000))
        return token

    async def _read_intents(self) -> None:
        async for intent in self.client.intents():
            self.intents.append(intent)

    async def take(self, *steps: dict) -> None:  # noqa: C901, PLR0912  # one case for each step
        for step in steps:
            match step:
                case {"call": call}:
                    options = {"permit": self.backend} if step.get("permit") else {}
                    self.calls.append(asyncio.create_task(self._call(call, options)))
                case {"backend": mode}:
                    self.backend.mode = mode
                case {"outage": span_ms}:
                    await self._outage(span_ms)
                case {"attempts": failures}:
                    await self._fail_attempts(failures)
                case {"token": span_ms}:
                    self.token_ms = span_ms
                case {"hellos": answer}:
                    self.gateway.greets = answer
                case {"revoke": token}:
                    self.gateway.revoked = token
                case {"activities": answer}:
                    self.gateway.activities = answer
                case {"intents": answer}:
                    self.gateway.intents = answer
                case {"background": is_hidden}:
                    await (self.client.suspend() if is_hidden else self.client.resume())
                case {"pass": span_ms}:
                    await asyncio.sleep(span_ms / 1_000)
                case {"tell": frame}:
                    self.gateway.tell(**frame)
                case _:
                    for name, expected in step["expect"].items():
                        self._check(name, expected)
            await asyncio.sleep(0.003)

    async def _fail_attempts(self, failures: list[int | None]) -> None:
        self.gateway.failures = [*failures]
        self.gateway.socket.hang_up(1006)
        while self.gateway.failures:  # noqa: ASYNC110  # as the table says
            await asyncio.sleep(0.1)

    async def _outage(self, span_ms: int) -> None:
        self.gateway.down_until = server_ms() + span_ms
        self.gateway.socket.hang_up(1006)
        await asyncio.sleep(0.001 + span_ms / 1_000)
        async with asyncio.timeout(120):
            while not self.client.connected:  # noqa: ASYNC110  # as the table says
                await asyncio.sleep(0.1)

    async def _call(self, call: list, options: dict) -> None:
        match call:
            case ["join", room]:
                self.rooms[room] = await self.client.join(room, **options)
            case ["watch", users]:
                self.watches.append(await self.client.watch(users, **options))
            case ["send", room, length]:
                await self.rooms[room].send("e", "x" * length)
            case ["set_activity" | "refresh" as name, *arguments]:
                await getattr(self.client, name)(*arguments)
            case [name, dict(fields)]:
                await getattr(self.client, name)(**fields)
            case [name, room]:
                await getattr(self.rooms[room], name)()

    def _check(self, name: str, expected) -> None:
        gateway = self.gateway
        match name:
            case "calls":
                assert [*map(outcome, self.calls)] == expected
            case "sent":
                sent, gateway.sent = gateway.sent, []
                for kind, wanted in expected.items():
                    pairs = zip((one for one in sent if one["type"] == kind), wanted, strict=True)
                    assert [{key: one.get(key) for key in keys} for one, keys in pairs] == wanted
            case "fetches":
                fetches, self.backend.fetches = self.backend.fetches, 0
                assert expected[0] <= fetches <= expected[1]
            case "members":
                assert {room: list(self.rooms[room].who()) for room in expected} == expected
            case "statuses":
                known = {s.user: s.status for one in self.watches for s in one.statuses.values()}
                assert {user: known.get(user, "unknown") for user in expected} == expected
            case "accepted":
                accepted, gateway.accepted = gateway.accepted, set()
                assert sorted(accepted) == expected
            case "intent":
                frame = None if expected is None else {"type": "own", **expected}
                assert msgspec.to_builtins(self.client.intent) == frame
            case "restated":
                assert {key: gateway.hellos[-1]["intent"].get(key) for key in expected} == expected
            case "idle_ms_max":
                assert gateway.hellos[-1].get("idle_ms", 0) <= expected
            case _:
                counted = {"intent_events": self.intents, "connections": gateway.hellos}
                assert len(counted[name]) == expected


def outcome(call: asyncio.Task) -> str:
    if not call.done():
        return "pending"
    return "ok" if call.exception() is None else "failed"


@pytest.mark.parametrize("name", CASES)
async def test_the_client_follows_the_shared_cases(play, name: str) -> None:
    async with Case() as case:
        await case.take(*CASES[name])


async def test_the_first_connection_waits_for_a_slow_token(play) -> None:
    async with Case(token_ms=6_000) as case:
        assert (case.client.connected, case.tokens) == (True, 1)


async def test_a_first_connection_without_a_token_blames_the_function(play) -> None:
    with pytest.raises(Unavailable, match="the token function") as caught:
        await Case(token_ms=None).client.open()
    assert "gateway" not in caught.value.where


async def test_a_room_that_waits_for_a_permit_says_so_and_its_stream_goes_on(play) -> None:
    async with Case() as case:
        room = await case.client.observe("closed", permit=case.backend)
        await case.take({"backend": "fails"}, {"outage": 70_000})
        refusals = [one for one in iter(room.stream.take, None) if isinstance(one, Refused)]
        assert [one.retrying for one in refusals] == [True]
        assert room.view.quality is Quality.STARTING
        await case.take({"backend": "works"}, {"pass": 5_000})
        events = [type(one).__name__ for one in iter(room.stream.take, None)]
        assert events == ["Join", "Join", "Snapshot", "View"]
        assert room.view.quality is Quality.COMPLETE


async def test_a_user_in_two_watches_keeps_the_permit_of_each_until_it_closes(play) -> None:
    async with Case() as case:
        friends, of_members = await case.client.watch(["ben"], permit=case.backend), Backend()
        members = await case.client.watch(["ben"], permit=of_members)
        of_members.mode = "opens_nothing"
        await case.take({"outage": 70_000})
        assert friends.statuses["ben"].status == "online"
        await members.close()
        await case.take({"pass": 200_000})
        assert of_members.fetches == 2


@pytest.mark.slow
async def test_watches_that_begin_together_share_their_permit_and_their_frames(play) -> None:
    async with Case() as case:
        calls = (case.client.watch([f"u{n}"], permit=case.backend) for n in range(1_200))
        assert all(watch.statuses for watch in await asyncio.gather(*calls))
        await case.take({"expect": {"fetches": [1, 1], "sent": {"sub": [{}] * 24}}})


async def test_rooms_that_are_observed_together_share_their_frames(play) -> None:
    async with Case() as case:
        rooms = await asyncio.gather(*(case.client.observe(f"r{n % 90}") for n in range(100)))
        assert all(room.who() for room in rooms)
        await case.take({"expect": {"sent": {"sub": [{}] * 2}}})


async def test_a_forbidden_or_cancelled_room_does_not_fail_those_that_began_with_it(play) -> None:
    async with Case() as case:
        closed = next(topic for topic in CLOSED if topic.startswith("room:"))
        first, *others = (
            asyncio.create_task(case.client.observe(room)) for room in ("a", "b", closed, "c")
        )
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.wait(others)
        assert [*map(outcome, others)] == ["ok", "failed", "ok"]
        assert case.gateway.accepted == {"sub room:b", "sub room:c"}


async def test_a_forbidden_or_cancelled_watch_does_not_fail_those_that_began_with_it(play) -> None:
    async with Case() as case:
        first, *others = (
            asyncio.create_task(case.client.watch([user])) for user in ("ann", "bob", "ben", "cy")
        )
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.wait(others)
        assert [*map(outcome, others)] == ["ok", "failed", "ok"]
        assert case.gateway.accepted == {"sub user:bob", "sub user:cy"}


async def test_a_list_tells_of_its_forbidden_user_and_fails_only_if_it_has_no_other(play) -> None:
    async with Case() as case:
        events = case.client.events()
        watch = await case.client.watch(["ann", "ben"])
        (status,) = iter(watch.stream.take, None)
        assert (status.user, status.status, status.reason) == ("ben", "unknown", "forbidden")
        refused = [one.topic for one in iter(events.take, None) if isinstance(one, Refused)]
        assert (watch.users, refused) == (["ann"], ["user:ben"])
        with pytest.raises(UsageError, match="sub: no"):
            await watch.add(["ben"])
        assert watch.users == ["ann"]


@pytest.mark.parametrize("text", ["dev:Ann <Lee>", "dev-server:my app", "opaque", "a.b.c\n"])
async def test_whatever_could_be_a_token_is_shown_as_it_is(play, text: str) -> None:
    async with connect("ws://gateway", lambda: text) as client:
        assert client._connector.hellos[0]["token"] == text


@pytest.mark.parametrize("text", [PAGE, "Bad Gateway", '{"token":"a.b.c"}', "", "\n", None])
async def test_a_function_that_returns_no_token_is_blamed(play, text: str | None) -> None:
    with pytest.raises(Unavailable, match="no token: the function returned"):
        await connect("ws://gateway", lambda: text).open()


async def test_the_size_of_a_message_counts_in_the_encoding_of_its_connection(play) -> None:
    async with Case(encoding="msgpack") as case:
        room = await case.client.join("lobby")
        with pytest.raises(UsageError, match="at most 65536"):
            await room.send("stroke", [0.5] * 10_000)


async def test_an_id_that_is_a_number_is_named_in_the_error(play) -> None:
    async with Case() as case:
        with pytest.raises(UsageError, match="the user 42 is not a string"):
            await case.client.watch([42])
        with pytest.raises(UsageError, match="the room 7 is not a string"):
            await case.client.join(7)
