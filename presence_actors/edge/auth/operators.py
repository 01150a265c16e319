"""Derives the operators' token from the cluster secret, which exists whatever signs users' tokens.

The token only reads the state of the cluster, and does not reveal the secret.
"""

import hmac
from collections.abc import Iterable

from presence_actors.edge.auth.origins import bearer

__all__ = ["is_operator", "operator_token"]


def operator_token(keys: Iterable[bytes]) -> str:
    """Return the token for the keys of a cluster secret. During a change it has two parts."""
    return ".".join(hmac.digest(key, b"token of operators", "sha256").hex() for key in keys)


def is_operator(authorization: str | None, keys: Iterable[bytes]) -> bool:
    """Return whether an `Authorization` header has the token of any of these keys."""
    parts = (bearer(authorization) or "").encode(errors="replace").split(b".", 2)
    expected = operator_token(keys).encode().split(b".")
    return any(one and hmac.compare_digest(part, one) for part in parts for one in expected)
