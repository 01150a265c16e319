"""Model-checks renewal by origin: with all rules no history fails, and each rule is needed."""

from dataclasses import fields, replace

import pytest

from tests.long_runs import fresh_seeds
from tests.model.explore import Exploration, Scope, explore, play, take, wander
from tests.model.histories import HISTORIES, LACKING, RESTORED, UNREFUTED
from tests.model.parts import Rules, Spans

# No change of the product can affect the model, which imports nothing from it.
pytestmark = pytest.mark.long

ALL_RULES = Rules()
RULES = [rule.name for rule in fields(Rules) if rule.name not in ("by_sender", "end_replaced")]
ASSUMED = replace(ALL_RULES, end_replaced=True)
#: The variant of `count_rows` that the real code does not use.
BY_STAMPS = replace(ALL_RULES, by_sender=False)

#: Small scopes, searched exhaustively.
SCOPES = {
    "a partition past the horizon": Scope(
        workers=3, places=(0,), events=("cut", "leave"), events_max=1, rounds_max=4
    ),
    "two sides, a hop, a silent gateway": Scope(
        events=("cut", "leave", "hop", "unheard"), rounds_max=3
    ),
    "workers and gateways restart": Scope(
        events=("cut", "leave", "restart", "crash"), rounds_max=4
    ),
    "an old incarnation that keeps running": Scope(
        events=("cut", "leave", "twin", "end"), rounds_max=3
    ),
    "a delta in parts": Scope(
        places=(0,), sessions=2, events=("cut", "leave", "part", "deliver"), rounds_max=4
    ),
    "a part from an unknown incarnation": Scope(
        places=(0, 0), sessions=2, events=("restart", "part", "crash"), events_max=4, rounds_max=1
    ),
}
#: A larger scope, searched at random.
LARGE = Scope(
    workers=3,
    places=(0, 1, 2),
    sessions=3,
    events=(
        *("cut", "unheard", "leave", "hop", "hop", "crash", "attach", "restart", "twin", "end"),
        *("send", "part", "deliver", "deliver", "drop", "sleep", "wake"),
    ),
    rounds_max=30,
)


def _show(what: str, found: Exploration) -> None:
    print(f"\n{what}: {found.states} states, {found.steps} steps")  # noqa: T201
    if found.violations:
        print(found.timeline())  # noqa: T201


@pytest.mark.parametrize("name", SCOPES)
def test_no_history_of_a_small_scope_fails(name: str) -> None:
    """After every history, the replicas converge on the ground truth."""
    found = explore(SCOPES[name], ALL_RULES)
    _show(name, found)
    assert found.violations == []
    assert found.complete
    assert found.states > 300


def test_no_history_fails_if_rows_without_a_component_count_from_their_stamps() -> None:
    """Checks the other variant (`Rules.by_sender`) in the scope where the two differ."""
    found = explore(SCOPES["a part from an unknown incarnation"], BY_STAMPS)
    _show("by stamps", found)
    assert found.violations == []
    assert found.complete


@pytest.mark.parametrize("drift", [1, 0])
def test_no_random_history_fails(drift: int) -> None:
    """Covers stalls, twins, late and aborted transfers, crashes, one-way links and clock skew."""
    found = wander(replace(LARGE, drift=drift), ALL_RULES, seed=drift, histories=150)
    _show("at random", found)
    assert found.violations == []


@pytest.mark.parametrize("seed", fresh_seeds(2))
def test_no_random_history_fails_with_a_fresh_seed(seed: int) -> None:
    found = wander(replace(LARGE, drift=seed % 2), ASSUMED, seed=seed, histories=300)
    _show(f"seed {seed}", found)
    assert found.violations == []


@pytest.mark.parametrize("rule", RULES)
def test_without_a_rule_a_history_fails(rule: str) -> None:
    """The same history passes with the rule."""
    history = HISTORIES[rule]
    # Some histories stand a sleeping replica in for one that is cut off.
    rules = replace(ALL_RULES, start_afresh=rule == "start_afresh")
    without = replace(rules, **{rule: False})
    violations = play(history.scope, without, history.steps, history.spans)
    _show(rule, Exploration(history=list(history.steps), violations=violations))
    assert violations
    assert play(history.scope, rules, history.steps, history.spans) == []


def test_a_search_finds_a_missing_rule_by_itself() -> None:
    """The stored histories only save time: an exhaustive search needs no hint."""
    found = explore(SCOPES["a delta in parts"], replace(ALL_RULES, keep_parts=False))
    _show("keep_parts", found)
    assert "w1 has lost session 0" in found.violations
    scope = SCOPES["a part from an unknown incarnation"]
    found = explore(scope, replace(ALL_RULES, count_rows=False))
    _show("count_rows", found)
    assert "w1 has a ghost of session 0" in found.violations


def test_a_tombstone_dropped_within_the_horizon_leaves_a_ghost() -> None:
    """A replica partitioned for less than the horizon gets no full resync, so it keeps the row.

    ::

        w0  --session 0 ends--> w1          w2 is partitioned
        w0, w1 drop the tombstone
        w0  --rows beyond w2's vector: none--> w2
    """
    history = ["leave 0", *["round 0>1"] * 4]
    scope = Scope(workers=3, places=(0,))
    assert "w2 has a ghost of session 0" in play(
        scope, ALL_RULES, history, Spans(horizon=20, retention=1)
    )
    assert play(scope, ALL_RULES, history, Spans(horizon=20, retention=24)) == []


@pytest.mark.parametrize("name", RESTORED)
def test_a_tombstone_written_for_a_live_holder_is_not_final(name: str) -> None:
    """The row returns when the old incarnation is reachable, and may be relayed for a horizon.

    A stricter check, that the home backs the row at the moment it arrives, fails these histories.
    """
    history = RESTORED[name]
    assert play(history.scope, ALL_RULES, history.steps) == []


@pytest.mark.parametrize("ago", [0, 3, 4, None])
def test_an_ended_row_reappears_only_if_its_home_backed_it(ago: int | None) -> None:
    """The home must have backed it after the tombstone, and within the horizon of 3 ticks."""
    world = LARGE.begin(ALL_RULES)
    replica = world.replicas[1]
    row = replica.rows[0]
    for step in ("leave 0", *["round all"] * 8):
        assert take(world, step)
    assert 0 not in replica.rows
    replica.rows[0] = row
    if ago is not None:
        replica.ends[0] = (*row[:2], row.stamp + 1)
        world.backed[0, row] = world.now - ago
    assert take(world, "round ")
    back = [] if ago in {0, 3} else ["session 0, which has ended, is back at w1"]
    assert world.broken == back


def test_a_replica_with_only_a_false_tombstone_may_miss_a_session() -> None:
    """This is a known limit while two incarnations of a worker run. It ends with the old one."""
    world = LACKING.scope.begin(ALL_RULES)
    for step in LACKING.steps:
        assert take(world, step)
    has = {
        replica.incarnation: 2 in replica.rows and replica.rows[2].live
        for replica in world.replicas
    }
    assert has == {(0, 1): True, (1, 1): False, (2, 1): True, (2, 2): False}
    assert play(LACKING.scope, ALL_RULES, LACKING.steps) == []


def test_the_promise_needs_a_replaced_worker_to_end_within_the_horizon() -> None:
    """Otherwise a false tombstone can expire before its holder sees it."""
    assert play(UNREFUTED.scope, ALL_RULES, UNREFUTED.steps)
    assert play(UNREFUTED.scope, ASSUMED, UNREFUTED.steps) == []
