"""Keeps the latest refusals or webhooks of one seat, in bounded memory and with fair shares.

A flood pushes out only its own kind: first the items of its user, then those of its tenant. When
the whole store is full, a tenant with more than its share gives way.
"""

import re
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    RECENT_MAX,
    RECENT_PER_TENANT_MAX,
    RECENT_PER_USER_MAX,
    RECENT_TEXT_CHARACTERS_MAX,
)
from presence_actors.core.shared.rules import Markers

#: A JWT or the token of a console, or the start of one.
_TOKEN: Final = re.compile(r"(?:eyJ[\w-]{8}|console\.\d{10})[\w.-]*", re.ASCII)


def without_tokens(text: str) -> str:
    """Return a text as it may be kept. It may quote a token that was put in the wrong place.

    >>> without_tokens("ann may not join eyJhbGciOiJIUzI1NiJ9.e30.c2ln; it opens lobby")
    'ann may not join (a token); it opens lobby'
    """
    start = _TOKEN.sub("(a token)", text)[:RECENT_TEXT_CHARACTERS_MAX]
    # Half a character, as in a header that is no UTF-8, could not be encoded.
    return start if start.isascii() else start.encode(errors="replace").decode()


class _Kept[T](NamedTuple):
    item: T
    since: WallMs
    may_name_others: bool


@dataclass(slots=True)
class _Tenant[T]:
    #: {user: {key: item}}. In both, the one that was added to last comes last.
    users: dict[str, dict[Hashable, _Kept[T]]] = field(default_factory=dict)
    size: int = 0


class Recent[T]:
    """Items by namespace and user. Call `erase_forgotten` when `markers` has gained one."""

    def __init__(self, markers: Markers) -> None:
        self._markers = markers
        self._tenants: dict[str, _Tenant[T]] = {}
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def get(self, namespace: str, user: str, key: Hashable) -> T | None:
        """Return the item with a key, if it is still there."""
        kept = self._of_user(namespace, user).get(key)
        return None if kept is None else kept.item

    def of_user(self, namespace: str, user: str) -> list[T]:
        """Return the items of a user."""
        return [kept.item for kept in self._of_user(namespace, user).values()]

    def of_tenant(self, namespace: str) -> Iterator[T]:
        """Yield the items of a namespace."""
        for items in self._tenants.get(namespace, _Tenant[T]()).users.values():
            yield from (kept.item for kept in items.values())

    def add(  # where it goes, and when it must go
        self,
        namespace: str,
        user: str,
        key: Hashable,
        item: T,
        *,
        since: WallMs,
        may_name_others: bool = False,
    ) -> None:
        """Store an item in place of any with the same key.

        Forgetting its user at or after `since` erases it. A marker does not tell its user, so with
        `may_name_others` any new marker of the namespace does.
        """
        if self._is_forgotten(namespace, user, since):
            return
        tenant = self._tenants[namespace] = self._tenants.pop(namespace, _Tenant())
        items = tenant.users[user] = tenant.users.pop(user, {})
        is_new = items.pop(key, None) is None
        items[key] = _Kept(item, since, may_name_others)
        tenant.size += is_new
        self._size += is_new
        if len(items) > RECENT_PER_USER_MAX:
            self._drop(namespace, user, next(iter(items)))
        elif tenant.size > RECENT_PER_TENANT_MAX:
            self._drop_oldest(namespace)
        elif self._size > RECENT_MAX:
            self._drop_oldest(self._over_its_share(namespace))

    def erase_forgotten(self, namespace: str) -> None:
        """Drop the items of a namespace that may name a forgotten user."""
        for user, items in [*self._tenants.get(namespace, _Tenant[T]()).users.items()]:
            for key, kept in [*items.items()]:
                if kept.may_name_others or self._is_forgotten(namespace, user, kept.since):
                    self._drop(namespace, user, key)

    def _of_user(self, namespace: str, user: str) -> dict[Hashable, _Kept[T]]:
        tenant = self._tenants.get(namespace)
        return {} if tenant is None else tenant.users.get(user, {})

    def _is_forgotten(self, namespace: str, user: str, since: WallMs) -> bool:
        marker = self._markers.find(namespace, user)
        return marker is not None and since <= marker.at

    def _over_its_share(self, growing: str) -> str:
        """Return a tenant that has at least the mean. In a flood, that is the growing one."""
        tenants = self._tenants
        mean = self._size / len(tenants)
        if tenants[growing].size > mean:
            return growing
        return next(name for name, tenant in tenants.items() if tenant.size >= mean)

    def _drop_oldest(self, namespace: str) -> None:
        user, items = next(iter(self._tenants[namespace].users.items()))
        self._drop(namespace, user, next(iter(items)))

    def _drop(self, namespace: str, user: str, key: Hashable) -> None:
        tenant = self._tenants[namespace]
        del tenant.users[user][key]
        tenant.size -= 1
        self._size -= 1
        if not tenant.users[user]:
            del tenant.users[user]
        if not tenant.size:
            del self._tenants[namespace]
