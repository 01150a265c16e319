"""Starts a local Ray as a child process, and stops exactly its processes.

`ray stop` is not used, because it stops every Ray on the machine. Instead, all processes of a local
Ray inherit an environment variable with the name of its unique folder. Process ids and start times
are less reliable: after a reboot they can match unrelated processes.

A local Ray listens on loopback only, and requires a token generated for this cluster.
"""

import contextlib
import os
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

from presence_actors.actors.local.secret_files import write_secret
from presence_actors.errors import Unavailable
from presence_actors.runtime.process import raise_descriptor_limit

TOKEN_FILE: Final = "ray_token"  # noqa: S105  # a file name
#: The path of Ray's output in the state folder. It outlives the Ray.
LOG_FILE: Final = "logs/ray_output.log"
#: Without this file in its home folder, Ray's head queries cloud metadata services, even with
#: `--disable-usage-stats`.
LAUNCHER_FILE: Final = "ray_bootstrap_config.yaml"

_FOLDER_PREFIX: Final = "presence-ray-"
_POLL_SECONDS: Final = 0.05
#: Number of log lines to quote when Ray fails to start.
_LAST_LINES: Final = 3
#: How many of Ray's files with errors outlive it, and how much of each.
_ERROR_FILES: Final = 50
_ERROR_BYTES: Final = 16_000
_TERMINATE_SECONDS: Final = 10.0
_STARTED: Final = b"Ray runtime started"
_TOKEN_BYTES: Final = 32
#: The file to which Ray's head writes its address.
_ADDRESS_FILE: Final = "ray_current_cluster"
#: Actors request none, but only a Ray with CPUs gets actors.
_CPUS: Final = 8
#: Of the 107 bytes that the path of a socket may have, Ray and our own folders take up to 90.
_PARENT_BYTES_MAX: Final = 17
_OBJECT_STORE_BYTES: Final = 100_000_000

#: Environment variable that marks every process of a local Ray. Its value is the Ray's folder.
_MARK: Final = "PRESENCE_RAY_FOLDER"

#: {process id: head started by this process}, kept so that `stop` can reap the child.
_children: Final[dict[int, subprocess.Popen[bytes]]] = {}

#: What a Ray on several machines needs too; see `deploy/ray.env`.
COMMON_SETTINGS: Final = {
    # Actors serve clients: they are not background work.
    "RAY_worker_niceness": "0",
    # Otherwise Ray kills the actors, which use little memory, when another program exhausts it.
    "RAY_memory_monitor_refresh_ms": "0",
    # Otherwise the kernel does the same: Ray marks its actors as the first to be killed.
    "RAY_worker_oom_score_adjustment": "0",
    # Task events are unused, and reporting them costs 8 % of each call.
    "RAY_task_events_report_interval_ms": "0",
    # Ray's statistics of its own event loops are unused, and add to the cost of each of its timers.
    "RAY_event_stats": "0",
    # A few lasting actors need these checks far less often than several times a second.
    "RAY_raylet_check_gc_period_milliseconds": "5000",
    "RAY_kill_idle_workers_interval_ms": "2000",
    "RAY_local_fs_monitor_interval_ms": "5000",
    # Otherwise the head reports to Ray's developers that usage statistics are disabled.
    "RAY_USAGE_STATS_REPORT_URL": "",
    "RAY_health_check_initial_delay_ms": "5000",
    "RAY_health_check_period_ms": "1000",
    "RAY_health_check_timeout_ms": "2000",
    "RAY_health_check_failure_threshold": "8",
}
_SETTINGS: Final = COMMON_SETTINGS | {
    # Declares a single-machine cluster. Only then does Ray restrict itself to loopback.
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    # One machine has no others to report its resources to, or to fetch objects from.
    "RAY_raylet_report_resources_period_milliseconds": "2000",
    "RAY_gcs_pull_resource_loads_period_milliseconds": "10000",
    "RAY_object_manager_timer_freq_ms": "2000",
    # The gateways have already closed their connections at shutdown. Ray's drain would only wait
    # for the detached actors, which never exit.
    "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S": "0",
}


class LocalRay(msgspec.Struct, frozen=True):
    """A Ray started by `start`, with enough data to find exactly its processes again."""

    address: str
    process_id: int
    #: Ray's own files. Not in the state directory: paths of Unix sockets must be short.
    folder: str
    #: The file with Ray's output.
    log: str = ""


def settings_of(state_dir: Path) -> dict[str, str]:
    """Return the environment variables needed to connect to the local Ray of `state_dir`."""
    token = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN_PATH": str(state_dir / TOKEN_FILE)}
    return {**_SETTINGS, **token}


def start(
    state_dir: Path,
    *,
    on_spawn: Callable[[LocalRay], None] = lambda _ray: None,
    on_wait: Callable[[], None] = lambda: None,
    timeout_s: float = 60.0,
) -> LocalRay:
    """Start a Ray on free ports and wait until it is running.

    Args:
        state_dir: The folder for its token and log.
        on_spawn: Called as soon as the first process exists. The address is still empty.
        on_wait: Called periodically until Ray is running.
        timeout_s: Time limit for the start.

    Raises:
        Unavailable: Ray failed to start. Nothing is left running.
    """
    log_path = state_dir / LOG_FILE
    log_path.parent.mkdir(mode=0o700, exist_ok=True)
    with contextlib.suppress(FileNotFoundError):
        # A service manager starts again at once, which would overwrite the cause of a failure.
        log_path.replace(f"{log_path}.1")
    write_secret(state_dir / TOKEN_FILE, secrets.token_hex(_TOKEN_BYTES).encode())
    # Ray opens its folder to all accounts, so a private folder encloses it.
    folder = Path(tempfile.mkdtemp(prefix=_FOLDER_PREFIX, dir=_short_temporary_folder())) / "ray"
    folder.mkdir()
    (folder / LAUNCHER_FILE).write_text("provider: {type: local}\n")
    raise_descriptor_limit()
    with log_path.open("wb") as log:
        process = subprocess.Popen(  # noqa: S603  # this interpreter, with trusted arguments
            [sys.executable, "-m", "ray.scripts.scripts", *_start_arguments(folder)],
            env=_environment(state_dir, folder),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            # A separate session keeps Ctrl-C in the terminal from reaching Ray.
            start_new_session=True,
        )
    _children[process.pid] = process
    started = LocalRay("", process.pid, str(folder), str(log_path.absolute()))
    try:
        on_spawn(started)
        deadline = time.monotonic() + timeout_s
        while (address := _started_at(process, log_path, folder)) is None:
            if time.monotonic() > deadline:
                raise Unavailable(  # noqa: TRY301  # cleaned up like any other failure
                    what=f"Ray did not start in {timeout_s:g} s "
                    f"(increase --timeout; its log is {log_path})",
                    where="",
                )
            on_wait()
            time.sleep(_POLL_SECONDS)
    except BaseException:
        stop(started)
        raise
    return msgspec.structs.replace(started, address=address)


def discard_log(state_dir: Path) -> None:
    """Delete the log of the latest start, and put back the one that it has displaced."""
    log_path = state_dir / LOG_FILE
    log_path.unlink(missing_ok=True)
    with contextlib.suppress(FileNotFoundError):
        Path(f"{log_path}.1").replace(log_path)
    with contextlib.suppress(OSError):
        log_path.parent.rmdir()


def stop(ray: LocalRay) -> None:
    """Stop exactly the processes of this Ray and remove its files. Safe if already stopped."""
    head = _head_of(ray)
    processes = processes_of(ray)
    if head is not None:
        with contextlib.suppress(psutil.NoSuchProcess):
            head.terminate()
        psutil.wait_procs(processes, timeout=_TERMINATE_SECONDS)
    for process in processes_of(ray, include=processes):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
    psutil.wait_procs(processes, timeout=_TERMINATE_SECONDS)
    child = _children.pop(ray.process_id, None)
    if child is not None:
        child.wait(timeout=_TERMINATE_SECONDS)
    _keep_errors(ray)
    if (enclosing := Path(ray.folder).parent).name.startswith(_FOLDER_PREFIX):
        shutil.rmtree(enclosing, ignore_errors=True)


def is_running(ray: LocalRay) -> bool:
    """Return whether the head process is running."""
    return _head_of(ray) is not None


def processes_of(
    ray: LocalRay, *, include: list[psutil.Process] | None = None
) -> list[psutil.Process]:
    """Return the running processes of this Ray, plus those in `include` that are running."""
    found = {process.pid: process for process in include or [] if process.is_running()}
    for process in psutil.process_iter():
        if _belongs_to(process, ray):
            found[process.pid] = process
    return [process for process in found.values() if not _is_zombie(process)]


def _keep_errors(ray: LocalRay) -> None:
    """Append to Ray's log the last errors of its processes, such as the trace of a crash."""
    with contextlib.suppress(OSError), Path(ray.log).open("ab") as log:
        paths = (Path(ray.folder) / "session_latest" / "logs").glob("*.err")
        for path in sorted(paths, key=lambda path: path.stat().st_mtime)[-_ERROR_FILES:]:
            with path.open("rb") as file:
                file.seek(max(0, path.stat().st_size - _ERROR_BYTES))
                # Ray labels each file with lines such as `:job_id:01000000`.
                errors = b"".join(line for line in file if not line.startswith(b":"))
            if errors.strip():
                log.write(f"\n== {path.name}\n".encode() + errors)


def _short_temporary_folder() -> str:
    """Return the temporary folder, unless Ray's sockets would have too long a path there."""
    usual = tempfile.gettempdir()
    return usual if len(os.fsencode(usual)) <= _PARENT_BYTES_MAX else "/tmp"  # noqa: S108  # for mkdtemp


def _environment(state_dir: Path, folder: Path) -> dict[str, str]:
    return {
        **os.environ,
        **settings_of(state_dir),
        _MARK: str(folder),
        # Ray renames its processes, which would otherwise erase `_MARK` from their environment as
        # other processes see it.
        "SPT_NOENV": "1",
        # This home has `LAUNCHER_FILE`. Packages from `pip install --user` stay in the real home.
        "HOME": str(folder),
        "PYTHONUSERBASE": site.getuserbase(),
    }


def _start_arguments(folder: Path) -> list[str]:
    return [
        "start",
        "--head",
        "--block",
        # Pick free ports: several clusters can share a machine, and would race for Ray's range.
        "--port=0",
        "--min-worker-port=0",
        "--max-worker-port=0",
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
    """Return the `HOST:PORT` that Ray's head wrote to its folder, or None if it has not yet.

    Ray first logs that it has started, then creates an empty file, then fills it.
    """
    with contextlib.suppress(FileNotFoundError):
        address = (folder / _ADDRESS_FILE).read_text().strip()
        return address or None
    return None


def _started_at(process: subprocess.Popen[bytes], log_path: Path, folder: Path) -> str | None:
    """Return Ray's address, or None while Ray is still starting."""
    if process.poll() is not None:
        what = f"Ray exited during startup: {_log_tail(log_path)} (its log is {log_path})"
        raise Unavailable(what=what, where="")
    return written_address(folder) if _STARTED in log_path.read_bytes() else None


def _log_tail(log_path: Path) -> str:
    """Return the last lines of the log as one line."""
    lines = log_path.read_text(errors="replace").split("\n")
    return " | ".join([line.strip() for line in lines if line.strip()][-_LAST_LINES:])


def _head_of(ray: LocalRay) -> psutil.Process | None:
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(ray.process_id)
        if _belongs_to(process, ray) and not _is_zombie(process):
            return process
    return None


def _belongs_to(process: psutil.Process, ray: LocalRay) -> bool:
    try:
        return process.environ().get(_MARK) == ray.folder
    except psutil.Error, OSError:
        return False  # The process belongs to another user or has exited.


def _is_zombie(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
