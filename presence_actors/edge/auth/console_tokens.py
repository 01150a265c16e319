"""Signs and verifies the tokens in an operator's link to the console.

They derive from the cluster secret, which exists whatever signs users' tokens. Such a token only
reads over HTTP: one namespace, the refusals of callers without a valid token, and the zone's state.
A revocation of all tokens of that namespace ends it.

A start that is given no secret makes a new one. So that a link outlasts that, the state folder has
the digests of the links that still work, and the start signs a *voucher* for each.
"""

import hashlib
import hmac
import time
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from presence_actors.core.grants import Scope
from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.claims import TokenRefused

CONSOLE_PREFIX: Final = "console."
CONSOLE_SCOPES: Final = (Scope.READ, Scope.LIST, Scope.EXPLAIN)
#: Such a token is no user, so no block applies to it.
_NOBODY: Final = UserId("")


def console_token(keys: Sequence[bytes], namespace: str, issued_s: int, expires_s: int) -> str:
    """Return a token. During a change of the secret, it has a signature for each key."""
    claims = f"{CONSOLE_PREFIX}{expires_s}.{namespace.encode().hex()}.{issued_s}"
    return ".".join([claims, *(_signature(key, claims) for key in keys)])


def digest_of(token: str) -> str:
    """Return a text by which a token can be recognised, but not made."""
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def vouchers_for(digests: Iterable[str], keys: Sequence[bytes]) -> tuple[str, ...]:
    """Return the vouchers of earlier tokens. They end with these keys, as a token does."""
    return tuple(_signature(key, f"earlier {digest}") for digest in digests for key in keys)


def verify_console_token(
    token: str, keys: Sequence[bytes], vouchers: Collection[str] = ()
) -> Identity:
    """Return the bearer of a token, or raise `TokenRefused`."""
    parts = token.encode(errors="replace").decode("ascii", "replace").split(".", 6)
    claims = ".".join(parts[:4])
    is_signed = any(
        hmac.compare_digest(given.encode(), _signature(key, claims).encode())
        for given in parts[4:]
        for key in keys
    )
    if not (is_signed or any(one in vouchers for one in vouchers_for([digest_of(token)], keys))):
        error = "this link is incomplete, or for another cluster secret; run presence console"
        raise TokenRefused(ErrorCode.UNAUTHORIZED, error)
    if int(parts[1]) <= time.time():
        raise TokenRefused(ErrorCode.TOKEN_EXPIRED, "the link has expired; run presence console")
    namespace = Namespace(bytes.fromhex(parts[2]).decode())
    expires, issued = (WallMs(int(seconds) * 1_000) for seconds in (parts[1], parts[3]))
    return Identity(namespace, _NOBODY, expires, CONSOLE_SCOPES, issued=issued)


def _signature(key: bytes, claims: str) -> str:
    derived = hmac.digest(key, b"tokens of consoles", "sha256")
    return hmac.digest(derived, claims.encode(), "sha256")[:16].hex()
