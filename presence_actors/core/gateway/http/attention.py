"""Reads from a gateway's view of a user whether she is using a device (`core.attention`)."""

from functools import partial

from presence_actors.core.attention import Attention
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.views import UserView
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.user_status import fold_attention
from presence_actors.core.vocabulary import StatusFrame


def attention_of(
    gateway: GatewayState, view: UserView, status: StatusFrame, *, reveals: bool = False
) -> Attention:
    """Return the attention of a user, given the status that the caller sees of her."""
    reporter, health = gateway.subscriptions.reporter, gateway.subscriptions.upstream(view).health
    return fold_attention(
        status,
        view.rows[PRESENCE].values(),
        view.status_records,
        doubt=partial(reporter.unreachable_since, view),
        # Whatever casts doubt on an `offline` may also hide a second device of an idle user.
        is_whole=health.knows_absence and health.mark is None and reporter.mark is None,
        reveals=reveals,
    )
