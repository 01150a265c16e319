"""Scenarios in which worker `w0` and gateway `g0` fail together, as a node's process does.

If simulated workers and gateways are apart, the same scenarios describe a machine that runs both.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from presence_actors.client.events import Join, Leave, Status
from tests.stories.stage import Person, Stage
from tests.stories.stories import a_crowd_outlives_its_gateway
from tests.stories.telling import (
    all_online,
    at_home,
    changes_since,
    event_log,
    is_back,
    meet_in_lobby,
    shows,
    until_all,
    until_true,
)

__all__ = ["NODE_STORIES"]


def _processes(stage: Stage) -> list[str]:
    """Return one name for each process that hosts `w0` or `g0`."""
    return ["w0"] if stage.nodes else ["w0", "g0"]


async def _gather(stage: Stage) -> list[Person]:
    """Put three users in the lobby: wanda stays at `g1`, sam stays at `g0`, and mia may move."""
    await at_home(stage)
    people = [
        await stage.person("wanda", gateway=1, stays=True),
        await stage.person("sam", gateway=0, stays=True),
        await stage.person("mia", gateway=0),
    ]
    await meet_in_lobby(stage, people)
    return people


async def _recover(stage: Stage, people: list[Person]) -> None:
    """Wait until the replicas are in contact, and every user's change reaches all others."""
    await until_true(stage, "contact", stage.in_contact)
    names = {person.name for person in people}
    for person in people:
        await person.update("lobby", back=True)
        sees = partial(shows, user=person.name, meta={"back": True})
        await until_all(stage, people, f"see {person.name}'s change", sees)
    await until_all(stage, people, "see all online", lambda p: all_online(p, names))
    await until_true(stage, "the replicas agree", stage.replicas_agree)


def _came_or_went(person: Person, before: int) -> set[str]:
    """Return the users that joined, left or went offline in the events from `before` on."""
    changes = changes_since(person, before)
    users = {event.entry.key for event in changes if isinstance(event, Join | Leave)}
    statuses = [event for event in changes if isinstance(event, Status)]
    return users | {event.user for event in statuses if event.status == "offline"}


async def a_node_is_killed(stage: Stage, *, may_be_late: bool = False) -> None:
    """The node's clients reconnect, a watcher sees no user change, and the worker resyncs.

    Guarantee G3.
    """
    await at_home(stage)
    old = await stage.incarnation("w0")
    await a_crowd_outlives_its_gateway(stage, _processes(stage), may_be_late=may_be_late)
    await until_true(stage, "w0 has restarted and synced", partial(is_back, stage, "w0", old))
    await until_true(stage, "the replicas agree", stage.replicas_agree)


async def a_node_stands_still(stage: Stage) -> None:
    """A node stops for two thirds of the grace period and continues. No user leaves.

    Guarantee G3.

    w0 g0  sam, mia   ---- | stopped | ---- sam is back; mia has moved to g1
    w1 g1  wanda      ---------------------
    """
    people = await _gather(stage)
    before = [len(person.heard) for person in people]
    old = [await stage.incarnation(name) for name in ("w0", "g0")]
    for name in _processes(stage):
        await stage.pause(name)
    await stage.elapse(stage.knobs.grace_gateway_ms * 2 // 3)
    for name in _processes(stage):
        await stage.resume(name)
    # Outlast every grace period that began with the stop or with its end.
    await stage.elapse(stage.knobs.gateway_lease_ms + stage.knobs.grace_gateway_ms // 3 + 1_000)
    await _recover(stage, people)
    assert [await stage.incarnation(name) for name in ("w0", "g0")] == old
    for person, since in zip(people, before, strict=True):
        assert not _came_or_went(person, since), event_log(person, since)


async def a_node_is_cut_off(stage: Stage) -> None:
    """A node loses its links for two thirds of the grace period, while a client moves away.

    w0 g0  sam, mia   ---- x mia moves to g1 x ----
    w1 g1  wanda      ---- x                 x ----
    """
    wanda, sam, mia = people = await _gather(stage)
    before = [len(person.heard) for person in people]
    await stage.cut(["w0", "g0"], ["w1", "g1"])
    await mia.drop()
    await stage.elapse(stage.knobs.grace_gateway_ms * 2 // 3)
    await stage.heal()
    # Outlast the grace period that began with the partition.
    await stage.elapse(stage.knobs.gateway_lease_ms + stage.knobs.grace_gateway_ms // 3 + 1_000)
    await _recover(stage, people)
    # Until the heal, the node that is cut off cannot know that mia has resumed elsewhere.
    excused = {wanda.name: set(), sam.name: {mia.name}, mia.name: set[str]()}
    for person, since in zip(people, before, strict=True):
        assert _came_or_went(person, since) <= excused[person.name], event_log(person, since)


NODE_STORIES: dict[str, Callable[[Stage], Awaitable[None]]] = {
    "a_node_is_killed": a_node_is_killed,
    "a_node_stands_still": a_node_stands_still,
    "a_node_is_cut_off": a_node_is_cut_off,
}
