"""The timeout and progress reports of a start."""

import pytest

from presence_actors.actors.readiness import wait_until_ready
from presence_actors.config import ClusterConfig
from presence_actors.errors import Unavailable


def test_a_start_names_what_it_waits_for_and_gives_up_when_its_time_is_over() -> None:
    told: list[str] = []
    config = ClusterConfig(workers=1, replicas=1, gateways=1)
    with pytest.raises(Unavailable, match=r"increase --timeout\): worker-0, gateway-0"):
        wait_until_ready(config, list, told.append, timeout_s=0.0)
    assert told == ["worker-0, gateway-0"]
