"""Interprets a Phoenix client's URL parameters, token, metas and close codes."""

import base64
import hashlib
from collections.abc import Mapping
from typing import Final, Self, cast

import msgspec

from presence_actors.core.entries import Device, Meta
from presence_actors.core.limits import DEVICE_CHARACTERS_MAX, META_BYTES_MAX, META_DEPTH_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.stock.presence import cleaned
from presence_actors.wire.validation import FrameRefused, check_exact, is_representable, plain_text

#: The subprotocol that the server selects, and the prefix of the one that carries a token.
PROTOCOL: Final = "phoenix"
_BEARER_PREFIX: Final = "base64url.bearer.phx."
_TOKEN_CHARACTERS_MAX: Final = 16 * 1024

_DEVICE_DEFAULT: Final = "web"
#: Close reasons after a missed heartbeat. realtime-js 2.10 sends the misspelt one.
_HEARTBEAT_TIMEOUTS: Final = ("heartbeat timeout", "hearbeat timeout")
_CLOSE_NONE: Final = (0, 1005)
_CLOSE_NORMAL: Final = 1000
#: Parameters that change between connection attempts or do not identify the device.
_VOLATILE_PARAMS: Final = frozenset({"apikey", "token", "vsn"})
_ENCODER: Final = msgspec.json.Encoder(order="deterministic")


class Claims(msgspec.Struct, frozen=True, kw_only=True):
    """The client's description of itself, from the query parameters of the socket URL."""

    device: Device
    #: An explicit device id, or "" if the client gives none.
    device_id: str
    #: The parameters that stay the same between connection attempts.
    stable_params: list[tuple[str, str]]
    #: The default meta, for joins that have none.
    meta: Meta

    @classmethod
    def of(cls, params: Mapping[str, str]) -> Self:
        """Parse the query parameters.

        Raises:
            FrameRefused: A parameter is invalid.
        """
        device = plain_text(
            params.get("device", _DEVICE_DEFAULT),
            what="device",
            characters_max=DEVICE_CHARACTERS_MAX,
        )
        meta: Meta = {}
        for name, value in params.items():
            if name.startswith("meta[") and name.endswith("]"):
                _put(meta, name[5:-1].split("]["), value)
        return cls(
            device=device or _DEVICE_DEFAULT,
            device_id=params.get("device_id", ""),
            stable_params=sorted(
                (name, value) for name, value in params.items() if name not in _VOLATILE_PARAMS
            ),
            meta=checked_meta(meta),
        )

    def family(self, key: str = "") -> str:
        """Return a digest that identifies the client across connections.

        It covers `device_id` if there is one, else the presence `key`, else the stable parameters.
        """
        parts: object = ["key", key] if key else ["params", self.stable_params]
        if self.device_id:
            parts = ["id", self.device_id]
        return hashlib.blake2b(_ENCODER.encode(parts), digest_size=12).hexdigest()


def _put(meta: Meta, path: list[str], value: str) -> None:
    """Store a value such as `meta[place][floor]=2` in nested objects, as a Phoenix server does."""
    for name in path[:-1]:
        inner = meta.setdefault(name, {})
        if not isinstance(inner, dict):
            return
        meta = cast("Meta", inner)
    meta[path[-1]] = value


def bearer_in(offered: list[str]) -> str | None:
    """Return the token in the offered subprotocols, or None if none can be decoded.

    >>> bearer_in(["phoenix", "base64url.bearer.phx.ZGV2OmFsaWNl"])
    'dev:alice'
    """
    for subprotocol in offered:
        encoded = subprotocol.removeprefix(_BEARER_PREFIX)
        if encoded == subprotocol or len(encoded) > _TOKEN_CHARACTERS_MAX:
            continue
        try:
            # Despite the prefix, the stock client uses the standard alphabet, without padding.
            standard = encoded.replace("-", "+").replace("_", "/") + "=" * (-len(encoded) % 4)
            return base64.b64decode(standard, validate=True).decode() or None
        except ValueError:
            continue
    return None


def is_orderly_close(code: int, reason: str) -> bool:
    """Return whether this close is a deliberate disconnect, which gets no grace period.

    `disconnect()` closes without a code. 1000 is deliberate too, except after a heartbeat timeout.
    1001 means that a page unloaded without its client disconnecting; Phoenix's own client calls
    `disconnect()` on unload.

    >>> (
    ...     is_orderly_close(1005, ""),
    ...     is_orderly_close(1000, "heartbeat timeout"),
    ...     is_orderly_close(1001, ""),
    ... )
    (True, False, False)
    """
    return code in _CLOSE_NONE or (code == _CLOSE_NORMAL and reason not in _HEARTBEAT_TIMEOUTS)


def fields_of(value: object, what: str) -> dict[str, object]:
    """Return the fields of a JSON object. Raise `FrameRefused` for any other value."""
    if not isinstance(value, dict):
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{what} must be an object")
    return cast("dict[str, object]", value)


def checked_meta(value: object) -> Meta:
    """Validate a meta and return it without reserved fields.

    Raises:
        FrameRefused: The meta is not an object, is too large, or is unreadable for other clients.
    """
    meta = cleaned(fields_of(value, "a meta"))
    check_readable(meta, "a meta", depth_max=META_DEPTH_MAX, exact=True)
    size = len(_ENCODER.encode(meta))
    if size > META_BYTES_MAX:
        raise FrameRefused(
            ErrorCode.TOO_LONG, f"a meta has {size} bytes; at most {META_BYTES_MAX} are allowed"
        )
    return meta


def check_readable(value: object, what: str, *, depth_max: int, exact: bool = False) -> None:
    """Raise `FrameRefused` for JSON that another client's parser may fail on.

    With `exact`, also refuse integers that browsers would round.
    """
    level: list[object] = [value]
    depth = 0
    while level:
        depth += 1
        if depth > depth_max:
            raise FrameRefused(
                ErrorCode.BAD_FRAME, f"{what} is nested more than {depth_max} levels deep"
            )
        members = [member for container in level for member in _members(container)]
        if not all(is_representable(member) for member in members):
            raise FrameRefused(
                ErrorCode.BAD_FRAME, f"a number in {what} is infinite or has more than 64 bits"
            )
        for member in members if exact else ():
            check_exact(member)
        level = [member for member in members if isinstance(member, dict | list)]


def _members(container: object) -> list[object]:
    if isinstance(container, dict):
        return list(cast("dict[str, object]", container).values())
    return cast("list[object]", container)
