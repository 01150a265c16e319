"""Whose turn it is: at once as long as nobody waits, and then so many in a turn of the loop."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from presence_actors.edge.driver.fair_queue import FairQueue

Story = Callable[[FairQueue, list[int]], Awaitable[None]]


def play(story: Story) -> None:
    """With two in a turn, while time stands still."""

    async def run() -> None:
        await story(FairQueue(2, clock=lambda: 0.0), [])

    asyncio.run(run())


def come(fair_queue: FairQueue, gone: list[int], *numbers: int) -> None:
    """These come, in this order."""
    for number in numbers:
        fair_queue.add(partial(gone.append, number))


def test_few_go_through_at_once() -> None:
    """In each turn anew: who comes alone never waits."""

    async def story(fair_queue: FairQueue, gone: list[int]) -> None:
        for turn in range(5):
            come(fair_queue, gone, turn)
            assert gone == list(range(turn + 1))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        assert len(fair_queue) == 0

    play(story)


def test_many_go_through_in_order_two_in_a_turn() -> None:
    """Others of the loop come between, and nobody overtakes."""

    async def story(fair_queue: FairQueue, gone: list[int]) -> None:
        come(fair_queue, gone, *range(7))
        seen = [len(gone)]
        while fair_queue:
            await asyncio.sleep(0)
            seen.append(len(gone))
            if len(gone) == 4:
                come(fair_queue, gone, 7)
        assert seen == [2, 4, 6, 8]
        assert gone == list(range(8))

    play(story)


def test_what_comes_of_one_goes_behind_those_who_wait() -> None:
    """Though it comes in their turn, in which there is still room."""

    async def story(fair_queue: FairQueue, gone: list[int]) -> None:
        come(fair_queue, gone, 0, 1)
        fair_queue.add(lambda: come(fair_queue, gone, 4))
        come(fair_queue, gone, 2, 3)
        for _ in range(5):
            await asyncio.sleep(0)
        assert gone == [0, 1, 2, 3, 4]

    play(story)


def test_one_that_fails_does_not_stop_those_behind_it() -> None:
    """Its failure is the loop's to tell."""

    async def story(fair_queue: FairQueue, gone: list[int]) -> None:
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

    play(story)


def test_where_others_need_long_turns_newcomers_get_a_quarter_of_the_time() -> None:
    """One in each would be 250 in a second beside a busy room, whose turns take 4 ms."""

    async def run() -> None:
        time_us, gone = 0, list[int]()

        def pass_by(number: int) -> None:
            nonlocal time_us
            time_us += 300
            gone.append(number)

        fair_queue = FairQueue(1, clock=lambda: time_us / 1e6)
        for number in range(20):
            fair_queue.add(partial(pass_by, number))
        seen = []
        for others_us in (4_000, 4_000, 100, 100, 0):
            time_us += others_us
            before = len(gone)
            await asyncio.sleep(0)
            seen.append(len(gone) - before)
        assert seen == [4, 5, 2, 1, 1]
        assert gone == list(range(14))

    asyncio.run(run())
