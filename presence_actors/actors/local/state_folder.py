"""Stores the state of the clusters started from this machine, in one folder per zone.

A zone that joins another zone of this machine finds their link secret there (`find_secret`).
"""

import contextlib
import fcntl
import os
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec
import psutil

from presence_actors.actors.local import local_ray
from presence_actors.actors.local.addresses import bracketed, local_host
from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.actors.local.secret_files import write_secret
from presence_actors.actors.local.server_process import ServerProcess
from presence_actors.config import NO_DATA, ClusterConfig, parse_address
from presence_actors.core.instants import WallMs
from presence_actors.errors import ConfigError, UsageError
from presence_actors.links.cluster_secret import SECRET_SIZE_MIN, ClusterSecret
from presence_actors.runtime.operator_files import plain_key

STATE_FILE: Final = "state.json"
LINK_SECRET_FILE: Final = "cluster_secret"  # noqa: S105  # a file name
_GATEWAYS_FILE: Final = "gateways"
_END_FILE: Final = "last_end"
_ROLL_FILE: Final = "roll"
_CONSOLE_LINKS_FILE: Final = "console_links"
_CLIENT_KEY_FILE: Final = "client_key"
#: The version of `STATE_FILE`. Earlier ones only lack fields, which get their defaults.
VERSION: Final = 4
_DATA_FOLDER: Final = "data"
_LOG_FOLDER: Final = "logs"
#: Names the folder of the log, if that is elsewhere.
_LOG_FOLDER_FILE: Final = "log_folder"
_LOCK_FILE: Final = "lock"
_STATES_VARIABLE: Final = "PRESENCE_STATE_DIR"


def states_folder() -> Path:
    """Return the parent of all zones' state folders."""
    root = os.environ.get(_STATES_VARIABLE)
    return Path(root) if root else Path.home() / ".local/state/presence-actors"


def command_for(zone: str, arguments: str) -> str:
    """Return the command line for a zone, omitting `--zone` for the default zone.

    >>> command_for("a", "down"), command_for("b", "down")
    ('presence down', 'presence down --zone b')
    """
    named = "" if zone == ClusterConfig().zone else f" --zone {zone}"
    return f"presence {arguments}{named}"


def not_running(zone: str) -> UsageError:
    """Return the error for a zone that has no recorded cluster."""
    return UsageError(
        f"no cluster {zone} is running here", remedy=f"start one with: {command_for(zone, 'up')}"
    )


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a cluster that was started from this machine. Contains no secrets."""

    config: ClusterConfig
    #: The address of the cluster's Ray.
    address: str
    #: None if the cluster runs on an external Ray, or on none.
    local_ray: LocalRay | None
    #: The generation of the settings that the folder has the secrets of.
    generation: str = ""
    #: Set if `presence serve` runs the zone, without Ray.
    server: ServerProcess | None = None

    @property
    def is_external(self) -> bool:
        """Whether the cluster runs on an external Ray, and so perhaps on other machines."""
        return self.local_ray is None and self.server is None

    def is_alive(self) -> bool:
        """Return whether the local Ray or server is running. An external Ray is assumed to be."""
        if self.server is not None:
            return self.server.is_running()
        return self.local_ray is None or local_ray.is_running(self.local_ray)

    def require_alive(self) -> None:
        """Raise `UsageError` if the local Ray or server is gone."""
        if not self.is_alive():
            gone = "Ray" if self.server is None else "process"
            raise UsageError(
                f"cluster {self.config.zone} was started here, but its {gone} is gone",
                remedy=f"clean up with: {command_for(self.config.zone, 'down')}",
            )

    def gateway_urls(self) -> list[str]:
        """Return the gateways' URLs for local programs; empty if the Ray is external."""
        if self.is_external:
            return []
        host = bracketed(local_host(self.config.host))
        ports = range(self.config.port, self.config.port + self.config.nodes)
        return [f"ws://{host}:{port}" for port in ports]


class _Version(msgspec.Struct, frozen=True):
    version: int = 0


class _StateFile(ClusterState, frozen=True, kw_only=True):
    version: int = VERSION


class StateFolder:
    """Reads and writes the state folder of one zone. The first write creates the folder."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> ClusterState | None:
        """Return the recorded cluster, which may have crashed since, or None if there is none.

        Raises:
            UsageError: The file is invalid, unreadable, or from a newer release.
        """
        path = self.path / STATE_FILE
        with self._translated_errors():
            try:
                text = path.read_bytes()
            except FileNotFoundError:
                return None
        try:
            version = msgspec.json.decode(text, type=_Version).version
            if version > VERSION:
                raise UsageError(
                    f"{path} has version {version}, and this release reads up to {VERSION}",
                    remedy="use the release of presence-actors that started that cluster",
                )
            return msgspec.json.decode(text, type=ClusterState)
        except msgspec.DecodeError as error:
            raise UsageError(
                f"{path} cannot be read ({error})",
                remedy="stop the processes of that cluster manually and remove the file",
            ) from error

    def write(self, state: ClusterState) -> None:
        """Record a cluster in a file that only its owner can read."""
        self._make()
        content = _StateFile(**msgspec.structs.asdict(state))
        write_secret(self.path / STATE_FILE, msgspec.json.format(msgspec.json.encode(content)))
        self._note_log_folder(state.config.logs)

    def write_link_secret(self, secret: bytes) -> None:
        """Store the secret of the peer links."""
        self._make()
        write_secret(self.path / LINK_SECRET_FILE, secret.hex().encode())

    def read_link_secret(self) -> bytes:
        """Return the secret of the peer links as stored, in hexadecimal.

        Raises:
            UsageError: The file cannot be read.
        """
        with self._translated_errors():
            return (self.path / LINK_SECRET_FILE).read_bytes()

    def write_client_key(self, key: bytes | None) -> None:
        """Store the key of client tokens, so that local commands can sign; None removes it."""
        self._make()
        path = self.path / _CLIENT_KEY_FILE
        if key is None:
            path.unlink(missing_ok=True)
        else:
            write_secret(path, key)

    def read_client_key(self) -> bytes | None:
        """Return the key of client tokens, or None if no key is stored.

        Raises:
            UsageError: The file cannot be read.
        """
        with self._translated_errors():
            try:
                return (self.path / _CLIENT_KEY_FILE).read_bytes()
            except FileNotFoundError:
                return None

    def note_gateways(self, urls: Iterable[str]) -> None:
        """Remember where gateways have listened, if the folder can be written to."""
        path, text = self.path / _GATEWAYS_FILE, "\n".join(dict.fromkeys(urls)).encode()
        with contextlib.suppress(OSError):
            if (self.path / STATE_FILE).exists() and not (
                path.exists() and path.read_bytes() == text
            ):
                write_secret(path, text)

    def gateway_urls(self, state: ClusterState) -> list[str]:
        """Return the gateways' URLs without asking Ray. Those on an external Ray may have moved."""
        if state.is_external:
            with contextlib.suppress(OSError, ValueError):
                return (self.path / _GATEWAYS_FILE).read_text().split()
        return state.gateway_urls()

    def note_end(self, ended: WallMs | None) -> None:
        """Record whether clients of the stopping cluster may reconnect. The next stop replaces it.

        Args:
            ended: When the clients lost the cluster; 0 if unknown, None if there were no clients.
        """
        self._make()
        write_end(self.path / _END_FILE, ended)

    def read_end(self) -> WallMs | None:
        """Return when the previous cluster stopped, or None if no clients may reconnect."""
        with self._translated_errors():
            if (self.path / STATE_FILE).exists():
                # The cluster crashed or its machine went down, so the time is unknown.
                return WallMs(0)
            return read_end(self.path / _END_FILE)

    def note_roll(self, encoded: bytes | None) -> None:
        """Remember which records the zone's next start should find; with None, that it has none."""
        with contextlib.suppress(OSError):  # The earlier roll still shows that the zone has run.
            if encoded is None:
                (self.path / _ROLL_FILE).unlink(missing_ok=True)
            else:
                write_secret(self.path / _ROLL_FILE, encoded)

    def read_roll(self) -> bytes | None:
        """Return what `note_roll` has recorded."""
        with self._translated_errors(), contextlib.suppress(FileNotFoundError):
            return (self.path / _ROLL_FILE).read_bytes()
        return None

    def note_console_link(self, digest: str, expires_s: int) -> None:
        """Remember a link to the console, so that later starts admit it until it expires."""
        links = {**self.read_console_links(), digest: expires_s}
        with contextlib.suppress(OSError):  # The link still works until the next start.
            write_secret(self.path / _CONSOLE_LINKS_FILE, msgspec.json.encode(links))

    def read_console_links(self) -> dict[str, int]:
        """Return {digest: expiry} of the links to the console that have not expired."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            text = (self.path / _CONSOLE_LINKS_FILE).read_bytes()
            links = msgspec.json.decode(text, type=dict[str, int])
            return {digest: end for digest, end in links.items() if end > time.time()}
        return {}

    def data_folder(self, config: ClusterConfig) -> Path | None:
        """Return the absolute path of the folder for users' records, or None if there is none."""
        if config.data == NO_DATA:
            return None
        return Path(config.data or self.path / _DATA_FOLDER).expanduser().absolute()

    def log_folder(self, config: ClusterConfig | None = None) -> Path:
        """Return the absolute path of the folder for the log; without `config`, the default."""
        chosen = "" if config is None else config.logs
        return Path(chosen or self.path / _LOG_FOLDER).absolute()

    def read_log_folder(self) -> Path | None:
        """Return the folder for the log of the latest cluster, or None if that is the default."""
        with self._translated_errors(), contextlib.suppress(FileNotFoundError):
            return Path(os.fsdecode((self.path / _LOG_FOLDER_FILE).read_bytes()))
        return None

    def forget(self) -> None:
        """Remove all files except the log and what the next start needs, then empty folders."""
        kept = [_END_FILE, _LOG_FOLDER_FILE, _ROLL_FILE]
        if self.read_console_links():
            kept.append(_CONSOLE_LINKS_FILE)
        for path in list(self.path.glob("*")):
            if path.name not in kept and ".sqlite" not in path.name and not path.is_dir():
                path.unlink(missing_ok=True)
        for folder in (self.path / _DATA_FOLDER, self.path):
            with contextlib.suppress(OSError):
                folder.rmdir()

    @contextlib.contextmanager
    def borrowed(self) -> Iterator[str]:
        """Lend the folder to a throwaway cluster, and yield a temporary folder for its log.

        That cluster does not wait for the clients of the zone's own, nor the other way round.
        """
        ended, logs = self.read_end(), self.read_log_folder()
        self.note_end(None)
        try:
            with tempfile.TemporaryDirectory(prefix=f"{_LOG_FOLDER}-", dir=self.path) as temporary:
                yield str(Path(temporary).absolute())
            local_ray.discard_log(self.path)  # Not after a failed start, whose error refers to it.
        finally:
            self.note_end(ended)
            self._note_log_folder(logs)
            with contextlib.suppress(OSError):
                self.path.rmdir()

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the lock that keeps other processes from starting or stopping this zone.

        Raises:
            UsageError: Another process holds the lock, or the folder cannot be used.
        """
        self._make()
        with self._translated_errors():
            opened = (self.path / _LOCK_FILE).open("w")
        with opened as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise UsageError(
                    f"the cluster in {self.path} is being started or stopped by another process",
                    remedy="wait for it to finish, then try again",
                ) from error
            yield

    @contextlib.contextmanager
    def _translated_errors(self) -> Iterator[None]:
        """Translate an `OSError` into a `UsageError`, because the operator has to fix it."""
        try:
            yield
        except OSError as error:
            raise UsageError(
                f"the state folder {self.path} cannot be used ({error.strerror})",
                remedy=f"fix it, or set another folder for all zones in ${_STATES_VARIABLE}",
            ) from error

    def _note_log_folder(self, folder: Path | str | None) -> None:
        if folder:
            write_secret(self.path / _LOG_FOLDER_FILE, os.fsencode(folder))
        else:
            (self.path / _LOG_FOLDER_FILE).unlink(missing_ok=True)

    def _make(self) -> None:
        with self._translated_errors():
            self.path.mkdir(parents=True, exist_ok=True)
            self.path.chmod(0o700)


def end_file_in(data_folder: Path, zone: str) -> Path:
    """Return where a server in one process records the end of its run, beside its records."""
    return data_folder / f"{zone}.last_end"


def write_end(path: Path, ended: WallMs | None) -> None:
    """Record the end of a run in a file; see `StateFolder.note_end`."""
    if ended is None:
        path.unlink(missing_ok=True)
        return
    try:
        write_secret(path, str(ended).encode())
    except OSError:
        # A full disk must not keep a cluster from stopping. An empty file needs no room.
        with contextlib.suppress(OSError):
            path.write_bytes(b"")


def read_end(path: Path) -> WallMs | None:
    """Return what `write_end` has recorded."""
    with contextlib.suppress(FileNotFoundError, ValueError):
        return WallMs(int(path.read_bytes() or 0))
    return None


def zones_of(states: Path) -> list[StateFolder]:
    """Return the state folders of all zones on this machine."""
    return [StateFolder(path) for path in sorted(states.glob("*")) if path.is_dir()]


def parse_secret(text: bytes, source: str) -> bytes:
    """Return the encoded `ClusterSecret` in a file's content, which may be in hexadecimal.

    Raises:
        ConfigError: The secret is too short or damaged.
    """
    # A byte-order mark counts as a part of a secret that is too short without it.
    secret = plain if len(plain := plain_key(text)) >= SECRET_SIZE_MIN else text.strip()
    with contextlib.suppress(ValueError):
        secret = bytes.fromhex(secret.decode("ascii"))
    if len(secret) < SECRET_SIZE_MIN:
        raise ConfigError(
            "secret-file", source, f"must hold at least {SECRET_SIZE_MIN} bytes of a secret"
        )
    try:
        return ClusterSecret.decode(secret).encode()
    except ValueError as error:
        raise ConfigError("secret-file", source, f"{error}; copy the file again") from error


def find_secret(config: ClusterConfig, states: Path) -> bytes:
    """Return the secret of the zone to join, which must have been started on this machine.

    Args:
        config: The configuration with the addresses to join.
        states: The parent of all zones' state folders.

    Raises:
        UsageError: No zone recorded in `states` listens at any of the addresses.
    """
    addresses = [parse_address("join", text) for text in config.join]
    damaged = ""
    for folder in zones_of(states):
        try:
            state = folder.read()
        except UsageError as error:
            # Probably an unrelated zone. Mention the error only if no other zone matches.
            damaged = f" ({error.reason})"
            continue
        if state is None or state.config.zone == config.zone:
            continue
        if any(_listens(state, host, port) for host, port in addresses):
            return parse_secret(folder.read_link_secret(), str(folder.path / LINK_SECRET_FILE))
    raise UsageError(
        f"no zone on this machine listens at {', '.join(config.join)}{damaged}",
        remedy="check the address; for a zone on another machine, copy the file "
        f"{LINK_SECRET_FILE} from its state folder and pass it with --secret-file",
    )


def _listens(state: ClusterState, host: str, port: int) -> bool:
    """Return whether local information shows a worker of this cluster at the address."""
    config = state.config
    if config.link_host not in (host, "node"):
        return False
    if config.link_port:
        return config.link_port <= port < config.link_port + config.nodes
    if state.local_ray is None:
        return False
    for process in local_ray.processes_of(state.local_ray):
        with contextlib.suppress(psutil.Error):
            for connection in process.net_connections("tcp"):
                if connection.status == psutil.CONN_LISTEN and connection.laddr.port == port:
                    return True
    return False
