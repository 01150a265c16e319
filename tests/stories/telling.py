"""Helpers for scenarios: queries on clients, and waiting for conditions."""

from collections.abc import Awaitable, Callable
from functools import partial

from presence_actors.client.events import Event, Join, Leave, Status, Update, View
from tests.stories.stage import Person, Stage

__all__ = [
    "SOON_MS",
    "all_online",
    "at_home",
    "changes_since",
    "event_log",
    "gone_after_ms",
    "is_back",
    "meet_in_lobby",
    "of_kind",
    "shows",
    "statuses_of",
    "until_all",
    "until_complete",
    "until_true",
]


#: How long a change may take to reach a watcher on a busy machine.
SOON_MS = 5_000


def gone_after_ms(stage: Stage) -> int:
    """Return the time from a client's last heartbeat to the end of its session."""
    return stage.knobs.client_lease_ms + stage.knobs.grace_connection_ms


def of_kind[E: Event](person: Person, kind: type[E]) -> list[E]:
    """Return the client's events of one type."""
    return [event for event in person.heard if isinstance(event, kind)]


def statuses_of(person: Person, user: str) -> list[str]:
    """Return the statuses that the client has received for a user, in order."""
    return [event.status for event in of_kind(person, Status) if event.user == user]


def changes_since(person: Person, before: int) -> list[Event]:
    """Return the presence events from index `before` on, without connection events."""
    kinds = (Join, Update, Leave, Status, View)
    return [event for event in person.heard[before:] if isinstance(event, kinds)]


def event_log(person: Person, before: int) -> str:
    """Format all events from index `before` on, for a failure message."""
    return "\n".join([f"{person.name} received:", *map(repr, person.heard[before:])])


def all_online(person: Person, names: set[str]) -> bool:
    """Return whether the client shows all other users in `names` as online."""
    return all(person.status(name) == "online" for name in names - {person.name})


def shows(person: Person, user: str, meta: dict[str, object]) -> bool:
    """Return whether the client shows the user in the lobby with one device and this meta."""
    return [entry.meta for entry in person.who("lobby").get(user, ())] == [meta]


async def until_complete(stage: Stage, people: list[Person], within_ms: int = SOON_MS) -> None:
    """Wait until the latest view of each client is complete."""
    await stage.until(
        "all see a complete view",
        lambda: all(v.quality == "complete" for one in people for v in of_kind(one, View)[-1:]),
        within_ms=within_ms + stage.lingers_ms,
    )


async def is_back(stage: Stage, worker: str, old: str) -> bool:
    """Return whether a new incarnation of the worker is synced."""
    return await stage.incarnation(worker) not in ("", old) and await stage.is_ready(worker)


async def at_home(stage: Stage) -> None:
    """Attach each gateway to the worker with the same number, as after startup.

    A gateway that left its worker, in an earlier scenario or during a stall of the host, may stay
    with the other one. A partition from that worker sends the gateway back.
    """
    for gateway, worker, other in (("g0", "a/w0", "w1"), ("g1", "a/w1", "w0")):

        async def is_home(gateway: str = gateway, worker: str = worker) -> bool:
            return await stage.homes(gateway) == {worker}

        if await is_home():
            continue
        await until_true(stage, f"{worker} is synced", partial(stage.is_ready, worker))
        await stage.cut([gateway], [other])
        await until_true(stage, f"{gateway} is at {worker}", is_home)
        await stage.heal()


async def until_all(
    stage: Stage, people: list[Person], what: str, condition: Callable[[Person], bool]
) -> None:
    """Wait until the condition holds for each client."""
    for person in people:
        await stage.until(f"{person.name}: {what}", partial(condition, person), within_ms=SOON_MS)


async def until_true(
    stage: Stage, what: str, condition: Callable[[], Awaitable[bool]], *, within_ms: int = 20_000
) -> None:
    """Poll an async condition until it holds. Fail with `what` on timeout."""
    step_ms = 100
    for _ in range(within_ms // step_ms):
        if await condition():
            return
        await stage.elapse(step_ms)
    assert await condition(), f"timed out after {within_ms} ms: {what}"


async def meet_in_lobby(stage: Stage, people: list[Person]) -> None:
    """Have all users join the lobby and watch each other, and wait until they see all."""
    names = {person.name for person in people}
    for person in people:
        await person.join("lobby")
        await person.watch(*names - {person.name})
    await until_all(stage, people, "see all users", lambda p: set(p.who("lobby")) == names)
    await until_all(stage, people, "see all online", lambda p: all_online(p, names))
