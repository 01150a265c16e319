"""Finds a cluster's troubles in a survey, for `presence status` and the metrics. Does no I/O.

Each trouble is one sentence with its cause and its remedy. Causes come before their consequences,
and a consequence that adds nothing is left out. docs/reference/monitoring.md lists the rules.
"""

import datetime as dt
import enum
import errno
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from presence_actors.actors.directory import (
    RECENT_MS,
    BackupState,
    Inspection,
    PeerClock,
    Signals,
    is_worker,
    seat_of,
)
from presence_actors.actors.health.survey import Survey, clock_offsets, wrong_clocks
from presence_actors.actors.local.state_folder import command_for
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import TRIGGER_STUCK_MS
from presence_actors.core.trigger_views import describe_unposted, describe_wait
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.links.connection import LinkInfo

#: A supervisor calls each actor at least every 15 s.
_SUPERVISOR_SILENCE_MS: Final = 35_000
#: Fewer refused tokens within `RECENT_MS` are the normal noise of expired logins.
_REFUSED_TOKENS_MIN: Final = 20
_TLS_CODES: Final = ("tls", "certificate")
_NEED_RAY: Final = ("fault", "open-shards", "restart", "retire-zone", "scale")
_RECENTLY: Final = f"in the last {RECENT_MS // 1_000} s"
_TRIGGERS_NAMED: Final = 3
_CHECK_RECEIVER: Final = "they are retried: check the URL of --webhook, and the receiver's log"
_CHECK_KEY: Final = (
    "they are retried: check that the receiver has the key of --webhook-key-file and the right "
    "time, and that its route needs no login"
)
_WEBHOOK_REMEDIES: Final = {
    "status 401": _CHECK_KEY,
    "status 403": _CHECK_KEY,
}


class TroubleKind(enum.StrEnum):
    """The kinds of trouble, causes first."""

    MACHINE_SILENT = "machine_silent"
    RAY_SILENT = "ray_silent"
    SUPERVISOR_MISSING = "supervisor_missing"
    CHANGE_HALTED = "change_halted"
    PROCESS_SILENT = "process_silent"
    CLOCK_OFF = "clock_off"
    DISK = "disk"
    BACKUPS = "backups"
    CERTIFICATE = "certificate"
    LINK_DOWN = "link_down"
    ZONE_SILENT = "zone_silent"
    REFUSING = "refusing"
    NOT_READY = "not_ready"
    LAG = "lag"
    DELTAS_REFUSED = "deltas_refused"
    SHARED_MACHINE = "shared_machine"
    WEBHOOKS = "webhooks"
    TRIGGERS = "triggers"


class Trouble(msgspec.Struct, frozen=True):
    """A problem that needs an operator's attention."""

    kind: TroubleKind
    #: The name of the process, seat, machine or zone that has the problem.
    subject: str
    text: str


def diagnose(survey: Survey) -> list[Trouble]:
    """Return the troubles of a zone, in the order of `TroubleKind`."""
    rules = _Rules(survey)
    found = [
        *rules.ray(),
        *rules.change(),
        *rules.silence(),
        *rules.lost_machines(),
        *rules.clocks(),
        *rules.disks(),
        *rules.backups(),
        *rules.certificates(),
        *rules.links(),
        *rules.zones(),
        *rules.refusals(),
        *rules.readiness(),
        *rules.lags(),
        *rules.refused_deltas(),
        *rules.shared_machines(),
        *rules.webhooks(),
        *rules.triggers(),
    ]
    return sorted(found, key=lambda trouble: list(TroubleKind).index(trouble.kind))


def notes_of(survey: Survey) -> list[str]:
    """Describe what operators have asked for, and what could be mistaken for a trouble."""
    notes: list[str] = []
    if (change := survey.directory.change) is not None and not change.is_halted:
        busy = [*change.leaving, *change.starting]
        purpose = f"; {listed(dict.fromkeys(busy))} may be down on purpose" if busy else ""
        notes.append(f"a change is under way: {change.step}{purpose}")
    planned = _planned(survey)
    for name, inspection in survey.answers().items():
        view = inspection.view
        if isinstance(view, GatewayView) and view.draining is not None and name not in planned:
            undo = command_for(survey.zone, f"drain g{seat_of(name).index} --undo")
            notes.append(f"{_long(name)} is drained; to accept clients again: {undo}")
    directory = survey.directory
    if gone := sorted({*directory.replaced(directory.files).values()} - _lost(survey)):
        notes.append(
            f"files were left on {listed(gone)}, and are merged if they return; to forget a "
            f"machine: {command_for(survey.zone, f'remove-machine {gone[0]}')}"
        )
    for machine, reason in sorted(directory.avoided.items()):
        notes.append(f"machine {machine} gets no node, because none can start there: {reason}")
    if wait := restart_wait(survey.answers().values()):
        notes.append(wait)
    return notes


def _lost(survey: Survey) -> set[str]:
    """Return the lost machines that may serve clients, or have the records of a closed shard."""
    directory = survey.directory
    views = [one.view for one in survey.answers().values() if isinstance(one.view, WorkerView)]
    is_closed = any(replica.awaits_records for view in views for replica in view.replicas)
    files = directory.replaced(directory.files) if is_closed else {}
    return {*directory.replaced(directory.roster).values(), *files.values()}


def _planned(survey: Survey) -> set[NodeName]:
    """Return the seats that a running change stops or starts. A halt ends their excuse."""
    change = survey.directory.change
    if change is None or change.is_halted:
        return set()
    busy = {*change.leaving, *change.starting}
    # A silent seat does not say whether it is part of a node, and the form may be changing.
    return {
        name
        for name, inspection in survey.seats.items()
        if survey.process_of(name) in busy
        or (inspection is None and busy & {_long(name), f"node-{seat_of(name).index}"})
    }


class _Rules:
    """One method for each group of troubles, over the facts that the groups share."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self._planned = _planned(survey)
        answers = {name: one for name, one in survey.answers().items() if name not in self._planned}
        self._answers = answers
        self._signals = {name: one.signals for name, one in answers.items() if one.signals}
        views = {name: one.view for name, one in answers.items()}
        self._workers = {name: one for name, one in views.items() if isinstance(one, WorkerView)}
        self._gateways = {name: one for name, one in views.items() if isinstance(one, GatewayView)}
        self._wrong_clocks = wrong_clocks(clock_offsets(survey), survey.drift_ms_max)
        self._links = [link for one in answers.values() for link in one.links]
        #: The workers whose clocks are behind their own stamps.
        self._blocked = [
            name
            for name, view in self._workers.items()
            if not all(replica.may_stamp for replica in view.replicas)
        ]
        #: A wrong clock distorts lags, and causes refusals of deltas.
        self._has_clock_trouble = bool(self._wrong_clocks or self._blocked)
        #: The seats that cannot reach Ray's control service.
        self._without_ray = {name: one for name, one in self._signals.items() if one.ray_silent_ms}
        reaching = {*map(self._machine_of, self._signals)} - {
            *map(self._machine_of, self._without_ray)
        }
        #: Whether no machine reaches it, so that the commands that need Ray would fail.
        self._is_headless = bool(self._without_ray) and not reaching

    def ray(self) -> Iterator[Trouble]:
        if self._without_ray:
            yield self._ray_silent()
            return
        silent_ms = min((one.supervisor_silent_ms for one in self._signals.values()), default=0)
        if silent_ms >= _SUPERVISOR_SILENCE_MS:
            yield Trouble(
                TroubleKind.SUPERVISOR_MISSING,
                self._survey.zone,
                f"the supervisor has been silent for {seconds(silent_ms)}: clients are served, but "
                "a restarted process cannot rejoin; if Ray does not restart it, run "
                f"{self._command('down')} and then {self._command('up')}",
            )

    def _ray_silent(self) -> Trouble:
        first = min(self._without_ray.values(), key=lambda one: one.ray_silent_ms)
        service = f"Ray's control service at {first.ray_address}"
        machines = {self._machine_of(name) for name in self._without_ray}
        if self._is_headless:
            remedy = "start Ray on the head again"
            if first.ray_address.startswith("127."):
                remedy = f"run {self._command('down')} and then {self._command('up')}"
            text = (
                f"{service} has not answered for {seconds(first.ray_silent_ms)}: clients are "
                f"served, but no process can be restarted; {remedy}"
            )
        else:
            text = (
                f"{service} cannot be reached from {listed(sorted(machines))}, so Ray will end "
                "the processes there; check the network to the head"
            )
        return Trouble(TroubleKind.RAY_SILENT, first.ray_address, text)

    def change(self) -> Iterator[Trouble]:
        if (change := self._survey.directory.change) is not None and change.is_halted:
            yield Trouble(TroubleKind.CHANGE_HALTED, self._survey.zone, change.explain_halt())

    def silence(self) -> Iterator[Trouble]:
        silent: dict[str, dict[str, list[NodeName]]] = {}
        for process, seats in self._survey.processes().items():
            if names := [name for name in seats if name not in {*self._answers, *self._planned}]:
                silent.setdefault(self._machine_of(names[0]), {})[process] = names
        answering = {one.description.host for one in self._survey.answers().values()}
        for machine, processes in silent.items():
            links = self._links_to(name for names in processes.values() for name in names)
            if machine and answering and machine not in answering and not _shows_life(links):
                yield Trouble(
                    TroubleKind.MACHINE_SILENT,
                    machine,
                    f"machine {machine} is silent, with {listed(processes)}: it is down or cut "
                    f"off; {self._about(machine)}",
                )
            else:
                yield from (self._process_silent(*one) for one in processes.items())

    def lost_machines(self) -> Iterator[Trouble]:
        """Report the machines whose processes are replaced, until they are back or removed."""
        directory = self._survey.directory
        serving = {*directory.replaced(directory.roster).values()}
        for machine in sorted(_lost(self._survey)):
            effect = (
                "may still serve clients, so no offline is certain"
                if machine in serving
                else "may have records that no other machine has"
            )
            text = f"machine {machine} was lost and {effect}; {self._about(machine)}"
            yield Trouble(TroubleKind.MACHINE_SILENT, machine, text)

    def _about(self, machine: str) -> str:
        if self._is_headless:
            return "start Ray on the head first, since nothing is restarted or removed without it"
        return "start Ray on it again, or if it is off for good, run: " + self._command(
            f"remove-machine {machine}"
        )

    def _process_silent(self, process: str, names: list[NodeName]) -> Trouble:
        links, reading = self._links_to(names), self._reading_of(names[0])
        if any(link.open for link in links):
            cause = (
                "it is linked, so it is overloaded or has only just stopped; "
                f"try {self._command('status --timeout 5s')}"
            )
        elif fault := self._fault(names):
            cause = fault
        elif reading is None or any(map(_has_ended, links)):
            state = "is not running" if any(map(_has_ended, links)) else "has ended or hangs"
            restart = "once Ray is back, it" if self._without_ray else "Ray"
            cause = (
                f"its process {state}; {restart} restarts a process that has ended, and the cause "
                f"is in: {self._command(f'logs --process {process}')}"
            )
        else:
            cause = f"its process hangs; {_to_restart(reading.machine, reading.process_id)}"
        seats = [seat_of(name).actor_name for name in names]
        return Trouble(
            TroubleKind.PROCESS_SILENT,
            process,
            f"{process} does not answer for {listed(seats)}: {cause}",
        )

    def clocks(self) -> Iterator[Trouble]:
        groups: dict[tuple[str, str, bool], list[NodeName]] = {}
        for name, offset_ms in self._wrong_clocks.items():
            key = zone_of(name), self._machine_of(name), offset_ms > 0
            groups.setdefault(key, []).append(name)
        for (zone, machine, is_ahead), names in groups.items():
            offset_ms = max(abs(self._wrong_clocks[name]) for name in names)
            is_own = zone == self._survey.zone
            owners = sorted(set(map(self._survey.process_of, names))) if is_own else names
            yield Trouble(
                TroubleKind.CLOCK_OFF,
                owners[0],
                f"the clock of {listed(owners)}{'' if is_own else f' in zone {zone}'} is "
                f"{seconds(offset_ms)} {'ahead' if is_ahead else 'behind'}, and clocks may differ "
                f"by {seconds(self._survey.drift_ms_max)}, so replicas may refuse writes; "
                f"synchronise machine {machine}, for example with: chronyc makestep",
            )
        for name in [] if groups else self._blocked:
            described = self._answers[name].description
            yield Trouble(
                TroubleKind.CLOCK_OFF,
                self._survey.process_of(name),
                f"{_long(name)} takes no writes until its clock, which was set back, has passed "
                f"its own stamps; wait, or {_to_restart(described.host, described.process_id)}",
            )

    def disks(self) -> Iterator[Trouble]:
        for name, inspection in self._answers.items():
            if (disk := inspection.disk) is not None and disk.trouble is not None:
                yield Trouble(
                    TroubleKind.DISK,
                    _long(name),
                    f"{_long(name)} cannot save to {disk.path}: {disk.trouble}; it serves from "
                    "memory, and saves all that it missed once you free or mend the disk on "
                    f"{self._machine_of(name)}",
                )

    def backups(self) -> Iterator[Trouble]:
        if (state := self._survey.directory.backups).trouble:
            effect = "no write is confirmed" if state.is_sealed else "no backup is written"
            newest = f"the newest is of {utc_text(state.newest)}; " if state.newest else ""
            yield Trouble(
                TroubleKind.BACKUPS,
                self._survey.zone,
                f"{state.trouble}: clients are served, but {effect}; {newest}check --backups, its "
                "keys and the network",
            )

    def certificates(self) -> Iterator[Trouble]:
        for name, inspection in self._answers.items():
            if (certificate := inspection.certificate) is None:
                continue
            if certificate.trouble is not None:
                yield Trouble(
                    TroubleKind.CERTIFICATE,
                    _long(name),
                    f"{_long(name)} keeps its previous certificate, because in "
                    f"{certificate.folder}, {certificate.trouble}",
                )
            if self._survey.wall >= certificate.renew_by:
                verb = "expired" if self._survey.wall > certificate.expires else "expires"
                yield Trouble(
                    TroubleKind.CERTIFICATE,
                    _long(name),
                    f"the certificate of {_long(name)} {verb} at {utc_text(certificate.expires)}; "
                    f"renew it in {certificate.folder} with: presence cert",
                )

    def links(self) -> Iterator[Trouble]:
        """Report a closed link between two seats that both answer once, and TLS once per zone."""
        pairs: set[frozenset[str]] = set()
        for name, inspection in self._answers.items():
            for link in inspection.links:
                pair = frozenset((name, link.name))
                if link.open or link.name not in self._answers or pair in pairs:
                    continue
                pairs.add(pair)
                cause = self._fault([name], link.name) or (
                    f"{link.trouble or 'it has not opened yet'}; check the network between them"
                )
                text = f"{_long(name)} has no link with {link.name}: {cause}"
                yield Trouble(TroubleKind.LINK_DOWN, _long(name), text)
        for peer, reason in sorted(self._refused_by_tls().items()):
            yield Trouble(TroubleKind.LINK_DOWN, peer, f"no link with {peer}: {reason}")

    def _refused_by_tls(self) -> dict[str, str]:
        causes: dict[str, str] = {}
        skipped = {self._survey.zone, *self._survey.directory.retired}
        for link in self._links:
            code, _, reason = (link.trouble or "").partition(": ")
            if not link.open and code in _TLS_CODES and zone_of(link.name) not in skipped:
                causes[f"zone {zone_of(link.name)}"] = reason
        for inspection in self._answers.values():
            for seed in inspection.description.seeds:
                if seed.code in _TLS_CODES and zone_of(seed.name or "") not in skipped:
                    causes[":".join(map(str, seed.address))] = seed.trouble
        return causes

    def zones(self) -> Iterator[Trouble]:
        views = [zone for view in self._gateways.values() for zone in view.zones if zone.silent]
        wrong = set(map(zone_of, self._wrong_clocks))
        for zone in sorted({view.zone for view in views} - {*self._survey.directory.retired}):
            links = [link for link in self._links if zone_of(link.name) == zone]
            is_linked = any(link.open for link in links)
            if is_linked and wrong & {zone, self._survey.zone}:
                continue
            lag_ms = max(view.lag_ms or 0 for view in views if view.zone == zone)
            if fault := self._fault(link.name for link in links):
                cause = fault
            elif is_linked:
                cause = f"links to it are open, so ask it: {command_for(zone, 'status')}"
            else:
                cause = (
                    "no link to it is open; check that zone and the network, and if it is gone "
                    f"for good, run: {self._command(f'retire-zone {zone}')}"
                )
            since = f" for {seconds(lag_ms)}" if lag_ms else ""
            text = f"zone {zone} is silent{since}, so its users show as unreachable: {cause}"
            yield Trouble(TroubleKind.ZONE_SILENT, zone, text)

    def refusals(self) -> Iterator[Trouble]:
        for name, view in self._gateways.items():
            is_open = view.draining is None and view.unready not in ("lapsed", "unsteady")
            if is_open and (signals := self._signals.get(name)) is not None:
                for cause in self._refusals_at(signals):
                    yield Trouble(TroubleKind.REFUSING, _long(name), f"{_long(name)} {cause}")

    def _refusals_at(self, signals: Signals) -> Iterator[str]:
        recent, count = signals.recent, sum(not is_worker(name) for name in self._survey.seats)
        add = f"add a gateway with: {self._command(f'scale --nodes {count + 1}')}"
        if recent.get("accept_failed"):
            yield (
                "refuses clients, because it has run out of file descriptors; raise the limit "
                f"that Ray starts with (ulimit -n), or {add}"
            )
        elif signals.refusing is not None:
            yield f"refuses clients: {signals.refusing}; {add}"
        elif turned_away := recent.get("turned_away"):
            yield (
                f"refused {turned_away} clients {_RECENTLY}, because too many connect at once; "
                f"they retry by themselves, and if this lasts, {add}"
            )
        for cause in signals.missing_keys:
            yield f"refuses tokens, because it has {cause}; check that option and the network"
        refused, accepted = recent.get("tokens_refused", 0), recent.get("tokens_accepted", 0)
        if refused >= _REFUSED_TOKENS_MIN and refused > accepted and not signals.missing_keys:
            yield (
                f"refused {refused} of {refused + accepted} tokens {_RECENTLY}; check the clock "
                "and the key of your backend, and give gateways a new key with: "
                f"{self._command('restart --rolling --jwt-key-file FILE')}"
            )

    def readiness(self) -> Iterator[Trouble]:
        for name, inspection in self._answers.items():
            view, start_error = inspection.view, inspection.description.trouble
            if start_error is not None:
                cause = f"{start_error}; it keeps trying"
            elif isinstance(view, WorkerView) and any(one.awaits_records for one in view.replicas):
                count = sum(one.awaits_records for one in view.replicas)
                files, backups = (
                    _unread_files(self._answers.values()),
                    self._survey.directory.backups,
                )
                restore = f"add the backup with {self._command('restore')}, and "
                cause = (
                    f"{count} shards lack their records, and hide their users"
                    f"{files and f', because {files}'}{_about_backups(backups)}; bring back a "
                    f"{'copy of the' if files else 'machine with their'} file, or "
                    f"{restore * bool(backups.newest)}to serve without "
                    f"{'the rest' if backups.newest else 'intents and blocks'}, run: "
                    f"{self._command('open-shards')}"
                )
            elif isinstance(view, WorkerView) and not view.ready:
                ready = sum(replica.ready for replica in view.replicas)
                cause = f"{ready} of {len(view.replicas)} shards are; it syncs from its peers"
            elif isinstance(view, GatewayView) and view.draining is None:
                if view.ready and view.shards_missing == view.shards_moving:
                    continue
                cause = self._gateway_unready(name, view)
            else:
                continue
            is_useful = isinstance(view, GatewayView) and view.ready and start_error is None
            text = f"{_long(name)} is {'only partly' if is_useful else 'not'} ready: {cause}"
            yield Trouble(TroubleKind.NOT_READY, _long(name), text)

    def _gateway_unready(self, name: NodeName, view: GatewayView) -> str:
        machine = self._machine_of(name)
        if view.unready == "unsteady":
            return (
                "it keeps stalling, losing contact or restarting, and is ready a minute after "
                f"that ends; check the load, memory and network of {machine}, and see: "
                + self._command(f"logs --process {self._survey.process_of(name)}")
            )
        if view.unready == "lapsed":
            return (
                "it has not been in timely contact with half of the machines for lease_ms, "
                f"and sends its clients away until it is; check the network of {machine}"
            )
        missing = sum(not (one.attached and one.ready) for one in view.attachments)
        cause = f"{missing} shards have no ready worker" if missing else "too few workers answer it"
        return f"{cause}; mend the workers, or wait for them"

    def lags(self) -> Iterator[Trouble]:
        """Report each worker's greatest lag behind a ready peer."""
        ready = {name for name, view in self._workers.items() if view.ready}
        for name in [] if self._has_clock_trouble else sorted(ready):
            peers = (peer for replica in self._workers[name].replicas for peer in replica.peers)
            lags = [(peer.lag_ms or 0, peer.name) for peer in peers if peer.name in ready]
            lag_ms, peer = max(lags, default=(0, name))
            if lag_ms < self._survey.unreachable_after_ms:
                continue
            cause = self._fault([name], peer) or (
                "check the network between them and their load, and add capacity with: "
                + self._command("scale")
            )
            yield Trouble(
                TroubleKind.LAG,
                _long(name),
                f"{_long(name)} lags {seconds(lag_ms)} behind {_long(peer)}, so users there show "
                f"as unreachable: {cause}",
            )

    def refused_deltas(self) -> Iterator[Trouble]:
        for name, signals in {} if self._has_clock_trouble else self._signals.items():
            if count := signals.recent.get("deltas_refused"):
                yield Trouble(
                    TroubleKind.DELTAS_REFUSED,
                    _long(name),
                    f"{_long(name)} refuses deltas from other workers, {count} {_RECENTLY}: see "
                    f"DeltaRefused and MessageRefused in: {self._command('logs')}",
                )

    def shared_machines(self) -> Iterator[Trouble]:
        """Report shards with all their replicas on one machine, in a cluster that had several."""
        homes = {entry.host for entry in self._survey.directory.workers if entry.host}
        machines = {name: self._machine_of(name) for name in self._workers}
        if len({*homes, *machines.values()}) == 1 or None in self._survey.seats.values():
            return
        holders: dict[int, list[NodeName]] = {}
        for name, view in self._workers.items():
            for replica in view.replicas:
                holders.setdefault(replica.shard, []).append(name)
        exposed: dict[str, list[list[NodeName]]] = {}
        for names in holders.values():
            if len(names) > 1 and len({machines[name] for name in names}) == 1:
                exposed.setdefault(machines[names[0]], []).append(names)
        missing = homes - {*machines.values()}
        if missing and missing.issubset(self._survey.directory.drained):
            return  # That was planned, and the shards soon move by themselves.
        lost = listed(sorted(missing) or ["another machine"])
        for machine, shards in sorted(exposed.items()):
            workers = sorted({_long(name) for names in shards for name in names})
            yield Trouble(
                TroubleKind.SHARED_MACHINE,
                machine,
                f"{listed(workers)} share machine {machine}, which has all replicas of "
                f"{len(shards)} of {len(holders)} shards; a worker moves by itself once Ray runs "
                f"on {lost}",
            )

    def webhooks(self) -> Iterator[Trouble]:
        """Report the most common cause for which webhooks keep failing. All go to one receiver."""
        views = (one.notices for view in self._workers.values() for one in view.replicas)
        causes = Counter(one.failure for one in views if one and one.failure)
        for cause, _ in causes.most_common(1):
            remedy = _WEBHOOK_REMEDIES.get(cause.partition(":")[0], _CHECK_RECEIVER)
            text = f"webhooks fail ({cause}), so your backend does not learn of changes; {remedy}"
            yield Trouble(TroubleKind.WEBHOOKS, self._survey.zone, text)

    def triggers(self) -> Iterator[Trouble]:
        """Report the triggers that cannot be posted, or have long been due, and name some."""
        if (text := unposted_triggers(self._survey.answers().values())) is not None:
            yield Trouble(TroubleKind.TRIGGERS, self._survey.zone, text)
        views = (one.notices for view in self._workers.values() for one in view.replicas)
        shards = [one.triggers for one in views if one]
        if stuck := sum(one.stuck for one in shards):
            named = [one for shard in shards for one in shard.named][:_TRIGGERS_NAMED]
            waits = (f"{o.namespace}/{o.id} waits for {describe_wait(o.waits_for)}" for o in named)
            text = (
                f"{stuck} {'trigger has' if stuck == 1 else 'triggers have'} been due for over "
                f"{TRIGGER_STUCK_MS // 60_000} minutes, so your backend has not released what "
                f"they guard: {'; '.join(waits)}"
            )
            yield Trouble(TroubleKind.TRIGGERS, self._survey.zone, text)

    def _command(self, arguments: str) -> str:
        must_wait = self._is_headless and arguments.startswith(_NEED_RAY)
        return command_for(self._survey.zone, arguments) + must_wait * " (once Ray is back)"

    def _links_to(self, names: Iterable[str]) -> list[LinkInfo]:
        wanted = set(names)
        return [link for link in self._links if link.name in wanted]

    def _reading_of(self, name: NodeName) -> PeerClock | None:
        return next((one.peers[name] for one in self._signals.values() if name in one.peers), None)

    def _machine_of(self, name: NodeName) -> str:
        """Return the machine on which a seat runs or last ran; empty if it is unknown."""
        if name in self._answers:
            return self._answers[name].description.host
        reading = self._reading_of(name)
        return (reading and reading.machine) or self._survey.directory.machine_of(name) or ""

    def _fault(self, names: Iterable[str], peer: str | None = None) -> str | None:
        """Describe an injected fault at one of these seats, towards `peer` if there is one."""
        wanted = set(names)
        for fault in self._survey.directory.faults:
            ends = {fault.source, fault.target}
            if fault.kind != "clock" and ends & wanted and (peer is None or peer in ends):
                return f"a {fault.kind} is injected; end it with: {self._command('fault heal')}"
        return None


def _is_refused(link: LinkInfo) -> bool:
    return f"[Errno {errno.ECONNREFUSED}]" in (link.trouble or "")


def _has_ended(link: LinkInfo) -> bool:
    """Return whether the peer's process has closed the link or its port."""
    return _is_refused(link) or (link.trouble or "").startswith(("gone", "closing"))


def _shows_life(links: Iterable[LinkInfo]) -> bool:
    """Return whether the kernel of the peers' machine still accepts or refuses connections."""
    return any(
        link.open or _is_refused(link) or (link.trouble or "").startswith("late") for link in links
    )


def _to_restart(machine: str, process_id: int) -> str:
    return f"Ray restarts it after you run on {machine}: kill -9 {process_id}"


def _long(name: NodeName) -> str:
    return seat_of(name).actor_name


def listed(names: Iterable[str]) -> str:
    """Join names as in a sentence.

    >>> listed("abc"), listed("a")
    ('a, b and c', 'a')
    """
    *others, last = names
    return f"{', '.join(others)} and {last}" if others else last


def seconds(span_ms: int) -> str:
    """Format a duration.

    >>> seconds(2_000), seconds(12_340)
    ('2 s', '12.3 s')
    """
    return f"{span_ms / 1_000:.1f}".removesuffix(".0") + " s"


def utc_text(wall_ms: int) -> str:
    """Format a time in milliseconds since 1970.

    >>> utc_text(90_000)
    '1970-01-01 00:01 UTC'
    """
    return f"{dt.datetime.fromtimestamp(wall_ms // 1_000, dt.UTC):%Y-%m-%d %H:%M} UTC"


# What a start and a stop need to know.


def end_of_run(
    gateways: Iterable[Inspection | None], *, before: WallMs | None, now: WallMs
) -> WallMs | None:
    """Return since when clients have been without a zone that stops now; None if it has none.

    Args:
        gateways: The inspection of each gateway, or None if it does not answer.
        before: The result for the previous run.
        now: The time of the stop.
    """
    views = [one.view if one else None for one in gateways]
    answers = [view for view in views if isinstance(view, GatewayView)]
    if len(answers) < len(views):
        return WallMs(0)  # Its clients may have been backing off for any time.
    if any(view.awaits_clients_until for view in answers):
        return before or WallMs(0)
    # A gateway reports its wait only once it has a shard.
    if before is not None and not any(one.ready for view in answers for one in view.attachments):
        return before
    return now if any(view.sessions for view in answers) else None


def restart_wait(inspections: Iterable[Inspection | None]) -> str | None:
    """Describe the gateways' wait for the clients of an earlier run, if they are waiting."""
    views = [one.view for one in inspections if one and isinstance(one.view, GatewayView)]
    until = max(filter(None, (view.awaits_clients_until for view in views)), default=None)
    if until is None:
        return None
    return (
        f"waiting until {_local_time(until)} for the clients from before the restart; "
        "meanwhile absent users are unknown, not offline"
    )


def unposted_triggers(inspections: Iterable[Inspection | None]) -> str | None:
    """Describe the stored triggers of a zone without a webhook, if it has any."""
    views = (one.view for one in inspections if one and isinstance(one.view, WorkerView))
    counts = {one.shard: one.unposted for view in views for one in view.replicas if one.unposted}
    return describe_unposted(sum(counts.values())) if counts else None


def unread_records(
    inspections: Iterable[Inspection | None],
    config: ClusterConfig,
    backups: BackupState | None = None,
) -> str | None:
    """Describe the closed shards; None if there are none, or a peer or backup may fill one."""
    workers = [(one, one.view) for one in inspections if one and isinstance(one.view, WorkerView)]
    unready = [replica for _, view in workers for replica in view.replicas if not replica.ready]
    if not unready or not all(replica.awaits_records for replica in unready):
        return None
    if backups is not None and backups.is_sealed and not backups.trouble:
        return None
    count = f"{len({one.shard for one in unready})} of {config.shards} shards"
    if files := _unread_files(one for one, _ in workers):
        cause = f"{files}, and no other file has the records of {count}"
    else:
        folders = sorted({one.disk.path.rpartition("/")[0] for one, _ in workers if one.disk})
        cause = (
            f"{count} may have records that are not in {listed(folders or ['the data folder'])}: "
            "a machine is missing, or its folder is empty, older or not the one of the last run"
        )
    return (
        f"{cause}; without them invisible users would show, blocks would be gone and revoked "
        f"tokens would work{_about_backups(backups or BackupState())}"
    )


def _about_backups(backups: BackupState) -> str:
    """Return a clause on the backup that could fill closed shards."""
    if backups.trouble:
        return f"; the backups are out of reach: {backups.trouble}"
    if backups.newest is None:
        return ""
    return f"; the newest backup is of {utc_text(backups.newest)}, and lacks what came after that"


def _unread_files(inspections: Iterable[Inspection]) -> str:
    """Name the files that were not read in full, each with the reason; empty if there are none."""
    unread = (file for one in inspections if one.disk for file in one.disk.unread)
    return "; ".join(dict.fromkeys(unread))


def unsaved_records(inspections: Iterable[Inspection | None], config: ClusterConfig) -> str | None:
    """Describe the changes that no file of the zone has, and why; None if there are none.

    A worker's failing disk loses nothing of a shard that a peer still receives and saves.
    """
    workers = {
        one.description.name: (one.view, one.disk)
        for one in inspections
        if one and one.disk and isinstance(one.view, WorkerView)
    }
    saved_by_peers = {
        (peer.name, replica.shard)
        for view, disk in workers.values()
        for replica in view.replicas
        if disk.trouble is None and replica.ready
        for peer in replica.peers
        if peer.lag_ms is not None and peer.lag_ms < config.knobs.unreachable_after_ms
    }
    unsaved = {
        (name, replica.shard)
        for name, (view, disk) in workers.items()
        if disk.trouble is not None
        for replica in view.replicas
    } - saved_by_peers
    if not unsaved:
        return None
    disks = {name: workers[name][1] for name, _ in sorted(unsaved)}
    since = min(disk.saved_at or WallMs(0) for disk in disks.values())
    causes = ", ".join(f"{disk.path}: {disk.trouble}" for disk in disks.values())
    return (
        "the changes to intents, blocks, revocations and last-seen times since "
        f"{_local_time(since) if since else 'saving began to fail'} in "
        f"{len({shard for _, shard in unsaved})} of {config.shards} shards ({causes})"
    )


def _local_time(wall: WallMs) -> str:
    return f"{dt.datetime.fromtimestamp(wall / 1_000, dt.UTC).astimezone():%F %T %Z}"
