"""No guest of a run is sent what is forbidden, and the oracle would notice."""

from collections import Counter

import pytest
from msgspec.structs import replace

from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.lab.sim.draw import BRIEF, Options
from presence_actors.lab.sim.plan import GUESTS_MAX, plan_of, with_faults, with_people
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.seeds import run_seed
from presence_actors.lab.sim.verdict import Outcome

pytestmark = pytest.mark.simulation

OPTIONS = Options("permissions")
SEEDS = (2, 3, 5, 48)


def guests_under(*lines):
    plan = with_people(replace(plan_of(2, nodes=2), shards=1, knobs=BRIEF, guests=GUESTS_MAX))
    return Scenario(with_faults(replace(plan, people=plan.people[:1]), lines)).execute()


@pytest.mark.slow
def test_s_authz_no_watcher_is_sent_what_is_forbidden() -> None:
    verdict = guests_under("21s cut a | b for 12s", "40s kill b for 2s")
    assert verdict.outcome is Outcome.VALID, verdict.violation
    assert min(verdict.looked[one] for one in ("room frames judged", "statuses judged")) >= 5


@pytest.mark.long
def test_s_authz_nothing_forbidden_is_sent_in_runs_that_have_every_situation() -> None:
    coverage: Counter[str] = Counter()
    for seed in SEEDS:
        verdict = run_seed(seed, OPTIONS)
        assert verdict.outcome is Outcome.VALID, f"seed {seed}: {verdict.violation}"
        coverage.update(verdict.looked)
    assert {what for what, count in coverage.items() if count >= 5} >= {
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
    }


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
    violation = guests_under("21s cut a | b for 1s").violation
    assert violation is not None
    assert violation.invariant == invariant
