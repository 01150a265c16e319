"""Starts a service with the keys and settings of docs/production.md, without systemd or nginx."""

import shlex
import subprocess

import pytest

from presence_actors.backend import Backend
from tests.integration.machines.hosts import steps
from tests.integration.serving import serving

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


def test_the_service_of_the_page_takes_a_trigger(tmp_path):
    keys, settings = steps("docs/production.md", "3. Configure it")
    as_ourselves = [shlex.split(line)[-1] for line in keys.splitlines()]
    script = "\n".join([*as_ourselves, settings]).replace("/etc/presence/", "")
    script = script.replace("https://app.example/", "http://127.0.0.1:1/")
    script = script.replace("public_url =", "# public_url =")  # There is no proxy.
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True)  # noqa: S607
    with (
        serving("--config=presence.toml", folder=tmp_path) as served,
        Backend(served.http_url, key=(tmp_path / "jwt.key").read_bytes()) as backend,
    ):
        backend.when_gone("seat", user="eve")
        assert backend.cancel_when_gone("seat", user="eve")
