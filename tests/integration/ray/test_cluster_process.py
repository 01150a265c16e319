"""`ClusterProcess` runs a second cluster in a process of its own."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError, Unavailable, UsageError
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until

pytestmark = [pytest.mark.ray, pytest.mark.slow]

_MARK = "PRESENCE_TEST_OF_A_CLUSTER_APART"

_HOLDER = """
import sys
from pathlib import Path
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.config import ClusterConfig

if __name__ == "__main__":
    config = ClusterConfig(port=int(sys.argv[2]), nodes=1, dev=True)
    cluster = ClusterProcess.start(config, state_dir=Path(sys.argv[1]))
    print(*cluster.gateway_urls, flush=True)
    sys.stdin.read()
"""


def marked(value: str) -> list[psutil.Process]:
    """Return every process that has inherited the marker variable."""
    found = []
    for process in psutil.process_iter():
        try:
            if process.environ().get(_MARK) == value:
                found.append(process)
        except psutil.Error:
            continue
    return found


def test_a_refusal_crosses_between_the_processes(tmp_path: Path) -> None:
    """The error keeps its type and attributes."""
    with pytest.raises(ConfigError) as refused:
        ClusterProcess.start(ClusterConfig(shards=0), state_dir=tmp_path / "a")
    assert refused.value.knob == "shards"
    joining = ClusterConfig(zone="b", dev=True, join=["127.0.0.1:1"])
    with pytest.raises(UsageError, match="--secret-file"):
        ClusterProcess.start(joining, state_dir=tmp_path / "b")


def test_a_cluster_is_unavailable_after_the_child_process_exits() -> None:
    """The call raises instead of hanging."""
    cluster = ClusterProcess(ClusterConfig())
    cluster._process.kill()
    with pytest.raises(Unavailable, match="the controlling process has exited"):
        cluster.inspect()
    cluster.stop()


@pytest.mark.long
def test_the_cluster_stops_with_the_parent_process(tmp_path: Path) -> None:
    """Ray, the actors and the child process exit even if the parent is killed."""
    script = tmp_path / "holder.py"
    script.write_text(_HOLDER)
    state_dir, port = tmp_path / "a", first_of_free_ports(1)
    with subprocess.Popen(
        [sys.executable, str(script), str(state_dir), str(port)],
        env={**os.environ, _MARK: str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as wanting:
        assert wanting.stdout is not None
        try:
            assert wanting.stdout.readline() == f"ws://127.0.0.1:{port}\n"
            assert len(marked(str(tmp_path))) > 3
        finally:
            wanting.kill()
        until(lambda: not marked(str(tmp_path)) or None, within_s=40, what="all of it has ended")
    assert [path.name for path in state_dir.iterdir()] == ["logs"]
