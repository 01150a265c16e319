"""Two zones in the simulated world: cases that tests/stories does not cover.

Seeds above 2 run on nodes.
"""

import pytest

from presence_actors.client.events import Status, View
from presence_actors.core.ids import NodeName
from presence_actors.lab.sim.cluster.network import Disturbed, Faults
from tests.long_runs import seeds, variants
from tests.simulation.world_stage import WorldStage
from tests.stories.stage import Person
from tests.stories.telling import (
    all_online,
    changes_since,
    of_kind,
    shows,
    statuses_of,
    until_all,
)
from tests.stories.zone_stories import people_of_two_zones

pytestmark = pytest.mark.simulation


def inside(person: Person) -> set[str]:
    """Return the users that the client shows in the lobby."""
    return set(person.who("lobby"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_a_zone_that_was_retired_by_mistake_is_back_when_it_is_restored(seed: int) -> None:
    """The zone is alive, so its gateways refute the tombstones. Its own users see no leave.

    zone a   alice   ...  retire b: bert leaves  ...  restore b: bert is back
    zone b   bert    ...  alice is unreachable   ...  all is well
    """

    async def story() -> None:
        stage = WorldStage(seed=seed, nodes=seed > 2, zones=("a", "b"))
        alice = await stage.person("alice", gateway=0)
        bert = await stage.person("bert", gateway=0, zone="b")
        people: list[Person] = [alice, bert]
        for person in people:
            await person.join("lobby")
        await until_all(stage, people, "see both", lambda p: inside(p) == {"alice", "bert"})
        await stage.retire_zone("b")
        await until_all(stage, [alice], "sees bert leave", lambda p: inside(p) == {"alice"})
        await stage.elapse(5_000)
        assert inside(bert) == {"alice", "bert"}
        stage.world.restore("b")
        await until_all(stage, people, "see both", lambda p: inside(p) == {"alice", "bert"})
        await until_all(
            stage,
            people,
            "see a complete view",
            lambda p: of_kind(p, View)[-1].quality == "complete",
        )
        await stage.elapse(1_000)
        assert await stage.replicas_agree()

    with pytest.raises(StopIteration):
        story().__await__().__next__()


def homes(stage: WorldStage) -> set[NodeName | None]:
    """Return the workers that bert's gateway is attached to."""
    return {one.worker for one in stage.world.gateway(0, "b").inspect().attachments}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 4))
def test_a_gateway_that_left_its_bridge_stays_reachable_for_the_other_zone(
    seed: int,
) -> None:
    """The bridge loses contact with the gateway, but contact with any worker of the zone counts.

    ```
    b/g0     at b/w0, the bridge  -- x --  at b/w1 ............ the way to b/w0 stays cut
    a        bert is online .......................... still, beyond the lease and the grace
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=seed, nodes=seed > 2, zones=("a", "b"))
        alice = await stage.person("alice", gateway=0)
        anna = await stage.person("anna", gateway=1)
        bert = await stage.person("bert", gateway=0, zone="b")
        people: list[Person] = [alice, anna, bert]
        names = {person.name for person in people}
        for person in people:
            await person.join("lobby")
            await person.watch(*names - {person.name})
        await until_all(stage, people, "see all online", lambda p: all_online(p, names))
        left, bridge = NodeName("b/g0"), NodeName("b/w0")
        assert homes(stage) == {bridge}
        before = {person.name: len(person.heard) for person in people}
        stage.world.cut([left], [bridge])
        knobs = stage.knobs
        await stage.elapse(knobs.gateway_lease_ms + knobs.grace_gateway_ms + 5_000)
        assert homes(stage) == {"b/w1"}
        await bert.set_status("away")
        await until_all(stage, [alice, anna], "see it", lambda p: p.status("bert") == "away")
        for person in (alice, anna):
            news = [one for one in person.heard[before[person.name] :] if isinstance(one, Status)]
            assert [one.status for one in news] == ["away"]
            views = [one for one in person.heard[before[person.name] :] if isinstance(one, View)]
            assert not [one for one in views if one.unreachable]

    with pytest.raises(StopIteration):
        story().__await__().__next__()


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_a_zone_that_restarts_during_a_partition_reports_the_other_zone_as_silent(
    seed: int,
) -> None:
    """The zone has no rows of the other zone and cannot reach it, so its views are partial.

    ```
    zone a   alice   ...  cut  ...  all processes die  ...  her view is marked as partial  ...
    zone b   bert    ..................................................................... heal
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=seed, nodes=seed > 2, zones=("a", "b"))
        alice = await stage.person("alice", gateway=0)
        bert = await stage.person("bert", gateway=0, zone="b")
        await bert.join("lobby")
        await alice.watch("bert")
        await alice.observe("lobby")
        await until_all(stage, [alice], "see bert", lambda p: all_online(p, {"bert"}))
        names = list(stage.world.processes)
        ours, others = ([str(name) for name in names if name.startswith(zone)] for zone in "ab")
        await stage.cut(ours, others)
        for name in ours:
            await stage.kill(name, hard=True)
        await stage.elapse(60_000)
        assert of_kind(alice, Status)[-1].as_of is not None
        view = of_kind(alice, View)[-1]
        assert (view.quality, view.silent) == ("partial", ["b"])
        await stage.heal()
        await until_all(stage, [alice], "see bert", lambda p: all_online(p, {"bert"}))
        await until_all(stage, [alice], "see him there", lambda p: inside(p) == {"bert"})

    with pytest.raises(StopIteration):
        story().__await__().__next__()


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(2, 4))
def test_a_partition_names_the_whole_zone_whenever_it_begins(seed: int) -> None:
    """Its processes may fall silent a moment earlier, one after another.

    ```
    zone a   alice      sees bert and bea unreachable: zone b is silent
    zone b   bert, bea  are at two workers with different times of last contact
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=seed, nodes=seed > 2, zones=("a", "b"))
        alice = await stage.person("alice", gateway=0)
        people: list[Person] = [alice]
        for index, name in enumerate(("bert", "bea")):
            people.append(await stage.person(name, gateway=index, zone="b", stays=True))
        names = {person.name for person in people}
        workers = {zone: [NodeName(f"{zone}/w{one}") for one in (0, 1)] for zone in ("a", "b")}
        for person in people:
            await person.join("lobby")
        for phase in range(0, 300, 30):
            await until_all(stage, people, "see all", lambda p: inside(p) == names)
            late = Disturbed(Faults(delay=1.0, delay_ms=400))
            stage.world.network.impair(late, [(workers["b"][1], workers["b"][0])])
            await stage.elapse(5_000 + phase)
            # After the first cut the mark lingers, but nobody is in doubt.
            assert not any(
                one.unreachable if phase else one.silent for one in of_kind(alice, View)[-1:]
            )
            before = len(alice.heard)
            stage.world.cut(workers["a"], workers["b"])
            await stage.elapse(stage.knobs.unreachable_after_ms + 1_000)
            views = [one for one in alice.heard[before:] if isinstance(one, View)]
            assert (views[-1].silent, len(views[-1].unreachable)) == (["b"], 2)
            await stage.heal()

    with pytest.raises(StopIteration):
        story().__await__().__next__()


LINKS = [(left, right) for left in ("a/w0", "a/w1") for right in ("b/w0", "b/w1")]


@pytest.mark.slow
@pytest.mark.parametrize("left", variants(*reversed(LINKS)))
def test_one_link_of_four_is_enough_for_two_zones(left: tuple[str, str]) -> None:
    """No user is unreachable while any worker of one zone reaches any worker of the other.

    ```
    a/w0 --- b/w0     the bridges
    a/w0 -x- b/w1     each link in turn is the only one left
    a/w1 -x- b/w0     alice changes, and bert receives it
    a/w1 -x- b/w1
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=1, zones=("a", "b"))
        people = await people_of_two_zones(stage)
        before = {person.name: len(person.heard) for person in people}
        for link in LINKS:
            if link != left:
                await stage.cut([link[0]], [link[1]])
        await stage.elapse(stage.knobs.unreachable_after_ms + 20_000)
        for person in people:
            assert changes_since(person, before[person.name]) == []
        await people[0].update("lobby", mood="calm")
        await until_all(stage, people[2:], "see it", lambda p: shows(p, "alice", {"mood": "calm"}))
        await stage.heal()
        await stage.elapse(5_000)
        assert await stage.replicas_agree()

    with pytest.raises(StopIteration):
        story().__await__().__next__()


@pytest.mark.slow
@pytest.mark.parametrize("unheard", variants(*LINKS[2:], *LINKS[:2]))
def test_a_worker_that_cannot_reach_its_bridge_finds_another_route(
    unheard: tuple[str, str],
) -> None:
    """One worker in each zone receives from all workers, but can send only to its counterpart.

    ```
    a/w0 --> a/w1     a/w0 reports to a/w1 that it is the bridge to zone b,
      |        |      and b/w1 reports to b/w0 that it is the bridge to zone a,
    b/w1 --> b/w0     but neither bridge receives the rows of these two
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=1, zones=("a", "b"), nodes=True)  # Each gateway uses its worker.
        people = await people_of_two_zones(stage)
        gateways = [(zone, index) for zone in ("a", "b") for index in (0, 1)]
        there = [
            person
            for person, (zone, index) in zip(people, gateways, strict=True)
            if stage.world.gateway(index, zone).inspect().attachments[0].worker in unheard
        ]
        one, other_one = there
        before = [statuses_of(one, other_one.name), statuses_of(other_one, one.name)]
        for worker in unheard:
            for other in {worker for link in LINKS for worker in link}.difference(unheard):
                stage.world.network.cut(NodeName(worker), NodeName(other))
        await stage.elapse(stage.knobs.unreachable_after_ms + 20_000)
        assert [statuses_of(one, other_one.name), statuses_of(other_one, one.name)] == before
        await one.update("lobby", mood="calm")
        await until_all(
            stage, [other_one], "see it", lambda p: shows(p, one.name, {"mood": "calm"})
        )
        await stage.heal()
        await stage.elapse(5_000)
        assert await stage.replicas_agree()

    with pytest.raises(StopIteration):
        story().__await__().__next__()


@pytest.mark.slow
def test_a_gateway_stays_reachable_if_its_new_worker_is_reached_only_indirectly() -> None:
    """Workers do not forward gateway reports, so a missing report must not count as silence.

    ```
    alice   a/g0 --- a/w1 --- b/w0 --- a/w0 --- a/g1   anna
             |                          |
             |------------ x -----------|      a/w0 was alice's home, and has no link to a/w1
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=1, zones=("a", "b"))
        people = await people_of_two_zones(stage)
        (left,) = {one.worker for one in stage.world.gateway(0).inspect().attachments}
        (new,) = {NodeName("a/w0"), NodeName("a/w1")} - {left}
        assert left is not None
        before = {person.name: len(person.heard) for person in people}
        for one, other in ((left, new), ("a/g0", left), ("a/g1", new)):
            await stage.cut([one], [other])
        knobs = stage.knobs
        await stage.elapse(knobs.gateway_lease_ms + knobs.grace_gateway_ms + 20_000)
        for person in people:
            assert changes_since(person, before[person.name]) == []
        await people[0].update("lobby", mood="calm")
        await until_all(stage, people[1:], "see it", lambda p: shows(p, "alice", {"mood": "calm"}))

    with pytest.raises(StopIteration):
        story().__await__().__next__()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 4))
def test_a_lost_gateway_of_another_zone_is_unreachable_at_all_workers(seed: int) -> None:
    """The bridge to that zone informs the other workers.

    Otherwise bert would stay online at a/w1 until zone b ends his session.

    ```
    b/g0     -- x -- b/w0, its worker, which zone a reaches
    a/w0     bridge to b/w0: bert is unreachable
    a/w1     receives zone b only through a/w0: the same
    ```
    """

    async def story() -> None:
        stage = WorldStage(seed=seed, nodes=seed > 2, zones=("a", "b"))
        alice = await stage.person("alice", gateway=0)
        anna = await stage.person("anna", gateway=1)
        await stage.person("bert", gateway=0, zone="b")
        for person in (alice, anna):
            await person.watch("bert")
        await until_all(stage, [alice, anna], "see bert", lambda p: all_online(p, {"bert"}))
        gateways = [stage.world.gateway(index).inspect() for index in range(2)]
        assert len({one.worker for view in gateways for one in view.attachments}) == 2
        assert homes(stage) == {"b/w0"}
        lost = [NodeName("b/w1"), NodeName("b/g0"), NodeName("b/g1")]
        stage.world.cut(lost, [name for name in stage.world.processes if name not in lost])
        knobs = stage.knobs
        await stage.elapse(knobs.gateway_lease_ms + knobs.grace_gateway_ms + 1_000)
        for person in (alice, anna):
            assert statuses_of(person, "bert")[-1] == "unreachable", person.name

    with pytest.raises(StopIteration):
        story().__await__().__next__()
