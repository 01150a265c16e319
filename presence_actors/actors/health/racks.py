"""Judges a zone by what fails together, for `presence up`, `doctor` and `plan`. Does no I/O.

The machines of a rack share their power and their switch. A gateway serves while half of the zone's
machines answer it, and doubt ends once more than half have given a gateway up
(`core.shared.doubt_lease`). So a zone outlasts its fullest rack only if that has fewer than half.
"""

import enum
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from presence_actors.actors.health.diagnosis import seconds
from presence_actors.core.shared.doubt_lease import MACHINES_MIN

#: A lease of this length leaves an operator the time to act. Whoever sets it has chosen service
#: over certainty, and needs no warning that marks stay.
_LONG_LEASE_MS: Final = 600_000


class Aftermath(enum.StrEnum):
    """What the loss of its fullest rack leaves of a zone, until an operator acts."""

    #: The other machines serve, and the marks end.
    HEALS = "heals"
    #: They serve, but are no majority, so the marks stay.
    STAYS_IN_DOUBT = "stays_in_doubt"
    #: They are fewer than half, and send their clients away when the lease ends.
    LAPSES = "lapses"
    #: There are no other machines.
    STOPS = "stops"


class RackVerdict(NamedTuple):
    """The result of `judge_racks`."""

    aftermath: Aftermath
    #: The risk and its remedies. None if there is none, or if other racks could not lower it.
    warning: str | None


def judge_racks(racks: Sequence[str], lease_ms: int) -> RackVerdict:
    """Say what the loss of the fullest rack does to a zone.

    Args:
        racks: The rack of each machine that has a worker, and so a vote. One that names none is a
            rack of its own, as for replicas.
        lease_ms: How long a gateway serves without half of the machines.
    """
    sizes = Counter(filter(None, racks))
    name, lost = max(sorted(sizes.items()), key=lambda rack: rack[1], default=("", 1))
    machines, left = len(racks), len(racks) - lost
    if machines < MACHINES_MIN:  # It has no lease, and lacks a machine more than a rack.
        return RackVerdict(Aftermath.STAYS_IN_DOUBT if left > 0 else Aftermath.STOPS, None)
    if left > lost:
        return RackVerdict(Aftermath.HEALS, None)
    has_three = len(sizes) + racks.count("") >= MACHINES_MIN
    more = "more machines in the other racks" if has_three else "a third rack"
    spread = f"use {more}, so that each has fewer than half"
    if not left:
        risk = f"rack {name} has all {machines} machines: its loss stops the service"
        return RackVerdict(Aftermath.STOPS, f"{risk}; use three racks, each with fewer than half")
    if left == lost:
        aftermath = Aftermath.STAYS_IN_DOUBT
        risk = f"the rest serve, but no offline is certain until an operator acts; {spread}"
    else:
        aftermath = Aftermath.LAPSES
        risk = (
            f"the rest send all clients away within {seconds(lease_ms)}; {spread}, or a long "
            "lease (--knob lease=30m), with which the marks of any lost machine last as long"
        )
    warning = f"rack {name} has {lost} of {machines} machines: after its loss {risk}"
    return RackVerdict(aftermath, None if lease_ms >= _LONG_LEASE_MS else warning)
