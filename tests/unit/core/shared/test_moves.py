"""The planner of moves."""

from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.messages import Layout
from presence_actors.core.shared.placement import (
    Progress,
    Wish,
    awaited,
    is_free_to_restart,
    is_free_to_stop,
    members_of,
    next_layout,
    placed_on,
    retiring_from,
    workers_of,
)

SHARDS = tuple(map(ShardId, range(16)))
W0, W1, W2, W3 = NAMES = [NodeName(f"a/w{index}") for index in range(4)]
HOSTS = {name: f"host of {name}" for name in NAMES}


def layout_on(workers: int, replicas: int = 2) -> Layout:
    return Layout({name: HOSTS[name] for name in NAMES[:workers]}, replicas)


def wish_for(workers: int, replicas: int = 2) -> Wish:
    return Wish(NAMES[:workers], replicas, len(SHARDS))


def begun(layout: Layout, wish: Wish) -> Layout:
    return next_layout(layout, wish, hosts=HOSTS, progress={})


def all_released(layout: Layout) -> dict[NodeName, Progress]:
    return dict.fromkeys(NAMES, Progress(layout.version, released=SHARDS))


def test_a_layout_that_fulfils_the_wish_stays():
    layout = layout_on(3)
    assert next_layout(layout, wish_for(3), hosts=HOSTS, progress=all_released(layout)) is layout


def test_a_move_begins_once_every_added_worker_runs():
    layout, hosts = layout_on(2), {name: HOSTS[name] for name in (W0, W1, W2)}
    assert next_layout(layout, wish_for(4), hosts=hosts, progress={}) is layout
    assert workers_of(begun(layout, wish_for(4))) == NAMES


def test_no_replica_goes_without_a_report_even_if_the_wish_changes_midway():
    layout = layout_on(2)
    for wish in (wish_for(4), wish_for(1, 1), wish_for(3, 3), wish_for(2)):
        before, layout = layout, begun(layout, wish)
        assert layout.version == before.version + 1
        for shard in SHARDS:
            members = members_of(shard, layout)
            assert set(members_of(shard, before)) <= set(members)
            assert len(set(members)) == len(members)
            assert len(placed_on(shard, layout)) == wish.replicas


def test_only_a_release_under_the_current_layout_counts():
    before = layout_on(4)
    layout = begun(before, wish_for(2))
    assert next_layout(layout, wish_for(2), hosts=HOSTS, progress=all_released(before)) is layout
    progress = {W3: Progress(layout.version, released=SHARDS)}
    assert workers_of(next_layout(layout, wish_for(2), hosts=HOSTS, progress=progress)) == NAMES[:3]


def test_a_lost_worker_is_removed_without_a_report():
    layout = begun(layout_on(3), wish_for(2))
    assert not next_layout(layout, wish_for(2), hosts={}, progress={}, lost=[W2]).leaving


def test_a_worker_may_stop_once_it_has_cleared_its_file():
    moving = begun(layout_on(3), wish_for(2))
    assert not is_free_to_stop(W2, moving, all_released(moving))
    layout = next_layout(moving, wish_for(2), hosts=HOSTS, progress=all_released(moving))
    assert not is_free_to_stop(W2, layout, all_released(moving))
    assert not is_free_to_stop(W2, layout, {W2: Progress(layout.version, is_clearing=True)})
    assert is_free_to_stop(W2, layout, {W2: Progress(layout.version)})


def test_a_resting_worker_keeps_its_place_and_may_restart_once_it_has_released_its_shards():
    wish = wish_for(2)._replace(resting=(W1,))
    layout = begun(layout_on(2), wish)
    assert next_layout(layout, wish, hosts=HOSTS, progress=all_released(layout)) is layout
    assert not is_free_to_restart(W1, layout, {W1: Progress(1, released=SHARDS[1:])}, shards=16)
    assert not is_free_to_restart(W0, layout, all_released(layout), shards=16)
    assert is_free_to_restart(W1, layout, all_released(layout), shards=16)
    assert not begun(layout, wish_for(2)).resting


def test_the_only_replica_may_restart_at_once():
    layout = begun(layout_on(1, 1), wish_for(1, 1)._replace(resting=(W0,)))
    assert is_free_to_restart(W0, layout, {W0: Progress(1)}, shards=16)


def test_a_leaving_replica_keeps_working_while_the_placed_one_rests():
    layout = Layout({W0: "x"}, 1, {SHARDS[0]: (W1,)})
    assert retiring_from(SHARDS[0], layout) == [W1]
    assert retiring_from(SHARDS[0], Layout(layout.hosts, 1, layout.leaving, (W0,))) == [W0]


def test_replicas_on_one_host_are_spread_once():
    hosts = {**HOSTS, W1: HOSTS[W0]}
    moving = next_layout(layout_on(3), wish_for(3), hosts=hosts, progress={})
    assert all(len({hosts[name] for name in placed_on(one, moving)}) == 2 for one in SHARDS)
    layout = next_layout(moving, wish_for(3), hosts=hosts, progress=all_released(moving))
    assert not layout.leaving
    for later in (hosts, HOSTS):
        assert next_layout(layout, wish_for(3), hosts=later, progress={}) is layout


def test_nothing_is_spread_without_a_gain_or_while_a_worker_is_down():
    layout = layout_on(3)
    renamed = {name: f"new {host}" for name, host in HOSTS.items()}
    for hosts in (renamed, dict.fromkeys(NAMES, "one"), {W0: "one", W1: "one"}):
        assert next_layout(layout, wish_for(3), hosts=hosts, progress={}) is layout


def test_awaited_says_what_each_worker_has_yet_to_do():
    layout = Layout({W0: "x", W1: "y"}, 2, {SHARDS[0]: (W2,)}, version=1)
    progress = {W0: Progress(1, syncing=SHARDS[:2]), W1: Progress(0), W2: Progress(1)}
    assert awaited(layout, wish_for(2), progress) == {
        W0: "syncs 2 shards",
        W1: "has not reported",
        W2: "hands over 1 shard",
    }
    progress = dict.fromkeys(NAMES, Progress(0))
    assert awaited(layout_on(2), wish_for(3), progress) == {W2: "waits for the new layout"}
    assert awaited(layout_on(2), wish_for(2), progress) == {}
