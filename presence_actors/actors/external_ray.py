"""Prepares a start on a Ray that the operator runs, which may be booting or have lost its state."""

import time
from typing import Final

from presence_actors.actors import actor_factory, connection
from presence_actors.actors.readiness import Progress
from presence_actors.actors.state_folder import StateFolder
from presence_actors.errors import Unavailable

__all__ = ["prepare_start"]

_POLL_SECONDS: Final = 0.5


def prepare_start(
    address: str,
    folder: StateFolder,
    *,
    zone: str,
    machines: int,
    timeout_s: float,
    progress: Progress,
) -> None:
    """Unless the Ray runs the zone, forget any record of it there, and wait for the machines.

    A start without all machines would lack the records on the missing ones.

    Args:
        address: The address of the Ray.
        folder: The zone's state folder.
        zone: The zone's name.
        machines: How many machines to wait for. With 0, Ray must already be running.
        timeout_s: Time limit for the wait.
        progress: Called with a short description of what is missing.

    Raises:
        Unavailable: Ray does not answer, or has too few machines in time.
    """
    state = folder.read()
    if state is not None and state.address != address:
        return  # The start reports that the zone runs elsewhere, or cleans up after it.
    deadline = time.monotonic() + timeout_s
    _connect(address, zone, progress, deadline=deadline if machines else 0)
    if actor_factory.actor_names(zone):
        return
    if state is not None:
        with folder.locked():
            folder.note_end(folder.read_end())
            folder.forget()
    while len(present := actor_factory.machine_addresses()) < machines:
        if time.monotonic() > deadline:
            raise Unavailable(
                what=f"Ray has {len(present)} of {machines} machines ({', '.join(present)}); "
                "start Ray on the others, or lower --machines",
                where=address,
            )
        progress(f"{machines - len(present)} of {machines} machines")
        time.sleep(_POLL_SECONDS)


def _connect(address: str, zone: str, progress: Progress, *, deadline: float) -> None:
    while True:
        try:
            connection.open_to(address, zone=zone, settings={})
        except Unavailable:
            if time.monotonic() > deadline:
                raise
            progress("Ray")
            time.sleep(_POLL_SECONDS)
        else:
            return
