"""One tenant's storm in each queue that a login passes, under virtual clocks."""

import asyncio
import math
from collections import Counter
from functools import partial

import pytest

from presence_actors.edge.driver.admission import STEP_MS, AdmissionQueue, Lane, Waiter
from presence_actors.edge.driver.arrivals import FairQueue
from presence_actors.edge.driver.retry_slots import RetrySlots
from presence_actors.edge.driver.tenants import STRANGERS, KnownTenants

CROWD = 12_000


class Handshakes:
    """A fair queue that runs one callback in each iteration, and knows two tenants."""

    def __init__(self) -> None:
        self.now = 0.0
        self.queue = FairQueue(1, clock=lambda: self.now)
        self.done: list[str] = []
        self.expired: list[str] = []
        for tenant in ("loud", "quiet"):
            self.queue.tenants.add(tenant)

    def come(self, *claims: str) -> None:
        for claim in claims:
            note, expire = partial(self.done.append, claim), partial(self.expired.append, claim)
            self.queue.add_handshake(note, expire, claim)

    async def run(self, count: int) -> list[str]:
        self.done.clear()
        while len(self.done) < count:  # noqa: ASYNC110  # one iteration
            await asyncio.sleep(0)
        return self.done[:count]


@pytest.mark.parametrize("claim", ["quiet", "not seen yet", ""])
async def test_a_handshake_waits_for_one_of_another_tenants_crowd(claim: str) -> None:
    stage = Handshakes()
    stage.come(*["loud"] * CROWD, claim)
    assert await stage.run(3) == ["loud", claim, "loud"]


async def test_a_handshake_does_not_wait_for_another_tenants_disconnects() -> None:
    stage = Handshakes()
    for _ in range(CROWD):
        stage.queue.add(partial(stage.done.append, "disconnect"), "loud")
    stage.come("loud", "quiet")
    assert await stage.run(3) == ["disconnect", "quiet", "disconnect"]


async def test_only_the_crowd_is_held_and_expires_early() -> None:
    stage = Handshakes()
    stage.queue.holds_handshakes = "loud".__eq__
    stage.come(*["loud"] * CROWD, "quiet", "quiet")
    stage.now = 1.0
    assert await stage.run(2) == ["quiet", "quiet"]
    assert Counter(stage.expired) == {"loud": CROWD - 100}


async def test_a_handshake_does_not_wait_until_another_tenants_crowd_is_refused() -> None:
    def refuse() -> None:
        stage.now += 0.001
        stage.expired.append("loud")

    stage = Handshakes()
    stage.queue.holds_handshakes = "loud".__eq__
    for _ in range(CROWD):
        stage.queue.add_handshake(pytest.fail, refuse, "loud")
    for at in (0.9, 1.0):
        stage.now = at
        stage.come("quiet")
        await stage.run(1)
    assert len(stage.expired) == pytest.approx(100, abs=1)


async def test_s_dos_storm_invented_namespaces_share_one_turn() -> None:
    stage = Handshakes()
    stage.come(*(f"n{number}" for number in range(CROWD)), "quiet", "quiet")
    assert await stage.run(4) == ["n1", "quiet", "n2", "quiet"]


def test_the_tenant_with_the_oldest_login_is_forgotten_first() -> None:
    known = KnownTenants()
    for name in ("busy", "idle", "busy", *map(str, range(9_999))):
        known.add(name)
    assert [*map(known.tenant_of, ("busy", "idle"))] == ["busy", STRANGERS]


class Admissions:
    """An admission queue whose burst is used up."""

    def __init__(self) -> None:
        self.queue = AdmissionQueue(per_s=1_000, burst=64, retry_ms_max=60_000)
        self.now = 0.0
        self.admitted: list[str] = []
        while self.queue.take(Lane.NEW, 0, is_loading=False):
            pass

    def add(self, tenant: str, lane: Lane, count: int = 1, claimed: str = "") -> None:
        def admit() -> bool:
            self.admitted.append(tenant)
            return True

        for _ in range(count):
            self.queue.add(lane, Waiter(admit, pytest.fail, math.inf, claimed or tenant), tenant)

    def step(self, count: int = 1, *, is_loading: bool = False) -> None:
        for _ in range(count):
            self.now += STEP_MS
            self.queue.step(self.now, is_loading=is_loading)


@pytest.mark.parametrize("is_loading", [False, True])
@pytest.mark.parametrize("lane", Lane)
def test_a_new_login_is_admitted_within_two_steps_of_another_tenants_storm(
    lane: Lane, is_loading: bool
) -> None:
    stage = Admissions()
    stage.add("loud", lane, CROWD)
    for count in range(1, 100):
        assert stage.queue.wait_ms(Lane.NEW, "quiet") <= STEP_MS
        stage.add("quiet", Lane.NEW)
        stage.step(2, is_loading=is_loading)
        assert stage.admitted.count("quiet") == count
    assert stage.queue.wait_ms(lane, "loud") > 10_000


def test_two_crowds_get_equal_shares_and_expect_the_wait_that_they_have() -> None:
    stage = Admissions()
    stage.add("loud", Lane.RESUMING, CROWD)
    stage.add("other", Lane.NEW, 500)
    assert stage.queue.wait_ms(Lane.NEW, "other") == pytest.approx(1_000, abs=STEP_MS)
    stage.step(1_000 // STEP_MS)
    assert Counter(stage.admitted) == {"loud": 500, "other": 500}


def test_handshakes_are_held_under_the_name_that_the_waiting_crowd_came_by() -> None:
    stage = Admissions()
    stage.add("loud", Lane.RESUMING, 100, claimed="default")
    stage.add("quiet", Lane.RESUMING, 3)
    names = ("default", "loud", "quiet")
    assert [*filter(stage.queue.is_saturated, names)] == ["default"]
    stage.step(30)
    assert not any(map(stage.queue.is_saturated, names))


def test_a_storm_of_many_small_tenants_is_held_too() -> None:
    stage, names = Admissions(), [f"n{number}" for number in range(48)]
    for name in names:
        stage.add(name, Lane.RESUMING)
    assert all(map(stage.queue.is_saturated, names))
    assert not stage.queue.is_saturated("quiet")


def test_a_tenant_does_not_wait_for_the_retry_slots_of_another() -> None:
    slots = RetrySlots(per_s=10_000, delay_ms_max=60_000)
    assert [slots.assign(0, "loud") for _ in range(CROWD)][-1] >= 4_000
    assert [slots.assign(0, "quiet") for _ in range(3)] == [20, 40, 60]


def test_the_retries_of_many_small_tenants_are_spread_like_those_of_one() -> None:
    slots = RetrySlots(per_s=10_000, delay_ms_max=60_000)
    delays = [slots.assign(0, f"n{number % 100}") for number in range(700)]
    assert delays == [*range(10, 7_001, 10)]
