"""Tests a Phoenix client's params, metas, subprotocol tokens and close codes."""

import base64

import pytest

from presence_actors.core.limits import DEVICE_CHARACTERS_MAX, META_BYTES_MAX, META_DEPTH_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.stock.claims import (
    Claims,
    bearer_in,
    checked_meta,
    fields_of,
    is_orderly_close,
)
from presence_actors.wire.validation import FrameRefused


def test_params_describe_the_client() -> None:
    """The token is excluded, because it changes between connection attempts."""
    claims = Claims.of({"token": "t", "vsn": "2.0.0", "device": "tv", "app": "x", "meta[a]": "1"})
    assert claims.device == "tv"
    assert claims.meta == {"a": "1"}
    assert claims.stable_params == [("app", "x"), ("device", "tv"), ("meta[a]", "1")]
    assert Claims.of({}).device == Claims.of({"device": ""}).device == "web"


def test_a_meta_in_the_address_may_be_nested() -> None:
    """The stock client encodes objects and lists this way. In this conflict the first wins."""
    params = {"meta[at][x]": "1", "meta[at][y]": "2", "meta[tags][0]": "a", "meta[n]": "3"}
    found = Claims.of({**params, "meta[n][m]": "4"}).meta
    assert found == {"at": {"x": "1", "y": "2"}, "tags": {"0": "a"}, "n": "3"}


def test_equal_params_give_the_same_family() -> None:
    """Their order and the token do not matter."""
    one = Claims.of({"token": "t", "app": "x", "tab": "1"})
    assert one.family() == Claims.of({"tab": "1", "app": "x", "token": "u"}).family()
    assert one.family() != Claims.of({"app": "x", "tab": "2"}).family()
    assert one.family() != Claims.of({}).family()


def test_a_device_id_alone_determines_the_family() -> None:
    """An application can then change all other params."""
    one = Claims.of({"device_id": "d1", "app": "x"})
    assert one.family() == Claims.of({"device_id": "d1", "app": "y"}).family()
    assert one.family() != Claims.of({"device_id": "d2", "app": "x"}).family()


@pytest.mark.parametrize(
    "params",
    [
        {"device": "x" * (DEVICE_CHARACTERS_MAX + 1)},
        {"device": "a\nb"},
        {"meta[a]": "x" * META_BYTES_MAX},
        {"meta" + "[a]" * 3_000: "1"},
    ],
)
def test_invalid_params_are_refused(params: dict[str, str]) -> None:
    """This happens before the WebSocket upgrade."""
    with pytest.raises(FrameRefused):
        Claims.of(params)


def test_a_meta_is_an_object_within_bounds() -> None:
    """Its depth is limited, and JavaScript must be able to represent its numbers."""
    deep: object = 1
    for _ in range(META_DEPTH_MAX):
        deep = {"a": deep}
    assert checked_meta(deep) == deep
    wrongs: list[object] = [{"a": deep}, [], None, "x", {"a": 1 << 53}, {"a": [float("inf")]}]
    for wrong in wrongs:
        with pytest.raises(FrameRefused) as refused:
            checked_meta(wrong)
        assert refused.value.code is ErrorCode.BAD_FRAME
    assert fields_of({}, "this") == {}


def test_a_token_comes_in_a_subprotocol() -> None:
    """In standard base64 without padding, as the stock client makes it, or in the URL alphabet."""
    for token in ("dev:alice", "dev:zoë?>~", "e.y.J"):
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            word = "base64url.bearer.phx." + encode(token.encode()).rstrip(b"=").decode()
            assert bearer_in(["phoenix", word]) == token
    assert bearer_in(["phoenix"]) is None
    assert bearer_in([""]) is None


@pytest.mark.parametrize("encoded", ["A", "/w", "\u00e9", "A" * 20_000, "!!!!!"])
def test_an_undecodable_token_counts_as_missing(encoded: str) -> None:
    assert bearer_in(["base64url.bearer.phx." + encoded]) is None


@pytest.mark.parametrize(
    ("code", "reason", "is_goodbye"),
    [
        (0, "", True),
        (1005, "", True),
        (1000, "", True),
        (1000, "heartbeat timeout", False),
        (1001, "", False),
        (1006, "", False),
        (4000, "", False),
    ],
)
def test_only_a_deliberate_close_skips_the_grace_period(
    code: int, reason: str, *, is_goodbye: bool
) -> None:
    """A client may reconnect after a lost connection or a heartbeat timeout."""
    assert is_orderly_close(code, reason) is is_goodbye


@pytest.mark.parametrize("reason", ["heartbeat timeout", "hearbeat timeout"])
def test_a_heartbeat_timeout_is_not_a_deliberate_close(reason: str) -> None:
    """The misspelt reason comes from realtime-js 2.10."""
    assert not is_orderly_close(1000, reason)
