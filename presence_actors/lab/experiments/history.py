"""Describes what a driver observed while it played a schedule."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from presence_actors.lab.experiments.schedule import Status

__all__ = ["PLAYING", "TRAFFIC_STEP_MS", "Belief", "History", "Progress"]

#: The longest interval between two samples of the traffic.
TRAFFIC_STEP_MS: Final = 100

#: Receives the name of a driver's current step, and the share of that step that is done.
Progress = Callable[[str, float], None]
#: The step in which a driver plays the schedule. All other steps are setup.
PLAYING: Final = "playing"


class Belief(msgspec.Struct, frozen=True, gc=False):
    """A change in what the watcher at a site shows for a user."""

    at_ms: int
    site: int
    user: int
    shown: Status
    #: The mechanism behind it, as a clause that a report quotes if the belief is wrong: "the key
    #: expired in the store after 30 s without a refresh". It names no user, site or moment, so
    #: that equal causes can be counted.
    why: str


class History(msgspec.Struct, frozen=True, kw_only=True):
    """The output of one run of one strategy."""

    #: In order of time. At time 0 every site shows the schedule's initial state, and a belief only
    #: gives its mechanism. All later beliefs are changes.
    beliefs: list[Belief]
    #: (time, bytes of encoded frames that sites have sent to other sites since time 0), in order of
    #: time. Frames that a fault drops count too.
    traffic: list[tuple[int, int]]
    #: Evidence that the faults took effect: the frames, packets or connections that they hit.
    fault_hits: int
    #: The users loaded in bulk that some site does not store as online at the end.
    bulk_lost: int = 0
