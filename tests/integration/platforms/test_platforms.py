"""The package on a machine that lacks some of what Linux has."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from presence_actors.embedded import Server
from tests.project_files import ROOT, text_of


def python(*arguments) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.slow
@pytest.mark.sockets
def test_the_clients_and_the_kit_work_without_the_names_of_unix() -> None:
    program = Path(__file__).with_name("without_unix.py")
    with Server(open=True) as server:
        done = python(program, server.url, server.token_key.hex())
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        ("import msgspec; del msgspec.Struct", "has no attribute 'Struct'"),
        ("import sys; sys.modules['msgspec'] = None", "import of msgspec halted"),
    ],
)
def test_a_failed_lazy_import_shows_its_cause(damage: str, cause: str) -> None:
    done = python("-c", f"{damage}; from presence_actors import connect")
    assert cause in done.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("platform", "has_ray"),
    [
        *((one, True) for one in ("3.14 linux x86_64", "3.14 linux aarch64", "3.14 darwin arm64")),
        *((one, False) for one in ("3.15 linux x86_64", "3.14 darwin x86_64", "3.14 linux armv7l")),
    ],
)
def test_pip_leaves_ray_out_only_where_it_has_no_wheel(platform: str, has_ray: bool) -> None:
    needed = tomllib.loads(text_of(ROOT / "pyproject.toml"))["project"]["dependencies"]
    (ray,) = (one for one in map(Requirement, needed) if one.name == "ray")
    names = ("python_version", "sys_platform", "platform_machine")
    assert ray.marker.evaluate(dict(zip(names, platform.split(), strict=True))) == has_ray


_WITHOUT_RAY = """
import importlib.metadata as metadata, sys
sys.modules["ray"], version = None, metadata.version
metadata.version = lambda name: version("no-such-package" if name == "ray" else name)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lack", "command", "remedy"),
    [
        ("import signal; del signal.SIGHUP, signal.SIGPIPE", "serve", "use WSL"),
        (_WITHOUT_RAY, "up", "use presence serve"),
    ],
    ids=["Windows", "no Ray"],
)
def test_a_command_that_cannot_run_here_says_so_in_one_line(lack, command, remedy) -> None:
    done = python("-c", f"{lack}\nfrom presence_actors.cli import main; main()", command)
    assert (done.returncode, done.stderr.count("\n"), remedy in done.stderr) == (2, 1, True)


def test_a_clone_needs_no_links_and_keeps_its_line_ends() -> None:
    assert not [one for one in (ROOT / "presence_actors").rglob("*") if one.is_symlink()]
    assert "* -text" in text_of(ROOT / ".gitattributes")


@pytest.mark.slow
@pytest.mark.sockets
def test_the_fixture_does_with_pytest_6_and_256_open_files() -> None:
    program = """
import pytest, resource
del pytest.StashKey, pytest.Config, pytest.FixtureRequest
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
import presence_actors.pytest_plugin, presence_actors.embedded
with presence_actors.embedded.Server() as server:
    for number in range(60):
        server.connect(f"user{number}").open()
"""
    done = python("-c", program)
    assert (done.returncode, done.stderr) == (0, "")
