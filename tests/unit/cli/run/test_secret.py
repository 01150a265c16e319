"""`presence secret add` and `presence secret drop`."""

from pathlib import Path

import pytest

from presence_actors.actors.local.secret_files import write_secret
from presence_actors.actors.local.state_folder import ClusterState, StateFolder, parse_secret
from presence_actors.config import ClusterConfig
from presence_actors.links.cluster_secret import ClusterSecret
from presence_actors.runtime.logs.lines import Pseudonyms
from tests.command_line import run_here

FIRST = b"the secret of the first day"


def secret_in(file: Path) -> ClusterSecret:
    """Read a file as `presence up` does."""
    return ClusterSecret.decode(parse_secret(file.read_bytes(), file.name))


@pytest.mark.slow
@pytest.mark.parametrize("content", [FIRST + b"\n", FIRST.hex().encode()])
def test_changes_replace_the_link_secret_and_keep_the_hashes(
    tmp_path: Path, content: bytes
) -> None:
    file, states = tmp_path / "secret", tmp_path / "states"
    write_secret(file, content)
    folder = StateFolder(states / "a")
    folder.write(ClusterState(config=ClusterConfig(), address="auto", local_ray=None))
    steps, pseudonyms = [secret_in(file)], set()
    for step in ("drop", "add", "drop", "add", "drop"):
        done = run_here("secret", step, str(file))
        assert "presence restart --rolling" in done.stdout
        steps.append(secret_in(file))
        assert steps[-1].links[0].hex() not in done.stdout
        assert set(steps[-1].keys) & set(steps[-2].keys)
        folder.write_link_secret(steps[-1].encode())
        pseudonyms.add(run_here("pseudonym", "alice", PRESENCE_STATE_DIR=str(states)).stdout)
    assert [len(secret.links) for secret in steps] == [1, 1, 2, 1, 2, 1]
    assert len({secret.keys[0] for secret in steps}) == 3
    assert {secret.hashing for secret in steps} == {FIRST}
    assert pseudonyms == {f"{Pseudonyms(FIRST).of('default/alice')} alice\n"}
    assert file.stat().st_mode & 0o077 == 0


@pytest.mark.slow
def test_a_second_addition_is_refused_and_changes_nothing(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    write_secret(file, FIRST)
    run_here("secret", "add", str(file))
    content = file.read_bytes()
    assert "presence secret drop" in run_here("secret", "add", str(file)).stderr
    assert file.read_bytes() == content


def test_a_mistyped_name_makes_no_unrelated_secret(tmp_path: Path) -> None:
    done = run_here("secret", "add", str(tmp_path / "secert"))
    assert (done.returncode, "there is no file" in done.stderr) == (2, True)
    assert not (tmp_path / "secert").exists()
