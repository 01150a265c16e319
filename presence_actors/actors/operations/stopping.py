"""Stops a zone in order, and says what that loses."""

import contextlib
import time
from typing import Any, Final

import ray
from ray.exceptions import RayError

from presence_actors.actors.backups.keeper import LAST_BACKUP_SECONDS
from presence_actors.actors.directory import (
    SUPERVISOR,
)
from presence_actors.actors.health.diagnosis import (
    end_of_run,
    unsaved_records,
)
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.ray_watchdog import RayWatchdog
from presence_actors.actors.operations.handle import (
    POLL_SECONDS,
    SUPERVISOR_SECONDS,
    ZoneHandle,
)
from presence_actors.actors.ray import actor_factory, connection, guardian, head
from presence_actors.config import NO_DATA
from presence_actors.core.instants import WallMs
from presence_actors.errors import PresenceError
from presence_actors.runtime.clock import SystemClock

#: How long a failed or slow save gets to succeed. A worker repeats it within this time.
_SAVE_SECONDS: Final = 3.0


class Stopping:
    """The stop of one zone."""

    def __init__(self, handle: ZoneHandle) -> None:
        self._handle = handle

    def unsaved(self) -> str | None:
        """Describe the changes that `stop` would lose because of failing disks, if there are any.

        Raises:
            Unavailable: The Ray is external and does not respond.
        """
        if self._handle.state.local_ray is None:
            self._handle.open_connection()
        if self._handle.is_alive():
            with contextlib.suppress(RayError, PresenceError):
                self._refresh()
                return self._wait_until_saved()
        return None

    def backup_trouble(self) -> str:
        """Return why the running cluster cannot write its backups, or ""."""
        if self._handle.config.backups and self._handle.is_alive():
            with contextlib.suppress(RayError, PresenceError):
                return self._handle.directory().backups.trouble
        return ""

    def stop(self) -> str | None:
        """Stop the zone; see `Cluster.stop`."""
        with self._handle.folder.locked():
            if self._handle.state.local_ray is None:
                self._handle.open_connection()
            self._handle.folder.note_end(self._last_end())
            lost = self.end(checks_disks=True)
            release_watchdog(self._handle.watchdog)
        return lost

    def _last_end(self) -> WallMs | None:
        """Return when clients lose this cluster: 0 if unknown, None if it has no clients."""
        if not self._handle.is_alive():
            return self._handle.folder.read_end()
        with contextlib.suppress(RayError, PresenceError):
            self._refresh()
            gateways = self._handle.inspect_seats(self._handle.seats("gateway")).values()
            return end_of_run(gateways, before=self._previous_end(), now=SystemClock().now().wall)
        return WallMs(0)

    def _previous_end(self) -> WallMs | None:
        """Return the end of the run before this one, or 0 if the supervisor does not say."""
        with contextlib.suppress(RayError, PresenceError):
            return self._handle.settings().ended
        return WallMs(0)

    def _refresh(self) -> None:
        self._handle.open_connection()
        with contextlib.suppress(PresenceError, OSError):  # The state folder may be full.
            self._handle.learn_config()  # Another process may have changed the cluster.

    def _wait_until_saved(self) -> str | None:
        """Describe the changes that are still unsaved after `_SAVE_SECONDS`, if there are any."""
        if self._handle.config.data == NO_DATA:
            return None
        workers = self._handle.seats("worker")
        deadline = time.monotonic() + _SAVE_SECONDS
        while True:
            is_last = time.monotonic() > deadline
            reports = self._handle.inspect_seats(workers, "report").values()
            # A peer saves later than the worker that took a change, so its disk may yet fail too.
            if is_last or not any(one and one.disk and one.disk.trouble for one in reports):
                return unsaved_records(reports, self._handle.config)
            time.sleep(POLL_SECONDS)

    def end(self, *, checks_disks: bool = False) -> str | None:
        """End the actors and a local Ray. With `checks_disks`, describe what is not saved."""
        lost = None
        if self._handle.is_alive():
            with contextlib.suppress(RayError, PresenceError):
                self._handle.open_connection()
                self._close_actors()
                lost = self._wait_until_saved() if checks_disks else None
                self._end_actors()
        self.end_local()
        return lost

    def end_local(self) -> None:
        """Disconnect, end a local Ray, and forget the zone. Actors on another Ray stay."""
        connection.close()
        if self._handle.state.local_ray is not None:
            local_ray.stop(self._handle.state.local_ray)
        stored = self._handle.folder.read()
        # Keep the state of another zone of this name that runs here, so that it can be stopped.
        if stored is None or stored.is_external or not stored.is_alive():
            self._handle.folder.forget()

    def _close_actors(self) -> None:
        zone = self._handle.config.zone
        supervisor: Any = self._handle.find_actor(SUPERVISOR)
        # Stop these first. Otherwise they would re-create the killed actors.
        actor_factory.end_actor(guardian.NAME, zone)
        if supervisor is not None:
            timeout_s = SUPERVISOR_SECONDS + LAST_BACKUP_SECONDS * bool(self._handle.config.backups)
            self._handle.missing_backup = (
                "the supervisor did not answer" if self._handle.config.backups else None
            )
            with contextlib.suppress(RayError):
                call: ray.ObjectRef[str | None] = supervisor.stop.remote()
                self._handle.missing_backup = ray.get(call, timeout=timeout_s)
                if self._handle.config.data != NO_DATA and (roll := head.roll_of(zone)):
                    self._handle.folder.note_roll(roll)
                elif self._handle.config.data != NO_DATA and head.has_no_records(zone):
                    self._handle.folder.note_roll(None)
        head.note_wanted(zone, None)

    def _end_actors(self) -> None:
        zone = self._handle.config.zone
        for name in actor_factory.supervisors_among(actor_factory.actor_names(zone)):
            actor_factory.end_actor(name, zone)
        for name in actor_factory.actor_names(zone):  # The configuration may be unknown.
            actor_factory.end_actor(name, zone)


def release_watchdog(watchdog: RayWatchdog | None) -> None:
    """Let a local Ray outlive this process."""
    if watchdog is not None:
        watchdog.release()
