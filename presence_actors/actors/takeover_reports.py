"""Gathers the state of a whole zone for a takeover, and answers other zones that ask for it."""

from collections.abc import Callable
from typing import Final, TypeVar

import msgspec

from presence_actors.actors.portable import Portable
from presence_actors.actors.seats.process import Process
from presence_actors.actors.settings import Settings
from presence_actors.core.ids import NodeName
from presence_actors.core.replica.coverage import Coverage
from presence_actors.core.views import HttpSessionsView
from presence_actors.links.cluster_secret import fingerprint_of

__all__ = ["SeatState", "ZoneState", "ask_zone", "serve_seat", "serve_zone"]

_SEAT_SUBJECT: Final = "takeover seat"
_ZONE_SUBJECT: Final = "takeover zone"
#: How long a zone waits for its seats, and how long for the answer of another zone.
_SEAT_SECONDS: Final = 1.0
_ZONE_SECONDS: Final = 2.0

_State = TypeVar("_State", bound=Portable)


class SeatState(Portable, frozen=True, kw_only=True):
    """The state of a worker or a gateway."""

    is_ready: bool
    #: Workers only.
    replicas: tuple[Coverage, ...] = ()
    #: Gateways only.
    is_draining: bool = False
    connections: int = 0
    sessions: int = 0
    http_sessions: HttpSessionsView | None = None


class ZoneState(Portable, frozen=True, kw_only=True):
    """The state of a zone. Zones of different releases exchange it."""

    #: None for a seat that does not answer.
    seats: dict[NodeName, SeatState | None]
    #: The gateways' public URLs.
    urls: tuple[str, ...] = ()
    #: The fingerprints of the keys that verify tokens, the newest first.
    token_keys: tuple[str, ...] = ()
    has_webhook: bool = False
    has_storage: bool = False


def serve_seat(process: Process, state: Callable[[], SeatState]) -> None:
    """Answer the workers of this zone with the state of a seat."""
    process.inquiries.serve(_SEAT_SUBJECT, lambda _body: msgspec.msgpack.encode(state()))


def serve_zone(process: Process, settings: Settings) -> None:
    """Answer the workers of any zone with the state of this worker's zone."""
    keys = (settings.token_key, settings.old_token_key)

    async def answer(_body: bytes) -> bytes:
        directory = process.directory()
        names = [entry.name for entry in directory.workers]
        names += [entry.name for entry in directory.gateways]
        answers = await process.inquiries.ask_all(names, _SEAT_SUBJECT, timeout_s=_SEAT_SECONDS)
        state = ZoneState(
            seats={name: _decoded(SeatState, answer) for name, answer in answers.items()},
            urls=tuple(dict.fromkeys(entry.url for entry in directory.gateways)),
            token_keys=tuple(fingerprint_of(key.value) for key in keys if key is not None),
            has_webhook=bool(settings.config.webhook),
            has_storage=settings.data_folder is not None,
        )
        return msgspec.msgpack.encode(state)

    process.inquiries.serve(_ZONE_SUBJECT, answer, other_zones=True)


async def ask_zone(process: Process, worker: NodeName) -> ZoneState | None:
    """Return the state of a worker's zone, or None if the worker gives no readable answer."""
    answer = await process.inquiries.ask(worker, _ZONE_SUBJECT, timeout_s=_ZONE_SECONDS)
    return _decoded(ZoneState, answer)


def _decoded(kind: type[_State], answer: bytes | None) -> _State | None:
    try:
        return None if answer is None else kind.from_bytes(answer)
    except msgspec.DecodeError:
        return None
