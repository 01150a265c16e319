"""Explanations of statuses: the rule, the entries and the history, through faults."""

import msgspec
import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import Choose, Explain, Forget, Hide, Kick, Publish, Revoke
from presence_actors.core.explanation import Explanation, explain
from presence_actors.core.ids import user_topic, zone_of
from presence_actors.core.vocabulary import Bye, Identity, Intent, Set, Sub
from presence_actors.lab.sim.cluster import world as world_module
from presence_actors.lab.sim.cluster.world import Client, World

pytestmark = pytest.mark.simulation

KNOBS = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=3_000,
    grace_connection_ms=3_000,
    grace_gateway_ms=4_000,
    reconnect_jitter_ms=500,
    reconnect_ms_max=2_000,
)
ALICE = "canary-7f3a"


class Scene:
    """Two nodes in each zone, and bob, who watches alice at a/g1."""

    def __init__(self, zones: tuple[str, ...] = ("a",), **knobs: int) -> None:
        config = ClusterConfig(nodes=2, shards=4, knobs=msgspec.structs.replace(KNOBS, **knobs))
        self.world = World(config, seed=1, zones=zones)
        self.world.run(5_000)
        self.bob = self.arrive("bob", 1)
        self.ask(self.bob, Sub(users=[ALICE]))

    def arrive(self, name: str, *gateways: int, device: str = "phone", zone: str = "a") -> Client:
        client = self.world.client(name, gateways=list(gateways), device=device, zone=zone)
        self.world.run(500)
        return client

    def ask(self, client: Client, message) -> None:
        client.ask(message)
        self.world.run(500)

    def act(self, command):
        request = self.world.act("a/g1", command)
        assert self.world.run_until(lambda: request in self.world.acted, 3_000)
        return self.world.acted[request]

    def change(self, command) -> None:
        assert self.act(command).refusal is None
        self.world.run(500)

    def explain(self, watcher: str | None = "bob") -> Explanation:
        """Ask all living seats of zone a. The result must be what bob sees."""
        standing, world = self.act(Explain(ALICE, watcher)).standing, self.world
        topic = user_topic("default", ALICE)
        reports = {
            name: one.machine.report_on(topic, world.now_at(name)) if one.alive else None
            for name, one in world.processes.items()
            if zone_of(name) == "a"
        }
        explanation = explain(standing, reports)
        assert watcher != "bob" or explanation.shown == self.bob.machine.statuses[ALICE]
        return explanation

    def verdict(self, watcher: str | None = "bob") -> tuple[str, str]:
        explanation = self.explain(watcher)
        return explanation.shown.status, explanation.rule

    def reasons(self) -> list[str]:
        return [one.reason for one in self.explain().transitions]

    def has_in_a_ring(self, text: str) -> bool:
        machines = [process.machine for process in self.world.processes.values()]
        rings = [
            one._history._ring if hasattr(one, "_history") else one._gateway.registry.history.ring
            for one in machines
        ]
        return any(text.encode() in page.data for ring in rings for page in ring._pages)


@pytest.fixture
def issued(monkeypatch) -> dict[str, int]:
    """Date all tokens long ago. A test can set a later time for a user's further connections."""
    times: dict[str, int] = {}
    monkeypatch.setattr(
        world_module,
        "Identity",
        lambda ns, user, **claims: Identity(ns, user, issued=times.get(user, 1_000), **claims),
    )
    return times


@pytest.mark.slow
def test_the_strongest_device_decides_and_each_has_its_gateway_and_rooms():
    scene = Scene()
    assert scene.verdict() == ("offline", "no_entry")
    phone, _desktop = scene.arrive(ALICE, 0), scene.arrive(ALICE, 1, device="desktop")
    scene.ask(phone, Set(topic="room:lobby", status="dnd"))
    scene.world.run(10_000)
    found = scene.explain()
    assert (found.shown.status, found.rule) == ("dnd", "device")
    assert [(e.device, e.gateway, e.state, e.rooms, e.decides) for e in found.entries] == [
        ("phone", "a/g0", "connected", ["room:lobby"], True),
        ("desktop", "a/g1", "connected", [], False),
    ]
    assert all(0 <= found.at - one.last_heard <= 1_200 for one in found.entries)
    assert [(one.reason, one.device) for one in found.transitions] == [
        ("connected", "phone"),
        ("connected", "desktop"),
        ("status_set", "phone"),
        ("room_joined", "phone"),
    ]


@pytest.mark.slow
def test_a_silent_client_passes_its_lease_and_its_grace_period():
    scene = Scene()
    scene.arrive(ALICE, 0).freeze()
    frozen = scene.world.now.wall
    scene.world.run(4_000)
    found = scene.explain()
    (entry,) = found.entries
    assert (found.shown.status, found.rule, entry.state) == ("online", "grace", "grace")
    assert frozen - 1_000 <= entry.last_heard <= frozen + 50
    assert entry.ends == pytest.approx(entry.last_heard + 6_000, abs=50)
    scene.world.run(3_000)
    assert scene.verdict() == ("offline", "no_entry")
    assert scene.reasons() == ["connected", "lease_expired", "grace_over"]


@pytest.mark.slow
def test_a_client_resumes_is_drained_to_another_gateway_and_signs_off():
    scene = Scene()
    alice = scene.arrive(ALICE, 0)
    scene.world.drop(alice)
    scene.world.run(2_500)
    assert scene.reasons()[:2] == ["connected", "connection_lost"]
    assert scene.reasons()[2:] in (["resumed"], ["moved"])
    (entry,) = scene.explain().entries
    scene.world.drain(entry.gateway)
    scene.world.run(5_000)
    scene.ask(alice, Bye())
    assert scene.reasons()[3:] == ["drained", "moved", "bye"]
    assert scene.explain().transitions[4].text.endswith(f"coming from {entry.gateway}")


@pytest.mark.slow
def test_an_idle_device_is_told_from_one_that_chose_away():
    scene = Scene(auto_away_ms=5_000)
    alice = scene.arrive(ALICE, 0)
    scene.world.run(6_000)
    assert scene.verdict() == ("away", "idle")
    scene.ask(alice, Set(status="away"))
    assert scene.verdict() == ("away", "device")
    assert scene.reasons() == ["connected", "idle", "active", "status_set"]


@pytest.mark.slow
def test_an_intent_decides_until_it_expires_or_is_replaced():
    scene = Scene()
    alice = scene.arrive(ALICE, 0)
    scene.ask(alice, Intent(status="away", until=scene.world.now.wall + 1_500))
    until = scene.world.now.wall + 3_000
    scene.change(Choose(ALICE, Intent(status="dnd", until=until)))
    assert scene.verdict() == ("dnd", "intent")
    assert scene.explain().intent.until == until
    scene.world.run(3_000)
    assert scene.verdict() == ("online", "device")
    assert scene.explain().intent.is_expired
    scene.ask(alice, Intent(status="invisible"))
    assert scene.verdict() == ("offline", "invisible")
    assert [one.state for one in scene.explain().entries] == ["connected"]
    assert [one.text for one in scene.explain().transitions] == [
        "connected",
        "intent set to away",
        "intent set to dnd",
        "the intent dnd expired",
        "intent set to invisible",
    ]


def test_a_block_decides_only_for_its_watcher():
    scene = Scene()
    scene.arrive(ALICE, 0)
    scene.change(Hide(ALICE, ["bob"]))
    assert scene.verdict("bob") == ("offline", "blocked")
    assert scene.verdict("carol") == scene.verdict(None) == ("online", "device")
    assert scene.explain(None).restrictions.hidden_from == 1


@pytest.mark.slow
def test_a_kick_and_a_revocation_are_named(issued):
    scene = Scene()
    scene.arrive(ALICE, 0)
    scene.change(Kick(ALICE))
    assert scene.verdict() == ("offline", "no_entry")
    scene.arrive(ALICE, 0)
    scene.change(Revoke(ALICE))
    assert scene.verdict() == ("offline", "revoked")
    scene.arrive(ALICE, 0)
    assert scene.reasons()[:5] == ["connected", "kicked", "connected", "revoked", "token_refused"]
    assert scene.explain().restrictions.revoked_up_to is not None


@pytest.mark.slow
def test_an_http_session_ends_with_its_lease():
    scene = Scene()
    scene.change(Publish(ALICE, "beat-door", "online", "door", {}, 5_000))
    (entry,) = scene.explain().entries
    assert (entry.state, entry.ends - entry.last_heard) == ("http", 5_000)
    scene.world.run(6_000)
    assert scene.reasons() == ["connected", "http_lease_expired"]


@pytest.mark.slow
def test_the_history_outlives_the_node_of_the_user():
    scene = Scene()
    alice = scene.arrive(ALICE, 0)
    scene.ask(alice, Set(status="away"))
    alice.freeze()
    scene.world.kill("a/g0", restart_after_ms=8_000)
    scene.world.run(6_000)
    found = scene.explain()
    assert (found.shown.status, found.rule) == ("unreachable", "unreachable")
    assert found.unanswered == ["a/g0", "a/w0"]
    assert [(one.state, one.last_heard) for one in found.entries] == [("gateway_silent", None)]
    assert scene.reasons() == ["connected", "status_set", "unreachable"]

    scene.world.run(5_000)
    assert scene.verdict() == ("unreachable", "unreachable")
    assert [one.state for one in scene.explain().entries] == ["gateway_restarted"]

    scene.world.run(15_000)
    found = scene.explain()
    assert scene.reasons() == ["connected", "status_set", "gateway_lost"]
    assert {one.gateway for one in found.transitions} == {"a/g0"}
    restarted = [one.name for one in found.rings if one.since > found.transitions[0].at]
    assert restarted == ["a/g0", "a/w0"]
    assert found.reaches_back_to < found.transitions[0].at < found.complete_since


@pytest.mark.slow
def test_a_user_in_another_zone_has_entries_and_a_history():
    scene = Scene(zones=("a", "b"))
    alice = scene.arrive(ALICE, 0, zone="b")
    scene.world.run(1_000)
    (entry,) = scene.explain().entries
    assert (entry.gateway, entry.state, entry.rooms) == ("b/g0", "other_zone", None)
    scene.ask(alice, Bye())
    scene.world.run(1_000)
    assert [one.text for one in scene.explain().transitions] == [
        "connected",
        "the session ended with the reason left",
    ]


@pytest.mark.slow
def test_a_gateway_without_replicas_says_so_and_lists_the_session_that_it_withholds():
    scene = Scene()
    scene.world.cut(["a/g1"], ["a/w0", "a/w1"])
    scene.world.run(6_000)
    scene.arrive(ALICE, 0)
    found = scene.explain()
    assert (found.shown.status, found.rule) == ("unknown", "not_synced")
    assert [(one.gateway, one.is_replicated) for one in found.entries] == [("a/g0", False)]
    assert found.silent == ["a/w0", "a/w1"]
    assert scene.verdict("a stranger") == ("unknown", "not_synced")


@pytest.mark.slow
def test_only_the_last_sixty_transitions_are_shown():
    scene = Scene()
    alice = scene.arrive(ALICE, 0)
    for status in 35 * ["away", "dnd"]:
        scene.ask(alice, Set(status=status))
    scene.ask(alice, Bye())
    assert scene.reasons() == [*59 * ["status_set"], "bye"]


@pytest.mark.slow
def test_forgetting_erases_a_user_from_every_ring_and_spares_later_sessions(issued):
    scene = Scene()
    scene.ask(scene.arrive(ALICE, 0), Intent(status="dnd"))
    assert scene.has_in_a_ring(ALICE)
    scene.change(Forget(ALICE))
    scene.arrive(ALICE, 0)
    scene.world.run(3_000)
    assert scene.verdict() == ("offline", "forgotten")
    assert scene.reasons() == []
    assert not scene.has_in_a_ring(ALICE)
    assert scene.has_in_a_ring("user:bob")

    issued[ALICE] = scene.world.now.wall
    scene.ask(scene.arrive(ALICE, 0), Intent(status="away"))
    assert scene.reasons() == ["connected", "intent_set"]
