"""`presence console`: prints a link that opens the console."""

import time
from pathlib import Path
from typing import Annotated

import typer

from presence_actors.cli.act.gateways import (
    KEY_VARIABLE,
    KeyFile,
    LocalZone,
    Namespace,
    Url,
    find_gateways,
    names_gateways,
)
from presence_actors.cli.cluster_access import cluster_secret_keys, state_folder_of
from presence_actors.cli.options.config_file import configured_zone
from presence_actors.cli.output import console as printer
from presence_actors.config import parse_duration
from presence_actors.core.ids import CONSOLE_USER
from presence_actors.errors import UsageError
from presence_actors.runtime.gateway_urls import base_url

#: A link gets into chats and shell histories, so it must not open the console for ever.
_TTL_MS_MAX = 24 * 3_600_000


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(console)


def console(
    *,
    url: Url = None,
    zone: LocalZone = None,
    namespace: Namespace = "default",
    ttl: Annotated[str, typer.Option(description="How long the link works; up to 24h.")] = "1h",
    secret_file: Annotated[
        Path | None,
        typer.Option(
            description="File with the cluster secret, for --url. Default: that of --zone."
        ),
    ] = None,
    key_file: KeyFile = None,
) -> None:
    """Print a link to the console: who is there, and why something was refused.

    The link only reads. Made with the cluster secret, it also shows the machines, and refusals
    without a valid token. Made with --key-file, it shows one namespace and nothing else.
    """
    from presence_actors.edge.auth.console_tokens import CONSOLE_SCOPES, console_token, digest_of
    from presence_actors.signing.claims import NAMESPACE_RULE, is_namespace
    from presence_actors.signing.tokens import mint

    ttl_ms = parse_duration("--ttl", ttl)
    if not 0 < ttl_ms <= _TTL_MS_MAX:
        raise UsageError(f"--ttl {ttl}", remedy="give a time of up to 24h, such as 30m")
    if not is_namespace(namespace):
        raise UsageError(f"--ns {namespace!r}", remedy=f"give {NAMESPACE_RULE}")
    if secret_file is not None and key_file is not None:
        raise UsageError("--secret-file and --key-file exclude each other", remedy="give one")
    gateways = find_gateways(url, key_file, zone)
    is_local = key_file is None and (zone is not None or not names_gateways(url))
    folder = state_folder_of(zone or configured_zone()) if is_local else None
    if keys := cluster_secret_keys(folder, secret_file):
        now = time.time()
        expires_s = int(now + ttl_ms / 1_000) + 1
        token = console_token(keys, namespace, int(now), expires_s)
        # A file may have any secret, and a link that this zone refuses must not work later.
        if folder is not None and secret_file is None:
            folder.note_console_link(digest_of(token), expires_s)
        shown = f"the namespace {namespace} and the zone's machines"
    elif gateways.key is not None:
        key, scopes = gateways.key, CONSOLE_SCOPES
        token = mint(CONSOLE_USER, key=key, ttl_ms=ttl_ms, namespace=namespace, scopes=scopes)
        shown = f"the namespace {namespace}; for machines and wrong origins, give --secret-file"
    else:
        raise UsageError(
            "there is nothing to sign a link with",
            remedy="run this where the service was started, or give --secret-file, --key-file or "
            f"${KEY_VARIABLE}; a service without a key needs no link",
        )
    printer(stderr=True).print(f"for {ttl}, this link shows {shown}")
    # A browser sends what follows `#` to no server, so the token reaches no log.
    print(f"{base_url(gateways.urls[0])}/#token={token}", flush=True)  # noqa: T201  # for `$(...)`
