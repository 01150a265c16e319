"""A balancer refuses clients by itself while all gateways fail its checks. None of them sees that.

All settings are defaults. A crowd returns by its own backoff, and one user has gone for good.
"""

from functools import partial
from itertools import product

import pytest

from tests.long_runs import long_cases
from tests.simulation.test_lost_machines import webhooks
from tests.simulation.test_sick_machine import machines

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

WORKERS, GATEWAYS = ("a/w0", "a/w1"), ("a/g0", "a/g1")


class Zone:
    """Two machines, so that no lease runs out, behind a proxy that gives a check 1 s."""

    def __init__(self, *, nodes: bool = True, users: int = 40) -> None:
        self.world = world = machines(2, nodes=nodes)
        world.check_every = world.encode_every = 100_000
        self._hooks = webhooks(world)
        self._gone = world.client("gone", gateways=[0])
        self._clients = [world.client(f"user{number}", gateways=[0]) for number in range(users)]
        world.run(5_000)
        #: {gateway: how many checks in a row it has failed}.
        self._failed = dict.fromkeys(GATEWAYS, 0)
        self._stalled_until = self._blocked_until = 0
        self._check()

    def _check(self) -> None:
        world = self.world
        for name, failed in self._failed.items():
            process, is_late = world.processes[name], world.elapsed_ms < self._stalled_until - 1_000
            is_well = process.alive and process.gateway.ready and not is_late
            self._failed[name] = 0 if is_well else failed + 1
        listed = [name for name, failed in self._failed.items() if failed < 2]
        for number, client in enumerate(self._clients):
            client.reachable = bool(listed) and world.elapsed_ms >= self._blocked_until
            client.route = listed[number % len(listed)] if listed else None
        world.after(1_000, self._check)

    def block(self, span_ms: int) -> None:
        """Have the balancer take no notice of a gateway that is well."""
        self._blocked_until = self.world.elapsed_ms + span_ms

    def stall(self, span_ms: int, *, turn_ms: int = 0) -> None:
        """Have all checks time out: by one stall, or by turns of the event loop of this length."""
        self._stalled_until = self.world.elapsed_ms + span_ms
        self.slow_down(span_ms, turn_ms or span_ms)

    def slow_down(self, span_ms: int, turn_ms: int) -> None:
        for at_ms, machine in product(range(0, span_ms, turn_ms + 10), WORKERS):
            self.world.after(at_ms, partial(self.world.stand_still, machine, turn_ms))

    def crash(self, *seats: str, span_ms: int) -> None:
        for seat in seats:
            self.world.crash(seat, span_ms)

    def drop_clients(self) -> None:
        self._gone.vanish()
        for client in (self._gone, *self._clients):
            client.reachable = False
            self.world.drop(client)

    def run_until_ready(self) -> None:
        assert self.world.run_until(lambda: min(self._failed.values()) > 1, 30_000)
        assert self.world.run_until(lambda: not any(self._failed.values()), 300_000)

    def assert_only_one_is_offline(self, *, within_ms: int) -> None:
        def offline() -> set[str]:
            return {user for user, status, _ in self._hooks if status == "offline"}

        assert self.world.run_until(lambda: "gone" in offline(), within_ms)
        self.world.run(2_000)
        assert offline() == {"gone"}
        assert all(one.link for one in self._clients)


@pytest.mark.parametrize("turn_ms", [300, *long_cases(9_000)])
def test_brief_load_after_a_restart_costs_nobody_her_one_attempt(turn_ms: int) -> None:
    zone = Zone(users=300)
    zone.drop_clients()
    zone.crash(*WORKERS, span_ms=120_000)
    zone.run_until_ready()
    zone.world.run(40_000)
    zone.stall(9_000, turn_ms=turn_ms)
    zone.assert_only_one_is_offline(within_ms=90_000)


def test_a_zone_that_is_always_slow_ends_its_wait_after_a_restart() -> None:
    zone = Zone(users=5)
    zone.drop_clients()
    zone.crash(*WORKERS, span_ms=5_000)
    zone.run_until_ready()
    zone.slow_down(400_000, 300)
    zone.assert_only_one_is_offline(within_ms=305_000)


def test_clients_get_their_backoff_after_one_long_stall() -> None:
    zone = Zone()
    zone.stall(100_000)
    zone.drop_clients()
    zone.run_until_ready()
    zone.assert_only_one_is_offline(within_ms=80_000)


def test_clients_get_their_backoff_after_gateways_have_lacked_their_workers() -> None:
    zone = Zone(nodes=False)
    zone.crash(*WORKERS, span_ms=100_000)
    zone.world.run(6_000)
    zone.drop_clients()
    zone.run_until_ready()
    zone.assert_only_one_is_offline(within_ms=80_000)


def test_a_late_crowd_prolongs_the_wait_of_a_zone_that_was_slow_to_open() -> None:
    zone = Zone(nodes=False, users=300)
    zone.drop_clients()
    zone.crash(*GATEWAYS, span_ms=5_000)
    zone.crash(*WORKERS, span_ms=200_000)
    zone.run_until_ready()
    zone.block(50_000)
    zone.assert_only_one_is_offline(within_ms=240_000)


def test_a_brief_stall_in_a_calm_prolongs_no_wait() -> None:
    zone = Zone()
    zone.stall(6_000)
    zone.drop_clients()
    zone.assert_only_one_is_offline(within_ms=30_000)
