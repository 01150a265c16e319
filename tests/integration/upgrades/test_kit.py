"""The kit and the gateway of this release work with those of a checkout before 0.2.0."""

import contextlib
import os
import subprocess
import sys
import time
from datetime import timedelta
from types import SimpleNamespace

import pytest

from presence_actors import RemoteProtocolError, UsageError
from presence_actors.backend import Backend, RequestRefused
from presence_actors.client.blocking import connect
from presence_actors.embedded import Server
from tests.integration.free_ports import first_of_free_ports
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.long]

KEY = "thirty-two bytes that guard none"
CALLS = """
import datetime, os, sys, presence_actors.backend as kit
assert kit.__file__.startswith(os.getcwd())
backend = kit.Backend(sys.argv[1], key=sys.argv[2])
backend.publish("ann", "door", rooms={"x": {}})
backend.set_intent("ann", "dnd", text="busy")
assert next(one for one in backend.changes(users=["ann"]) if getattr(one, "text", "") == "busy")
assert [*backend.room("x").who()] == [one.user for one in backend.online()] == ["ann"]
backend.block("ann", "bob", "eve")
backend.unblock("ann", "bob")
assert backend.blocked("ann") == ["eve"]
backend.withdraw("ann", "door")
assert backend.absent(["ann"]) == ["ann"]
backend.kick("ann", revoke=True)
backend.revoke("ann", room="x")
backend.revoke_token("t", until=datetime.timedelta(1))
assert backend.forget("ann").done
"""
#: Reads a user that has a profile and activities.
READS = """
import os, sys, presence_actors.backend as kit
from presence_actors.client.blocking import connect
assert kit.__file__.startswith(os.getcwd())
backend = kit.Backend(sys.argv[1], key=sys.argv[2])
assert backend.absent(["cy"]) == [] and "cy" in backend.room("y").who()
for encoding in ("json", "msgpack"):
    with connect(sys.argv[1], backend.token("di"), encoding=encoding) as di:
        assert di.watch(["cy"]).statuses["cy"].status == "online" and "cy" in di.join("y").who()
"""


@pytest.fixture(scope="module")
def previous(tmp_path_factory):
    folder = tmp_path_factory.mktemp("previous")
    pack, unpack = ["git", "archive", "4975b3ee"], ["tar", "x"]
    subprocess.run(unpack, input=subprocess.check_output(pack, cwd=ROOT), cwd=folder, check=True)
    (folder / "key").touch(0o600)
    (folder / "key").write_text(KEY)
    return folder


def make_calls(source, url, calls=CALLS):
    subprocess.run([sys.executable, "-c", calls, url, KEY], cwd=source, check=True, timeout=60)


def test_the_previous_kit_works_with_this_gateway(previous):
    with Server(token_key=KEY) as server:
        make_calls(previous, server.url)
        server.connect("cy", device="web", status="away").open().set_activity("game", {})
        server.connect("cy", profile={"name": "Cy"}).open().join("y")
        assert server.wait_for("cy", "online", activities={"game": {}}).idle_devices == ["web"]
        make_calls(previous, server.url, READS)


def check_without_profiles_and_activities(url, backend):
    with pytest.raises(RequestRefused, match="release has this route"):
        backend.set_activity("cy", "call", {}, until=timedelta(1))
    with pytest.raises(RequestRefused, match="unknown field `profile`"):
        backend.publish("cy", "door", profile={"name": "Cy"})
    with connect(url, lambda: backend.token("cy", profile={"name": "Cy"})) as cy:
        with pytest.raises(RemoteProtocolError, match="release has no activities"):
            cy.set_activity("game", {})
        cy.refresh()
        cy.suspend()
        cy.resume()
        assert [entry.profile for entry in cy.join("y").who()["cy"]] == [{}]


@contextlib.contextmanager
def cluster_of(source, data):
    """Yield the URL of a cluster that runs this source."""
    variables = os.environ | {
        "PYTHONPATH": str(source),
        "PRESENCE_STATE_DIR": str(source / "states"),
    }

    def presence(words):
        command = [sys.executable, "-m", "presence_actors.cli", *words.split()]
        subprocess.run(command, cwd=source, env=variables, check=True)

    port = first_of_free_ports(1)
    try:
        presence(f"up --nodes 1 --port {port} --metrics-port 0 --jwt-key-file key --data {data}")
        yield f"ws://127.0.0.1:{port}"
    finally:
        presence("down")


def test_this_kit_and_its_records_work_with_the_previous_cluster(previous, tmp_path, monkeypatch):
    with Server(token_key=KEY, data=tmp_path) as server, monkeypatch.context() as patch:
        ahead = SimpleNamespace(time=lambda: time.time() + 5)
        patch.setattr("presence_actors.backend.calls.time", ahead)
        patch.setattr("presence_actors.signing.tokens.time", ahead)
        token = server.token("zoe")
        assert server.backend.forget("zoe").done
    with cluster_of(previous, tmp_path) as url, Backend(url, key=KEY) as backend:
        assert backend.forgotten("zoe") is not None
        make_calls(ROOT, url)
        backend.send("x", "notice")
        backend.set_privacy("bob", last_seen="nobody")
        assert backend.privacy("bob").last_seen == "nobody"
        for lacking in (backend.intent, backend.update_intent):
            with pytest.raises(RequestRefused, match="release has this route"):
                lacking("bob")
        check_without_profiles_and_activities(url, backend)
    # The marker still has the issuer's time.
    with (
        Server(token_key=KEY, data=tmp_path) as server,
        pytest.raises(UsageError, match="revoked"),
        connect(server.url, token),
    ):
        pass
