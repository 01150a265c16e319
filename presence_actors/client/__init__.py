"""The asyncio client of a presence cluster.

::

    async with connect("ws://127.0.0.1:4000", "dev:alice") as client:
        room = await client.join("lobby", meta={"mood": "curious"})
        print(room.who())
        async for event in room:
            print(event)

The client reconnects automatically, to any gateway that responds, and reports only net changes.

Start reading at `client.py`; `blocking.py` wraps it for programs without an event loop. Protocol
decisions belong in `core.session`, and importing this package must not load `crdt`, numpy or Ray.
The tests are in `tests/integration/client`.
"""

from presence_actors.client.client import PresenceClient, connect
from presence_actors.client.events import (
    Connected,
    Count,
    Ended,
    Event,
    EventStream,
    GroupCounts,
    GroupEvent,
    Interrupted,
    Join,
    Lagging,
    Leave,
    Members,
    Message,
    Refused,
    RoomEvent,
    Snapshot,
    Status,
    Typing,
    Update,
    View,
)
from presence_actors.client.group import Group
from presence_actors.client.room import Room, Watch

__all__ = [
    "Connected",
    "Count",
    "Ended",
    "Event",
    "EventStream",
    "Group",
    "GroupCounts",
    "GroupEvent",
    "Interrupted",
    "Join",
    "Lagging",
    "Leave",
    "Members",
    "Message",
    "PresenceClient",
    "Refused",
    "Room",
    "RoomEvent",
    "Snapshot",
    "Status",
    "Typing",
    "Update",
    "View",
    "Watch",
    "connect",
]
