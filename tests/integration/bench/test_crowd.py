"""A slow system is not reported as wrong."""

import json

import pytest

from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.rooms_load import Crowd, ExpectedState
from presence_actors.lab.bench.systems import Running

pytestmark = pytest.mark.slow


class SlowLoad:
    """Reports two different wrong states, and then the right one."""

    def __init__(self):
        self.states = [[1, 1], [1, 2], ExpectedState(first=0, clients=2, room_size=2).checksums()]

    def run(self, command, *_arguments):
        return json.dumps(self.states.pop(0)) if command == "roomChecksums" else ""


def test_a_state_that_still_changes_is_awaited_beyond_the_patience():
    load = SlowLoad()
    Crowd(load, Running(ports=[1], process_ids=[]), Plan(clients=2, room_size=2, patience_s=0))
    assert load.states == []
