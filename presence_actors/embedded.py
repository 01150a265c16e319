"""The real service inside your own process, without Ray, for tests and scripts.

::

    with Server() as server, server.connect("bob"):
        assert server.backend.absent(["bob", "carol"]) == ["carol"]

Each `Server` is a world of its own. An app with several web workers therefore runs one
`presence serve` beside them, and no `Server` in each.
"""

import asyncio
import contextlib
import inspect
import os
import secrets
import threading
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

import msgspec
import uvloop
from aiohttp import web_app

from presence_actors.actors.one_process import OneProcessZone
from presence_actors.actors.settings import Secret, Settings
from presence_actors.backend import Backend, Prefix, Trigger
from presence_actors.client import Status, blocking
from presence_actors.config import NO_DATA, ClusterConfig, Knobs, Times
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import DEFAULT_NAMESPACE, ShardId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.values import LeaveReason
from presence_actors.edge.webhooks import WebhookSender
from presence_actors.errors import PresenceError, UsageError
from presence_actors.runtime.http_proxy import bypass_proxy
from presence_actors.runtime.process import raise_descriptor_limit
from presence_actors.signing.webhooks import webhook_keys

__all__ = ["Server"]

#: The default of a key, for which each server draws its own.
_RANDOM: Final[Any] = msgspec.UNSET
_POLL_SECONDS: Final = 0.02
#: How long a replica may take to learn of a command that another has answered.
_SPREAD_SECONDS: Final = 1.0
_DAY_SECONDS: Final = 86_400
_PERMISSIONS: Final = ("join", "watch", "say", "users", "groups")
#: Stands for the webhook until `set_webhook`. Nothing can listen on this port.
_NO_RECEIVER: Final = "http://127.0.0.1:0/"


class Server:
    """Runs the service for the length of a `with` or an `async with`, or from `start` to `stop`.

    It has a thread and an event loop of its own, so a caller that blocks cannot stall it. Its
    start raises the soft limit of the process on open files, since each client takes several.

    Args:
        nodes: The number of nodes. Each has a URL, and `cut` needs two.
        port: The first of their consecutive ports; 0 for any free ones.
        data: A folder that keeps intents and last-seen times. By default no file is written.
        token_key: The secret that signs tokens, by default a random one. With None, the server
            is in development mode, and accepts `dev:NAME`.
        webhook_key: The secret that signs the requests to `webhook`, by default a random one.
        allowed_origins: Web origins that may connect, in addition to the server's own.
        open_shards: Whether to start even if a file in `data` is damaged or missing. Its invisible
            users then show, and its blocks and revocations are gone.
        options: Other fields of `ClusterConfig`, such as `knobs`, `webhook` or `open`. With
            `times="quick"`, those of `knobs` that differ from their defaults override the preset.
            `webhook=True` turns webhooks on, and leaves their URL to `set_webhook`.
    """

    def __init__(
        self,
        *,
        nodes: int = 1,
        port: int = 0,
        data: str | os.PathLike[str] | None = None,
        token_key: str | bytes | None = _RANDOM,
        webhook_key: str | bytes = _RANDOM,
        allowed_origins: Sequence[str] = (),
        open_shards: bool = False,
        **options: Any,  # noqa: ANN401  # by field
    ) -> None:
        if nodes < 1:
            raise UsageError(f"nodes = {nodes}: must be at least 1")
        folder = None if data in (None, NO_DATA) else str(Path(data).expanduser().absolute())
        options = {"metrics_port": 0, **options, "faults": True}
        if token_key is None and not (options.get("jwt_public_keys") or options.get("idp")):
            options.setdefault("dev", True)
        if options.get("webhook") is True:
            options["webhook"] = _NO_RECEIVER
        self._config = ClusterConfig(nodes=nodes, port=port, data=folder or NO_DATA, **options)
        if self._config.times is not Times.DEFAULT:
            knobs = self._config.times.knobs(**self._config.knobs.changes_from(Knobs()))
            self._config = msgspec.structs.replace(self._config, knobs=knobs)
        #: The secrets, for the backend of the app under test.
        self.token_key = None if token_key is None else _key(token_key)
        self.webhook_key = _key(webhook_key)
        signing = webhook_keys(self.webhook_key) if self._config.webhook else []
        origins = [allowed_origins] if isinstance(allowed_origins, str) else allowed_origins
        settings = Settings(
            config=self._config,
            link_secret=Secret(secrets.token_bytes(32)),
            token_key=None if self.token_key is None else Secret(self.token_key),
            webhook_keys=tuple(map(Secret, signing)),
            allowed_origins=tuple(origins),
            data_folder=folder,
        )
        #: The failures in the thread, and whether `check` has raised one.
        self._errors: list[BaseException] = []
        self._is_reported = False
        self._zone = OneProcessZone(
            settings, on_broken=self._errors.append, open_shards=open_shards
        )
        self._thread = threading.Thread(target=self._run, name="presence-server", daemon=True)
        self._started: Future[asyncio.AbstractEventLoop] = Future()
        self._stopping: Future[None] = Future()
        self._urls: list[str] = []
        self._metrics_urls: list[str] = []
        self._backend: Backend | None = None
        #: The kits of other namespaces.
        self._tenants: dict[str, Backend] = {}
        self._clients = contextlib.ExitStack()
        #: The time of day at the start.
        self._began = 0.0

    def start(self) -> Self:
        """Start the server, and wait until it is ready.

        Raises:
            PresenceError: An argument is invalid, a port or the data folder is taken, or a file
                in that folder cannot be read.
        """
        if self._thread.ident is not None or self._stopping.done():
            raise UsageError("a server runs only once", remedy="create a new Server")
        self._require_sound_clock()
        raise_descriptor_limit()
        self._began = time.time()
        self._thread.start()
        try:
            self._started.result()
            bypass_proxy(self._urls)
            key = self.token_key or msgspec.UNSET
            backend = Backend(self._urls, key=key, webhook_key=self.webhook_key)
            self._backend = self._clients.enter_context(backend)
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        """Close the clients of `connect`, save the records, and free all ports. Idempotent.

        Raises:
            RuntimeError: As in `check`, unless that has been raised before.
            PresenceError: The disk has not taken the latest records.
        """
        if self._stopping.done():
            return
        try:
            self._clients.close()
        finally:
            self._backend = None
            self._stopping.set_result(None)
            if self._thread.is_alive():
                self._thread.join()
        if not self._is_reported:
            self.check()
        if self._zone.lost is not None:
            raise PresenceError(f"the server has stopped, and has lost {self._zone.lost}")

    def check(self) -> None:
        """Raise `RuntimeError` if a bug has broken a part of the server."""
        if self._errors:
            self._is_reported, first = True, self._errors[0]
            raise RuntimeError(f"a bug has broken the presence server: {first!r}") from first

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        starting = asyncio.get_running_loop().run_in_executor(None, self.start)
        try:
            return await asyncio.shield(starting)
        except asyncio.CancelledError:
            await asyncio.wait([starting])  # A thread cannot be cancelled.
            await self.__aexit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.stop)

    @property
    def urls(self) -> list[str]:
        """The WebSocket URL of each node."""
        self._require_running()
        return list(self._urls)

    @property
    def url(self) -> str:
        """The WebSocket URL of node 0."""
        return self.urls[0]

    @property
    def http_url(self) -> str:
        """The URL of node 0's HTTP API and console."""
        return "http" + self.url.removeprefix("ws")

    @property
    def metrics_urls(self) -> list[str]:
        """The URL of each node's metrics."""
        self._require_running()
        return list(self._metrics_urls)

    @property
    def backend(self) -> Backend:
        """The backend kit with this server's keys. It asks node 0 as long as that answers."""
        self._require_sound_clock()
        return self._require_running()

    def backend_for(self, namespace: str) -> Backend:
        """Return the kit of a tenant. `backend` is that of the namespace `default`."""
        self._require_sound_clock()
        return self._kit(namespace)

    def _kit(self, namespace: str) -> Backend:
        default = self._require_running()
        if namespace == DEFAULT_NAMESPACE:
            return default
        if namespace not in self._tenants:
            key = self.token_key or msgspec.UNSET
            kit = Backend(self._urls, key=key, webhook_key=self.webhook_key, namespace=namespace)
            self._tenants[namespace] = self._clients.enter_context(kit)
        return self._tenants[namespace]

    def token(
        self,
        user: str,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        **claims: Any,  # noqa: ANN401  # by claim
    ) -> str:
        """Return a token for a user. Takes the arguments of `Backend.token`."""
        return self._kit(namespace).token(user, **claims)

    def connect(
        self,
        user: str,
        *,
        node: int = 0,
        namespace: str = DEFAULT_NAMESPACE,
        profile: Mapping[str, object] | None = None,
        **options: Any,  # noqa: ANN401  # by option
    ) -> blocking.PresenceClient:
        """Return a user's blocking client of one node, for a `with` block. It may do everything.

        Takes the options of `presence_actors.client.blocking.connect`, such as `device`, and the
        arguments of `token`, such as `keep`. With rooms, users or groups, it has only those.
        """
        url = self.urls[self._zone.require_node(node)]
        backend = self.backend_for(namespace)
        names = inspect.signature(backend.token).parameters.keys() & options.keys()
        claims = {name: options.pop(name) for name in names}
        if self.token_key and claims.keys().isdisjoint(_PERMISSIONS):
            claims |= {name: [Prefix("")] for name in ("join", "say", "users", "groups")}
        token = partial(backend.token, user, profile=profile, **claims)
        token()  # Reports a bad name here, and not as a failure to connect.
        client = blocking.connect(url, token, **{"knobs": self._config.knobs, **options})
        self._clients.callback(client.close)
        return client

    def wait_for(
        self,
        user: str,
        status: str,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        activities: Mapping[str, object] | None = None,
        timeout_s: float = 10.0,
    ) -> Status:
        """Wait until the kit reads this status of a user, and return all that it reads.

        With `activities`, also wait until the user shows exactly these.

        Raises:
            TimeoutError: Names what the user has instead.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            found = self.backend_for(namespace).statuses([user])[user]
            if found.status != status:
                instead = f"is {found.status}, not {status}"
            elif activities is not None and found.activities != activities:
                instead = f"has the activities {found.activities}"
            else:
                return found
            if time.monotonic() > deadline:
                raise TimeoutError(f"{user} {instead}, after {timeout_s:g} s")
            time.sleep(_POLL_SECONDS)

    def set_webhook(self, url: str) -> None:
        """Post webhooks to this URL from now on, for an app that has its port only once it runs.

        Those that were due before count as failed, and are tried again.

        Raises:
            PresenceError: The URL is invalid, or the server was started without `webhook`.
        """
        if not (self._config.webhook and url):
            raise UsageError(
                "set_webhook needs a URL, and a server with webhooks",
                remedy="start it with webhook=True",
            )
        ClusterConfig(webhook=url).check()
        self._config = msgspec.structs.replace(self._config, webhook=url)
        for worker in self._zone.workers:
            self._call(partial(worker.redirect_webhooks, url))

    def fire(
        self,
        id: str,  # noqa: A002  # its name
        *,
        reason: str | None = "left",
        namespace: str = DEFAULT_NAMESPACE,
    ) -> None:
        """Post the webhook of an armed trigger now, whether or not its user is there, and end it.

        It blocks until the app has answered. So if the app runs in the caller's event loop, call
        it with `asyncio.to_thread`. The reason `erased` gives the webhook of a forgotten user.

        Raises:
            UsageError: The server has no webhook, or not exactly one armed trigger has the id.
            PresenceError: The app has not answered with 2xx. The trigger stays armed.
        """
        if (url := self._config.webhook) in ("", _NO_RECEIVER):
            raise UsageError(
                "the server has no webhook",
                remedy="give the app's URL as webhook=, or to set_webhook",
            )
        tenant = self._kit(namespace)
        found = _armed(tenant, id, are_some=True)
        if not found:
            raise UsageError(
                f"no trigger {id!r} is armed in the namespace {namespace!r}; "
                "it was never set, was cancelled, or has fired"
            )
        if len(found) > 1:
            raise UsageError(f"several triggers have the id {id!r}", remedy="never use an id twice")
        if not found[0].target:
            raise UsageError(f"the user of {id!r} is forgotten, so it fires by itself")
        now = WallMs(int(time.time() * 1_000))
        is_erased = reason == LeaveReason.ERASED and not found[0].is_back
        is_nameless = is_erased and found[0].user is not None
        user, room = (None, None) if is_nameless else (found[0].user, found[0].room)
        notify = NotifyGone(
            shard=ShardId(0),
            id=uuid.uuid4().hex,
            namespace=namespace,
            trigger=id,
            user=None if user is None else UserId(user),
            room=room,
            reason=reason,
            left_at=None if reason is None or is_nameless else now,
            at=now,
            is_back=found[0].is_back,
        )
        self._call(partial(_post, url, webhook_keys(self.webhook_key), notify))
        cancel = tenant.cancel_when_back if found[0].is_back else tenant.cancel_when_gone
        cancel(id, **found[0].target)
        _armed(tenant, id, are_some=False)

    def cut(self, node: int | None = None) -> None:
        """Cut a node, by default the last, off from the others until `heal`.

        All clients stay connected. After `Knobs.unreachable_after_ms`, each side shows the users
        of the other as `unreachable`.

        Raises:
            UsageError: There is only one node, or no such node.
        """
        self._call(partial(self._zone.cut, node))

    def heal(self) -> None:
        """End all cuts."""
        self._call(self._zone.heal)

    def kill_gateway(self, node: int) -> None:
        """Drop a node's connections and close its port for good, as a crash would."""
        self._call(partial(self._zone.kill_gateway, node))

    def _require_sound_clock(self) -> None:
        """Refuse the two kinds of faked time under which a test would hang, or see only doubt."""
        if abs(time.monotonic() - time.time()) < _DAY_SECONDS:
            reason = "the monotonic clock is faked, as freezegun does, and no timer works then"
        elif time.time() < self._began - self._config.knobs.drift_ms_max / 1_000:
            reason = "the clock was set back after the server's start"
        else:
            return
        raise UsageError(reason, remedy="use time-machine, and travel before the server starts")

    def _require_running(self) -> Backend:
        self.check()
        if self._backend is None:
            raise UsageError("the server is not running", remedy="use it in a `with` block")
        return self._backend

    def _call(self, function: Callable[[], Awaitable[None] | None]) -> None:
        async def call() -> None:
            if (rest := function()) is not None:
                await rest

        self._require_running()
        asyncio.run_coroutine_threadsafe(call(), self._started.result()).result()

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                runner.run(self._serve())
        except BaseException as error:  # noqa: BLE001  # raised again in the caller's thread
            if self._started.done():
                self._errors.append(error)
            else:
                self._started.set_exception(error)

    async def _serve(self) -> None:
        async with self._zone as zone:
            self._urls, self._metrics_urls = zone.urls, zone.metrics_urls
            self._started.set_result(asyncio.get_running_loop())
            await asyncio.wrap_future(self._stopping)
        # aiohttp caches the last 1,024 handlers of the process, and with them their whole servers.
        # It has no public way to release them.
        with contextlib.suppress(AttributeError):
            web_app._cached_build_middleware.cache_clear()  # noqa: SLF001


def _armed(backend: Backend, trigger: str, *, are_some: bool) -> list[Trigger]:
    """Return the triggers with an id, as soon as there are some or none, as expected."""
    deadline = time.monotonic() + _SPREAD_SECONDS
    while True:
        found = list(backend.triggers(id=trigger))
        if bool(found) == are_some or time.monotonic() > deadline:
            return found
        time.sleep(_POLL_SECONDS)


async def _post(url: str, keys: Sequence[bytes], notify: NotifyGone) -> None:
    """Post a webhook once, with the service's own sender. Raise unless the app accepts it."""
    answers: asyncio.Queue[NoticeAnswered] = asyncio.Queue()
    sender = WebhookSender(url, keys, answered=answers.put_nowait)
    try:
        sender.send(notify)
        answer = await answers.get()
    finally:
        await sender.close()
    if not answer.taken:
        raise PresenceError(
            f"the app has not accepted the webhook of {notify.trigger!r} ({answer.reason}), "
            "so the trigger stays armed"
        )


def _key(given: str | bytes) -> bytes:
    key = secrets.token_hex(32) if given is _RANDOM else given
    return (key.encode() if isinstance(key, str) else key).strip()
