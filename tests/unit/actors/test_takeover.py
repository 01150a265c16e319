"""The order of a takeover, against two scripted zones."""

import pytest

from presence_actors.actors import drain
from presence_actors.actors.directory import Directory, GatewayEntry, Seat, WorkerEntry
from presence_actors.actors.drain import drain_zone, end_zone_drain
from presence_actors.actors.takeover_reports import SeatState, ZoneState
from presence_actors.config import ClusterConfig
from presence_actors.core.messages import Worker, ZoneReport
from presence_actors.errors import Unavailable, UsageError
from tests.command_line import run_here
from tests.unit.core.replica.test_coverage import replica

OPEN = SeatState(is_ready=True, connections=2, sessions=2)
LINGERING = SeatState(is_ready=False, is_draining=True, sessions=1)
EMPTY = SeatState(is_ready=False, is_draining=True)
OPTIONS = {"token_keys": ("new", "old"), "has_webhook": True, "has_storage": True}


def worker(*stamps: int) -> SeatState:
    """Return a worker with one replica."""
    return SeatState(is_ready=True, replicas=(replica(*stamps),))


class Zones:
    """Stands in for the `Cluster` of zone a. Each wait lets the next of `steps` happen."""

    config = ClusterConfig(shards=1)

    def __init__(self, *steps: dict, retired: tuple[str, ...] = (), **options_of_b) -> None:
        self.seats = {"a/w0": worker(), "a/g0": OPEN, "b/w0": worker(), "b/g0": OPEN}
        self.seats |= steps[0] if steps else {}
        self.steps = list(steps[1:])
        self.options = {"a": OPTIONS, "b": OPTIONS | options_of_b}
        self.retired = retired
        self.log: list[str] = []

    def directory(self) -> Directory:
        return Directory(
            workers=(WorkerEntry("a/w0", "a/w0/01", "", None),),
            gateways=(GatewayEntry("a/g0", "a/g0/01", "ws://a"),),
            zones=(ZoneReport("b", 1, [Worker("b/w0", "")]),),
            retired=self.retired,
        )

    def ask(self, seat: Seat, method: str, *arguments) -> ZoneState | None:
        if method != "ask_zone":
            self.log.append(f"{method} {seat.node_name} {arguments}")
            return None
        zone = arguments[0][0]
        if self.seats[arguments[0]] is None:
            raise Unavailable(what="no answer", where=zone)
        seats = {name: seat for name, seat in self.seats.items() if name[0] == zone}
        return ZoneState(seats=seats, urls=(f"ws://{zone}",), **self.options[zone])

    def drain(self, successor: str = "b", timeout_s: float = 30) -> list[str]:
        """Take over, and return the commands and waits in order."""
        drain_zone(self, successor, spread_ms=7, timeout_s=timeout_s, progress=self._wait)
        assert not self.steps
        return self.log

    def _wait(self, stage: str) -> None:
        self.log.append(stage)
        self.seats |= self.steps.pop(0) if self.steps else {}


DRAIN = "drain a/g0 (7, ('ws://b',), 'this zone is draining', 500)"


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drain.time, "sleep", lambda _seconds: None)


def test_clients_move_after_the_new_zone_has_caught_up_and_last_writes_are_awaited() -> None:
    zones = Zones(
        {"b/w0": None},
        {"b/w0": worker(5, 5, 1), "b/g0": EMPTY},
        {"b/g0": OPEN},
        {"b/w0": worker()},
        {"a/g0": LINGERING},
        {"a/g0": EMPTY, "a/w0": worker(8, 8)},
        {"b/w0": worker(8, 8, 8)},
    )
    assert zones.drain() == [
        "b/w0 does not answer",
        "b/g0 is draining",
        "1 of 1 shards are being copied",
        DRAIN,
        "a/g0 accepts clients, a/g0 is not empty (connections: 2, sessions: 2)",
        "a/g0 is not empty (connections: 0, sessions: 1)",
        "1 of 1 shards are being copied",
    ]


def test_a_gateway_that_restarts_during_the_last_wait_is_drained_again() -> None:
    restarted = {"a/g0": OPEN, "b/w0": worker(8, 8, 8)}
    zones = Zones({}, {"a/g0": EMPTY, "a/w0": worker(8, 8)}, restarted, {"a/g0": EMPTY})
    assert zones.drain().count(DRAIN) == 2


def test_a_timeout_names_what_is_awaited_and_moves_no_client() -> None:
    zones = Zones({"b/g0": None})
    with pytest.raises(Unavailable, match="b/g0 does not answer"):
        zones.drain(timeout_s=0)
    assert DRAIN not in zones.log


@pytest.mark.parametrize(
    ("zones", "successor", "cause"),
    [
        (Zones(token_keys=("old",)), "b", "zone b lacks the --jwt-key-file of zone a"),
        (Zones(has_webhook=False), "b", "lacks the --webhook"),
        (Zones(has_storage=False), "b", "lacks the --data"),
        (Zones(retired=("b",)), "b", "presence retire-zone b --undo"),
        (Zones(), "a", "no other zone a has joined zone a; choose one of b"),
        (Zones(retired=("b",)), "c", "start one with: presence up"),
    ],
)
def test_an_unfit_zone_is_refused_before_any_client_moves(
    zones: Zones, successor: str, cause: str
) -> None:
    with pytest.raises(UsageError, match=cause):
        zones.drain(successor)
    assert zones.log == []


def test_undoing_opens_every_gateway() -> None:
    zones = Zones()
    end_zone_drain(zones)
    assert zones.log == ["end_drain a/g0 ()"]


@pytest.mark.parametrize("words", [(), ("--to", "b", "--undo")])
def test_the_command_needs_a_successor_or_undo(words: tuple[str, ...]) -> None:
    assert "either --to ZONE or --undo" in run_here("drain-zone", "a", *words).stderr
