"""The contract of every machine, and the two types that it gives to all of them.

A machine has four public methods::

    handle(event, now) -> list of effects      the only input and the only output
    deadline() -> Instant | None               when to send it DeadlineReached
    check()                                    raises InvariantBroken if its state is inconsistent
    inspect()                                  a read-only view for operators and metrics

A change must keep ten rules:

1. State changes only within `handle`.
2. Run to completion: no await, no re-entrance, no lock.
3. Time arrives with the event, as `Now`.
4. All randomness comes from the generator passed to the constructor.
5. No order depends on hashing. Sort where the order matters.
6. Everything has a limit, in `limits`.
7. Effects are data, in order: equal inputs give equal lists.
8. An expected failure is an event, not an exception.
9. A broken invariant raises `InvariantBroken`, and the actor restarts as a new incarnation.
10. No logging: the host records every event, and that record serves as the log.

The import contracts in `pyproject.toml` forbid I/O, clocks and logging, and `tests/test_tidy.py`
checks rule 5. `tests/unit/core` and `tests/simulation` test the behaviour.
"""

from typing import Protocol

import msgspec


class DeadlineReached(msgspec.Struct, frozen=True, tag=True):
    """The instant returned by `deadline()` was reached."""


class Rng(Protocol):
    """A source of randomness, such as `random.Random`. A seed makes a run repeatable."""

    def random(self) -> float:
        """Return a float in [0, 1)."""
        ...

    def getrandbits(self, k: int, /) -> int:
        """Return an integer of `k` random bits."""
        ...
