"""Invisible players with permits of 8 s, of both clients, sit through restarts of the service."""

import contextlib
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from presence_actors import Leave
from presence_actors.backend import Backend
from presence_actors.client.blocking import connect
from tests.integration.free_ports import first_of_free_ports
from tests.integration.node.conftest import JS_FOLDER, TOKEN_KEY
from tests.integration.polling import until
from tests.integration.serving import serving

pytestmark = [pytest.mark.node, pytest.mark.sockets, pytest.mark.long, pytest.mark.timeout(600)]

TABLES, RESTARTS = 5, 6
PLAYERS = ["js-ann", "js-bea", "py-cat", "py-dot"]
PAGE = """
import { connect } from "./presence.js"
const [url, token, permits] = process.argv.slice(1)
const client = connect(url, { token })
client.join("table", {}, { permit: () => fetch(permits) })
"""


def play(folder: Path, seed: int) -> list[Leave]:
    draw, port = random.Random(seed), first_of_free_ports(1)
    url = f"ws://127.0.0.1:{port}"
    folder.mkdir()
    (folder / "key").touch(mode=0o600)
    (folder / "key").write_bytes(TOKEN_KEY)
    flags = f"--port={port} --times=quick --data=data --jwt-key-file=key --metrics-port=0".split()
    serve = partial(serving, *flags, folder=folder, PRESENCE_STATE_DIR=str(folder / "states"))

    def permit(user: str) -> str:
        time.sleep(0.3)
        return backend.permit(user, join=["table"], visible_in=["table"], ttl_s=8)

    class Permits(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + permit(self.path[1:]).encode())

    def is_full() -> bool:
        return table.view.quality == "complete" and [*table.who()] == PLAYERS

    with contextlib.ExitStack() as stack:
        running = stack.enter_context(contextlib.ExitStack())
        served = running.enter_context(serve())
        backend = stack.enter_context(Backend(url, key=TOKEN_KEY))
        app = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Permits))
        threading.Thread(target=app.serve_forever).start()
        stack.callback(app.shutdown)
        for user in PLAYERS:
            backend.set_intent(user, "invisible")
            token = backend.token(user, watch=["table"])
            if user.startswith("py"):
                client = stack.enter_context(connect(url, token))
                client.join("table", permit=partial(permit, user))
            else:
                route = f"http://127.0.0.1:{app.server_port}/{user}"
                command = ["node", "--input-type=module", "-e", PAGE, url, token, route]
                stack.callback(stack.enter_context(subprocess.Popen(command, cwd=JS_FOLDER)).kill)
            time.sleep(draw.uniform(1, 2))
        watcher = stack.enter_context(connect(url, backend.token("max", watch=["table"])))
        table = watcher.observe("table")
        until(is_full, within_s=20, what="all are seated")
        events = watcher.events()
        for _ in range(RESTARTS):
            time.sleep(draw.uniform(0, 8))
            served.process.send_signal(draw.choice([9, 15]))
            running.close()
            until(lambda: not is_full(), within_s=10, what="the table notices")
            time.sleep(draw.uniform(0, 3))
            served = running.enter_context(serve())
            until(is_full, within_s=60, what="all are seated again")
        watcher.close()
        return [one for one in events if isinstance(one, Leave)]


def test_the_table_hears_no_leave_in_30_restarts(js_package: None, tmp_path: Path) -> None:
    with ThreadPoolExecutor(TABLES) as threads:
        tables = threads.map(lambda seed: play(tmp_path / str(seed), seed), range(TABLES))
        assert [(one.entry.key, one.reason) for leaves in tables for one in leaves] == []
