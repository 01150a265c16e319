"""What a stop tells the next start about the clients, in `presence serve` and on Ray."""

import pytest
from msgspec.structs import replace

from presence_actors.actors.health.diagnosis import end_of_run
from presence_actors.core.views import AttachmentView
from tests.unit.actors.surveys import Zone


@pytest.mark.parametrize(
    ("view", "before", "expected"),
    [
        pytest.param({"sessions": 0}, 5, None, id="no clients"),
        pytest.param({"sessions": 1}, 5, 9, id="clients"),
        pytest.param({"sessions": 0, "awaits_clients_until": 20}, 5, 5, id="still waiting"),
        pytest.param({"sessions": 1, "awaits_clients_until": 20}, None, 0, id="after a crash"),
        pytest.param({"sessions": 0, "attachments": []}, 5, 5, id="it has never served"),
        pytest.param(None, None, 0, id="no answer"),
    ],
)
def test_a_stop_remembers_since_when_clients_have_been_away(view, before, expected) -> None:
    gateway = Zone().survey().seats["a/g0"]
    ready = [AttachmentView(0, "a/w0", "a/w0/01", 1, attached=True, ready=True)]
    answer = view and replace(gateway, view=replace(gateway.view, **{"attachments": ready, **view}))
    assert end_of_run([answer], before=before, now=9) == expected
