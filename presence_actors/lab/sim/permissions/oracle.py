"""Judges everything that a gateway sends to a watcher, at the moment of sending.

A restriction *binds* a gateway once a replica has stored it for `PROMISED_MS` and the gateway has
reached that replica for as long. Which replica the gateway is attached to does not matter. A
restriction stops binding as soon as any replica stores a newer record that lifts it.

A replica of another zone counts only after 5 s without faults. The oracle also allows this:

- For 5 s after a pause, only P1 applies to a gateway.
- As after a goodbye, a resumed diff may name the entry of an invisible user that the watcher
  missed, if the entry is older than the binding intent.
- Until the end, a count is only compared with the visible users that have ever joined the room.
- An entry that a credential has kept visible lasts for 5 s beyond its expiry, and after a token's
  for the grace period too. After a fault it may last as long as the clients of a dead gateway are
  awaited. Until the end, no revocation counts for this.
- A watcher may see the last-seen time that a block has stored for it, even if that is private.

A failure names one of these invariants:

* P1: Nothing is watched, joined or broadcast that the device's credentials never allowed.
* P2: A credential allows nothing once it is replaced, has expired, or is revoked by a binding rule.
* P3: A binding block or `invisible` keeps a user out of entries, counts and statuses, and her name
  out of broadcasts. `invisible` does not where a credential of the device keeps her visible.
* P4: A private last seen is not shown, and that of a hidden user is no newer than the hiding.
* P5: Each acknowledged rule is stored, and none is lifted without a command.
* P6: In the end, every watcher sees and hears exactly what it may.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import product
from random import Random
from typing import Final

from crdt import Key, Row
from crdt.rows import order_of
from presence_actors.core.entries import IntentStatus
from presence_actors.core.grants import Action, Grants, Names, Permit
from presence_actors.core.ids import Namespace, NodeName, ShardId, Topic, UserId, room_name, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared import rules
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.values import INTENT_KEY, decode_intent
from presence_actors.core.vocabulary import Count, Entry, Identity, Leave, StatusFrame, UserStatus
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.plan import is_gateway
from presence_actors.lab.sim.verdict import Violation

# Tokens and permits. What they open is decided without `core.grants`.

NAMESPACE: Final = Namespace("guests")
USERS: Final = ("ann", "bob", "team:cy", "team:dan")
ROOMS: Final = ("room:team:a", "room:team:b", "room:news")

#: What claims and revocations name. A wildcard follows a colon, or stands alone.
ROOM_NAMES: Final = ("team:a", "team:b", "news", "team:*", "*")
USER_NAMES: Final = (*USERS, "team:*", "*")
#: A short lifetime ends before the calm does, and a long one outlasts every run.
_SHORT_S: Final = (3, 12)
_LONG_S: Final = 7 * 24 * 3_600
#: The shares of tokens without claims, and of credentials with a short lifetime.
_UNRESTRICTED: Final = 0.2
_SHORT_TOKENS: Final = 0.15
_SHORT_PERMITS: Final = 0.8
#: The share of tokens that keep their user visible in one of the rooms for which that is planned.
_VISIBLE_TOKENS: Final = 0.5


@dataclass(frozen=True, slots=True)
class Credential:
    """A login token or a permit."""

    id: str
    user: str
    issued: WallMs
    expires: WallMs
    #: {`join`, `watch`, `say` or `users`: names}. None opens everything.
    claims: dict[str, list[str]] | None
    is_permit: bool
    #: The rooms that show the user while she is invisible.
    visible_in: tuple[str, ...] = ()

    def __str__(self) -> str:
        claims = "everything" if self.claims is None else str(self.claims)
        claims += "".join(f", visible in {room}" for room in self.visible_in)
        return f"{self.id} for {(self.expires - self.issued) // 1_000} s: {claims}"

    def opens(self, action: Action, topic: str) -> bool:
        """Return whether the claims allow an action, whatever the time."""
        if self.claims is None:
            return True
        kind, _, name = topic.partition(":")
        if kind == "user":
            listed = self.claims["users"]
        elif action is Action.WATCH:
            listed = self.claims["watch"] + self.claims["join"]
        else:
            listed = self.claims[action.value]
        if self.is_permit:
            return name in listed
        return any(name == one or (one[-1] == "*" and name.startswith(one[:-1])) for one in listed)

    def as_identity(self) -> Identity:
        """Return the token as the edge passes it to the gateway."""
        return Identity(
            NAMESPACE,
            UserId(self.user),
            expires=self.expires,
            grants=None if self.claims is None else self._grants(self.claims),
            issued=self.issued,
            token_id=self.id,
            visible_in=self._visible_names(),
        )

    def as_permit(self) -> Permit:
        """Return the permit as the edge passes it to the gateway."""
        return Permit(
            namespace=NAMESPACE,
            user=UserId(self.user),
            issued=self.issued,
            expires=self.expires,
            grants=self._grants(self.claims or {}),
            token_id=self.id,
            visible_in=self._visible_names(),
        )

    def _visible_names(self) -> Names | None:
        return Names.literal(map(room_name, self.visible_in)) if self.visible_in else None

    def _grants(self, claims: dict[str, list[str]]) -> Grants:
        names = Names.literal if self.is_permit else Names.matching
        return Grants(**{claim: names(listed) for claim, listed in claims.items()})


class Issuer:
    """Signs the credentials of one device."""

    def __init__(self, user: str, device: int, random: Random, visible_in: Sequence[str]) -> None:
        self._user = user
        self._device = device
        self._random = random
        self._visible_in = visible_in
        self.issued: list[Credential] = []

    def token(self, wall: WallMs, *, lasts: bool) -> Credential:
        """Draw a login token. If it `lasts`, it does not expire during the run."""
        random = self._random
        claims = {
            "join": random.sample(ROOM_NAMES, random.randint(1, 2)),
            "watch": random.sample(ROOM_NAMES, random.randint(0, 1)),
            "say": random.sample(ROOM_NAMES, random.randint(0, 3)),
            "users": random.sample(USER_NAMES, random.randint(0, 4)),
        }
        is_short = not lasts and random.random() < _SHORT_TOKENS
        is_unrestricted = random.random() < _UNRESTRICTED
        visible = [room for room in self._visible_in if random.random() < _VISIBLE_TOKENS]
        return self._sign(
            wall, None if is_unrestricted else claims, visible, is_short=is_short, is_permit=False
        )

    def permit(self, wall: WallMs, token: Credential) -> Credential:
        """Draw a permit for one room or for some users, if possible beyond what a token opens."""
        random = self._random
        wishes = [(action, room) for action in Action for room in ROOMS]
        wishes += [(Action.WATCH, f"user:{user}") for user in USERS]
        action, topic = random.choice([one for one in wishes if not token.opens(*one)] or wishes)
        visible = random.sample(self._visible_in, random.randint(0, 1)) if self._visible_in else []
        if visible:
            action, topic = Action.JOIN, visible[0]
        kind, _, name = topic.partition(":")
        claims: dict[str, list[str]] = {"join": [], "watch": [], "say": [], "users": []}
        if kind == "user":
            claims["users"] = [name, random.choice(USER_NAMES)]  # Here a `*` is part of a name.
        else:
            claims[action.value] = [name]
        is_short = random.random() < _SHORT_PERMITS
        return self._sign(wall, claims, visible, is_short=is_short, is_permit=True)

    def _sign(
        self,
        wall: WallMs,
        claims: dict[str, list[str]] | None,
        visible_in: Sequence[str],
        *,
        is_short: bool,
        is_permit: bool,
    ) -> Credential:
        name = f"{'permit' if is_permit else 'token'}-{self._device}.{len(self.issued) + 1}"
        issued = WallMs(wall - wall % 1_000)
        lifetime_s = self._random.randint(*_SHORT_S) if is_short else _LONG_S
        expires = WallMs(issued + 1_000 * lifetime_s)
        self.issued.append(
            Credential(name, self._user, issued, expires, claims, is_permit, (*visible_in,))
        )
        return self.issued[-1]


# The restrictions that replicas store.

#: The time within which a restriction must take effect.
PROMISED_MS: Final = 5_000


@dataclass(frozen=True, slots=True)
class Restriction:
    """A block, revocation, private last seen or `invisible` at one worker."""

    row: Row
    worker: NodeName
    since_ms: int

    def __str__(self) -> str:
        _, user, kind = self.row.key
        return f"{self.worker} has stored {kind!r} of {user!r} since {self.since_ms} ms"


@dataclass(slots=True)
class _Replica:
    """The restrictions of one replica, as of a position in its log."""

    position: int = -1
    #: Per key, the versions that the replica has stored since it last had no restriction.
    restrictions: dict[Key, list[Restriction]] = field(default_factory=dict)


class StoredRules:
    """Reads the guests' records at all replicas, and follows who can reach which."""

    def __init__(self, world: Machines) -> None:
        self._world = world
        #: {live worker: its replica of each shard}.
        self._replicas: dict[Process, dict[ShardId, _Replica]] = {}
        self._topics: dict[ShardId, list[Topic]] = {}
        for user in (*USERS, rules.ALL):
            topic = Topic(rules.rule_key(NAMESPACE, user, rules.REVOKED)[0])
            self._topics.setdefault(shard_of(topic, shards=world.config.shards), []).append(topic)
        #: Per key, the greatest record that any replica has ever stored: of those that restrict,
        #: and of those that lift.
        self.strictest: dict[Key, Row] = {}
        self.lifted: dict[Key, Row] = {}
        #: Per key, when a replica last stored a restriction that no replica had before.
        self.restricted_ms: dict[Key, int] = {}
        #: The key of each block that was ever stored, with the last-seen time that it shows.
        self.goodbyes: set[tuple[Key, int | None]] = set()
        self._known: set[tuple[Key, int, int]] = set()
        #: The last time that a process was paused, and that anything in the cluster was disturbed.
        self._paused_ms: dict[Process, int] = {}
        self._disturbed_ms = 0
        #: The (gateway, worker) that the supervisor has had time to tell of each other.
        self._acquainted: set[tuple[Process, Process]] = set()
        #: {(gateway, worker): since when the one reaches the other}.
        self._linked_ms: dict[tuple[Process, Process], int] = {}

    def observe(self, *, is_faulty: bool) -> None:
        """Record the present state of processes and links."""
        world, now_ms = self._world, self._world.elapsed_ms
        self._paused_ms |= {seat: now_ms for seat in world.running if seat.inbox is not None}
        if is_faulty:
            self._disturbed_ms = now_ms
        gateways = [seat for seat in world.running if is_gateway(seat.name)]
        workers = [seat for seat in world.running if not is_gateway(seat.name)]
        pairs = [pair for pair in product(gateways, workers) if self._are_linked(pair)]
        self._linked_ms = {pair: self._linked_ms.get(pair, now_ms) for pair in pairs}
        self._replicas = {worker: self._replicas.get(worker, {}) for worker in workers}
        for worker in workers:
            self.read(worker)

    def _are_linked(self, pair: tuple[Process, Process]) -> bool:
        world, (gateway, worker) = self._world, pair
        if all(map(world.answers_supervisor, pair)):
            self._acquainted.add(pair)
        return (
            pair in self._acquainted
            and all(world.processes[seat.name] is seat for seat in pair)
            and world.tcp.is_timely(*map(world.place_of, pair))
            and not world.network.is_impaired(gateway.name, worker.name)
        )

    def read(self, worker: Process) -> None:
        """Read the replicas of a worker that have changed."""
        states = self._replicas.setdefault(worker, {})
        for shard, topics in self._topics.items():
            if (replica := worker.worker.replica(shard)) is None:
                states.pop(shard, None)
                continue
            durable, state = replica.maps()[DURABLE], states.setdefault(shard, _Replica())
            if durable.log_position != state.position:
                state.position = durable.log_position
                rows = [row for topic in topics for row in durable.topic_rows(topic)]
                state.restrictions = self._restrictions(worker.name, rows, state)

    def _restrictions(
        self, worker: NodeName, rows: list[Row], before: _Replica
    ) -> dict[Key, list[Restriction]]:
        found: dict[Key, list[Restriction]] = {}
        now_ms = self._world.elapsed_ms
        for row in rows:
            if not (rules.is_rule(row) or row.key[2] == INTENT_KEY):
                continue
            versions = before.restrictions.get(row.key, [])
            if versions and versions[-1].row == row:
                found[row.key] = versions
            elif _restricts(row):
                found[row.key] = [*versions, Restriction(row, worker, now_ms)]
                _keep_greatest(self.strictest, row)
                if row.key[2].startswith(rules.HIDES):
                    self.goodbyes.add((row.key, rules.goodbye_in(row).last_seen))
                if (row.key, row.epoch, row.stamp) not in self._known:
                    self._known.add((row.key, row.epoch, row.stamp))
                    self.restricted_ms[row.key] = now_ms
            else:
                _keep_greatest(self.lifted, row)
        return found

    def has_run(self, process: Process) -> bool:
        """Return whether a process has not been paused for `PROMISED_MS`."""
        return self._is_long_ago(self._paused_ms.get(process))

    def is_calm_for(self, span_ms: int) -> bool:
        """Return whether nothing in the cluster has been disturbed for so long."""
        return self._world.elapsed_ms - self._disturbed_ms > span_ms

    def binding(self, gateway: Process, key: Key) -> Restriction | None:
        """Return the greatest restriction under a key that binds a gateway."""
        if key not in self.strictest or not self.has_run(gateway):
            return None
        lifted, found = self.lifted.get(key), None
        for worker, versions in self.versions(key):
            for one in versions if self._reaches(gateway, worker) else ():
                is_lifted = lifted is not None and order_of(lifted) > order_of(one.row)
                is_greater = found is None or order_of(one.row) > order_of(found.row)
                if self._is_long_ago(one.since_ms) and is_greater and not is_lifted:
                    found = one
        return found

    def versions(self, key: Key) -> list[tuple[Process, list[Restriction]]]:
        """Return the live workers that store a restriction under a key, each with its versions."""
        return [
            (worker, replica.restrictions[key])
            for worker, replicas in self._replicas.items()
            for replica in replicas.values()
            if worker.alive and key in replica.restrictions
        ]

    def _reaches(self, gateway: Process, worker: Process) -> bool:
        if zone_of(gateway.name) != zone_of(worker.name):
            # A gateway has no link to another zone, but gossip carries rules there in a calm.
            return self._is_long_ago(self._disturbed_ms)
        linked_ms = self._linked_ms.get((gateway, worker), self._world.elapsed_ms)
        return self.has_run(worker) and self._is_long_ago(linked_ms)

    def _is_long_ago(self, at_ms: int | None) -> bool:
        return at_ms is None or self._world.elapsed_ms - at_ms > PROMISED_MS


def _restricts(row: Row) -> bool:
    if row.key[2] == INTENT_KEY:
        return decode_intent(row.value).status == IntentStatus.INVISIBLE
    return rules.is_revocation(row) or rules.is_on(row)


def _keep_greatest(rows: dict[Key, Row], row: Row) -> None:
    if row.key not in rows or order_of(row) > order_of(rows[row.key]):
        rows[row.key] = row


# Judging.

#: The invariants that a failure names, which the module's docstring lists.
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
    gateway: Process
    #: The last token replaces the others.
    tokens: list[Credential]
    permits: list[Credential]


@dataclass(slots=True)
class _Membership:
    """An entry that a device has asked for with a credential that opens the room."""

    user: str
    room: str
    since_ms: int
    device: str


@dataclass(slots=True)
class Oracle:
    """Keeps the first violation, and counts what it has judged."""

    world: Machines
    stored: StoredRules
    violation: Violation | None = None
    coverage: Counter[str] = field(default_factory=Counter)
    #: {device: the issuer of its credentials}.
    issuers: dict[str, Issuer] = field(default_factory=dict)
    _memberships: dict[str, _Membership] = field(default_factory=dict)
    #: The sender of each broadcast, why it was forbidden, and whether she was to stay visible.
    _broadcasts: list[tuple[str, tuple[str, str] | None, bool]] = field(default_factory=list)

    def report(self, invariant: str, what: str) -> None:
        """Record a violation, unless there is one already."""
        if self.violation is None:
            at_ms = self.world.elapsed_ms
            self.violation = Violation(invariant=invariant, at_ms=at_ms, what=[what])

    # What the workload does.

    def note_join(self, access: Access, room: str, ref: str) -> None:
        """Record that a device asks to join a room."""
        if any(one.opens(Action.JOIN, room) for one in (*access.tokens, *access.permits)):
            entry = _Membership(access.user, room, self.world.elapsed_ms, access.name)
            self._memberships.setdefault(ref, entry)

    def note_broadcast(self, access: Access, room: str) -> int:
        """Record that a device sends a broadcast, and return the number to send as payload."""
        objection = self.objection(access, Action.SAY, room)
        self._broadcasts.append((access.user, objection, self.stays_visible(access, room)))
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

    def stays_visible(self, access: Access, room: str) -> bool:
        """Return whether a device's gateway may still take a credential to show it in a room."""
        is_lenient = not self.stored.has_run(access.gateway)
        return any(
            room in one.visible_in and (is_lenient or self.why_ended(access, one, room) is None)
            for one in (*access.tokens[0 if is_lenient else -1 :], *access.permits)
        )

    def hiding(self, access: Access, user: str, ref: str = "") -> Restriction | None:
        """Return the block or the intent that hides a user, or one entry, from a watcher."""
        block = self.stored.binding(access.gateway, block_key(user, access.user))
        if block is not None or self._may_be_visible(ref):
            return block
        return self.stored.binding(access.gateway, intent_key(user))

    def _visible_by(self, ref: str) -> list[Credential]:
        """Return all credentials that have ever kept an entry visible."""
        if (entry := self._memberships.get(ref)) is None:
            return []
        return [one for one in self.issuers[entry.device].issued if entry.room in one.visible_in]

    def _may_be_visible(self, ref: str) -> bool:
        # The session of an expired token has its grace period, like any other.
        knobs, wall = self.world.config.knobs, self.world.now.wall
        return any(
            wall - one.expires <= PROMISED_MS + (0 if one.is_permit else knobs.grace_connection_ms)
            or not self.stored.is_calm_for(knobs.lost_grace_ms + PROMISED_MS)
            for one in self._visible_by(ref)
        )

    # Frames.

    def judge_entries(self, access: Access, room: str, entries: list[Entry]) -> None:
        """Judge the joins, updates or snapshot of a room."""
        self._judge_topic(access, room, "room frames")
        for entry in entries:
            if entry.ref not in self._memberships:
                self._object(access, _NEVER_ALLOWED, entry, f"its device may not join {room}")
            self._judge_entry(access, entry.key, entry.ref, entry)
            if entry.intent == IntentStatus.INVISIBLE:
                self._object(access, _HIDDEN, entry, "no entry may tell that intent")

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
            if not ((is_older or self._visible_by(leave.ref)) and rule.row.key[2] == INTENT_KEY):
                self._object(access, _HIDDEN, leave, f"it lacks that entry, and {rule}")

    def judge_unreachable(self, access: Access, room: str, refs: list[str]) -> None:
        """Judge the refs in a view. A view without refs reveals no user."""
        if refs:
            self._judge_topic(access, room, "views with unreachable entries")
        for ref in refs:
            self._judge_entry(
                access, self._memberships[ref].user, ref, f"the unreachable ref {ref}"
            )

    def judge_count(self, access: Access, count: Count) -> None:
        """Judge a count: it may include only visible users that have ever joined the room."""
        self._judge_topic(access, count.topic, "counts")
        devices = [
            one.user
            for ref, one in self._memberships.items()
            if one.room == count.topic and self.hiding(access, one.user, ref) is None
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

    def judge_broadcast(self, access: Access, room: str, number: int, *, is_named: bool) -> None:
        """Judge a broadcast, for its listener and for its sender."""
        self._judge_topic(access, room, "broadcasts")
        sender, objection, stays_visible = self._broadcasts[number]
        what = f"broadcast {number} of {sender}"
        if objection is not None:
            self._object(access, objection[0], what, f"for the sender, {objection[1]}")
        block = self.stored.binding(access.gateway, block_key(sender, access.user))
        if block is not None:
            self._object(access, _HIDDEN, what, str(block))
        intent = self.stored.binding(access.gateway, intent_key(sender))
        if intent is not None and is_named and stays_visible:
            self.coverage["named broadcasts of invisible users"] += 1
        elif intent is not None and is_named:
            self._object(access, _HIDDEN, f"{what} with her name", str(intent))

    def judge_shown(self, access: Access, room: str, entries: Collection[Entry]) -> None:
        """Judge the entries that a live subscriber still shows."""
        for entry in entries:
            self._judge_entry(access, entry.key, entry.ref, f"no leave in {room} for {entry}")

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
            if self.world.tcp.cuts:
                self.coverage["frames while a user was hidden, in a partition"] += 1

    def _judge_entry(self, access: Access, user: str, ref: str, sent: object) -> None:
        rule = self.hiding(access, user, ref)
        if rule is not None:
            self._object(access, _HIDDEN, sent, str(rule))
        elif self._visible_by(ref) and self.hiding(access, user) is not None:
            self.coverage["entries of invisible users that stay visible"] += 1

    def _note_effect(self, access: Access, leave: Leave) -> None:
        if self.stored.versions(block_key(leave.key, access.user)):
            self.coverage["leaves of blocked users"] += 1
        elif self.stored.versions(intent_key(leave.key)):
            self.coverage["leaves of invisible users"] += 1

    def _object(self, access: Access, invariant: str, sent: object, reason: str) -> None:
        self.report(invariant, f"{access.gateway.name} sent {access.name} {sent}, but {reason}")
