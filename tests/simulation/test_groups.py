"""Groups in simulated clusters: against a plain model, under faults, and for hidden users."""

from collections import Counter
from random import Random
from unicodedata import normalize

import pytest
from msgspec.structs import asdict, astuple, replace

from presence_actors.core.commands import (
    ChangeGroup,
    Forget,
    Hide,
    ListMembers,
    ReadGroup,
    Revoke,
)
from presence_actors.core.effects import Deliver
from presence_actors.core.events import (
    ActRequested,
    ClientCaughtUp,
    ClientConnected,
    ClientDisconnected,
    ClientLagging,
    ClientSent,
)
from presence_actors.core.gateway.http import groups as group_commands
from presence_actors.core.grants import Grants, Names
from presence_actors.core.limits import GROUP_ROUND_MS
from presence_actors.core.vocabulary import (
    Bye,
    Err,
    ErrorCode,
    GroupCounts,
    Identity,
    Intent,
    Member,
    Members,
    Set,
    Sub,
    Window,
)
from presence_actors.lab.sim.cluster import network
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import seeds
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS

pytestmark = pytest.mark.simulation

G0, G1 = GATEWAYS = ["a/g0", "a/g1"]
#: The promised time for a change.
SHOWN_MS = 1_500


class Cluster(World):
    """Two nodes with disks, and watchers that get the frames as they leave a gateway."""

    def __init__(self, seed=1, **options):
        self.frames = {}
        super().__init__(
            SimConfig(nodes=2, shards=4, knobs=KNOBS), seed=seed, disks=True, **options
        )
        self.run(3_000)

    def _carry_out(self, process, effect):
        for one in effect.connections if isinstance(effect, Deliver) else ():
            if one in self.frames:
                self.frames[one].append((self.elapsed_ms, effect.message))
        super()._carry_out(process, effect)

    def ask(self, command, gateway=G0, **options):
        request = next(self._requests)
        self.tell(gateway, ActRequested(request, "default", command, **options))
        assert self.run_until(lambda: request in self.acted, 11_000)
        return self.acted[request]

    def done(self, command, gateway=G0, **options):
        result = self.ask(command, gateway, **options)
        assert result.refusal is None
        return result

    def declare(self, members, gateway=G0, group="team", **options):
        members = members if isinstance(members, dict) else dict.fromkeys(members, "")
        return self.done(ChangeGroup(group, members, replaces=True), gateway, **options)

    def members(self, gateway=G0):
        return self.done(ListMembers("team"), gateway).members

    def device(self, user, gateway=G0):
        return self.newcomer(user, gateways=[gateway], device="web")


class Watcher:
    def __init__(self, world, gateway=G0, *windows, user="eve", groups=("team",), grants=None):
        self.world, self.process, self.user = world, world.processes[gateway], user
        self.id = next(world._connections)
        self.frames = world.frames[self.id] = []
        identity = Identity("default", user, grants=grants, issued=world.now.wall - 5_000)
        self.post(ClientConnected(self.id, identity, watches_only=True))
        self.move(*windows, groups=groups)

    def post(self, event):
        self.world.submit(self.process, event)

    def move(self, *windows, groups=("team",)):
        self.windows = [Window(*one) for one in windows]
        self.post(ClientSent(self.id, Sub(groups=[*groups], windows=self.windows)))

    def last(self, kind, **fields):
        found = (frame for _, frame in reversed(self.frames) if isinstance(frame, kind))
        return next((one for one in found if fields.items() <= asdict(one).items()), None)

    @property
    def counts(self):
        return self.last(GroupCounts)

    def listed(self):
        return [(one.user, one.status) for one in self.last(Members).members]


class Model:
    """What the users and the backend have done, and what follows from it in the plainest way."""

    USERS = tuple(f"u{number}" for number in range(14))
    KEYS = ("", "", "zoe", "Émile", "anna", "Bob", "bob")

    def __init__(self, seed):
        self.random, self.world = Random(seed), Cluster(seed)
        self.members, self.devices, self.intents, self.blocks = {}, {}, {}, set()
        self.watchers = [self.watcher(user) for user in ("eve", "eve", "max", "u1")]

    def watcher(self, user):
        return Watcher(self.world, self.random.choice(GATEWAYS), *self.windows(), user=user)

    def windows(self):
        pick = self.random.randint
        return sorted({(pick(0, 12), pick(1, 8)) for _ in range(pick(0, 3))})

    def some(self):
        users = self.random.sample(self.USERS, self.random.randint(0, len(self.USERS)))
        return {user: self.random.choice(self.KEYS) for user in users}

    def step(self):
        random, world = self.random, self.world
        user, gateway = random.choice(self.USERS), random.choice(GATEWAYS)
        index, device = random.randrange(len(self.watchers)), self.devices.get(user)
        match random.choice(["user"] * 5 + ["declare", "change", "block", "block", "move", "anew"]):
            case "declare":
                self.members = self.some()
                world.declare(self.members, gateway)
            case "change":
                add = self.some()
                remove = [one for one in self.some() if one not in add]
                world.done(ChangeGroup("team", add, remove), gateway)
                self.members = {u: k for u, k in (self.members | add).items() if u not in remove}
            case "block":
                for user in random.sample(self.USERS, 3):
                    self.blocks ^= {pair := (user, self.watchers[index].user)}
                    world.done(Hide(user, [pair[1]], hidden=pair in self.blocks), gateway)
            case "move":
                self.watchers[index].move(*self.windows())
            case "anew":
                self.watchers[index].post(ClientDisconnected(self.watchers[index].id))
                self.watchers[index] = self.watcher(self.watchers[index].user)
            case _ if device is None:
                self.devices[user] = world.newcomer(
                    user, gateways=GATEWAYS[:: 1 if index % 2 else -1], device="web"
                )
            case _ if random.random() < 0.25:
                self.devices.pop(user).ask(Bye())
            case _:
                status = random.choice(["", "dnd", "away", "invisible"])
                self.intents[user] = Intent(status=status, text=random.choice(["", "hi"]))
                device.ask(self.intents[user])
        world.run(random.choice([60, 60, 400]))

    def fault(self):
        world, node = self.world, self.random.choice(["a/w0", "a/w1"])
        match self.random.choice(["cut", "kill", "restart"]):
            case "cut":
                world.cut(["a/w0", G0], ["a/w1", G1])
                world.run(2 * KNOBS.unreachable_after_ms)
                assert not any(one.counts.certain for one in self.watchers)
                world.heal()
            case "kill":
                world.kill(node, restart_after_ms=500)
            case "restart":
                for name in ("a/w0", "a/w1"):
                    world.kill(name, restart_after_ms=500)
        world.run(1_000)
        self.watchers = [
            one if one.process.alive else self.watcher(one.user) for one in self.watchers
        ]
        world.run(ALL_OVER_MS)

    def expected(self, watcher):
        listed = []
        for user, key in self.members.items():
            intent = self.intents.get(user, Intent())
            is_hidden = intent.status == "invisible" or (user, watcher) in self.blocks
            if user in self.devices and not is_hidden:
                listed.append(Member(user, intent.status or "online", key, intent.text or ""))
            else:
                listed.append(Member(user, "offline", key))
        listed.sort(key=lambda one: (normalize("NFKD", one.key or one.user).lower(), one.user))
        listed.sort(key=lambda one: one.status == "offline")
        counts = Counter(one.status for one in listed)
        return GroupCounts(group="team", certain=True, **counts), listed

    def compare(self):
        for watcher in self.watchers:
            counts, listed = self.expected(watcher.user)
            assert watcher.counts == counts
            for start, size in map(astuple, watcher.windows):
                window = watcher.last(Members, start=start, size=size)
                assert (window.members, window.certain) == (listed[start : start + size], True)
        reader = Identity("default", "eve")
        read = self.world.done(ReadGroup("team", Window(0, 99)), G1, identity=reader)
        assert (read.counts, read.window.members) == self.expected("eve")
        assert self.world.members(self.random.choice(GATEWAYS)) == self.members


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(0, 1, 2, fresh=30))
def test_windows_and_counts_equal_a_plain_model(seed):
    model = Model(seed)
    for _ in range(3):
        for _ in range(4):
            for _ in range(8):
                model.step()
            model.world.run(SHOWN_MS)
            model.compare()
        model.fault()
        model.compare()


def frames_after(how):
    """Return what eve gets of two groups while others act, and ann disappears in this way."""
    world = Cluster(zones=("a", "b"))
    world.declare(["ann", "bob", "cy", "dee"])
    world.declare(["ann", "bob"], group="pair")
    ann, bob, _ = world.device("ann", G1), world.device("bob"), world.device("cy", "b/g0")
    watchers = [Watcher(world, one, (0, 3)) for one in (G0, G1, "b/g1")]
    watchers.append(Watcher(world, G0, groups=("team", "pair")))
    world.run(2_300)
    assert watchers[0].counts.online == 3
    began = world.elapsed_ms
    if how == "blocks":
        world.act(G1, Hide("ann", ["eve"]))
    else:
        ann.ask(Bye() if how == "leaves" else Intent(status="invisible"))
    for status in ("away", "online", "dnd"):
        world.run(700)
        if how != "leaves":
            ann.ask(Set(status=status))
        world.run(300)
        bob.ask(Intent(status=status))
    world.run(1_000)
    world.cut([one for one in world.processes if one[0] == "a"], ["b/w0", "b/w1", "b/g0", "b/g1"])
    world.run(3_000)
    watchers.append(Watcher(world, "b/g0", (1, 3)))
    world.heal()
    world.run(4_000)
    return [[(at // 250, frame) for at, frame in one.frames if at > began] for one in watchers]


@pytest.mark.slow
def test_hiding_gives_the_same_frames_as_signing_off(monkeypatch):
    """Invariants A15 and A19."""
    monkeypatch.setattr(network, "_JITTER_MS", 0)
    gone = frames_after("leaves")
    assert all(gone)
    assert frames_after("turns invisible") == gone
    assert frames_after("blocks") == gone


def test_unreachable_members_are_counted_apart_and_nothing_is_certain():
    world = Cluster()
    world.declare(["ann", "bob", "cy"])
    world.device("ann", G1), world.device("cy")
    world.declare(["bob"], group="absent")
    watcher, other = Watcher(world, G0, (0, 3)), Watcher(world, groups=["absent"])
    world.run(SHOWN_MS)
    assert other.counts.certain
    assert watcher.counts == GroupCounts(group="team", online=2, offline=1, certain=True)
    world.cut(["a/w0", G0], ["a/w1", G1])
    world.run(KNOBS.unreachable_after_ms + 500)
    assert (watcher.counts.certain, other.counts.certain) == (False, False)
    world.run(SHOWN_MS)
    assert watcher.counts == GroupCounts(group="team", online=1, unreachable=1, offline=1)
    assert watcher.listed() == [("cy", "online"), ("ann", "unreachable"), ("bob", "offline")]


def test_the_first_frames_wait_for_no_round_and_are_whole():
    world = Cluster()
    users = [f"u{number:04}" for number in range(1_500)]
    assert world.declare(users).size == len(users)
    world.device(users[-1])
    world.run(200)
    watcher = Watcher(world, G1, (0, 2))
    world.run(GROUP_ROUND_MS // 2)
    assert [frame for _, frame in watcher.frames] == [
        GroupCounts(group="team", online=1, offline=len(users) - 1, certain=True),
        Members(
            group="team",
            size=2,
            members=[Member(users[-1], "online"), Member(users[0], "offline")],
            certain=True,
        ),
    ]


def test_a_group_without_watchers_is_not_followed():
    world = Cluster()
    world.declare(["ann", "bob"])
    watcher = Watcher(world, G1)
    world.run(200)
    assert world.gateway(1).inspect().topics == 4
    watcher.post(ClientDisconnected(watcher.id))
    world.run(3 * KNOBS.interest_linger_ms)
    assert [world.gateway(one).inspect().topics for one in (0, 1)] == [0, 0]
    world.check()


def test_one_member_too_many_is_refused_and_changes_nothing(monkeypatch):
    monkeypatch.setattr(group_commands, "GROUP_MEMBERS_MAX", 3)
    world = Cluster()
    world.declare(["a", "b", "c"])
    refusal = world.ask(ChangeGroup("team", {"a": "x", "d": ""}), G1).refusal
    assert refusal == Err(
        code=ErrorCode.TOO_MANY, message="the group would have 4 members; at most 3 are allowed"
    )
    assert world.members() == {"a": "", "b": "", "c": ""}
    assert world.done(ChangeGroup("team", {"d": ""}, ["a"])).size == 3


def test_a_late_repeat_undoes_no_later_change():
    world = Cluster()
    made = world.now.wall
    world.run(10)
    world.done(ChangeGroup("team", {"ann": ""}, ["bob"]))
    world.done(ChangeGroup("team", {"bob": "", "cy": ""}, ["ann"]), G1, made=made)
    assert world.members(G1) == {"ann": "", "cy": ""}
    world.declare(["ann"])
    world.declare(["dee"], G1, made=made)
    world.done(ChangeGroup("team", {"dee": ""}), made=made)
    assert world.members(G1) == {"ann": ""}


def test_a_change_does_not_begin_after_its_caller_has_given_up():
    world = Cluster()
    world.declare(["ann"])
    request, due = next(world._requests), world.now_at(G0).instant + 500
    world.tell(G0, ActRequested(request, "default", ChangeGroup("team", {"bob": ""}), deadline=due))
    world.pause(G0)
    world.run(600)
    world.resume(G0)
    world.run(2_000)
    assert world.acted[request].refusal.code == ErrorCode.UNAVAILABLE
    assert world.members() == {"ann": ""}


def test_a_forgotten_user_leaves_her_groups_and_their_files():
    world = Cluster()
    world.declare({"ann": "Ann Lee", "bob": ""})
    world.done(ChangeGroup("old", remove=["ann"]))
    watcher = Watcher(world, G1, (0, 5))
    world.done(Forget("ann"))
    world.run(5_000)
    assert watcher.listed() == [("bob", "offline")]
    saved = repr([[*shard.records] for file in world.disks.files.values() for shard in file.read()])
    assert "member/bob" in saved
    assert "member/ann" not in saved
    world.done(ChangeGroup("team", {"ann": ""}))
    assert world.members() == {"ann": "", "bob": ""}


def test_a_group_needs_a_permission_which_can_be_revoked():
    world = Cluster()
    world.declare(["ann"])
    rooms = Grants(watch=Names.matching(["*"]), users=Names.matching(["*"]))
    opened = replace(rooms, groups=Names.matching(["te*"]))
    refused, allowed = Watcher(world, grants=rooms), Watcher(world, grants=opened)
    world.run(200)
    assert [(frame.code, frame.topic) for _, frame in refused.frames] == [
        ("forbidden", "group:team")
    ]
    assert refused.last(Err).message.startswith("eve may not watch group:team; ")
    read = ReadGroup("team", Window(0, 0))
    assert (
        world.ask(read, identity=Identity("default", "eve", grants=rooms)).refusal.code
        == "forbidden"
    )
    world.done(Revoke("eve", room="group:team"), G1)
    world.device("ann")
    world.run(SHOWN_MS)
    assert (allowed.counts.online, allowed.last(Err).topic) == (0, "group:team")


def test_another_tenant_has_another_group():
    world = Cluster()
    world.act(G0, ChangeGroup("team", {"ann": ""}), "acme")
    world.run(500)
    assert world.members() == {}


def test_a_slow_reader_gets_no_rounds_and_then_the_present_state():
    world = Cluster()
    world.declare(["ann"])
    watcher = Watcher(world)
    world.run(200)
    watcher.post(ClientLagging(watcher.id))
    world.device("ann")
    world.run(SHOWN_MS)
    assert watcher.counts.online == 0
    watcher.post(ClientCaughtUp(watcher.id))
    world.run(100)
    assert watcher.counts.online == 1
