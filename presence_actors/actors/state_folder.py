"""What a machine remembers of the cluster that was started from it: one folder for each zone."""

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.actors.addresses import bracketed, local_host
from presence_actors.actors.local_ray import LocalRay, write_secret
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.errors import UsageError

STATE_FILE: Final = "state.json"
LINK_SECRET_FILE: Final = "cluster_secret"  # noqa: S105  # a name
_END_FILE: Final = "last_end"
_CLIENT_KEY_FILE: Final = "client_key"
#: The version of `STATE_FILE`. A file without one has version 0.
VERSION: Final = 1
_LOCK_FILE: Final = "lock"
_STATES_VARIABLE: Final = "PRESENCE_STATE_DIR"


def states_folder() -> Path:
    """Where this machine remembers its clusters, in a folder for each zone."""
    root = os.environ.get(_STATES_VARIABLE)
    return Path(root) if root else Path.home() / ".local/state/presence-actors"


def command_for(zone: str, words: str) -> str:
    """What an operator types to do this to a zone: its name may be left out for the first one.

    >>> command_for("a", "down"), command_for("b", "down")
    ('presence down', 'presence down --zone b')
    """
    named = "" if zone == ClusterConfig().zone else f" --zone {zone}"
    return f"presence {words}{named}"


class ClusterState(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster that was started from here. No secrets."""

    config: ClusterConfig
    #: Of its Ray.
    address: str
    #: None if the Ray is somebody else's.
    local_ray: LocalRay | None

    def gateway_urls(self) -> list[str]:
        """Where programs of this machine find the gateways; none if those are on another Ray."""
        if self.local_ray is None:
            return []
        host = bracketed(local_host(self.config.host))
        ports = range(self.config.port, self.config.port + self.config.gateways)
        return [f"ws://{host}:{port}" for port in ports]


class _Version(msgspec.Struct, frozen=True):
    version: int = 0


class _StateFile(ClusterState, frozen=True, kw_only=True):
    version: int = VERSION


class StateFolder:
    """The folder of one zone; made when something is first written."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> ClusterState | None:
        """The cluster that was started from here and not ended, as far as is known.

        Raises:
            UsageError: The file is not one of ours, cannot be read, or is of a newer release.
        """
        path = self.path / STATE_FILE
        with self._usable():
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
                remedy="end the processes of that cluster by hand and remove the file",
            ) from error

    def write(self, state: ClusterState) -> None:
        """Remember a cluster; readable by its owner only."""
        self._make()
        content = _StateFile(**msgspec.structs.asdict(state))
        write_secret(self.path / STATE_FILE, msgspec.json.format(msgspec.json.encode(content)))

    def write_link_secret(self, secret: bytes) -> None:
        """Remember the secret of the peer links."""
        self._make()
        write_secret(self.path / LINK_SECRET_FILE, secret.hex().encode())

    def read_link_secret(self) -> bytes:
        """The secret of the peer links, as it was written.

        Raises:
            UsageError: It cannot be read.
        """
        with self._usable():
            return (self.path / LINK_SECRET_FILE).read_bytes()

    def write_client_key(self, key: bytes | None) -> None:
        """Remember the key of the clients' tokens, if they have one: commands here sign some."""
        self._make()
        path = self.path / _CLIENT_KEY_FILE
        if key is None:
            path.unlink(missing_ok=True)
        else:
            write_secret(path, key)

    def read_client_key(self) -> bytes | None:
        """The key of the clients' tokens; None if the cluster has none, or one that is not known.

        Raises:
            UsageError: It cannot be read.
        """
        with self._usable():
            try:
                return (self.path / _CLIENT_KEY_FILE).read_bytes()
            except FileNotFoundError:
                return None

    def note_end(self, ended: WallMs | None) -> None:
        """Remember, until the next end, that clients of this cluster may come back.

        Args:
            ended: Since when they have nowhere to be; 0 if nobody knows, None if there are none.
        """
        self._make()
        path = self.path / _END_FILE
        if ended is None:
            path.unlink(missing_ok=True)
        else:
            write_secret(path, str(ended).encode())

    def read_end(self) -> WallMs | None:
        """When the last cluster ended whose clients may come back; None if there is none such."""
        with self._usable():
            if (self.path / STATE_FILE).exists():
                # It ended in a crash, or with its machine.
                return WallMs(0)
            with contextlib.suppress(FileNotFoundError, ValueError):
                return WallMs(int((self.path / _END_FILE).read_bytes()))
        return None

    def forget(self) -> None:
        """Remove everything but the note of an end; without that, the folder, too."""
        for path in list(self.path.glob("*")):
            if path.name != _END_FILE:
                path.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            self.path.rmdir()

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Nobody else starts or ends this zone's cluster meanwhile.

        Raises:
            UsageError: Somebody is doing so right now, or the folder cannot be used.
        """
        self._make()
        with self._usable():
            opened = (self.path / _LOCK_FILE).open("w")
        with opened as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as error:
                raise UsageError(
                    f"the cluster in {self.path} is being started or ended at this moment",
                    remedy="wait for that, then try again",
                ) from error
            yield

    @contextlib.contextmanager
    def _usable(self) -> Iterator[None]:
        """What the system refuses here is for the operator to mend."""
        try:
            yield
        except OSError as error:
            raise UsageError(
                f"the state folder {self.path} cannot be used ({error.strerror})",
                remedy=f"see to it, or name another folder for all zones in ${_STATES_VARIABLE}",
            ) from error

    def _make(self) -> None:
        with self._usable():
            self.path.mkdir(parents=True, exist_ok=True)
            self.path.chmod(0o700)
