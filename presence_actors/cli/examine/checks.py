"""The checks of `presence doctor`: clocks, files, limits, versions and ports.

`check_survey` judges what the processes report, without I/O. `check_ports` connects to the
cluster's own ports. It sends no token, so no user signs in.
"""

import asyncio
import base64
import enum
import hashlib
import http.client
import secrets
import socket
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import msgspec
import psutil

from presence_actors.actors.directory import (
    Environment,
    FolderSpace,
    Inspection,
    Signals,
    seat_of,
)
from presence_actors.actors.health.diagnosis import (
    TroubleKind,
    diagnose,
    listed,
    notes_of,
    seconds,
    utc_text,
)
from presence_actors.actors.health.monitor import ray_answers
from presence_actors.actors.health.racks import Aftermath, judge_racks
from presence_actors.actors.health.survey import COMMAND, Survey, clock_offsets
from presence_actors.actors.local.state_folder import command_for
from presence_actors.actors.release import is_temporary
from presence_actors.core.ids import name_of, zone_of
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.runtime.blocking_transport import BlockingTransport
from presence_actors.runtime.gateway_urls import gateway_url
from presence_actors.runtime.http_proxy import bypass_proxy
from presence_actors.runtime.tcp import is_loopback
from presence_actors.runtime.transports import Reply, Request, finish
from presence_actors.wire.native import SUBPROTOCOL

_MB: Final = 10**6
#: Below this, a worker's next save may fail.
_DISK_BYTES_MIN: Final = 100 * _MB
_DISK_BYTES_LOW: Final = 1_000 * _MB
#: The share of memory and of a gateway's connections that should stay free.
_FREE_SHARE_LOW: Final = 0.1
#: A lower limit on open files is a system's default, and too low for a gateway.
_DESCRIPTORS_LOW: Final = 10_000
#: The backlog that gateways ask for.
_BACKLOG: Final = 4_096
#: As in the alert `PresenceProcessLacksCpu`.
_CPU_WAIT_SHARE_HIGH: Final = 0.2
#: From here on, the kernel kills a small process before one that has half of the memory.
_OOM_SCORE_HIGH: Final = 500
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO
_AREAS: Final = {
    TroubleKind.CLOCK_OFF: "clocks",
    TroubleKind.DISK: "files",
    TroubleKind.CERTIFICATE: "files",
}
_TIMEOUT_SECONDS: Final = 3.0
_THREADS: Final = 32
#: RFC 6455, section 1.3.
_ACCEPT_SUFFIX: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_NETWORK: Final = "check the firewall between this machine and that one"


class Level(enum.StrEnum):
    """The result of a check."""

    OK = "ok"
    WARNING = "warning"
    FAILURE = "failure"


class Check(msgspec.Struct, frozen=True):
    """One line of `presence doctor`. The text of a finding ends with its remedy."""

    area: str
    level: Level
    text: str


Probe = Callable[[], Check]


# What the processes report.


def check_survey(survey: Survey, own: Environment) -> list[Check]:
    """Return the checks that need only the survey, and the command's own environment."""
    troubles = diagnose(survey)
    kinds = {trouble.kind for trouble in troubles}
    checks = [Check(_AREAS.get(one.kind, "cluster"), Level.FAILURE, one.text) for one in troubles]
    checks += [Check("cluster", Level.WARNING, note) for note in notes_of(survey)]
    if not kinds - {*_AREAS} and all(survey.seats.values()):
        text = f"all {len(survey.processes())} processes of zone {survey.zone} answer"
        checks.append(Check("cluster", Level.OK, text))
    if TroubleKind.CLOCK_OFF not in kinds:
        checks += _clocks(survey)
    if TroubleKind.CERTIFICATE not in kinds:
        checks += _certificates(survey)
    environments: dict[str, Environment] = {}
    for name, inspection in survey.answers().items():
        if inspection.signals and (environment := inspection.signals.environment):
            environments[survey.process_of(name)] = environment
            checks += _machine(inspection.description.host, environment)
            checks += _other_zones(survey.zone, inspection.description.host, environment)
            checks += _neighbours(inspection.description.host, inspection.signals, environment)
    checks += [*_webhook(survey), *_layout(survey), *_connections(survey)]
    checks += _versions(survey, environments, own)
    return _once_for_each_subject(checks)


def privacy_check(path: str, mode: int, *, is_folder: bool = False, where: str = "") -> Check:
    """Check that only its owner has access to a file or folder."""
    if not mode & _OTHERS:
        return Check("files", Level.OK, f"{path}{where} is private")
    remedy = f"chmod {'700' if is_folder else '600'} {path}"
    return Check("files", Level.FAILURE, f"other accounts may read {path}{where}; run: {remedy}")


def _once_for_each_subject(checks: Iterable[Check]) -> list[Check]:
    """Drop repetitions by the processes of one machine, which differ at most in their figures."""
    unique: dict[tuple[Level, str], Check] = {}
    for check in checks:
        subject = check.text if check.level is Level.FAILURE else check.text.partition(" has ")[0]
        unique.setdefault((check.level, subject), check)
    return list(unique.values())


def _webhook(survey: Survey) -> Iterator[Check]:
    """Warn of a zone without a webhook, which an app would notice only at its first trigger."""
    views = (one.view for one in survey.answers().values() if isinstance(one.view, WorkerView))
    if any(replica.notices is None for view in views for replica in view.replicas):
        text = (
            f"zone {survey.zone} runs without a webhook, so it refuses triggers and posts no "
            "status; if your app needs either, set --webhook and --webhook-key-file"
        )
        yield Check("cluster", Level.WARNING, text)


def _layout(survey: Survey) -> Iterator[Check]:
    """Check that a zone on several machines is certain again after losing one, or a rack."""
    directory = survey.directory
    if not (directory.roster and directory.roster.leases and directory.layout):
        return
    lease, layout = directory.roster.leases[-1], directory.layout
    places = {name_of(worker): at for worker, at in lease.voters.items()}
    machines = len({*places.values()})
    if len({*places.values(), *directory.roster.running.values()}) == 1:
        return
    racks = {at: directory.racks.get(at, "") for at in sorted({*places.values()})}
    verdict = judge_racks([*racks.values()], lease.ms)
    if verdict.warning:
        yield Check("cluster", Level.WARNING, verdict.warning)
    if machines < MACHINES_MIN:
        text = (
            f"workers run on only {machines} of the {MACHINES_MIN} machines that a majority needs: "
            "after the loss of one, no offline is certain until an operator removes it; add a "
            "machine and a node"
        )
    elif layout.replicas == 1:
        text = "a lost machine takes the only replica of its shards; scale to 2 replicas"
    else:
        text = f"any one of {machines} machines may be lost; the lease is {seconds(lease.ms)}"
        if not verdict.warning:
            yield Check("cluster", Level.OK, text + _of_racks(racks, verdict.aftermath))
        return
    yield Check("cluster", Level.WARNING, text)


def _of_racks(racks: Mapping[str, str], aftermath: Aftermath) -> str:
    """Return what to add about racks that need no warning. Without labels, nothing is known."""
    if not any(racks.values()):
        return "; no rack is known, so name any that they share with --rack-label"
    if aftermath is Aftermath.LAPSES:
        text = "; the service ends that long after the loss of the fullest rack"
    elif aftermath is Aftermath.STAYS_IN_DOUBT:
        text = "; the marks stay after the loss of the fullest rack"
    else:
        text = "; any one rack may be lost too"
    unnamed = [at for at, rack in racks.items() if not rack]
    return text + (f", but the rack of {listed(unnamed)} is unknown" if unnamed else "")


def _clocks(survey: Survey) -> Iterator[Check]:
    offsets = clock_offsets(survey)
    own_ms, allowed_ms = offsets.pop(COMMAND, 0), survey.drift_ms_max
    spread_ms = max(offsets.values()) - min(offsets.values())
    text = f"the clocks differ by {seconds(spread_ms)}, of {seconds(allowed_ms)} allowed"
    if spread_ms > allowed_ms // 2:
        yield Check("clocks", Level.WARNING, f"{text}; check that each machine runs NTP")
    else:
        yield Check("clocks", Level.OK, text)
    if abs(own_ms) > allowed_ms:
        side = "ahead of" if own_ms > 0 else "behind"
        yield Check(
            "clocks",
            Level.WARNING,
            f"this machine's clock is {seconds(abs(own_ms))} {side} the cluster's, so tokens "
            "signed here may be refused; synchronise both",
        )


def _certificates(survey: Survey) -> Iterator[Check]:
    ends = [one.certificate.expires for one in survey.answers().values() if one.certificate]
    if ends:
        yield Check("files", Level.OK, f"the certificates are valid until {utc_text(min(ends))}")


_FILE_SYSTEMS: Final = {
    "overlay": "in a container's own layer, which ends with it",
    "tmpfs": "in memory",
    **dict.fromkeys(("nfs", "cifs", "smb3"), "on the network, where SQLite's locks are unreliable"),
}


def _machine(host: str, environment: Environment) -> Iterator[Check]:
    for purpose, folder in environment.folders.items():
        yield _folder(f"the {purpose} folder {folder.path} on {host}", folder)
    if environment.has_temporary_data:
        text = (
            f"the data folder {environment.folders['data'].path} on {host} is in a temporary "
            "folder, where Ray or the system may delete the records; choose another with --data"
        )
        yield Check("files", Level.WARNING, text)
    elif danger := _FILE_SYSTEMS.get(environment.data_file_system.removesuffix("4")):
        path = environment.folders["data"].path
        text = f"the data folder {path} on {host} is {danger}; give --data a local disk"
        yield Check("files", Level.WARNING, text)
    for path, mode in environment.key_files.items():
        if is_temporary(path):  # Ray has unpacked it, and not the operator.
            name = path.rpartition("/")[2]
            yield Check("files", Level.OK, f"{name} came with a job, so Ray's users can read it")
        else:
            yield privacy_check(path, mode, where=f" on {host}")
    free, total = environment.memory_free_bytes, environment.memory_total_bytes
    yield _limit(
        f"the memory of {host} has {_size(free)} of {_size(total)} free",
        "add memory or a machine" if free < _FREE_SHARE_LOW * total else None,
    )
    descriptors = environment.descriptors_max
    yield _limit(
        f"a process on {host} may open {descriptors} files",
        "start Ray after: ulimit -n 65536" if 0 <= descriptors < _DESCRIPTORS_LOW else None,
    )
    if (backlog := environment.backlog_max) is not None:
        yield _limit(
            f"{backlog} connections may wait at a port of {host}",
            f"run: sysctl net.core.somaxconn={_BACKLOG}" if backlog < _BACKLOG else None,
        )


def _neighbours(host: str, signals: Signals, environment: Environment) -> Iterator[Check]:
    """Check what other work on a machine can take from a process."""
    share = signals.cpu_wait_share
    yield _limit(
        f"a process on {host} has waited for a core for {share:.0%} of the last minute",
        "it lacks CPU, so move other work away, raise its CPU quota, or add a machine"
        if share > _CPU_WAIT_SHARE_HIGH
        else None,
    )
    if environment.niceness > 0:
        yield _limit(
            f"a process on {host} runs with niceness {environment.niceness}, so other work gets "
            "the cores first",
            "start Ray with RAY_worker_niceness=0, and without nice"
            if signals.ray_address
            else "start it without nice",
        )
    if environment.oom_score_adj >= _OOM_SCORE_HIGH:
        yield _limit(
            f"a process on {host} runs with oom_score_adj {environment.oom_score_adj}, so the "
            "kernel kills it early when memory runs out",
            "lower that of its service, or request as much memory for its pod as it may use",
        )
    if signals.ray_address and environment.has_memory_monitor:
        text = (
            f"Ray's memory monitor is on at {host}: when memory runs out, it kills retriable work "
            "first, then tasks, and then actors such as ours, the newest first"
        )
        yield Check("limits", Level.OK, text)


def _other_zones(zone: str, host: str, environment: Environment) -> Iterator[Check]:
    data = environment.folders.get("data")
    if data and (others := [one for one in data.zones if one != zone]):
        yield Check(
            "files",
            Level.WARNING,
            f"zone {zone} does not read the records of zone {listed(others)} in {data.path} on "
            f"{host}; unless that is a separate zone, add each file with: "
            f"{command_for(zone, 'restore FILE')}",
        )


def _folder(subject: str, folder: FolderSpace) -> Check:
    if folder.trouble is not None:
        text = f"{subject} cannot be used ({folder.trouble}); mend it, or choose another"
        return Check("files", Level.FAILURE, text)
    text = f"{subject} has {_size(folder.free_bytes)} of {_size(folder.total_bytes)} free"
    if folder.free_bytes < _DISK_BYTES_LOW:
        level = Level.FAILURE if folder.free_bytes < _DISK_BYTES_MIN else Level.WARNING
        return Check("files", level, f"{text}; free some space")
    if folder.mode & stat.S_IWOTH and not folder.mode & stat.S_ISVTX:
        text = f"any account may delete the files in {subject}; run: chmod o-w {folder.path}"
        return Check("files", Level.WARNING, text)
    return Check("files", Level.OK, text)


def _connections(survey: Survey) -> Iterator[Check]:
    scale = command_for(survey.zone, "scale")
    for name, inspection in survey.answers().items():
        limit = inspection.signals.connections_max if inspection.signals else None
        if limit and isinstance(view := inspection.view, GatewayView):
            is_near = limit - view.connections < _FREE_SHARE_LOW * limit
            yield _limit(
                f"{seat_of(name).actor_name} has {view.connections} of {limit} connections",
                f"add a gateway with: {scale}" if is_near else None,
            )


def _limit(text: str, remedy: str | None) -> Check:
    if remedy is None:
        return Check("limits", Level.OK, text)
    return Check("limits", Level.WARNING, f"{text}; {remedy}")


def _versions(
    survey: Survey, environments: Mapping[str, Environment], own: Environment
) -> Iterator[Check]:
    restart = command_for(survey.zone, "restart --rolling")
    same_ray = "commands that use Ray will fail, so install the cluster's version here"
    for field, title, remedy in (
        ("release", "release", f"to run this command's release, run: {restart}"),
        ("ray", "Ray", same_ray),
        ("python", "Python", same_ray),
        ("protocol", "peer protocol", f"to run this command's release, run: {restart}"),
    ):
        ours = getattr(own, field)
        others: dict[object, list[str]] = {}
        for process, environment in environments.items():
            if (version := getattr(environment, field)) != ours:
                others.setdefault(version, []).append(process)
        for version, processes in others.items():
            text = f"{title} is {version} at {listed(processes)}, and {ours} here; {remedy}"
            yield Check("versions", Level.WARNING, text)
        if environments and not others:
            yield Check("versions", Level.OK, f"{title} is {ours}, as here")
    unknown = sorted({survey.process_of(name) for name in survey.answers()} - {*environments})
    if unknown:
        yield Check(
            "versions",
            Level.WARNING,
            f"versions and limits are unknown at {listed(unknown)}; try again in a moment",
        )
    links = [link for one in survey.answers().values() for link in one.links]
    spoken = {(zone_of(link.name), link.version) for link in links if link.version}
    for zone, version in sorted(spoken):
        if zone != survey.zone and version < own.protocol:
            text = f"links with zone {zone} speak the older protocol {version}; upgrade both zones"
            yield Check("versions", Level.WARNING, text)


def _size(count: int) -> str:
    return f"{count / _MB:.0f} MB" if count < 1_000 * _MB else f"{count / _MB / 1_000:.1f} GB"


# The ports, from outside.


def check_ports(survey: Survey, urls: Sequence[str] = ()) -> list[Check]:
    """Check all ports at once. With `urls`, the cluster's private addresses are left alone."""
    answers = survey.answers()
    direct = {one.description.url for one in answers.values()}
    entries = [entry for entry in survey.directory.gateways if entry.name in answers]
    # A draining gateway refuses on purpose, but a URL that it shares must work.
    public = [
        one.url for one in entries if one.url not in direct and not _drains(answers[one.name])
    ]
    probes: list[Probe] = [partial(check_socket, url) for url in dict.fromkeys([*urls, *public])]
    if not urls:
        probes += _private_probes(survey)
    with ThreadPoolExecutor(_THREADS) as threads:
        checks = list(threads.map(lambda probe: probe(), probes))
    for url in dict.fromkeys(public):
        if url.startswith("ws://") and not is_loopback(urlsplit(url).hostname or ""):
            text = f"clients send their tokens to {url} without TLS; use a proxy and wss://"
            checks.append(Check("ports", Level.WARNING, text))
    return [*checks, *_ray_tokens(survey)]


def check_socket(url: str, name: str = "the public URL") -> Check:
    """Open a WebSocket, and close it before `hello`."""
    key = base64.b64encode(secrets.token_bytes(16))
    accept = base64.b64encode(hashlib.sha1(key + _ACCEPT_SUFFIX, usedforsecurity=False).digest())
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": key.decode(),
        "Sec-WebSocket-Protocol": SUBPROTOCOL,
    }
    response = _get("http" + gateway_url(url).removeprefix("ws"), headers)
    if isinstance(response, str):
        return _failure(f"{name} cannot be reached at {url} ({response}); {_NETWORK}")
    if response.status == http.client.SERVICE_UNAVAILABLE:
        return _failure(f"{name} refuses clients at {url}; see presence status")
    if response.header("Sec-WebSocket-Accept") != accept.decode():
        return _failure(
            f"{name} answers a WebSocket handshake at {url} with status {response.status}; check "
            "--public-url, and that a proxy passes on the headers Upgrade and Connection"
        )
    return Check("ports", Level.OK, f"{name} accepts WebSockets at {url}")


def _private_probes(survey: Survey) -> Iterator[Probe]:
    """Yield a probe for each address of the processes, except loopback on other machines."""
    own = {one.address for addresses in psutil.net_if_addrs().values() for one in addresses}
    ray_addresses: dict[str, None] = {}
    for seat, inspection in survey.answers().items():
        described, name = inspection.description, seat_of(seat).actor_name
        bypass_proxy(filter(None, (described.url, described.metrics_url)))
        is_here = described.host in own or is_loopback(described.host)
        reaches = partial(_is_reachable, is_here=is_here)
        if described.url and reaches(urlsplit(described.url).hostname):
            if _drains(inspection):
                yield partial(Check, "ports", Level.OK, f"{name} is drained, and takes no clients")
            else:
                yield partial(check_socket, described.url, name)
        if described.metrics_url and reaches(urlsplit(described.metrics_url).hostname):
            yield partial(_check_metrics, described.metrics_url, name)
        if described.role == "worker" and (link := described.link_address) and reaches(link[0]):
            yield partial(_check_link, link, name)
        address = inspection.signals.ray_address if inspection.signals else ""
        if address and reaches(address.rpartition(":")[0]):
            ray_addresses[address] = None
    yield from (partial(_check_ray, address) for address in ray_addresses)


def _is_reachable(host: str | None, *, is_here: bool) -> bool:
    return is_here or not is_loopback(host or "")


def _drains(inspection: Inspection) -> bool:
    return isinstance(inspection.view, GatewayView) and inspection.view.draining is not None


def _check_metrics(url: str, name: str) -> Check:
    response = _get(url, {})
    if isinstance(response, str):
        return _failure(
            f"the metrics of {name} cannot be reached at {url} ({response}); {_NETWORK}"
        )
    if response.status not in (http.client.OK, http.client.UNAUTHORIZED):
        return _failure(f"{url} answers with status {response.status}; see the log of {name}")
    return Check("ports", Level.OK, f"{name} serves metrics at {url}")


def _check_link(address: tuple[str, int], name: str) -> Check:
    where = f"{address[0]}:{address[1]}"
    try:
        socket.create_connection(address, _TIMEOUT_SECONDS).close()
    except OSError as error:
        # Only the cluster's machines and other zones need this port.
        text = f"the links of {name} cannot be reached at {where} ({_reason(error)}); {_NETWORK}"
        return Check("ports", Level.WARNING, text)
    return Check("ports", Level.OK, f"{name} listens for peer links at {where}")


def _check_ray(address: str) -> Check:
    if asyncio.run(ray_answers(address, timeout_s=_TIMEOUT_SECONDS)):
        return Check("ports", Level.OK, f"Ray's control service answers at {address}")
    text = (
        f"Ray's control service cannot be reached at {address}, so most commands fail; {_NETWORK}"
    )
    return Check("ports", Level.WARNING, text)


def _ray_tokens(survey: Survey) -> Iterator[Check]:
    signals = (one.signals for one in survey.answers().values() if one.signals)
    for address, has_token in sorted({(one.ray_address, one.ray_has_token) for one in signals}):
        if has_token:
            yield Check("ports", Level.OK, "Ray's ports need a token")
        elif address:
            is_local = is_loopback(address.rpartition(":")[0])
            yield Check(
                "ports",
                Level.WARNING if is_local else Level.FAILURE,
                f"Ray needs no token, so any program that reaches {address} can run code and read "
                "all secrets; start Ray with RAY_AUTH_MODE=token",
            )


def _get(url: str, headers: dict[str, str]) -> Reply | str:
    """Return the closed response to a request, or why there is none. Follows no redirect."""

    async def get() -> Reply:
        request = Request("GET", url, headers, None, _TIMEOUT_SECONDS, is_retry=False)
        async with BlockingTransport().open(request) as reply:
            return reply

    try:
        return finish(get())
    except (OSError, ValueError) as error:
        return _reason(error)


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)


def _failure(text: str) -> Check:
    return Check("ports", Level.FAILURE, text)
