"""Lets `presence backup` and `restore` call the workers of a `presence serve`, in place of Ray.

The way is a Unix socket in the state folder. So only the server's own account can read all records,
and no proxy can expose them. A connection carries one call and its answer, in MessagePack.
"""

import asyncio
import contextlib
import logging
import os
import socket
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from inspect import isawaitable
from pathlib import Path
from typing import Any, Final

import msgspec

from crdt import Row, VersionVector
from presence_actors.actors.directory import Directory, Seat
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, ShardId
from presence_actors.core.replica.disk_writer import SavedUpTo
from presence_actors.core.stored import Restored, ShardChanges
from presence_actors.errors import PresenceError

_log = logging.getLogger(__name__)

_SOCKET: Final = "control"
#: The longest path of a Unix socket on macOS. Linux allows 107 bytes.
_PATH_BYTES_MAX: Final = 103
_ANSWER_SECONDS: Final = 30.0
#: A change of the working folder affects all threads, and a restore calls from several.
_changing_folder: Final = threading.Lock()
#: {method of a worker: the types of its arguments and of its result}.
_METHODS: Final[dict[str, tuple[Any, Any]]] = {
    "directory": (tuple[()], Directory),
    "export": (
        tuple[ShardId, NodeId | None, SavedUpTo],
        tuple[NodeId, ShardChanges, SavedUpTo] | None,
    ),
    "restore": (tuple[ShardId, list[Row], bool], dict[Restored, int] | str | None),
}


class ServerControl:
    """The caller's end, for the server with this state folder."""

    def __init__(self, folder: Path, config: ClusterConfig) -> None:
        self._folder = folder
        self.config = config

    def directory(self) -> Directory:
        """Return the zone's directory."""
        directory: Directory = self.ask(Seat(self.config.zone, "worker", 0), "directory")
        return directory

    def ask(
        self, seat: Seat, method: str, *arguments: object, timeout_s: float = _ANSWER_SECONDS
    ) -> Any:  # noqa: ANN401  # by method
        """Call a method of a worker. Raise `PresenceError` if the server does not answer."""
        try:
            with socket.socket(socket.AF_UNIX) as link, link.makefile("rb") as answer:
                link.settimeout(timeout_s)
                with _address_in(self._folder) as address:
                    link.connect(address)
                link.sendall(_encode((seat, method, arguments)))
                link.shutdown(socket.SHUT_WR)
                return _decode(answer.read(), _METHODS[method][1])
        except (OSError, msgspec.DecodeError) as error:
            raise PresenceError(
                f"presence serve does not answer at {self._folder / _SOCKET} ({error}); wait "
                "until it has started"
            ) from error


@contextlib.asynccontextmanager
async def answering_calls(folder: Path, seats: Mapping[Seat, object]) -> AsyncIterator[None]:
    """Be the server's end. The caller must be the only server of this state folder."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, msgspec.DecodeError):
            seat, method, raw = _decode(await reader.read(), tuple[Seat, str, msgspec.Raw])
            arguments = _decode(raw, _METHODS[method][0])
            result = getattr(seats[seat], method)(*arguments)
            writer.write(_encode(await result if isawaitable(result) else result))

    path = folder / _SOCKET
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        try:
            path.unlink(missing_ok=True)
            with _address_in(folder) as address:
                listener.bind(address)
            path.chmod(0o600)
            stack.callback((await asyncio.start_unix_server(answer, sock=listener)).close)
        except OSError as error:  # Some shared folders cannot hold a socket.
            _log.warning("BackupsUnavailable path=%s reason=%r", path, str(error))
        yield


@contextlib.contextmanager
def _address_in(folder: Path) -> Iterator[str]:
    """Yield a name of the socket that is short enough."""
    if len(os.fsencode(folder / _SOCKET)) <= _PATH_BYTES_MAX:
        yield str(folder / _SOCKET)
    else:
        with _changing_folder, contextlib.chdir(folder):
            yield _SOCKET


def _encode(value: object) -> bytes:
    return msgspec.msgpack.encode(value, enc_hook=lambda vector: dict(vector.pairs()))


def _decode(data: bytes, kind: Any) -> Any:  # noqa: ANN401  # by kind
    return msgspec.msgpack.decode(data, type=kind, dec_hook=lambda _, pairs: VersionVector(pairs))
