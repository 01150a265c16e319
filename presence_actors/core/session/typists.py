"""Typing, a convention on top of messages: when to announce it, and who is typing in a room."""

from typing import Final

from presence_actors.core.ids import UserId
from presence_actors.core.instants import Instant
from presence_actors.core.session.interface import Presence, TypingHappened
from presence_actors.core.vocabulary import TYPING, Speak

#: A typist is announced this often, and shown for this long. The difference allows for delays.
_REPEAT_MS: Final = 3_000
_SHOWN_MS: Final = 5_000
#: The typists of one room. Further ones are ignored.
TYPISTS_MAX: Final = 100


def typing_message(topic: str, *, is_typing: bool) -> Speak:
    """Return the message for a keystroke, or for the end of typing."""
    return Speak(topic=topic, event=TYPING, payload={TYPING: is_typing})


class Keystrokes:
    """Decides which of the own user's keystrokes and stops are worth a message."""

    def __init__(self) -> None:
        #: When typing was announced in each room in which others may still show it.
        self._announced: dict[str, Instant] = {}

    def take(self, topic: str, now: Instant, *, is_typing: bool) -> bool:
        """Record a keystroke or a stop, and return whether to send it."""
        self._announced = {room: at for room, at in self._announced.items() if now < at + _SHOWN_MS}
        if not is_typing:
            return self._announced.pop(topic, None) is not None
        if topic in self._announced and now < self._announced[topic] + _REPEAT_MS:
            return False
        self._announced[topic] = now
        return True


class Typists:
    """Tracks the users that are typing in each room. Each change returns its event."""

    def __init__(self) -> None:
        self._rooms: dict[str, list[UserId]] = {}
        #: When each typist is forgotten, earliest first.
        self._expiries: dict[tuple[str, UserId], Instant] = {}

    def of(self, topic: str) -> list[UserId]:
        """Return the typists of a room, in the order in which they began."""
        return list(self._rooms.get(topic, ()))

    def renew(self, topic: str, user: UserId, now: Instant) -> list[Presence]:
        """Show a user as typing from now on."""
        is_new = self._expiries.pop((topic, user), None) is None
        if is_new and len(self._rooms.get(topic, ())) >= TYPISTS_MAX:
            return []
        self._expiries[topic, user] = Instant(now + _SHOWN_MS)
        if not is_new:
            return []
        self._rooms.setdefault(topic, []).append(user)
        return [TypingHappened(topic, self.of(topic))]

    def forget(self, topic: str, *users: UserId) -> list[Presence]:
        """Stop showing these users as typing."""
        gone = [user for user in users if self._expiries.pop((topic, user), None) is not None]
        if not gone:
            return []
        if rest := [user for user in self._rooms.pop(topic) if user not in gone]:
            self._rooms[topic] = rest
        return [TypingHappened(topic, self.of(topic))]

    def deadline(self) -> Instant | None:
        """Return when the next typist is forgotten."""
        return next(iter(self._expiries.values()), None)

    def take_expired(self, now: Instant) -> list[Presence]:
        """Forget the typists that have not been announced again."""
        events: list[Presence] = []
        while (due := self.deadline()) is not None and due <= now:
            events += self.forget(*next(iter(self._expiries)))
        return events
