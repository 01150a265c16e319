"""Both clients and both kits, at a `presence serve` whose disk is full."""

import contextlib
import secrets
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import psutil
import pytest

from presence_actors.backend import Backend
from presence_actors.errors import Unavailable
from tests.integration.arguments.runners import JavaScript, Python
from tests.integration.node.conftest import js_package  # noqa: F401
from tests.integration.polling import until
from tests.integration.serving import serving

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

KEY = secrets.token_hex(32)
PYTHON_NAMES = {
    "Client.setIntent": "PresenceClient.set_intent",
    "Backend.setIntent": "Backend.set_intent",
    "Backend.cancelWhenGone": "Backend.cancel_when_gone",
}


@pytest.fixture(params=[Python, pytest.param(JavaScript, marks=pytest.mark.node)])
def runner(request):
    if request.param is JavaScript:
        request.getfixturevalue("js_package")
    with contextlib.closing(request.param()) as made:
        yield made


@pytest.fixture
def start(tmp_path):
    """Return a function that serves the same folder each time. Its app never answers."""
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(KEY)
    (tmp_path / "hook").touch(0o600)
    (tmp_path / "hook").write_text(secrets.token_hex(32))
    with socket.socket() as app:
        app.bind(("127.0.0.1", 0))
        flags = ["--data=data", "--no-wait", "--jwt-key-file=key", "--webhook-key-file=hook"]
        flags.append(f"--webhook=http://127.0.0.1:{app.getsockname()[1]}")
        yield lambda *more: serving(*flags, *more, folder=tmp_path)


def _call(runner, name, **given):
    return runner.call(PYTHON_NAMES[name] if isinstance(runner, Python) else name, given)


def _prepare(runner, part, served):
    kit = Backend(served.http_url, key=KEY)
    token = kit.token("ann", join=["c"], users=["bob"])
    values = {"$url": served.url, "$key": KEY, "$hook_key": KEY, "$namespace": "default"}
    runner.prepare(part, values | {"$token": token})
    return kit


@contextlib.contextmanager
def _full_disk(served):
    server = psutil.Process(served.process.pid)
    room = server.rlimit(psutil.RLIMIT_FSIZE)
    server.rlimit(psutil.RLIMIT_FSIZE, (0, room[1]))
    yield
    if served.process.poll() is None:
        server.rlimit(psutil.RLIMIT_FSIZE, room)


def test_a_restart_does_not_show_her_whose_invisible_was_not_saved(runner, start):
    with start() as served:
        _prepare(runner, "client", served)
        with _full_disk(served):
            assert "not saved" in _call(runner, "Client.setIntent", status="invisible")["error"]
            served.process.kill()
            served.process.wait()

    def is_hidden():
        assert not kit.room("c").entries
        assert not kit.statuses(["ann"])["ann"].devices
        return kit.intent("ann").status == "invisible"

    with start(f"--port={urlsplit(served.url).port}") as served, _full_disk(served):
        kit = Backend(served.http_url, key=KEY)
        until(is_hidden, within_s=30, what="her client has restated it")
        assert is_hidden()
        runner.finish()


def test_a_kit_says_that_a_command_is_not_saved(runner, start):
    with start() as served, _full_disk(served):
        kit = _prepare(runner, "kit", served)
        error = _call(runner, "Backend.setIntent", user="ann", status="invisible")["error"]
        assert "not saved: every disk for it is full or failing. It is in force" in error
        assert kit.intent("ann").status == "invisible"


def test_the_repeats_of_an_unsaved_command_undo_nothing_and_keep_its_result(runner, start):
    with start() as served, ThreadPoolExecutor(1) as pool:
        kit, hasty = _prepare(runner, "kit", served), Backend(served.url, key=KEY, timeout_s=0.5)
        with _full_disk(served):
            shown = pool.submit(_call, runner, "Backend.setIntent", user="ann", status="away")
            until(lambda: kit.intent("ann").status == "away", within_s=5, what="it is in force")
            time.sleep(0.01)  # A later millisecond.
            with pytest.raises(Unavailable):
                hasty.set_intent("ann", "dnd")
            assert (kit.intent("ann").status, shown.done()) == ("dnd", False)
        assert shown.result() == {"result": None}
        assert kit.intent("ann").status == "dnd"

        kit.when_gone("seat", user="ann", after_s=3_600)
        with _full_disk(served):
            ended = pool.submit(_call, runner, "Backend.cancelWhenGone", id="seat", user="ann")
            time.sleep(1.5)
            assert not ended.done()
        assert ended.result() == {"result": True}
