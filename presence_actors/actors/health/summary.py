"""Condenses a survey into what the console shows an operator. Does no I/O."""

from presence_actors.actors.health.diagnosis import diagnose, notes_of
from presence_actors.actors.health.survey import Survey
from presence_actors.core.ids import NodeName
from presence_actors.core.views import (
    GatewayView,
    ProcessSummary,
    TroubleSummary,
    WorkerView,
    ZoneSummary,
)


def summary_of(survey: Survey) -> ZoneSummary:
    """Return the summary of a zone."""
    processes = [_process(survey, name, seats) for name, seats in survey.processes().items()]
    shares = [one.uncertain_share for one in processes if one.uncertain_share is not None]
    source = survey.seats.get(survey.source)
    return ZoneSummary(
        zone=survey.zone,
        at=survey.wall,
        offline_is_certain=bool(shares) and not any(shares),
        troubles=[TroubleSummary(one.kind, one.subject, one.text) for one in diagnose(survey)],
        notes=notes_of(survey),
        processes=processes,
        zones=source.view.zones if source and isinstance(source.view, GatewayView) else [],
    )


def _process(survey: Survey, name: str, seats: list[NodeName]) -> ProcessSummary:
    answers = [inspection for seat in seats if (inspection := survey.seats[seat]) is not None]
    if not answers:
        hosts = (entry.host for entry in survey.directory.workers if entry.name in seats)
        return ProcessSummary(name=name, seats=seats, machine=next(hosts, ""), state="silent")
    gateway = next((one.view for one in answers if isinstance(one.view, GatewayView)), None)
    worker = next((one.view for one in answers if isinstance(one.view, WorkerView)), None)
    usage, signals = answers[0].usage, answers[0].signals
    state = "ready"
    if gateway is not None and not gateway.ready:
        state = gateway.unready or "starting"
    elif worker is not None and not worker.ready:
        state = "syncing"
    return ProcessSummary(
        name=name,
        seats=seats,
        machine=answers[0].description.host,
        state=state,
        connections=gateway.connections if gateway else None,
        sessions=gateway.sessions if gateway else None,
        uncertain_share=gateway.uncertain_share if gateway else None,
        replicas=len(worker.replicas) if worker else None,
        cpu_ms=usage.cpu_ms if usage else None,
        cpu_wait_share=signals.cpu_wait_share if signals else None,
        memory_bytes=usage.memory_bytes if usage else None,
    )
