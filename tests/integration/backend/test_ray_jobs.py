"""The commands for an installed package start and stop a cluster through Ray's job server."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from presence_actors.actors.local import local_ray
from presence_actors.backend import Backend
from tests.integration.cli.test_cluster_commands import start_ray_by_hand
from tests.integration.free_ports import first_of_free_ports
from tests.integration.machines.hosts import steps
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.ray, pytest.mark.long]

KEY = b"k" * 32


def test_a_cluster_outlives_the_job_that_starts_it(tmp_path):
    pytest.importorskip("aiohttp_cors", reason="needs Ray's job server: make test-recipes")
    (start,), (stop,) = (steps("docs/ray.md", one) for one in ("With an installed package", "Stop"))
    stop = stop.replace("--runtime-env env.yaml ", "")
    jobs, agent, port = (first := first_of_free_ports(5)), first + 1, first + 2
    (tmp_path / "jwt.key").touch(0o600)
    (tmp_path / "jwt.key").write_bytes(KEY)
    config = text_of(ROOT / "deploy/presence.toml").replace("0.0.0.0", "127.0.0.1")  # noqa: S104
    config = config.replace("4000", str(port)).replace("9480", "0")
    (tmp_path / "presence.toml").write_text(config)
    ray, settings = start_ray_by_hand(
        tmp_path, f"--dashboard-port={jobs} --dashboard-agent-listen-port={agent}"
    )

    def run(script):
        script = script.replace("--machines 3", "--machines 1")
        for folder in ("/etc/presence", "/var/lib/presence"):
            script = script.replace(folder, str(tmp_path))
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**settings, "PATH": path, "RAY_ADDRESS": f"http://127.0.0.1:{jobs}"}
        command = ["/bin/bash", "-ec", script]
        done = subprocess.run(
            command, env=os.environ | environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    try:
        assert "16/16" in run(start)
        with Backend(f"ws://127.0.0.1:{port}", key=KEY) as backend:
            backend.set_intent("alice", "dnd")
        assert "cluster a is down" in run(stop)
        assert [*tmp_path.glob("a.w*.sqlite")]
    finally:
        local_ray.stop(ray)
