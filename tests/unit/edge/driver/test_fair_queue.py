"""The fair queue runs callbacks at once while empty, and otherwise a few per iteration."""

import asyncio
from functools import partial

import pytest

from presence_actors.edge.driver.arrivals import FairQueue


@pytest.fixture
def fair_queue() -> FairQueue:
    """Return a queue with two callbacks per iteration and a frozen clock."""
    return FairQueue(2, clock=lambda: 0.0)


def come(fair_queue: FairQueue, gone: list[int], *numbers: int) -> None:
    """Add one callback for each number, in order."""
    for number in numbers:
        fair_queue.add(partial(gone.append, number))


async def test_a_single_callback_runs_at_once(fair_queue) -> None:
    """The budget is renewed in each iteration."""
    gone: list[int] = []
    for turn in range(5):
        come(fair_queue, gone, turn)
        assert gone == list(range(turn + 1))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    assert len(fair_queue) == 0


async def test_queued_callbacks_run_in_order_two_per_iteration(fair_queue) -> None:
    """Other work runs in between, and later callbacks cannot overtake."""
    gone: list[int] = []
    come(fair_queue, gone, *range(7))
    seen = [len(gone)]
    while fair_queue:
        await asyncio.sleep(0)
        seen.append(len(gone))
        if len(gone) == 4:
            come(fair_queue, gone, 7)
    assert seen == [2, 4, 6, 8]
    assert gone == list(range(8))


async def test_a_callback_added_by_a_callback_goes_to_the_back(fair_queue) -> None:
    """This holds even if the iteration has budget left."""
    gone: list[int] = []
    come(fair_queue, gone, 0, 1)
    fair_queue.add(lambda: come(fair_queue, gone, 4))
    come(fair_queue, gone, 2, 3)
    for _ in range(5):
        await asyncio.sleep(0)
    assert gone == [0, 1, 2, 3, 4]


async def test_a_failing_callback_does_not_stop_the_queue(fair_queue) -> None:
    """The event loop reports the exception."""
    gone: list[int] = []
    told: list[object] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _loop, context: told.append(context["exception"])
    )
    failure = ValueError("broken")

    def fail() -> None:
        raise failure

    come(fair_queue, gone, 0, 1)
    fair_queue.add(fail)
    come(fair_queue, gone, 2, 3, 4)
    for _ in range(5):
        await asyncio.sleep(0)
    assert (gone, told, len(fair_queue)) == ([0, 1, 2, 3, 4], [failure], 0)


async def test_the_queue_gets_half_of_long_iterations() -> None:
    """One callback per iteration would be only 250 per second if a busy room takes 4 ms in each."""
    time_us, gone = 0, list[int]()

    def pass_by(number: int) -> None:
        nonlocal time_us
        time_us += 300
        gone.append(number)

    fair_queue = FairQueue(1, clock=lambda: time_us / 1e6)
    for number in range(200):
        fair_queue.add(partial(pass_by, number))
    seen = []
    for others_us in (4_000, 4_000, 100, 100, 900_000):
        time_us += others_us
        before = len(gone)
        await asyncio.sleep(0)
        seen.append(len(gone) - before)
    assert seen == [8, 11, 6, 4, 100]
    assert gone == list(range(130))


async def test_handshakes_wait_for_the_frames_of_earlier_handshakes(fair_queue) -> None:
    gone: list[int] = []
    for number in range(3):
        fair_queue.add_handshake(partial(gone.append, number), gone.clear)
    come(fair_queue, gone, 3)
    await asyncio.sleep(0)
    assert gone == [0, 1, 3, 2]


async def test_held_handshakes_let_other_work_pass_and_then_the_newest_goes_first() -> None:
    now, is_held, log, done = 0.0, True, [], asyncio.Event()
    queue = FairQueue(1, clock=lambda: now)
    queue.holds_handshakes = lambda _tenant: is_held
    for at in (0.0, 1.0, 3.5):
        now = at
        queue.add_handshake(partial(log.append, at), partial(log.append, "expired"))
    queue.add(done.set)
    await done.wait()
    assert log == ["expired"]
    is_held = False
    while len(queue):
        done.clear()
        asyncio.get_running_loop().call_soon(done.set)
        await done.wait()
    assert log == ["expired", 3.5, 1.0]


async def test_a_crowd_of_handshakes_is_refused_while_its_clients_still_listen() -> None:
    now, expired = 0.0, list[int]()
    queue = FairQueue(1, clock=lambda: now)
    queue.holds_handshakes = lambda _tenant: True
    for number in range(500):
        queue.add_handshake(expired.clear, partial(expired.append, number))
    for now, count in ((0.9, 0), (1.0, 300), (2.9, 300), (3.0, 500)):  # noqa: B007  # the clock
        done = asyncio.Event()
        queue.add(done.set)
        await done.wait()
        assert expired == list(range(count))
