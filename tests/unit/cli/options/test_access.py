"""Nothing opens by omission: `--dev`, `--open` and `--closed`."""

from pathlib import Path

import msgspec
import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.cli.options.flags import given_options
from presence_actors.cli.run.configuration import settings_text
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from tests.command_line import run_here

KEY = "jwt_key_file = 'key'\n"
FILE = Path("presence.toml")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path / "states"))
    Path("key").touch(0o600)
    Path("key").write_text(32 * "k")


def given(content, **flags):
    FILE.write_text(content)
    return given_options(config=FILE, **flags)


def access(settings):
    return [name for name in ("dev", "open", "closed") if getattr(settings.config, name)]


@pytest.mark.parametrize("command", ["serve", "serve --port 0", "up", "config check"])
def test_nothing_starts_without_a_key_or_dev(command):
    done = run_here(*command.split())
    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert "--dev" in done.stderr
    assert "CHANGELOG.md#choose-a-key-or-development-mode" in done.stderr


def test_nor_does_a_cluster_from_python(tmp_path):
    with pytest.raises(UsageError, match="dev=True"):
        Cluster.start(ClusterConfig(), state_dir=tmp_path / "a")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("dev = true\nhost = '0.0.0.0'", "line 2: host = '0.0.0.0': needs --jwt-key-file"),
        ("dev = true\npublic_url = 'wss://g{n}.example'", "line 2: public_url = "),
        (KEY + "dev = true", "line 2: dev = True: cannot be combined with a key"),
        (KEY + "open = true\nclosed = true", "line 3: closed = True: cannot be combined"),
        # `config show` of 0.5.0 wrote this line for everybody, so it is no choice.
        (KEY + "closed = false", "CHANGELOG.md#name-what-a-token-opens"),
    ],
)
def test_what_would_open_more_than_was_meant_is_refused(content, message):
    FILE.write_text(content)
    done = run_here("config", "check", "--address=auto", f"--config={FILE}")
    assert (done.returncode, message in done.stderr) == (2, True), done.stderr


@pytest.mark.parametrize(
    ("content", "flags", "expected"),
    [
        (KEY, {}, "closed"),
        (KEY + "closed = true", {}, "closed"),
        (KEY + "open = true", {}, "open"),
        (KEY + "closed = true", {"open": True}, "open"),
        (KEY + "open = true", {"closed": True}, "closed"),
        ("dev = true\npublic_url = 'ws://g{n}.localhost:8080'", {}, "dev"),
        ("dev = true", {"jwt_key_file": "key"}, "closed"),
    ],
)
def test_the_latest_choice_counts_and_is_shown(content, flags, expected):
    settings = given(content, **flags).settings()
    changed = given_options(**flags).applied_to(given(content).settings())
    shown = given(settings_text(settings, "auto")).settings()
    assert access(settings) == access(changed) == access(shown) == [expected]
    assert run_here("config", "check", f"--config={FILE}").returncode == 0


def test_a_cluster_closes_when_open_leaves_its_file():
    running = given(KEY + "open = true").settings()
    assert access(given(KEY).applied_to(running)) == ["closed"]


@pytest.mark.parametrize(("fields", "closed"), [({}, True), ({"open": True}, False)])
def test_release_0_5_0_can_read_the_choice(fields, closed):
    assert msgspec.to_builtins(ClusterConfig(**fields))["closed"] is closed
