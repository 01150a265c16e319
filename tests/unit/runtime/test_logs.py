"""The lines of the log, its files, and the thread between the two."""

import errno
import fcntl
import json
import logging
import shutil
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from presence_actors.config import LogFormat
from presence_actors.runtime.logs.files import (
    FILES,
    WAITING_BYTES_MAX,
    LogFile,
    LogHandler,
    read_after,
)
from presence_actors.runtime.logs.lines import Pseudonyms, entry_of, parse_entries


def record(text: str, *values: object, error: Exception | None = None) -> logging.LogRecord:
    info = None if error is None else (type(error), error, error.__traceback__)
    made = logging.LogRecord("asyncio", logging.WARNING, "", 0, text, values, info)
    made.created, made.process = 1.5, 7
    return made


def entry(text: str, *values: object, error: Exception | None = None):
    return entry_of(record(text, *values, error=error), "a/node-0", Pseudonyms())


def test_the_fields_of_a_format_keep_their_types():
    one = entry("%s at=%s:%s count=%d tls=%s reason=%r", "LinkRefused", "h", 1, 2, True, "no 'x'")
    assert one.format(LogFormat.TEXT) == (
        "1970-01-01T00:00:01.500Z WARNING a/node-0[7] LinkRefused at=h:1 count=2 tls=true "
        "reason=\"no 'x'\"\n"
    )
    assert json.loads(one.format(LogFormat.JSON)) == {
        "time": "1970-01-01T00:00:01.500Z",
        "level": "warning",
        "process": "a/node-0",
        "pid": 7,
        "event": "LinkRefused",
        "at": "h:1",
        "count": 2,
        "tls": True,
        "reason": "no 'x'",
    }


@pytest.mark.parametrize("form", LogFormat)
@pytest.mark.parametrize(
    "value",
    ["", "12", "007", "true", None, 1.5, 'a "b" c=d \\', "é\x1b[2J\u2028", "\ud800", "a\n\n b:\nc"],
    ids=ascii,
)
def test_a_line_is_read_back_as_it_was_written(form, value):
    one = entry("Event first=%s last=%d", value, 1)
    text = one.format(form).encode().decode()
    assert list(parse_entries(f'{text}{{"cut\n20 damaged\n{text}')) == [one, one]
    assert "\x1b" not in text


def test_a_value_cannot_forge_a_line():
    forged = entry("Forged").format(LogFormat.TEXT)
    text = entry("Event reason=%s", f"\r\x1b\n{forged}").format(LogFormat.TEXT)
    assert [one.event for one in parse_entries(text)] == ["Event"]
    assert not {"\r", "\x1b"} & set(text)


def test_traces_and_the_messages_of_libraries_name_no_user():
    user = "ali" + "ce"
    try:
        {}[user]
    except KeyError as error:
        one = entry("Exception in callback %r", [user], error=error)
    assert (one.event, one.fields["logger"]) == ("LibraryMessage", "asyncio")
    assert "{}[user]" in one.fields["trace"]
    assert user not in one.format(LogFormat.TEXT)


def numbered(number: int) -> bytes:
    return b"%09d\n" % number


def test_processes_that_overlap_and_restart_share_the_files_and_their_size(tmp_path):
    path, cursor, followed = tmp_path / "a.log", {}, ""
    files = [LogFile(path, bytes_max=FILES * 100) for _ in range(3)]
    for number in range(500):
        files[number % 3].append(numbered(number))
        if number % 7 == 0:
            files[number % 3].close()
        if number % 25 == 24:
            more, cursor = read_after(path, cursor)
            followed += more
    for file in files:
        file.close()
    assert [one.stat().st_size for one in tmp_path.iterdir()] == [100] * FILES
    assert read_after(path, {})[0].encode() == b"".join(map(numbered, range(450, 500)))
    assert followed.encode() == b"".join(map(numbered, range(500)))
    assert len(cursor) <= 2 * FILES


def test_a_process_that_is_frozen_in_a_rotation_stops_no_other_and_the_size_stays_bounded(tmp_path):
    path = tmp_path / "a.log"
    with closing(LogFile(path, bytes_max=FILES * 100)) as file:
        with path.open("wb") as frozen:
            fcntl.flock(frozen, fcntl.LOCK_EX)
            for number in range(21):
                file.append(numbered(number))
            with pytest.raises(OSError, match="stalled"):
                file.append(numbered(21))
        file.append(numbered(22))
    assert path.read_bytes() == numbered(22)


def test_a_deleted_folder_comes_back_and_a_cut_line_spoils_no_other(tmp_path):
    path = tmp_path / "logs" / "a.log"
    with closing(LogFile(path, bytes_max=1_000)) as file:
        file.append(b"gone\n")
        shutil.rmtree(path.parent)
        file.append(b"one\ncu")
        text, cursor = read_after(path, {})
        file.append(b"two\n")
    assert (text, read_after(path, cursor)[0]) == ("one\n", "cu\ntwo\n")


class Disk:
    """Stores lines, unless it is full or stalled."""

    def __init__(self) -> None:
        self.text, self.is_full = "", False
        self.writing, self.running = threading.Event(), threading.Event()
        self.running.set()
        self.handler = LogHandler(self.write, process="a/node-0", form=LogFormat.JSON)

    def write(self, lines: bytes) -> None:
        self.writing.set()
        self.running.wait()
        if self.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        self.text += lines.decode()

    def log(self, *numbers: int, padding: int = 0) -> None:
        for number in numbers:
            self.handler.handle(record("Event number=%d padding=%s", number, "x" * padding))

    def entries(self):
        self.handler.flush()
        return list(parse_entries(self.text))


@pytest.fixture
def disk(monkeypatch):
    monkeypatch.setattr("presence_actors.runtime.logs.files._FLUSH_SECONDS", 60)
    made = Disk()
    with closing(made.handler):
        yield made


def test_a_stalled_disk_blocks_no_caller_and_costs_the_oldest_lines(disk):
    disk.running.clear()
    disk.log(0)
    assert disk.writing.wait(60)
    disk.log(*range(1, 200), padding=WAITING_BYTES_MAX // 100)
    disk.running.set()
    first, loss, *kept = disk.entries()
    assert (first.fields["number"], loss.event) == (0, "LinesLost")
    assert 100 <= loss.fields["count"] < 110
    assert [one.fields["number"] for one in kept] == list(range(1 + loss.fields["count"], 200))


def test_the_lines_that_a_full_disk_refuses_are_counted_and_go_to_standard_error(disk, capfd):
    disk.is_full = True
    disk.log(1, 2)
    assert disk.entries() == []
    disk.is_full = False
    disk.log(3)
    loss, kept = disk.entries()
    assert loss.fields == {"count": 2, "reason": "No space left on device"}
    assert kept.fields["number"] == 3
    assert [one.fields["number"] for one in parse_entries(capfd.readouterr().err)] == [1, 2]


CRASH = """
import asyncio, logging, sys, time
from presence_actors.actors.seats.process import end_process
from presence_actors.config import ClusterConfig
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.logs import files

append = files.LogFile.append
files.LogFile.append = lambda *arguments: (time.sleep(0.1), append(*arguments))
files._FLUSH_SECONDS = 60
config = ClusterConfig(log_level="error")
files.start_logging(config, actor="node-0", default_folder=sys.argv[1])
logging.getLogger("presence_actors").warning("BelowTheLevel")

class Broken:
    def handle(self, event, now):
        raise KeyError(event)

async def main():
    host = MachineHost(Broken(), carry_out=print, deadline_reached="", on_broken=end_process)
    host.post(sys.argv[2])

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_process_that_crashes_waits_for_its_last_lines(tmp_path):
    crashed = subprocess.run([sys.executable, "-c", CRASH, str(tmp_path), "alice"], check=False)
    text = (tmp_path / "a.log").read_text()
    [last] = parse_entries(text)
    assert (crashed.returncode, last.event) == (1, "MachineBroken")
    assert "KeyError: #" in last.fields["trace"]
    assert "alice" not in text
