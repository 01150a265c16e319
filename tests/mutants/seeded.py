"""Bugs that the tests must catch, each defined as a text replacement in one file."""

from __future__ import annotations

from typing import Final, NamedTuple

__all__ = ["MUTANTS", "Mutant"]

_MAP: Final = "crdt/lww_map.py"
_ATTACHED: Final = "presence_actors/core/replica/gateways/attachments.py"
_LIVENESS: Final = "presence_actors/core/replica/gateways/liveness.py"
_TRANSFER: Final = "presence_actors/core/replica/peers/repair.py"
_REPLICA: Final = "presence_actors/core/replica/machine.py"
_ROUNDS: Final = "presence_actors/core/replica/peers/gossip.py"
_WORKER: Final = "presence_actors/core/replica/worker.py"
_LAWS: Final = "tests/unit/crdt/test_counterexamples.py"
_SCENARIOS: Final = "tests/simulation/test_scenarios.py"
_USERS: Final = "tests/simulation/test_scenarios_of_users.py"
_KNOWN: Final = "tests/simulation/test_known_bugs.py"
_RESUME: Final = "tests/simulation/test_resume_anywhere.py"
_PIPELINE: Final = "tests/property/test_pipelined_gossip.py"
_PERMISSIONS: Final = "tests/simulation/test_permissions.py"
_CHANGES: Final = "tests/simulation/test_changes.py"
_PROMISE: Final = "tests/simulation/test_promise.py"
_RELAYS: Final = "tests/simulation/test_relays.py"
_MACHINE: Final = "tests/unit/core/replica/test_machine.py"


class Mutant(NamedTuple):
    """A deliberate bug.

    Attributes:
        name: A description of the bug.
        file: The file to change.
        old: The text to replace, which must occur exactly once.
        new: The replacement.
        tests: The test file that catches the bug.
        only: A `pytest -k` expression. If empty, the whole file runs.
    """

    name: str
    file: str
    old: str
    new: str
    tests: str
    only: str = ""


MUTANTS: Final = (
    Mutant(
        "drop the tie-break",
        _MAP,
        "order_of(previous) < order_of(row)",
        "previous.order[:2] < row.order[:2]",
        _LAWS,
    ),
    Mutant(
        "ignore the epoch",
        _MAP,
        "order_of(previous) < order_of(row)",
        "previous.order[1:] < row.order[1:]",
        _LAWS,
    ),
    Mutant(
        "advance the vector over a lost delta",
        _MAP,
        "columns.require_acceptable(delta.base,",
        "columns.require_acceptable(VersionVector(),",
        _LAWS,
    ),
    Mutant(
        "merge rows that the vector already covers",
        _MAP,
        "if covers(row.origin, row.stamp):",
        "if False:",
        _LAWS,
    ),
    Mutant(
        "accept a stamp from the far future",
        _MAP,
        "greatest = max(delta.clock, max(delta.rows.stamps.tolist(), default=0))",
        "greatest = 0",
        "tests/unit/crdt/test_lww_map.py",
    ),
    Mutant(
        "omit the client lease from the retention of tombstones",
        "crdt/horizon.py",
        "            self.client_lease_ms\n            + self.graces_ms",
        "            self.graces_ms",
        "tests/unit/crdt/test_horizon.py",
    ),
    Mutant(
        "let parts advance the vector",
        "presence_actors/core/replica/store.py",
        "base if delta.more else seen",
        "seen",
        _PIPELINE,
        "steady",
    ),
    Mutant(
        "do not relay tombstones",
        _ROUNDS,
        "rows=rows if isinstance(rows, list)",
        "rows=[row for row in rows if row.live] if isinstance(rows, list)",
        _PIPELINE,
        "steady",
    ),
    Mutant(
        "reuse an origin after a restart",
        "presence_actors/core/ids.py",
        'f"{name}/{start_wall_ms & (1 << 48) - 1:012x}{random_64 & (1 << 64) - 1:016x}"',
        'f"{name}/0000000000010000000000000002"',
        _SCENARIOS,
        "restarted_replica or new_life",
    ),
    Mutant(
        "raise the epoch in a tombstone written on the holder's behalf",
        "presence_actors/core/replica/writer.py",
        'status=REMOVED, holder="",',
        'epoch=row.epoch + (1 << 32), status=REMOVED, holder="",',
        _USERS,
        "cut_off_for_long",
    ),
    Mutant(
        "expire leases right after a stall",
        _REPLICA,
        "if not self._stall_guard.is_active(now.instant) and not is_calm:",
        "if not is_calm:",
        _MACHINE,
        "stall",
    ),
    Mutant(
        "report an unsynced replica as ready",
        "presence_actors/core/replica/reachability.py",
        "ready=ready,",
        "ready=True,",
        "tests/unit/core/replica/test_reachability.py",
    ),
    Mutant(
        "revive an ended entry with a row of the same epoch",
        "presence_actors/core/replica/writer.py",
        "row.epoch < stored.epoch or (row.epoch == stored.epoch and not stored.live)",
        "row.epoch < stored.epoch",
        _MACHINE,
    ),
    Mutant(
        "keep entries that are missing from an announcement",
        "presence_actors/core/replica/writer.py",
        "in stored if row.key not in attachment.keys",
        "in stored if False",
        _MACHINE,
    ),
    Mutant(
        "promise nothing when idle",
        _REPLICA,
        "        self._store.promise(now)\n",
        "",
        _SCENARIOS,
        "one_way or silence",
    ),
    Mutant(
        "apply a combined promise to the presence map only",
        _REPLICA,
        "for which in (PRESENCE, DURABLE):",
        "for which in (PRESENCE,):",
        "tests/property/test_promises.py",
    ),
    Mutant(
        "claim the components of a zone whose rows are withheld",
        _ROUNDS,
        "seen=(_without_zones(seen[0], peer.hears), _without_zones(seen[1], peer.hears)),",
        "seen=seen,",
        _RELAYS,
        "third_zone_relays",
    ),
    Mutant(
        "relay nothing of a zone that was heard once",
        _ROUNDS,
        "peer.heard_at is not None and peer.heard_at > oldest",
        "peer.heard_at is not None",
        _RELAYS,
        "third_zone_relays",
    ),
    Mutant(
        "relay no record that was withheld before",
        _TRANSFER,
        "            self._rescan(released)\n",
        "            pass\n",
        _RELAYS,
        "third_zone_relays",
    ),
    Mutant(
        "merge a delta that follows a lost one",
        "presence_actors/core/replica/peers/gossip.py",
        "if delta.follows and delta.follows != transfer.accepted:",
        "if False:",
        _PIPELINE,
        "steady",
    ),
    Mutant(
        "continue after a loss instead of going back",
        _TRANSFER,
        "self._awaits = self._after, 0, 0, False",
        "self._awaits = self._sent, 0, 0, False",
        _PIPELINE,
        "steady",
    ),
    Mutant(
        "acknowledge a body that has no attachment",
        _WORKER,
        "                stream.is_open = False\n",
        "",
        "tests/unit/core/replica/test_worker.py",
    ),
    Mutant(
        "treat a restarted worker's entries as reachable while their gateway may live",
        "presence_actors/core/replica/reachability.py",
        "is_replaced and all(",
        "is_replaced and any(",
        "tests/unit/core/replica/test_reachability.py",
    ),
    Mutant(
        "let the later of two intents win over invisible",
        "presence_actors/core/epochs.py",
        "min(turn, _TURN_MAX) << _TIME_BITS",
        "0",
        _USERS,
        "private_one_wins",
    ),
    Mutant(
        "date an intent by the gateway's own clock",
        "presence_actors/core/gateway/sessions/intents.py",
        "self._upstreams.clock.wall()",
        "now.wall",
        "tests/simulation/test_intent_order.py",
        "wrong_clock",
    ),
    Mutant(
        "date an intent when a stalled gateway reads it",
        "presence_actors/core/shared/lease.py",
        "self._stalled_at if self.is_active(now) else now",
        "now",
        "tests/simulation/test_intent_order.py",
    ),
    Mutant(
        "omit full keys after a part instead of after a complete transfer",
        _TRANSFER,
        "limit=GOSSIP_ROWS_MAX, known=self._keys_upto",
        "limit=GOSSIP_ROWS_MAX",
        "tests/unit/core/replica/peers/test_repair.py",
    ),
    Mutant(
        "accept a key that does not match its hash",
        "crdt/lww_map.py",
        "elif hasher.words_of(key) == (topic_word, word):",
        "elif hasher.words_of(key):",
        "tests/unit/crdt/test_unpacking.py",
    ),
    Mutant(
        "do not notify a holder that a batch superseded its entry",
        "presence_actors/core/replica/store.py",
        "wanted | lost & (replaced.statuses > 0)",
        "wanted",
        "tests/unit/core/replica/test_machine_among_peers.py",
    ),
    # Equivalent to stamping a tombstone with the time of expiry in a map without epochs.
    Mutant(
        "let an expiry supersede a resume",
        "presence_actors/core/gateway/sessions/session.py",
        "            epoch=entry.epoch,\n            status=0,",
        "            epoch=entry.epoch + (1 << 33),\n            status=0,",
        _KNOWN,
        "expiry",
    ),
    Mutant(
        "accept a promise with an unseen base",
        "crdt/columnar_map.py",
        "self.require_acceptable(base, new, clock, wall_ms)",
        "self.require_acceptable(VersionVector(), new, clock, wall_ms)",
        _LAWS,
    ),
    Mutant(
        "clamp a stamp from the far future",
        "crdt/hlc.py",
        "raise StampTooFar(stamp, wall_ms, self._drift_ms_max)",
        "stamp = pack_stamp(wall_ms + self._drift_ms_max, 0)",
        "tests/unit/crdt/test_hlc.py",
    ),
    Mutant(
        "drop a tombstone before the horizon",
        "presence_actors/core/replica/store.py",
        "self._horizon.drop_before(now.wall)",
        "self._horizon.drop_before(now.wall + self._horizon.horizon_ms)",
        "tests/unit/core/replica/test_store.py",
    ),
    Mutant(
        "skip the grace period when a gateway dies",
        _LIVENESS,
        "contact.since >= knobs.lost_grace_ms",
        "contact.since >= 0",
        "tests/unit/core/replica/gateways/test_liveness.py",
    ),
    Mutant(
        "leave the send window unbounded",
        "presence_actors/core/shared/reliable_stream.py",
        "return len(self._unacknowledged) < SEGMENTS_UNACKNOWLEDGED_MAX",
        "return True",
        "tests/unit/core/shared/test_reliable_stream.py",
    ),
    Mutant(
        "keep a late beat for the next slot",
        _ATTACHED,
        "return is_on_time and not beat.relays",
        "return not beat.relays",
        "tests/simulation/test_pulse.py",
        "miss_their_slots",
    ),
    Mutant(
        "let the load of a login wait for its slot",
        "presence_actors/core/gateway/upstream/shard.py",
        "self._is_hurried |= topic in self._watch",
        "pass",
        "tests/simulation/test_pulse.py",
        "a_login",
    ),
    Mutant(
        "accept a segment after a gap",
        "presence_actors/core/shared/reliable_stream.py",
        "if not segment.bodies or segment.sequence > self.received + 1:",
        "if not segment.bodies:",
        "tests/unit/core/shared/test_reliable_stream.py",
        "despite_loss",
    ),
    Mutant(
        "drop unacknowledged tombstones when a stream ends",
        "presence_actors/core/gateway/upstream/shard.py",
        "self._rows.put_back(row)",
        "pass",
        "tests/unit/core/gateway/upstream/test_shared_stream.py",
    ),
    Mutant(
        "say only in the last part that a replica is unsynced",
        _ATTACHED,
        "more and not is_unsynced",
        "more",
        "tests/simulation/test_parts.py",
        "unsynced",
    ),
    Mutant(
        "sweep all topics in one tick",
        "presence_actors/core/gateway/topics/schedule.py",
        "left -= work",
        "left -= 0 * work",
        "tests/simulation/test_tick_work.py",
    ),
    Mutant(
        "send an intent to a replica that is about to sync",
        "presence_actors/core/gateway/upstream/upstreams.py",
        "holds_intents=is_young and not is_synced",
        "holds_intents=False",
        "tests/unit/core/gateway/upstream/test_shared_stream.py",
    ),
    Mutant(
        "attach again on every beat while the own worker is not synced",
        "presence_actors/core/gateway/upstream/upstreams.py",
        "is_better = not is_synced or best == self._own_worker",
        "is_better = True",
        "tests/unit/core/gateway/upstream/test_upstreams.py",
        "own_worker",
    ),
    Mutant(
        "end a gateway's entries before its announcement is complete",
        _REPLICA,
        "        if attachment.whole:",
        "        if True:",
        "tests/unit/core/replica/test_parts.py",
    ),
    Mutant(
        "accept an outdated announcement",
        _REPLICA,
        " or self._has_moved_on(message)",
        "",
        _MACHINE,
    ),
    Mutant(
        "resume from the replica's vector instead of the client's cursor",
        "presence_actors/core/gateway/topics/subscriptions.py",
        "theirs, keys = pending.cursor, view",
        "theirs, keys = pending.cursor and self._upstream(view).progress.vectors[PRESENCE], view",
        _RESUME,
        "misses_nothing",
    ),
    Mutant(
        "withhold tombstones of unpublished entries from a subscriber that is ahead",
        "presence_actors/core/gateway/topics/rooms.py",
        "and self.resumed.is_ahead\n                    and",
        "and False and",
        _RESUME,
        "misses_nothing",
    ),
    Mutant(
        "skip rows already sent when the peer may fully resync their origin",
        _TRANSFER,
        "full_resync = source.vector.origins() - acked.origins()",
        "full_resync = frozenset[Origin]()",
        "tests/simulation/test_horizon_model.py",
        "never_heard",
    ),
    Mutant(
        "count a row as seen after an older version overwrote it",
        "presence_actors/core/shared/cursors.py",
        "newer = [origin for origin, stamp in beyond.items() if stamp >= oldest]",
        "newer: list[Origin] = []",
        _RESUME,
        "older_change",
    ),
    Mutant(
        "resume from before the horizon",
        "presence_actors/core/gateway/topics/room_frames.py",
        "is_stale(theirs, ours",
        "False and is_stale(theirs, ours",
        "tests/unit/core/gateway/topics/test_subscriptions.py",
        "horizon",
    ),
    Mutant(
        "keep entries that a snapshot omits",
        "presence_actors/core/session/presence_state.py",
        "for ref in [ref for ref in room.entries if ref not in snapshot]:",
        "for ref in list[str]():",
        _RESUME,
        "misses_nothing",
    ),
    Mutant(
        "resume a key range from the cursor of another range",
        "presence_actors/core/shared/cursors.py",
        "if mark.startswith(_RANGE) and mark != mark_of_range(keys):",
        "if False:",
        "tests/unit/core/shared/test_cursors.py",
        "part_of_a_room",
    ),
    Mutant(
        "send the whole diff to a subscriber of a key range",
        "presence_actors/core/gateway/topics/room_frames.py",
        "        part = filter_diff(diff, keys)\n",
        "        part = diff\n",
        "tests/simulation/test_key_ranges.py",
    ),
    Mutant(
        "move shards whenever a worker changes its machine",
        "presence_actors/core/shared/placement.py",
        " and spread(wanted) > spread(layout)",
        "",
        "tests/unit/core/shared/test_moves.py",
        "spread_without_a_gain",
    ),
    Mutant(
        "treat clients as gone while they reconnect after a restart",
        "presence_actors/core/gateway/upstream/health.py",
        "return began > max(",
        "return False and began > max(",
        "tests/simulation/test_whole_restarts.py",
    ),
    Mutant(
        "show unreachable devices of invisible users",
        "presence_actors/core/gateway/topics/rooms.py",
        " or row.key[1] in self._invisible",
        "",
        "tests/simulation/test_invisible.py",
        "behind_a_cut",
    ),
    Mutant(
        "let gateways drop intents that no disk has",
        "presence_actors/core/replica/writer.py",
        "if is_heard and is_saved and",
        "if is_heard and",
        "tests/simulation/test_settled_intents.py",
        "loss_of_all_replicas and none",
    ),
    Mutant(
        "show entries that are silent for longer than the gateway has intents",
        "presence_actors/core/gateway/topics/statuses.py",
        "return is_old or not",
        "return not",
        "tests/simulation/test_settled_intents.py",
        "omits_entries",
    ),
    Mutant(
        "omit the goodbye from the record of an invisible intent",
        "presence_actors/core/replica/records/user_records.py",
        "msgspec.structs.replace(intent, instead=instead)",
        "intent",
        "tests/simulation/test_invisible.py",
        "looks_like_a_goodbye",
    ),
    Mutant(
        "serve before the peers' files have been merged",
        "presence_actors/core/replica/reachability.py",
        "awaits_handover or not self._gossip.all_sent_records()",
        "awaits_handover",
        "tests/simulation/test_disks.py",
        "stays_hidden",
    ),
    Mutant(
        "serve before all handovers have ended",
        "presence_actors/core/replica/reachability.py",
        "awaits_handover or not self._gossip.all_sent_records()",
        "not self._gossip.all_sent_records()",
        "tests/simulation/test_disks.py",
        "stays_hidden",
    ),
    Mutant(
        "discard a file that a receiver could not save",
        "presence_actors/core/replica/persistence.py",
        "self.is_all_saved &= ack.is_saved",
        "pass",
        "tests/simulation/test_disks.py",
        "cannot_save",
    ),
    Mutant(
        "save intents only with the periodic save",
        "presence_actors/core/replica/disk_writer.py",
        "if self._has_failed or not self._urgent():",
        "if True:",
        "tests/simulation/test_disks.py",
        "after_100_ms",
    ),
    Mutant(
        "let an older intent with a greater turn reveal a user",
        "presence_actors/core/replica/records/user_records.py",
        "again.append(record)",
        "pass",
        "tests/simulation/test_disks.py",
        "does_not_reveal",
    ),
    Mutant(
        "ignore rules at a replica that the attached one cannot reach",
        "presence_actors/core/gateway/upstream/shard.py",
        "self.queue.forward(DURABLE, records)",
        "pass",
        _PERMISSIONS,
        "s_authz",
    ),
    Mutant(
        "send the leaves of a blocked user in the diff that all subscribers share",
        "presence_actors/core/gateway/topics/room_frames.py",
        "users.update(leave.key for leave in message.leaves)",
        "pass",
        _PERMISSIONS,
        "s_authz",
    ),
    Mutant(
        "let a permit outlive its expiry on an open connection",
        "presence_actors/core/gateway/clients/permissions.py",
        "self._expiries.take_expired(now.instant)))",
        "self._expiries.take_expired(now.instant)[:0]))",
        _PERMISSIONS,
        "s_authz",
    ),
    Mutant(
        "give a shard that returns its worker's old origin",
        _WORKER,
        "self._node if before is None else successor_of(before, start_wall_ms=now.wall)",
        "self._node",
        _CHANGES,
        "own_writes",
    ),
    Mutant(
        "release a replica before the others have saved its records",
        _ROUNDS,
        "(durable if self.saved is None else self.saved)[origin]",
        "durable[origin]",
        _CHANGES,
        "has_saved",
    ),
    Mutant(
        "leave the entries of a removed worker to nobody",
        _REPLICA,
        "is_leader=is_leader",
        "is_leader=False",
        _CHANGES,
        "lost_for_good",
    ),
    Mutant(
        "keep a forgotten user in a gateway's transitions",
        "presence_actors/core/gateway/clients/permissions.py",
        "self._gateway.registry.history.ring.note_marker()",
        "pass",
        "tests/simulation/test_explanations.py",
        "forgetting",
    ),
    Mutant(
        "leave an offline without its mark during a silence",
        "presence_actors/core/gateway/topics/statuses.py",
        "return msgspec.structs.replace(status, as_of=since)",
        "return status",
        _PROMISE,
        "no_breach and 11",
    ),
    Mutant(
        "end the sessions of a dead gateway while their clients are turned away",
        _LIVENESS,
        "may_end = is_overdue or not self._awaited.left_ms(now.instant)",
        "may_end = True",
        "tests/simulation/test_overload.py",
        "until_it_is_back and kill",
    ),
    Mutant(
        "ignore that another gateway turns clients away",
        "presence_actors/core/gateway/upstream/upstreams.py",
        "self.awaited.note(message.awaits_ms, now.instant)",
        "pass",
        "tests/simulation/test_overload.py",
        "until_it_is_back and drain",
    ),
    Mutant(
        "take the silence of a gateway for its death",
        _LIVENESS,
        "is_overdue = unheard_ms >= self._after_ms + knobs.unreachable_ms_max",
        "is_overdue = unheard_ms >= self._after_ms",
        _PROMISE,
        "no_breach and 10",
    ),
    Mutant(
        "let a repeated invisible only fill a gap",
        "presence_actors/core/gateway/sessions/intents.py",
        "if restated and intent.status == IntentStatus.INVISIBLE and intent.made is not None:",
        "if False:",
        _PROMISE,
        "roams_across_a_cut",
    ),
    Mutant(
        "name an invisible sender",
        "presence_actors/core/gateway/clients/broadcasts.py",
        "user == session.user and not self._is_invisible(session)",
        "user == session.user",
        "tests/unit/core/gateway/clients/test_broadcasts.py",
        "invisible_sender",
    ),
    Mutant(
        "deliver the message of an invisible sender without its name",
        "presence_actors/core/gateway/clients/broadcasts.py",
        "if is_named or isinstance(message, Broadcast):",
        "if True:",
        "tests/simulation/test_messages.py",
        "invisible_user",
    ),
)
