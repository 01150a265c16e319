"""Builds the survey of a healthy zone, for tests to damage."""

from typing import Any

from msgspec.structs import replace

from presence_actors.actors.directory import (
    Description,
    Directory,
    Environment,
    FolderSpace,
    Inspection,
    PeerClock,
    Signals,
    seats_of,
)
from presence_actors.actors.health.survey import Survey, survey_of
from presence_actors.config import ClusterConfig
from presence_actors.core.views import GatewayView, NoticesView, PeerLag, ReplicaView, WorkerView
from presence_actors.links.connection import LinkInfo

WALL = 1_000_000
REFUSED = "unreachable: 10.0.0.1:1: [Errno 111] Connection refused"
LATE = "late: no hello within 500 ms"
TIMED_OUT = "unreachable: 10.0.0.1:1: no connection within 500 ms"
ENVIRONMENT = Environment(
    release="1.0",
    ray="2.60.0",
    python="3.11.7",
    protocol=12,
    descriptors_max=65_536,
    backlog_max=4_096,
    memory_free_bytes=8 * 10**9,
    memory_total_bytes=16 * 10**9,
    folders={"data": FolderSpace(path="/d", free_bytes=10**11, total_bytes=10**11, mode=0o700)},
)


def link(name: str, trouble: str | None = None) -> LinkInfo:
    """Return a link that is open unless it has a trouble."""
    numbers = ("queued_bytes", "bytes_in", "bytes_out", "frames_in", "frames_out", "dropped")
    return LinkInfo(
        name=name,
        node=None,
        role=None,
        open=trouble is None,
        direction="out",
        rtt_ms=None,
        since=None,
        trouble=trouble,
        **dict.fromkeys(numbers, 0),
    )


class Zone:
    """A zone in which the seats with index N run on machine 10.0.0.N, as process 100 + N."""

    def __init__(self, **options: Any) -> None:
        self.config = ClusterConfig(**options)
        self.directory = Directory(version=1)
        self.names = [seat.node_name for seat in seats_of(self.config)]
        self.seats: dict[str, Any] = {name: self._inspection(name) for name in self.names}

    def survey(self, **changes: Any) -> Survey:
        source = next(name for name in reversed(self.names) if self.seats[name])
        survey = survey_of(
            self.seats, source=source, wall=WALL, directory=self.directory, config=self.config
        )
        return replace(survey, **changes)

    def change(self, name: str, part: str | None = None, **changes: Any) -> None:
        """Change fields of a seat's inspection, or of its `view`, `signals` or `description`."""
        if part is not None:
            changes = {part: replace(getattr(self.seats[name], part), **changes)}
        self.seats[name] = replace(self.seats[name], **changes)

    def change_replica(self, name: str, **changes: Any) -> None:
        self.change(name, "view", replicas=[replace(self.seats[name].view.replicas[0], **changes)])

    def set_link(self, name: str, peer: str, trouble: str | None = None) -> None:
        others = [one for one in self.seats[name].links if one.name != peer]
        self.change(name, links=[*others, link(peer, trouble)])

    def silence(self, *names: str, trouble: str | None) -> None:
        """Take away the answers of seats, and give this trouble to the links with them."""
        self.seats.update(dict.fromkeys(names))
        for name, inspection in self.seats.items():
            for one in inspection.links if inspection else ():
                if one.name in names:
                    self.set_link(name, one.name, trouble)

    def join(self, peer: str) -> None:
        """Link the workers with a worker of another zone."""
        for name in self.names[: self.config.nodes]:
            self.set_link(name, peer)
            peers = {**self.seats[name].signals.peers, peer: PeerClock(0, "10.1.0.0", 1)}
            self.change(name, "signals", peers=peers)

    def shift_clock(self, *names: str, by_ms: int) -> None:
        for name, inspection in self.seats.items():
            peers = {
                peer: replace(
                    one, offset_ms=one.offset_ms + by_ms * ((peer in names) - (name in names))
                )
                for peer, one in inspection.signals.peers.items()
            }
            self.change(name, "signals", peers=peers)

    def _inspection(self, name: str) -> Inspection:
        role, index = "worker" if "/w" in name else "gateway", int(name[-1])
        peers = [
            peer
            for peer in self.names
            if peer != name and "/w" in name + peer
            if peer[-1] != name[-1]
        ]
        host = f"10.0.0.{index}"
        described = Description(name, f"{name}/00", role, host, 100 + index, 1, None, None, None)
        if role == "worker":
            lags = [PeerLag(peer, None, True, 100) for peer in peers if "/w" in peer]
            notices = NoticesView(waiting=0, sent=0, failed=0)
            replica = ReplicaView(0, True, 0, 0, 1, 0, 0, [], lags, "", 0, notices)
            view = WorkerView(name, True, [replica])
        else:
            view = GatewayView(name, True, 0, 0, 0, 0, 0, [], [], 0, 0, 0, 0)
        clocks = peers if role == "worker" else []
        signals = Signals(
            wall=WALL,
            peers={one: PeerClock(0, f"10.0.0.{one[-1]}", 100 + int(one[-1])) for one in clocks},
            ray_address="10.0.0.0:6379",
            ray_has_token=True,
            connections_max=65_336 if role == "gateway" else None,
            environment=ENVIRONMENT,
        )
        return Inspection(described, view, [link(peer) for peer in peers], [], signals=signals)
