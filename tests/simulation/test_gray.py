"""Faults that would last until a repair: a broken link, a sick machine, a shard without replicas.

All settings are defaults. An app needs a certain `offline`, so each test watches an absent user and
the webhooks of those who leave.
"""

from functools import partial
from itertools import count

import pytest

from presence_actors.core.effects import Notify
from presence_actors.core.gateway.clients.lifecycle import LAPSED
from presence_actors.core.ids import user_topic
from presence_actors.core.messages import Detour
from presence_actors.core.session.interface import MessageCame
from presence_actors.core.shared.placement import placed_on, shard_of
from presence_actors.core.vocabulary import Listen, Set, Speak, Sub
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.cluster.tcp import LinkFault
from tests.long_runs import long_cases
from tests.simulation.seats import Club, S, letters
from tests.simulation.steering import ROOM, status_frames

pytestmark = pytest.mark.simulation

SHARDS = range(4)
#: A closed tab is reported this soon in a calm.
CALM_MS = 18 * S + 500


def user_in(shard: int, kind: str) -> str:
    names = (f"{kind}{number}" for number in count())
    return next(one for one in names if shard_of(user_topic("default", one), shards=4) == shard)


ABSENT = [user_in(shard, "nobody") for shard in SHARDS]


class Site(Club):
    def __init__(self, *args, **options) -> None:
        self.sent_away: set[str] = set()
        self.detours, self._tabs = 0, count()
        super().__init__(*args, **options)

    def _lose(self, client, connection, code, reason) -> None:
        if reason == LAPSED:
            self.sent_away.add(client.name)
        super()._lose(client, connection, code, reason)

    def _receive(self, sender, to, frame: Frame) -> None:
        self.detours += any(isinstance(one, Detour) and one.messages for one in frame.messages)
        super()._receive(sender, to, frame)

    def watch(self, gateway: int, users: list[str] = ABSENT, name: str = ""):
        client = self.client(name or f"watcher{gateway}", gateways=[gateway])
        client.ask(Sub(users=users, topics=[ROOM]))
        self.run(S)
        return client

    def tabs(self, gateway: int, shards=SHARDS) -> list:
        """Sign in a user of each shard."""
        kind = f"tab{next(self._tabs)}-"
        tabs = [self.client(user_in(one, kind), gateways=[gateway]) for one in shards]
        self.run(3 * S)
        return tabs

    def reports(self, tabs: list, within_ms: int = CALM_MS) -> bool:
        """Close tabs, and return whether a certain `offline` of each is posted in time."""

        def posted() -> bool:
            statuses = (one for one in self.attempts if isinstance(one, Notify))
            gone = {one.user for one in statuses if one.status == "offline" and not one.as_of}
            return gone >= {tab.name for tab in tabs}

        assert not posted()
        for tab in tabs:
            tab.vanish()
        return self.run_until(posted, within_ms)

    def break_link(self, one: int, other: int, kind: str = "broken") -> LinkFault:
        lines = {
            "broken": "cut {} | {}",
            "one way": "cut {} -> {}",
            "late": "delay 5s {} | {} rising",
        }
        return self.impair(lines[kind].format(*letters(self, f"a/w{one}", f"a/w{other}").split()))

    def sicken(self, machine: str, kind: str, span_ms: int, *, period_ms: int = 20 * S) -> None:
        if kind == "loses packets":
            self.impair(f"loss 40% {letters(self, machine)} for {span_ms}ms")
            return
        strike = self.stand_still if kind == "stalls" else self.crash
        for at_ms in range(0, span_ms, period_ms):
            self.after(at_ms, partial(strike, machine, 4 * S))

    def lapsed(self) -> list[str]:
        gateways = (one for one in self.running if "/g" in one.name)
        return sorted(one.name for one in gateways if one.gateway.has_lapsed)


def marks(client, users: list[str] = ABSENT) -> int:
    """Return how often a client has had one of these users as uncertain."""
    return sum(not one.certain for user in users for one in status_frames(client, user))


def is_certain(client, users: list[str] = ABSENT) -> bool:
    return all(client.machine.status(user).certain for user in users)


# --- a broken link


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["broken", "late", *long_cases("one way")])
def test_a_broken_link_causes_no_mark_and_delays_no_leave(kind: str) -> None:
    site = Site()
    watchers, tabs = [site.watch(one) for one in range(3)], site.tabs(1) + site.tabs(2)
    cut = site.break_link(1, 2, kind)
    site.run(8 * S)
    assert site.reports(tabs)
    assert ([*map(marks, watchers)], site.sent_away, site.detours > 0) == ([0, 0, 0], set(), True)
    site.tcp.end(cut)
    site.run(8 * S)  # A late link first empties its queue.
    before = site.detours
    site.run(2 * S)
    assert site.detours == before


@pytest.mark.slow
def test_a_message_goes_round_once_also_while_the_link_breaks_and_heals() -> None:
    site = Site()
    owners = placed_on(shard_of(f"default/{ROOM}", shards=4), site.directory("a").layout)
    ends = [int(one[-1]) for one in owners]
    ann, bob = map(site.watch, ends)
    ann.ask(Set(topic=ROOM, meta={}))
    bob.ask(Listen(topic=ROOM))
    for number in range(140):
        if number == 10:
            cut = site.break_link(*ends, "one way")
        elif number == 80:
            site.tcp.end(cut)
        ann.ask(Speak(topic=ROOM, event="line", payload=number))
        site.run(100)
    heard = [one.frame.payload for _, one in bob.told if isinstance(one, MessageCame)]
    assert len(heard) == len({*heard})
    assert {*heard} >= {*range(45, 140)}


@pytest.mark.slow
def test_frames_find_the_one_machine_that_reaches_both_ends() -> None:
    site = Site(machines=5)
    watchers = [site.watch(1), site.watch(2)]
    for pair in [(1, 2), (1, 3), (2, 4)]:
        site.break_link(*pair)
    site.run(10 * S)
    assert [*map(marks, watchers)] == [0, 0]
    heard = (site.gateway(one)._gateway.upstreams.workers.timely() for one in (1, 2))
    assert [*map(len, heard)] == [5, 5]


@pytest.mark.long
def test_a_broken_link_to_the_head_costs_one_restart_after_the_repair() -> None:
    site = Site(machines=4)
    alice, tabs, before = site.watch(2), site.tabs(1), {one.node for one in site.running}
    cut = site.break_link(0, 1)
    site.run(60 * S)
    assert site.reports(tabs)
    assert (marks(alice), {one.node for one in site.running}) == (0, before)
    site.tcp.end(cut)
    site.run(20 * S)
    assert {one.name for one in site.running if one.node not in before} == {"a/g1", "a/w1"}
    assert is_certain(alice)


@pytest.mark.long
def test_a_gateway_without_a_link_to_the_head_counts_the_votes_of_restarted_workers() -> None:
    site = Site(machines=5)
    site.watch(4)
    site.break_link(0, 4)
    site.run(10 * S)
    for machine in ("a/w1", "a/w2", "a/w3"):
        site.restart([machine])
        site.run(5 * S)
    site.run(25 * S)
    assert (site.lapsed(), site.sent_away) == ([], set())


# --- a sick machine


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["crashes", *long_cases("stalls", "loses packets")])
def test_a_sick_machine_loses_its_lease_until_it_is_steady(kind: str) -> None:
    site = Site()
    alice, settles_ms = site.watch(0), 50 * S if kind == "crashes" else 120 * S
    site.sicken("a/w2", kind, settles_ms + 40 * S)
    site.run(settles_ms)
    before = marks(alice)
    assert site.reports(site.tabs(1))
    assert (is_certain(alice), marks(alice), site.lapsed()) == (True, before, ["a/g2"])
    assert site.gateway(2).unready == "unsteady"
    assert site.run_until(lambda: site.gateway(2).ready, 20 * S + 65 * S)


@pytest.mark.long
def test_a_machine_with_rare_outages_stays_out_for_as_long_as_it_loses_packets() -> None:
    site = Site()
    alice, _, certain = site.watch(0), site.tabs(2), []
    site.impair("loss 30% c for 300s")
    for _ in range(300):
        site.run(S)
        certain.append(is_certain(alice))
        assert site.lapsed() == ["a/g2"] or not site.sent_away
    assert sum(certain) >= 0.8 * len(certain)
    assert site.lapsed() == ["a/g2"]
    assert site.run_until(lambda: site.gateway(2).ready, 65 * S)


@pytest.mark.slow
def test_one_burst_of_stalls_sends_nobody_away() -> None:
    site = Site()
    site.watch(2)
    site.sicken("a/w2", "stalls", 15 * S, period_ms=5 * S)
    site.run(40 * S)
    assert (site.gateway(2).unready, site.sent_away) == ("unsteady", set())


@pytest.mark.slow
@pytest.mark.parametrize("other", ["is lost", *long_cases("is as sick")])
def test_a_sick_machine_serves_unless_most_are_well(other: str) -> None:
    site = Site()
    site.watch(2)
    site.sicken("a/w2", "stalls", 80 * S, period_ms=10 * S)
    site.run(5 * S)
    if other == "is lost":
        site.power_off("a/w1")
    else:
        site.sicken("a/w1", "stalls", 75 * S, period_ms=10 * S)
    site.run(55 * S)
    assert (site.lapsed(), site.sent_away) == ([], set())


# --- doubt is no wider than its cause


@pytest.mark.long
def test_a_closed_shard_leaves_the_users_of_the_others_certain() -> None:
    site = Site(machines=6)
    owners = [placed_on(shard, site.directory("a").layout) for shard in SHARDS]
    lost = next(one for one in owners if "a/w0" not in one)
    others = [shard for shard in SHARDS if {*owners[shard]} != {*lost}]
    closed = [shard for shard in SHARDS if shard not in others]
    alice = site.watch(0, name=user_in(others[0], "alice"))
    held, tabs = site.tabs(0, closed), site.tabs(0, others)
    for machine in lost:
        site.power_off(machine)
    held[0].vanish()  # It waits for its shard, ahead of the others.
    site.run(S)
    shown, wanted = [], [shard in others for shard in SHARDS]
    site.after(44 * S, lambda: shown.extend(alice.machine.status(one).certain for one in ABSENT))
    assert site.reports(tabs, 25 * S + 75 * S + 5 * S)  # They may have moved to a lost machine.
    assert shown == wanted == [alice.machine.status(one).certain for one in ABSENT]
    assert site.reports(site.tabs(0, others))


@pytest.mark.long
@pytest.mark.parametrize("stall_ms", [1_500, 2_800, 5_000])
def test_a_gateway_that_stalls_as_a_closed_shard_opens_causes_no_false_leave(stall_ms) -> None:
    """The wait after the restart is over, and the gateway still withholds that shard's sessions."""
    site = Site(machines=5)
    owners = [{*placed_on(shard, site.directory("a").layout)} for shard in SHARDS]
    closed = next(shard for shard in SHARDS if "a/w0" not in owners[shard])
    other = next(shard for shard in SHARDS if owners[shard] != owners[closed])
    first = [index for index, machine in enumerate(site.sites) if machine not in owners[closed]]
    (tab,) = site.tabs(0, [closed])
    watchers = [site.watch(one, [tab.name], user_in(other, f"alice{one}-")) for one in first]
    for machine in site.sites:
        site.power_off(machine)
    site.run(S)
    for index in first:
        site.power_on(site.sites[index])
    site.run(110 * S)
    for machine in sorted(owners[closed]):
        site.power_on(machine)
    shards = [site.gateway(one)._gateway.upstreams.by_shard[closed] for one in first]
    assert site.run_until(lambda: any(one.health.reach.ready for one in shards), 60 * S)
    site.stand_still(tab.machine._handshake.gateway.replace("/g", "/w"), stall_ms)
    site.run(40 * S)
    for watcher in watchers:
        shown = [(one.status, one.certain) for one in status_frames(watcher, tab.name)]
        assert (("offline", True) in shown, shown[-1]) == (False, ("online", True))


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["native", *long_cases("http")])
def test_a_shard_that_has_lost_its_sessions_marks_only_its_own_users(reader: str) -> None:
    site = Site(machines=5)
    owners = [{*placed_on(shard, site.directory("a").layout)} for shard in SHARDS]
    lost = next(one for one in owners if "a/w0" not in one)
    alice = site.watch(0, name=user_in(owners.index(next(o for o in owners if o != lost)), "alice"))
    site.restart(sorted(lost))
    site.run(15 * S)
    shown = site.read([], ABSENT).users if reader == "http" else map(alice.machine.status, ABSENT)
    assert [(one.status, bool(one.as_of)) for one in shown] == [
        ("offline", one == lost) for one in owners
    ]


@pytest.mark.slow
def test_a_mark_that_stays_against_blinking_delays_no_timeout() -> None:
    site = Site("ab", machines=2)
    alice, tabs = site.watch(0), site.tabs(0)
    site.run(5 * S)
    for _ in range(2):
        site.part(["a/w0", "a/w1"], 4 * S)
        site.run(10 * S)
    assert site.reports(tabs)
    assert not is_certain(alice)


@pytest.mark.long
def test_a_mark_that_outlasts_the_doubt_of_a_shard_ends_too() -> None:
    site = Site(machines=5)
    owners = [{*placed_on(shard, site.directory("a").layout)} for shard in SHARDS]
    lost = next(one for one in owners if "a/w0" not in one)
    alice = site.watch(0, name=user_in(owners.index(next(o for o in owners if o != lost)), "alice"))
    site.restart(sorted(lost))
    site.run(55 * S)
    for _ in range(2):  # The second stall keeps the mark up, while the shard's wait ends.
        site.stand_still(min(lost), 5 * S)
        site.run(10 * S)
    site.run(10 * S)
    assert not is_certain(alice)
    assert site.run_until(lambda: is_certain(alice), 30 * S)


@pytest.mark.parametrize("phase_ms", [20, *long_cases(150, 300, 450)])
def test_a_gateway_that_wakes_beside_a_stalled_replica_doubts_it_at_once(phase_ms: int) -> None:
    site = Site(machines=3)
    alice, tabs = site.watch(0, [user_in(one, "tab0-") for one in SHARDS]), site.tabs(1)
    site.run(-site.instant % 500 + phase_ms)
    site.stand_still("a/w0", 10 * S)
    site.run(S)
    for machine in ("a/w1", "a/w2"):
        site.stand_still(machine, 30 * S)
    site.run(9 * S + 800)
    owners = [placed_on(shard, site.directory("a").layout) for shard in SHARDS]
    remote = [tab.name for tab, its in zip(tabs, owners, strict=True) if "a/w0" not in its]
    assert remote
    assert not any(alice.machine.status(one).certain for one in remote)


@pytest.mark.slow
def test_a_machine_that_returns_causes_no_second_doubt() -> None:
    site = Site(machines=4)
    alice, _ = site.watch(0), site.tabs(1)
    site.part(["a/w1"], 70 * S)
    site.run(45 * S)
    before = marks(alice)
    site.run(70 * S)
    assert (is_certain(alice), marks(alice)) == (True, before)
    assert site.place_of(site.processes["a/w1"]) == "a/w1"
