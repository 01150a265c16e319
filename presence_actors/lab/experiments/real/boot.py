"""Writes the script with which a machine starts our service, at first and after each restart.

It does what the files in `deploy/` do, which an installed package lacks: `ray-node` and
`presence-up.service` in a zone of several machines, and `presence.service` in a zone of one.
"""

import shlex
import shutil
import sys
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import asdict

from presence_actors.actors.local.local_ray import COMMON_SETTINGS
from presence_actors.config import Knobs
from presence_actors.lab.experiments.ours import cluster_config, zones_of
from presence_actors.lab.experiments.schedule import Layout, SiteFault, site_name

#: The files that the script reads in the home folder.
TOKEN_KEY_FILE: Final = "jwt.key"  # noqa: S105  # a name
LINK_SECRET_FILE: Final = "cluster.key"  # noqa: S105  # a name
#: What `presence up` has printed on a head, and its exit status once it has ended.
UP_LOG_FILE: Final = "up.log"
UP_STATUS_FILE: Final = "up.status"

#: Those of `deploy/ray.env`.
RAY_SETTINGS: Final = COMMON_SETTINGS | {
    "RAY_AUTH_MODE": "token",
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_gcs_rpc_server_reconnect_timeout_s": "3600",
    "RAY_grpc_client_keepalive_timeout_ms": "20000",
}

_PORT: Final = 4000
_LINK_PORT: Final = 4050
_RAY_PORT: Final = 6379
_REDIS_PORT: Final = 6380

#: A machine that the head has given up never rejoins by itself, and `ray start` may outlive its
#: raylet.
_KEEP_RAY_RUNNING: Final = """\
while true; do
  {ray_start} &
  ray=$!
  while kill -0 $ray && ! pgrep -P $ray -x raylet >/dev/null; do sleep 1; done
  while pgrep -P $ray -x raylet >/dev/null; do sleep 1; done
  kill $ray
  timeout 10 tail --pid=$ray -f /dev/null || kill -KILL $ray
  sleep 1
done &"""


def heads_of(layout: Layout) -> range:
    """Return the first site of each zone, which has the head of the zone's Ray."""
    return range(0, layout.sites, layout.zone_size)


def gateway_port(layout: Layout, site: int) -> int:
    """Return the port of the node whose home is a site. Nodes take the machines in their order."""
    return _PORT + site % layout.zone_size


def returning_heads(layout: Layout, faults: Iterable[SiteFault]) -> set[int]:
    """Return the heads that restart while other machines keep their Ray. They need Redis."""
    restarted = {one.site for one in faults if one.kind.is_loss_of_site and one.end_ms is not None}
    return {site for site in heads_of(layout) if site in restarted and layout.zone_size > 1}


def why_unbootable(layout: Layout, faults: Iterable[SiteFault]) -> str | None:
    """Return which program the scripts would miss on this host, with the remedy, or None."""
    if layout.zone_size > 1 and shutil.which("pgrep") is None:
        return "needs the program pgrep; install procps, or use --on sim"
    if (heads := returning_heads(layout, faults)) and _redis() is None:
        return (
            f"restarts {site_name(min(heads))}, whose head of Ray needs valkey-server or "
            "redis-server; install one, or restart another site"
        )
    return None


def boot_script(
    layout: Layout, knobs: Knobs, addresses: Sequence[str], site: int, *, has_redis: bool
) -> str:
    """Return the script of a site, for bash. `addresses` are those of all sites."""
    lines = []
    if layout.zone_size > 1:
        lines += [f"export {name}={value}" for name, value in RAY_SETTINGS.items()]
        options = _ray_options(layout, addresses, site)
        if has_redis:
            lines += [f"export RAY_REDIS_ADDRESS=127.0.0.1:{_REDIS_PORT}", f"{_redis_server()} &"]
        lines.append(_KEEP_RAY_RUNNING.format(ray_start=_python("ray.scripts.scripts", options)))
    if site in heads_of(layout):
        up = _python("presence_actors.cli", _up_options(layout, knobs, addresses, site))
        lines += [f"{up} >{UP_LOG_FILE} 2>&1", f"echo $? >{UP_STATUS_FILE}"]
    return "\n".join([*lines, ""])


def _python(module: str, arguments: str) -> str:
    return f"{shlex.quote(sys.executable)} -m {module} {arguments}"


def _redis() -> str | None:
    return shutil.which("valkey-server") or shutil.which("redis-server")


def _redis_server() -> str:
    options = f"--bind 127.0.0.1 --port {_REDIS_PORT} --appendonly yes --appendfsync always"
    return f"{shlex.quote(_redis() or 'redis-server')} {options} --save ''"


def _ray_options(layout: Layout, addresses: Sequence[str], site: int) -> str:
    head = site - site % layout.zone_size
    role = f"--address={addresses[head]}:{_RAY_PORT}"
    if site == head:
        role = f"--head --port={_RAY_PORT} --include-dashboard=false --disable-usage-stats"
    return (
        f"start --block {role} --node-ip-address={addresses[site]} "
        f"--labels=presence-machine={site_name(site)} --object-store-memory=100000000"
    )


def _up_options(layout: Layout, knobs: Knobs, addresses: Sequence[str], head: int) -> str:
    size, replicas = layout.zone_size, cluster_config(layout, knobs).replicas
    changed = sorted(asdict(knobs).items() - asdict(Knobs()).items())
    options = [
        f"up --zone {zones_of(layout)[head // size]} --nodes {size} --replicas {replicas}",
        f"--address auto --machines {size}" if size > 1 else f"--link-host {addresses[head]}",
        f"--host 0.0.0.0 --port {_PORT} --jwt-key-file {TOKEN_KEY_FILE} --open --timeout 1h",
        f"--link-port {_LINK_PORT} --secret-file {LINK_SECRET_FILE}",
        *(f"--join {addresses[one]}:{_LINK_PORT}" for one in heads_of(layout) if one < head),
        *(f"--knob {name}={span_ms}ms" for name, span_ms in changed),
    ]
    return " ".join(options)
