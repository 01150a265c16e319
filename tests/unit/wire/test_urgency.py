"""The messages of every kind of client are recognised before they are decoded."""

import json

import msgpack
import pytest

from presence_actors.wire.urgency import is_unanswered_message, may_be_message

SAY = {"topic": "room:a", "event": "cursor", "payload": "x" * 500, "type": "say"}
PATCH = {"type": "patch", "topic": "room:a", "meta": {"x": 1}}


@pytest.mark.parametrize(
    ("frame", "is_message"),
    [
        (json.dumps(SAY), True),
        (msgpack.packb(SAY), True),
        ('["1","2","realtime:a","broadcast",{"event":"cursor"}]', True),
        ('{"topic":"realtime:a","event":"broadcast","payload":{},"ref":"2"}', True),
        (b"\x03\x01\x01\x0a\x06\x00\x0112realtime:acursor{}", True),
        (json.dumps(PATCH), False),
        (msgpack.packb(PATCH), False),
        ('["1","1","realtime:a","phx_join",{"config":{"broadcast":{}}}]', False),
    ],
    ids=range(8),
)
def test_only_messages_skip_the_batch(frame, is_message):
    assert may_be_message(frame) == is_message


@pytest.mark.parametrize("encode", [json.dumps, msgpack.packb])
def test_a_flood_may_drop_unread_only_what_has_no_other_effect(encode):
    assert is_unanswered_message(encode(SAY))
    for other in (SAY | {"id": 0}, SAY | {"permit": "p"}, PATCH | {"meta": SAY}, [SAY], {}):
        assert not is_unanswered_message(encode(other))
    assert not is_unanswered_message(encode(SAY)[:-1])
