"""Derives the one subscription to a room from the application's `Room`s, and feeds them.

A topic has up to two: one for its members, and one for its count. Ending one must not disturb the
other.
"""

from collections.abc import Iterator

from presence_actors.client.events import Count, Join, Leave, RoomEvent, Snapshot
from presence_actors.client.room import Room
from presence_actors.core.session import SessionMachine
from presence_actors.core.vocabulary import ClientMessage, KeyRange, Sub, Unlisten, Unset, Unsub


class RoomUses:
    """The open `Room`s of a client, and those whose calls have yet to return."""

    def __init__(self, machine: SessionMachine) -> None:
        self._machine = machine
        self._rooms: dict[str, list[Room]] = {}

    def __iter__(self) -> Iterator[Room]:
        return (room for rooms in self._rooms.values() for room in rooms)

    def of(self, topic: str) -> list[Room]:
        """Return the rooms of a topic."""
        return list(self._rooms.get(topic, ()))

    def loaded(self, topic: str, *, counts: bool) -> Room | None:
        """Return the room of this kind that a call has returned."""
        return next((one for one in self.of(topic) if one.is_open and one.counts == counts), None)

    def add(self, room: Room) -> None:
        """Count a room from now on."""
        self._rooms.setdefault(room.topic, []).append(room)

    def remove(self, room: Room) -> list[ClientMessage]:
        """End a room, and return the requests that drop what only it has needed."""
        topic, rooms = room.topic, self.of(room.topic)
        room.is_open = False
        if room not in rooms:
            return []
        self._rooms[topic] = others = [one for one in rooms if one is not room]
        if not others:
            del self._rooms[topic]
        messages: list[ClientMessage] = []
        if room.listens and not any(one.listens for one in others):
            messages.append(Unlisten(topic=topic))
        if self._machine.subscription(topic) and not self.is_current(topic):
            messages += self.subs([topic]) or [Unsub(topics=[topic])]
        is_last_join = room.joins and not any(one.joins for one in others)
        if is_last_join and self._machine.meta(topic) is not None:
            messages.append(Unset(topic=topic))
        return messages

    def is_current(self, topic: str) -> bool:
        """Return whether the subscription is what the rooms of a topic need."""
        return self.subs([topic]) == [self._machine.subscription(topic)]

    def subs(self, topics: list[str]) -> list[Sub]:
        """Return the requests for all that the rooms of these topics need."""
        by_options: dict[tuple[bool, KeyRange | None], list[str]] = {}
        for topic in filter(self._rooms.__contains__, dict.fromkeys(topics)):
            listing = [room for room in self._rooms[topic] if not room.counts]
            keys = listing[-1].keys if listing else None
            # The entries of a whole room give its count.
            counts = len(listing) < len(self._rooms[topic]) and not (listing and keys is None)
            by_options.setdefault((counts, keys), []).append(topic)
        return [
            Sub(topics=part, counts=counts, keys=keys)
            for (counts, keys), part in by_options.items()
        ]

    def has_state(self, room: Room) -> bool:
        """Return whether the gateway has sent what a room shows."""
        is_synced = self._machine.is_synced(room.topic)
        sub = self._machine.subscription(room.topic)
        if not room.counts or sub is None:
            return is_synced
        return (is_synced or sub.counts) and self._machine.count(room.topic) is not None

    def route(self, event: RoomEvent) -> None:
        """Pass an event to the rooms of its topic. A room of the count gets each new count."""
        rooms = self._rooms.get(event.topic, ())
        for room in rooms:
            if not (isinstance(event, Count) and any(one.counts for one in rooms)):
                room.stream.put(event)
            is_sized = room.counts and isinstance(event, Count | Join | Leave | Snapshot)
            if is_sized and room.count != room.told:
                room.told = room.count
                room.stream.put(room.told)
