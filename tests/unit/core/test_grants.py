"""Parsing of a token's scopes."""

from presence_actors.core.grants import Scope, known_scopes


def test_scopes_come_once_and_in_one_order() -> None:
    """Equal permissions give equal values, despite duplicates or another order."""
    words = ["presence:kick", "presence:read", "presence:kick"]
    assert known_scopes(words) == known_scopes(reversed(words)) == (Scope.READ, Scope.KICK)


def test_an_unknown_scope_grants_nothing() -> None:
    """A token may carry scopes for other servers, so only exact matches count."""
    words = ["presence", "presence:", "presence:*", "PRESENCE:KICK", "kick", "mail:send", ""]
    assert known_scopes(words) == ()
