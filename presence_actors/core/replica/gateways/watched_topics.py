"""Records which gateways watch each topic of a replica.

In a large cluster most gateways follow most users. So a topic is stored once, with one bit for each
attachment.
"""

from presence_actors.core.limits import TOPICS_PER_SEGMENT_MAX


class WatchedTopics:
    """The topics with a watcher. A watcher is a power of two."""

    def __init__(self) -> None:
        #: {topic: the sum of its watchers}. It may still have released ones.
        self.watchers: dict[str, int] = {}
        self._in_use = 0
        #: The released watchers that are being cleared from `_unvisited`, and those that wait.
        self._clearing = self._released = 0
        self._unvisited: list[str] = []

    def new_watcher(self) -> int:
        """Return the lowest watcher that no topic has."""
        watcher = ~self._in_use & (self._in_use + 1)
        self._in_use |= watcher
        return watcher

    def release(self, watcher: int) -> None:
        """Have `tidy` take a watcher off all topics."""
        self._released |= watcher

    def add(self, watcher: int, topic: str) -> bool:
        """Let a watcher watch a topic, and return whether it did not yet."""
        before = self.watchers.get(topic, 0)
        self.watchers[topic] = before | watcher
        return not before & watcher

    def discard(self, watchers: int, topic: str) -> bool:
        """Take these watchers off a topic, and return whether it had one."""
        before = self.watchers.get(topic, 0)
        if others := before & ~watchers:
            self.watchers[topic] = others
        elif before:
            del self.watchers[topic]
        return bool(before & watchers)

    def tidy(self) -> None:
        """Take the released watchers off the next few topics."""
        if not self._clearing:
            if not self._released:
                return
            self._clearing, self._released = self._released, 0
            self._unvisited = [*self.watchers]
        for _ in range(min(len(self._unvisited), TOPICS_PER_SEGMENT_MAX)):
            self.discard(self._clearing, self._unvisited.pop())
        if not self._unvisited:
            self._in_use, self._clearing = self._in_use & ~self._clearing, 0
