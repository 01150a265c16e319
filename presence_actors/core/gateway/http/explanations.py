"""Reads a gateway's part of the explanation of a user's status (`core.explanation`)."""

from collections.abc import Collection
from typing import Final

from crdt import Row
from presence_actors.core.commands import Explain
from presence_actors.core.epochs import shown_time
from presence_actors.core.explanation import (
    EntryState,
    ExplainedActivity,
    ExplainedIntent,
    HeldSession,
    Restrictions,
    SeatReport,
    Standing,
    StatusRule,
    StoredEntry,
)
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.sessions.session import Session, State
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.views import NO_BLOCKS, UserView
from presence_actors.core.ids import Namespace, NodeId, Topic, UserId, name_of, user_topic
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.shared.rules import HIDDEN_FROM, LAST_SEEN_PRIVATE, activities_in, is_on
from presence_actors.core.shared.user_status import device_activities
from presence_actors.core.values import INTENT_KEY, decode_entry, decode_intent, entry_status
from presence_actors.core.vocabulary import Identity, StatusFrame, UserStatus

_STATES: Final = {
    State.CONNECTED: EntryState.CONNECTED,
    State.POSTING: EntryState.HTTP,
    State.GRACE: EntryState.GRACE,
}


class Explanations:
    """Describes a user as this gateway shows and holds the user."""

    def __init__(self, gateway: GatewayState, connections: Connections) -> None:
        self._gateway = gateway
        self._connections = connections

    def standing(self, namespace: Namespace, command: Explain) -> Standing:
        """Return the status that a subscriber gets, and why. Both users' topics are pinned."""
        gateway = self._gateway
        user, watcher = command.user, command.watcher
        view = gateway.subscriptions.want_user(user_topic(namespace, user))
        watchers = self._connections.watchers
        blocks = watchers.blocks_of(Identity(namespace, watcher)) if watcher else NO_BLOCKS
        decisions: list[tuple[StatusRule, Collection[Row]]] = []
        if blocks is None:
            # A watcher is shown no user until the blocks have loaded.
            shown = StatusFrame(user=user, status=UserStatus.UNKNOWN)
            decisions.append((StatusRule.NOT_SYNCED, ()))
        else:
            shown = gateway.subscriptions.reporter.status(
                view, blocks, on_rule=lambda rule, rows: decisions.append((rule, rows))
            )
        ((rule, deciding),) = decisions
        live = [row for row in view.rows[PRESENCE].values() if row.live]
        now = gateway.now
        return Standing(
            namespace=namespace,
            watcher=watcher,
            gateway=name_of(gateway.node),
            at=now.wall,
            shown=gateway.subscriptions.reporter.marked(shown),
            rule=rule,
            entries=[self._stored(view, row, decides=row in deciding) for row in live],
            intent=_intent(view.rows[DURABLE].get((view.topic, user, INTENT_KEY)), now.wall),
            restrictions=self._restrictions(namespace, user, view),
            silent=gateway.upstreams.health.silent_for(gateway.upstreams.of(view.topic)),
            awaits_clients_until=gateway.upstreams.health.awaits_clients_until(
                gateway.upstreams.of(view.topic)
            ),
            activities=[
                ExplainedActivity(
                    one.name,
                    one.data,
                    one.until,
                    one.offline,
                    is_shown=shown.activities.get(one.name) == one.data,
                )
                for one in activities_in(view.rows[DURABLE].values(), now.wall)
            ],
        )

    def report(self, topic: Topic, now: Now) -> SeatReport:
        """Return the sessions, transitions and refusals of the user with this topic."""
        ring = self._gateway.registry.history.ring
        namespace, _, user = topic.partition("/user:")
        return SeatReport(
            node=self._gateway.node,
            since=ring.since,
            is_full=ring.is_full,
            transitions=ring.latest(topic),
            sessions=[self._held(one, now) for one in self._gateway.sessions.of_user(topic)],
            refusals=self._gateway.refusal_log.recent.of_user(namespace, user),
        )

    def _stored(self, view: UserView, row: Row, *, decides: bool) -> StoredEntry:
        value = decode_entry(row.value)
        return StoredEntry(
            session=row.key[2],
            holder=NodeId(row.holder),
            device=value.device,
            status=entry_status(row.status).word,
            since=value.since,
            unreachable_since=self._gateway.subscriptions.reporter.unreachable_since(view, row),
            decides=decides,
            activities=device_activities(value.meta),
        )

    def _restrictions(self, namespace: str, user: UserId, view: UserView) -> Restrictions:
        kinds = [key[2] for key, row in view.rows[DURABLE].items() if is_on(row)]
        return Restrictions(
            hidden_from=sum(kind.startswith(HIDDEN_FROM) for kind in kinds),
            shares_last_seen=LAST_SEEN_PRIVATE not in kinds,
            revoked_up_to=self._gateway.revocations.revoked_up_to(namespace, user),
            forgotten_at=self._gateway.subscriptions.markers.forgotten_at(view.topic, user),
        )

    def _held(self, session: Session, now: Now) -> HeldSession:
        wall_ahead_ms = now.wall - now.instant
        ends = self._gateway.sessions.ends_at(session)
        last_frame = WallMs(self._connections.last_frame_at(session) + wall_ahead_ms)
        profile = (session.signed.identity.profile if session.signed else None) or {}
        entries = {room.partition("/")[2]: session.entries[room] for room in session.rooms()}
        rooms = {room: entry.profile for room, entry in entries.items()}
        return HeldSession(
            session=session.session,
            device=session.device,
            status=session.effective_status.word,
            since=session.since,
            state=_STATES.get(session.state, EntryState.ENDING),
            last_heard=session.posted or last_frame,
            ends=None if ends is None else WallMs(ends + wall_ahead_ms),
            is_idle=session.effective_status != session.status,
            rooms=sorted(rooms),
            profile=profile,
            room_profiles={room: its for room, its in rooms.items() if its and its != profile},
            visible_in=sorted(room for room, entry in entries.items() if entry.stays_visible),
        )


def _intent(record: Row | None, wall: WallMs) -> ExplainedIntent | None:
    if record is None:
        return None
    value = decode_intent(record.value)
    until = value.status_until or value.until
    return ExplainedIntent(
        status=value.status,
        text=value.text,
        emoji=value.emoji,
        made=shown_time(record),
        until=until,
        is_expired=until is not None and until <= wall,
    )
