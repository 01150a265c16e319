"""Derives session ids for guests: clients that store none, such as stock Phoenix clients.

A guest describes itself in the same way on every connect. Its session id consists of its *family*
(a digest of that description) and a slot. Several tabs of one user may share a family, and each
takes its own slot. The id is the same at every gateway, so a guest that reconnects anywhere keeps
its entries, and subscribers see no interruption.

Three rules keep this correct without coordination between gateways:

* A guest takes a slot that is free at *this* gateway, with a resume number from the wall clock. It
  prefers a slot with equal metas, then a *vacant* one, whose connection is lost; see
  `GuestArrivals`. If the slot's previous holder is dead or silent, nothing more happens.
* If the slot is in use (two tabs at two gateways), the other gateway's row is superseded. That
  gateway *moves* its guest to a vacant or free slot. No connection closes, and subscribers see
  each device once.
* Two guests that take a slot in the same quarter of a second have equal resume numbers. The gateway
  with the lower name then moves its guest, and the other gateway refutes. Otherwise both could
  refute forever, or both could give up the slot.

Waiting to see whether a slot's holder lives would hide a second tab for seconds. Closing the
superseded connection would make two tabs displace each other forever. The price is that tabs may
swap metas, and that one extra device may show for a grace period.
"""

from collections.abc import Callable, Iterable
from itertools import chain, count, islice
from typing import Final

from crdt import Row, epoch_resume
from presence_actors.core.entries import Device, Meta
from presence_actors.core.gateway.sessions.session import VACANT, Session, State
from presence_actors.core.gateway.topics.views import TopicView
from presence_actors.core.ids import GUEST_PREFIX, NodeId, SessionId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import RESUME_MAX
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.end_requests import end_requests_in, matching_end_request
from presence_actors.core.values import EntryValue, decode_entry

#: The number of slots that are searched for a returning guest's entry in a room. A guest from a
#: higher slot may get a different slot of the same user.
SLOTS_SEARCHED: Final = 16

IsFree = Callable[[SessionId], bool]

#: Resume numbers count quarter seconds since 1 January 2023, so 31 bits last until 2040.
_RESUME_START_MS: Final = 1_672_531_200_000
_RESUME_UNIT_MS: Final = 250


def guest_session(family: str, slot: int) -> SessionId:
    """Return the session id for a slot of a family.

    >>> guest_session("6d0f", 2)
    'guest-6d0f-2'
    """
    return SessionId(f"{GUEST_PREFIX}{family}-{slot}")


def slots(family: str) -> Iterable[SessionId]:
    """Return the endless sequence of a family's session ids, lowest slot first."""
    return (guest_session(family, slot) for slot in count())


def guest_resume(wall: WallMs, *, previous: int | None) -> int:
    """Return a resume number from the wall clock that is greater than `previous`.

    >>> guest_resume(WallMs(1_672_531_201_000), previous=None)
    4
    >>> guest_resume(WallMs(1_672_531_201_000), previous=4)
    5
    """
    counted = max(0, (wall - _RESUME_START_MS) // _RESUME_UNIT_MS)
    return min(max(counted, 0 if previous is None else previous + 1), RESUME_MAX)


def adoptable(
    sessions: Iterable[Session], *, family: str, device: Device, topic: Topic, meta: Meta
) -> Session | None:
    """Return the session in its grace period that a returning guest should take over, if any.

    The best match has the same family, ideally with an equal meta in the room. Failing that, any
    guest with the same kind of device and an equal meta matches: both look the same to subscribers.
    """
    best: Session | None = None
    best_rank = 0
    for session in sessions:
        if (
            session.family is None
            or session.connection is not None
            or session.state is State.REPLACED
        ):
            continue
        entry = session.entries.get(topic)
        alike = entry is not None and entry.meta == meta and session.device == device
        rank = 2 * (session.family == family) + alike
        if rank > best_rank:
            best, best_rank = session, rank
    return best


def free_slot(
    view: TopicView | None, *, user: UserId, family: str, meta: Meta, is_free: IsFree
) -> SessionId:
    """Return a free slot with an entry in the room, ideally with an equal meta, else the lowest."""
    found: SessionId | None = None
    for name in islice(slots(family), SLOTS_SEARCHED):
        row = row_in(view, user, name)
        if row is None or not row.live or not is_free(name):
            continue
        if decode_entry(row.value).meta == meta:
            return name
        found = found or name
    return found or next(filter(is_free, slots(family)))


def row_in(view: TopicView | None, user: UserId, name: SessionId) -> Row | None:
    """Return a session's row in the local view of a topic, if any."""
    return None if view is None else view.rows[PRESENCE].get((view.topic, user, name))


def is_vacant(row: Row | None) -> bool:
    """Return whether a row of a user's topic is that of a guest that has lost its connection."""
    return row is not None and row.live and decode_entry(row.value).meta == VACANT


def has_siblings(view: TopicView | None, session: Session) -> bool:
    """Return whether the view of a user's topic shows another slot of a guest's family."""
    prefix = f"{GUEST_PREFIX}{session.family}-"
    rows = () if view is None else view.rows[PRESENCE].values()
    return any(
        row.live and row.key[2].startswith(prefix) and row.key[2] != session.session for row in rows
    )


def left_in(view: TopicView | None, session: Session, node: NodeId) -> EntryValue | None:
    """Return the live entry that the session left behind at another gateway, if any."""
    row = row_in(view, session.user, session.session)
    if row is None or not row.live or row.holder == node:
        return None
    return decode_entry(row.value) if epoch_resume(row.epoch) <= session.resume else None


def since_in(view: TopicView | None, session: Session) -> WallMs | None:
    """Return when the session joined a topic, if the view has a live entry for it."""
    row = row_in(view, session.user, session.session)
    if row is None or not row.live or epoch_resume(row.epoch) > session.resume:
        return None
    return decode_entry(row.value).since


def slot_to_move_to(
    session: Session,
    rooms: Iterable[Topic],
    view: TopicView | None,
    *,
    is_free: Callable[[SessionId], bool],
) -> SessionId:
    """Return a new slot for a displaced guest.

    A vacant slot goes first: it is probably that of the tab that has displaced this one.
    Skips the slots of kicked tabs. Otherwise the kick would apply to this guest.

    Args:
        session: The guest's session.
        rooms: The rooms that the guest is in.
        view: The view of the user's topic.
        is_free: Returns whether a slot is unused at this gateway.
    """
    rows = [] if view is None else view.rows[PRESENCE].values()
    kicks = [kick for kick in end_requests_in(rows) if kick.ref is not None]
    topics = [session.topic, *rooms]
    family = session.family or ""
    searched = islice(slots(family), SLOTS_SEARCHED)
    vacant = [name for name in searched if is_vacant(row_in(view, session.user, name))]
    return next(
        name
        for name in chain(vacant, slots(family))
        if is_free(name)
        and ((row := row_in(view, session.user, name)) is None or not row.live or name in vacant)
        and matching_end_request(kicks, topics, session.user, name, since=session.since) is None
    )
