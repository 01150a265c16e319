"""What a zone keeps at Ray's head. That outlasts its actors, and all other machines."""

import asyncio
import base64
import json
from typing import Final

import msgspec
from ray.exceptions import RayError

from presence_actors.actors.directory import Directory
from presence_actors.actors.ray import actor_factory
from presence_actors.actors.ray.actor_factory import in_thread
from presence_actors.actors.settings import Settings
from presence_actors.errors import Unavailable

_DIRECTORY: Final = "directory"
_ROLL: Final = "roll"
#: Stands for the roll of a zone that has stopped without records.
_NO_RECORDS: Final = b"none"
_FAILED: Final = "failed"
#: `guardian` reads this one.
_WANTED: Final = "wanted"
_WRITE_SECONDS: Final = 10.0


class FailedRelease(msgspec.Struct, frozen=True):
    """A release whose nodes did not start, so that its rolling restart was taken back."""

    digest: str
    #: A sentence for the operator.
    text: str


def roll_of(zone: str) -> bytes | None:
    """Return the encoded roll of the last run, if it had records."""
    found = actor_factory.stored(_ROLL, zone)
    return None if found == _NO_RECORDS else found


def has_no_records(zone: str) -> bool:
    """Return whether the last run has stopped without any."""
    return actor_factory.stored(_ROLL, zone) == _NO_RECORDS


def note_roll(zone: str, encoded: bytes | None) -> None:
    """Replace the roll. None says that the zone has no records."""
    try:
        actor_factory.store(_ROLL, zone, encoded or _NO_RECORDS)
    except RayError as error:
        raise Unavailable(what=str(error), where="Ray's head") from error


def forget_roll(zone: str) -> None:
    """Withdraw `has_no_records`, since a new run may get some."""
    actor_factory.store(_ROLL, zone, None)


def failed_release(zone: str) -> FailedRelease | None:
    """Return the release that has last failed, unless an operator has asked for another try."""
    found = actor_factory.stored(_FAILED, zone)
    return msgspec.json.decode(found, type=FailedRelease) if found else None


def note_failed(zone: str, failed: FailedRelease | None) -> None:
    """Replace that release."""
    actor_factory.store(_FAILED, zone, None if failed is None else msgspec.json.encode(failed))


def note_wanted(zone: str, settings: Settings | None) -> None:
    """Tell the guardian which supervisor to start if Ray gives it up; with None, none.

    A guardian outlives upgrades, so the fields stay as they are.
    """
    if settings is None or not settings.release.is_shipped:
        actor_factory.store(_WANTED, zone, None)
        return
    number = settings.order.number
    order = msgspec.structs.replace(settings.order, number=number + 1, is_handover=True)
    successor = msgspec.msgpack.encode(msgspec.structs.replace(settings, order=order))
    environments = [
        json.loads(one.environment or "{}") for one in (settings, settings.fallback) if one
    ]
    wanted = {
        "settings": base64.b64encode(successor).decode(),
        "environment": environments[0],
        "uploads": [one["working_dir"] for one in environments if "working_dir" in one],
    }
    actor_factory.store(_WANTED, zone, json.dumps(wanted).encode())


def is_wanted(zone: str) -> bool:
    """Return whether a guardian is to keep a supervisor running."""
    return actor_factory.stored(_WANTED, zone) is not None


class DirectoryRecord:
    """Keeps the directory at Ray's head, before any actor gets it.

    A supervisor that restarts behind a cut would otherwise take the machines that it reaches for
    the whole zone. And one that is cut off from the head, and so is replaced, publishes nothing.
    """

    def __init__(self, settings: Settings) -> None:
        self._zone = settings.config.zone
        #: Tells it from the record of another release, or of an earlier cluster.
        self._author = f"{settings.generation}/\n".encode()
        self._version = 0
        self._writing: asyncio.Future[None] | None = None

    async def read(self) -> Directory:
        """Return the directory that an earlier supervisor has written, or an empty one."""
        found = await in_thread(actor_factory.stored, _DIRECTORY, self._zone) or b""
        if not found.startswith(self._author):
            return Directory()
        return Directory.from_bytes(found.removeprefix(self._author))

    async def write(self, directory: Directory) -> None:
        """Return once the head has this directory or a newer one, or raise `TimeoutError`."""
        async with asyncio.timeout(_WRITE_SECONDS):
            while self._version < directory.version:
                # A call waits for as long as the head is away, so there is one at a time.
                if self._writing is None or self._writing.done():
                    self._writing = asyncio.ensure_future(asyncio.to_thread(self._put, directory))
                await asyncio.shield(self._writing)

    def _put(self, directory: Directory) -> None:
        actor_factory.store(
            _DIRECTORY, self._zone, self._author + msgspec.msgpack.encode(directory)
        )
        self._version = directory.version
