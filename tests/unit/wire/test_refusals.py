"""Tests `FrameRefused`."""

import pickle

from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.refusals import FrameRefused


def test_a_refusal_prints_its_code_and_reason() -> None:
    refused = FrameRefused(ErrorCode.TOO_LONG, "topic has 129 characters", 7)
    assert str(refused) == "too_long: topic has 129 characters"


def test_a_refused_frame_certainly_did_nothing() -> None:
    """The frame was never processed, so a corrected one can be sent."""
    assert FrameRefused(ErrorCode.BAD_FRAME, "no JSON").definite


def test_a_refusal_survives_pickling() -> None:
    """Every `PresenceError` must be picklable."""
    copy = pickle.loads(pickle.dumps(FrameRefused(ErrorCode.BAD_FRAME, "no JSON", "a")))  # noqa: S301
    assert (copy.code, copy.message, copy.id) == (ErrorCode.BAD_FRAME, "no JSON", "a")
