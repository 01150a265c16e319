"""Apps of the last release work with this service, and apps of this release with its service."""

import base64
import contextlib
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from presence_actors.backend import Backend
from tests.integration.free_ports import first_of_free_ports
from tests.integration.node.conftest import JS_FOLDER, TOKEN_KEY, js_package  # noqa: F401
from tests.integration.serving import serving
from tests.packages import RELEASE, source_of
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long]

KEYS = [TOKEN_KEY.decode(), "whsec_" + base64.b64encode(TOKEN_KEY).decode()]
APP_S = 120


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    old = source_of(RELEASE, tmp_path_factory.mktemp("old"))
    (old / "js/node_modules").symlink_to(JS_FOLDER / "node_modules")
    return {"old": old, "new": ROOT}


@contextlib.contextmanager
def service(source, folder, *further):
    """Yield two nodes of a release, and the arguments with which an app finds them."""
    port = first_of_free_ports(1)
    flags = ["--nodes=2", "--log-level=warning", f"--webhook=http://127.0.0.1:{port}/"]
    for name, key in zip(("jwt", "webhook"), KEYS, strict=True):
        (folder / name).touch(0o600)
        (folder / name).write_text(key)
        flags.append(f"--{name}-key-file={folder / name}")
    with serving(*flags, *further, folder=source, PYTHONPATH=str(source)) as served:
        yield served, [*KEYS, str(port), *served.urls]


def run(command, source, served):
    """Run an app, pass its orders on to the service, and return its lines."""
    variables, lines = os.environ | {"PYTHONPATH": str(source)}, []
    with subprocess.Popen(
        command, cwd=source, env=variables, stdout=subprocess.PIPE, text=True
    ) as app:
        (limit := threading.Timer(APP_S, app.kill)).start()
        for line in map(str.strip, app.stdout):
            lines.append(line)
            assert line not in ("cut", "heal") or served.order(line) == "ok"
        limit.cancel()
    return lines


@pytest.mark.parametrize(("library", "release"), [("old", "new"), ("new", "old")])
def test_a_python_app_works_with_the_other_service(library, release, sources, tmp_path):
    program = Path(__file__).with_name("whole_app.py")
    with service(sources[release], tmp_path) as (served, arguments):
        lines = run([sys.executable, program, *arguments], sources[library], served)
    assert lines == ["cut", "heal", "ok"]


@pytest.mark.node
@pytest.mark.usefixtures("js_package")
@pytest.mark.parametrize(("library", "release"), [("old", "new"), ("new", "old")])
def test_a_javascript_client_works_with_the_other_service(library, release, sources, tmp_path):
    client = sources[library] / "js/presence.js"
    with service(sources[release], tmp_path) as (served, _):
        assert run(["node", "test/two-users.mjs", client, served.url], JS_FOLDER, served) == ["ok"]


@pytest.mark.node
@pytest.mark.usefixtures("js_package")
@pytest.mark.parametrize(("library", "release"), [("old", "new"), ("new", "old")])
def test_a_typescript_app_works_with_the_other_service(library, release, sources, tmp_path):
    command = ["node", "test/whole-app.mjs", sources[library] / "js"]
    with service(sources[release], tmp_path) as (served, arguments):
        lines = run([*command, *arguments], JS_FOLDER, served)
    assert lines == ["cut", "heal", "ok"]


@pytest.mark.node
@pytest.mark.usefixtures("js_package")
def test_the_compiler_names_the_step_for_a_handler_that_knows_two_kinds_of_webhook(tmp_path):
    (tmp_path / "route.mts").write_text(f"""
        import type {{ Backend, StatusChange }} from "{JS_FOLDER}/server.d.ts"
        declare const presence: Backend, request: Request, mirror: (change: StatusChange) => void
        const event = await presence.readWebhook(request)
        if (event.type !== "presence.gone") mirror(event)
    """)
    command = ["node", JS_FOLDER / "node_modules/typescript/bin/tsc", "--noEmit", "route.mts"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "see CHANGELOG.md#say-whose-webhooks-you-read" in done.stdout


def test_a_data_folder_goes_from_the_old_service_to_the_new_one_and_back(sources, tmp_path):
    blocked = []
    for number, release in enumerate(("old", "new", "old", "new")):
        with (
            service(sources[release], tmp_path, f"--data={tmp_path / 'data'}") as (served, _),
            Backend(served.urls, key=TOKEN_KEY) as backend,
        ):
            assert backend.blocked("ann") == blocked
            assert backend.intent("ann").text == (f"turn {number - 1}" if number else "")
            blocked.append(f"watcher {number}")
            backend.block("ann", blocked[-1], "lifted")
            backend.unblock("ann", "lifted", "never blocked")
            backend.set_intent("ann", "invisible")
            backend.update_intent("ann", text=f"turn {number}")
