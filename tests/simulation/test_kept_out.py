"""Each loss, against each hindrance, for each kind of reader. All settings are defaults.

Six users never leave. They lose their sessions, are kept out for 100 s, and return by their own
backoff. A seventh has gone for good, so that a service which says nothing fails too.
"""

from functools import partial
from itertools import count, islice, product

import pytest

from presence_actors.config import ClusterConfig
from presence_actors.core.commands import FindSources
from presence_actors.core.events import ClientTurnedAway, NoticeAnswered, QueryReceived
from presence_actors.core.ids import user_topic
from presence_actors.core.online import OnlinePage, Sources, Walk
from presence_actors.core.shared.placement import placed_on, shard_of
from presence_actors.core.vocabulary import Bye, Quality, Set
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import ROOMS
from presence_actors.lab.sim.promise.judge import STATUS, Look, Record
from presence_actors.lab.sim.promise.workload import Native, Stream
from tests.simulation.seats import letters
from tests.simulation.test_lost_machines import webhooks
from tests.simulation.test_promise import USERS, looks, sign_in, watcher
from tests.simulation.test_sick_machine import MACHINES, machines

pytestmark = pytest.mark.simulation

ROOM = ROOMS[0]
LONG = pytest.mark.long
LOSSES = ("connection", "gateway", "shard", "zone")
HINDRANCES = ("none", "refused", "starved", "lapsed")
OUT_S = 100
#: (loss, hindrance, how many seconds a clock is ahead, at which replica of the users' shard).
CLOCKS = [
    *product(LOSSES[1:], ["none"], (-3_600, -40, 40, 3_600), (0, 1)),
    *product(LOSSES[1:], ["refused"], (-3_600, 3_600), [1]),
]


def refresh(watchers) -> None:
    for one in watchers:
        one.refresh()


class Case:
    """Four machines. The users' records are in the shard of their room, or in another one.

    A gateway that has watchers before the loss gives a new replica the rows that it has lost. So
    unless the case `is_watched`, they come afterwards.
    """

    def __init__(
        self, *, nodes: bool = True, shard: int = 0, holder: int = 0, is_watched: bool = False
    ) -> None:
        self.world = world = machines(nodes=nodes)
        world.check_every = world.encode_every = 100_000
        shard = (shard_of(f"default/{ROOM}", shards=4) + shard) % 4
        names = (f"user{number}" for number in count())
        in_shard = (one for one in names if shard_of(user_topic("default", one), shards=4) == shard)
        self.users = list(islice(in_shard, 7))
        self.gone = self.users[-1]
        self.owners = [*placed_on(shard, world.directory("a").layout)]
        self.holder = self.owners[holder]
        self.far = next(one for one in MACHINES if one not in self.owners).replace("/w", "/g")
        self.clients = [world.client(one, gateways=[int(self.holder[-1])]) for one in self.users]
        for client in self.clients:
            client.ask(Set(topic=ROOM, meta={}))
        #: {reader: the users that it has had as certainly gone since the loss}.
        self.gone_for = {one: set() for one in ("native", "stream", "http", "list", "webhook")}
        self._record, self._lost_ms = Record(0, 0), None
        self._is_watched = is_watched
        if is_watched:
            self._watch()
        world.notified = self._take_webhook
        world.run(10_000)

    def _watch(self) -> None:
        kinds, world = (Native, Stream), self.world
        watchers = [kind(world, self._record, self.users, self.far) for kind in kinds]
        # By then they have begun.
        world.after(8_000, partial(setattr, world, "on_change", partial(refresh, watchers)))

    @property
    def second(self) -> float:
        return (self.world.elapsed_ms - self._lost_ms) / 1_000

    def lose(self, loss: str) -> None:
        world = self.world
        self._lost_ms = world.elapsed_ms
        if not self._is_watched:
            self._watch()
        for client in self.clients:
            client.reachable = False
            if loss == "connection":
                world.drop(client)
        lost = {"connection": [], "gateway": [self.holder], "shard": self.owners, "zone": MACHINES}
        for machine in lost[loss]:
            for seat in (machine, machine.replace("/w", "/g")):
                world.crash(seat, 100)

    def hinder(self, hindrance: str, *, until_s: int) -> None:
        world, cuts = self.world, []
        if hindrance == "lapsed":
            world.run(6_000)
            cuts = [world.impair(f"cut {letters(world, one)}") for one in MACHINES]
        while self.second < until_s:
            if hindrance == "refused":
                world.tell(self.far, ClientTurnedAway(0))
            if hindrance == "starved" and self.second >= 5:
                world.stall(2_000)
            self.run(100 if hindrance == "starved" and self.second >= 5 else 1_000)
        for cut in cuts:
            world.tcp.end(cut)

    def let_in(self) -> None:
        for client in self.clients[:-1]:
            client.reachable = True
        self.clients[-1].vanish()

    def run_until_all_know(self, *, by_s: float) -> None:
        """Run until each reader has the seventh user as gone. It must have nobody else so."""
        while self.second < by_s and not all(self.gone_for.values()):
            self.run(1_000)
        self.run(1_000)
        assert self.gone_for == {reader: {self.gone} for reader in self.gone_for}
        assert all(one.link for one in self.clients[:-1])

    def run(self, span_ms: int) -> None:
        """Let time pass, and have each reader look."""
        world = self.world
        world.run(span_ms)
        for screen in self._record.screens:
            for (topic, user), shown in screen.looks.items():
                if topic in (STATUS, ROOM) and any(map(self._is_gone, shown)):
                    self.gone_for[screen.interface].add(user)
        if world.processes[self.far].alive:
            query = QueryReceived(
                world.tap_request(self._take_answer), "default", [ROOM], self.users
            )
            world.tell(self.far, query)
            self._read_list()

    def _is_gone(self, shown) -> bool:
        return shown[0] >= self._lost_ms and shown[1] is Look.ABSENT

    def _take_answer(self, answer) -> None:
        gone = self.gone_for["http"]
        gone.update(one.user for one in answer.users if one.status == "offline" and one.certain)
        if (room := answer.topics[0]).quality == Quality.COMPLETE:
            gone.update({*self.users} - {one.key for one in room.entries})

    def _read_list(self) -> None:
        result = self.world.acted.get(self.world.act(self.far, FindSources()))
        if result and result.sources and (page := self.page_from(result.sources)).complete:
            self.gone_for["list"].update({*self.users} - {one.user for one in page.users})

    def page_from(self, sources: Sources) -> OnlinePage:
        """Walk over the online users as a gateway's driver does."""
        walk = Walk(sources, "default", after=None, limit=100)
        while asked := walk.question():
            worker = self.world.processes[asked[0]]
            answer = worker.machine.online(asked[1], self.world.now) if worker.alive else None
            walk.take(asked[0], answer)
        return walk.page()

    def _take_webhook(self, _node, notify, answer) -> None:
        if notify.status == "offline":
            self.gone_for["webhook"].add(notify.user)
        self.world.after(1, lambda: answer(NoticeAnswered(notify.shard, notify.id, True)))


def play(loss: str, hindrance: str, *, ahead_s: int = 0, clock: int = 0, **shape) -> None:
    case = Case(**shape)
    if ahead_s:
        case.world.set_clock(case.owners[clock], ahead_ms=1_000 * ahead_s)
    case.lose(loss)
    # Without a hindrance, the clients are as slow to notice their loss as they may be.
    out_s = OUT_S if hindrance != "none" else 0 if loss == "connection" else 15
    case.hinder(hindrance, until_s=out_s)
    case.let_in()
    case.run_until_all_know(by_s=out_s + 100)


# The gate has each loss and each hindrance once.
@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "hindrance"),
    [
        one if one in zip(LOSSES, HINDRANCES, strict=True) else pytest.param(*one, marks=LONG)
        for one in product(LOSSES, HINDRANCES)
    ],
)
def test_only_a_user_who_has_gone_is_certainly_offline(loss, hindrance) -> None:
    """Guarantee G4."""
    play(loss, hindrance)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "hindrance", "ahead_s", "clock"),
    [("shard", "none", -300, 0), *(pytest.param(*one, marks=LONG) for one in CLOCKS)],
)
def test_a_wrong_clock_shortens_no_wait(loss, hindrance, ahead_s, clock) -> None:
    play(loss, hindrance, ahead_s=ahead_s, clock=clock)


@pytest.mark.long
@pytest.mark.parametrize(("loss", "hindrance"), [*product(LOSSES[1:], HINDRANCES)])
@pytest.mark.parametrize(
    ("nodes", "shard", "holder", "is_watched"), [(True, 1, 1, True), (False, 2, 0, False)]
)
def test_it_does_not_matter_which_machines_are_lost(
    loss, hindrance, nodes, shard, holder, is_watched
):
    play(loss, hindrance, nodes=nodes, shard=shard, holder=holder, is_watched=is_watched)


@pytest.mark.slow
def test_a_replica_that_restarted_earlier_behind_a_cut_waits_from_the_loss_of_the_others() -> None:
    case = Case()
    world, early = case.world, case.owners[1]
    world.impair(f"cut {letters(world, early)} for 12s")
    world.crash(early, 100)
    world.run(12_000)
    case.lose("gateway")
    case.hinder("none", until_s=74)
    assert not any(case.gone_for.values())


@pytest.mark.slow
def test_a_gateway_that_has_just_started_calls_no_list_complete_while_clients_are_awaited() -> None:
    """It has no verdict of its own yet, so that has to come with the replicas' answers."""
    case = Case()
    case.lose("zone")
    case.world.run(10_000)
    sources = Sources(workers=[MACHINES] * 4)
    assert not case.page_from(sources).complete
    case.world.run(70_000)
    assert case.page_from(sources).complete


# --- what must not wait


@pytest.mark.long
@pytest.mark.parametrize(
    ("sickness", "loss", "by_s"),
    [
        ("stalls", "connection", 19),
        ("stalls", "gateway", 82),
        ("stalls", "shard", 82),
        ("lapsed", "connection", 19),
        # The restarted workers need a lease of their own to confirm the lapse.
        ("lapsed", "gateway", 101),
        ("lapsed", "shard", 101),
    ],
)
def test_one_sick_gateway_beside_healthy_ones_delays_only_its_own_sessions(sickness, loss, by_s):
    case = Case()
    world, others = case.world, {*case.owners, case.far.replace("/g", "/w")}
    (sick,) = {*MACHINES} - others
    if sickness == "stalls":
        for at_ms in range(0, 150_000, 1_500):
            world.after(at_ms, partial(world.stand_still, sick, 1_000))
        world.run(15_000)
    else:
        world.impair(f"cut {letters(world, sick)} | {letters(world, *others)}")
        world.run(25_000)
    assert world.gateway(int(sick[-1]))._gateway.returns.report(world.now)[1]
    case.lose(loss)
    case.let_in()
    case.run_until_all_know(by_s=by_s)


@pytest.mark.slow
def test_the_sessions_of_a_starved_gateway_wait_although_the_others_are_well() -> None:
    case = Case()
    for at_ms in range(0, 60_000, 1_500):
        case.world.after(at_ms, partial(case.world.stand_still, case.holder, 1_000))
    case.world.run(15_000)
    case.lose("connection")
    case.hinder("none", until_s=50)
    case.let_in()
    case.run_until_all_know(by_s=125)


@pytest.mark.slow
def test_a_calm_restart_of_the_zone_is_over_after_78_seconds() -> None:
    case = Case()
    case.lose("zone")
    case.let_in()
    case.run_until_all_know(by_s=79)
    assert case.second > 78


@pytest.mark.slow
def test_a_lost_machine_is_over_after_24_seconds() -> None:
    world = machines(3)
    alice = watcher(world)
    world.power_off("a/w2")
    world.run(5_000)
    assert looks(alice) == {Look.MAYBE_ABSENT}
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 19_000)


@pytest.mark.slow
@pytest.mark.parametrize("node", range(len(MACHINES)))
def test_a_new_cluster_waits_for_nobody_even_if_a_node_restarts_at_once(node: int) -> None:
    """Each node has its turn, since a watcher sees only the verdicts of serving replicas."""
    world = machines()
    for client in sign_in(world, [node], ["ann", "bob"]):
        client.route = f"a/g{node}"
    world.run(5_000)
    alice = watcher(world, (node - 1) % len(MACHINES))
    assert looks(alice) == {Look.ABSENT}
    world.crash(MACHINES[node], 100)
    assert not world.run_until(lambda: looks(alice) != {Look.ABSENT}, 20_000)


def test_workers_that_restart_without_a_gateway_have_lost_nobody() -> None:
    world = machines(nodes=False)
    alice = watcher(world)
    for worker in MACHINES:
        world.crash(worker, 100)
    world.run(12_000)
    assert looks(alice) == {Look.ABSENT}


# --- a cluster that does not know of its earlier run


@pytest.mark.slow
def test_one_client_from_before_makes_all_gateways_and_webhooks_wait() -> None:
    world = World(ClusterConfig(nodes=2, shards=4, webhook="http://127.0.0.1:1/"), disks=True)
    world.run(5_000)
    early, late = sign_in(world, [0], USERS[:2])
    world.run(5_000)
    late.freeze()
    world.replace_cluster(world.config)
    early.route = "a/g0"
    assert world.run_until(lambda: world.gateway(0).inspect().sessions, 10_000)
    hooks, alice = webhooks(world), watcher(world, 1)
    early.ask(Bye())
    assert not world.run_until(lambda: Look.ABSENT in looks(alice), 65_000)
    assert "offline" not in {status for _, status, _ in hooks}
    world.run(15_000)
    assert looks(alice) == {Look.ABSENT}
    assert {user for user, status, _ in hooks if status == "offline"} == {*USERS[:2]}
