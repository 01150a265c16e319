"""Users' records through `down`, `up`, `kill -9`, `backup` and `restore`, with real processes."""

import asyncio
import contextlib
import itertools
import json
import random
import shutil
import sqlite3
from pathlib import Path

import aiohttp
import psutil
import pytest

from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.client import connect
from presence_actors.client.events import Join, Leave
from presence_actors.config import Knobs
from tests.integration.cli.conftest import Operator
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.long_runs import repeats
from tests.project_files import ROOT

GOLDEN = ROOT / "tests/golden/records-v1/closed.sqlite"
USERS = [f"user{number}" for number in range(100)]
#: After a restart, a cluster waits for its clients for at most this long.
RETURN_S_MAX = Knobs().returns_ms(Knobs().reconnect_ms_max) / 1_000
#: With these, the wait depends on how long it was down.
KNOBS = ("reconnect_jitter=500ms", "heartbeat=5s", "client_lease=10s", "grace_gateway=15s")
LARGER = ("--nodes", "3", "--shards", "5")
EAGER = Knobs(reconnect_jitter_ms=200, reconnect_ms_max=400)


class Service:
    """Starts a cluster at the same ports again and again, and talks to it as an app server."""

    def __init__(self, operator: Operator) -> None:
        self.operator = operator
        self.port = first_of_free_ports(3)
        self.urls = [f"ws://127.0.0.1:{self.port + index}" for index in range(2)]

    async def run(self, *words: str) -> str:
        result = await asyncio.to_thread(self.operator.run, *words)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    async def up(self, *options: str) -> str:
        return await self.run(
            "up", "--dev", "--port", str(self.port), *(f"--knob={one}" for one in KNOBS), *options
        )

    def http(self, gateway: int = 0) -> aiohttp.ClientSession:
        headers = {"Authorization": "Bearer dev-server:app"}
        url = f"http://127.0.0.1:{self.port + gateway}"
        return aiohttp.ClientSession(url, headers=headers, raise_for_status=True)

    async def choose(self, users: list[str], status: str, text: str = "") -> None:
        async with self.http() as http:
            for user in users:
                await http.put(f"/v1/users/{user}/intent", json={"status": status, "text": text})

    async def shown(self, users: list[str]) -> list[dict]:
        """Return the users' statuses, once the clients have had time to return."""
        async with self.http() as http, asyncio.timeout(RETURN_S_MAX + 5):
            while True:
                answer = await http.get("/v1/users", params={"ids": ",".join(users)})
                frames = (await answer.json())["users"]
                if all(frame["status"] != "unknown" for frame in frames):
                    return frames
                await asyncio.sleep(0.1)

    async def texts(self) -> set[str]:
        return {frame.get("text", "") for frame in await self.shown(USERS)}

    async def forget(self, user: str) -> None:
        async with self.http() as http, asyncio.timeout(30):
            answer = await http.delete(f"/v1/users/{user}")
            while not (await answer.json())["done"]:
                await asyncio.sleep(0.2)
                answer = await http.get(f"/v1/users/{user}/forgotten")

    async def stop_with_full_disks(self) -> None:
        """Assert that `down` refuses to lose an intent, and that `--force` admits the loss."""
        for process in self.operator.processes():
            if "Node" in process.name():
                process.rlimit(psutil.RLIMIT_FSIZE, (0, 0))
        with pytest.raises(aiohttp.ClientResponseError, match="503"):
            await self.choose(["eve"], "invisible")
        assert "presence backup FILE" in self.operator.is_refused("down", status=1)
        line = self.operator.is_refused("down", "--force", status=1)
        assert "is down, and has lost the changes to intents" in line

    def kill_all(self) -> None:
        """Kill every process, those with the records first."""
        processes = sorted(self.operator.processes(), key=lambda one: "Node" not in one.name())
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        until(lambda: not self.operator.processes() or None, within_s=10, what="all have exited")

    async def kill_under_load(self, after_s: float, first: int) -> tuple[dict[str, int], int]:
        """Set growing numbers as texts, and kill. Return the safe numbers, and an unused one."""
        acknowledged: list[tuple[str, int]] = []

        async def write(share: int) -> None:
            async with self.http(share % 2) as http:
                for number in itertools.count(first):
                    for user in USERS[share::10]:
                        body = {"status": "dnd", "text": str(number)}
                        await http.put(f"/v1/users/{user}/intent", json=body)
                        acknowledged.append((user, number))

        writers = asyncio.gather(*map(write, range(10)), return_exceptions=True)
        await asyncio.sleep(after_s)
        await asyncio.to_thread(self.kill_all)
        assert all(isinstance(end, aiohttp.ClientConnectionError) for end in await writers)
        safe = dict(acknowledged)
        assert safe
        return safe, max(number for _, number in acknowledged) + 2


@pytest.mark.ray
@pytest.mark.long
@pytest.mark.parametrize(
    ("first", "second", "workers"),
    [
        pytest.param(LARGER, (), 2, id="fewer"),
        pytest.param((), LARGER, 3, id="more", marks=pytest.mark.long),
    ],
)
def test_down_and_up_with_other_sizes_are_a_pause(
    operator: Operator, tmp_path_factory, first, second, workers: int
) -> None:
    """Also covers a backup, a file that is deleted while its worker runs, and forgetting.

    Guarantee G11.
    """
    service = Service(operator)
    backup = str(tmp_path_factory.mktemp("backups") / "monday")
    data = operator.state_dir / "a" / "data"
    files = [f"a.w{index}.sqlite" for index in range(workers)]

    async def scenario() -> None:
        await service.up(*first)
        await service.choose(USERS, "dnd", "monday")
        await service.choose(["eve"], "invisible")
        async with contextlib.AsyncExitStack() as stack:
            alice, bob, eve, zoe = [
                await stack.enter_async_context(connect(service.urls, f"dev:{name}", knobs=EAGER))
                for name in ("alice", "bob", "eve", "zoe")
            ]
            await zoe.join("kitchen")
            await zoe.close()
            events = alice.events()
            for client in (alice, bob, eve):
                await client.join("lobby")
            assert "intents: 101, last-seen times: 1," in await service.run("backup", backup)
            before = await service.shown(["zoe", "eve"])
            await service.run("down")
            assert "clients from before the restart" in await service.up(*second)
            assert await service.texts() == {"monday"}
            assert await service.shown(["zoe", "eve"]) == before
            await alice.abandon()
            seen = [one async for one in events if isinstance(one, Join | Leave)]
            assert [(type(one), one.entry.key) for one in seen] == [
                (Join, "alice"),
                (Join, "bob"),
            ]
        assert sorted(path.name for path in data.glob("*.sqlite")) == files

        shutil.rmtree(data)
        await service.choose(USERS[:10], "away", "tuesday")
        counts = json.loads(await service.run("restore", backup, "--json"))
        assert (counts["added"], counts["equal"]) == (0, 92)
        assert await service.texts() == {"monday", "tuesday"}
        assert " 0 kept, " in await service.run("restore", backup, "--replace")
        assert await service.texts() == {"monday"}
        until(lambda: len([*data.glob("*.sqlite")]) == workers, within_s=10, what="new files")
        assert "was deleted or replaced" in await service.run("status")

        await service.forget("user77")
        assert " 1 void" in await service.run("restore", backup, "--replace")
        assert "rules: 0, forgotten users: 1)" in await service.run("backup", backup)
        await service.run("down")
        for path in (Path(backup), *data.iterdir()):
            assert b"user77" not in path.read_bytes()

    try:
        asyncio.run(scenario())
    finally:
        operator.run("down")


@pytest.mark.ray
@pytest.mark.long
@pytest.mark.timeout(repeats(600))
def test_killing_all_processes_loses_no_confirmed_intent(operator: Operator) -> None:
    """Also covers `down` on a full disk, which needs no cluster of its own.

    Guarantee G11.
    """
    service, moments = Service(operator), random.Random(0)

    async def scenario() -> None:
        number, lost = 0, []
        await service.up()
        for kill in range(repeats(5)):
            safe, number = await service.kill_under_load(moments.uniform(0.5, 2.5), number)
            # There are no clients to wait for.
            await service.run("down")
            StateFolder(operator.state_dir / "a").note_end(None)
            await service.up()
            frames = await service.shown([*safe])
            lost += [(kill, one) for one in frames if int(one.get("text", -1)) < safe[one["user"]]]
        assert lost == []
        await service.stop_with_full_disks()

    try:
        asyncio.run(scenario())
    finally:
        operator.run("down")


@pytest.mark.slow
def test_a_file_of_a_later_release_is_refused_untouched(operator: Operator, tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN, tmp_path / "a.w3.sqlite"))
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA user_version = 99")
    before = path.read_bytes()
    for words in (
        ("up", "--dev", "--data", str(tmp_path)),
        ("restore", str(path)),
        ("backup", str(path)),
    ):
        assert f"{path} has format version 99" in operator.is_refused_at_once(*words)
    assert (path.read_bytes(), [*tmp_path.iterdir()]) == (before, [path])


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("up", "--dev", "--data", "{notes}"), "must be a folder, or none"),
        (("up", "--dev", "--data", ""), "must be a folder, or none"),
        (("backup", "{notes}"), "exists and is not a backup"),
        (("backup", "{folder}"), "no cluster a is running here"),
        (("backup", "{folder}/new"), "no cluster a is running here"),
        (("restore", "{notes}"), "is not an intact backup (file is not a database)"),
        (("restore", "{folder}/missing"), "cannot be read (No such file or directory)"),
        (("restore", str(GOLDEN)), "no cluster a is running here"),
    ],
)
def test_a_wrong_path_gets_one_line_and_destroys_nothing(operator, tmp_path, words, error) -> None:
    notes = tmp_path / "notes.txt"
    notes.write_text("my notes\n" * 20)
    words = [word.format(notes=notes, folder=tmp_path) for word in words]
    assert error in operator.is_refused_at_once(*words)
    assert (notes.read_text(), [*tmp_path.iterdir()]) == ("my notes\n" * 20, [notes])


def test_a_backup_does_not_replace_the_file_of_a_stopped_worker(operator, tmp_path: Path) -> None:
    path = shutil.copy(GOLDEN, tmp_path / "b.w0.sqlite")
    assert "it is the file of a worker" in operator.is_refused_at_once("backup", str(path))
