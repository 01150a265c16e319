"""Judges everything that a gateway sends to a watcher, at the moment of sending."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from crdt import Key
from presence_actors.core import rules
from presence_actors.core.grants import Action
from presence_actors.core.ids import NodeName
from presence_actors.core.values import INTENT_KEY
from presence_actors.core.vocabulary import Count, Entry, Leave, StatusFrame, UserStatus
from presence_actors.sim.checks.checkers import Violation
from presence_actors.sim.permissions.credentials import NAMESPACE, USERS, Credential
from presence_actors.sim.permissions.stored_rules import PROMISED_MS, Restriction, StoredRules
from presence_actors.sim.world import World

__all__ = ["Access", "Oracle", "block_key", "intent_key", "privacy_key"]

#: The invariants: see docs/internals/simulator.md.
_NEVER_ALLOWED: Final = "P1"
_NO_LONGER_ALLOWED: Final = "P2"
_HIDDEN: Final = "P3"
_LAST_SEEN: Final = "P4"
#: A gateway needs no replica to notice an expiry, so it gets less time than for a rule.
_EXPIRY_MS: Final = 500


def block_key(hidden: str, watcher: str) -> Key:
    """Return the key of the rule that hides a user from a watcher."""
    return rules.rule_key(NAMESPACE, watcher, rules.HIDES + hidden)


def intent_key(user: str) -> Key:
    """Return the key of a user's intent."""
    return rules.rule_key(NAMESPACE, user, INTENT_KEY)


def privacy_key(user: str) -> Key:
    """Return the key of the rule that makes a user's last-seen time private."""
    return rules.rule_key(NAMESPACE, user, rules.LAST_SEEN_PRIVATE)


@dataclass(slots=True, eq=False)
class Access:
    """The credentials that one connection or query has shown to its gateway."""

    name: str
    user: str
    gateway: NodeName
    #: The last token replaces the others.
    tokens: list[Credential]
    permits: list[Credential]


@dataclass(slots=True)
class _Membership:
    """An entry that a device has asked for with a credential that opens the room."""

    user: str
    room: str
    since_ms: int


@dataclass(slots=True)
class Oracle:
    """Keeps the first violation, and counts what it has judged."""

    world: World
    stored: StoredRules
    violation: Violation | None = None
    coverage: Counter[str] = field(default_factory=Counter)
    _memberships: dict[str, _Membership] = field(default_factory=dict)
    #: The sender of each broadcast, and why it was forbidden, if it was.
    _broadcasts: list[tuple[str, tuple[str, str] | None]] = field(default_factory=list)

    def report(self, invariant: str, what: str) -> None:
        """Record a violation, unless there is one already."""
        if self.violation is None:
            at_ms = self.world.elapsed_ms
            self.violation = Violation(invariant=invariant, at_ms=at_ms, what=[what])

    # What the workload does.

    def note_join(self, access: Access, room: str, ref: str) -> None:
        """Record that a device asks to join a room."""
        if any(one.opens(Action.JOIN, room) for one in (*access.tokens, *access.permits)):
            self._memberships.setdefault(ref, _Membership(access.user, room, self.world.elapsed_ms))

    def note_broadcast(self, access: Access, room: str) -> int:
        """Record that a device sends a broadcast, and return the number to send as payload."""
        self._broadcasts.append((access.user, self.objection(access, Action.SAY, room)))
        return len(self._broadcasts) - 1

    # The truth.

    def objection(self, access: Access, action: Action, topic: str) -> tuple[str, str] | None:
        """Return the invariant and the reason that forbid an action, or None if nothing does."""
        if not any(one.opens(action, topic) for one in (*access.tokens, *access.permits)):
            return _NEVER_ALLOWED, f"no token or permit ever allowed to {action} {topic}"
        if not self.stored.has_run(access.gateway):
            return None
        token = access.tokens[-1]
        reason = self.why_ended(access, token)
        if reason is not None:
            return _NO_LONGER_ALLOWED, reason
        reasons = [
            self.why_ended(access, one, topic)
            for one in (token, *access.permits)
            if one.opens(action, topic)
        ]
        if None in reasons:
            return None
        return _NO_LONGER_ALLOWED, "; ".join(filter(None, reasons)) or f"{token.id} replaced it"

    def why_ended(self, access: Access, credential: Credential, topic: str = "") -> str | None:
        """Return why a gateway must refuse a credential, for a topic or for everything."""
        if self.world.now.wall - credential.expires > _EXPIRY_MS:
            return f"{credential.id} has expired"
        patterns = (f"{topic[:at]}:*" for at, letter in enumerate(topic) if letter == ":")
        for user, kind in (
            (rules.ALL, rules.REVOKED),
            (rules.ALL, rules.REVOKED_ID + credential.id),
            (credential.user, rules.REVOKED),
            *((credential.user, rules.REVOKED_ROOM + name) for name in (topic, *patterns)),
        ):
            rule = self.stored.binding(access.gateway, rules.rule_key(NAMESPACE, user, kind))
            if rule is not None and credential.issued <= rule.row.epoch:
                return f"{credential.id} is revoked: {rule}"
        return None

    def hiding(self, access: Access, user: str) -> Restriction | None:
        """Return the block or the intent that hides a user from a watcher."""
        block = self.stored.binding(access.gateway, block_key(user, access.user))
        return block or self.stored.binding(access.gateway, intent_key(user))

    # Frames.

    def judge_entries(self, access: Access, room: str, entries: list[Entry]) -> None:
        """Judge the joins, updates or snapshot of a room."""
        self._judge_topic(access, room, "room frames")
        for entry in entries:
            if entry.ref not in self._memberships:
                self._object(access, _NEVER_ALLOWED, entry, f"its device may not join {room}")
            self._judge_user(access, entry.key, entry)

    def judge_leaves(self, access: Access, leaves: list[Leave], shown: Collection[str]) -> None:
        """Judge leaves. The watcher has the entries in `shown`, and needs their leaves."""
        for leave in leaves:
            rule = self.hiding(access, leave.key)
            if rule is None or leave.ref in shown:
                self._note_effect(access, leave)
                continue
            # After a goodbye, too, a resumed diff names entries that the watcher has missed.
            entry = self._memberships.get(leave.ref)
            is_older = entry is not None and entry.since_ms <= rule.since_ms + PROMISED_MS
            if not (is_older and rule.row.key[2] == INTENT_KEY):
                self._object(access, _HIDDEN, leave, f"it lacks that entry, and {rule}")

    def judge_unreachable(self, access: Access, room: str, refs: list[str]) -> None:
        """Judge the refs in a view. A view without refs reveals no user."""
        if refs:
            self._judge_topic(access, room, "views with unreachable entries")
        for ref in refs:
            self._judge_user(access, self._memberships[ref].user, f"the unreachable ref {ref}")

    def judge_count(self, access: Access, count: Count) -> None:
        """Judge a count: it may include only visible users that have ever joined the room."""
        self._judge_topic(access, count.topic, "counts")
        visible = [user for user in USERS if self.hiding(access, user) is None]
        devices = [
            one.user
            for one in self._memberships.values()
            if one.room == count.topic and one.user in visible
        ]
        if count.users > len(set(devices)) or count.devices > len(devices):
            self._object(access, _HIDDEN, count, f"it may see only the devices of {devices}")

    def judge_status(self, access: Access, status: StatusFrame) -> None:
        """Judge a status. A hidden user is offline, with nothing newer than the hiding."""
        user = status.user
        if status == StatusFrame(user=user, status=UserStatus.UNKNOWN):
            self._judge_topic(access, f"user:{user}", "statuses", is_empty=True)
            return
        self._judge_topic(access, f"user:{user}", "statuses")
        private = self.stored.binding(access.gateway, privacy_key(user))
        if private is not None and status.status == UserStatus.OFFLINE:
            self.coverage["offline statuses with a private last seen"] += 1
        is_frozen = (block_key(user, access.user), status.last_seen) in self.stored.goodbyes
        if private is not None and status.last_seen is not None and not is_frozen:
            self._object(access, _LAST_SEEN, status, str(private))
        rule = self.hiding(access, user)
        if rule is None:
            return
        if status.status != UserStatus.OFFLINE or status.devices or status.since is not None:
            self._object(access, _HIDDEN, status, str(rule))
        hidden_ms = max(
            self.stored.restricted_ms.get(key, 0)
            for key in (rule.row.key, block_key(user, access.user))
        )
        hidden_at = self.world.now.wall - self.world.elapsed_ms + hidden_ms
        # The text of an intent is the time at which it was chosen.
        if (status.last_seen or 0) > hidden_at or int(status.text or 0) > hidden_ms:
            self._object(access, _LAST_SEEN, status, f"that is newer than the hiding: {rule}")

    def judge_broadcast(self, access: Access, room: str, number: int) -> None:
        """Judge a broadcast, for its listener and for its sender."""
        self._judge_topic(access, room, "broadcasts")
        sender, objection = self._broadcasts[number]
        what = f"broadcast {number} of {sender}"
        if objection is not None:
            self._object(access, objection[0], what, f"for the sender, {objection[1]}")
        block = self.stored.binding(access.gateway, block_key(sender, access.user))
        if block is not None:
            self._object(access, _HIDDEN, what, str(block))

    def judge_shown(self, access: Access, room: str, entries: Collection[Entry]) -> None:
        """Judge the entries that a live subscriber still shows."""
        for entry in entries:
            self._judge_user(access, entry.key, f"no leave in {room} for {entry}")

    def judge_open(self, access: Access) -> None:
        """Judge a connection that has been open for `PROMISED_MS`."""
        reason = self.why_ended(access, access.tokens[-1])
        if reason is not None and self.stored.has_run(access.gateway):
            self._object(access, _NO_LONGER_ALLOWED, "no close", reason)

    def _judge_topic(
        self, access: Access, topic: str, kind: str, *, is_empty: bool = False
    ) -> None:
        objection = self.objection(access, Action.WATCH, topic)
        if objection is not None and not (is_empty and objection[0] == _NO_LONGER_ALLOWED):
            self._object(access, objection[0], f"a frame about {topic}", objection[1])
        self.coverage[f"{kind} judged"] += 1
        if not access.tokens[-1].opens(Action.WATCH, topic):
            self.coverage["frames that only a permit allowed"] += 1
        if any(self.hiding(access, user) is not None for user in USERS):
            self.coverage["frames while a user was hidden from the watcher"] += 1
            if self.world.network.cuts:
                self.coverage["frames while a user was hidden, in a partition"] += 1

    def _judge_user(self, access: Access, user: str, sent: object) -> None:
        rule = self.hiding(access, user)
        if rule is not None:
            self._object(access, _HIDDEN, sent, str(rule))

    def _note_effect(self, access: Access, leave: Leave) -> None:
        if self.stored.versions(block_key(leave.key, access.user)):
            self.coverage["leaves of blocked users"] += 1
        elif self.stored.versions(intent_key(leave.key)):
            self.coverage["leaves of invisible users"] += 1

    def _object(self, access: Access, invariant: str, sent: object, reason: str) -> None:
        self.report(invariant, f"{access.gateway} sent {access.name} {sent}, but {reason}")
