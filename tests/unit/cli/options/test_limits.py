"""The option `--limit` and `presence pseudonym`."""

from pathlib import Path

import pytest

from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.config import AbuseLimits, ClusterConfig, load_limits
from presence_actors.errors import ConfigError
from presence_actors.runtime.logs.lines import Pseudonyms
from tests.command_line import run_here


def test_limits_survive_the_state_file(tmp_path: Path) -> None:
    config = ClusterConfig(limits=load_limits(["user_watched=5", "address_frames=off"]))
    StateFolder(tmp_path).write(ClusterState(config=config, address="auto", local_ray=None))
    limits = StateFolder(tmp_path).read().config.limits
    assert limits == AbuseLimits(user_watched=5, address_frames=None)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("user_watched", "name=number or name=off"),
        ("user_watched=-1", "name=number or name=off"),
        ("user_watched=0", "user_watched = 0: must be from 1 to"),
        ("watched=5", "one of user_connections, "),
    ],
)
def test_a_bad_limit_is_refused_with_its_cause(text: str, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause):
        load_limits([text])


@pytest.mark.slow
def test_an_operator_finds_the_pseudonym_of_a_user(tmp_path: Path) -> None:
    words = ("pseudonym", "eve", "--namespace", "shop")
    assert "no cluster a is running" in run_here(*words, PRESENCE_STATE_DIR=str(tmp_path)).stderr
    folder, secret = StateFolder(tmp_path / "a"), b"s" * 32
    folder.write(ClusterState(config=ClusterConfig(), address="auto", local_ray=None))
    folder.write_link_secret(secret)
    printed = run_here(*words, PRESENCE_STATE_DIR=str(tmp_path)).stdout
    assert printed == f"{Pseudonyms(secret).of('shop/eve')} eve\n"
