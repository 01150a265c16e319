"""Decides whose turn a connection takes before its token is verified.

A storm is mostly handshakes, and a native client sends its token only after its handshake. So it
names its namespace in the URL too. Anybody can make that *claim*, and it grants nothing: from the
`hello` on, only the token counts. A false claim crowds the handshakes of one tenant, as any flood
would crowd a queue that all share. But invented names must not get a turn each, or a flood of them
would starve every real tenant.
"""

from collections import OrderedDict
from typing import Final

from presence_actors.core.ids import DEFAULT_NAMESPACE

#: Stands for all namespaces of which no valid token has come. It is no valid namespace itself.
STRANGERS: Final = "?"
#: Beyond: the one with the oldest login is a stranger again.
_KNOWN_MAX: Final = 10_000


class KnownTenants:
    """The namespaces of the latest valid tokens.

    >>> known = KnownTenants()
    >>> known.add("acme")
    >>> known.tenant_of("acme"), known.tenant_of("invented"), known.tenant_of("")
    ('acme', '?', 'default')
    """

    def __init__(self) -> None:
        self._known: OrderedDict[str, None] = OrderedDict()

    def add(self, namespace: str) -> None:
        """Record the namespace of a verified token."""
        self._known[namespace] = None
        self._known.move_to_end(namespace)
        if len(self._known) > _KNOWN_MAX:
            self._known.popitem(last=False)

    def tenant_of(self, claim: str) -> str:
        """Return the tenant that a connection counts for. The claim is empty if it makes none."""
        if not claim:
            return DEFAULT_NAMESPACE
        return claim if claim in self._known else STRANGERS
