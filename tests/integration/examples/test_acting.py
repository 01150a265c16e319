"""Runs the handlers of docs/acting.md and of the README against a real service."""

import contextlib
import json
import shutil
import sqlite3
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from presence_actors import Knobs
from presence_actors.backend import Backend
from presence_actors.embedded import Server
from tests.integration.examples.reader import code_blocks
from tests.integration.examples.test_readme import block_with
from tests.integration.node.conftest import js_package, node  # noqa: F401  # fixtures
from tests.integration.polling import until
from tests.project_files import ROOT, text_of

TYPESCRIPT, TABLES, PYTHON, SEEMS_GONE = code_blocks("docs/acting.md")
DESK = ROOT / "examples/desk"
KEYS = {"TOKEN_KEY": "t" * 32, "WEBHOOK_KEY": "w" * 32}
#: Gives the route each line of its input as a request, and prints the status as Next.js would send.
_MAIN = """
import { createInterface } from "node:readline"
import { POST } from "./route"
for await (const line of createInterface({ input: process.stdin })) {
  const request = new Request("http://127.0.0.1/", { method: "POST", ...JSON.parse(line) })
  console.log(await POST(request).then(({ status }) => String(status), () => "500"))
}
"""


class PythonApp:
    def __init__(self):
        self._names = {}
        exec(PYTHON, self._names)  # noqa: S102
        self._run(f"{TABLES}\nINSERT INTO tickets VALUES ('101', NULL)", script=True)

    def _run(self, sql, *values, script=False):
        with contextlib.closing(sqlite3.connect("desk.db")) as database, database:
            cursor = database.executescript(sql) if script else database.execute(sql, values)
            return cursor.fetchall()

    def handle(self, headers, body):
        try:
            return self._names["on_webhook"](headers, body)
        except sqlite3.Error:
            return 500

    def holder(self):
        return self._run("SELECT agent FROM tickets")[0][0]

    def give(self, agent):
        self._run("UPDATE tickets SET agent = ?", agent)

    @contextlib.contextmanager
    def failing_to_act(self):
        self._run("ALTER TABLE tickets RENAME TO lost")
        yield
        self._run("ALTER TABLE lost RENAME TO tickets")


class TypeScriptApp:
    """A route, with the desk's own modules around it."""

    def __init__(self, route, folder, stack):
        shutil.copytree(DESK / "lib", folder / "lib")
        (folder / "route.ts").write_text(route.replace('"@/', '"./'))
        (folder / "main.ts").write_text(_MAIN)
        (folder / "node_modules").mkdir()
        (folder / "node_modules/presence-actors").symlink_to(ROOT / "js")
        bundle = [ROOT / "tests/node/node_modules/.bin/rolldown", "main.ts", "--platform=node"]
        subprocess.run(
            [*bundle, "--external=presence-actors/server", "--file=main.mjs"], check=True
        )
        self._file = folder / "desk.json"
        self._file.write_text('{"agents": {}, "tickets": [{"agent": null, "moves": []}]}')
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = ["node", "main.mjs"]
        self._process = stack.enter_context(subprocess.Popen(command, **pipes))

    def handle(self, headers, body):
        request = json.dumps({"headers": headers, "body": body.decode()})
        print(request, file=self._process.stdin, flush=True)
        return int(self._process.stdout.readline())

    def holder(self):
        return json.loads(self._file.read_text())["tickets"][0]["agent"]

    def _change(self, **fields):
        desk = json.loads(self._file.read_text())
        desk["tickets"][0] |= fields
        self._file.with_suffix(".test").write_text(json.dumps(desk))
        self._file.with_suffix(".test").replace(self._file)

    def give(self, agent):
        self._change(agent=agent)

    @contextlib.contextmanager
    def failing_to_act(self):
        self._change(moves=None)
        yield
        self._change(moves=[])


class Route(HTTPServer):
    """Passes the service's webhooks to an app, and keeps each with the status of its answer."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Passing)
        self.app, self.requests, self._seen = None, [], 0

    def until(self, user, status, *, certain=True, answer=200):
        """Wait for such a webhook, after the one that was last waited for."""
        wanted = {"user": user, "status": status, "certain": certain}.items()

        def position():
            for index, (_, body, answered) in enumerate(self.requests[self._seen :], self._seen):
                if answered == answer and json.loads(body)["data"].items() >= wanted:
                    return index + 1
            return None

        self._seen = until(position, within_s=10, what=f"{wanted} is answered with {answer}")


class _Passing(BaseHTTPRequestHandler):
    def do_POST(self):
        headers, body = dict(self.headers), self.rfile.read(int(self.headers["content-length"]))
        status = self.server.app.handle(headers, body)
        self.server.requests.append((headers, body, status))
        self.send_response_only(status)
        self.end_headers()


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def route(stack):
    route = stack.enter_context(Route())
    threading.Thread(target=route.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(route.shutdown)
    return route


@pytest.fixture
def server(route, tmp_path, monkeypatch):
    with Server(
        nodes=2,
        webhook=f"http://127.0.0.1:{route.server_port}/",
        knobs=Knobs(webhook_debounce_ms=100),
        **{name.lower(): key.encode() for name, key in KEYS.items()},
    ) as server:
        monkeypatch.chdir(tmp_path)
        for name, value in (KEYS | {"GATEWAYS": server.url}).items():
            monkeypatch.setenv(name, value)
        yield server


def a_shift(server, route, app, *, refusal=401):
    route.app = app
    alice = server.connect("alice").open()
    route.until("alice", "online")
    bob = server.connect("bob").open()
    route.until("bob", "online")
    app.give("alice")

    # A leave during a cut counts only after the heal.
    server.cut()
    until(lambda: not server.backend.statuses(["x"])["x"].certain, within_s=5, what="a mark")
    alice.close()
    route.until("alice", "offline", certain=False)
    assert app.holder() == "alice"
    server.heal()
    route.until("alice", "offline")
    assert app.holder() == "bob"

    # She returns. Repeated, overtaken and altered webhooks take nothing from her.
    alice = server.connect("alice").open()
    route.until("alice", "online")
    app.give("alice")
    for headers, body, _ in route.requests[::-1]:
        assert app.handle(headers, body) == 200
        assert app.handle(headers, body.replace(b'"number":', b'"number":9')) == refusal
    assert app.holder() == "alice"

    # Hiding is leaving. An attempt that fails halfway leaves all to the next.
    with app.failing_to_act():
        alice.set_intent("invisible")
        route.until("alice", "offline", answer=500)
    route.until("alice", "offline")
    assert app.holder() == "bob"

    bob.close()
    route.until("bob", "offline")
    assert app.holder() is None


def test_the_page_shows_the_route_of_the_desk():
    """The desk's build checks its types."""
    assert text_of(DESK / "app/api/presence/route.ts") == TYPESCRIPT


@pytest.mark.sockets
@pytest.mark.slow
def test_the_python_handler_acts_once_and_only_when_certain(server, route):
    a_shift(server, route, PythonApp())


@pytest.mark.sockets
@pytest.mark.long
@pytest.mark.usefixtures("js_package", "node")
def test_the_typescript_handler_acts_once_and_only_when_certain(server, route, tmp_path, stack):
    a_shift(server, route, TypeScriptApp(TYPESCRIPT, tmp_path, stack))


@pytest.mark.sockets
@pytest.mark.long
@pytest.mark.usefixtures("js_package", "node")
def test_the_handler_of_the_readme_acts_once_and_only_when_certain(server, route, tmp_path, stack):
    """It leaves out the imports, and lets a refused webhook raise."""
    imports = TYPESCRIPT.partition("export")[0]
    handler = block_with("verifyWebhook")
    a_shift(server, route, TypeScriptApp(imports + handler, tmp_path, stack), refusal=500)


@pytest.mark.sockets
@pytest.mark.long
@pytest.mark.presence_server(nodes=2)
def test_asking_both_sides_of_a_cut_tells_who_has_left_from_who_has_moved(presence_server):
    server, names = presence_server, {}
    exec(SEEMS_GONE, names)  # noqa: S102
    with contextlib.ExitStack() as stack:
        sides = [stack.enter_context(Backend(url, key=server.token_key)) for url in server.urls]
        clients = {user: server.connect(user, node=1).open() for user in ("stays", "moves", "goes")}
        for user in clients:
            server.wait_for(user, "online")
        server.cut()
        server.wait_for("stays", "unreachable")
        clients["moves"].close()
        server.connect("moves", node=0).open()
        server.wait_for("moves", "online")
        clients["goes"].close()
        until(lambda: names["seems_gone"]("goes", sides), within_s=5, what="she seems gone")
        assert [user for user in clients if names["seems_gone"](user, sides)] == ["goes"]
