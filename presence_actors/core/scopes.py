"""The permissions that a verified token can grant.

A user's token has no scopes: it identifies the user, and users may always change their own
presence. An app server's token has at least one scope. Each allows one kind of operation on other
users.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable

__all__ = ["Scope", "known_scopes"]


class Scope(enum.StrEnum):
    """A permission of an app server, as written in its token."""

    #: Read presence over HTTP, where a token without scopes is not enough.
    READ = "presence:read"
    #: End the sessions of other users.
    KICK = "presence:kick"
    #: Set the intents of other users.
    INTENT = "presence:intent"
    #: Publish the presence of other users, for devices without a socket.
    PUBLISH = "presence:publish"
    #: Read and change blocks, and who sees last-seen times.
    PRIVACY = "presence:privacy"
    #: Revoke tokens and permits.
    REVOKE = "presence:revoke"
    #: Erase all data of a user.
    FORGET = "presence:forget"
    #: Ask why a user has a status. For operators: it reveals invisible users and blocks.
    EXPLAIN = "presence:explain"


def known_scopes(names: Iterable[str]) -> tuple[Scope, ...]:
    """Return the scopes among `names`, once each, in a fixed order. Ignore all other names.

    >>> known_scopes(["mail:send", "presence:kick"])
    (<Scope.KICK: 'presence:kick'>,)
    """
    given = dict.fromkeys(names)
    return tuple(scope for scope in Scope if scope.value in given)
