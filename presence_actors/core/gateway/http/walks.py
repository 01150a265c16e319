"""Tells a walk over the shards (`core.online`) where to ask, and whom to leave out of rooms."""

from presence_actors.core.commands import FindSources, WalkCommand
from presence_actors.core.effects import CommandResult
from presence_actors.core.events import ActRequested
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.ids import ShardId, Topic, user_topic
from presence_actors.core.online import Occupant, Sources


def answer_walk(gateway: GatewayState, event: ActRequested, command: WalkCommand) -> CommandResult:
    """Return the result of the event's command."""
    if isinstance(command, FindSources):
        return CommandResult(event.request, sources=_sources(gateway, event.namespace, command))
    return CommandResult(event.request, hidden=_hidden(gateway, event.namespace, command.occupants))


def _sources(gateway: GatewayState, namespace: str, command: FindSources) -> Sources:
    """Return the replicas of each shard, the attached one first."""
    upstreams, first = gateway.upstreams, ShardId(0)
    if command.after is not None:
        first = upstreams.of(user_topic(namespace, command.after)).shard
    elif command.after_room is not None:
        first = upstreams.of(Topic(f"{namespace}/{command.after_room}")).shard
    since = upstreams.health.silence.since
    return Sources(
        workers=[sorted(one.candidates, key=lambda name: name != one.worker) for one in upstreams],
        first=first,
        silences=[(name, since) for name in upstreams.health.silence.names if since],
        awaits_clients=any(one.health.is_starting for one in upstreams),
    )


def _hidden(gateway: GatewayState, namespace: str, occupants: list[Occupant]) -> list[Occupant]:
    """Return the occupants that are invisible or may be, by the rules of a room's entries (A15)."""
    invisible, reporter = gateway.subscriptions.invisible, gateway.subscriptions.reporter
    return [
        (user, since)
        for user, since in occupants
        if invisible.hides_entry(namespace, user)
        or (since is not None and reporter.may_lack_intent(user_topic(namespace, user), since))
    ]
