"""Models one shard: incarnations of workers and gateways, sessions, and retention.

It reimplements the replicas, the map and the gateways with a few dicts, and shares no code with
them. Time advances in rounds, and the messages of a round arrive instantly. Late and multi-part
messages are separate events (`World.wire`).

Each rule can be switched off (`Rules`). A world without faults must converge (`World.violations`).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from tests.model.parts import (
    LONG_AGO,
    NOTHING,
    TICK,
    Gateway,
    Incarnation,
    Message,
    Replica,
    Row,
    Rules,
    Spans,
    Vector,
)


@dataclass(slots=True)
class World:
    """The complete state of the model. ``rules`` and ``spans`` never change."""

    rules: Rules
    spans: Spans
    now: int = 10
    replicas: list[Replica] = field(default_factory=list)
    gateways: list[Gateway] = field(default_factory=list)
    #: The ground truth: {session: (resume, the gateway that its client is connected to)}.
    clients: dict[int, tuple[int, Incarnation | None]] = field(default_factory=dict)
    #: {(session, resume): the gateway where the client made this attempt}.
    attempts: dict[tuple[int, int], Incarnation] = field(default_factory=dict)
    wire: list[Message] = field(default_factory=list)
    transfers: int = 0
    #: {(session, version): the last tick at which its home backed it}; see `_is_backed`.
    backed: dict[tuple[int, Row], int] = field(default_factory=dict)
    #: Violations during the run, which the final state does not show.
    broken: list[str] = field(default_factory=list)

    def clone(self) -> World:
        """Return an independent copy."""
        return World(
            self.rules,
            self.spans,
            self.now,
            [replica.clone() for replica in self.replicas],
            [gateway.clone() for gateway in self.gateways],
            dict(self.clients),
            dict(self.attempts),
            list(self.wire),
            self.transfers,
            dict(self.backed),
            list(self.broken),
        )

    def start(self, name: int, incarnation: int, *, skew: int = 0) -> Replica:
        """Start an incarnation of a worker, with empty state."""
        origin = (name, incarnation if self.rules.fresh_origin else 0)
        replica = Replica((name, incarnation), origin, self.now, skew=skew)
        self.replicas.append(replica)
        return replica

    def replica(self, incarnation: Incarnation) -> Replica | None:
        """Return this incarnation of a worker, if it is running."""
        return next(
            (replica for replica in self.replicas if replica.incarnation == incarnation), None
        )

    def newest(self, name: int) -> Replica | None:
        """Return the newest running incarnation of a worker."""
        incarnations = [replica for replica in self.replicas if replica.incarnation[0] == name]
        return max(incarnations, key=lambda replica: replica.incarnation, default=None)

    def gateway(self, name: int) -> Gateway:
        """Return the running incarnation of a gateway."""
        return next(gateway for gateway in self.gateways if gateway.incarnation[0] == name)

    # The state of a replica.

    def _wall(self, replica: Replica) -> int:
        return self.now + replica.skew

    def _is_beyond(self, replica: Replica, origin: Incarnation) -> bool:
        if origin == replica.origin:
            return False
        active = replica.active.get(origin, LONG_AGO)
        if self.rules.count_rows and origin not in replica.vector:
            if self.rules.by_sender:
                bare = replica.bare.get(origin)
                if bare is None or self.now - bare < self.spans.horizon:
                    return False
                return any(row.live and row.origin == origin for row in replica.rows.values())
            stamps = [row.stamp for row in replica.rows.values() if row.origin == origin]
            active = max(stamps, default=LONG_AGO * TICK) // TICK - replica.skew
        return self.now - active >= self.spans.horizon

    def trusted(self, replica: Replica) -> Vector:
        """Return a replica's vector without the origins beyond the horizon."""
        return {
            origin: stamp
            for origin, stamp in replica.vector.items()
            if not self._is_beyond(replica, origin)
        }

    def _stamp(self, replica: Replica) -> int:
        replica.clock = max(replica.clock + 1, self._wall(replica) * TICK)
        return replica.clock

    def _write(
        self, replica: Replica, key: int, epoch: tuple[int, int], holder: Incarnation, *, live: bool
    ) -> None:
        row = Row(*epoch, self._stamp(replica), replica.origin, live, holder)
        stored = replica.rows.get(key)
        if stored is None or row[:4] > stored[:4]:
            replica.rows[key] = row
        replica.vector[replica.origin] = max(row.stamp, replica.vector.get(replica.origin, 0))
        replica.active[replica.origin] = self.now

    def _end(self, replica: Replica, key: int) -> None:
        """Write a tombstone on the holder's behalf."""
        row = replica.rows[key]
        epoch = (row.resume + (not self.rules.same_epoch), row.move)
        self._write(replica, key, epoch, row.holder, live=False)

    # Between replicas.

    def delta(self, sender: Replica, receiver: Replica) -> Message:
        """Return a delta with the rows that the receiver lacks and the sender may relay."""
        rules = self.rules
        base = self.trusted(receiver) if rules.replace else dict(receiver.vector)
        new = self.trusted(sender) if rules.be_silent else dict(sender.vector)
        keys = [
            key
            for key, row in sorted(sender.rows.items())
            if row.stamp > base.get(row.origin, 0) and self._may_relay(sender, row, new)
        ]
        rows = tuple(sender.rows[key] for key in keys)
        return Message(
            sender.incarnation,
            receiver.incarnation,
            base,
            new,
            rows,
            tuple(keys),
            sender.clock,
            dict(sender.beats),
        )

    def _may_relay(self, sender: Replica, row: Row, new: Vector) -> bool:
        if row.origin in sender.vector or not self.rules.count_rows:
            return row.origin in new
        return self._is_beyond(sender, row.origin) is False or not self.rules.be_silent

    def receive(self, receiver: Replica, message: Message) -> bool:
        """Merge a delta, and return whether it was accepted."""
        rules = self.rules
        if message.clock // TICK > self._wall(receiver) + self.spans.drift:
            return False
        if any(stamp > receiver.vector.get(origin, 0) for origin, stamp in message.base.items()):
            return False
        receiver.clock = max(receiver.clock, message.clock)
        for gateway, tick in message.beats.items():
            receiver.beats[gateway] = max(tick, receiver.beats.get(gateway, tick))
        message = self._without_the_dead(receiver, message)
        self._take_rows(receiver, message)
        if not message.is_part or not rules.vector_last:
            self._advance(receiver, message.new)
        self._note_bare(receiver, message.new)
        for one in [one for one in receiver.received if one[0] == message.sender]:
            if not message.is_part and (rules.by_transfer or one[1] == message.transfer):
                del receiver.received[one]
        return True

    def _take_rows(self, receiver: Replica, message: Message) -> None:
        rules = self.rules
        whole = self._replaced(receiver, message)
        seen = {o: s for o, s in receiver.vector.items() if o not in whole}
        if not rules.skip_covered:
            seen = {}
        received = self._received_keys(receiver, message)
        for key, row in list(receiver.rows.items()):
            if row.origin not in whole or key in received:
                continue
            if row.stamp <= message.new[row.origin] or not rules.spare_above:
                del receiver.rows[key]
        for key, row in zip(message.keys, message.rows, strict=True):
            stored = receiver.rows.get(key)
            if row.stamp > seen.get(row.origin, 0) and (stored is None or row[:4] > stored[:4]):
                receiver.rows[key] = row
            if message.is_part:
                receiver.received[message.sender, message.transfer, key] = row

    def _advance(self, receiver: Replica, new: Vector) -> None:
        for origin, stamp in new.items():
            if stamp > receiver.vector.get(origin, 0):
                receiver.vector[origin] = stamp
                active = self._active_at(receiver, stamp)
                receiver.active[origin] = max(active, receiver.active.get(origin, LONG_AGO))

    def _note_bare(self, receiver: Replica, sent: Vector) -> None:
        """Track origins with rows but no component, dated by the sender of the first row."""
        if not (self.rules.count_rows and self.rules.by_sender):
            return
        stamps: dict[Incarnation, int] = {}
        for row in receiver.rows.values():
            if row.live and row.origin not in receiver.vector:
                stamps[row.origin] = min(row.stamp, stamps.get(row.origin, row.stamp))
        for origin, oldest in stamps.items():
            age = self._wall(receiver) - sent.get(origin, oldest) // TICK
            stamps[origin] = receiver.bare.get(origin, self.now - max(0, age))
        receiver.bare = stamps

    def _without_the_dead(self, receiver: Replica, message: Message) -> Message:
        """Remove dead origins beyond the horizon from a message.

        Real messages are never that late: links break earlier, and a delta names both incarnations.
        """
        limit = (self._wall(receiver) - self.spans.horizon) * TICK
        dead = {
            origin
            for origin, stamp in message.new.items()
            if stamp < limit and origin not in receiver.vector and self._has_newer(receiver, origin)
        }
        kept = [place for place, row in enumerate(message.rows) if row.origin not in dead]
        return message._replace(
            new={origin: stamp for origin, stamp in message.new.items() if origin not in dead},
            keys=tuple(message.keys[place] for place in kept),
            rows=tuple(message.rows[place] for place in kept),
        )

    def _replaced(self, receiver: Replica, message: Message) -> set[Incarnation]:
        """Return the origins for which a delta is a full resync."""
        if not self.rules.replace or message.is_part:
            return set()
        return {
            origin
            for origin, stamp in message.new.items()
            if (self._is_unknown(receiver, origin) or self._is_beyond(receiver, origin))
            and not message.base.get(origin, 0)
            and (stamp >= receiver.vector.get(origin, 0) or not self.rules.not_by_less)
        }

    def _is_unknown(self, receiver: Replica, origin: Incarnation) -> bool:
        """Return whether the stored rows of an origin are untrusted for lack of a component."""
        by_sender = self.rules.count_rows and self.rules.by_sender
        return origin not in receiver.vector and not by_sender

    def _received_keys(self, receiver: Replica, message: Message) -> set[int]:
        """Return the keys with a stored version that arrived earlier in this transfer."""
        if not self.rules.keep_parts:
            return set()
        return {
            key
            for (sender, transfer, key), row in receiver.received.items()
            if sender == message.sender
            and (transfer == message.transfer or not self.rules.by_transfer)
            and receiver.rows.get(key) == row
        }

    def _active_at(self, receiver: Replica, stamp: int) -> int:
        age = self._wall(receiver) - stamp // TICK
        late = age > self.spans.drift and self.rules.backdate
        return self.now - age if late else self.now

    # Between gateways and replicas.

    def contact(self, gateway: Gateway, replica: Replica) -> None:
        """Deliver a gateway's beat to a replica, with the whole exchange that follows."""
        attaching = (
            gateway.home != replica.incarnation or gateway.incarnation not in replica.attached
        )
        if attaching:
            gateway.home = replica.incarnation
            if self.rules.move_on_attach:
                gateway.attachment += 1
                gateway.holds = {
                    key: (resume, max(move + 1, gateway.attachment))
                    for key, (resume, move) in gateway.holds.items()
                }
            if self.rules.move_ends:
                gateway.ended = {
                    key: (resume, max(move + 1, gateway.attachment))
                    for key, (resume, move) in gateway.ended.items()
                }
        replica.attached[gateway.incarnation] = replica.beats[gateway.incarnation] = self.now
        for key, epoch in sorted(gateway.ended.items()):
            stored = replica.rows.get(key)
            if stored is None or (stored.live and (stored.resume, stored.move) <= epoch):
                self._write(replica, key, epoch, gateway.incarnation, live=False)
        gateway.ended.clear()
        for key, epoch in sorted(gateway.holds.items()):
            self._announce(gateway, replica, key, epoch)
        if self.rules.whole_set and (attaching or self.rules.whole_set_later):
            for key, row in sorted(replica.rows.items()):
                if row.live and row.holder == gateway.incarnation and key not in gateway.holds:
                    self._end(replica, key)

    def _announce(
        self, gateway: Gateway, replica: Replica, key: int, epoch: tuple[int, int]
    ) -> None:
        stored = replica.rows.get(key)
        if stored is not None:
            stored_epoch = (stored.resume, stored.move)
            if stored.live and stored.holder == gateway.incarnation and stored_epoch >= epoch:
                return
            if stored_epoch > epoch or (stored_epoch == epoch and not stored.live):
                own = stored.resume == epoch[0]
                if own or not self.rules.refute_own_only:
                    epoch = (stored.resume, max(stored.move, epoch[1]) + 1)
                    gateway.holds[key] = epoch
                else:
                    if not own:
                        del gateway.holds[key]
                        gateway.lost.pop(key, None)
                    return
        self._write(replica, key, epoch, gateway.incarnation, live=True)

    # One tick.

    def round(
        self,
        edges: Iterable[tuple[Incarnation, Incarnation]],
        *,
        unheard: frozenset[int] = frozenset(),
    ) -> None:
        """Run beats, sweeps and one delta per edge, in this order, then advance one tick."""
        before = {
            (replica.incarnation, key): row
            for replica in self.replicas
            for key, row in replica.rows.items()
            if row.live
        }
        for gateway in self.gateways:
            self._run_gateway(gateway, reachable=gateway.incarnation[0] not in unheard)
        for replica in self.replicas:
            if not replica.asleep:
                self._sweep(replica)
        for sender, receiver in edges:
            one, other = self.replica(sender), self.replica(receiver)
            if one is not None and other is not None and not (one.asleep or other.asleep):
                self.receive(other, self.delta(one, other))
        self._look_for_losses(before)
        self._look_for_returns()
        self.now += 1
        for replica in list(self.replicas):
            replica.slept = min(self.spans.horizon, replica.slept + 1) * replica.asleep
            if self.rules.end_replaced and self.newest(replica.incarnation[0]) is not replica:
                replica.outlived += 1
                if replica.outlived >= self.spans.horizon:
                    self.replicas.remove(replica)

    def wake(self, replica: Replica) -> None:
        """Let a replica run again, or a new incarnation in its place."""
        replica.asleep, (name, number) = False, replica.incarnation
        if self.rules.start_afresh and replica.slept >= self.spans.horizon:
            if self.newest(name) is replica:
                self.start(name, number + 1, skew=replica.skew)
            self.replicas.remove(replica)
            self.replicas.sort(key=lambda one: one.incarnation)

    def _run_gateway(self, gateway: Gateway, *, reachable: bool) -> None:
        for key, tick in list(gateway.lost.items()):
            if self.now - tick >= self.spans.client_lease:
                del gateway.lost[key]
                gateway.ended[key] = gateway.holds.pop(key)
        if not reachable:
            return
        home = None if gateway.home is None else self.replica(gateway.home)
        if home is None or home.asleep:
            home = self.newest(gateway.place)
            if home is None or home.asleep:
                home = next((r for r in self.replicas if not r.asleep), None)
        if home is not None:
            self.contact(gateway, home)

    def _sweep(self, replica: Replica) -> None:
        rules, spans = self.rules, self.spans
        replica.clock = max(replica.clock, self._wall(replica) * TICK)
        replica.vector[replica.origin] = replica.clock
        replica.active[replica.origin] = self.now
        for gateway, tick in sorted(replica.attached.items()):
            if self.now - tick > spans.unreachable_max:
                del replica.attached[gateway]
                for key, row in sorted(replica.rows.items()):
                    mine = row.live and row.holder == gateway and row.origin == replica.origin
                    if mine and rules.end_silent:
                        self._end(replica, key)
        if rules.sweep_old_incarnations and self.now - replica.since > spans.unreachable_max:
            for key, row in sorted(replica.rows.items()):
                name, incarnation = row.origin
                old = name == replica.origin[0] and incarnation < replica.origin[1]
                quiet = self.now - replica.beats.get(row.holder, LONG_AGO)
                if row.live and old and quiet > spans.unreachable_max:
                    self._end(replica, key)
        limit = self._wall(replica) - spans.retention
        for key, row in list(replica.rows.items()):
            if not row.live and row.stamp // TICK < limit:
                del replica.rows[key]
        self._drop_old_incarnations(replica)

    def _drop_old_incarnations(self, replica: Replica) -> None:
        rules = self.rules
        origins = set(replica.vector)
        if rules.count_rows:
            origins |= {row.origin for row in replica.rows.values()}
        for origin in sorted(origins):
            dead = self._has_newer(replica, origin) or not rules.drop_only_old_incarnations
            if rules.drop_old_incarnations and dead and self._is_beyond(replica, origin):
                replica.vector.pop(origin, None)
                replica.active.pop(origin, None)
                for key, row in list(replica.rows.items()):
                    if row.origin == origin:
                        del replica.rows[key]

    @staticmethod
    def _has_newer(replica: Replica, origin: Incarnation) -> bool:
        return any(o[0] == origin[0] and o[1] > origin[1] for o in replica.vector)

    def _look_for_losses(self, before: dict[tuple[Incarnation, int], Row]) -> None:
        """Check that no row vanishes while its client is connected and its home stores it."""
        for (incarnation, key), row in before.items():
            replica = self.replica(incarnation)
            if replica is None or replica.rows.get(key, NOTHING)[:4] >= row[:4]:
                continue
            home = self.newest(row.origin[0])
            there = self.clients.get(key) == (row.resume, row.holder) and self._is_current(key, row)
            stored = home is not None and home.origin == row.origin and home.rows.get(key) == row
            if there and stored:
                self.broken.append(f"w{incarnation[0]} has forgotten session {key}, which is live")

    def _is_current(self, key: int, row: Row) -> bool:
        """Return whether the holder has announced no later version, to any replica."""
        epochs = [g.holds.get(key) for g in self.gateways if g.incarnation == row.holder]
        return epochs == [(row.resume, row.move)]

    def _look_for_returns(self) -> None:
        """Check that a version does not reappear at a replica that has seen its tombstone.

        It may reappear if its home backed it after the tombstone was written, since the session had
        then not really ended. Such a version may be relayed for up to a horizon afterwards.
        """
        sent = {
            version
            for message in self.wire
            for version in zip(message.keys, message.rows, strict=True)
        }
        stored = {item for replica in self.replicas for item in replica.rows.items()} | sent
        backed = {version: tick for version, tick in self.backed.items() if version in stored}
        self.backed = backed | {
            version: self.now for version in stored if self._is_backed(*version)
        }
        for replica in self.replicas:
            for key, row in replica.rows.items():
                if row.live and self.attempts.get((key, row.resume), row.holder) != row.holder:
                    self.broken.append(f"two gateways hold one attempt of session {key}")
                if not row.live:
                    replica.ends[key] = max(row[:3], replica.ends.get(key, row[:3]))
                elif replica.last_live.get(key) != row and self._is_back(replica, key, row):
                    self.broken.append(
                        f"session {key}, which has ended, is back at w{replica.incarnation[0]}"
                    )
            replica.last_live = {key: row for key, row in replica.rows.items() if row.live}

    def _is_back(self, replica: Replica, key: int, row: Row) -> bool:
        """Return whether a version reappeared after its tombstone without a valid reason."""
        end = replica.ends.get(key)
        if end is None or row[:2] > end[:2]:
            return False
        if row[:3] > end:
            return True  # Announcing an ended row again must raise its epoch.
        if self.clients[key] == (row.resume, row.holder):
            return False
        backed = self.backed.get((key, row), LONG_AGO)
        too_early = backed + self.spans.drift < end[2] // TICK
        return too_early or self.now - backed > self.spans.horizon

    def _is_backed(self, key: int, row: Row) -> bool:
        """Return whether the home backs a live row: its holder is attached, or has just died."""
        runs = {gateway.incarnation: gateway.home for gateway in self.gateways}
        return row.live and any(
            home.origin == row.origin
            and not home.asleep
            and home.rows.get(key) == row
            and row.holder in home.attached
            and runs.get(row.holder, home.incarnation) == home.incarnation
            for home in self.replicas
        )

    # Final checks.

    def violations(self, *, apart: frozenset[Incarnation] = frozenset()) -> list[str]:
        """Return the violations of a settled world, ignoring the isolated replicas in ``apart``."""
        found = list(self.broken)
        truth = {
            key: gateway
            for key, (_, gateway) in self.clients.items()
            if gateway is not None
            and not any(g.incarnation == gateway and g.home in apart for g in self.gateways)
        }
        incarnations = sorted(
            {replica.origin for replica in self.replicas if replica.incarnation not in apart}
        )
        for replica in self.replicas:
            if replica.incarnation in apart:
                continue
            where = f"w{replica.incarnation[0]}"
            stored = {key: row.holder for key, row in replica.rows.items() if row.live}
            ends = sorted(key for key, row in replica.rows.items() if not row.live)
            found.extend(f"{where} has lost session {key}" for key in sorted(truth.keys() - stored))
            found.extend(
                f"{where} has a ghost of session {k}" for k in sorted(stored.keys() - truth)
            )
            found.extend(
                f"{where} has session {key} at another gateway"
                for key in sorted(stored.keys() & truth)
                if stored[key] != truth[key]
            )
            found.extend(f"{where} never forgets the end of session {key}" for key in ends)
            dead = sorted(o for o in replica.vector if o not in incarnations)
            found.extend(
                f"{where} never forgets w{n}'s incarnation {incarnation}" for n, incarnation in dead
            )
        return found
