"""A restarted gateway makes its clients wait only while that will serve them better."""

import pytest

from presence_actors.actors.seats.gateway import is_catching_up
from presence_actors.config import Knobs
from presence_actors.core.messages import Layout
from presence_actors.core.views import AttachmentView, GatewayView

OWN, PEER = "a/w0", "a/w1"


@pytest.mark.parametrize(
    ("worker", "state", "fields", "waits_ms"),
    [
        (OWN, "ready", {}, 0),
        (PEER, "ready", {}, 7_500),
        (PEER, "ready", {"table": {0: (PEER,)}}, 0),
        (PEER, "ready", {"resting": (OWN,)}, 0),
        (None, "missing", {}, 3_000),
        (OWN, "missing", {}, 3_000),
        (OWN, "closed", {}, 0),
        (PEER, "closed", {}, 0),
    ],
)
def test_it_waits_for_its_own_replicas_and_never_for_a_closed_shard(
    worker, state, fields, waits_ms
):
    attachment = AttachmentView(0, worker, None, 1, attached=True, ready=state == "ready")
    known = {"attachments": [attachment], "shards_missing": int(state == "missing")}
    view = GatewayView(**dict.fromkeys(GatewayView.__struct_fields__) | known)
    layout = Layout(hosts={OWN: "", PEER: ""}, replicas=2, **fields)
    ages = range(0, 20_000, 500)
    waiting = [age for age in ages if is_catching_up(view, layout, OWN, Knobs(), age)]
    assert waiting == [*range(0, waits_ms, 500)]
