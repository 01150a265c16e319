"""The calls of `AsyncBackend` for programs without an event loop, and the way to them on Ray."""

# ruff: noqa: SLF001  # the two backends share parts that are not for their users

import dataclasses
import functools
from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import ClassVar, Concatenate, Self

from msgspec import UNSET, UnsetType

from presence_actors.backend.async_transport import AsyncTransport
from presence_actors.backend.calls import AsyncBackend, Signer
from presence_actors.backend.gateways import Access, base_urls
from presence_actors.backend.results import (
    BlockingOccupiedRooms,
    BlockingOnlineUsers,
    BlockingTriggers,
)
from presence_actors.client.events import Event
from presence_actors.core.ids import DEFAULT_NAMESPACE
from presence_actors.errors import UsageError
from presence_actors.runtime.blocking_transport import BlockingTransport
from presence_actors.runtime.transports import (
    Transport,
    finish,
    iterate,
)
from presence_actors.signing.keys import usual_reading


def _blocking[**P, T](
    call: Callable[Concatenate[AsyncBackend, P], Awaitable[T]],
) -> Callable[Concatenate[Backend, P], T]:
    @functools.wraps(call, assigned=("__name__", "__doc__"))
    def method(self: Backend, /, *arguments: P.args, **keywords: P.kwargs) -> T:
        return finish(call(self._calls, *arguments, **keywords))

    method.__qualname__ = f"Backend.{method.__name__}"
    return method


class Backend(Signer):
    """An app server's access to a cluster. See `Signer` for the arguments, and `AsyncBackend`.

    Create one for the whole program, or one for each tenant: all share their connections. It may be
    used by several threads and after a `fork`, and be passed to Ray tasks, actors and Serve
    deployments.
    """

    _transport: ClassVar[type[Transport]] = BlockingTransport

    @property
    def _calls(self) -> AsyncBackend:
        return AsyncBackend._over(self._gateways)

    statuses = _blocking(AsyncBackend.statuses)
    attention = _blocking(AsyncBackend.attention)
    absent = _blocking(AsyncBackend.absent)
    absent_in = _blocking(AsyncBackend.absent_in)
    count_online = _blocking(AsyncBackend.count_online)
    room = _blocking(AsyncBackend.room)
    read_rooms = _blocking(AsyncBackend.read_rooms)
    group = _blocking(AsyncBackend.group)
    group_members = _blocking(AsyncBackend.group_members)
    set_group = _blocking(AsyncBackend.set_group)
    update_group = _blocking(AsyncBackend.update_group)
    explain = _blocking(AsyncBackend.explain)
    intent = _blocking(AsyncBackend.intent)
    set_intent = _blocking(AsyncBackend.set_intent)
    update_intent = _blocking(AsyncBackend.update_intent)
    update_intents = _blocking(AsyncBackend.update_intents)
    set_activity = _blocking(AsyncBackend.set_activity)
    clear_activity = _blocking(AsyncBackend.clear_activity)
    send = _blocking(AsyncBackend.send)
    publish = _blocking(AsyncBackend.publish)
    withdraw = _blocking(AsyncBackend.withdraw)
    kick = _blocking(AsyncBackend.kick)
    block = _blocking(AsyncBackend.block)
    unblock = _blocking(AsyncBackend.unblock)
    blocked = _blocking(AsyncBackend.blocked)
    privacy = _blocking(AsyncBackend.privacy)
    set_privacy = _blocking(AsyncBackend.set_privacy)
    revoke = _blocking(AsyncBackend.revoke)
    revoke_token = _blocking(AsyncBackend.revoke_token)
    revoke_all = _blocking(AsyncBackend.revoke_all)
    forget = _blocking(AsyncBackend.forget)
    forgotten = _blocking(AsyncBackend.forgotten)
    when_gone = _blocking(AsyncBackend.when_gone)
    cancel_when_gone = _blocking(AsyncBackend.cancel_when_gone)
    when_back = _blocking(AsyncBackend.when_back)
    cancel_when_back = _blocking(AsyncBackend.cancel_when_back)

    def online(self) -> BlockingOnlineUsers:
        """Return the statuses of all users that have a session; see `AsyncBackend.online`."""
        return BlockingOnlineUsers(self._calls.online()._pages)

    def rooms(self, *, prefix: str = "") -> BlockingOccupiedRooms:
        """Return the occupied rooms with their counts; see `AsyncBackend.rooms`."""
        return BlockingOccupiedRooms(self._calls.rooms(prefix=prefix)._pages)

    def triggers(
        self,
        *,
        user: str | UnsetType = UNSET,
        room: str | UnsetType = UNSET,
        id: str | UnsetType = UNSET,  # noqa: A002  # its name
    ) -> BlockingTriggers:
        """Return the armed triggers; see `AsyncBackend.triggers`."""
        return BlockingTriggers(self._calls.triggers(user=user, room=room, id=id)._pages)

    def changes(self, *, rooms: Iterable[str] = (), users: Iterable[str] = ()) -> Generator[Event]:
        """Yield the state and the changes of rooms and users; see `AsyncBackend.changes`."""
        return iterate(self._calls.changes(rooms=rooms, users=users))

    def as_async(self) -> AsyncBackend:
        """Return a backend for asyncio with the same cluster and keys."""
        return AsyncBackend._over(dataclasses.replace(self._gateways, transport=AsyncTransport()))

    def close(self) -> None:
        """Close the idle connections. A later call opens a new one."""
        if isinstance(transport := self._gateways.transport, BlockingTransport):
            transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def backend_of(
    zone: str = "a",
    *,
    key: str | bytes | None = None,
    namespace: str = DEFAULT_NAMESPACE,
    timeout_s: float = 10.0,
) -> Backend:
    """Return a backend for a cluster on this process's Ray, of this machine, or at `RAY_ADDRESS`.

    It has the addresses and keys from the cluster's supervisor, and asks again when all gateways
    fail or refuse its key. Presence data does not pass through Ray. It never connects this process
    to Ray, so the process outlives the cluster. A process that is not connected asks through a
    child process, whose start can take some seconds.

    Tasks on other machines reach the gateways only if these listen on more than loopback. After a
    change of the key, call it again: `token` sends no request, and would keep the old key.

    Args:
        zone: The cluster's zone.
        key: Replaces the cluster's secret. A cluster that has only public keys needs it.
        namespace: As for `Backend`.
        timeout_s: As for `Backend`.

    Raises:
        UsageError: Ray is not installed, or the zone does not run on it.
        Unavailable: The supervisor does not answer, or no gateway has started.
    """
    first = _look_up(zone, timeout_s, has_key=key is not None, is_first=True)
    signing_key = (first.key or UNSET) if key is None else key
    backend = Backend(first.urls, key=signing_key, namespace=namespace, timeout_s=timeout_s)
    gateways = backend._gateways
    gateways.access = dataclasses.replace(gateways.access, webhook_keys=first.webhook_keys)
    own_key = None if key is None else gateways.access.key
    gateways.look_up = functools.partial(_look_up_again, zone, own_key)
    return backend


def _look_up_again(zone: str, key: bytes | None, timeout_s: float) -> Access:
    found = _look_up(zone, timeout_s, has_key=key is not None, is_first=False)
    return found if key is None else dataclasses.replace(found, key=key)


def _look_up(zone: str, timeout_s: float, *, has_key: bool, is_first: bool) -> Access:
    try:
        from presence_actors.actors import discovery  # noqa: PLC0415  # loads Ray
    except ModuleNotFoundError as error:
        raise UsageError(
            f"backend_of needs Ray and the whole of presence-actors, but {error.name} is missing",
            remedy="install presence-actors, or give the gateways' URLs to Backend",
        ) from error
    urls, settings = (discovery.discover if is_first else discovery.discover_again)(zone, timeout_s)
    config, secret = settings.config, settings.token_key
    if secret is None and not has_key and (config.jwt_public_keys or config.idp):
        raise UsageError(
            f"cluster {zone} has no secret for tokens", remedy="give your private key as key="
        )
    # The order of hashes differs between processes, which spreads them over the gateways.
    return Access(
        base_urls(sorted(urls, key=hash)),
        None if secret is None else usual_reading(secret.value),
        tuple(one.value for one in settings.webhook_keys),
    )
