"""Real clients that stay in a room and keep changing, and notice any event that is not true."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Awaitable, Callable, Iterator
from http import HTTPStatus

import aiohttp

from presence_actors import connect
from presence_actors.client.events import (
    Connected,
    Event,
    Interrupted,
    Snapshot,
    Status,
    Update,
    View,
)
from presence_actors.signing.tokens import mint
from tests.integration.ray.ray_stage import RayPerson

_ROOM = "hall"
_PEOPLE = 24
#: A user whose session is kept by HTTP heartbeats, and one who never connects.
_POSTER, _ABSENT = "poster", "absent"
_WITHIN_S = 60


class Crowd:
    """Runs the clients in a thread of their own. Each knows only the first two gateways."""

    def __init__(self, urls: list[str], key: bytes) -> None:
        self._urls, self._key = urls, key
        self._loop = asyncio.new_event_loop()
        self._people: list[RayPerson] = []
        self._numbers: dict[str, int] = {}
        #: Held while a change is on its way.
        self._turn = asyncio.Lock()
        self._tasks: list[asyncio.Task] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[Crowd]:
        thread = threading.Thread(target=self._loop.run_forever)
        thread.start()
        try:
            self._run(self._begin())
            yield self
        finally:
            self._run(self._end())
            self._loop.call_soon_threadsafe(self._loop.stop)
            thread.join()
            self._loop.close()

    def check(self, *, after_crash: bool = False) -> int:
        """Assert that all have the true state, and got no false event since the previous check.

        Args:
            after_crash: Whether a gateway has crashed, so that marks may have come and gone.

        Returns:
            How often the client that moved most has moved.
        """
        return self._run(self._check(after_crash=after_crash))

    def gateways_known(self) -> set[str]:
        """Return the gateways that any client would try."""
        return {url for person in self._people for url in person.client.inspect().urls}

    def _run(self, work: Awaitable):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(3 * _WITHIN_S)

    async def _begin(self) -> None:
        self._tasks.append(asyncio.create_task(self._post_heartbeats()))
        for index in range(_PEOPLE):
            name, first = f"user{index}", index % len(self._urls)
            urls = self._urls[first:] + self._urls[:first]
            person = RayPerson(name, connect(urls, mint(name, key=self._key), timeout_s=_WITHIN_S))
            self._people.append(person)
            await person.client.open()
            await person.join(_ROOM, n=0)
            await person.watch(f"user{(index + 1) % _PEOPLE}", _POSTER, _ABSENT)
            self._numbers[name] = 0
        await self._until(lambda: all(map(self._is_true, self._people)))
        await asyncio.sleep(0)  # The state changes before the listeners have had their turn.
        for person in self._people:
            person.heard.clear()
        self._tasks.append(asyncio.create_task(self._keep_changing()))

    async def _end(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(person.end() for person in self._people))

    async def _keep_changing(self) -> None:
        for person in itertools.cycle(self._people):
            async with self._turn:
                self._numbers[person.name] += 1
                await person.update(_ROOM, n=self._numbers[person.name])
            await asyncio.sleep(0.05)

    async def _post_heartbeats(self) -> None:
        """Stay with one gateway until it refuses, as behind a proxy."""
        headers = {"Authorization": f"Bearer {mint(_POSTER, key=self._key)}"}
        async with aiohttp.ClientSession(headers=headers) as http:
            for url in itertools.cycle(self._urls):
                with contextlib.suppress(aiohttp.ClientError):
                    while await _is_accepted(http, url):  # noqa: ASYNC110  # an interval
                        await asyncio.sleep(1)
                await asyncio.sleep(0.1)

    async def _check(self, *, after_crash: bool) -> int:
        async with self._turn:
            await self._until(lambda: all(map(self._is_true, self._people)))
            await self._until(lambda: not after_crash or all(map(_is_certain, self._people)))
        assert not [task for task in self._tasks if task.done()]
        heard = [person.heard[:] for person in self._people]
        for person in self._people:
            person.heard.clear()
        false = [event for events in heard for event in events if not _is_expected(event)]
        false = [event for event in false if not (after_crash and _is_mark(event))]
        assert not false, false
        return max(sum(isinstance(event, Connected) for event in events) for events in heard)

    def _is_true(self, person: RayPerson) -> bool:
        shown = {user: [one.meta["n"] for one in its] for user, its in person.who(_ROOM).items()}
        statuses = {user: frame.status for user, frame in person.client.machine.statuses.items()}
        return (
            shown == {user: [number] for user, number in self._numbers.items()}
            and statuses.pop(_ABSENT, None) == "offline"
            and [*statuses.values()] == ["online", "online"]
        )

    async def _until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(_WITHIN_S):
            while not condition():  # noqa: ASYNC110  # nothing signals it
                await asyncio.sleep(0.05)


async def _is_accepted(http: aiohttp.ClientSession, url: str) -> bool:
    async with http.post(
        f"http{url.removeprefix('ws')}/v1/heartbeat", json={"session": "door"}
    ) as answer:
        return answer.status == HTTPStatus.OK


def _is_mark(event: Event) -> bool:
    return isinstance(event, View) or (isinstance(event, Status) and event.status == event.previous)


def _is_certain(person: RayPerson) -> bool:
    last = {
        event.user if isinstance(event, Status) else event.topic: event.as_of
        for event in filter(_is_mark, person.heard)
    }
    return not any(last.values())


def _is_expected(event: Event) -> bool:
    match event:
        case Update(entry=entry, previous=previous):
            return entry.meta["n"] > previous.meta["n"] and entry.status == previous.status
        case Connected(resumed=resumed):
            return resumed
        case _:
            return isinstance(event, Interrupted | Snapshot)
