"""Builds the tables of `presence status` and `presence webhooks`."""

from collections.abc import Iterable, Iterator, Mapping

import msgspec
from rich.table import Table
from rich.text import Text

from presence_actors.actors.directory import Inspection, seat_of
from presence_actors.actors.health.diagnosis import utc_text
from presence_actors.actors.health.survey import Survey
from presence_actors.cli.output import table as _table
from presence_actors.core.ids import ZoneId, short_name, zone_of
from presence_actors.core.views import GatewayView, PeerLag, WorkerView, zone_lags


def verdict_of(survey: Survey, troubles: int) -> Text:
    """Return the line above the tables. It has the word `healthy` only if the zone is."""
    if troubles:
        return Text(f"zone {survey.zone} has {_counted(troubles, 'trouble')}", style="bold red")
    views = [one.view for one in survey.answers().values()]
    gateways = [view for view in views if isinstance(view, GatewayView)]
    counts = (
        _counted(len(views) - len(gateways), "worker"),
        _counted(len(gateways), "gateway"),
        _counted(sum(view.sessions for view in gateways), "session"),
    )
    return Text(f"zone {survey.zone} is healthy: {', '.join(counts)}", style="bold green")


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def tables_of(survey: Survey) -> Iterator[Table]:
    """Yield tables of workers, gateways, storage and links, and those that only some zones have."""
    inspections, retired = survey.by_long_name(), survey.directory.retired
    yield _nodes(survey)
    yield _workers(inspections)
    yield _gateways(inspections)
    metrics = _metrics(inspections)
    if metrics.row_count:
        yield metrics
    yield _storage(inspections)
    zones = _zones(inspections, retired)
    if zones.row_count:
        yield zones
    yield _links(inspections)
    certificates = _certificates(inspections)
    if certificates.row_count:
        yield certificates
    faults = sorted(
        {
            (fault.source, fault.target, fault.kind, fault.delay_ms, fault.loss)
            for inspection in inspections.values()
            if inspection is not None
            for fault in inspection.faults
        }
    )
    if faults:
        table = _table("faults", "from", "to", "what")
        for source, target, kind, delay_ms, loss in faults:
            what = {"cut": "cut", "delay": f"delay {delay_ms} ms", "loss": f"loss {loss:.1%}"}
            what["clock"] = f"clock {-delay_ms:+} ms"
            table.add_row(source, target, what[kind])
        yield table


def _nodes(survey: Survey) -> Table:
    table = _table("nodes", "node", "in one process", "process id", "machine")
    for node, names in survey.processes().items():
        seats = " and ".join(seat_of(name).actor_name for name in names)
        found = [one.description for name in names if (one := survey.seats[name]) is not None]
        if found:
            table.add_row(node, seats, str(found[0].process_id), found[0].host)
        else:
            table.add_row(node, seats, Text("no answer", style="red"))
    return table


def _workers(inspections: Mapping[str, Inspection | None]) -> Table:
    table = _table(
        "workers",
        "name",
        "id",
        "shards",
        "ready",
        "entries",
        "tombstones",
        "incarnations",
        "lag per peer",
    )
    for name, inspection in inspections.items():
        if not name.startswith("worker"):
            continue
        if inspection is None or not isinstance(inspection.view, WorkerView):
            table.add_row(name, Text("no answer", style="red"))
            continue
        replicas = inspection.view.replicas
        ready = sum(replica.ready for replica in replicas)
        table.add_row(
            name,
            short_name(inspection.view.node),
            _ranges([int(replica.shard) for replica in replicas]),
            f"{ready}/{len(replicas)}",
            str(sum(replica.entries for replica in replicas)),
            str(sum(replica.rows - replica.entries for replica in replicas)),
            str(max((replica.origins for replica in replicas), default=0)),
            _lags(inspection.view),
        )
    return table


def _storage(inspections: Mapping[str, Inspection | None]) -> Table:
    table = _table("storage", "name", "records", "file", "state")
    for name, inspection in inspections.items():
        if inspection is None or not isinstance(inspection.view, WorkerView):
            continue
        view, disk = inspection.view, inspection.disk
        records = str(sum(replica.durable for replica in view.replicas))
        if disk is None:
            table.add_row(name, records, "", "memory only")
            continue
        state = Text("saving") if disk.trouble is None else Text(disk.trouble, style="red")
        if view.handing_over:
            state.append(f"\nhanding over {view.handing_over} records")
        for incident in disk.incidents:
            state.append(f"\n{incident}", style="yellow")
        table.add_row(name, records, Text(disk.path, overflow="fold"), state)
    return table


def _gateways(inspections: Mapping[str, Inspection | None]) -> Table:
    columns = ("name", "id", "url", "ready", "connections", "sessions", "subscriptions")
    table = _table("gateways", *columns, "attached")
    for name, inspection in inspections.items():
        if not name.startswith("gateway"):
            continue
        if inspection is None or not isinstance(inspection.view, GatewayView):
            table.add_row(name, Text("no answer", style="red"))
            continue
        view = inspection.view
        attached = sum(attachment.attached for attachment in view.attachments)
        table.add_row(
            name,
            short_name(view.node),
            inspection.description.url or inspection.description.trouble or "",
            "yes" if view.ready else Text("no", style="yellow"),
            str(view.connections),
            str(view.sessions),
            str(view.subscriptions),
            f"{attached}/{len(view.attachments)}",
        )
    return table


def _metrics(inspections: Mapping[str, Inspection | None]) -> Table:
    table = _table("metrics", "name", "url")
    for name, inspection in inspections.items():
        if inspection is not None and inspection.description.metrics_url is not None:
            table.add_row(name, inspection.description.metrics_url)
    return table


def _zones(inspections: Mapping[str, Inspection | None], retired: Iterable[str]) -> Table:
    """Return a table of the other zones, with their links and their greatest lag over shards."""
    links: dict[ZoneId, list[bool]] = {}
    shards: list[list[PeerLag]] = []
    lags: dict[ZoneId, int | None] = {}
    for inspection in inspections.values():
        if inspection is None or not isinstance(inspection.view, WorkerView):
            continue
        own = zone_of(inspection.view.node)
        shards.extend(replica.peers for replica in inspection.view.replicas)
        lags = zone_lags(own, shards)
        for link in inspection.links:
            if zone_of(link.name) != own:
                links.setdefault(zone_of(link.name), []).append(link.open)
    table = _table("other zones", "zone", "links open", "lag")
    for zone in sorted({*lags, *links, *(ZoneId(one) for one in retired)}):
        is_open = links.get(zone, [])
        lag = lags.get(zone)
        lag_text = Text("unknown", style="yellow") if lag is None else f"{lag} ms"
        table.add_row(
            zone, f"{sum(is_open)}/{len(is_open)}", "retired" if zone in retired else lag_text
        )
    return table


class WorkerCounts(msgspec.Struct, frozen=True, kw_only=True):
    """The webhook counters of one worker."""

    worker: str
    waiting: int
    sent: int
    failed: int


class WebhookCounts(msgspec.Struct, frozen=True, kw_only=True):
    """The webhook counters of all workers."""

    workers: list[WorkerCounts]


def webhook_counts(inspections: Mapping[str, Inspection | None]) -> WebhookCounts:
    """Collect the webhook counters of the workers that responded."""
    counts: list[WorkerCounts] = []
    for name, inspection in inspections.items():
        if inspection is None or not isinstance(inspection.view, WorkerView):
            continue
        views = [one.notices for one in inspection.view.replicas if one.notices is not None]
        counts.append(
            WorkerCounts(
                worker=name,
                waiting=sum(view.waiting for view in views),
                sent=sum(view.sent for view in views),
                failed=sum(view.failed for view in views),
            )
        )
    return WebhookCounts(workers=counts)


def webhook_tables_of(inspections: Mapping[str, Inspection | None]) -> list[Table]:
    """Return `webhook_counts` as tables."""
    counts = webhook_counts(inspections)
    workers = _table("webhooks", "worker", "waiting", "delivered", "failed attempts")
    for one in counts.workers:
        numbers = (one.waiting, one.sent, one.failed)
        workers.add_row(one.worker, *map(str, numbers))
    return [workers]


def _links(inspections: Mapping[str, Inspection | None]) -> Table:
    columns = ("actor", "peer", "open", "round trip", "in", "out", "dropped", "error")
    table = _table("links", *columns)
    for name, inspection in inspections.items():
        for link in [] if inspection is None else inspection.links:
            is_open = "yes, TLS" if link.encrypted else "yes"
            table.add_row(
                name,
                short_name(link.node) if link.node else link.name,
                is_open if link.open else Text("no", style="red"),
                "" if link.rtt_ms is None else f"{link.rtt_ms} ms",
                _size(link.bytes_in),
                _size(link.bytes_out),
                str(link.dropped),
                "" if link.open else link.trouble or "",
            )
    return table


def _certificates(inspections: Mapping[str, Inspection | None]) -> Table:
    table = _table("certificates", "actor", "expires", "folder")
    for name, inspection in inspections.items():
        if inspection is not None and (certificate := inspection.certificate) is not None:
            table.add_row(name, utc_text(certificate.expires), certificate.folder)
    return table


def _lags(view: WorkerView) -> str:
    """Format the greatest lag of each peer over all shared shards."""
    lags: dict[str, int | None] = {}
    for replica in view.replicas:
        for peer in replica.peers:
            greatest = lags.get(peer.name, 0)
            unknown = greatest is None or peer.lag_ms is None
            lags[peer.name] = None if unknown else max(greatest or 0, peer.lag_ms or 0)
    return ", ".join(
        f"{name} {'unknown' if lag is None else f'{lag} ms'}" for name, lag in sorted(lags.items())
    )


def _ranges(numbers: list[int]) -> str:
    """Format numbers as ranges: 0-3 5 7-8."""
    parts: list[list[int]] = []
    for number in sorted(numbers):
        if parts and parts[-1][-1] == number - 1:
            parts[-1].append(number)
        else:
            parts.append([number])
    return " ".join(str(part[0]) if len(part) == 1 else f"{part[0]}-{part[-1]}" for part in parts)


def _size(count: int) -> str:
    size = float(count)
    for unit in ("B", "KB", "MB"):
        if size < 1000:  # noqa: PLR2004  # the factor between units
            return f"{size:.0f} {unit}"
        size /= 1000
    return f"{size:.1f} GB"
