"""All three nodes of a cluster are killed as a write is confirmed. Ray starts them again."""

import itertools
import os
import secrets
import signal
import socket

import pytest

from presence_actors.backend import Backend
from presence_actors.lab.clusters import SCRATCH_ZONE, scratch_cluster
from tests.integration.ledger import KINDS, Ledger
from tests.integration.polling import until
from tests.integration.ray.conftest import wait_until_healthy

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(1_800)]

KILLS = 30


@pytest.mark.parametrize("loses_a_disk", [False, True])
def test_no_confirmed_write_is_lost(loses_a_disk):
    key, numbers = secrets.token_hex(32).encode(), itertools.count()
    ledger = Ledger(key)
    with socket.socket() as app:
        app.bind(("127.0.0.1", 0))
        webhook = f"http://127.0.0.1:{app.getsockname()[1]}"
        with scratch_cluster(token_key=key, webhook_key=key, webhook=webhook, nodes=3) as scratch:

            def kill():
                for process_id in gateways.values():
                    os.kill(process_id, signal.SIGKILL)
                if loses_a_disk:
                    pattern = f"{SCRATCH_ZONE}.w{next(numbers) % 3}.sqlite*"
                    assert [one.unlink() for one in scratch.states.rglob(pattern)]

            for number, kind in zip(range(KILLS), itertools.cycle(KINDS), strict=False):
                gateways = scratch.gateways()
                url = f"http://127.0.0.1:{[*gateways][number // 3 % 3]}"
                ledger.write_and_kill(url, kind, kill)
                wait_until_healthy(scratch.cluster)
            with Backend(url, key=key) as kit:
                until(
                    lambda: kit.statuses(["nobody"])["nobody"].certain, within_s=90, what="the wait"
                )
            ledger.read_back(url)
    print(f"measured: {KILLS} kills, {ledger}")  # noqa: T201
    assert ledger.lost() == {}
