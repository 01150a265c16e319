"""Drives a Supabase dialog in tests."""

from typing import Any, Final

from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.wire.stock.broadcasts import BroadcastCache
from presence_actors.wire.stock.frames import NO_QUIRKS, Quirks, Version
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.stock.supabase import SupabaseDialog
from presence_actors.wire.validation import FrameRefused
from tests.phoenix_wire import Line

LOBBY: Final = "realtime:lobby"
ALICE: Final = Identity(Namespace("default"), UserId("alice"))


def verify(token: str) -> Identity:
    """Accept tokens of the form ``NAMESPACE/USER`` and refuse all others."""
    if token == "unknown key":
        raise FrameRefused(ErrorCode.UNAVAILABLE, "try again")
    namespace, slash, user = token.partition("/")
    if not slash:
        raise FrameRefused(ErrorCode.UNAUTHORIZED, "the token is refused")
    return Identity(Namespace(namespace), UserId(user))


def line(
    version: Version = Version.V2,
    *,
    rooms: Rooms | None = None,
    broadcasts: BroadcastCache | None = None,
    identity: Identity | None = ALICE,
    quirks: Quirks = NO_QUIRKS,
    **params: str,
) -> Line:
    """Return a new connection, by default alice's."""
    return Line(
        SupabaseDialog(
            version=version,
            identity=identity,
            params={"apikey": "default/alice", **params},
            rooms=Rooms() if rooms is None else rooms,
            broadcasts=BroadcastCache() if broadcasts is None else broadcasts,
            verify=verify,
            quirks=quirks,
        )
    )


def join_params(
    *,
    presence: dict[str, Any] | None = None,
    broadcast: dict[str, Any] | None = None,
    changes: list[Any] | None = None,
    private: bool = False,
    **more: Any,
) -> dict[str, Any]:
    """Return the payload of a join."""
    config = {
        "presence": {"key": ""} if presence is None else presence,
        "broadcast": {"ack": False, "self": False} if broadcast is None else broadcast,
        "postgres_changes": changes or [],
        "private": private,
    }
    return {"config": config, **more}


def said(
    event: str = "shout", payload: bytes = b'{"n":1}', *, room: str = "lobby", binary: bool = False
) -> Said:
    """Return a broadcast in a room of the default namespace."""
    return Said(f"default/room:{room}", event, payload, binary)  # type: ignore[arg-type]
