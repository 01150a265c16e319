"""A queue in which groups take turns, so that one with many items cannot delay the others."""

from collections import OrderedDict


class RoundRobin[Item]:
    """Has each item once. Those of one group keep their order.

    >>> queue = RoundRobin()
    >>> for item in ("a1", "a2", "a3", "b1", "a1"):
    ...     queue.add(item[0], item)
    >>> queue.discard("a", "a2")
    >>> queue.take(), queue.take(), queue.take(), len(queue)
    ('a1', 'b1', 'a3', 0)
    """

    def __init__(self) -> None:
        #: No group is empty.
        self._groups: OrderedDict[str, OrderedDict[Item, None]] = OrderedDict()

    def __len__(self) -> int:
        """Return the number of groups that wait."""
        return len(self._groups)

    def add(self, group: str, item: Item) -> None:
        """Queue an item, unless it waits already."""
        self._groups.setdefault(group, OrderedDict())[item] = None

    def discard(self, group: str, item: Item) -> None:
        """Remove an item, if it waits."""
        if (items := self._groups.get(group)) is not None:
            items.pop(item, None)
            if not items:
                del self._groups[group]

    def take(self) -> Item:
        """Remove and return the oldest item of the next group."""
        group, items = self._groups.popitem(last=False)
        item, _ = items.popitem(last=False)
        if items:
            self._groups[group] = items
        return item
