"""The TypeScript kit on Bun, Deno and Cloudflare's workerd, and the manual's test under Jest."""

import contextlib
import http.client
import http.server
import json
import os
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.embedded.test_fixture import documented, run
from tests.integration.node.conftest import JS_FOLDER
from tests.integration.node.stock_client import FOLDER
from tests.integration.node.test_js_package import _run
from tests.kit_cases import CASES, case_of, judge_all
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.node, pytest.mark.sockets, pytest.mark.long]

_MODULES = ROOT / "tests/runtimes/node_modules"
_PROGRAMS = {"bun": ["--no-install"], "deno": ["run", "--no-lock", "--allow-net=127.0.0.1"]}
_WORKERD_CONFIG = """
using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [
    (name = "app", worker = (
      modules = [(name = "worker.js", esModule = embed "worker.js")],
      compatibilityDate = "2024-11-11",
    )),
    (name = "internet", network = (allow = ["local"])),
  ],
  sockets = [(name = "http", service = "app")],
);
"""


@pytest.fixture(scope="module", autouse=True)
def _installed(js_package, node):
    if not _MODULES.exists():
        stop = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        stop("needs the packages in tests/runtimes/package-lock.json: make test-runtimes")


@pytest.fixture
def workerd(tmp_path):
    """Yield a function that runs a job of `jobs.mjs`, each time in a request to the same worker."""
    source, bundle = JS_FOLDER / "test/runtimes/worker.mjs", tmp_path / "worker.js"
    # The conditions of Cloudflare's own bundler.
    resolve = {"conditionNames": ["workerd", "worker", "browser", "import"]}
    options = {"input": str(source), "resolve": resolve, "output": {"file": str(bundle)}}
    (tmp_path / "rolldown.config.mjs").write_text(f"export default {json.dumps(options)}")
    _run(FOLDER / "node_modules/.bin/rolldown", "-c", "rolldown.config.mjs", folder=tmp_path)
    (config := tmp_path / "config.capnp").write_text(_WORKERD_CONFIG)

    def ask(*job):
        connection = http.client.HTTPConnection(*listener.getsockname(), timeout=60)
        with contextlib.closing(connection):
            connection.request("POST", "/", json.dumps(job))
            answer = connection.getresponse()
            return json.load(answer) if answer.status == 200 else answer.status

    with socket.create_server(("127.0.0.1", 0), backlog=256) as listener:
        fd = listener.fileno()
        command = [_MODULES / ".bin/workerd", "serve", config, f"--socket-fd=http={fd}"]
        with subprocess.Popen(command, pass_fds=[fd]) as process:
            yield ask
            process.kill()


def _job(runtime, request, *job):
    if runtime == "workerd":
        return request.getfixturevalue("workerd")(*job)
    program = JS_FOLDER / "test/runtimes/program.mjs"
    command = [_MODULES / ".bin" / runtime, *_PROGRAMS[runtime], program]
    environment = os.environ | {"DO_NOT_TRACK": "1", "DENO_NO_UPDATE_CHECK": "1"}
    return json.loads(
        subprocess.check_output(command, input=json.dumps(job), text=True, env=environment)
    )


class _Gateway(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.paths.append(self.path)
        if self.server.answers:
            time.sleep(0.3)  # So that the calls of a burst overlap.
            with contextlib.suppress(ConnectionError):
                self.wfile.write(b'HTTP/1.0 200 OK\r\n\r\n{"hidden_from": []}')

    def do_POST(self):
        self.do_GET()


class _Gateways(http.server.ThreadingHTTPServer):
    request_queue_size = 256


@contextlib.contextmanager
def _gateway(*, answers=True):
    """Yield the URL of a stand-in for a gateway, and the paths that it is asked for."""
    with _Gateways(("127.0.0.1", 0), _Gateway) as server:
        server.paths, server.answers = [], answers
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", server.paths
        finally:
            server.shutdown()


@pytest.fixture
def down():
    """Yield the URL of a port that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.parametrize("runtime", [*_PROGRAMS, "workerd"])
def test_the_kit_does_what_the_table_says(runtime, request):
    cases = list(map(case_of, CASES))
    judge_all(cases, _job(runtime, request, "cases", cases))


@pytest.mark.parametrize("runtime", _PROGRAMS)
def test_a_message_moves_on_from_a_gateway_that_is_down(runtime, request, down):
    with _gateway() as (url, paths):
        assert _job(runtime, request, "sendTwice", [down, url]) == ["sent", "sent"]
    assert len(paths) == 2


@pytest.mark.parametrize("runtime", [*_PROGRAMS, "workerd"])
def test_a_message_that_may_have_arrived_is_not_repeated(runtime, request):
    with _gateway(answers=False) as (dropping, dropped), _gateway() as (url, paths):
        first, second = _job(runtime, request, "sendTwice", [dropping, url])
    assert "may have been sent" in first
    assert (second, len(dropped), len(paths)) == ("sent", 1, 1)


def test_on_workerd_a_gateway_that_is_down_costs_one_message(workerd, down):
    """Its `fetch` has the same error for a refused connection as for a broken one."""
    with _gateway() as (url, _):
        first, second = workerd("sendTwice", [down, url])
    assert ("may have been sent" in first, second) == (True, "sent")


def test_on_workerd_all_requests_of_two_bursts_are_answered(workerd):
    with _gateway() as (url, _), ThreadPoolExecutor(100) as pool:
        for _ in range(2):
            assert list(pool.map(workerd, ["read"] * 100, [url] * 100)) == [[]] * 100


def test_on_workerd_the_calls_that_take_turns_in_concurrent_requests_are_answered(workerd):
    with _gateway() as (url, _), ThreadPoolExecutor(10) as pool:
        assert (
            list(pool.map(workerd, ["readAtOnce"] * 10, [url] * 10, [20] * 10)) == [[[]] * 20] * 10
        )


def test_on_workerd_calls_that_end_with_their_request_hold_up_no_later_one(workerd):
    with _gateway() as (url, _):
        assert workerd("sendWithoutWaiting", url, 70) == "begun"
        assert (workerd("read", url), workerd("send", url)) == ([], "sent")


def test_the_documented_test_passes_in_jest(tmp_path):
    (modules := tmp_path / "node_modules").mkdir()
    (modules / "presence-actors").symlink_to(JS_FOLDER)
    (modules / "jest").symlink_to(_MODULES / "jest")
    (tmp_path / "package.json").write_text("{}")
    (tmp_path / "app.test.mjs").write_text(documented("js").replace('"vitest"', '"@jest/globals"'))
    command = "node --experimental-vm-modules node_modules/jest/bin/jest.js"
    assert f"`{command}`" in text_of(ROOT / "docs/testing.md")
    assert "Tests:       1 passed, 1 total" in run(tmp_path, *command.split())
