"""Puts together the seats that share a tick: both of a node, or one if they are apart."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from presence_actors.actors.directory import Seat
from presence_actors.actors.seats.gateway import HostedGateway
from presence_actors.actors.seats.process import SeatRuntime
from presence_actors.actors.seats.worker import HostedWorker
from presence_actors.actors.settings import Settings
from presence_actors.config import for_any_client
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.runtime.timers import Ticker


def host_seats(
    seats: Sequence[Seat],
    settings: Settings,
    runtime: Callable[..., SeatRuntime],
    *,
    first: bool,
    limits: EdgeLimits | None = None,
) -> dict[Seat, HostedWorker | HostedGateway]:
    """Create the machines of these seats with their hosts, and connect them by reference.

    Args:
        seats: The seats, the worker first.
        settings: The cluster's configuration and secrets.
        runtime: `SeatRuntime`, with all arguments bound except `seat` and `settings`.
        first: Whether this is the first incarnation, which has no earlier state to recover.
        limits: The limits of the gateway's edge.
    """
    config = replace(settings.config, knobs=for_any_client(settings.config.knobs))
    settings = replace(settings, config=config)
    hosted: dict[Seat, HostedWorker | HostedGateway] = {}
    ticker = Ticker(settings.config.knobs)
    own_worker = next((seat.node_name for seat in seats if seat.role == "worker"), None)
    for seat in seats:
        process = runtime(seat=seat, settings=settings)
        for other in hosted.values():
            process.pair_with(other.process)
            other.process.pair_with(process)
        if seat.role == "worker":
            hosted[seat] = HostedWorker(process, settings, ticker, first=first)
        else:
            hosted[seat] = HostedGateway(process, seat, settings, ticker, own_worker, limits)
    return hosted
