"""The CRDT alone: two maps with independent writes converge after they exchange deltas.

You will see the rows of each side, how their version vectors compare, and that both end up equal,
regardless of the order of the deltas and of duplicates.

    python examples/crdt_only.py
"""

from crdt import Delta, HybridClock, LWWMap, Origin, VersionVector, pack_epoch

NOON = 1_700_000_000_000


class Side:
    """One writer: a map, a clock and a unique name."""

    def __init__(self, name: str, *, ahead_ms: int) -> None:
        self.origin = Origin(name)
        self.wall_ms = NOON + ahead_ms
        self.clock = HybridClock(drift_ms_max=2_000)
        self.map = LWWMap(drift_ms_max=2_000)

    def write(self, user: str, value: bytes, *, status: int = 1, resume: int = 0) -> None:
        """Create a delta and apply it like a remote one. A map changes only through deltas."""
        delta = self.map.put(
            keys=[("room:lobby", user, "laptop")],
            epochs=[pack_epoch(resume, 0)],
            statuses=[status],
            holders=[""],
            values=[value],
            origin=self.origin,
            stamps=[self.clock.tick(self.wall_ms)],
        )
        self.map.apply(delta, wall_ms=self.wall_ms)

    def news_for(self, seen: VersionVector) -> bytes:
        """Return the encoded delta that a peer with the version vector `seen` is missing."""
        # No `limit`: the peer takes over the whole vector, so it would never ask for rows left out.
        rows, _, _ = self.map.missing(seen)
        return Delta(seen, self.map.vector, rows, self.clock.last).encode()

    def receive(self, news: bytes) -> int:
        """Merge a peer's encoded delta, and return the number of rows that it has changed."""
        delta = Delta.decode(news)
        # Otherwise the next write here would lose to an earlier one from a clock that is ahead.
        self.clock.observe(delta.clock, self.wall_ms)
        return len(self.map.apply(delta, wall_ms=self.wall_ms))

    def __str__(self) -> str:
        return ", ".join(f"{row.key[1]}={row.value.decode()}" for row in self.map.live_rows())


left, right = Side("left", ahead_ms=0), Side("right", ahead_ms=900)
left.write("alice", b"reading", resume=1)  # The higher resume wins over right's later clock.
right.write("alice", b"writing", resume=0)
left.write("bob", b"here")
right.write("carol", b"here too")
print(f"apart:    left has {left}; right has {right}")
print(f"vectors:  {left.map.vector.compare(right.map.vector).name.lower()}")
for_left, for_right = right.news_for(left.map.vector), left.news_for(right.map.vector)
for news in (for_left, for_left):
    print(f"to left:  {left.receive(news)} rows changed")
right.receive(for_right)
print(f"together: left has {left}")
print(f"equal:    {left.map.digest() == right.map.digest()}")
