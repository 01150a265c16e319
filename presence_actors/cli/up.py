"""`presence up`: a cluster from its options."""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.cluster import (
    ENDING_SIGNALS,
    Address,
    Zone,
    say,
    stages,
    state_dir_of,
    visited,
    warn,
)
from presence_actors.cli.gateways import read_secret
from presence_actors.cli.times import parse_span
from presence_actors.config import ClusterConfig, Knobs, SocketLibrary, load_knobs
from presence_actors.errors import ConfigError, PresenceError

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.settings import Secret, Settings

_KNOB_PREFIX: Final = "PRESENCE_KNOB_"
#: How often a cluster in the foreground is looked at.
_LOOK_SECONDS: Final = 0.2

LinkPort = Annotated[
    int, typer.Option(help="Of the first worker's links; the next has the next. 0: free ones.")
]
Join = Annotated[
    list[str] | None,
    typer.Option(help="HOST:PORT of links of another zone, to join it; repeat."),
]
SecretFile = Annotated[
    Path | None, typer.Option(help="The secret of the links, mode 0600; the same in all zones.")
]

Origin = Annotated[list[str] | None, typer.Option(help="A web origin that may connect; repeat.")]
LinkHost = Annotated[
    str | None,
    typer.Option(help="Where peer links listen; node: the address of each machine in Ray."),
]
JwtKeyFile = Annotated[
    Path | None, typer.Option(help="Key of the clients' tokens, 32 bytes or more, mode 0600.")
]
PublicUrl = Annotated[
    str, typer.Option(help="What clients call the gateways behind proxies; {n}: their numbers.")
]
Proxy = Annotated[
    list[str] | None,
    typer.Option(help="A network of proxies, believed in X-Forwarded-For; repeat."),
]
IoUring = Annotated[
    bool,
    typer.Option(
        "--io-uring/--no-io-uring",
        help="Send to many clients by one system call, where the kernel allows it.",
    ),
]
Sockets = Annotated[SocketLibrary, typer.Option(help="What serves WebSockets.")]
ReadsNeedScope = Annotated[
    bool, typer.Option("--reads-need-scope", help="Over HTTP only app servers may read.")
]
Webhook = Annotated[str, typer.Option(help="Where app servers are told of users who come and go.")]
WebhookKeyFile = Annotated[
    Path | None, typer.Option(help="What that is signed with, 24 bytes or more, mode 0600.")
]
Timeout = Annotated[str, typer.Option(help="Give up, and end all, after this, such as 10m.")]
Foreground = Annotated[
    bool,
    typer.Option("--foreground", help="Stay until Ctrl-C or SIGTERM, then end the cluster."),
]


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(up)


def knobs_of(texts: list[str]) -> Knobs:
    """Knobs from the environment and from `name=value` on the command line, which wins.

    Raises:
        ConfigError: Naming the knob, its value and the constraint.
    """
    settings = dict(os.environ)
    given: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals:
            raise ConfigError("--knob", text, "must be name=value, such as client_lease=60s")
        word = name.strip().replace("-", "_").upper()
        # The environment may say it with or without the unit.
        settings.pop(_KNOB_PREFIX + word.removesuffix("_MS"), None)
        settings.pop(_KNOB_PREFIX + word.removesuffix("_MS") + "_MS", None)
        settings[_KNOB_PREFIX + word] = value
        given[_KNOB_PREFIX + word] = name
    try:
        return load_knobs(settings, prefix=_KNOB_PREFIX)
    except ConfigError as error:
        knob = given.get(error.knob, error.knob)
        raise ConfigError(knob, error.value, error.constraint) from error


def up(  # noqa: PLR0913  # each is an option
    *,
    workers: Annotated[int, typer.Option(help="Processes that hold replicas.")] = 2,
    shards: Annotated[int, typer.Option(help="Slices of all topics; for ever.")] = 16,
    replicas: Annotated[int, typer.Option(help="Replicas of each shard.")] = 2,
    gateways: Annotated[int, typer.Option(help="Processes that clients connect to.")] = 2,
    port: Annotated[int, typer.Option(help="Of the first gateway; the next has the next.")] = 4000,
    host: Annotated[str, typer.Option(help="Where gateways listen.")] = "127.0.0.1",
    link_host: LinkHost = None,
    link_port: LinkPort = 0,
    zone: Zone = "a",
    join: Join = None,
    secret_file: SecretFile = None,
    address: Address = None,
    faults: Annotated[bool, typer.Option("--faults", help="Allow `presence fault`.")] = False,
    jwt_key_file: JwtKeyFile = None,
    origin: Origin = None,
    public_url: PublicUrl = "",
    proxy: Proxy = None,
    reads_need_scope: ReadsNeedScope = False,
    sockets: Sockets = SocketLibrary.PICOWS,
    io_uring: IoUring = True,
    webhook: Webhook = "",
    webhook_key_file: WebhookKeyFile = None,
    knob: Annotated[list[str] | None, typer.Option(help="name=value; repeat.")] = None,
    wait: Annotated[bool, typer.Option(help="Return once it is ready.")] = True,
    timeout: Timeout = "3m",
    foreground: Foreground = False,
) -> None:
    """Start a cluster. It lives on until `presence down`.

    Harmless where the same cluster runs already; one with other options is refused.
    """
    config = ClusterConfig(
        zone=zone,
        workers=workers,
        shards=shards,
        replicas=replicas,
        gateways=gateways,
        host=host,
        port=port,
        link_host=link_host or ("127.0.0.1" if address is None else "node"),
        link_port=link_port,
        sockets=sockets,
        io_uring=io_uring,
        public_url=public_url,
        proxies=proxy or [],
        join=join or [],
        reads_need_scope=reads_need_scope,
        webhook=webhook,
        faults=faults,
        knobs=knobs_of(knob or []),
    ).check()
    timeout_s = parse_span("--timeout", timeout) / 1_000
    from presence_actors.actors.settings import Secret, Settings

    asked = Settings(
        config=config,
        link_secret=Secret(b"" if secret_file is None else _link_secret(secret_file)),
        token_key=None
        if jwt_key_file is None
        else Secret(read_secret(jwt_key_file, "jwt-key-file")),
        allowed_origins=tuple(origin or ()),
        webhook_keys=() if webhook_key_file is None else _webhook_keys(webhook_key_file),
    )
    cluster = _start(asked, address, wait=wait, timeout_s=timeout_s, tied=foreground)
    tell = partial(_tell_started, cluster, is_open=asked.token_key is None, waited=wait)
    if foreground:
        stay(cluster, tell)
    else:
        tell()


def _start(
    asked: "Settings", address: str | None, *, wait: bool, timeout_s: float, tied: bool
) -> "Cluster":
    """The cluster that is asked for: the one that runs already, or a new one."""
    from presence_actors.actors.ray_version import require_ray

    require_ray()
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.cluster_reuse import find_running

    state_dir = state_dir_of(asked.config.zone)
    with stages("Starting Ray") as tell:

        def progress(stage: str) -> None:
            tell(f"waiting for {stage}")

        running = find_running(asked, state_dir=state_dir, address=address)
        if running is not None:
            if wait:
                running.wait_ready(progress, timeout_s=timeout_s)
            return running
        return Cluster.start(
            asked.config,
            state_dir=state_dir,
            address=address,
            link_secret=asked.link_secret.value or None,
            token_key=None if asked.token_key is None else asked.token_key.value,
            allowed_origins=asked.allowed_origins,
            webhook_key=[key.value for key in asked.webhook_keys],
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=progress,
        )


def _tell_started(cluster: "Cluster", *, is_open: bool, waited: bool) -> None:
    from presence_actors.actors.addresses import is_everywhere
    from presence_actors.actors.state_folder import command_for
    from presence_actors.edge.auth.origins import is_loopback_host

    config, urls = cluster.config, cluster.gateway_urls
    say(f"cluster {config.zone} {'is up' if waited else 'is starting'}: {', '.join(urls)}")
    if is_open and urls:
        say(f"open to everybody on this machine; look: http{urls[0].removeprefix('ws')}/")
    if urls and is_everywhere(config.host) and not config.public_url:
        if any(is_loopback_host(url.partition("//")[2]) for url in urls):
            warn("no address of this machine is known that others reach: say it with --public-url")
        else:
            say("clients are told these addresses; if they reach others only: --public-url")
    for address, why in cluster.unreached.items() if waited else ():
        warn(f"no contact with {address} yet, and still trying: {why}")
    for address in cluster.link_addresses[:1]:
        say(f"another zone joins it by: presence up --zone NAME --join {address}")
    say(f"{command_for(config.zone, 'status')} | {command_for(config.zone, 'down')}")
    _tell_retired(cluster)


def stay(cluster: "Cluster", tell: Callable[[], None]) -> None:
    """Hold a cluster until this process is asked to end; SIGTERM is an orderly end.

    Args:
        cluster: It is ended then.
        tell: Says that it is up: a manager that reads this may end it at once.
    """
    received: list[int] = []
    # Handlers, not a mask: the threads of Ray would take what this one has blocked.
    before = {
        number: signal.signal(number, lambda number, _frame: received.append(number))
        for number in ENDING_SIGNALS
    }
    try:
        try:
            tell()
            while cluster.is_alive() and not received:
                time.sleep(_LOOK_SECONDS)
        finally:
            cluster.stop()
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    if not received:
        raise PresenceError(f"cluster {cluster.config.zone} has ended: its Ray is gone")
    say(f"cluster {cluster.config.zone} is down")
    if received[0] == signal.SIGINT:
        raise KeyboardInterrupt


def _tell_retired(ours: "Cluster") -> None:
    """Name the zones of this machine that have given this one up: nobody there sees its people.

    Those that it is joined with have its secret.
    """
    from presence_actors.actors.state_folder import StateFolder, command_for, states_folder
    from presence_actors.actors.zone_join import zones_of

    zone = ours.config.zone
    secret = StateFolder(state_dir_of(zone)).read_link_secret()
    # A process is attached to one at a time.
    ours.disconnect()
    for folder in zones_of(states_folder()):
        other = folder.path.name
        # One that is gone, say, has nothing to tell.
        with contextlib.suppress(PresenceError):
            if other == zone or folder.read_link_secret() != secret:
                continue
            with visited(other) as cluster:
                retired = zone in cluster.directory().retired
            if retired:
                undo = command_for(other, f"retire-zone {zone} --undo")
                warn(f"zone {other} has retired zone {zone}, and shows nobody of it until: {undo}")


def _link_secret(path: Path) -> bytes:
    from presence_actors.actors.zone_join import secret_of

    return secret_of(read_secret(path, "secret-file"), str(path))


def _webhook_keys(path: Path) -> "tuple[Secret, ...]":
    from presence_actors.actors.settings import Secret
    from presence_actors.edge.webhooks import webhook_keys

    return tuple(map(Secret, webhook_keys(read_secret(path, "webhook-key-file"))))
