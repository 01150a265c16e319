"""Triggers that the real code of earlier releases has stored are armed in this one."""

import contextlib
import subprocess
import sys
import time

import pytest

from presence_actors.backend import Backend
from presence_actors.client.blocking import connect
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.receiver import WebhookReceiver
from tests.integration.serving import serving
from tests.packages import RELEASE, RELEASE_0_3, RELEASE_0_4, source_of
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long]

KEY = b"thirty-two bytes that guard none"
#: Longer than the wait after a restart with the quick times, so that a new count would show.
AFTER_S = 45


class Machine:
    """One data folder, on which any release can serve."""

    def __init__(self, folder, app: WebhookReceiver) -> None:
        (folder / "key").touch(0o600)
        (folder / "key").write_bytes(KEY)
        self._app, self._folder = app, folder
        self._hook = [f"--webhook={app.url}", f"--webhook-key-file={folder / 'key'}"]

    def _environment(self, source) -> dict[str, str]:
        return {"PYTHONPATH": str(source), "PRESENCE_STATE_DIR": str(self._folder / "states")}

    @contextlib.contextmanager
    def serving(self, source, *flags, data="data"):
        flags = (*flags, f"--port={first_of_free_ports(1)}", f"--data={self._folder / data}")
        flags, environment = (*self._hook, *flags), self._environment(source)
        with (
            serving(*flags, folder=source, dev=source == ROOT, **environment) as served,
            Backend(served.urls) as backend,
        ):
            yield served.url, backend

    def run(self, source, *command) -> None:
        command = [sys.executable, "-m", "presence_actors.cli", *map(str, command)]
        subprocess.run(command, cwd=source, env=self._environment(source), check=True, timeout=60)

    def posted(self) -> dict[str, dict]:
        return {data["id"]: data for _, _, data in self._app.requests if "id" in data}


@pytest.fixture
def machine(tmp_path):
    with WebhookReceiver(KEY).in_thread() as app:
        yield Machine(tmp_path, app)


def visit(url: str, user: str) -> float:
    """Join the table and quit. Return a time just before the leave."""
    with connect(url, f"dev:{user}") as client:
        client.join("table")
        time.sleep(1)
        return time.time()


def test_a_restart_keeps_her_leave_and_a_spell_under_0_4_begins_the_count_anew(machine, tmp_path):
    old, quick = source_of(RELEASE_0_4, tmp_path), "--times=quick"
    with machine.serving(old, quick) as (url, backend):
        backend.when_gone("stored by 0.4.0", user="ann", room="table", after_s=AFTER_S)
    with machine.serving(ROOT, quick) as (url, backend):
        backend.when_gone("set here", user="bob", room="table", after_s=AFTER_S)
        visit(url, "bob")
        time.sleep(15)
    with machine.serving(old, quick) as (url, backend):
        back_at = visit(url, "bob")
        time.sleep(3)
    with machine.serving(ROOT, quick) as (url, backend):
        left_at = visit(url, "ann")
        time.sleep(20)
    with machine.serving(ROOT, quick):
        until(lambda: "set here" in machine.posted(), within_s=AFTER_S, what="bob's fires")
        assert time.time() >= back_at + AFTER_S
        until(lambda: len(machine.posted()) == 2, within_s=AFTER_S, what="ann's fires")
        assert AFTER_S <= time.time() - left_at < AFTER_S + 20
    anns, bobs = machine.posted()["stored by 0.4.0"], machine.posted()["set here"]
    assert (anns["reason"], bobs["reason"]) == ("left", None)
    assert abs(anns["left_at"] / 1_000 - left_at) < 1


def test_triggers_that_0_3_has_restored_are_armed_after_the_upgrade(machine, tmp_path):
    old, names = source_of(RELEASE_0_3, tmp_path), [f"seat-{index:02}" for index in range(24)]
    with machine.serving(ROOT) as (_, backend):
        for name in names:
            backend.when_gone(name, user=name, room=f"table-{name}", after_s=3_600)
        machine.run(ROOT, "backup", tmp_path / "backup")
    with machine.serving(old, data="restored"):
        machine.run(old, "restore", tmp_path / "backup")
    with machine.serving(ROOT, data="restored") as (_, backend):
        until(
            lambda: sorted(one.id for one in backend.triggers()) == names,
            within_s=5,
            what="all are armed",
        )


def test_0_5_keeps_the_trigger_of_a_forgotten_user_for_this_release_to_post(machine, tmp_path):
    old = source_of(RELEASE, tmp_path)
    with machine.serving(old) as (_, backend):
        backend.when_gone("seat", user="ann", room="table", after_s=3_600)
    with machine.serving(ROOT, "--webhook=http://127.0.0.1:1/") as (_, backend):
        assert backend.forget("ann").done
    with machine.serving(old) as (_, backend):
        backend.when_gone("another", user="bob", after_s=3_600)
    with machine.serving(ROOT):
        until(lambda: "seat" in machine.posted(), within_s=10, what="ann's fires")
    nobody = {"user": None, "room": None, "left_at": None}
    erased = {"id": "seat", "namespace": "default", "reason": "erased", **nobody}
    assert machine.posted() == {"seat": erased}


def test_0_5_keeps_a_trigger_for_an_arrival_and_never_takes_it_for_a_leave(machine, tmp_path):
    old, quick = source_of(RELEASE, tmp_path), "--times=quick"
    with machine.serving(ROOT, quick) as (_, backend):
        backend.when_back("at a device", user="ann")
        backend.when_back("at the table", user="ann", room="table")
    with machine.serving(old, quick) as (url, backend):
        backend.when_gone("gone", user="ann", room="table", after_s=5)
        visit(url, "ann")
        until(lambda: "gone" in machine.posted(), within_s=AFTER_S, what="the old release posts")
        assert [one.id for one in backend.triggers() if one.id != "gone"] == []
    assert [*machine.posted()] == ["gone"]
    with machine.serving(ROOT, quick) as (url, _), connect(url, "dev:ann") as client:
        client.join("table")
        until(lambda: len(machine.posted()) == 3, within_s=10, what="both fire")


def test_0_5_keeps_the_members_of_a_group(machine, tmp_path):
    old = source_of(RELEASE, tmp_path)
    with machine.serving(ROOT) as (_, backend):
        backend.set_group("team", {"ann": "Ann", "bob": ""})
        backend.update_group("team", remove=["bob"])
    with machine.serving(old, "--shards=3") as (url, _):
        visit(url, "ann")
    with machine.serving(ROOT) as (_, backend):
        assert backend.group_members("team") == {"ann": "Ann"}
