"""`presence logs | pseudonym`: print a zone's log, and find out which user a line is about.

The log can be read whether its cluster is running or not.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.cluster_access import Zone, state_folder_of
from presence_actors.cli.options.config_file import ConfigFile, read_config_file
from presence_actors.cli.output import AsJson, say, warn
from presence_actors.cli.quantities import parse_span
from presence_actors.config import ClusterConfig, LogFormat, LogLevel
from presence_actors.errors import ConfigError, UsageError
from presence_actors.runtime.logs.files import Cursor, log_path, read_after, write_to_stderr
from presence_actors.runtime.logs.lines import Entry, parse_entries, time_text

if TYPE_CHECKING:
    from presence_actors.actors.local.state_folder import StateFolder

_POLL_SECONDS: Final = 0.25
#: Each look at the other machines starts a task of Ray on each.
_POLL_MACHINES_SECONDS: Final = 2.0
_LEVELS: Final = logging.getLevelNamesMapping()
#: {level: priority in syslog}
_PRIORITIES: Final = {"debug": 7, "info": 6, "warning": 4}
_PRIORITY_ERROR: Final = 3
_PROCESS: Final = re.compile(r"supervisor|(node|worker|gateway|[nwg])-?([0-9]+)")


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(logs)
    app.command()(pseudonym)


def logs(  # noqa: PLR0913  # each is an option
    *,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", description="Wait for more lines.")
    ] = False,
    level: Annotated[
        LogLevel, typer.Option(case_sensitive=False, description="Leave out lower levels.")
    ] = LogLevel.DEBUG,
    process: Annotated[
        list[str] | None,
        typer.Option(
            description="Only this process, such as node-0, g0 or supervisor; repeatable."
        ),
    ] = None,
    since: Annotated[str | None, typer.Option(description="Only this recent, such as 30m.")] = None,
    tail: Annotated[
        int | None, typer.Option("--tail", "-n", ge=0, description="Only this many of the latest.")
    ] = None,
    as_json: AsJson = False,
    zone: Zone = "a",
    folder: Annotated[
        Path | None,
        typer.Option(
            "--logs", metavar="DIR", description="The folder. Default: that of the last start."
        ),
    ] = None,
    address: Annotated[
        str | None, typer.Option(description="Read all machines of the Ray at HOST:PORT, or auto.")
    ] = None,
    config: ConfigFile = None,
) -> None:
    """Print the log of all processes in the order of time. Works after `presence down` too."""
    state = state_folder_of(zone)
    path = log_path(_log_folder(state, folder, config), zone)
    is_wanted = _filter(level, process or [], since)
    if address is not None:
        from presence_actors.actors.ray.machine_tasks import MachineLogs

        read = MachineLogs(path, address=address, zone=zone, warn=warn).read_more
    else:
        _say_what_is_missing(state, path, follow=follow)
        read = _reader(path)
    entries = [entry for entry in _in_order(read()) if is_wanted(entry)]
    if tail is not None:
        entries = entries[max(0, len(entries) - tail) :]
    while True:
        for entry in entries:
            sys.stdout.write(entry.format(LogFormat.JSON if as_json else LogFormat.TEXT))
        sys.stdout.flush()
        if not follow:
            return
        time.sleep(_POLL_SECONDS if address is None else _POLL_MACHINES_SECONDS)
        entries = [entry for entry in _in_order(read()) if is_wanted(entry)]


@contextlib.contextmanager
def echoed_log(config: ClusterConfig) -> Iterator[None]:
    """Copy the new lines of this machine's log to standard error, for a service manager.

    A thread copies them, so that a reader that has stalled cannot keep the cluster from stopping.
    """
    state = state_folder_of(config.zone)
    ended = threading.Event()
    readers: dict[Path, Callable[[], str]] = {}

    def read_more(folder: Path) -> str:
        with contextlib.suppress(UsageError):
            return readers.setdefault(folder, _reader(log_path(folder, config.zone)))()
        return ""

    def copy() -> None:
        current, is_last = config, False
        while not is_last:
            is_last = ended.wait(_POLL_SECONDS)
            # A rolling restart may change the folder and the format.
            current = _current(state, current)
            for entry in _in_order(read_more(state.log_folder(current))):
                write_to_stderr(_for_stderr(entry, current.log_format).encode())

    read_more(state.log_folder(config))
    thread = threading.Thread(target=copy, name="echo", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(timeout=2.0)


def _current(state: StateFolder, last: ClusterConfig) -> ClusterConfig:
    with contextlib.suppress(UsageError):
        if (running := state.read()) is not None:
            return running.config
    return last


def _for_stderr(entry: Entry, form: LogFormat) -> str:
    """Format an entry. For journald, each line starts with its priority."""
    text = entry.format(form)
    with contextlib.suppress(OSError):
        stderr = os.fstat(2)
        if os.environ.get("JOURNAL_STREAM") == f"{stderr.st_dev}:{stderr.st_ino}":
            priority = _PRIORITIES.get(entry.level, _PRIORITY_ERROR)
            return "".join(f"<{priority}>{line}" for line in text.splitlines(keepends=True))
    return text


def _log_folder(state: StateFolder, given: Path | None, config: Path | None) -> Path:
    if given is not None:
        return given.expanduser().absolute()
    if (recorded := state.read_log_folder()) is not None:
        return recorded
    in_file = None if config is None else read_config_file(config).get("logs")
    return state.log_folder() if in_file is None else Path(in_file.value)


def _say_what_is_missing(state: StateFolder, path: Path, *, follow: bool) -> None:
    with contextlib.suppress(UsageError):
        if (running := state.read()) is not None and running.is_external:
            warn(f"this is the log of this machine; for all, add: --address {running.address}")
    if os.path.isdir(path.parent):  # noqa: PTH112  # `Path.is_dir` raises without permission
        if not follow and not any(path.parent.glob(f"{path.name}*")):
            warn(f"{path} has no lines yet")
    elif not follow:
        raise UsageError(f"there is no log at {path}", remedy="check --zone and --logs")


def _reader(path: Path) -> Callable[[], str]:
    """Return a function that returns the lines since its last call."""
    cursor: Cursor = {}

    def read_more() -> str:
        nonlocal cursor
        try:
            text, cursor = read_after(path, cursor)
        except OSError as error:
            raise UsageError(f"the log {path} cannot be read ({error.strerror})") from error
        return text

    return read_more


def _in_order(text: str) -> list[Entry]:
    return sorted(parse_entries(text), key=lambda entry: entry.time)


def _filter(level: LogLevel, processes: list[str], since: str | None) -> Callable[[Entry], bool]:
    actors = {actor for name in processes for actor in _actors_named(name)}
    span_s = None if since is None else parse_span("--since", since) / 1_000
    first = "" if span_s is None else time_text(max(0, time.time() - span_s))

    def is_wanted(entry: Entry) -> bool:
        return (
            _LEVELS.get(entry.level.upper(), logging.ERROR) >= _LEVELS[level.upper()]
            and entry.time >= first
            and (not actors or entry.process.partition("/")[2] in actors)
        )

    return is_wanted


def _actors_named(name: str) -> list[str]:
    """Return the actors that a name can stand for, also in the logs of 0.5.0.

    >>> _actors_named("a/g1")
    ['gateway-1', 'node-1']
    """
    found = _PROCESS.fullmatch(name.lower().rpartition("/")[2])
    if found is None:
        raise ConfigError("--process", name, "must be a name such as node-0, w0, g0 or supervisor")
    if found[1] is None:
        return [found[0]]
    role = {"n": "node", "w": "worker", "g": "gateway"}[found[1][0]]
    return [f"{role}-{found[2]}", f"node-{found[2]}"]


def pseudonym(
    users: Annotated[list[str], typer.Argument(metavar="USER...", description="The users' ids.")],
    *,
    namespace: Annotated[str, typer.Option(description="The users' namespace.")] = "default",
    zone: Zone = "a",
) -> None:
    """Print the keyed hashes under which the running cluster logs these users."""
    from presence_actors.actors.local.state_folder import (
        LINK_SECRET_FILE,
        command_for,
        parse_secret,
    )
    from presence_actors.links.cluster_secret import ClusterSecret
    from presence_actors.runtime.logs.lines import Pseudonyms

    folder = state_folder_of(zone)
    if folder.read() is None:
        raise UsageError(
            f"no cluster {zone} is running here",
            remedy=f"use the machine that ran: {command_for(zone, 'up')}",
        )
    secret = ClusterSecret.decode(parse_secret(folder.read_link_secret(), LINK_SECRET_FILE))
    pseudonyms = Pseudonyms(secret.hashing)
    for user in users:
        say(f"{pseudonyms.of(f'{namespace}/{user}')} {user}")
