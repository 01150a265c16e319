"""Decides which users a gateway goes on following when nobody watches them.

With many gateways, each has only a few watchers of a user, and so would load and drop her all the
time. Following her changes is far cheaper. So a gateway keeps as many unwatched users as it has
watched ones, for up to `horizon_ms`. The others go after `interest_linger_ms`, the oldest first.
"""

from presence_actors.core.gateway.context import Context
from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant


class KeptUsers:
    """The users that a gateway follows and does not need."""

    def __init__(self, context: Context) -> None:
        self._context = context
        #: {user: when she was last needed}, the oldest first.
        self.since: dict[Topic, Instant] = {}

    def add(self, topic: Topic) -> None:
        """Keep a user, from now on."""
        self.since.pop(topic, None)
        self.since[topic] = self._context.now.instant

    def surplus(self, users: int, *, at_most: int) -> list[Topic]:
        """Return the next ones to drop. `users` is the number of all that the gateway follows."""
        now, knobs = self._context.now.instant, self._context.knobs
        # Each beat looks, so this is a little early rather than late.
        early_ms = min(knobs.gateway_beat_ms, knobs.interest_linger_ms // 2)
        excess, found = 2 * len(self.since) - users, list[Topic]()
        for topic, since in self.since.items():
            kept_ms = knobs.interest_linger_ms if len(found) < excess else knobs.horizon_ms
            if len(found) == at_most or now - since < kept_ms - early_ms:
                break
            found.append(topic)
        return found
