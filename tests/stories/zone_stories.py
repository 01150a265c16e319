"""Scenarios with two zones: two clusters connected only by peer links."""

from collections.abc import Awaitable, Callable
from functools import partial

from presence_actors.client.events import Join, Leave, Status, View
from tests.stories.stage import Person, Stage
from tests.stories.telling import (
    SOON_MS,
    changes_since,
    event_log,
    meet_in_lobby,
    of_kind,
    until_all,
    until_complete,
    until_true,
)

__all__ = ["ZONE_STORIES", "people_of_two_zones"]

_WORKERS_A = ["a/w0", "a/w1"]
_WORKERS_B = ["b/w0", "b/w1"]


async def people_of_two_zones(stage: Stage) -> list[Person]:
    """Connect two users per zone, all in the lobby and watching each other."""
    people = [
        await stage.person("alice", gateway=0),
        await stage.person("anna", gateway=1),
        await stage.person("bert", gateway=0, zone="b"),
        await stage.person("bea", gateway=1, zone="b"),
    ]
    await meet_in_lobby(stage, people)
    return people


async def two_zones_cut_apart(stage: Stage) -> None:
    """Both zones keep working, no user goes offline, and the heal delivers only the net change.

    Guarantee G2.

    zone a   alice, anna   ----- x  30 s  x --- contact, equal within 1 s
    zone b   bert, bea     ----- x        x ---
    """
    people = await people_of_two_zones(stage)
    alice, anna, bert, bea = people
    names = {person.name for person in people}
    before = {person.name: len(person.heard) for person in people}
    await stage.cut(_WORKERS_A, _WORKERS_B)
    await stage.elapse(15_000)
    await alice.set_intent("dnd", text="in a meeting")
    await anna.leave("lobby")
    await bert.update("lobby", side="b")
    guest = await stage.person("boris", gateway=1, zone="b")
    await guest.join("lobby")
    await stage.elapse(15_000)
    for watcher, user in ((alice, "bert"), (anna, "bea"), (bert, "anna"), (bea, "alice")):
        assert watcher.status(user) == "unreachable"
        last = [event for event in of_kind(watcher, Status) if event.user == user][-1]
        assert last.as_of is not None
    assert set(alice.who("lobby")) == names - {"anna"}
    assert set(bea.who("lobby")) == names | {"boris"}
    assert of_kind(alice, View)[-1].silent == ["b"]

    await stage.heal()
    await until_true(stage, "contact", stage.in_contact)
    await until_true(stage, "the replicas agree", stage.replicas_agree, within_ms=1_000)
    inside = (names - {"anna"}) | {"boris"}
    await until_all(stage, people, "see the net change", lambda p: set(p.who("lobby")) == inside)
    await until_all(stage, people[1:], "see alice's intent", lambda p: p.status("alice") == "dnd")
    await until_all(stage, people, "see bert", lambda p: p.name == "bert" or _online(p, "bert"))
    await until_complete(stage, people)
    for person in people:
        changes = changes_since(person, before[person.name])
        joined = [event.entry.key for event in changes if isinstance(event, Join)]
        left = [event.entry.key for event in changes if isinstance(event, Leave)]
        assert (joined, left) == (["boris"], ["anna"]), event_log(person, before[person.name])
        statuses = [event.status for event in changes if isinstance(event, Status)]
        assert "offline" not in statuses


def _online(person: Person, user: str) -> bool:
    return person.status(user) == "online"


async def a_zone_killed_for_good(stage: Stage) -> None:
    """The zone's users stay unreachable until an operator retires it; then they leave.

    Guarantee G5.
    """
    alice, anna, *_ = await people_of_two_zones(stage)
    before = {person.name: len(person.heard) for person in (alice, anna)}
    await stage.end_zone("b")
    await stage.elapse(stage.knobs.unreachable_ms_max + 5_000)
    for watcher in (alice, anna):
        assert watcher.status("bert") == watcher.status("bea") == "unreachable"
        assert set(watcher.who("lobby")) == {"alice", "anna", "bert", "bea"}
        assert not of_kind(watcher, Leave)
    await stage.retire_zone("b")
    for watcher in (alice, anna):
        await stage.until(
            f"{watcher.name} sees zone b leave",
            partial(_sees_zone_b_gone, watcher),
            within_ms=SOON_MS + 2 * stage.knobs.unreachable_after_ms,
        )
        assert {leave.reason for leave in of_kind(watcher, Leave)} == {"retired"}
        changes = changes_since(watcher, before[watcher.name])
        ended = [
            event for event in changes if isinstance(event, Status) and event.status == "offline"
        ]
        assert {(event.user, event.reason) for event in ended} == {
            ("bert", "retired"),
            ("bea", "retired"),
        }
        assert of_kind(watcher, View)[-1].quality == "complete"


def _sees_zone_b_gone(person: Person) -> bool:
    return (
        set(person.who("lobby")) == {"alice", "anna"}
        and person.status("bert") == person.status("bea") == "offline"
        and of_kind(person, View)[-1].quality == "complete"
    )


ZONE_STORIES: dict[str, Callable[[Stage], Awaitable[None]]] = {
    "two_zones_cut_apart": two_zones_cut_apart,
    "a_zone_killed_for_good": a_zone_killed_for_good,
}
