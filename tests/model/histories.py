"""For each rule of the model, a history that fails without it.

The histories are found by `wander` or `explore` and shrunk, or written by hand where random search
is slow. A worker is identified by its index among the running incarnations. In ``round 0>1`` the
only delta goes from worker 0 to 1. ``!0`` cuts gateway 0 off from all replicas. See
`tests.model.explore.take`.
"""

from typing import Final, NamedTuple

from tests.model.explore import Scope
from tests.model.parts import Spans

#: A very long horizon, so that garbage collection cannot hide a violation that must clear quickly.
_LONG: Final = Spans(horizon=12, retention=24)


class History(NamedTuple):
    """A sequence of steps and the scope to replay it in."""

    steps: tuple[str, ...]
    scope: Scope
    spans: Spans | None = None


def _history(*steps: str, scope: Scope, spans: Spans | None = None) -> History:
    return History(steps, scope, spans)


_ALL: Final = "round all"
_THREE: Final = Scope(workers=3, places=(0, 1, 2), sessions=3)
_PAIR: Final = Scope(workers=2, places=(0, 0), sessions=2)

HISTORIES: Final[dict[str, History]] = {
    "replace": _history(
        "leave 0",
        *["round 0>1"] * 7,
        scope=Scope(workers=3, places=(0,)),
    ),
    "be_silent": _history(
        "attach 0 1",
        "round all !0",
        "sleep 1",
        "leave 0",
        "sleep 0",
        _ALL,
        "round all !1",
        "round all !2",
        "round all !0",
        *[_ALL] * 3,
        "wake 0",
        _ALL,
        scope=_THREE,
    ),
    "not_by_less": _history(
        *["round 1>0"] * 2,
        "send 0 1",
        "leave 0",
        *["round 1>0,0>1"] * 3,
        *["round 1>0"] * 5,
        "deliver 0",
        "round 1>0",
        scope=Scope(workers=2, places=(0, 1), sessions=3),
    ),
    "spare_above": _history(
        *["round 0>1,0>3"] * 4,
        "hop 0 1",
        "round 0>1",
        "part 1 2",
        "round 3>2",
        scope=Scope(workers=4, places=(0, 0), sessions=2),
    ),
    "keep_parts": _history(*["round "] * 4, "part 0 1", "deliver 0", scope=_PAIR),
    "by_transfer": _history(
        *["round "] * 4, "part 0 1", "drop 0", "leave 0", *["round "] * 8, scope=_PAIR
    ),
    "count_rows": _history(
        "restart 0", "round ", "part 0 1", "restart 0", "crash 0", "crash 1", scope=_PAIR
    ),
    "backdate": _history(
        "leave 0",
        "round 0>3",
        "restart 2",
        "round 0>3,1>2",
        "round 0>3",
        "restart 1",
        "round 0>3,2>1",
        "round 0>3",
        "restart 2",
        "round 0>3,1>2",
        "round 0>3",
        scope=Scope(workers=4, places=(0,)),
    ),
    "drop_old_incarnations": _history("twin 0", scope=_THREE),
    "drop_only_old_incarnations": _history(*["round "] * 4, scope=_THREE),
    "sweep_old_incarnations": _history("crash 0", "restart 0", spans=_LONG, scope=_THREE),
    "fresh_origin": _history("twin 0", scope=_THREE),
    "same_epoch": _history(*["round all !0"] * 3, scope=_THREE),
    "refute_own_only": _history(
        "hop 0 1",
        *[_ALL] * 2,
        spans=Spans(client_lease=4, horizon=12, retention=24),
        scope=_THREE,
    ),
    "whole_set": _history("leave 0", "round ", "restart 0", spans=_LONG, scope=_THREE),
    "whole_set_later": _history(
        "attach 0 1",
        "round 1>2",
        "leave 0",
        "round ",
        "restart 1",
        "round ",
        spans=_LONG,
        scope=_THREE,
    ),
    "move_on_attach": _history(
        "attach 0 2",
        *["round all"] * 2,
        "restart 0",
        "attach 0 0",
        "round all !0",
        "leave 0",
        "round 2>1,1>2",
        scope=_THREE,
    ),
    "move_ends": _history("attach 0 2", "sleep 2", "leave 0", _ALL, "wake 2", _ALL, scope=_THREE),
    "end_silent": _history("crash 0", spans=_LONG, scope=_THREE),
    "skip_covered": _history(
        "restart 1", "send 0 1", _ALL, "leave 0", *[_ALL] * 9, "deliver 0", _ALL, scope=_PAIR
    ),
    "vector_last": _history("restart 1", "part 0 1", "drop 0", scope=_PAIR),
    "for_this_incarnation": _history(
        "restart 1", "part 0 1", "restart 1", "deliver 0", scope=_PAIR
    ),
}

_APART: Final = "round 3>1,1>2,2>1,3>2,1>3,2>3"
_TWO_SIDES: Final = "round 1>3,3>1,0>2,2>0"

#: An old incarnation keeps running, and a newer one ends its rows although their holder is alive.
#: The rows rightly return when the old one is reachable again. Then they really end, and some
#: replicas miss that.
RESTORED: Final[dict[str, History]] = {
    "a replica with the restored row sleeps while it ends": _history(
        "twin 2",
        _ALL,
        *["round 1>3,2>0,0>2,3>1"] * 10,
        *[_ALL] * 2,
        "sleep 2",
        "leave 2",
        *[_ALL] * 2,
        scope=_THREE,
    ),
    "the restored row arrives a moment late": _history(
        "twin 0",
        "round 0>1,3>2,1>0,2>3",
        *[_APART] * 2,
        *[_APART + " !0"] * 2,
        *[_APART] * 6,
        "round 2>3,3>1,2>0,1>2,0>2,3>2",
        "leave 0",
        "round 2>3,3>1,2>0,1>2,0>2,3>2",
        scope=_THREE,
    ),
    "the restored row arrives almost a horizon late": _history(
        "twin 0",
        _ALL,
        f"{_TWO_SIDES} !0",
        *[_TWO_SIDES] * 7,
        "crash 0",
        f"{_TWO_SIDES} !1",
        "sleep 1",
        f"{_TWO_SIDES} !0",
        "round 1>3,3>1,1>2,3>2,2>3,2>1",
        "restart 0",
        "round 2>1,3>1,1>3",
        scope=Scope(workers=3, places=(0, 1, 2), sessions=3, drift=1),
    ),
}

#: The newer incarnation ends session 2, which lives at the older one. Worker 1 receives that
#: tombstone, and afterwards messages from the older incarnation only. It must not relay rows of the
#: newer one, so the tombstone is never refuted.
LACKING: Final = _history(
    "twin 2",
    _ALL,
    *["round 1>3,3>1,2>0,0>2"] * 2,
    "sleep 2",
    *["round 1>3,3>1,2>0,0>2"] * 3,
    *[_ALL] * 6,
    scope=_THREE,
)

#: The newer incarnation ends session 0, which lives at the older one. The tombstone gets there in
#: the last tick of its retention, so the holder never sees it, and announces the same epoch again.
UNREFUTED: Final = _history(
    "twin 0",
    _ALL,
    *["round 2>1"] * 4,
    "round 2>0,0>2",
    *["round 1>2,2>1"] * 2,
    _ALL,
    f"{_ALL} !0",
    _ALL,
    scope=_THREE,
)

#: Worker 2 sleeps while session 0 ends and its tombstone expires. It wakes with the live row, and
#: sends it in a transfer before its first sweep.
OVERSLEPT: Final = _history(
    "attach 0 2",
    "sleep 2",
    "twin 1",
    "round 2>1,1>2",
    "crash 0",
    *["round 2>1,1>2"] * 2,
    _ALL,
    *["round 0>2,2>0,1>0"] * 2,
    "round 0>2,2>0,1>0 !0",
    *["round 0>2,2>0"] * 3,
    "wake 2",
    "part 3 2",
    "sleep 1",
    f"{_ALL} !0",
    scope=_THREE,
)
HISTORIES["start_afresh"] = OVERSLEPT
