"""`apply_rows` and `missing_list` are equivalent to `apply` and `missing`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import BaseNotSeen, LWWMap, VersionVector
from tests.strategies import DRIFT_MS_MAX, WALL_MS, History, delta_of, histories, vectors

pytestmark = pytest.mark.slow


@given(history=histories().filter(lambda history: history.rows), data=st.data())
def test_lists_of_rows_merge_and_read_like_batches(history: History, data: st.DataObject) -> None:
    """Deltas may repeat keys and rows, build on an unseen base, or leave rows above the vector."""
    listed, batched = LWWMap(drift_ms_max=DRIFT_MS_MAX), LWWMap(drift_ms_max=DRIFT_MS_MAX)
    for _ in range(data.draw(st.integers(1, 6))):
        rows = data.draw(st.lists(st.sampled_from(history.rows), max_size=6))
        base = data.draw(st.sampled_from([VersionVector(), batched.vector]) | vectors)
        new = base.merge(data.draw(vectors))
        try:
            changes = batched.apply(delta_of(rows, base=base, new=new), wall_ms=WALL_MS)
        except BaseNotSeen:
            with pytest.raises(BaseNotSeen):
                listed.apply_rows(rows, base=base, new=new, wall_ms=WALL_MS)
        else:
            changed = listed.apply_rows(rows, base=base, new=new, wall_ms=WALL_MS)
            assert changed == list(zip(changes.rows, changes.previous, strict=True))
        assert listed.canonical_bytes() == batched.canonical_bytes()
        assert (listed.vector, listed.log_position) == (batched.vector, batched.log_position)
        seen = data.draw(vectors)
        for after in range(listed.log_position + 1):
            expected = batched.missing(seen, after=after)[0]
            assert listed.missing_list(seen, after=after) == list(expected)
