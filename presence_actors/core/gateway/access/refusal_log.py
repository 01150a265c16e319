"""Keeps what a gateway has refused lately, for consoles and explanations."""

from typing import Final

from presence_actors.core.attempts import LatestQuestion, Refusal, newest
from presence_actors.core.events import RefusalSent
from presence_actors.core.gateway.context import Context
from presence_actors.core.ids import name_of
from presence_actors.core.shared.recent import Recent, without_tokens
from presence_actors.core.shared.rules import Markers

#: In place of the namespace of callers without a valid token. Their codes stand for their users.
_UNVERIFIED: Final = ""
#: Refusals for load differ only in their numbers, and count as repeats.
_OF_LOAD: Final = ("rate_limited", "unavailable")


class RefusalLog:
    """The latest refusals of one gateway. A repeat only updates its count and its time."""

    def __init__(self, context: Context, markers: Markers) -> None:
        self._context = context
        self.recent: Recent[Refusal] = Recent(markers)

    def note(self, sent: RefusalSent) -> None:
        """Record a refusal. One with a token from before its user was forgotten is left out."""
        bearer, wall = sent.bearer, self._context.now.wall
        namespace, user = (bearer.namespace, bearer.user) if bearer else (_UNVERIFIED, sent.code)
        message, target = without_tokens(sent.message), without_tokens(sent.target) or None
        request, origin = without_tokens(sent.request) or None, without_tokens(sent.origin) or None
        key = (
            sent.code,
            "" if sent.code in _OF_LOAD else message,
            request,
            origin,
            sent.is_of_console,
        )
        earlier = self.recent.get(namespace, user, key)
        refusal = Refusal(
            at=wall,
            first_at=wall if earlier is None else earlier.first_at,
            count=1 if earlier is None else earlier.count + 1,
            gateway=name_of(self._context.node),
            namespace=bearer.namespace if bearer else None,
            user=bearer.user or None if bearer else None,
            code=sent.code,
            message=message,
            action=sent.action or None,
            target=target,
            request=request,
            origin=origin,
            is_of_console=sent.is_of_console,
        )
        # Other users appear only in `user:NAME`, below `/users/`, and in a backend's calls.
        may_name_others = bool(bearer and bearer.scopes) or "user" in f"{message}{request}"
        since = bearer.issued or wall if bearer else wall
        self.recent.add(namespace, user, key, refusal, since=since, may_name_others=may_name_others)

    def latest(self, question: LatestQuestion) -> list[Refusal]:
        """Return the newest refusals. Each of the two kinds has the whole limit."""
        namespaces = [question.namespace, *([_UNVERIFIED] if question.is_operator else ())]
        found: list[Refusal] = []
        for refusals in map(self.recent.of_tenant, namespaces):
            wanted = (one for one in refusals if not (question.only_notable and one.is_of_console))
            found += newest(wanted, question.limit)
        return found
