"""The admission rate, and how retries are spread."""

from presence_actors.edge.driver.admission_rate import AdmissionRate


def test_a_storm_is_spread_at_the_rate_of_admission() -> None:
    """A burst is admitted. Each further client gets its own slot, and is admitted then."""
    slots = AdmissionRate(per_s=1_000, burst=100, wait_ms_max=60_000)
    told = [slots.take(0) for _ in range(5_000)]
    assert told.count(0) == 100
    waits = [wait for wait in told if wait]
    assert waits == list(range(1, 4_901))
    assert [slots.take(wait) for wait in waits] == [0] * 4_900


def test_clients_within_the_rate_never_wait() -> None:
    slots = AdmissionRate(per_s=10, burst=1, wait_ms_max=60_000)
    assert [slots.take(now) for now in range(0, 10_000, 100)] == [0] * 100


def test_the_retry_delay_is_capped() -> None:
    """Beyond the cap the slots wrap around, and clients share them."""
    slots = AdmissionRate(per_s=10, burst=1, wait_ms_max=1_000)
    told = [slots.take(0) for _ in range(31)]
    assert max(told) == 1_000
    assert sorted(told).count(100) == 3


def test_a_slot_can_be_assigned_for_another_refusal() -> None:
    """This takes no token, and the next retry is scheduled after it."""
    slots = AdmissionRate(per_s=10, burst=1, wait_ms_max=60_000)
    assert [slots.assign_retry(0), slots.assign_retry(0), slots.take(0), slots.take(0)] == [
        100,
        200,
        0,
        300,
    ]


def test_past_slots_cause_no_delay() -> None:
    slots = AdmissionRate(per_s=10, burst=1, wait_ms_max=60_000)
    for _ in range(50):
        slots.take(0)
    assert slots.assign_retry(100_000) == 100


def test_reservations_are_admitted_at_the_same_rate() -> None:
    """Each has its own slot and token, and later clients cannot overtake it."""
    slots = AdmissionRate(per_s=1_000, burst=100, wait_ms_max=60_000)
    waits = [slots.reserve(0, wait_ms_max=8_000) for _ in range(5_000)]
    assert waits == [0] * 100 + list(range(1, 4_901))
    assert slots.take(4_000) == 901
    assert slots.take(4_901) == 0


def test_a_refused_reservation_uses_no_slot() -> None:
    """The next client within the wait limit gets the slot."""
    slots = AdmissionRate(per_s=10, burst=1, wait_ms_max=60_000)
    assert [slots.reserve(0, wait_ms_max=100) for _ in range(3)] == [0, 100, None]
    assert slots.reserve(100, wait_ms_max=100) == 100
