"""Collects for a start what the places that outlast the machines know of earlier runs."""

import contextlib
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Final

from msgspec.structs import replace

from presence_actors.actors.settings import Remembered, Settings
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Custody
from presence_actors.core.replica.roll import Roll
from presence_actors.storage.backup_home import BackupHome, HomeFailed, Listing
from presence_actors.storage.errors import FileDamaged
from presence_actors.storage.tables import decode_roll

#: A start waits this long for the backups, and then serves what it has.
_LOOK_SECONDS: Final = 10.0


def recalled(settings: Settings, notes: Iterable[bytes | None]) -> Settings:
    """Return the settings of a start with what is remembered.

    Args:
        settings: Those of the start.
        notes: The encoded roll of each place, or None if it has none. An empty one is of a run that
            has not ended in order, and so may have had records.
    """
    if settings.data_folder is None:
        return settings
    roll, kept = Roll(), [one for one in notes if one is not None]
    for encoded in kept:
        with contextlib.suppress(FileDamaged):
            roll.merge(decode_roll(encoded).custodies)
    may_be_new, is_sealed, ended = not kept, False, settings.ended
    if place := settings.config.backups:
        try:
            listing, custodies = in_daemon(_look, place, settings.config.zone).result(_LOOK_SECONDS)
        except HomeFailed, TimeoutError:
            may_be_new, is_sealed, has_run = False, True, True
        else:
            roll.merge(custodies)
            is_sealed, has_run = listing.is_marked, bool(listing.backups)
            may_be_new &= not has_run
        if has_run and not kept and ended is None:
            ended = WallMs(0)  # Nothing here knows of the clients that are waiting to return.
    return replace(settings, ended=ended, remembered=Remembered((*roll,), may_be_new, is_sealed))


def in_daemon[Result](call: Callable[..., Result], *arguments: object) -> Future[Result]:
    """Make a call in a thread that cannot keep the process from exiting, as an executor's can."""
    future: Future[Result] = Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(call(*arguments))
            except Exception as error:  # noqa: BLE001  # the caller gets it
                future.set_exception(error)

    threading.Thread(target=run, name="backups", daemon=True).start()
    return future


def _look(place: str, zone: str) -> tuple[Listing, list[Custody]]:
    home = BackupHome(place, zone)
    listing = home.look()
    return listing, home.read_roll() if listing.backups else []
