"""examples/sql_table.py on a real PostgreSQL, behind a relay that repeats and reorders webhooks."""

import asyncio
import contextlib
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import aiohttp
import msgspec
import pytest
from aiohttp import web

from presence_actors import connect
from presence_actors.backend import AsyncBackend
from presence_actors.config import ClusterConfig
from presence_actors.lab.clusters import running_cluster
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.ray.conftest import SHORT_KNOBS, wait_until_healthy
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.long]

KEY = "k" * 32
USERS = [f"user,{n}😀" for n in range(12)]
REMEDY = 'pip install fastapi uvicorn "psycopg[binary]"'


@contextlib.contextmanager
def process(command, **options):
    with subprocess.Popen(command, **options) as running:
        try:
            yield
        finally:
            running.terminate()


@pytest.fixture
def database():
    """Yield a connection to a new server, which listens only on a socket in its folder."""
    *_, psycopg = (
        pytest.importorskip(name, reason=f"needs {name}: {REMEDY}")
        for name in ("fastapi", "uvicorn", "psycopg")
    )
    debian = map(str, Path("/usr/lib/postgresql").glob("*/bin"))
    initdb = shutil.which("initdb", path=os.pathsep.join([os.environ["PATH"], *debian]))
    if initdb is None:
        pytest.skip("needs PostgreSQL: initdb is not on the PATH")
    with tempfile.TemporaryDirectory() as folder:
        # PostgreSQL does not run as root.
        options = {"cwd": folder, "user": "nobody" if os.geteuid() == 0 else None}
        if options["user"]:
            shutil.chown(folder, options["user"])
        subprocess.run(
            [initdb, "-D", "data", "-U", "app", "-E", "UTF8", "-A", "trust", "-N"],
            check=True,
            **options,
        )
        postgres = Path(initdb).with_name("postgres")

        def connected():
            with contextlib.suppress(psycopg.OperationalError):
                return psycopg.connect(host=folder, user="app", dbname="postgres", autocommit=True)

        with (
            process([postgres, "-D", "data", "-k", folder, "-h", ""], **options),
            until(connected, within_s=10, what="PostgreSQL has started") as connection,
        ):
            yield connection


class Relay:
    """Accepts each webhook, and passes all so far on to the app again, in a random order."""

    def __init__(self, http, app_url):
        self._http, self._app_url, self._rng = http, app_url, random.Random(0)
        self.requests, self.loses = [], False

    async def take(self, request):
        headers = {name: value for name, value in request.headers.items() if "webhook" in name}
        if not self.loses:
            self.requests.append((headers, await request.read()))
        return web.Response()

    async def post(self, headers, body):
        async with self._http.post(self._app_url, headers=headers, data=body) as response:
            return response.status

    async def replay(self):
        shuffled = self._rng.sample(self.requests, len(self.requests))
        for start in range(0, len(shuffled), 8):
            posts = (self.post(*request) for request in shuffled[start : start + 8])
            assert set(await asyncio.gather(*posts)) == {204}


def test_the_table_equals_the_service_through_repeats_reordering_and_a_killed_node(
    database, tmp_path
):
    app_port = first_of_free_ports(4)
    config = ClusterConfig(
        port=app_port + 2,
        metrics_port=0,
        shards=4,
        webhook=f"http://127.0.0.1:{app_port + 1}/",
        knobs=msgspec.structs.replace(SHORT_KNOBS, webhook_debounce_ms=200),
    )
    keys = {"token_key": KEY.encode(), "webhook_key": [b"n" * 32, KEY.encode()]}
    with running_cluster(config, tmp_path, **keys) as cluster:
        environment = {
            **os.environ,
            "DATABASE_URL": database.info.dsn,
            "PRESENCE_URL": " ".join(cluster.gateway_urls),
            "TOKEN_KEY": KEY,
            "HOOK_KEY": KEY,
        }

        def repair():
            command = [sys.executable, ROOT / "examples/sql_table.py"]
            return subprocess.check_output(command, env=environment, text=True, timeout=60)

        assert repair() == "repaired 0 rows\n"
        serve = ["uvicorn", "sql_table:app", "--port", str(app_port), "--no-access-log"]
        with process([sys.executable, "-m", *serve], env=environment, cwd=ROOT / "examples"):
            asyncio.run(story(cluster, database, app_port, repair))


async def story(cluster, database, app_port, repair):
    backend, urls = AsyncBackend(cluster.gateway_urls, key=KEY), cluster.gateway_urls
    clients = {
        user: connect(urls[n % 2 :] + urls[: n % 2], backend.token(user))
        for n, user in enumerate(USERS)
    }
    truth = dict.fromkeys(USERS, "online")

    def table():
        return dict(database.execute("SELECT user_id, status FROM presence").fetchall())

    async def settle(*, in_table=True):
        async with asyncio.timeout(90):
            while True:
                with contextlib.suppress(aiohttp.ClientConnectorError):  # The app is starting.
                    await relay.replay()
                statuses = (await backend.statuses(USERS)).items()
                service = {user: one.status for user, one in statuses if one.certain}
                if service == truth and (table() == truth or not in_table):
                    return
                await asyncio.sleep(0.2)

    async def change(users, status):
        for user in users:
            client, truth[user] = clients[user], status
            await (client.close() if status == "offline" else client.set_intent(status))

    async with aiohttp.ClientSession() as http, contextlib.AsyncExitStack() as stack:
        relay = Relay(http, f"http://127.0.0.1:{app_port}/presence")
        runner = web.ServerRunner(web.Server(relay.take))
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", app_port + 1).start()
        for client in clients.values():
            await stack.enter_async_context(client)
        await settle()
        await change(USERS[:8], "away")
        await settle()
        await change(USERS[:4], "dnd")
        await asyncio.to_thread(cluster.kill_worker, 0, hard=True)
        await clients[USERS[10]].abandon()
        truth[USERS[10]] = "offline"
        await change(USERS[4:6], "dnd")
        await asyncio.to_thread(wait_until_healthy, cluster)
        await change(USERS[6:8], "offline")
        await settle()
        for _ in range(3):
            await relay.replay()
            assert table() == truth
        headers, body = relay.requests[0]
        assert await relay.post(headers, body.replace(b"online", b"away")) == 401

        relay.loses = True
        await change(USERS[:1], "offline")
        await change(USERS[1:2], "away")
        await settle(in_table=False)
        assert await asyncio.to_thread(repair) == "repaired 2 rows\n"
        await relay.replay()
        assert table() == truth
