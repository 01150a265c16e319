"""`presence serve` keeps what it has confirmed, and confirms nothing that it cannot keep."""

import asyncio
import itertools
import secrets
import socket

import psutil
import pytest

from presence_actors import connect
from presence_actors.backend import AsyncBackend
from presence_actors.errors import Unavailable
from tests.integration.ledger import KINDS, Ledger
from tests.integration.serving import serving

pytestmark = [pytest.mark.slow, pytest.mark.sockets]

KEY = secrets.token_hex(32).encode()


@pytest.fixture
def start(tmp_path):
    """Return a function that serves the same folder each time. Its app never answers."""
    for name, key in (("token.key", KEY), ("hook.key", secrets.token_hex(32).encode())):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(key)
    with socket.socket() as app:
        app.bind(("127.0.0.1", 0))
        flags = ["--data=data", "--no-wait", "--jwt-key-file=token.key", "--limit=all=off"]
        flags += [
            "--webhook-key-file=hook.key",
            f"--webhook=http://127.0.0.1:{app.getsockname()[1]}",
        ]
        yield lambda: serving(*flags, folder=tmp_path)


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("kills", [4, pytest.param(300, marks=pytest.mark.long)])
def test_no_confirmed_write_is_lost_to_a_kill(start, kills):
    ledger = Ledger(KEY)
    for kind in itertools.islice(itertools.cycle(KINDS), kills):
        with start() as served:
            ledger.read_back(served.http_url)
            ledger.write_and_kill(served.http_url, kind, served.process.kill)
    with start() as served:
        ledger.read_back(served.http_url)
    print(f"measured: {kills} kills, {ledger}")  # noqa: T201
    assert ledger.lost() == {}


def test_a_full_disk_confirms_nothing_and_hides_her_all_the_same(start):
    async def play(served):
        server = psutil.Process(served.process.pid)
        room = server.rlimit(psutil.RLIMIT_FSIZE)
        kit = AsyncBackend(served.http_url, key=KEY, timeout_s=1)
        async with kit, connect(served.url, kit.token("ann")) as ann:
            await kit.set_intent("ann", "dnd")
            server.rlimit(psutil.RLIMIT_FSIZE, (0, room[1]))
            with pytest.raises(Unavailable, match="not saved"):
                await ann.set_intent("invisible")
            for call in (kit.block("ann", "bob"), kit.when_gone("seat", user="ann")):
                with pytest.raises(Unavailable, match="not saved"):
                    await call
            assert (await kit.statuses(["ann"]))["ann"].status == "offline"
            await kit.publish("cho", "desk")
            assert (await kit.statuses(["cho"]))["cho"].status == "online"
            server.rlimit(psutil.RLIMIT_FSIZE, room)
            async with AsyncBackend(served.http_url, key=KEY) as patient:
                await patient.block("ann", "cho")
            server.kill()

    async def read(served):
        async with AsyncBackend(served.http_url, key=KEY) as kit:
            return (await kit.intent("ann")).status, await kit.blocked("ann")

    with start() as served:
        asyncio.run(play(served))
    with start() as served:
        assert asyncio.run(read(served)) == ("invisible", ["bob", "cho"])
