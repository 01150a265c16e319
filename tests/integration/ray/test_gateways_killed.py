"""Kills a watcher's gateway repeatedly while other users update, join and leave.

The watchers' events must be consistent and report each change once. `simulation/resuming` checks
the same in a hundred thousand trials; this test uses real processes, sockets and SIGKILL.
"""

import asyncio
import http.client
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.client.events import Connected, Event, Join, Leave, Status, Update
from presence_actors.config import Knobs
from presence_actors.core.vocabulary import Entry
from tests.integration.ray.conftest import start_cluster
from tests.integration.ray.ray_stage import RayPerson, RayStage
from tests.long_runs import repeats

pytestmark = [pytest.mark.ray, pytest.mark.long]

#: The kills under one set of clients, whose tokens expire after an hour.
_KILLS: Final = 15
_GATEWAYS: Final = 3
_TOKEN_KEY: Final = b"thirty-two bytes that guard none"
_ROOM: Final = "hall"
#: No wait takes this long unless something is wrong.
_TIMEOUT_MS: Final = 30_000
#: Long leases and grace periods keep a slow machine from causing a leave.
_KNOBS: Final = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=15_000,
    grace_connection_ms=20_000,
    grace_gateway_ms=60_000,
    unreachable_after_ms=10_000,
    unreachable_ms_max=120_000,
    startup_grace_ms=2_000,
)


@pytest.fixture(scope="module")
def three_gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a cluster with three gateways, so that a client always has one to move to."""
    cluster = start_cluster(
        tmp_path_factory.mktemp("state"),
        nodes=_GATEWAYS,
        replicas=_GATEWAYS,
        shards=4,
        knobs=_KNOBS,
        token_key=_TOKEN_KEY,
    )
    try:
        yield cluster
    finally:
        cluster.stop()


class EventChecker:
    """Checks the events that a watcher receives, one by one."""

    def __init__(self, person: RayPerson) -> None:
        self.person = person
        self._checked = 0
        self._present: set[str] = set()
        #: The latest number received for each user.
        self.newest: dict[str, int] = {}
        self._last_status = 0
        self._is_unknown = True

    def check(self, left: set[int]) -> None:
        """Check new events: each changes the view, numbers only grow, and no leave is spurious.

        Args:
            left: The numbers with which ben left the room.
        """
        heard = self.person.heard
        for event in heard[self._checked :]:
            self._check(event, left)
        self._checked = len(heard)

    def _check(self, event: Event, left: set[int]) -> None:
        match event:
            case Join(entry=entry):
                assert entry.ref not in self._present, f"duplicate join: {event}"
                self._present.add(entry.ref)
                self._grows(entry)
            case Update(entry=entry):
                assert entry.ref in self._present, f"update without a join: {event}"
                self._grows(entry)
            case Leave(entry=entry):
                assert entry.ref in self._present, f"leave without a join: {event}"
                self._present.discard(entry.ref)
                assert entry.key == "ben", f"spurious leave: {event}"
                assert _number(entry) in left, f"premature leave: {event}"
            case Status():
                self._check_status(event)
            case _:
                pass

    def _check_status(self, event: Status) -> None:
        # On a busy machine, a gateway that has just started reports `unknown`.
        if event.status == "unknown":
            self._is_unknown = True
            return
        assert event.status == "dnd", f"ann must stay dnd: {event}"
        number = int(event.text)
        least = self._last_status + (not self._is_unknown)
        assert number >= least, f"repeated status: {event}"
        self._last_status, self._is_unknown = number, False

    def _grows(self, entry: Entry) -> None:
        number = _number(entry)
        assert number > self.newest.get(entry.key, 0), f"repeated entry: {entry}"
        self.newest[entry.key] = number


class Activity:
    """Generates activity in the room: ann updates continuously, ben leaves and rejoins."""

    def __init__(self, ann: RayPerson, ben: RayPerson) -> None:
        self._ann = ann
        self._ben = ben
        #: The last acknowledged number of each user.
        self.numbers = {"ann": 0, "ben": 0}
        #: The numbers with which ben left, or was about to leave.
        self.left: set[int] = set()
        #: Held while an intent is unconfirmed. A node that died then could have its only copy.
        self.choosing = asyncio.Lock()
        self._over = False

    async def begin(self) -> None:
        """Join both users, and give ann an intent for the watchers to see."""
        await self._ann.set_intent("dnd", text="1")
        for person in (self._ann, self._ben):
            self.numbers[person.name] = 1
            await person.join(_ROOM, n=1)

    async def go_on(self) -> None:
        """Generate changes until `end` is called. Both users are in the room afterwards."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._ann_changes())
            group.create_task(self._ben_comes_and_goes())

    def end(self) -> None:
        """Stop after the changes in progress."""
        self._over = True

    async def _ann_changes(self) -> None:
        while not self._over:
            number = self.numbers["ann"] + 1
            await self._ann.update(_ROOM, n=number)
            self.numbers["ann"] = number
            if number % 10 == 0:
                async with self.choosing:
                    await self._ann.set_intent("dnd", text=str(number))
            await asyncio.sleep(0.02)

    async def _ben_comes_and_goes(self) -> None:
        while not self._over:
            number = self.numbers["ben"]
            self.left.add(number)
            await self._ben.leave(_ROOM)
            await self._ben.join(_ROOM, n=number + 1)
            self.numbers["ben"] = number + 1
            await asyncio.sleep(0.1)


class GatewayKiller:
    """Repeatedly kills the gateway of one watcher."""

    def __init__(
        self, cluster: Cluster, stage: RayStage, activity: Activity, watchers: list[EventChecker]
    ) -> None:
        self._cluster = cluster
        self._stage = stage
        self._activity = activity
        self._watchers = watchers
        self._ports = [int(url.rpartition(":")[2]) for url in cluster.gateway_urls]

    async def kill(self) -> None:
        """Kill the first watcher's gateway, and wait until the watcher has resumed."""
        victim = self._watchers[0]
        machine = victim.person.client.machine
        await self._until("another gateway is ready", self._has_other_gateway)
        old = self._gateway_index(victim)
        assert machine._presence.cursor(f"room:{_ROOM}") is not None
        before = len(victim.person.heard)
        async with self._activity.choosing:
            await asyncio.to_thread(self._cluster.kill_gateway, old, hard=True)
        await self._stage.until(
            "the watcher has reconnected",
            lambda: any(isinstance(one, Connected) for one in victim.person.heard[before:]),
            within_ms=_TIMEOUT_MS,
        )
        number = self._activity.numbers["ann"]
        for watcher in self._watchers:
            await self._stage.until(
                "the watcher receives new changes",
                partial(self._has_received, watcher, number),
                within_ms=_TIMEOUT_MS,
            )

    def _has_received(self, watcher: EventChecker, number: int) -> bool:
        watcher.check(self._activity.left)
        return watcher.newest.get("ann", 0) > number

    async def settle(self) -> None:
        """Wait until every watcher's view matches the final state."""
        for watcher in self._watchers:
            await self._stage.until(
                "the view is correct",
                partial(self._is_right, watcher),
                within_ms=_TIMEOUT_MS,
            )
            watcher.check(self._activity.left)

    def _is_right(self, watcher: EventChecker) -> bool:
        who = watcher.person.who(_ROOM)
        shown = {user: [_number(entry) for entry in entries] for user, entries in who.items()}
        return shown == {user: [number] for user, number in self._activity.numbers.items()}

    def _gateway_index(self, watcher: EventChecker) -> int:
        url = watcher.person.client.inspect().url
        return next(index for index, port in enumerate(self._ports) if f":{port}" in url)

    async def _has_other_gateway(self) -> bool:
        here = self._gateway_index(self._watchers[0])
        others = [port for index, port in enumerate(self._ports) if index != here]
        return any([await asyncio.to_thread(_is_ready, port) for port in others])

    async def _until(self, what: str, condition: Callable[[], Awaitable[bool]]) -> None:
        for _ in range(_TIMEOUT_MS // 50):
            if await condition():
                return
            await asyncio.sleep(0.05)
        raise AssertionError(f"timed out after {_TIMEOUT_MS} ms: {what}")


def _number(entry: Entry) -> int:
    number = entry.meta["n"]
    assert isinstance(number, int)
    return number


def _is_ready(port: int) -> bool:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except OSError, http.client.HTTPException:
        return False
    finally:
        connection.close()


async def _run_scenario(cluster: Cluster, namespace: str) -> None:
    async with RayStage(cluster, _TOKEN_KEY, namespace=namespace) as stage:
        watchers = [
            EventChecker(await stage.person(f"watcher{index}", gateway=index)) for index in range(2)
        ]
        ann, ben = [await stage.person(name, gateway=2) for name in ("ann", "ben")]
        for watcher in watchers:
            await watcher.person.observe(_ROOM)
        activity = Activity(ann, ben)
        await activity.begin()
        for watcher in watchers:
            await watcher.person.watch("ann")
        killer = GatewayKiller(cluster, stage, activity, watchers)
        async with asyncio.TaskGroup() as group:
            group.create_task(activity.go_on())
            for _ in range(_KILLS):
                await killer.kill()
            activity.end()
        await killer.settle()


@pytest.mark.parametrize("run", range(repeats(1)))
def test_a_watcher_receives_each_change_once_when_its_gateway_is_killed(
    three_gateways: Cluster, run: int
) -> None:
    """The watcher's gateway is killed again and again. It resumes elsewhere from its cursor.

    ```
    ann       1 - 2 - 3 - 4 - 5 - 6 - ...
    ben       in - out - in - out - ...
    watcher   g0 X      g1 X      g2 X      g0 ...
    ```
    """
    asyncio.run(_run_scenario(three_gateways, f"run{run}"))
