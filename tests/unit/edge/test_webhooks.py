"""The format and signature of webhook notifications."""

import base64
import json
import re
import subprocess
import time
from pathlib import Path
from typing import Any

import msgspec
import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from presence_actors.core.effects import Notify
from presence_actors.core.ids import ShardId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import UserStatus
from presence_actors.edge.webhooks import body_of, retry_after_ms
from presence_actors.errors import ConfigError
from presence_actors.signing.webhooks import KEY_ADVICE, signature, webhook_keys

ROOT = Path(__file__).parents[3]
KEY = bytes(range(32))
NOTIFY = Notify(
    shard=ShardId(0),
    id="0011",
    namespace="shop",
    user=UserId("alice"),
    status=UserStatus.ONLINE,
    previous=UserStatus.OFFLINE,
    number=3,
    at=WallMs(1_764_000_000_007),
)


def test_a_body_has_the_standard_webhooks_format() -> None:
    """It consists of type, timestamp and data."""
    assert json.loads(body_of(NOTIFY)) == {
        "type": "presence.status",
        "timestamp": "2025-11-24T16:00:00.007Z",
        "data": {
            "namespace": "shop",
            "user": "alice",
            "status": "online",
            "certain": True,
            "previous": "offline",
            "number": 3,
            "at": 1_764_000_000_007,
        },
    }


def test_an_offline_has_its_reason() -> None:
    offline = msgspec.structs.replace(NOTIFY, status="offline", reason="left")
    assert json.loads(body_of(offline))["data"]["reason"] == "left"


def test_an_offline_with_a_mark_is_not_certain() -> None:
    data = json.loads(body_of(msgspec.structs.replace(NOTIFY, status="offline", as_of=5)))["data"]
    assert (data["certain"], data["as_of"]) == (False, 5)


# The key of the test vector in the specification's reference library.
WHSEC = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


def test_a_signature_is_of_the_id_the_time_and_the_body() -> None:
    (key,) = webhook_keys(WHSEC.encode())
    body = b'{"test": 2432232314}'
    name, timestamp = "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330
    known = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
    assert signature(key, id=name, timestamp=timestamp, body=body) == known


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        (b"whsec_" + base64.b64encode(KEY) + b"\n", [KEY]),
        (b"x" * 24, [b"x" * 24]),
        # From `openssl rand -hex 32`, or raw bytes, which may include a line break.
        (b"0123456789abcdef" * 4 + b"\n", [b"0123456789abcdef" * 4]),
        (b"x" * 20 + b"\n" + b"y" * 20, [b"x" * 20 + b"\n" + b"y" * 20]),
        # During a key rotation.
        (
            b"whsec_" + base64.b64encode(KEY) + b"\r\nwhsec_" + b"eHh4" * 8 + b"\n\n",
            [KEY, b"x" * 24],
        ),
    ],
)
def test_a_key_file_holds_one_key_or_several(text: bytes, keys: list[bytes]) -> None:
    assert webhook_keys(text) == keys


@pytest.mark.parametrize(
    "text", [b"", b"secret", b"whsec_c2VjcmV0", b"whsec_no base64!", WHSEC.encode() + b"\nsecret"]
)
def test_a_short_or_malformed_key_is_refused(text: bytes) -> None:
    """The error does not reveal the key."""
    with pytest.raises(ConfigError) as refused:
        webhook_keys(text)
    assert refused.value.knob == "webhook_key"
    assert "secret" not in str(refused.value)


def test_a_key_made_as_advised_is_one_for_every_library() -> None:
    made = subprocess.run(["sh", "-c", KEY_ADVICE], check=True, capture_output=True).stdout  # noqa: S607
    body = body_of(NOTIFY)
    headers = headers_of(webhook_keys(made), NOTIFY.id, body)
    assert Webhook(made.decode().strip()).verify(body, headers)["data"]["user"] == "alice"


def headers_of(keys: list[bytes], name: str, body: bytes) -> dict[str, str]:
    timestamp = int(time.time())
    signatures = [signature(key, id=name, timestamp=timestamp, body=body) for key in keys]
    return {
        "webhook-id": name,
        "webhook-timestamp": str(timestamp),
        "webhook-signature": " ".join(signatures),
    }


@pytest.mark.parametrize(
    ("text", "wait_ms"),
    [
        ("120", 120_000),
        (" 1 ", 1_000),
        ("Thu, 01 Jan 1970 00:01:00 GMT", 50_000),
        ("Thu, 01 Jan 1970 00:00:01 GMT", 0),
        # A Unix timestamp, not a duration.
        ("1798054453", 0),
        ("86400", 86_400_000),
        ("", 0),
        ("-5", 0),
        ("soon", 0),
    ],
)
def test_retry_after_is_seconds_or_a_date(text, wait_ms) -> None:
    assert retry_after_ms(text, wall=10_000) == wait_ms


def test_the_recipe_in_the_documents_takes_each_change_once_and_keeps_the_newest() -> None:
    page = (ROOT / "docs" / "http-api.md").read_text(encoding="utf-8")
    (recipe,) = re.findall(r"```python\n(from standardwebhooks.*?)```", page, re.DOTALL)
    names: dict[str, Any] = {"KEY": WHSEC}
    exec(recipe, names)  # noqa: S102
    keys = webhook_keys(WHSEC.encode())

    def news(status: str, number: int) -> bool:
        notify = msgspec.structs.replace(NOTIFY, status=UserStatus(status), number=number)
        body = body_of(notify)
        return names["take"](headers_of(keys, "id", body), body) is not None

    assert [
        news("online", 5),
        news("online", 5),
        news("away", 9),
        news("dnd", 7),
        news("away", 10),
        news("offline", 11),
    ] == [True, False, True, False, False, True]
    body = body_of(NOTIFY)
    with pytest.raises(WebhookVerificationError):
        names["take"](headers_of([b"x" * 32], "id", body), body)
