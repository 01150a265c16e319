"""Serves what a console needs beside the lists: its token, refusals, webhooks and the zone."""

from collections.abc import Mapping
from itertools import chain

import msgspec
from aiohttp import web
from msgspec.structs import replace

from presence_actors.core.attempts import Latest, LatestQuestion, Refusal, Webhook, newest
from presence_actors.core.commands import CheckAccess
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import RECENT_PER_TENANT_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.http.calls import Call
from presence_actors.edge.http.notable import excused_among, wants_notable
from presence_actors.edge.http.queries import limit_of
from presence_actors.edge.http.responses import answer
from presence_actors.errors import Unavailable
from presence_actors.wire.peer import (
    REFUSALS_SUBJECT,
    WEBHOOKS_SUBJECT,
    decode_latest,
    encode_latest_question,
)
from presence_actors.wire.validation import FrameRefused


class Bearer(msgspec.Struct, frozen=True, kw_only=True):
    """What a gateway makes of a token."""

    namespace: str
    user: str | None
    scopes: list[str]
    expires: WallMs | None
    is_operator: bool
    #: The gateway that answers, and the WebSocket URLs of all in its zone.
    gateway: str
    gateways: list[str]


class LatestRefusals(msgspec.Struct, frozen=True):
    """The latest refusals of a zone's gateways, newest first."""

    refusals: list[Refusal]
    unanswered: list[NodeName]
    since: WallMs | None


class LatestWebhooks(msgspec.Struct, frozen=True):
    """The latest webhooks of a zone's workers, newest first."""

    webhooks: list[Webhook]
    has_receiver: bool
    unanswered: list[NodeName]
    since: WallMs | None


async def bearer(call: Call) -> web.Response:
    """Answer with the caller's identity."""
    await call.check_access(CheckAccess())
    identity = call.identity
    return answer(
        Bearer(
            namespace=identity.namespace,
            user=identity.user or None,
            scopes=[*identity.scopes],
            expires=identity.expires,
            is_operator=call.is_operator,
            gateway=call.api.gateway_name,
            gateways=[*dict.fromkeys(call.api.gateway_urls())],
        )
    )


async def refusals(call: Call) -> web.Response:
    """Answer with the latest refusals."""
    question = _question(call)
    answers = await _ask(call, REFUSALS_SUBJECT, question)
    found = [refusal for one in answers.values() if one for refusal in one.refusals]
    # A flood of forged tokens must not push the tenant's own out of the answer.
    own = newest((refusal for refusal in found if refusal.namespace), question.limit)
    others = newest((refusal for refusal in found if not refusal.namespace), question.limit)
    listed = newest([*own, *others], len(found))
    return answer(LatestRefusals(listed, _unanswered(answers), _since(answers)))


async def webhooks(call: Call) -> web.Response:
    """Answer with the latest webhooks."""
    question = _question(call)
    # Those that turn out to have an excuse must not push the others out of the answer.
    limit = RECENT_PER_TENANT_MAX if question.only_notable else question.limit
    answers = await _ask(call, WEBHOOKS_SUBJECT, replace(question, limit=limit))
    given = [*filter(None, answers.values())]
    found = newest(chain.from_iterable(one.webhooks for one in given), limit)
    excused = await excused_among(call, (one.user for one in found if one.is_unseen))
    found = [replace(one, is_unseen=False) if one.user in excused else one for one in found]
    found = [one for one in found if one.is_notable or not question.only_notable][: question.limit]
    has_receiver = any(one.has_receiver for one in given)
    return answer(LatestWebhooks(found, has_receiver, _unanswered(answers), _since(answers)))


async def zone(call: Call) -> web.Response:
    """Answer an operator with the state of the zone, also while the gateway is not ready."""
    if not call.is_operator:
        await call.run(CheckAccess())  # It refuses a revoked token.
        error = "this is for operators; use the token in the link of presence console"
        raise FrameRefused(ErrorCode.FORBIDDEN, error)
    if call.driver.unready != "starting":  # It then has no revocations yet.
        await call.check_access(CheckAccess())
    if call.api.summarize_zone is None:
        raise Unavailable(what="this gateway belongs to no zone", where="")
    return answer(await call.api.summarize_zone())


def _question(call: Call) -> LatestQuestion:
    limit = min(limit_of(call.request.query.get("limit")), RECENT_PER_TENANT_MAX)
    return LatestQuestion(call.identity.namespace, limit, call.is_operator, wants_notable(call))


async def _ask(call: Call, subject: str, question: LatestQuestion) -> dict[NodeName, Latest | None]:
    await call.run(CheckAccess())  # It refuses a revoked token.
    answers = await call.api.ask_zone(subject, encode_latest_question(question))
    return {name: decode_latest(one) for name, one in answers.items()}


def _since(answers: Mapping[NodeName, Latest | None]) -> WallMs | None:
    return max((one.since for one in answers.values() if one and one.since), default=None)


def _unanswered(answers: Mapping[NodeName, Latest | None]) -> list[NodeName]:
    return sorted(name for name, one in answers.items() if one is None)
