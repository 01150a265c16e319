"""Runs `presence demo` as a new user would: it exits cleanly and leaves no process behind."""

import contextlib
import os
import pty
import re
import signal
import socket
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.integration.demo.newcomer import START_S, Newcomer
from tests.integration.polling import until
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.ray, pytest.mark.slow]

SUMMARY = re.compile(
    r"summary: \d+ users, (\d+) joins, (\d+) leaves.*, (\d+) updates, "
    r"(\d+) lost connections, no false leaves$",
    re.MULTILINE,
)


@pytest.fixture
def newcomer(tmp_path: Path) -> Iterator[Newcomer]:
    with Newcomer(tmp_path) as newcomer:
        yield newcomer


def test_a_demo_of_twenty_seconds_ends_by_itself_and_leaves_nothing(newcomer: Newcomer) -> None:
    """Users join and leave. Neither the partition nor the gateway kill makes one appear offline.

    start -- users join -- partition -- 6 s -- heal -- kill -9 a gateway -- 20 s: summary, status 0
    """
    demo = newcomer.begin("--for", "20s", "--seed", "7")
    assert demo.wait(START_S) == 0
    newcomer.sees_nothing_left()
    assert [*newcomer.states.iterdir()] == []
    output = newcomer.output.read_text()
    assert re.search(r"(?m)^ *4\.\d \* zones a and b are partitioned", output)
    for one, other in ("ab", "ba"):
        assert f"! zone {one} has had no contact with {other} since" in output
        assert f"* zone {one} is in contact with {other} again" in output
    net = re.search(r"back in contact after .*the heal: a (\d+), b (\d+); reported (.*)", output)
    assert net is not None, output
    assert min(int(net[1]), int(net[2])) > 0
    assert net[3] == "offline: none"
    assert re.search(
        r"(?m)^ *13\.\d \* node-1 \(worker-1 and gateway-1\) of zone a is killed", output
    )
    killed = re.search(r"(\d+) devices lost their connection and are back within", output)
    assert killed is not None, output
    assert int(killed[1]) > 0
    assert output.count("reported offline: none") == 2
    summary = SUMMARY.search(output)
    assert summary is not None, output
    joins, leaves, updates, lost = map(int, summary.groups())
    assert min(joins, leaves, updates, lost) > 0
    assert not re.search("Traceback|raylet|the browser opens", output)


@pytest.mark.long
def test_an_interrupted_demo_exits_cleanly(newcomer: Newcomer) -> None:
    """Ctrl-C is the usual end of a demo: a summary, status 0, no process left."""
    demo = newcomer.begin("--people", "8", "--zones", "1")
    until(lambda: newcomer.saw(" joins "), within_s=START_S, what="a user joins")
    demo.send_signal(signal.SIGINT)
    assert demo.wait(START_S) == 0
    newcomer.sees_nothing_left()
    assert SUMMARY.search(newcomer.output.read_text())
    assert not newcomer.saw("Traceback")


@pytest.mark.long
def test_a_reader_of_the_readme_tries_its_examples_and_commands_beside_a_demo(
    newcomer: Newcomer,
) -> None:
    """Each prints what the documents show. `node/test_client_pages.py` covers the JavaScript."""
    demo = newcomer.begin_with_people()
    shown = newcomer.runs("python", "examples/see_a_friend.py", newcomer.url)
    assert (shown.stdout, shown.stderr) == ("bob is offline\nbob is online on mobile\n", "")
    operating = text_of(ROOT / "docs/operating.md")
    tries_the_commands(newcomer, operating.partition("## Try it")[2].partition("```\n\n")[0])
    cut = newcomer.runs("presence", "cut", "a", "b")
    assert (cut.returncode, cut.stderr) == (0, "")
    for one, other in ("ab", "ba"):
        words = f"zone {one} has had no contact with {other} since"
        until(partial(newcomer.saw, words), within_s=10, what=words)
    healed = newcomer.runs("presence", "heal")
    assert (healed.stdout, healed.stderr) == ("healed: a, b\n", "")
    for one, other in ("ab", "ba"):
        words = f"zone {one} is in contact with {other} again"
        until(partial(newcomer.saw, words), within_s=10, what=words)
    newcomer.ends(demo)
    assert SUMMARY.search(newcomer.output.read_text())
    assert not newcomer.saw("that report was false")


def tries_the_commands(newcomer: Newcomer, block: str) -> None:
    """Run the commands between `up` and `down`, each in its own terminal."""
    commands = [line.split() for line in re.findall(r"(?m)^\$ (presence [^#\n]*)", block)]
    up, watch, join, choose, status, down = commands
    assert (up[1:], down[1:]) == (["up", "--dev"], ["down"])
    with newcomer.runs_on(*watch) as watched:

        def sees(pattern: str) -> None:
            until(lambda: re.search(pattern, watched.read_text()), within_s=15, what=pattern)

        sees("alice +offline.*\nbob +offline")
        with newcomer.runs_on(*join) as joined:
            sees("alice is online")
            assert newcomer.runs(*choose).returncode == 0
            sees("alice is away")
            assert "in room:lobby now" in joined.read_text()
    told = newcomer.runs(*status)
    assert told.returncode == 0
    assert "gateway-1" in told.stdout


@pytest.mark.parametrize("under_way", ["ray.scripts", "NodeActor", "spawn_main"])
@pytest.mark.long
def test_a_demo_that_is_interrupted_at_its_start_leaves_nothing(
    newcomer: Newcomer, under_way: str
) -> None:
    """An interrupt at any stage of the startup needs no manual cleanup."""
    demo = newcomer.begin()
    until(
        lambda: any(under_way in line for line in newcomer.left()),
        within_s=START_S,
        what=f"{under_way} runs",
    )
    demo.send_signal(signal.SIGTERM if under_way == "ray.scripts" else signal.SIGINT)
    assert demo.wait(START_S) == 0
    newcomer.sees_nothing_left()
    assert not newcomer.saw("Traceback")


@pytest.mark.long
def test_a_terminal_shows_a_table_and_is_restored(newcomer: Newcomer) -> None:
    """The live table uses the alternate screen, and the final state is printed afterwards."""
    ours, theirs = pty.openpty()
    demo = newcomer.begin("--for", "16s", "--people", "6", terminal=theirs)
    os.close(theirs)
    shown = b""
    # Reading a pty raises OSError once its other side is closed.
    with contextlib.suppress(OSError):
        while data := os.read(ours, 65_536):
            shown += data
    os.close(ours)
    assert demo.wait(START_S) == 0
    newcomer.sees_nothing_left()
    text = shown.decode()
    assert f"open {newcomer.page}/" in text
    assert f"the browser opens {newcomer.page}" in text
    assert "Partition between zones a and b" in text
    for words in ("zone a", "zone b", "replicas ready 16/16", "seen in b", "unreachable"):
        assert words in text
    live, _, rest = text.rpartition("\x1b[?1049l")
    assert "\x1b[?1049h" in live
    assert "adele" in live
    assert re.search(r"adele.*dimitri", rest, re.DOTALL)
    assert "summary: 6 users" in rest


def test_a_port_in_use_gives_a_one_line_error(newcomer: Newcomer) -> None:
    """The error names the port and the remedy, before any process is started."""
    with socket.create_server(("127.0.0.1", newcomer.port)):
        demo = newcomer.begin()
        assert demo.wait(START_S) == 2
    newcomer.sees_nothing_left()
    (line,) = newcomer.output.read_text().splitlines()
    assert line.startswith(f"presence: port = {newcomer.port}: ")
    assert "--port" in line
