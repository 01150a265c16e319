"""Checks the preconditions for starting a cluster. Each error names the remedy."""

import os
import re
import socket
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from presence_actors.actors.directory import Directory, seats_of
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.state_folder import (
    StateFolder,
    command_for,
    find_secret,
    zones_of,
)
from presence_actors.actors.release import IN_A_JOB, is_temporary
from presence_actors.actors.settings import Settings
from presence_actors.config import ClusterConfig, parse_address
from presence_actors.core.ids import ZoneId
from presence_actors.edge.auth.headers import check_origins, is_loopback_host
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import ConfigError, UsageError
from presence_actors.links.certificates import load_credentials
from presence_actors.runtime.tcp import is_loopback
from presence_actors.storage.backup_home import open_place
from presence_actors.storage.other_zones import FolderUse, use_of
from presence_actors.storage.record_file import require_readable
from presence_actors.storage.worker_disk import files_of_zone


def already_running(zone: str) -> UsageError:
    """Return the error for starting a second cluster with the same name."""
    return UsageError(
        f"cluster {zone} is already running ({command_for(zone, 'status')})",
        remedy=f"stop it with: {command_for(zone, 'down')}",
    )


def needs_cluster(zone: str) -> UsageError:
    """Return the error for a use of Ray in a zone that `presence serve` runs."""
    return UsageError(
        f"presence serve runs zone {zone} in one process, and this needs a cluster",
        remedy=f"stop it with: {command_for(zone, 'down')}, and then run with the same options: "
        f"{command_for(zone, 'up')}",
    )


def require_none_running(folder: StateFolder) -> None:
    """Check that no cluster of this zone is running, and clean up after a dead one.

    Raises:
        UsageError: A cluster is running.
    """
    state = folder.read()
    if state is None:
        return
    if state.is_alive():
        raise already_running(state.config.zone)
    # The local Ray is gone, for example after a reboot. Remove its remaining processes and files.
    if state.local_ray is not None:
        local_ray.stop(state.local_ray)


def require_free_ports(config: ClusterConfig, *, besides: Collection[int] = ()) -> None:
    """Check that the gateway ports and any fixed link ports can be bound, except `besides`.

    Raises:
        ConfigError: A port cannot be bound.
    """
    for setting, host, port in _ports(config):
        if port not in besides:
            # The gateways of a running cluster cannot change their ports.
            require_free_port(setting, host, port, is_fixed=bool(besides) and setting == "port")


def require_free_port(setting: str, host: str, port: int, *, is_fixed: bool = False) -> None:
    """Raise `ConfigError` unless a port can be bound."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        # Bind like the actors do, so that connections in TIME_WAIT do not count.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            choice = "" if is_fixed else f" or choose another with --{setting.replace('_', '-')}"
            raise ConfigError(
                setting,
                port,
                f"cannot be listened on at {host} ({error.strerror}); free it{choice}",
            ) from error


def own_ports(config: ClusterConfig, ordered: ClusterConfig, directory: Directory) -> set[int]:
    """Return the ports that are to stay with the seats that listen on them, or are about to."""
    gateways = {entry.name for entry in directory.gateways}
    gateways.update(seat.node_name for seat in seats_of(ordered, "gateway"))
    links = {one.name: one.link_address[1] for one in directory.workers if one.link_address}
    ports = {ordered.pool_port} if ordered.pool_port else set()
    for seat in seats_of(config):
        if seat.node_name in gateways:
            ports.add(config.port + seat.index)
        if links.get(seat.node_name) == config.link_port + seat.index:
            ports.add(config.link_port + seat.index)
    return ports


def _ports(config: ClusterConfig) -> Iterator[tuple[str, str, int]]:
    for index in range(config.nodes if config.port else 0):
        yield "port", config.host, config.port + index
    if config.pool_port:
        yield "port", config.host, config.pool_port
    # A link host other than loopback may be on another machine, so only the workers can check it.
    if config.link_port and is_loopback(config.link_host):
        for index in range(config.nodes):
            yield "link_port", config.link_host, config.link_port + index


def require_valid(settings: Settings, folder: StateFolder) -> None:
    """Check all that does not depend on the Ray or on whether the cluster is running.

    Raises:
        PresenceError: The settings are invalid or unsafe, or the data folder cannot be used.
    """
    config = settings.config.check()
    require_valid_services(settings)
    require_usable_data(folder.data_folder(config), config.zone)


def require_valid_services(settings: Settings) -> None:
    """Raise `ConfigError` unless clients, webhooks, metrics and the log can be served safely."""
    config = settings.config
    require_valid_edge(settings)
    require_valid_webhook(config, [key.value for key in settings.webhook_keys])
    _require_guarded_metrics(settings)
    if is_temporary(config.backups):
        raise ConfigError("backups", config.backups, f"must not be {IN_A_JOB}")
    if config.backups:
        open_place(config.backups)
    if os.path.isfile(config.logs):  # noqa: PTH113  # as for the data folder
        raise ConfigError("logs", config.logs, "must be a folder")


def require_usable_machine(config: ClusterConfig) -> None:
    """Check what a cluster needs of this machine if all its processes are to run here.

    Raises:
        ConfigError: The certificate is unfit, the log cannot be written, or a port is in use.
    """
    require_usable_certificate(config)
    if config.logs:
        folder = Path(config.logs)
        existing = next(one for one in (folder, *folder.parents) if os.path.exists(one))  # noqa: PTH110
        if not (existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)):
            raise ConfigError("logs", config.logs, f"must be writable, and {existing} is not")
    require_free_ports(config)


def require_startable(settings: Settings, folder: StateFolder, address: str | None) -> None:
    """Make the checks of a start, and change nothing. A running cluster may keep its ports.

    Raises:
        PresenceError: A start would be refused.
    """
    config = settings.config
    require_valid(settings, folder)
    state = folder.read()
    is_running = state is not None and state.is_alive()
    if config.join and not settings.link_secret.value and not is_running:
        find_secret(config, folder.path.parent)
    if address not in (None, "auto"):
        parse_address("address", str(address))
    if address is None and is_running:
        require_usable_certificate(config)
    elif address is None:
        require_own_records(config, folder.data_folder(config))
        require_usable_machine(config)


def _require_guarded_metrics(settings: Settings) -> None:
    config, token = settings.config, settings.metrics_token
    if token is not None and not re.fullmatch(rb"[!-~]{16,}", token.value):
        raise ConfigError(
            "metrics-token-file",
            settings.key_files.get("metrics_token_file", "..."),
            "must hold one word of 16 or more ASCII characters, as from: openssl rand -hex 32",
        )
    guarded = token is not None or config.metrics_public or is_loopback(config.metrics_host)
    if config.metrics_port is not None and not guarded:
        raise ConfigError(
            "metrics_host",
            config.metrics_host,
            "is not loopback, so it needs --metrics-token-file, or --metrics-public for no token",
        )


def require_valid_edge(settings: Settings) -> None:
    """Refuse settings early that each gateway would otherwise refuse only in its own log.

    Raises:
        ConfigError: The settings are invalid or unsafe for serving clients.
    """
    config = settings.config
    verifier = TokenVerifier.of(config, *settings.token_keys)
    verifier.check_files()
    _require_chosen_access(settings)
    check_origins(settings.allowed_origins, is_dev=config.dev)
    if config.faults and not is_loopback(config.link_host):
        raise ConfigError("faults", True, "requires --link-host to be a loopback address")  # noqa: FBT003


def _require_chosen_access(settings: Settings) -> None:
    """Refuse settings that would let clients in, or open rooms, without anyone having said so."""
    config = settings.config
    if not (settings.has_key or config.dev):
        raise UsageError(
            "no key for tokens is given",
            remedy="pass --jwt-key-file (in Python, token_key), or for development on this machine "
            "--dev (dev=True), with which anyone can be any user; "
            "see CHANGELOG.md#choose-a-key-or-development-mode",
        )
    if settings.has_key and config.dev:
        raise ConfigError("dev", config.dev, "cannot be combined with a key for tokens; remove one")
    public = config.public_url.split("/")[2].replace("{n}", "0") if config.public_url else ""
    is_remote = {
        "host": not is_loopback(config.host),
        "public_url": public and not is_loopback_host(public),
    }
    for name in is_remote if config.dev else ():
        if is_remote[name]:
            raise ConfigError(
                name,
                getattr(config, name),
                "needs --jwt-key-file in place of --dev: without a key a client can claim any "
                "identity, so gateways serve a loopback address only; "
                "see CHANGELOG.md#choose-a-key-or-development-mode",
            )
    if settings.has_own_key and config.is_undecided:
        raise ConfigError(
            "closed",
            config.closed,
            "no longer lets a token without permissions open everything; write open = true to keep "
            "that, or else closed = true; see CHANGELOG.md#name-what-a-token-opens",
        )


def require_usable_data(folder: Path | None, zone: str) -> None:
    """Raise if the data folder is a file, or has files of a later release, on this machine."""
    if folder is None:
        return
    if os.path.isfile(folder):  # noqa: PTH113  # `Path.is_file` raises if a parent is unreadable
        raise ConfigError("data", str(folder), "must be a folder, or none")
    for path in files_of_zone(folder, zone):
        require_readable(path)


def require_own_records(
    config: ClusterConfig, folder: Path | None, uses: Sequence[FolderUse] | None = None
) -> None:
    """Refuse a zone that is new to a data folder in which another zone's records lie unread.

    Only a start asks this, so that no change of a running cluster is refused. A zone that joins
    others gets their records.

    Args:
        config: The zone's configuration.
        folder: Its data folder.
        uses: What that shows on each of its machines. By default, it has only this one.
    """
    if folder is None or config.share_data or config.join:
        return
    uses = [use_of(folder, config.zone)] if uses is None else uses
    unread = {zone: file for one in uses for zone, file in one.unread.items()}
    if unread and not any(one.is_known for one in uses):
        raise UsageError(
            f"the data folder {folder} has {records_of(unread)}, and none of zone {config.zone}, "
            "which does not read them and would show their invisible users",
            remedy=f"to use them, pass --zone {min(unread)}; for a separate zone, choose another "
            "--data or pass --share-data (in Python, share_data=True); to rename a zone, see "
            "docs/storage.md#the-data-folder",
        )


def unread_records_warnings(config: ClusterConfig, folder: StateFolder) -> Iterator[str]:
    """Name another zone's records on this machine, if they do not stop the start.

    A new zone may be meant to have its own. The roll guards the zone's own records.
    """
    data = folder.data_folder(config)
    if data is None or config.share_data or config.join:
        return
    use = use_of(data, config.zone)
    if use.is_known and use.unread:
        yield (
            f"the data folder {data} also has {records_of(use.unread)}, which zone {config.zone} "
            "does not read; add them with `presence restore FILE`, or pass --share-data"
        )
    elif config.port and not (use.is_known or use.unread):  # A throwaway has the port 0.
        for state in zones_of(folder.path.parent):
            default = state.data_folder(ClusterConfig())
            if default and (unread := use_of(default, zone="").unread):
                yield (
                    f"zone {config.zone} has no records in {data}, while {default} has "
                    f"{records_of(unread)}; if you need those, check --zone and --data"
                )


def records_of(files: Mapping[str, str]) -> str:
    """Describe {zone: one of its files}."""
    return "records of " + " and ".join(f"zone {zone} ({file})" for zone, file in files.items())


def require_usable_certificate(config: ClusterConfig) -> None:
    """Raise `ConfigError` if the files of `config.link_tls` on this machine are unfit."""
    if config.link_tls:
        load_credentials(Path(config.link_tls), ZoneId(config.zone))


def require_valid_webhook(config: ClusterConfig, keys: Sequence[bytes]) -> None:
    """Check that webhooks will be signed, so that app servers can verify them.

    Raises:
        ConfigError: There is an address without a key, or a key without an address.
    """
    if config.webhook and not keys:
        raise ConfigError("webhook", config.webhook, "needs --webhook-key-file")
    if keys and not config.webhook:
        raise ConfigError("webhook", "", "must be given with --webhook-key-file")
