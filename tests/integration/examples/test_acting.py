"""Runs the handlers of docs/acting.md and of the README against a real service."""

import contextlib
import json
import shutil
import sqlite3
import subprocess
import threading
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from presence_actors import Knobs
from presence_actors.backend import Backend
from presence_actors.core.replica.webhooks import trigger_orders
from presence_actors.embedded import Server
from tests.integration.examples.reader import code_blocks
from tests.integration.examples.test_readme import block_with
from tests.integration.node.conftest import js_package, node  # noqa: F401  # fixtures
from tests.integration.polling import until
from tests.project_files import ROOT, text_of

PYTHON, PY_STATUSES, SEEMS_GONE = code_blocks("docs/acting.md")
DESK = ROOT / "examples/desk"
KEYS = {"TOKEN_KEY": "t" * 32, "WEBHOOK_KEY": "w" * 32}
#: Takes each line as a call for a lock or as a request, and prints the status as Next.js would.
_MAIN = """
import { createInterface } from "node:readline"
import * as locks from "./lib/locks"
import { POST } from "./route"
const run = (given) => Array.isArray(given)
  ? locks[given[0]](...given.slice(1)).then(() => new Response())
  : POST(new Request("http://127.0.0.1/", { method: "POST", ...given }))
for await (const line of createInterface({ input: process.stdin })) {
  console.log(await run(JSON.parse(line)).then(({ status }) => String(status), () => "500"))
}
"""


class PythonApp:
    def __init__(self):
        self._names = {}
        exec(PYTHON + PY_STATUSES, self._names)  # noqa: S102
        tables = "{TABLE}; {TABLES}; INSERT INTO tickets VALUES ('101', NULL)"
        self._run(tables.format_map(self._names), script=True)
        self.lock = self._names["lock"]

    def give_back(self, ticket, agent):
        self._names["give_back"](ticket, agent)

    def close(self):
        self._names["presence"].close()

    def locks(self):
        return dict(self._run("SELECT ticket, agent FROM locks"))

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
    """The desk's route, with its modules around it."""

    def __init__(self, folder, stack):
        shutil.copytree(DESK / "lib", folder / "lib")
        route = text_of(DESK / "app/api/presence/route.ts")
        route = route.replace('"@/', '"./').replace('"next/server"', '"./next"')
        (folder / "route.ts").write_text(route)
        (folder / "next.ts").write_text("export const after = setImmediate")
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
        self._turn = threading.Lock()
        self._process = stack.enter_context(subprocess.Popen(command, **pipes))

    def _ask(self, line):
        with self._turn:
            print(json.dumps(line), file=self._process.stdin, flush=True)
            return int(self._process.stdout.readline())

    def handle(self, headers, body):
        return self._ask({"headers": headers, "body": body.decode()})

    def lock(self, ticket, agent):
        assert self._ask(["lock", ticket, agent]) == 200

    def give_back(self, ticket, agent):
        assert self._ask(["giveBack", ticket, agent]) == 200

    def locks(self):
        locks = json.loads(self._file.read_text())["locks"]
        return {ticket: one["agent"] for ticket, one in locks.items()}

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


class ReadmeApp:
    """It leaves out the imports and the table."""

    def __init__(self, presence, stack):
        self._db = sqlite3.connect(":memory:", check_same_thread=False)
        stack.callback(self._db.close)
        self._db.execute("CREATE TABLE seats (id, room UNIQUE ON CONFLICT IGNORE, user)")
        self._names = {"presence": presence, "db": self._db, "uuid4": uuid.uuid4}
        exec(block_with("when_gone"), self._names)  # noqa: S102

    def handle(self, headers, body):
        self._names["on_webhook"](headers, body)
        return 200

    def lock(self, ticket, agent):
        self._names["take_seat"](agent, f"ticket:{ticket}")

    def locks(self):
        seats = self._db.execute("SELECT room, user FROM seats")
        return {room.removeprefix("ticket:"): user for room, user in seats}


class Route(HTTPServer):
    """Passes the service's webhooks to an app, and keeps each with the status of its answer."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Passing)
        self.app, self.requests, self._seen = None, [], 0

    def until(self, user, status, *, certain=True, answer=200, namespace="default"):
        """Wait for such a webhook, after the one that was last waited for."""
        wanted = {"namespace": namespace, "user": user, "status": status, "certain": certain}

        def position():
            for index, (_, body, answered) in enumerate(self.requests[self._seen :], self._seen):
                if answered == answer and json.loads(body)["data"].items() >= wanted.items():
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


@pytest.fixture
def app(request, server, route, tmp_path, stack):
    if request.param == "typescript":
        for needed in ("js_package", "node"):
            request.getfixturevalue(needed)
        route.app = TypeScriptApp(tmp_path, stack)
    elif request.param == "python":
        route.app = stack.enter_context(contextlib.closing(PythonApp()))
    else:
        route.app = ReadmeApp(server.backend, stack)
    return route.app


@pytest.fixture
def staging(server):
    with Backend(server.urls, key=server.token_key, namespace="staging") as staging:
        yield staging


def each_app(*names):
    tiers = {name: pytest.mark.long if name == "typescript" else pytest.mark.slow for name in names}
    apps = [pytest.param(name, marks=[pytest.mark.sockets, tier]) for name, tier in tiers.items()]
    return pytest.mark.parametrize("app", apps, indirect=True)


def trigger_of(server, user):
    def found():
        return list(server.backend.triggers(user=user, room="ticket:101")) or None

    (trigger,) = until(found, within_s=5, what=f"{user} has a trigger")
    return trigger.id


@each_app("python", "typescript", "readme")
@pytest.mark.filterwarnings("ignore:read_webhook has skipped")
def test_a_lock_is_released_only_by_its_own_trigger(server, route, app, staging):
    for agent in ("alice", "bob"):
        app.lock("101", agent)
    first = trigger_of(server, "alice")

    # Neither a trigger that has outlived its lock releases it, nor another tenant's with its id.
    server.backend.when_gone("uncancelled", user="bob", room="ticket:101")
    server.fire("uncancelled")
    staging.when_gone(first, user="alice", room="ticket:101")
    server.fire(first, namespace="staging")
    assert app.locks() == {"101": "alice"}
    server.fire(first)
    assert app.locks() == {}

    # She returns, and all webhooks come again.
    app.lock("101", "alice")
    assert [app.handle(headers, body) for headers, body, _ in route.requests] == [200] * 3
    assert app.locks() == {"101": "alice"}


@each_app("python", "typescript", "readme")
def test_refused_locks_do_not_use_up_the_triggers_of_a_colleague(server, app, monkeypatch):
    monkeypatch.setattr(trigger_orders, "TRIGGERS_PER_TARGET_MAX", 2)
    for agent in ("alice", "bob", "bob", "bob"):
        app.lock("101", agent)
    server.fire(trigger_of(server, "alice"))
    app.lock("101", "bob")
    assert app.locks() == {"101": "bob"}


@each_app("python", "typescript")
def test_locks_that_are_given_back_do_not_use_up_her_triggers(app, monkeypatch):
    monkeypatch.setattr(trigger_orders, "TRIGGERS_PER_TARGET_MAX", 2)
    for _ in range(3):
        app.lock("101", "alice")
        app.give_back("101", "bob")
        assert app.locks() == {"101": "alice"}
        app.give_back("101", "alice")
        assert app.locks() == {}


@each_app("typescript")
def test_the_route_answers_before_its_message_has_failed(capfd, server, route, app):
    server.backend.when_gone("seat", user="alice")
    server.fire("seat")
    server.kill_gateway(0)  # The only one that the app knows.
    ((headers, body, _),) = route.requests
    assert app.handle(headers, body) == 200
    assert "Unavailable" not in capfd.readouterr().err  # The kit is still trying.


@each_app("python", "typescript")
@pytest.mark.filterwarnings("ignore:read_webhook has skipped")
def test_a_namesake_in_another_namespace_takes_no_ticket(server, route, app, staging):
    with server.connect("ann"):
        route.until("ann", "online")
        app.give("ann")
        staging.publish("ann", "laptop")
        route.until("ann", "online", namespace="staging")
        staging.withdraw("ann", "laptop")
        route.until("ann", "offline", namespace="staging")
        assert app.holder() == "ann"


@each_app("python", "typescript")
def test_the_status_handler_acts_once_and_only_when_certain(server, route, app):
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
        assert app.handle(headers, body.replace(b'"number":', b'"number":9')) == 401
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
