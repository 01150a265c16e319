"""Runs the suites of an app, outside the checkout, with the fixture or with `presence serve`."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.node.conftest import JS_FOLDER, node  # noqa: F401  # a fixture
from tests.integration.node.stock_client import FOLDER
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


#: The fixture `app` that the page leaves to its reader.
_APP = """
import http.server, threading
import pytest

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        del self.server.locks[self.server.presence.read_webhook(self.headers, body).id]
        self.send_response_only(204)
        self.end_headers()

class App(http.server.HTTPServer):
    def lock(self, room, user):
        self.presence.when_gone("lock-1", user=user, room=room)
        self.locks = {"lock-1": user}

@pytest.fixture
def app():
    with App(("127.0.0.1", 0), Handler) as app:
        app.webhook_url = f"http://127.0.0.1:{app.server_port}/"
        threading.Thread(target=app.serve_forever, daemon=True).start()
        yield app
        app.shutdown()
"""


def documented(language):
    return "\n".join(re.findall(rf"(?s)```{language}\n(.*?)```", text_of(ROOT / "docs/testing.md")))


def run(folder, *command):
    """Return the output of a command, which must leave nothing of ours in its home."""
    (home := folder / "home").mkdir()
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {"PATH": path, "HOME": str(home), "NO_COLOR": "1"}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert not list(home.rglob("presence*"))
    return done.stdout + done.stderr


def run_pytest(folder, source, *flags):
    (folder / "test_app.py").write_text(source)
    return run(folder, sys.executable, "-m", "pytest", "-q", "-Werror", "--strict-markers", *flags)


def test_the_documented_tests_pass_in_parallel_without_ray(tmp_path):
    source = "import sys; sys.modules['ray'] = None\n" + _APP + documented("python")
    assert "\n3 passed in" in run_pytest(tmp_path, source, "-n2")


def test_a_suite_without_the_fixture_imports_nothing_of_the_service(tmp_path):
    source = """
import sys

def test_modules():
    assert not {"numpy", "aiohttp", "ray", "msgspec"} & sys.modules.keys()
    ours = {name for name in sys.modules if name.startswith("presence_actors.")}
    assert ours == {"presence_actors.pytest_plugin"}
"""
    assert "\n1 passed in" in run_pytest(tmp_path, source)


def test_a_broken_machine_fails_one_test_and_pytest_goes_on(tmp_path):
    source = """
import threading
import pytest

pytestmark = pytest.mark.presence_server(nodes=3, token_key=None)

@pytest.mark.parametrize("machine", ["gateway.GatewayMachine", "replica.worker.WorkerMachine"])
def test_broken(presence_server, monkeypatch, machine):
    calls = threading.Semaphore(0)

    def handle(*_):
        calls.release()
        raise KeyError("a bug")

    monkeypatch.setattr(f"presence_actors.core.{machine}.handle", handle)
    assert calls.acquire(timeout=20) and calls.acquire(timeout=20)

@pytest.mark.presence_server(nodes=2)
def test_next(presence_server):
    assert (len(presence_server.urls), presence_server.token("bob")) == (2, "dev:bob")
    assert presence_server.backend.absent(["bob"]) == ["bob"]
"""
    output = run_pytest(tmp_path, source)
    assert "\n2 failed, 1 passed in" in output
    assert "a bug has broken the presence server: KeyError('a bug')" in output


@pytest.mark.node
def test_the_documented_vitest_file_passes(tmp_path, node):  # noqa: F811  # as above
    (modules := tmp_path / "node_modules").mkdir()
    (modules / "presence-actors").symlink_to(JS_FOLDER)
    (modules / "vitest").symlink_to(FOLDER / "node_modules/vitest")
    (tmp_path / "app.test.mjs").write_text(documented("js"))
    output = run(tmp_path, "node", modules / "vitest" / "vitest.mjs", "run")
    assert "Tests  1 passed (1)" in output
    assert "Error" not in output
