"""A thousand users behind one proxy, with triggers, intents and rules, and a check of them."""

import asyncio
import contextlib
import gc
import itertools
import resource
import threading
from collections import Counter
from collections.abc import Coroutine, Iterator
from types import SimpleNamespace

from presence_actors.backend import AsyncBackend, Prefix
from presence_actors.client import Event, Interrupted, Status, connect
from presence_actors.errors import PresenceError, Unavailable
from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.sim.promise.judge import SETTLED_MS
from tests.integration.machines.app import App, eventually

CLIENTS, HIDDEN, FRIENDS = 1_000, 50, 10
#: Users without a client, who have an intent from the start. Every shard has some.
ABSENT = 200
#: About the shortest wait that a trigger may have.
_GONE_S = 4
_STALKER = "stalker"
#: The statuses of a user who does nothing. The second comes after ten minutes.
_IDLE = ("online", "away")


class Crowd(App):
    """Runs in a thread of its own. Its public methods are for the test's thread."""

    def __init__(self, machine: Machine, url: str, key: bytes) -> None:
        super().__init__(SimpleNamespace(outside=machine, key=key))
        self._machine, self._url = machine, url
        self._backend = AsyncBackend(url, key=key, timeout_s=30)
        self._users = [f"user{number}" for number in range(CLIENTS)]
        self._hidden = {*self._users[:: CLIENTS // HIDDEN]}
        self._visible = {*self._users} - self._hidden
        #: The users whose intent was confirmed. Its text is her name.
        self._intents: set[str] = set()
        #: The users who have blocked `_STALKER`, and the tokens that are revoked.
        self._blocking, self._revoked = self._users[1 :: CLIENTS // HIDDEN], list[str]()
        #: What has happened in spite of those rules.
        self._leaks: set[str] = set()
        self._visitors = (f"visitor{number}" for number in itertools.count())
        #: How often a client has lost its connection, and has been shown a doubt.
        self.interruptions = self.marks = 0
        self._loop = asyncio.new_event_loop()

    @contextlib.contextmanager
    def present(self) -> Iterator[Crowd]:
        """Connect all users."""
        files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
        thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        with self._machine.entered():
            thread.start()
        stack = contextlib.AsyncExitStack()
        try:
            self._call(self._gather(stack))
            gc.freeze()
            self.check()
            self.interruptions = self.marks = 0
            yield self
        finally:
            self._call(stack.aclose())
            self._loop.call_soon_threadsafe(self._loop.stop)
            thread.join()
            self._loop.close()
            gc.unfreeze()

    def check(self) -> None:
        """Wait until all are served without a doubt. Fail if anybody was wronged at any time."""
        self._call(self._check())

    def check_safety(self) -> None:
        """Fail if anybody was wronged at any time, while the service may be down."""
        self._assert_nobody_is_wronged()

    def send(self) -> None:
        """Send a message over a new connection. Unlike a write, it cannot be repeated blindly."""
        self._call(self._send())

    async def _send(self) -> None:
        async with AsyncBackend(self._url, key=self._zone.key, timeout_s=30) as backend:
            await backend.send("lobby", "news", {})

    def gateways(self) -> Counter[str]:
        """Return the number of clients at each gateway."""
        connected = [one for one in [*self.clients.values()] if one.connected]
        return Counter(one.machine._handshake.gateway for one in connected)

    def _call[T](self, work: Coroutine[None, None, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _gather(self, stack: contextlib.AsyncExitStack) -> None:
        backend = await stack.enter_async_context(self._backend)
        await stack.enter_async_context(self.running())
        # By the backend, since a client would say it again after a loss.
        await asyncio.gather(*(backend.set_intent(one, "invisible") for one in self._hidden))
        await asyncio.gather(*(self._choose(f"absent{number}") for number in range(ABSENT)))
        await asyncio.gather(*(backend.block(one, _STALKER) for one in self._blocking))
        for number in range(HIDDEN):
            self._revoked.append(backend.token(f"banned{number}", ttl_s=7_200))
            await backend.revoke(f"banned{number}")
        groups = [range(first, first + 20) for first in range(0, CLIENTS, 20)]
        for group in groups:
            await asyncio.gather(*(self._sign_in(self._users[number]) for number in group))
        await eventually(
            lambda: self.reported("online") >= self._visible, within_s=90, what="all are online"
        )
        for group in groups:
            await asyncio.gather(*map(self._settle, group))
        await self._sign_in(_STALKER)
        await self.befriend(_STALKER, self._blocking)
        self._tasks += map(asyncio.create_task, (self._keep_choosing(), self._keep_intruding()))

    async def _keep_intruding(self) -> None:
        for token in itertools.cycle(self._revoked):
            with contextlib.suppress(PresenceError):
                async with connect(self._url, token, timeout_s=2):
                    self._leaks.add("a revoked token has connected")
            await asyncio.sleep(0.2)

    async def _sign_in(self, user: str) -> None:
        token = self._backend.token(user, users=[Prefix("")], ttl_s=7_200)
        self.clients[user] = await connect(self._url, token, timeout_s=60).open()

    async def _settle(self, number: int) -> None:
        user = self._users[number]
        friends = [self._users[number - 1 - step] for step in range(FRIENDS)]
        await self.befriend(user, [*friends, f"nobody{number}"])
        for status in self.clients[user].machine.statuses.values():
            if status.status == "online":  # It came before the stream of events began.
                self.seen_present.add(status.user)
        if user in self._visible:
            await self._backend.when_gone(user, user=user, after_s=_GONE_S)

    async def _choose(self, user: str) -> None:
        await self._backend.set_intent(user, "dnd", text=user)
        self._intents.add(user)

    async def _keep_choosing(self) -> None:
        """Let further users choose an intent, also during a fault."""
        for number in itertools.count():
            with contextlib.suppress(Unavailable):
                await self._choose(f"late{number}")
            await asyncio.sleep(0.5)

    def _note(self, user: str, event: Event) -> None:
        if user == _STALKER:
            if isinstance(event, Status) and event.status not in ("offline", "unknown"):
                self._leaks.add(f"{event.user} was shown in spite of her block")
            return
        super()._note(user, event)
        self.interruptions += isinstance(event, Interrupted)
        self.marks += isinstance(event, Status) and not event.certain

    def _is_served(self, user: str) -> bool:
        client = self.clients[user]
        return client.connected and all(
            status.certain and status.status in (_IDLE if friend in self._visible else ("offline",))
            for friend, status in client.machine.statuses.items()
        )

    async def _see_each_served(self) -> None:
        """Not all at one moment, since somebody is always on the move while clients level out."""
        waiting = {*self._users}

        def have_been_served() -> bool:
            waiting.difference_update([*filter(self._is_served, waiting)])
            return not waiting

        await eventually(have_been_served, within_s=SETTLED_MS / 1_000, what="all are served")

    def _assert_nobody_is_wronged(self) -> None:
        told = {user for user, status, certain in self.webhooks if status == "offline" and certain}
        shown = self.seen_present | self.reported("online")
        wronged = {
            "seen as certainly offline": self.seen_offline & self._visible,
            "reported as certainly offline": told & self._visible,
            "whose trigger has fired": self.fired & self._visible,
            "shown while invisible": shown & self._hidden,
            "leaks": self._leaks,
        }
        found = {what: (len(who), sorted(who)[:5]) for what, who in wronged.items() if who}
        assert not found, found

    async def _check(self) -> None:
        self._assert_nobody_is_wronged()
        await self._see_each_served()
        await self._see_a_visitor_leave()
        self._assert_nobody_is_wronged()
        assert self.seen_present >= self._visible
        assert not [task.exception() for task in self._tasks if task.done()]
        assert {one.id async for one in self._backend.triggers()} >= self._visible
        wanted = {user: ("dnd", user) for user in self._intents}
        wanted |= dict.fromkeys(self._hidden, ("invisible", ""))
        found = await asyncio.gather(*map(self._backend.intent, wanted))
        pairs = zip(wanted.items(), found, strict=True)
        lost = [user for (user, intent), one in pairs if (one.status, one.text) != intent]
        assert not lost, f"{len(lost)} of {len(wanted)} intents are lost"

    async def _see_a_visitor_leave(self) -> None:
        """Require all that must not happen to the others of one who does leave."""
        user, friend = next(self._visitors), self.clients[self._users[1]]
        await self._sign_in(user)
        await friend.watch([user])
        await self._backend.when_gone(user, user=user, after_s=_GONE_S)
        await eventually(
            lambda: user in self.seen_present & self.reported("online"),
            within_s=SETTLED_MS / 1_000,
            what="a visitor is seen",
        )
        await self.clients.pop(user).close()
        await eventually(
            lambda: (
                user in self.seen_offline & self.fired and (user, "offline", True) in self.webhooks
            ),
            within_s=SETTLED_MS / 1_000,
            what="a visitor has certainly left",
        )
