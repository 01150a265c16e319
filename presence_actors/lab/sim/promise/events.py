"""Checks that the events which an app gets add up to its client's state, which the judge reads."""

from collections.abc import Iterator

from presence_actors.core.session.interface import JoinHappened, LeaveHappened, StatusHappened
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.plan import ROOMS


def wrong_events(client: Client) -> Iterator[str]:
    """Yield each repeated join or leave, and each difference from the state. Invariant A12."""
    refs, statuses = set[str](), dict[str, str]()
    for at_ms, event in client.told:
        if isinstance(event, JoinHappened | LeaveHappened):
            if (event.entry.ref in refs) == isinstance(event, JoinHappened):
                yield f"{client.name} is told again at {at_ms} ms: {event}"
            refs ^= {event.entry.ref}
        elif isinstance(event, StatusHappened):
            statuses[event.status.user] = event.status.status
    if odd := refs ^ {ref for room in ROOMS for ref in client.machine.entries(room)}:
        yield f"the events and the state of {client.name} differ in the entries {sorted(odd)}"
    for user, frame in client.machine.statuses.items():
        if statuses.get(user) != frame.status:
            yield f"{client.name} was last told {statuses.get(user)}, and has {frame}"
