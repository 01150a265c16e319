"""Whom the supervisor may take for dead."""

import pytest

from presence_actors.core.messages import Roster
from presence_actors.core.shared import doubt_lease
from presence_actors.core.shared.doubt_lease import LeaseKeeper, with_leases
from tests.unit.core.builders import G0

LONG = 80_000


@pytest.mark.parametrize(
    ("offers", "witnesses", "runs_ms", "unheard", "is_removed"),
    [
        (["xyz"], "yz", LONG, {}, True),
        ([], "yz", LONG, {}, False),
        (["xyz"], "yz", 60_000, {}, False),
        (["xyz"], "yz", LONG, {G0: 60_000}, False),
        (["xyz"], "zuv", LONG, {}, False),
        (["xyz", "xyzuv"], "zuv", LONG, {}, False),
    ],
    ids=[
        "majority",
        "older release",
        "young workers",
        "heard",
        "new machines",
        "unconfirmed offer",
    ],
)
def test_only_the_voters_of_a_gateway_end_it(offers, witnesses, runs_ms, unheard, is_removed):
    roster, keeper = Roster({G0: "x"}), LeaseKeeper()
    for machines in offers:
        roster = with_leases(roster, {G0: 60_000}, {at: at for at in machines}, informed=[])
    testimonies = [(doubt_lease.Testimony(runs_ms, unheard), at) for at in witnesses]
    assert keeper.settle(roster, [], testimonies, 0) == roster, "a new supervisor waits"
    assert keeper.settle(roster, [], testimonies, LONG).is_dead(G0) == is_removed
