"""The scenario `permissions`: no watcher is sent what is forbidden, and the oracle would notice."""

from collections import Counter

import pytest
from msgspec.structs import replace

from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.errors import UsageError
from presence_actors.lab.sim.command import replay_command
from presence_actors.lab.sim.permissions.scenario import Permissions
from presence_actors.lab.sim.plan_generator import SPAN_MS_MIN, Options, draw_plan
from presence_actors.lab.sim.run import Run, run_seed
from presence_actors.lab.sim.verdict import Outcome

pytestmark = pytest.mark.simulation

OPTIONS = Options(scenario="permissions", span_ms=SPAN_MS_MIN, pulse=False)
SEEDS = (2, 3, 5, 48)


@pytest.mark.slow
def test_s_authz_no_watcher_is_sent_what_is_forbidden() -> None:
    verdict = run_seed(SEEDS[0], OPTIONS)
    assert verdict.outcome is Outcome.VALID, verdict.violation
    assert min(verdict.looked[one] for one in ("room frames judged", "statuses judged")) >= 5


@pytest.mark.long
def test_s_authz_nothing_forbidden_is_sent_in_runs_that_have_every_situation() -> None:
    coverage: Counter[str] = Counter()
    for seed in SEEDS:
        verdict = run_seed(seed, OPTIONS)
        assert verdict.outcome is Outcome.VALID, f"seed {seed}: {verdict.violation}"
        coverage.update(verdict.looked)
    assert sorted(what for what, count in coverage.items() if count >= 5) == [
        "broadcasts judged",
        "commands acknowledged",
        "connections closed by a revocation",
        "counts judged",
        "entries due at the end",
        "frames that only a permit allowed",
        "frames while a user was hidden from the watcher",
        "frames while a user was hidden, in a partition",
        "leaves of blocked users",
        "leaves of invisible users",
        "offline statuses with a private last seen",
        "permissions lost on a connection",
        "queries refused",
        "resumed diffs",
        "room frames judged",
        "statuses judged",
        "views with unreachable entries judged",
    ]


@pytest.mark.long
def test_s_invis_an_invisible_user_shows_only_where_and_while_a_credential_says_so() -> None:
    coverage: Counter[str] = Counter()
    for seed in (4, 10, 13, 16):
        verdict = run_seed(seed, OPTIONS)
        assert verdict.outcome is Outcome.VALID, f"seed {seed}: {verdict.violation}"
        coverage.update(verdict.looked)
    assert coverage["entries of invisible users that stay visible"] >= 5
    assert coverage["named broadcasts of invisible users"] >= 5


@pytest.mark.slow
def test_a_gateway_drops_a_forwarded_entry_that_all_replicas_have_lost() -> None:
    """Rolling restarts leave the entry at one gateway only, too old to be forwarded again."""
    verdict = run_seed(1881, OPTIONS)
    assert verdict.outcome is Outcome.VALID, verdict.violation


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "method", "result", "invariant"),
    [
        pytest.param(Revocations, "allows", True, "P1", id="everything is open"),
        pytest.param(Revocations, "is_revoked", False, "P2", id="revocations are ignored"),
        pytest.param(Watchers, "note_records", None, "P3", id="blocks are ignored"),
        pytest.param(Revocations, "allows", False, "P6", id="nothing is open"),
    ],
)
def test_the_oracle_notices_a_broken_gateway(
    monkeypatch: pytest.MonkeyPatch, part: type, method: str, result: object, invariant: str
) -> None:
    monkeypatch.setattr(part, method, lambda *_: result)
    plan = replace(draw_plan(0, OPTIONS), faults=[], span_ms=20_000)
    violation = Run(Permissions(plan)).execute().violation
    assert violation is not None
    assert violation.invariant == invariant


def test_the_replay_command_names_the_scenario_and_only_an_unusual_length() -> None:
    usual = Options(scenario="permissions", span_ms=SPAN_MS_MIN)
    assert replay_command(2, usual) == "presence sim --seed 2 --apart --scenario permissions"
    assert replay_command(2, Options(scenario="permissions")).endswith("--for 300000ms")


def test_the_scenario_takes_no_other_app_server() -> None:
    with pytest.raises(UsageError, match="its own app server"):
        draw_plan(0, replace(OPTIONS, app=True))
