"""Turns a gateway's event stream into the events of a client, and resumes it at any gateway."""

import time
from collections.abc import AsyncGenerator, Iterator
from typing import Final, get_args

import msgspec

from presence_actors.backend.gateways import Call, Gateways
from presence_actors.client.events import Connected, Event, Interrupted, Refused, translate
from presence_actors.core.grants import Scope
from presence_actors.core.instants import WallMs
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.vocabulary import Count, Diff, Err, Lag, Snap, StatusFrame, ViewFrame
from presence_actors.errors import Unavailable

#: A gateway sends a beat every 2 s.
_SILENCE_S: Final = 5.0
#: A stream ends with its token, and is then resumed.
_TOKEN_MS: Final = 3_600_000
_RETRY_MS: Final = 250
#: After this long without a gateway, views and statuses become uncertain.
_DOUBT_S: Final = 2.0
_Frame = Snap | Diff | Count | Lag | StatusFrame | ViewFrame | Err
#: Events of other kinds, such as those of a later release, are skipped.
_KINDS: Final = frozenset(kind.__struct_config__.tag for kind in get_args(_Frame))


class _Close(msgspec.Struct, frozen=True):
    reason: str


class EventReader:
    """Reads the server-sent events of successive streams into net changes, without I/O."""

    def __init__(self, topics: list[str], users: list[str]) -> None:
        self.state = PresenceState()
        self.state.add(topics, users)
        #: Where the next stream resumes; empty for a snapshot.
        self.cursor = ""
        self._unread = b""

    def note_interrupted(self, heard: WallMs, gateway: str) -> None:
        """Prepare for another stream. The last one has confirmed nothing after `heard`."""
        self._unread = b""
        self.state.mark_stale(heard, gateway)
        self.state.note_disconnected()

    def read(self, data: bytes) -> Iterator[Event]:
        """Yield the events in the next bytes. Raise `ConnectionError` if the stream is over."""
        if not data:
            raise ConnectionError("the gateway has ended the stream")
        *blocks, self._unread = (self._unread + data).split(b"\n\n")
        for block in blocks:
            lines = (line.partition(b": ") for line in block.split(b"\n"))
            fields = {name: value for name, _, value in lines}
            try:
                self.cursor = fields.get(b"id", b"").decode() or self.cursor
                yield from self._take(fields.get(b"event", b"").decode(), fields.get(b"data", b""))
            except ValueError as error:
                raise ConnectionError(f"an event cannot be read ({error})") from error

    def _take(self, kind: str, data: bytes) -> Iterator[Event]:
        if kind == "close":
            raise ConnectionError(msgspec.json.decode(data, type=_Close).reason)
        if kind not in _KINDS:
            return
        frame: _Frame = msgspec.json.decode(data, type=_Frame)
        if isinstance(frame, Err):
            yield Refused(frame.topic or "", frame.code, frame.message, frame.action or "")
            return
        yield from map(translate, self.state.take(frame))
        if isinstance(frame, Diff) and self.state.fails_checksum(frame):
            self.cursor = ""
            raise ConnectionError(f"{frame.topic} needs a snapshot")


async def follow(gateways: Gateways, path: str, reader: EventReader) -> AsyncGenerator[Event]:
    """Yield the events of a stream for ever. Only the first connection may raise `Unavailable`."""
    gateway, heard = "", WallMs(0)
    while True:
        resuming = f"{path}&cursor={reader.cursor}" if reader.cursor else path
        call = Call("GET", resuming, (Scope.READ,), silence_s=_SILENCE_S, token_ms=_TOKEN_MS)
        timeout_s = _DOUBT_S if gateway else gateways.timeout_s
        try:
            async with gateways.stream(call, timeout_s) as (url, reply):
                is_resumed, gateway = bool(gateway), url
                yield Connected(url, is_resumed)
                while True:
                    heard = WallMs(int(time.time() * 1_000))
                    for event in reader.read(await reply.read()):
                        yield event
        except OSError as error:
            gateways.pass_over(gateway)
            reader.note_interrupted(heard, gateway)
            yield Interrupted(str(error) or "the gateway is silent", _RETRY_MS)
        except Unavailable:
            if not gateway:
                raise
            for stale in reader.state.publish():
                yield translate(stale)
        await gateways.transport.sleep(_RETRY_MS / 1_000)
