"""The arguments that `presence up` passes to `Cluster.start`, and `--foreground`."""

import base64
import signal
from pathlib import Path

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.settings import Settings
from presence_actors.cli.options.flags import given_options
from presence_actors.cli.run.lifecycle import run_in_foreground, up
from presence_actors.config import ClusterConfig
from presence_actors.errors import PresenceError


class FakeCluster:
    """A cluster that raises a signal when polled or, given None, reports that Ray is gone."""

    config = ClusterConfig()
    stopped = False
    missing_backup = None

    def __init__(self, ending: signal.Signals | None) -> None:
        self._ending = ending

    def is_alive(self) -> bool:
        if self._ending is not None:
            signal.raise_signal(self._ending)
        return self._ending is not None

    def stop(self) -> None:
        self.stopped = True


def test_a_cluster_in_the_foreground_ends_with_its_command() -> None:
    """SIGTERM is a success, as service managers expect. Ctrl-C and a lost Ray are failures."""
    before = signal.getsignal(signal.SIGTERM)
    run_in_foreground(asked := FakeCluster(signal.SIGTERM), lambda: None)
    run_in_foreground(
        early := FakeCluster(signal.SIGTERM), lambda: signal.raise_signal(signal.SIGTERM)
    )
    with pytest.raises(KeyboardInterrupt):
        run_in_foreground(interrupted := FakeCluster(signal.SIGINT), lambda: None)
    with pytest.raises(PresenceError, match="cluster a has ended: its Ray is gone"):
        run_in_foreground(lost := FakeCluster(None), lambda: None)
    assert asked.stopped
    assert early.stopped
    assert interrupted.stopped
    assert lost.stopped
    assert signal.getsignal(signal.SIGTERM) is before


def test_all_keys_of_a_webhook_key_file_sign(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [b"n" * 32, b"o" * 32]
    file = tmp_path / "hook.key"
    file.write_text("".join(f"whsec_{base64.b64encode(key).decode()}\n" for key in keys))
    file.chmod(0o600)

    def start(requested: Settings, **_options: object) -> None:
        assert [key.value for key in requested.webhook_keys] == keys
        raise PresenceError("far enough")

    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path / "states"))
    monkeypatch.setattr(Cluster, "start_with", start)
    with pytest.raises(PresenceError, match="far enough"):
        up(given_options(webhook="http://127.0.0.1:1/", webhook_key_file=file))


def test_an_option_overrides_the_environment_in_another_spelling(monkeypatch):
    monkeypatch.setenv("PRESENCE_KNOB_UNREACHABLE_MS_MAX", "200s")
    config = given_options(knob=["unreachable_max=100s"]).settings().config
    assert config.knobs.unreachable_ms_max == 100_000


@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_that_loses_records_is_a_failure(ending) -> None:
    cluster = FakeCluster(ending)
    cluster.stop = lambda: "the changes"
    with pytest.raises(PresenceError, match="cluster a is down, and has lost the changes"):
        run_in_foreground(cluster, lambda: None)
