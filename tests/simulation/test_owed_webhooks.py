"""No answer and no lapse of time makes the service give up a webhook, and neither does erasure."""

from random import Random

import pytest
from msgspec.structs import replace

from presence_actors.core.commands import Forget, WhenGone
from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered, RestoreRequested
from presence_actors.core.replica import disk_writer
from presence_actors.core.replica.persistence import batches_by_shard
from presence_actors.core.shared.rules import is_on
from presence_actors.core.shared.trigger_records import ended
from presence_actors.core.trigger_views import TriggerQuestion
from presence_actors.core.vocabulary import Bye, Set
from presence_actors.lab.sim.cluster import supervisors
from tests.long_runs import seeds
from tests.simulation.seats import AFTER_MS, PLAYERS, ZONE, Club, S, one_node, table_of

pytestmark = pytest.mark.simulation

HOUR = 3_600 * S
#: As in the manual.
LONGEST_PAUSE_MS = 375 * S
ONE_NODE = ZONE[:1]
#: Beats and the supervisor's rounds take most of an idle day's CPU. Webhooks keep their times.
RARE_BEATS = {
    "gateway_beat_ms": S,
    "gossip_idle_ms": S,
    "gateway_lease_ms": 4 * S,
    "peer_silence_ms": 2 * S,
    "unreachable_after_ms": 4 * S,
}


def listed(club: Club) -> list:
    worker, shards = club.processes[ZONE[0]].machine, range(club.config.shards)
    slices = (worker.triggers(TriggerQuestion("default", shard)) for shard in shards)
    return [one for found in slices for one in found.triggers]


def traces(club: Club) -> list:
    """Return the records in any file that have the name of a player, also in a room's."""
    return [
        row
        for row in club.stored("")
        if any(f":{u}" in str(row) or f"-{u}" in str(row) for u in PLAYERS)
    ]


def forget_all(club: Club, at: str = "a/g0") -> None:
    for user in PLAYERS:
        club.act(at, Forget(user))


def erased(club: Club) -> set[str]:
    """Return the ids of the triggers whose webhooks were accepted, which must say nothing else."""
    bodies = {(o.notify.user, o.notify.room, o.notify.left_at, o.notify.reason) for o in club.posts}
    assert bodies <= {(None, None, None, "erased")}
    return {one.notify.trigger for one in club.posts}


def ids_of(commands: list[WhenGone]) -> set[str]:
    return {one.id for one in commands}


@pytest.mark.slow
@pytest.mark.parametrize(
    "skips", [True, pytest.param(False, marks=[pytest.mark.long, pytest.mark.timeout(1_800)])]
)
def test_three_users_fail_for_four_days_and_then_everything_arrives(skips, monkeypatch) -> None:
    """The gate skips most of each day, which takes the long run minutes."""
    if not skips:
        monkeypatch.setattr(supervisors, "_ROUND_MS", 5 * S)
    club = Club(machines=1, shards=1, **({} if skips else RARE_BEATS))
    statuses, freed, tried = {}, [], []
    club.check_every = club.encode_every = 100_000
    broken = {
        "ann": {"reason": "status 410"},
        "bob": {"reason": "status 503", "retry_after_ms": 86_400 * S},
        "cat": {"reason": "status 500"},
    }

    def handler(_node, notify, answer) -> None:
        failure = broken.get(notify.user)
        tried.append((notify.user, type(notify)))
        if failure is None and isinstance(notify, Notify):
            statuses[notify.user] = notify.status
        elif failure is None:
            freed.append(notify.user)
        answered = NoticeAnswered(notify.shard, notify.id, failure is None, **failure or {})
        club.after(5, lambda: answer(answered))

    def visit(user: str) -> None:
        club.call(WhenGone("seat", user, table_of(user), AFTER_MS))
        tab = club.client(user, gateways=[0])
        tab.ask(Set(topic=table_of(user)))
        club.run(3 * S)
        tab.ask(Bye())
        club.run(AFTER_MS + 2 * S)

    club.notified = handler
    for user in broken:
        visit(user)
    guests = [f"guest-{day}" for day in range(5)]
    for day, guest in enumerate(guests):
        if day:
            # Skip while a request is under way. A retry that is due in a stall would start over.
            club.run(LONGEST_PAUSE_MS)
            tried.clear()
            assert club.run_until(lambda: ("cat", NotifyGone) in tried, LONGEST_PAUSE_MS + S)
            (club.stall if skips else club.run)(24 * HOUR)
            club.run(90 * S)
        visit(guest)
        assert (freed[-1:], statuses.get(guest)) == ([guest], "offline")
    assert club.elapsed_ms > 4 * 24 * HOUR
    assert (freed, [*statuses]) == (guests, guests)
    everybody = sorted([*broken, *guests])
    broken.clear()
    club.run(LONGEST_PAUSE_MS)
    assert (sorted(freed), statuses) == (everybody, dict.fromkeys(everybody, "offline"))
    assert not any(map(is_on, club.stored()))


def test_a_trigger_that_an_earlier_release_has_given_up_is_posted() -> None:
    club = one_node()
    commands = club.grant(after_ms=2 * AFTER_MS)
    for file in (file for disks in club.disk_on.values() for file in disks.files.values()):
        for records in (shard.records for shard in file.shards.values()):
            for row in [row for row in records.values() if row.key[2].startswith("trigger/")]:
                end = ended(row, "given_up", club.now.wall - 2 * HOUR)
                records[row.key] = end._replace(stamp=row.stamp, origin=row.origin)
    assert not any(map(is_on, club.stored()))
    club.restart(ONE_NODE)
    club.run(90 * S)
    assert sorted(one.notify.trigger for one in club.posts) == sorted(ids_of(commands))


def test_the_triggers_of_a_forgotten_user_fire_once_by_their_ids_and_leave_nothing() -> None:
    club = Club()
    commands = [*club.grant(after_ms=HOUR), *club.grant(room=None, after_ms=HOUR)]
    for command in club.grant():
        club.call(replace(command, cancels=True))
    club.sit(0)
    assert traces(club)
    forget_all(club)
    club.run(8 * S)
    assert (erased(club), len(club.posts), traces(club)) == (ids_of(commands), len(commands), [])
    assert not any(b"seat-" in row.value for row in club.stored(""))


@pytest.mark.slow
def test_an_ended_trigger_of_a_forgotten_user_expires() -> None:
    club = Club(machines=1, shards=1)
    club.grant(after_ms=HOUR)
    forget_all(club)
    club.run(5 * S)
    assert len(club.stored("nameless/")) == len(PLAYERS)
    club.stall(2 * HOUR)
    assert club.run_until(lambda: not club.stored("nameless/"), HOUR)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restart", "lost sender", "scaling"])
def test_they_wait_for_a_failing_app_without_her_name_and_outlast_a_fault(event) -> None:
    club = Club()
    commands = club.grant(after_ms=HOUR)
    club.accepts = lambda _: False
    forget_all(club)
    club.run(8 * S)
    assert (traces(club), club.call(Forget("ann", only_reports=True)).awaited) == ([], [])
    if event == "restart":
        club.restart()
    elif event == "lost sender":
        club.power_off(ZONE[0])
    else:
        club.rollout().scale(workers=2, gateways=2)
    club.run(20 * S)
    club.accepts = lambda _: True
    club.run(60 * S)
    assert erased(club) == ids_of(commands)
    assert len({one.id for one in club.attempts if isinstance(one, NotifyGone)}) == len(commands)


def test_no_crash_between_two_saves_of_an_erasure_loses_a_trigger(monkeypatch) -> None:
    """Each save has room for one record, so the deletions run ahead of the other changes."""
    club = Club(machines=1, shards=1)
    commands = club.grant(after_ms=HOUR)
    club.accepts = lambda _: False
    club.run(3 * S)
    monkeypatch.setattr(disk_writer, "SAVED_ROWS_MAX", 1)
    forget_all(club)
    assert club.run_until(lambda: len(club.stored()) < len(commands), 5 * S)
    club.restart(ONE_NODE)
    club.accepts = lambda _: True
    club.run(15 * S)
    assert (erased(club), traces(club)) == (ids_of(commands), [])


def test_they_are_listed_and_can_be_cancelled() -> None:
    club = one_node()
    cancelled, *kept = club.grant(after_ms=HOUR)
    club.accepts = lambda _: False
    forget_all(club)
    club.run(3 * S)
    assert club.call(replace(cancelled, cancels=True)).ended
    assert {(one.id, one.user, one.room, one.reason, one.waits_for) for one in listed(club)} == {
        (one.id, None, None, "erased", "receiver") for one in kept
    }
    club.accepts = lambda _: True
    club.run(10 * S)
    assert (erased(club), listed(club), traces(club)) == (ids_of(kept), [], [])


@pytest.mark.slow
def test_a_trigger_that_was_set_behind_a_cut_fires_in_its_zone_after_the_heal() -> None:
    club = Club("ab", machines=1, shards=2)
    club.part(ONE_NODE, 10 * S)
    commands = club.grant("b/g0", after_ms=HOUR)
    forget_all(club)
    club.run(40 * S)
    assert (erased(club), traces(club)) == (ids_of(commands), [])
    assert [one.zone for one in club.posts] == ["b"] * len(commands)


def test_a_restore_fires_the_triggers_of_users_who_are_forgotten_by_now() -> None:
    old, club = one_node(), one_node()
    commands = old.grant(after_ms=HOUR)
    club.run(S)
    forget_all(club)
    club.run(3 * S)
    for shard, rows in batches_by_shard(old.stored(), shards=club.config.shards):
        club._post(club.processes[ZONE[0]], RestoreRequested(shard, rows, replace=False))
    club.run(3 * S)
    assert (erased(club), traces(club)) == (ids_of(commands), [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(0, 1, fresh=10))
def test_random_faults_lose_no_trigger_of_a_forgotten_user(seed: int) -> None:
    club, random = Club("ab", machines=2, shards=2), Random(seed)
    commands = [*club.grant(after_ms=HOUR), *club.grant("b/g1", room=None, after_ms=HOUR)]
    workers = [name for name in club.processes if "/w" in name]
    club.accepts = lambda _: random.random() < 0.3
    for _ in range(20):
        name = random.choice(workers)
        match random.randrange(4):
            case 0:
                club.part([name], random.randrange(1, 8) * S)
            case 1 if club.processes[name].alive:
                club.restart([name], random.randrange(2 * S))
            case _:
                club.act(name.replace("/w", "/g"), Forget(random.choice(PLAYERS)))
        club.run(random.randrange(S))
    club.accepts = lambda _: True
    club.run(30 * S)
    forget_all(club)
    club.run(60 * S)
    assert (erased(club), traces(club)) == (ids_of(commands), [])
