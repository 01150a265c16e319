"""`presence up`: starts a cluster from command-line options."""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from presence_actors.cli.cert import LinkTlsFolder, LinkTlsInside
from presence_actors.cli.cluster_access import Address, Zone, attached_to, state_dir_of
from presence_actors.cli.gateways import read_secret
from presence_actors.cli.output import ENDING_SIGNALS, say, stages, warn
from presence_actors.cli.times import parse_span
from presence_actors.cli.token_options import (
    Closed,
    IdpAudience,
    IdpIssuer,
    IdpJwks,
    IdpNamespace,
    IdpOpen,
    IdpScope,
    IdpUserClaim,
    JwtKeyFile,
    JwtOldKeyFile,
    JwtPublicKeys,
    identity_provider,
    key_source,
)
from presence_actors.config import (
    NO_DATA,
    ClusterConfig,
    Knobs,
    SocketLibrary,
    load_knobs,
    load_limits,
)
from presence_actors.errors import ConfigError, PresenceError, UsageError

if TYPE_CHECKING:
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.settings import Secret, Settings

_KNOB_PREFIX: Final = "PRESENCE_KNOB_"
#: How often `--foreground` checks that the cluster is alive.
_POLL_SECONDS: Final = 0.2

Nodes = Annotated[
    int | None,
    typer.Option(help="Number of processes that each serve clients and store replicas; default 2."),
]
Workers = Annotated[
    int | None,
    typer.Option(help="Instead of nodes: number of processes that only store replicas; default 2."),
]
Gateways = Annotated[
    int | None,
    typer.Option(help="Instead of nodes: number of processes that only serve clients; default 2."),
]
Replicas = Annotated[
    int | None, typer.Option(help="Number of replicas per shard; default 2, or 1 on a single node.")
]
LinkPort = Annotated[
    int, typer.Option(help="First of the workers' consecutive link ports; 0 picks free ports.")
]
Join = Annotated[
    list[str] | None,
    typer.Option(help="Join another zone at this link address, HOST:PORT; repeatable."),
]
SecretFile = Annotated[
    Path | None, typer.Option(help="File with the link secret shared by all zones, mode 0600.")
]

Origin = Annotated[
    list[str] | None, typer.Option(help="A web origin that may connect; repeatable.")
]
LinkHost = Annotated[
    str | None,
    typer.Option(help="Host that peer links listen on; `node` for each Ray node's address."),
]
PublicUrl = Annotated[
    str, typer.Option(help="Public URL of gateways behind proxies; {n} is the gateway's index.")
]
Proxy = Annotated[
    list[str] | None,
    typer.Option(help="Trust X-Forwarded-For from proxies in this network; repeatable."),
]
IoUring = Annotated[
    bool,
    typer.Option(
        "--io-uring/--no-io-uring",
        help="Send to many clients in one system call, if the kernel allows it.",
    ),
]
Sockets = Annotated[SocketLibrary, typer.Option(help="Library that serves WebSockets.")]
ReadsNeedScope = Annotated[
    bool, typer.Option("--reads-need-scope", help="Allow only app servers to read over HTTP.")
]
Webhook = Annotated[str, typer.Option(help="URL to notify when a user's status changes.")]
WebhookKeyFile = Annotated[
    Path | None, typer.Option(help="File with webhook signing keys, 24 bytes or more, mode 0600.")
]
Data = Annotated[
    str | None,
    typer.Option(
        metavar="DIR",
        help="Folder for intents and last-seen times, on each machine; `none` for memory only. "
        "Default: in the state folder.",
    ),
]
Knob = Annotated[list[str] | None, typer.Option(help="Timing setting as name=value; repeatable.")]
Limit = Annotated[
    list[str] | None,
    typer.Option(help="Limit per user or address as name=number, name=off or all=off; repeatable."),
]
Timeout = Annotated[str, typer.Option(help="Abort the start after this time, such as 10m.")]
Foreground = Annotated[
    bool,
    typer.Option("--foreground", help="Run until Ctrl-C or SIGTERM, then stop the cluster."),
]


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(up)


def knobs_of(texts: list[str]) -> Knobs:
    """Build `Knobs` from the environment and from `name=value` options, which take precedence.

    Raises:
        ConfigError: Names the setting, its value and the violated constraint.
    """
    settings = dict(os.environ)
    given: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals:
            raise ConfigError("--knob", text, "must be name=value, such as client_lease=60s")
        variable = name.strip().replace("-", "_").upper()
        # The same setting may be spelled with or without `_MS`.
        short = (_KNOB_PREFIX + variable).replace("_MS", "")
        settings = {key: kept for key, kept in settings.items() if key.replace("_MS", "") != short}
        settings[_KNOB_PREFIX + variable] = value
        given[_KNOB_PREFIX + variable] = name
    try:
        return load_knobs(settings, prefix=_KNOB_PREFIX)
    except ConfigError as error:
        knob = given.get(error.knob, error.knob)
        raise ConfigError(knob, error.value, error.constraint) from error


def up(  # noqa: PLR0913  # each is an option
    *,
    nodes: Nodes = None,
    workers: Workers = None,
    gateways: Gateways = None,
    shards: Annotated[int, typer.Option(help="Number of shards.")] = 16,
    replicas: Replicas = None,
    port: Annotated[int, typer.Option(help="First of the gateways' consecutive ports.")] = 4000,
    host: Annotated[str, typer.Option(help="Host that gateways listen on.")] = "127.0.0.1",
    link_host: LinkHost = None,
    link_port: LinkPort = 0,
    zone: Zone = "a",
    join: Join = None,
    secret_file: SecretFile = None,
    link_tls: LinkTlsFolder = None,
    link_tls_inside: LinkTlsInside = False,
    address: Address = None,
    data: Data = None,
    faults: Annotated[bool, typer.Option("--faults", help="Allow `presence fault`.")] = False,
    jwt_key_file: JwtKeyFile = None,
    jwt_old_key_file: JwtOldKeyFile = None,
    jwt_public_keys: JwtPublicKeys = "",
    closed: Closed = False,
    idp_jwks: IdpJwks = None,
    idp_issuer: IdpIssuer = None,
    idp_audience: IdpAudience = None,
    idp_user_claim: IdpUserClaim = None,
    idp_ns: IdpNamespace = None,
    idp_open: IdpOpen = False,
    idp_scope: IdpScope = None,
    origin: Origin = None,
    public_url: PublicUrl = "",
    proxy: Proxy = None,
    reads_need_scope: ReadsNeedScope = False,
    sockets: Sockets = SocketLibrary.PICOWS,
    io_uring: IoUring = True,
    webhook: Webhook = "",
    webhook_key_file: WebhookKeyFile = None,
    knob: Knob = None,
    limit: Limit = None,
    wait: Annotated[bool, typer.Option(help="Wait until the cluster is ready.")] = True,
    timeout: Timeout = "3m",
    foreground: Foreground = False,
) -> None:
    """Start a cluster. It keeps running until `presence down`.

    If the cluster is already running, succeeds only if the options are the same.
    """
    config = ClusterConfig(
        **_counts(nodes=nodes, workers=workers, gateways=gateways, replicas=replicas),
        zone=zone,
        shards=shards,
        host=host,
        port=port,
        link_host=link_host or ("127.0.0.1" if address is None else "node"),
        link_port=link_port,
        sockets=sockets,
        io_uring=io_uring,
        public_url=public_url,
        proxies=proxy or [],
        join=join or [],
        link_tls="" if link_tls is None else str(link_tls.expanduser().absolute()),
        link_tls_inside=link_tls_inside,
        reads_need_scope=reads_need_scope,
        closed=closed,
        jwt_public_keys=key_source(jwt_public_keys),
        idp=identity_provider(
            jwks=idp_jwks,
            issuer=idp_issuer,
            audience=idp_audience,
            user_claim=idp_user_claim,
            namespace=idp_ns,
            open=idp_open,
            scopes=idp_scope,
        ),
        webhook=webhook,
        faults=faults,
        data=_data(data),
        knobs=knobs_of(knob or []),
        limits=load_limits(limit or []),
    ).check()
    timeout_s = parse_span("--timeout", timeout) / 1_000
    requested = _settings(
        config, origin or [], secret_file, jwt_key_file, jwt_old_key_file, webhook_key_file
    )
    cluster = _start(requested, address, wait=wait, timeout_s=timeout_s, tied=foreground)
    announce = partial(
        _print_started, cluster, has_key=requested.token_key is not None, waited=wait
    )
    if foreground:
        run_in_foreground(cluster, announce)
    else:
        announce()


def _settings(
    config: ClusterConfig,
    origins: list[str],
    secret_file: Path | None,
    jwt_key_file: Path | None,
    jwt_old_key_file: Path | None,
    webhook_key_file: Path | None,
) -> "Settings":
    """Return the requested settings, with the secrets read from their files."""
    from presence_actors.actors.settings import Secret, Settings

    return Settings(
        config=config,
        link_secret=Secret(b"" if secret_file is None else _link_secret(secret_file)),
        token_key=_token_key(jwt_key_file, "jwt-key-file"),
        old_token_key=_token_key(jwt_old_key_file, "jwt-old-key-file"),
        allowed_origins=tuple(origins),
        webhook_keys=() if webhook_key_file is None else _webhook_keys(webhook_key_file),
    )


def _data(option: str | None) -> str:
    """Return `ClusterConfig.data`, with a path that does not depend on the working folder."""
    if option is None:
        return ""
    if not option.strip():
        raise ConfigError("data", option, "must be a folder, or none")
    return NO_DATA if option.lower() == NO_DATA else str(Path(option).expanduser().resolve())


def _counts(**options: int | None) -> dict[str, Any]:
    """Return the counts that were given. `ClusterConfig` derives the others.

    Raises:
        UsageError: The options ask for both nodes and separate processes.
        ConfigError: `--nodes` is 0, which `ClusterConfig` would read as separate processes.
    """
    given = {name: count for name, count in options.items() if count is not None}
    if "nodes" in given and given.keys() & {"workers", "gateways"}:
        raise UsageError(
            "--nodes cannot be combined with --workers or --gateways",
            remedy="give --nodes for processes with both roles, or the others for separate ones",
        )
    if given.get("nodes") == 0:
        raise ConfigError("nodes", 0, "must be at least 1")
    return given


def _start(
    requested: "Settings", address: str | None, *, wait: bool, timeout_s: float, tied: bool
) -> "Cluster":
    """Return the running cluster if it matches the request, or start one if none is running."""
    from presence_actors.actors.ray_version import require_ray

    require_ray()
    from presence_actors.actors.cluster import Cluster
    from presence_actors.actors.cluster_reuse import find_running

    state_dir = state_dir_of(requested.config.zone)
    with stages("Starting Ray") as report:

        def progress(stage: str) -> None:
            report(f"waiting for {stage}")

        running = find_running(requested, state_dir=state_dir, address=address)
        if running is not None:
            if wait:
                running.wait_ready(progress, timeout_s=timeout_s)
            return running
        return Cluster.start(
            requested.config,
            state_dir=state_dir,
            address=address,
            link_secret=requested.link_secret.value or None,
            token_key=None if requested.token_key is None else requested.token_key.value,
            old_token_key=None
            if requested.old_token_key is None
            else requested.old_token_key.value,
            allowed_origins=requested.allowed_origins,
            webhook_key=[key.value for key in requested.webhook_keys],
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=progress,
        )


def _print_started(cluster: "Cluster", *, has_key: bool, waited: bool) -> None:
    from presence_actors.actors.addresses import is_wildcard
    from presence_actors.actors.state_folder import command_for
    from presence_actors.edge.auth.origins import is_loopback_host

    config, urls = cluster.config, cluster.gateway_urls
    say(f"cluster {config.zone} {'is up' if waited else 'is starting'}: {', '.join(urls)}")
    if urls and not (has_key or config.jwt_public_keys or config.idp):
        say(f"open to all users of this machine; web page: http{urls[0].removeprefix('ws')}/")
    if urls and is_wildcard(config.host) and not config.public_url:
        if any(is_loopback_host(url.partition("//")[2]) for url in urls):
            warn("found no address that other machines can reach; set one with --public-url")
        else:
            say("clients receive these addresses; if they need different ones, set --public-url")
    for address, why in cluster.unreached.items() if waited else ():
        warn(f"no contact with {address} yet, and still trying: {why}")
    for address in cluster.link_addresses[:1]:
        tls = " --link-tls DIR" if config.link_tls else ""
        say(f"to join another zone to it: presence up --zone NAME --join {address}{tls}")
    say(f"{command_for(config.zone, 'status')} | {command_for(config.zone, 'down')}")
    _warn_if_retired(cluster)


def run_in_foreground(cluster: "Cluster", announce: Callable[[], None]) -> None:
    """Keep a cluster running until SIGINT or SIGTERM. SIGTERM counts as a successful exit.

    Args:
        cluster: The cluster, which is stopped on exit.
        announce: Prints that the cluster is up. Called after the signal handlers are installed,
            because a service manager may send a signal as soon as it reads that line.
    """
    received: list[int] = []
    # Use handlers, not a mask: Ray's threads would receive a signal that this thread blocks.
    before = {
        number: signal.signal(number, lambda number, _frame: received.append(number))
        for number in ENDING_SIGNALS
    }
    try:
        try:
            announce()
            while cluster.is_alive() and not received:
                time.sleep(_POLL_SECONDS)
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


def _warn_if_retired(ours: "Cluster") -> None:
    """Warn about zones on this machine that have retired this zone and so hide its users.

    The zones joined with this one are recognised by their shared link secret.
    """
    from presence_actors.actors.state_folder import (
        StateFolder,
        command_for,
        states_folder,
        zones_of,
    )

    zone = ours.config.zone
    secret = StateFolder(state_dir_of(zone)).read_link_secret()
    # A process can be connected to only one Ray at a time.
    ours.disconnect()
    for folder in zones_of(states_folder()):
        other = folder.path.name
        # Skip zones that cannot be queried, for example because their Ray is gone.
        with contextlib.suppress(PresenceError):
            if other == zone or folder.read_link_secret() != secret:
                continue
            with attached_to(other) as cluster:
                retired = zone in cluster.directory().retired
            if retired:
                undo = command_for(other, f"retire-zone {zone} --undo")
                warn(
                    f"zone {other} has retired zone {zone}, and hides its users; undo with: {undo}"
                )


def _token_key(path: Path | None, option: str) -> "Secret | None":
    from presence_actors.actors.settings import Secret

    return None if path is None else Secret(read_secret(path, option))


def _link_secret(path: Path) -> bytes:
    from presence_actors.actors.zone_secret import parse_secret

    return parse_secret(read_secret(path, "secret-file"), str(path))


def _webhook_keys(path: Path) -> "tuple[Secret, ...]":
    from presence_actors.actors.settings import Secret
    from presence_actors.edge.webhooks import webhook_keys

    return tuple(map(Secret, webhook_keys(read_secret(path, "webhook-key-file"))))
