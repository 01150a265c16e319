"""Keeps backups in a folder or a bucket, through fsspec. Every call may block on the network.

A home has for each zone:

* `ZONE-20270105T103000.123Z.sqlite`: a backup, named after its beginning.
* `ZONE.roll.json`: the roll at the newest backup, by which a start knows older files for such.
* `ZONE.complete`: the name of a backup, for as long as nothing has been confirmed since that.

The folder or the bucket must exist. Otherwise a volume that is not mounted would look empty.
"""

import contextlib
import datetime as dt
import logging
import os
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Custody
from presence_actors.errors import PresenceError, UsageError
from presence_actors.storage.errors import FileDamaged
from presence_actors.storage.folders import replace_durably, sync_folder
from presence_actors.storage.tables import decode_roll

_TIME: Final = "%Y%m%dT%H%M%S.%fZ"
_SUFFIX: Final = ".sqlite"
#: {scheme: the extra of this package that installs its driver}.
_EXTRAS: Final = {"s3": "s3", "gs": "gcs", "gcs": "gcs"}
#: The drivers would otherwise log each failed attempt with its trace.
_NOISY: Final = ("s3fs", "gcsfs", "botocore", "aiobotocore")


class HomeFailed(PresenceError):
    """A folder or a bucket is out of reach, or refuses."""


class Listing(NamedTuple):
    """What a home has of one zone."""

    #: {beginning of a backup: its size in bytes}, oldest first.
    backups: dict[WallMs, int]
    #: Whether there is a mark, and the backup that it names, if that is there.
    is_marked: bool = False
    complete: WallMs | None = None

    @property
    def newest(self) -> WallMs | None:
        """The beginning of the newest backup."""
        return max(self.backups, default=None)


def is_url(place: str) -> bool:
    """Return whether a place is no path of this machine."""
    return "://" in place


def open_place(place: str) -> tuple[Any, str]:
    """Return fsspec's file system for a place, and its path there. Makes no request.

    Raises:
        UsageError: The scheme is unknown, or its driver is not installed.
    """
    import fsspec  # type: ignore[import-untyped]  # noqa: PLC0415  # most commands need none

    for name in _NOISY:
        logging.getLogger(name).propagate = False
        logging.getLogger(name).handlers = [logging.NullHandler()]
    if not is_url(place):
        return fsspec.filesystem("file"), place
    try:
        system, path = fsspec.url_to_fs(place, use_listings_cache=False)
    except ImportError as error:
        extra = _EXTRAS.get(place.partition("://")[0])
        remedy = f'install "presence-actors[{extra}]"' if extra else str(error)
        raise UsageError(f"{place} needs a driver", remedy=remedy) from error
    except ValueError as error:
        raise UsageError(f"{place} is no address of files ({error})") from error
    return system, path


@contextlib.contextmanager
def _reaching(place: str) -> Iterator[tuple[Any, str]]:
    try:
        yield open_place(place)
    except PresenceError:
        raise
    except FileNotFoundError as error:
        raise HomeFailed(f"{place} does not exist") from error
    except Exception as error:  # Each driver has errors of its own.
        raise HomeFailed(
            f"{place} cannot be used ({str(error) or type(error).__name__})"
        ) from error


@contextlib.contextmanager
def fetched(place: str) -> Iterator[Path]:
    """Yield a file of this machine with the content of a place, or raise `HomeFailed`."""
    if not is_url(place):
        yield Path(place)
        return
    with tempfile.TemporaryDirectory() as folder:
        with _reaching(place) as (system, path):
            system.get_file(path, str(copy := Path(folder, "backup")))
        yield copy


@contextlib.contextmanager
def stored_at(place: str) -> Iterator[Path]:
    """Yield a path of this machine. A file that is left there replaces the place in one step."""
    if not is_url(place):
        yield Path(place)
        return
    with tempfile.TemporaryDirectory() as folder:
        yield (copy := Path(folder, "backup"))
        if copy.exists():
            with _reaching(place) as (system, path):
                system.put_file(str(copy), path)


def kind_of(place: str) -> str | None:
    """Return "file" or "directory", or None if there is nothing. A bucket has no empty folders."""
    with _reaching(place) as (system, path), contextlib.suppress(FileNotFoundError):
        return str(system.info(path)["type"])
    return "directory" if place.endswith("/") else None


class BackupHome:
    """One zone's part of a folder or a bucket. Its methods raise `HomeFailed`."""

    def __init__(self, place: str, zone: str) -> None:
        self._place, self._zone = place.rstrip("/") or place, zone
        self._mark, self._roll = f"{zone}.complete", f"{zone}.roll.json"

    def place_of(self, began: WallMs) -> str:
        """Return where a backup is kept."""
        return f"{self._place}/{self._name_of(began)}"

    def look(self) -> Listing:
        """Return what is there."""
        with _reaching(self._place) as (system, path):
            sizes = self._sizes(system, path)
            found = {at: size for name, size in sizes.items() if (at := self._time_of(name))}
            if self._mark not in sizes:
                return Listing(dict(sorted(found.items())))
            named = self._time_of(system.cat_file(f"{path}/{self._mark}").decode(errors="replace"))
        is_complete = bool(found) and named == max(found)
        return Listing(dict(sorted(found.items())), True, named if is_complete else None)  # noqa: FBT003

    def read_roll(self) -> list[Custody]:
        """Return the roll at the newest backup. An operator's backups have none."""
        with _reaching(self._place) as (system, path):
            with contextlib.suppress(FileNotFoundError, FileDamaged):
                return decode_roll(system.cat_file(f"{path}/{self._roll}")).custodies
            return []

    def write_roll(self, encoded: bytes) -> None:
        """Replace the roll."""
        self._write(self._roll, encoded)

    def mark(self, began: WallMs) -> None:
        """Record that a backup has all that was ever confirmed."""
        self._write(self._mark, self._name_of(began).encode())

    def withdraw_mark(self) -> None:
        """Remove the mark for good."""
        self._remove(self._mark)

    def delete(self, backups: Iterable[WallMs]) -> None:
        """Delete backups."""
        for began in backups:
            self._remove(self._name_of(began))

    def _sizes(self, system: Any, path: str) -> dict[str, int]:  # noqa: ANN401  # fsspec has no types
        try:
            entries = system.ls(path, detail=True)
        except FileNotFoundError:
            if not is_url(self._place) or not (bucket := path.partition("/")[0]) or bucket == path:
                raise
            system.ls(bucket)
            return {}
        return {one["name"].rpartition("/")[2]: one["size"] for one in entries}

    def _write(self, name: str, content: bytes) -> None:
        with _reaching(self._place) as (system, path):
            if is_url(self._place):
                system.pipe_file(f"{path}/{name}", content)
            else:
                (new := Path(path, f".{name}.{os.getpid()}")).write_bytes(content)
                replace_durably(new, Path(path, name))

    def _remove(self, name: str) -> None:
        with _reaching(self._place) as (system, path):
            with contextlib.suppress(FileNotFoundError):
                system.rm_file(f"{path}/{name}")
            if not is_url(self._place):
                sync_folder(Path(path))

    def _name_of(self, began: WallMs) -> str:
        time = dt.datetime.fromtimestamp(began // 1_000, dt.UTC)
        return f"{self._zone}-{time:%Y%m%dT%H%M%S}.{began % 1_000:03}Z{_SUFFIX}"

    def _time_of(self, name: str) -> WallMs | None:
        with contextlib.suppress(ValueError):
            time = dt.datetime.strptime(name, f"{self._zone}-{_TIME}{_SUFFIX}").replace(
                tzinfo=dt.UTC
            )
            return WallMs(round(time.timestamp() * 1_000))
        return None
