"""The guarantees of `SlowReaderPolicy` hold for any sequence of client behaviour."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.gateway.clients.slow_readers import LagStep, SlowReaderPolicy
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import LAG_MEMORY_MS, LAG_MS_MAX, LAG_STATE_MS
from presence_actors.core.shared.lease import NEVER

pytestmark = pytest.mark.slow

_STOCK, _NATIVE = ConnectionId(1), ConnectionId(2)
_actions = st.lists(
    st.tuples(
        st.sampled_from(["lag", "read", "wait", "go"]),
        st.sampled_from([_STOCK, _NATIVE]),
        st.integers(0, 12) | st.integers(0, LAG_MEMORY_MS),
    ),
    max_size=40,
)


@given(_actions)
def test_every_lag_ends_and_clients_get_only_frames_they_support(
    actions: list[tuple[str, ConnectionId, int]],
) -> None:
    """Full states keep their minimum interval, and are never sent to a lagging client."""
    pacing, now = SlowReaderPolicy(), 0
    behind: dict[ConnectionId, int] = {}
    shown: dict[ConnectionId, int] = {}
    for action, client, span in actions:
        now += span
        at = Instant(now)
        for lost in pacing.take_lost(at):
            assert at >= behind.pop(lost) + LAG_MS_MAX
            pacing.forget(lost)
            shown.pop(lost, None)
        for whole in pacing.take_recovered(at):
            assert whole not in behind
            shown.pop(whole, None)
        for due in pacing.take_due_snapshots(at):
            assert due == _STOCK
            assert due not in behind
            assert at >= shown[due] + LAG_STATE_MS
            shown[due] = at
        assert all(at < since + LAG_MS_MAX for since in behind.values())
        if action == "lag" and pacing.note_lag(client, at):
            behind.setdefault(client, at)
        elif action == "lag":
            assert client == _NATIVE
            pacing.forget(client)
        elif action == "read":
            found = pacing.note_caught_up(client, at, supports_counts=client == _NATIVE)
            since = behind.pop(client, None)
            if found is not None:
                assert since is not None
                assert found[1] == at - since
                assert found[0] != (LagStep.SPARSE if client == _NATIVE else LagStep.COUNTS)
                if found[0] is LagStep.SPARSE:
                    shown[client] = at
        elif action == "go":
            pacing.forget(client)
            behind.pop(client, None)
            shown.pop(client, None)
        assert pacing.is_paused(_STOCK) == (_STOCK in behind)
        assert not pacing.is_counting(_STOCK)
        assert not pacing.is_sparse(_NATIVE)
    for client in (_STOCK, _NATIVE):
        pacing.forget(client)
    assert pacing.timer.rearm() == NEVER
