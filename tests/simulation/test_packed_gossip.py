"""Whole clusters that gossip by the code path for large batches, omitting keys where possible."""

import pytest

from crdt.table import entries
from presence_actors.core.replica.peers import repair
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.seeds import run_seed
from tests.long_runs import seeds

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


@pytest.fixture
def _columnar_gossip(monkeypatch: pytest.MonkeyPatch) -> None:
    """Merge every delta in columns, and omit every key that the peer has received before."""
    monkeypatch.setattr(repair, "GOSSIP_LISTED_MAX", 0)
    monkeypatch.setattr(entries, "BIRTH_SHIFT", 0)


@pytest.fixture
def _keys_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Alternate between lists and columns, and omit every key that the peer has received before."""
    monkeypatch.setattr(repair, "GOSSIP_LISTED_MAX", 1)
    monkeypatch.setattr(entries, "BIRTH_SHIFT", 0)


@pytest.mark.long
@pytest.mark.usefixtures("_columnar_gossip")
@pytest.mark.parametrize("seed", seeds(0, fresh=2))
def test_invariants_hold_with_gossip_in_columns(seed: int) -> None:
    """The columnar merge is correct under partitions, restarts, and lost or duplicated frames.

    ```
    w0 --hash, without the key--> w1, which was cut off and has forgotten it --refused--> w0
    w0 --hash and key--> w1
    ```
    """
    verdict = run_seed(seed, Options())
    assert verdict.violation is None, f"presence sim --seed {seed}: {verdict.violation}"


@pytest.mark.long
@pytest.mark.usefixtures("_keys_left_out")
@pytest.mark.parametrize("seed", seeds(3, fresh=1))
def test_invariants_hold_with_omitted_keys(seed: int) -> None:
    """A key may have arrived in a list. A replica that lacks a key requests it."""
    verdict = run_seed(seed, Options())
    assert verdict.violation is None, f"presence sim --seed {seed}: {verdict.violation}"
