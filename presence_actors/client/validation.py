"""Normalises an application's requests as a gateway would, and rejects invalid ones locally."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable

import msgspec

from presence_actors.core.limits import META_DEPTH_MAX
from presence_actors.core.vocabulary import ClientMessage, Hello
from presence_actors.errors import UsageError
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.native import FrameRefused, decode_client, encode_client, room_topic
from presence_actors.wire.native_messages import check_values

__all__ = ["checked", "token_of", "topic_of", "user_of"]


def checked(message: ClientMessage) -> ClientMessage:
    """Return the message as a gateway will decode it. Raise `UsageError` if it is invalid."""
    try:
        # Check before encoding: JSON encodes NaN as `null`, which would remove the field.
        check_values(msgspec.to_builtins(message, str_keys=True))
        decoded = decode_client(encode_client(message))
    except FrameRefused as error:
        raise UsageError(error.message) from error
    except RecursionError:
        raise UsageError(f"a value is nested more than {META_DEPTH_MAX} levels deep") from None
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(f"meta cannot be written as JSON: {error}") from error
    return message if decoded is None else decoded


def topic_of(room: str) -> str:
    """Return the full topic name of a room. Raise `UsageError` if the name is invalid."""
    try:
        return room_topic(room)
    except FrameRefused as error:
        raise UsageError(error.message) from error


def user_of(user: str) -> str:
    """Return the canonical form of a user name. Raise `UsageError` if the name is invalid."""
    try:
        return identifier(user, what="user")
    except FrameRefused as error:
        raise UsageError(error.message) from error


async def token_of(get_token: Callable[[], str | Awaitable[str]]) -> str:
    """Fetch a token from the application's function. Raise `UsageError` if it is malformed."""
    token = get_token()
    token = await token if inspect.isawaitable(token) else token
    checked(Hello(token=token))
    return token
