"""What an app server needs: tokens, reads, commands, triggers, and the check of webhooks.

::

    presence = Backend("https://presence.example", key=KEY)
    token = presence.token("alice", join=[Prefix("team-42:")])
    for user in presence.absent(recipients).away:
        send_push(user)

Each call is written once, as a coroutine in `calls.py`. `blocking.py` runs these over a transport
that never suspends, and so needs neither an event loop nor a thread. `gateways.py` chooses the
gateway and retries. Only `backend_of` may load Ray or a module of the service;
`tests/unit/backend` checks that, and `tests/integration/backend` the rest.
"""

from presence_actors.backend.blocking import Backend, backend_of
from presence_actors.backend.calls import AsyncBackend
from presence_actors.backend.gateways import RequestRefused
from presence_actors.backend.groups import GroupMember, GroupState
from presence_actors.backend.results import (
    Absent,
    Erasure,
    HttpSession,
    OccupiedRooms,
    OnlineCount,
    OnlineUsers,
    Privacy,
    RoomCount,
    RoomState,
    Trigger,
    Triggers,
)
from presence_actors.backend.webhooks import (
    Back,
    Gone,
    OtherNamespace,
    StatusChange,
    WebhookRefused,
)
from presence_actors.core.attention import Attention
from presence_actors.signing.names import Exact, Prefix

__all__ = [
    "Absent",
    "AsyncBackend",
    "Attention",
    "Back",
    "Backend",
    "Erasure",
    "Exact",
    "Gone",
    "GroupMember",
    "GroupState",
    "HttpSession",
    "OccupiedRooms",
    "OnlineCount",
    "OnlineUsers",
    "OtherNamespace",
    "Prefix",
    "Privacy",
    "RequestRefused",
    "RoomCount",
    "RoomState",
    "StatusChange",
    "Trigger",
    "Triggers",
    "WebhookRefused",
    "backend_of",
]
