"""The limits per address, and the counters and log lines of all refusals."""

import asyncio

import pytest

from presence_actors.config import AbuseLimits, load_limits
from presence_actors.edge.driver.abuse import AbuseGuard, AddressQuotas, is_limited
from presence_actors.runtime.logs.lines import Pseudonyms

OFFICE, HOME = "192.0.2.7", "2001:db8::/64"


@pytest.mark.parametrize("address", ["", "127.0.0.1", "10.1.2.3", "172.31.0.1", "fd00::/64"])
def test_s_rate_unknown_and_private_addresses_have_no_limits(address: str) -> None:
    assert not is_limited(address)
    assert all(map(is_limited, (OFFICE, HOME, "172.32.0.1")))


def test_s_rate_a_closed_connection_frees_its_place_and_its_memory() -> None:
    quotas = AddressQuotas(AbuseLimits(address_connections=2))
    for _ in range(2):
        assert quotas.connect(OFFICE, 0) is None
        quotas.opened(OFFICE)
    assert quotas.connect(OFFICE, 0).name == "address_connections"
    assert quotas.connect(HOME, 0) is None
    quotas.closed(OFFICE)
    assert quotas.connect(OFFICE, 0) is None
    quotas.closed(OFFICE)
    assert len(quotas) == 0


@pytest.mark.parametrize("use", ["connect", "request", "frame"])
def test_s_rate_an_address_gets_a_minutes_worth_at_once_and_then_its_rate(use: str) -> None:
    limit = f"address_{use}s"
    check = getattr(AddressQuotas(AbuseLimits(**{limit: 60})), use)
    assert [check(OFFICE, 0) for _ in range(60)] == [None] * 60
    over = check(OFFICE, 0)
    assert (over.name, over.err.retry_after_ms) == (limit, 1_000)
    assert check(HOME, 0) is None
    assert check(OFFICE, 1_000) is None
    assert check(OFFICE, 1_000) is not None
    lifted = getattr(AddressQuotas(load_limits([f"{limit}=1", "all=off"])), use)
    assert [lifted(OFFICE, 0), lifted(OFFICE, 0)] == [None, None]


@pytest.mark.slow
def test_s_rate_a_large_office_that_reconnects_at_once_meets_no_limit() -> None:
    quotas = AddressQuotas(AbuseLimits())
    for _ in range(10_000):
        assert quotas.connect(OFFICE, 0) is None
        quotas.opened(OFFICE)
        assert not any(quotas.frame(OFFICE, 0) for _ in range(10))


def test_s_pii_each_refusal_is_counted_and_few_are_logged_under_a_pseudonym(
    caplog: pytest.LogCaptureFixture,
) -> None:
    guard = AbuseGuard(pseudonyms=Pseudonyms(b"one secret"))

    async def story() -> None:
        for number in range(200):
            guard.report_user("user_reads", "default/eve", 2)
            guard.report_address("address_requests", f"192.0.2.{number}")

    asyncio.run(story())
    assert guard.refusals == {"user_reads": 400, "address_requests": 200}
    eve = Pseudonyms(b"one secret").of("default/eve")
    assert eve != Pseudonyms(b"another secret").of("default/eve")
    assert caplog.messages[:3] == [
        f"LimitReached limit=user_reads user={eve}",
        "LimitReached limit=address_requests address=192.0.2.0",
        "LimitReached limit=address_requests address=192.0.2.1",
    ]
    assert 60 <= len(caplog.messages) < 100
