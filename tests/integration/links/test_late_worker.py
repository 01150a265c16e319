"""The first directory waits only so long for a worker that is slow to start."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from presence_actors.actors.control.supervision import STARTUP_WAIT_MS, Supervision
from presence_actors.actors.directory import Seat
from presence_actors.actors.seats.process import SeatRuntime
from presence_actors.actors.seats.worker import HostedWorker
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.embedded import Server
from presence_actors.runtime.timers import Ticker
from presence_actors.storage.errors import FileLocked
from presence_actors.storage.record_file import RecordFile

pytestmark = pytest.mark.sockets


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "opening"),
    [("here", contextlib.nullcontext()), ("other", pytest.raises(FileLocked))],
)
def test_its_file_is_taken_over_only_once_it_runs_on_another_machine(tmp_path, machine, opening):
    with Server(nodes=2, data=tmp_path) as server:
        server.backend.set_intent("bob", "invisible")
    config = ClusterConfig()
    settings = Settings(config=config, link_secret=Secret(32 * b"s"), data_folder=str(tmp_path))

    async def story():
        process = SeatRuntime(
            seat=Seat("a", "worker", 1), settings=settings, ray_node="here", link_host="127.0.0.1"
        )
        worker = HostedWorker(process, settings, Ticker(config.knobs), first=True)
        await worker.start()
        supervision = Supervision(config, started=0)
        supervision.learn(worker.describe())
        assert supervision.renew_directory(instant=STARTUP_WAIT_MS, wall=1)
        worker.set_directory(supervision.directory)
        try:
            await asyncio.wrap_future(worker._disk._thread.submit(int))  # The files have been read.
            RecordFile(tmp_path / "a.w0.sqlite").close()
            supervision.learn(replace(worker.describe(), name="a/w0", node="a/w0/1", host=machine))
            supervision.renew_directory(instant=STARTUP_WAIT_MS, wall=2)
            worker.set_directory(supervision.directory)
            await asyncio.wrap_future(worker._disk._thread.submit(int))
            with opening:
                RecordFile(tmp_path / "a.w0.sqlite").close()
        finally:
            await worker._disk.close()
            await worker.close()

    asyncio.run(story())
