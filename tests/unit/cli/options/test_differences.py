"""`presence up` on a running cluster says what would change, and names a command that does it."""

import shlex
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from presence_actors.actors.control.sizes import sized_for
from presence_actors.actors.release import Release, this_release
from presence_actors.actors.settings import Secret, Settings
from presence_actors.cli.options.flags import given_options
from presence_actors.cli.options.values import differences, require_same
from presence_actors.cli.run import changes
from presence_actors.errors import ConfigError, UsageError
from tests.command_line import run_here

KEY = "thirty-two bytes that guard none"


def started_with(**options: object) -> Settings:
    return msgspec.structs.replace(
        given_options(**options).settings(), release=this_release(), link_secret=Secret(b"s" * 32)
    )


def refusal(running: Settings, **options: object) -> str:
    given = given_options(**options)
    with pytest.raises(UsageError) as raised:
        require_same(running, given.settings(), given)
    return str(raised.value)


@pytest.fixture
def key_file(tmp_path: Path) -> Path:
    path = tmp_path / "key"
    path.write_text(KEY)
    path.chmod(0o600)
    return path


def test_the_order_of_origins_and_a_missing_link_secret_are_no_difference() -> None:
    given = given_options(origin=["https://b.example", "https://a.example"], nodes=2)
    running = started_with(origin=["https://a.example", "https://b.example"])
    require_same(running, given.settings(), given)


@pytest.mark.parametrize(
    ("running", "asked", "end"),
    [
        ({}, {"nodes": 4}, "nodes: 2 -> 4; apply that with: presence scale --nodes 4"),
        ({"nodes": 3, "replicas": 3}, {"nodes": 3}, "presence scale --nodes 3 --replicas 2"),
        ({"zone": "b"}, {"zone": "b", "nodes": 1}, "presence scale --nodes 1 --zone b"),
        ({}, {"shards": 4}, "every topic would change its shard: first run presence down"),
    ],
)
def test_sizes_need_scale_and_fixed_options_need_a_new_cluster(running, asked, end) -> None:
    assert refusal(started_with(**running), **asked).endswith(end)


def test_a_secret_is_only_said_to_change(key_file: Path) -> None:
    message = refusal(started_with(), jwt_key_file=key_file)
    assert "would change jwt-key-file: changes;" in message
    assert KEY not in message


def test_another_release_is_a_difference() -> None:
    running = msgspec.structs.replace(started_with(), release=Release(version="0.0.1", digest="ab"))
    assert refusal(running).endswith(
        f"release: 0.0.1 (ab) -> {this_release()}; apply that with: presence restart --rolling"
    )


@pytest.mark.parametrize("from_file", [False, True])
def test_the_named_restart_leaves_no_difference(
    from_file: bool, key_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = started_with(
        nodes=3, closed=True, jwt_key_file=key_file, knob=["flush=9ms"], limit=["user_reads=7"]
    )
    asked = {
        "nodes": 4,
        "origin": ["https://a.example", "https://b.example"],
        "metrics_port": "off",
        "knob": ["batch=1s"],
        "limit": ["user_watched=off"],
    }
    if from_file:
        asked["config"] = key_file.with_name("my presence.toml")
        asked["config"].write_text('public_url = "wss://a.example"\n[settings]\nresend = "1s"\n')
    ordered: list[Settings] = []
    cluster = SimpleNamespace(
        settings=lambda: running,
        config=running.config,
        changes=SimpleNamespace(
            settings_to_restart=lambda: running,
            restart_with=lambda wanted, **_: ordered.append(wanted),
        ),
    )
    monkeypatch.setattr(changes, "attach", lambda *_: cluster)
    command = refusal(running, **asked).partition("apply that with: presence ")[2]
    result = run_here(*shlex.split(command), "--no-wait")
    assert result.returncode == 0, result.stderr
    assert differences(ordered[0], given_options(**asked).settings()) == []


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["scale"], "no size is given"),
        (["scale", "--nodes", "3", "--over", "5"], "must be a duration with its unit"),
        (["restart"], "restart needs --rolling"),
    ],
)
def test_a_wrong_command_gets_one_line(words: list[str], message: str, tmp_path: Path) -> None:
    result = run_here(*words, PRESENCE_STATE_DIR=str(tmp_path))
    assert (result.returncode, result.stderr.count("\n")) == (2, 1)
    assert message in result.stderr


def test_a_pool_that_has_grown_is_the_cluster_that_was_asked_for() -> None:
    running, given = started_with(nodes_per_machine=2), given_options(nodes_per_machine=2)
    running = msgspec.structs.replace(running, config=sized_for(running.config, 5))
    require_same(running, given.settings(), given)
    ended = given_options(nodes_per_machine=0).applied_to(running).config
    assert (ended.nodes, ended.pool_port) == (10, None)


def test_a_pool_replaces_the_counts_of_a_cluster_and_refuses_one_beside_it() -> None:
    wanted = given_options(nodes_per_machine=1).applied_to(started_with(nodes=3, replicas=3))
    assert (wanted.config.nodes, wanted.config.pool_port) == (3, 3999)
    with pytest.raises(ConfigError, match="cannot be combined with nodes_per_machine"):
        given_options(nodes_per_machine=1, nodes=3).settings()
