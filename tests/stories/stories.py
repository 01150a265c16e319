"""Scenarios that must pass both in the simulated world and on real Ray."""

from collections.abc import Awaitable, Callable
from functools import partial

from presence_actors.client.events import Join, Leave, Status, Update, View
from tests.stories.stage import Person, Stage
from tests.stories.telling import (
    SOON_MS,
    all_online,
    at_home,
    changes_since,
    event_log,
    gone_after_ms,
    is_back,
    meet_in_lobby,
    of_kind,
    shows,
    statuses_of,
    until_all,
    until_complete,
    until_true,
)

__all__ = ["STORIES", "a_crowd_outlives_its_gateway"]


async def people_meet(stage: Stage) -> None:
    """Four users on two gateways see each other's joins, updates, intents and leaves."""
    alice, bob, carol, dave = people = [
        await stage.person("alice", gateway=0),
        await stage.person("bob", gateway=0, device="mobile"),
        await stage.person("carol", gateway=1),
        await stage.person("dave", gateway=1, device="web"),
    ]
    names = {person.name for person in people}
    for person in people:
        await person.join("lobby", mood="new")
        await person.watch(*names - {person.name})
    await until_all(stage, people, "see four users", lambda p: set(p.who("lobby")) == names)
    others = {p.name: names - {p.name} for p in people}
    await until_all(
        stage,
        people,
        "see the others online",
        lambda p: all(p.status(name) == "online" for name in others[p.name]),
    )

    await bob.update("lobby", mood="happy")
    await until_all(
        stage,
        people,
        "see bob's mood",
        lambda p: [entry.meta for entry in p.who("lobby")["bob"]] == [{"mood": "happy"}],
    )
    await carol.set_status("away")
    await until_all(
        stage, [alice, bob, dave], "see carol away", lambda p: p.status("carol") == "away"
    )
    await alice.set_intent("dnd", text="writing")
    await until_all(
        stage, [bob, carol, dave], "see alice's intent", lambda p: p.status("alice") == "dnd"
    )
    await dave.leave("lobby")
    await until_all(stage, people, "see dave go", lambda p: set(p.who("lobby")) == names - {"dave"})
    remaining = [alice, bob, carol]
    await until_all(stage, remaining, "receive dave's leave", lambda p: bool(of_kind(p, Leave)))
    for person in remaining:
        assert [leave.reason for leave in of_kind(person, Leave)] == ["left"]
        assert person.status("dave") == "online", "leaving a room must not turn a user offline"
        joins = [join.entry.key for join in of_kind(person, Join)]
        assert sorted(joins) == sorted(names), "each user joins once"


async def many_devices(stage: Stage) -> None:
    """A user stays present when one of two devices closes; the most available device counts.

    Guarantee G7.
    """
    desk = await stage.person("bob", gateway=0)
    phone = await stage.person("bob", gateway=1, device="mobile")
    alice = await stage.person("alice", gateway=1)
    await alice.watch("bob")
    await stage.until("bob is online", lambda: alice.status("bob") == "online", within_ms=SOON_MS)
    before = len(statuses_of(alice, "bob"))
    await desk.set_status("away")
    await stage.elapse(500)
    assert alice.status("bob") == "online", "the telephone is still in use"
    await phone.set_status("away")
    await stage.until("bob is away", lambda: alice.status("bob") == "away", within_ms=SOON_MS)
    await phone.freeze()
    await stage.elapse(gone_after_ms(stage) + 1_000)
    assert alice.status("bob") == "away", "the desk is still there"
    assert "offline" not in statuses_of(alice, "bob")[before:]


async def silence_is_not_leaving_at_once(stage: Stage) -> None:
    """A silent client goes offline with `timeout` after its lease and grace period, no earlier.

    Guarantee G5.

    bob    joins --x  (silent)
    alice        online ......................... offline, reason timeout
                      |<- lease ->|<- grace ->|

    Invariant A11.
    """
    alice = await stage.person("alice", gateway=0)
    bob = await stage.person("bob", gateway=1)
    await bob.join("lobby")
    await alice.observe("lobby")
    await alice.watch("bob")
    await stage.until("bob is there", lambda: "bob" in alice.who("lobby"), within_ms=SOON_MS)
    await stage.until("bob is online", lambda: alice.status("bob") == "online", within_ms=SOON_MS)
    await bob.freeze()
    # The last heartbeat may already be one interval old.
    await stage.elapse(gone_after_ms(stage) - 2 * stage.knobs.heartbeat_ms)
    assert alice.status("bob") == "online"
    assert not of_kind(alice, Leave)
    within_ms = 2 * stage.knobs.heartbeat_ms + SOON_MS
    await stage.until("bob is off", lambda: alice.status("bob") == "offline", within_ms=within_ms)
    await stage.until("bob has left", lambda: not alice.who("lobby"), within_ms=SOON_MS)
    await stage.until("alice gets a leave", lambda: bool(of_kind(alice, Leave)), within_ms=SOON_MS)
    assert [leave.reason for leave in of_kind(alice, Leave)] == ["timeout"]
    assert of_kind(alice, Status)[-1].reason == "timeout"
    assert of_kind(alice, Status)[-1].last_seen is not None


async def back_within_the_grace(stage: Stage) -> None:
    """A client that loses its connection and reconnects to the other gateway causes no event.

    Guarantee G4.
    """
    alice = await stage.person("alice", gateway=0)
    bob = await stage.person("bob", gateway=1)
    await bob.join("lobby", mood="steady")
    await alice.observe("lobby")
    await alice.watch("bob")
    await stage.until("bob is there", lambda: "bob" in alice.who("lobby"), within_ms=SOON_MS)
    await stage.until("bob is online", lambda: alice.status("bob") == "online", within_ms=SOON_MS)
    before = len(alice.heard)
    for _ in range(3):
        await bob.drop()
        await stage.elapse(stage.knobs.grace_connection_ms + 1_000)
    assert changes_since(alice, before) == []
    await bob.update("lobby", mood="back")
    await stage.until(
        "the change comes",
        lambda: [entry.meta for entry in alice.who("lobby")["bob"]] == [{"mood": "back"}],
        within_ms=SOON_MS,
    )
    # The room's state changes a moment before the event is dequeued.
    await stage.until(
        "the event arrives", lambda: bool(changes_since(alice, before)), within_ms=SOON_MS
    )
    assert [type(event) for event in changes_since(alice, before)] == [Update], event_log(
        alice, before
    )


async def a_worker_is_killed(stage: Stage, *, hard: bool) -> None:
    """Gateways attach elsewhere without a lost session or a leave, and the worker resyncs.

    On a node, the clients of `g0` reconnect as well.

    w0   serves --X          (restarts) unknown ... synced, ready
    w1   serves ----------------------------------------------->
    """
    people = [await stage.person(f"p{n}", gateway=n % 2) for n in range(6)]
    await meet_in_lobby(stage, people)
    before = {person.name: len(person.heard) for person in people}
    old = await stage.incarnation("w0")
    await stage.kill("w0", hard=hard)
    await stage.elapse(stage.knobs.unreachable_after_ms + 1_500)
    await people[0].update("lobby", n=1)
    await people[1].update("lobby", n=1)
    for name in ("p0", "p1"):
        await until_all(
            stage, people, f"see {name}'s change", partial(shows, user=name, meta={"n": 1})
        )
    await until_true(stage, "w0 has restarted and synced", partial(is_back, stage, "w0", old))
    await until_true(stage, "the replicas agree", stage.replicas_agree)
    for person in people:
        changes = changes_since(person, before[person.name])
        assert [event for event in changes if isinstance(event, Join | Leave)] == []
        # On a host that stalls, gateways may move so slowly that users are correctly reported as
        # unreachable. That does not happen under the virtual clock (see test_scenarios.py).
        statuses = {event.status for event in changes if isinstance(event, Status)}
        assert statuses <= {"unreachable", "online"}
        assert set(person.who("lobby")) == {one.name for one in people}


async def a_restarted_worker_says_unknown(stage: Stage) -> None:
    """A new incarnation is not synced until it reaches its peer.

    Guarantee G6.

    w0   --X  (restarts)  unknown ......... heal, synced, ready
    w1        x- - - - cut - - - - x

    Invariant A9.
    """
    alice = await stage.person("alice", gateway=0)
    await alice.join("lobby")
    await stage.until("alice is there", lambda: "alice" in alice.who("lobby"), within_ms=SOON_MS)
    await stage.cut(["w0"], ["w1"])
    old = await stage.incarnation("w0")
    await stage.kill("w0", hard=True)

    async def has_restarted() -> bool:
        return await stage.incarnation("w0") not in ("", old)

    await until_true(stage, "w0 has restarted", has_restarted)
    await stage.elapse(stage.knobs.startup_grace_ms + 1_000)
    assert not await stage.is_ready("w0")
    assert set(alice.who("lobby")) == {"alice"}
    assert not of_kind(alice, Leave)
    await stage.heal()
    await until_true(stage, "w0 is synced", partial(stage.is_ready, "w0"))
    await until_true(stage, "the replicas agree", stage.replicas_agree)
    assert not of_kind(alice, Leave)


async def a_gateway_is_killed(stage: Stage) -> None:
    """The gateway's 200 clients reconnect within the grace period, and watchers get no event.

    A client reconnects to the other gateway, or to its own if that has restarted in time.
    """
    await a_crowd_outlives_its_gateway(stage, ["g0"], may_be_late=False)


async def a_crowd_outlives_its_gateway(
    stage: Stage, victims: list[str], *, may_be_late: bool
) -> None:
    """Kill processes, one of which hosts `g0`, and check that a watcher at `g1` gets no event.

    If `w0` is among them, the room may be `partial` until that worker is back.

    On a real clock, clients `may_be_late`: one that is not back within `unreachable_after_ms` is
    rightly `unreachable` for a while. Even then, nobody may leave or be `offline`.
    """
    watcher = await stage.person("watcher", gateway=1, stays=True)
    crowd = [await stage.person(f"c{n:03}", gateway=0) for n in range(200)]
    names = {person.name for person in crowd}
    for person in crowd:
        await person.join("hall")
    await watcher.observe("hall")
    await watcher.watch(*sorted(names)[:50])
    await stage.until("all there", lambda: set(watcher.who("hall")) == names, within_ms=4 * SOON_MS)
    some = set(sorted(names)[:50])
    await stage.until("all online", lambda: all_online(watcher, some), within_ms=SOON_MS)
    before = len(watcher.heard)
    old = await stage.incarnation("g0")
    for name in victims:
        await stage.kill(name, hard=True)

    async def are_back() -> bool:
        has_restarted = await stage.incarnation("g0") not in ("", old)
        there = await stage.sessions_at("g0") if has_restarted else 0
        return there + await stage.sessions_at("g1") >= len([watcher, *crowd])

    await until_true(stage, "the crowd is back", are_back, within_ms=stage.knobs.grace_gateway_ms)
    await stage.elapse(stage.knobs.unreachable_after_ms + stage.knobs.grace_gateway_ms + 1_000)
    changes = changes_since(watcher, before)
    if may_be_late:
        assert all_online(watcher, some), event_log(watcher, before)
        changes = [
            event
            for event in changes
            if not (isinstance(event, Status) and event.status in ("unreachable", "online"))
        ]
    if may_be_late or "w0" in victims:
        await until_complete(stage, [watcher], within_ms=0)
        changes = [event for event in changes if not isinstance(event, View)]
    assert changes == [], event_log(watcher, before)
    assert set(watcher.who("hall")) == names


async def a_gateway_is_drained(stage: Stage) -> None:
    """Clients move to the other gateway one by one without an event, and none moves back.

    Guarantee G3.
    """
    watcher = await stage.person("watcher", gateway=1, stays=True)
    crowd = [await stage.person(f"c{n:02}", gateway=0) for n in range(60)]
    names = {person.name for person in crowd}
    for person in crowd:
        await person.join("hall")
    await watcher.observe("hall")
    await watcher.watch(*sorted(names))
    await stage.until("all there", lambda: set(watcher.who("hall")) == names, within_ms=SOON_MS)
    await stage.until("all online", lambda: all_online(watcher, names), within_ms=SOON_MS)
    before = len(watcher.heard)
    await stage.drain("g0", spread_ms=1_000)
    try:

        async def are_moved() -> bool:
            return await stage.sessions_at("g1") >= len([watcher, *crowd])

        await until_true(stage, "all are at g1", are_moved, within_ms=SOON_MS)
        await stage.elapse(stage.knobs.grace_connection_ms + stage.knobs.client_lease_ms)
        assert await stage.sessions_at("g0") == 0
        assert changes_since(watcher, before) == []
        assert set(watcher.who("hall")) == names
    finally:
        await stage.end_drain("g0")


async def _change_on_both_sides(stage: Stage, clients: list[Person]) -> None:
    alice, desk, carol, phone = clients
    await desk.set_intent("dnd", text="left side")
    await phone.set_intent("away", text="right side")
    await alice.update("lobby", side="left")
    await carol.update("lobby", side="right")
    left_guest = await stage.person("lena", gateway=0, stays=True)
    right_guest = await stage.person("rick", gateway=1, stays=True)
    await left_guest.join("lobby")
    await right_guest.join("lobby")
    # A join and a leave within the partition must never appear on the other side.
    await alice.join("den")
    await alice.leave("den")


async def two_sides_of_a_cut(stage: Stage) -> None:
    """Both sides keep working, no user goes offline, and the heal delivers only the net change.

    Guarantee G2.

    w0 g0  alice, eve's desk     --------- x 10 s x --------- same as
    w1 g1  carol, eve's phone    --------- x      x --------- w1

    Invariant A7.
    """
    # No client may cross the partition, even if it loses its connection.
    await at_home(stage)
    alice = await stage.person("alice", gateway=0, stays=True)
    desk = await stage.person("eve", gateway=0, stays=True)
    carol = await stage.person("carol", gateway=1, stays=True)
    phone = await stage.person("eve", gateway=1, device="mobile", stays=True)
    clients = [alice, desk, carol, phone]
    names = {"alice", "carol", "eve"}
    for person in clients:
        await person.join("lobby")
        await person.watch(*names)
    await until_all(
        stage, clients, "see all users", lambda p: sum(map(len, p.who("lobby").values())) == 4
    )
    await until_all(stage, clients, "see all online", lambda p: all_online(p, names))

    before = {id(person): len(person.heard) for person in clients}
    await stage.cut(["w0", "g0"], ["w1", "g1"])
    await stage.elapse(1_000)
    await _change_on_both_sides(stage, clients)
    await stage.elapse(8_000)
    for watcher, inside, user in (
        (alice, names | {"lena"}, "carol"),
        (carol, names | {"rick"}, "alice"),
    ):
        seen = (set(watcher.who("lobby")), watcher.status(user))
        assert seen == (inside, "unreachable"), event_log(watcher, before[id(watcher)])
    for watcher, user in ((alice, "carol"), (carol, "alice")):
        last = [event for event in of_kind(watcher, Status) if event.user == user][-1]
        assert last.as_of is not None
    assert alice.status("eve") == "dnd", "her desk is on this side"
    assert carol.status("eve") == "away", "her telephone is on this side"
    assert [event.quality for event in of_kind(alice, View)][-1] == "partial"

    await stage.heal()
    await until_true(stage, "contact", stage.in_contact)
    await until_true(stage, "the replicas agree", stage.replicas_agree, within_ms=1_000)
    everywhere = names | {"lena", "rick"}
    await until_all(stage, clients, "see all", lambda p: set(p.who("lobby")) == everywhere)
    await until_all(
        stage,
        clients,
        "see both changes",
        lambda p: shows(p, "alice", {"side": "left"}) and shows(p, "carol", {"side": "right"}),
    )
    await until_all(stage, clients, "agree on eve", lambda p: p.status("eve") in ("dnd", "away"))
    await stage.until(
        "both sides show the same status for eve",
        lambda: (
            len({p.status("eve") for p in clients}) == 1
            and all(p.status("alice") == p.status("carol") == "online" for p in clients)
        ),
        within_ms=SOON_MS,
    )
    await until_complete(stage, clients)
    for person in clients:
        changes = [
            event
            for event in changes_since(person, before[id(person)])
            if getattr(event, "topic", "room:lobby") == "room:lobby"
        ]
        assert not [event for event in changes if isinstance(event, Leave)], event_log(
            person, before[id(person)]
        )
        joined = sorted(event.entry.key for event in changes if isinstance(event, Join))
        assert joined == ["lena", "rick"], event_log(person, before[id(person)])
        statuses = [event.status for event in changes if isinstance(event, Status)]
        assert "offline" not in statuses


STORIES: dict[str, Callable[[Stage], Awaitable[None]]] = {
    "people_meet": people_meet,
    "many_devices": many_devices,
    "silence_is_not_leaving_at_once": silence_is_not_leaving_at_once,
    "back_within_the_grace": back_within_the_grace,
    "a_worker_is_killed_by_ray": partial(a_worker_is_killed, hard=False),
    "a_worker_is_killed_by_signal": partial(a_worker_is_killed, hard=True),
    "a_restarted_worker_says_unknown": a_restarted_worker_says_unknown,
    "a_gateway_is_killed": a_gateway_is_killed,
    "a_gateway_is_drained": a_gateway_is_drained,
    "two_sides_of_a_cut": two_sides_of_a_cut,
}
