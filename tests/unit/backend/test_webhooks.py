"""The kit's check of webhooks, against the library of Standard Webhooks."""

import base64
import datetime as dt
import json

import pytest
from msgspec.structs import replace
from standardwebhooks import Webhook, WebhookVerificationError

from presence_actors.backend import Back, Backend, StatusChange, WebhookRefused
from presence_actors.core.effects import NotifyGone
from presence_actors.edge.webhooks import body_of
from presence_actors.errors import UsageError
from tests.unit.edge.test_webhooks import NOTIFY

OURS, NEW, OTHER = (f"whsec_{base64.b64encode(bytes([n]) * 32).decode()}" for n in range(3))
BODY = body_of(NOTIFY)
URL = "http://127.0.0.1:1"


def signed(*keys, age_s=0, body=BODY, **changes):
    at = dt.datetime.now(dt.UTC) - dt.timedelta(seconds=age_s)
    headers = {
        "id": "msg_1",
        "timestamp": str(int(at.timestamp())),
        "signature": " ".join(Webhook(key).sign("msg_1", at, body.decode()) for key in keys),
        **changes,
    }
    return {f"Webhook-{name}": value for name, value in headers.items() if value is not None}


#: {case: (a function that returns the headers, the body, the cause of a refusal)}
REQUESTS = {
    "good": (lambda: signed(OURS), BODY, None),
    "good as text": (lambda: signed(OURS), BODY.decode(), None),
    "four minutes old": (lambda: signed(OURS, age_s=240), BODY, None),
    "signed twice, ours first": (lambda: signed(OURS, NEW), BODY, None),
    "signed twice, ours last": (lambda: signed(NEW, OURS), BODY, None),
    "signed twice by others": (lambda: signed(NEW, OTHER), BODY, "no signature matches"),
    "altered body": (lambda: signed(OURS), BODY.replace(b"alice", b"alica"), "no signature"),
    "reformatted body": (lambda: signed(OURS), json.dumps(json.loads(BODY)), "unparsed"),
    "altered id": (lambda: signed(OURS, id="msg_2"), BODY, "no signature"),
    "altered time": (
        lambda: signed(OURS, age_s=900, timestamp=signed()["Webhook-timestamp"]),
        BODY,
        "no signature",
    ),
    "another version": (
        lambda: signed(signature=signed(OURS)["Webhook-signature"].replace("v1", "v2", 1)),
        BODY,
        "no signature",
    ),
    "old": (lambda: signed(OURS, age_s=360), BODY, "clocks"),
    "from the future": (lambda: signed(OURS, age_s=-360), BODY, "clocks"),
    "no time": (lambda: signed(OURS, timestamp="soon"), BODY, "not a time"),
    "an endless time": (lambda: signed(OURS, timestamp="9" * 5_000), BODY, "not a time"),
    "no id": (lambda: signed(OURS, id=None), BODY, "webhook-id is missing"),
    "no signature": (signed, BODY, "webhook-signature is missing"),
}


@pytest.mark.parametrize("case", REQUESTS)
def test_the_kit_and_the_standard_library_agree(case):
    make_headers, body, cause = REQUESTS[case]
    headers, backend = make_headers(), Backend(URL, webhook_key=OURS)
    if cause is None:
        theirs = Webhook(OURS).verify(body, headers)["data"]
        assert backend.read_any_webhook(headers, body) == StatusChange(**theirs)
        return
    with pytest.raises(WebhookVerificationError):
        Webhook(OURS).verify(body, headers)
    with pytest.raises(WebhookRefused, match=cause):
        backend.read_any_webhook(headers, body)


def test_the_kit_reads_an_arrival_and_a_last_contact():
    names = {"namespace": "default", "user": "eve", "room": None}
    back = NotifyGone(
        shard=0, id="1", trigger="a", reason=None, left_at=None, at=7, is_back=True, **names
    )
    offline = replace(NOTIFY, status="offline", last_seen=5)
    read = Backend(URL, webhook_key=OURS).read_any_webhook
    arrival, change = (read(signed(OURS, body=one), one) for one in map(body_of, (back, offline)))
    assert (arrival, arrival.type, change.last_seen) == (Back(id="a", **names), "presence.back", 5)


def test_either_key_of_a_key_file_verifies():
    backend = Backend(URL, webhook_key=f"{OURS}\r\n{NEW}\r\n".encode("utf-8-sig"))
    assert [backend.read_any_webhook(signed(key), BODY).number for key in (OURS, NEW)] == [3, 3]


def test_garbage_is_refused_like_a_forgery():
    backend = Backend(URL, webhook_key=OURS)
    with pytest.raises(WebhookRefused, match="no signature matches"):
        backend.read_any_webhook(signed(signature="é \udcff ,", id="\udcff"), b"\xff")
    with pytest.raises(WebhookRefused, match="no status change"):
        backend.read_any_webhook(signed(OURS, body=b"{}"), b"{}")


def test_mistakes_of_the_caller_are_not_taken_for_forgeries():
    with pytest.raises(UsageError, match="body is a dict"):
        Backend(URL, webhook_key=OURS).read_any_webhook(signed(OURS), json.loads(BODY))
    with pytest.raises(UsageError, match="webhook_key="):
        Backend(URL).read_any_webhook(signed(OURS), BODY)
