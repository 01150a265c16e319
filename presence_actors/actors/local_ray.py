"""A Ray of our own on this machine: started as our child, ended process by process.

`ray stop` is not used: it ends every Ray that it can see, whoever started it. All processes of our
Ray inherit a variable that names its folder, which no other Ray ever has. Numbers of processes and
times tell less: after a restart of the machine they are somebody else's.

All its ports are on loopback, and each caller needs a token of this cluster's own.
"""

import contextlib
import os
import resource
import secrets
import shutil
import site
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
import psutil

from presence_actors.errors import Unavailable

TOKEN_FILE: Final = "ray_token"  # noqa: S105  # a name
LOG_FILE: Final = "ray.log"
#: Without this file in its home, Ray's head asks the metadata services of clouds where it runs,
#: also with `--disable-usage-stats`.
LAUNCHER_FILE: Final = "ray_bootstrap_config.yaml"

_POLL_SECONDS: Final = 0.05
#: So many lines of Ray's log are quoted when it does not start.
_LAST_LINES: Final = 3
_TERMINATE_SECONDS: Final = 10.0
_STARTED: Final = b"Ray runtime started"
_TOKEN_BYTES: Final = 32
#: Where Ray's head writes its address.
_ADDRESS_FILE: Final = "ray_current_cluster"
#: More than our actors ever use together, so that a small machine runs them all.
_CPUS: Final = 8
_DESCRIPTORS: Final = 65_536
_OBJECT_STORE_BYTES: Final = 100_000_000

#: In the environment of each process of a Ray of ours: its folder.
_MARK: Final = "PRESENCE_RAY_FOLDER"

#: {process id: heads that are children of this very process}, to be waited for at their end.
_children: Final[dict[int, "subprocess.Popen[bytes]"]] = {}

_SETTINGS: Final = {
    # Ray only listens on loopback when it believes that it will never be joined by other machines;
    # that is what this says.
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    # Actors serve clients: they are not background work.
    "RAY_worker_niceness": "0",
    # Ray would end our actors when another program takes the memory, although they use little.
    "RAY_memory_monitor_refresh_ms": "0",
    # Nobody looks at single calls; reporting them costs 8 % of each.
    "RAY_task_events_report_interval_ms": "0",
    # Otherwise the head reports to Ray's makers that its usage statistics are switched off.
    "RAY_USAGE_STATS_REPORT_URL": "",
    "RAY_health_check_initial_delay_ms": "5000",
    "RAY_health_check_period_ms": "1000",
    "RAY_health_check_timeout_ms": "2000",
    "RAY_health_check_failure_threshold": "5",
    # Our gateways have said goodbye by then; draining would wait for the detached actors, in vain.
    "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S": "0",
}


class LocalRay(msgspec.Struct, frozen=True):
    """A Ray that we started: enough to find its processes again, and only them."""

    address: str
    process_id: int
    #: Ray's own files. Not in the state directory: paths of Unix sockets must be short.
    folder: str


def settings_of(state_dir: Path) -> dict[str, str]:
    """What must stand in the environment of whoever talks to the Ray of this state directory."""
    token = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN_PATH": str(state_dir / TOKEN_FILE)}
    return {**_SETTINGS, **token}


def start(
    state_dir: Path,
    *,
    begun: Callable[[LocalRay], None] = lambda _ray: None,
    waiting: Callable[[], None] = lambda: None,
    timeout_s: float = 60.0,
) -> LocalRay:
    """Start a Ray on free ports and wait until it answers.

    Args:
        state_dir: Where its token and its log go.
        begun: Told of its first process at once; the address is not known by then.
        waiting: Called now and then until it answers.
        timeout_s: How long that may take.

    Raises:
        Unavailable: It does not start; nothing of it is left.
    """
    write_secret(state_dir / TOKEN_FILE, secrets.token_hex(_TOKEN_BYTES).encode())
    folder = Path(tempfile.mkdtemp(prefix="presence-ray-"))
    (folder / LAUNCHER_FILE).write_text("provider: {type: local}\n")
    log_path = state_dir / LOG_FILE
    _raise_descriptor_limit()
    with log_path.open("wb") as log:
        process = subprocess.Popen(  # noqa: S603  # our own interpreter and words of ours
            [sys.executable, "-m", "ray.scripts.scripts", *_words(folder)],
            env=_environment(state_dir, folder),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            # A session of its own: Ctrl-C in the terminal does not reach it.
            start_new_session=True,
        )
    _children[process.pid] = process
    started = LocalRay("", process.pid, str(folder))
    try:
        begun(started)
        deadline = time.monotonic() + timeout_s
        while (address := _started_at(process, log_path, folder)) is None:
            if time.monotonic() > deadline:
                raise Unavailable(  # noqa: TRY301  # ends it like any other failure
                    what=f"Ray did not start in {timeout_s:g} s (--timeout gives more)",
                    where="",
                )
            waiting()
            time.sleep(_POLL_SECONDS)
    except BaseException:
        stop(started)
        raise
    return msgspec.structs.replace(started, address=address)


def stop(ray: LocalRay) -> None:
    """End every process of this Ray and no other, and remove its files; harmless when gone."""
    head = _head_of(ray)
    processes = processes_of(ray)
    if head is not None:
        with contextlib.suppress(psutil.NoSuchProcess):
            head.terminate()
        psutil.wait_procs(processes, timeout=_TERMINATE_SECONDS)
    for process in processes_of(ray, known=processes):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
    psutil.wait_procs(processes, timeout=_TERMINATE_SECONDS)
    child = _children.pop(ray.process_id, None)
    if child is not None:
        child.wait(timeout=_TERMINATE_SECONDS)
    if Path(ray.folder).name.startswith("presence-ray-"):
        shutil.rmtree(ray.folder, ignore_errors=True)


def is_running(ray: LocalRay) -> bool:
    """Whether the head process is still there."""
    return _head_of(ray) is not None


def processes_of(
    ray: LocalRay, *, known: list[psutil.Process] | None = None
) -> list[psutil.Process]:
    """All living processes of this Ray, and `known` ones."""
    found = {process.pid: process for process in known or [] if process.is_running()}
    for process in psutil.process_iter():
        if _is_of(process, ray):
            found[process.pid] = process
    return [process for process in found.values() if not _is_zombie(process)]


def write_secret(path: Path, content: bytes) -> None:
    """Write a file that only its owner can read, at no moment anybody else.

    Whoever is interrupted, or has no room on the disk, leaves what was there before.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.")
    written = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
        written.replace(path)
    finally:
        written.unlink(missing_ok=True)


def _raise_descriptor_limit() -> None:
    """A gateway holds a descriptor for each client, and children inherit the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _DESCRIPTORS if hard == resource.RLIM_INFINITY else min(hard, _DESCRIPTORS)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _environment(state_dir: Path, folder: Path) -> dict[str, str]:
    return {
        **os.environ,
        **settings_of(state_dir),
        _MARK: str(folder),
        # Ray renames its processes. Otherwise that wipes the mark from their visible environment.
        "SPT_NOENV": "1",
        # The home with `LAUNCHER_FILE`; packages of `pip install --user` stay in the real one.
        "HOME": str(folder),
        "PYTHONUSERBASE": site.getuserbase(),
    }


def _words(folder: Path) -> list[str]:
    return [
        "start",
        "--head",
        "--block",
        # A free one: several clusters share a machine.
        "--port=0",
        "--node-ip-address=127.0.0.1",
        f"--temp-dir={folder}",
        f"--num-cpus={_CPUS}",
        f"--object-store-memory={_OBJECT_STORE_BYTES}",
        "--include-dashboard=false",
        "--include-log-monitor=false",
        "--no-monitor",
        "--disable-usage-stats",
        "--log-color=false",
    ]


def written_address(folder: Path) -> str | None:
    """The address that Ray's head has written into its folder, `HOST:PORT`; None until it has.

    Ray creates the file empty and then fills it, both after it has said that it runs.
    """
    with contextlib.suppress(FileNotFoundError):
        address = (folder / _ADDRESS_FILE).read_text().strip()
        return address or None
    return None


def _started_at(process: subprocess.Popen[bytes], log_path: Path, folder: Path) -> str | None:
    """The address of a Ray that has started; None while it starts."""
    if process.poll() is not None:
        raise Unavailable(what=f"Ray ended at its start: {_last_words(log_path)}", where="")
    return written_address(folder) if _STARTED in log_path.read_bytes() else None


def _last_words(log_path: Path) -> str:
    """The end of a log that is removed with everything else of a start that failed."""
    lines = log_path.read_text(errors="replace").split("\n")
    return " | ".join([line.strip() for line in lines if line.strip()][-_LAST_LINES:])


def _head_of(ray: LocalRay) -> psutil.Process | None:
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(ray.process_id)
        if _is_of(process, ray) and not _is_zombie(process):
            return process
    return None


def _is_of(process: psutil.Process, ray: LocalRay) -> bool:
    try:
        return process.environ().get(_MARK) == ray.folder
    except (psutil.Error, OSError):
        return False  # Somebody else's, or gone.


def _is_zombie(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
