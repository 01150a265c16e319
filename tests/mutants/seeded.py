"""Bugs that the tests must notice: a replacement in a file each, and the tests that catch it."""

from __future__ import annotations

from typing import Final, NamedTuple

__all__ = ["MUTANTS", "Mutant"]

_MAP: Final = "crdt/lww_map.py"
_FANOUT: Final = "presence_actors/core/replica/attached_gateways.py"
_FLOW: Final = "presence_actors/core/replica/transfer.py"
_REPLICA: Final = "presence_actors/core/replica/machine.py"
_LAWS: Final = "tests/unit/crdt/test_counterexamples.py"
_SCENARIOS: Final = "tests/simulation/test_scenarios.py"
_PEOPLE: Final = "tests/simulation/test_scenarios_of_people.py"
_KNOWN: Final = "tests/simulation/test_known_bugs.py"
_RETURNS: Final = "tests/simulation/test_resume_anywhere.py"
_MACHINE: Final = "tests/unit/core/replica/test_machine.py"


class Mutant(NamedTuple):
    """A bug.

    Attributes:
        name: What it does.
        file: The file that it is in.
        old: What stands there, once.
        new: What stands there instead.
        tests: The file of tests that catches it.
        only: Words in the names of those tests; all of the file if empty.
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
        "return (row.origin > origin) - (row.origin < origin)",
        "return 0",
        _LAWS,
    ),
    Mutant("ignore the epoch", _MAP, "if row.epoch != epoch:", "if False:", _LAWS),
    Mutant(
        "advance the vector over a lost delta",
        _MAP,
        "columns.require_acceptable(delta.base,",
        "columns.require_acceptable(VersionVector(),",
        _LAWS,
    ),
    Mutant(
        "take covered rows again",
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
        "keep tombstones without the client lease",
        "crdt/horizon.py",
        "            self.client_lease_ms\n            + self.graces_ms",
        "            self.graces_ms",
        "tests/unit/crdt/test_horizon.py",
    ),
    Mutant(
        "let parts advance the vector",
        _FLOW,
        "new = believed_of(source, withheld) if complete else self.acked",
        "new = believed_of(source, withheld)",
        _SCENARIOS,
        "parts",
    ),
    Mutant(
        "do not relay removals",
        _FLOW,
        "delta = PackedDelta(self.acked, new, rows, clock)",
        "delta = PackedDelta(self.acked, new, rows.take(rows.statuses.nonzero()[0]), clock)",
        _SCENARIOS,
        "agreement or third_replica",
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
        "raise the epoch in an end by a third party",
        _REPLICA,
        'status=REMOVED,\n                holder="",',
        'epoch=row.epoch + (1 << 32),\n                status=REMOVED,\n                holder="",',
        _PEOPLE,
        "cut_off_for_long",
    ),
    Mutant(
        "judge at once after a pause",
        _REPLICA,
        "if not self._stall_guard.is_active(self._now.instant):",
        "if True:",
        _SCENARIOS,
        "wakes_up",
    ),
    Mutant(
        "answer from an empty replica",
        "presence_actors/core/replica/orphans.py",
        "ready=ready,",
        "ready=True,",
        "tests/unit/core/replica/test_orphans.py",
    ),
    Mutant(
        "take a repeated announcement after the end",
        _REPLICA,
        "row.epoch < held.epoch or (row.epoch == held.epoch and not held.live)",
        "row.epoch < held.epoch",
        _MACHINE,
    ),
    Mutant(
        "end nothing that an announcement lacks",
        _REPLICA,
        "in held if row.key not in attachment.keys",
        "in held if False",
        _MACHINE,
    ),
    Mutant(
        "promise nothing when idle",
        _REPLICA,
        "            self._store.promise(self._now)\n",
        "",
        _SCENARIOS,
        "one_way or silence",
    ),
    Mutant(
        "take of a promise for both maps only what it says of entries",
        _REPLICA,
        "for which in (PRESENCE, DURABLE):\n                self._take_delta",
        "for which in (PRESENCE,):\n                self._take_delta",
        "tests/property/test_promises.py",
    ),
    Mutant(
        "let the later of two choices win, not the private one",
        "presence_actors/core/shared/intent_order.py",
        "min(turn, _TURN_MAX) << _TIME_BITS",
        "0",
        _PEOPLE,
        "private_one_wins",
    ),
    Mutant(
        "date an intent by the gateway's own clock",
        "presence_actors/core/gateway/intents.py",
        "self._upstreams.clock.wall(now)",
        "now.wall",
        "tests/simulation/test_intent_order.py",
        "wrong_clock",
    ),
    Mutant(
        "date an intent when a stalled gateway reads it",
        "presence_actors/core/shared/stall_guard.py",
        "self._stalled_at if self.is_active(now) else now",
        "now",
        "tests/simulation/test_intent_order.py",
    ),
    Mutant(
        "leave out keys after the end of a part",
        _FLOW,
        "limit=GOSSIP_ROWS_MAX, known=self._known",
        "limit=GOSSIP_ROWS_MAX",
        "tests/unit/core/replica/test_transfer.py",
    ),
    Mutant(
        "take a key with the hash of another one",
        "crdt/unpacking.py",
        "elif hasher.words_of(key) == (topic_word, word):",
        "elif hasher.words_of(key):",
        "tests/unit/crdt/test_unpacking.py",
    ),
    Mutant(
        "tell nobody what a batch took from a gateway",
        "presence_actors/core/replica/merge_result.py",
        "wanted |= lost & (replaced.statuses > 0)",
        "lost.any()",
        "tests/unit/core/replica/test_machine_among_peers.py",
    ),
    # Where stamps alone decided, this would be an expiry stamped with the time of the expiry.
    Mutant(
        "let an expiry beat a return",
        "presence_actors/core/gateway/sessions.py",
        "            epoch=self.entries[topic].epoch,\n            status=0,",
        "            epoch=self.entries[topic].epoch + (1 << 33),\n            status=0,",
        _KNOWN,
        "expiry",
    ),
    Mutant(
        "advance by a promise whose base was not seen",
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
        "return self._horizon.drop_before(now.wall)",
        "return self._horizon.drop_before(now.wall + self._horizon.horizon_ms)",
        "tests/unit/core/replica/test_store.py",
    ),
    Mutant(
        "forget the grace when a gateway dies",
        _FANOUT,
        "span = self._knobs.grace_gateway_ms if dead else",
        "span = 0 if dead else",
        "tests/unit/core/replica/test_attached_gateways.py",
    ),
    Mutant(
        "hold back without a bound",
        "presence_actors/core/shared/reliable_stream.py",
        "return len(self._unacknowledged) >= SEGMENTS_UNACKNOWLEDGED_MAX",
        "return False",
        "tests/unit/core/replica/test_attached_gateways.py",
    ),
    Mutant(
        "end what a gateway holds before it has told all of it",
        _REPLICA,
        "        if attachment.whole:",
        "        if True:",
        "tests/simulation/test_parts.py",
        "a_crowd",
    ),
    Mutant(
        "take a late announcement",
        _REPLICA,
        "if self._has_moved_on(message):",
        "if False:",
        _MACHINE,
    ),
    Mutant(
        "resume from what the replica has seen, not from what the client has",
        "presence_actors/core/gateway/subscriptions.py",
        "seen, keys = waiting.cursor, view",
        "seen, keys = waiting.cursor and self._link(view).progress.vectors[PRESENCE], view",
        _RETURNS,
        "misses_nothing",
    ),
    Mutant(
        "tell whoever was ahead nothing of ends that were never shown here",
        "presence_actors/core/gateway/topic_view.py",
        "if row is not None and not row.live and self.resumed.is_ahead:",
        "if False:",
        _RETURNS,
        "misses_nothing",
    ),
    Mutant(
        "keep from a peer what it is thought to have of whom it replaces as a whole",
        _FLOW,
        "anew = source.vector.origins() - self.acked.origins()",
        "anew = frozenset[Origin]()",
        "tests/simulation/test_horizon_model.py",
        "never_heard",
    ),
    Mutant(
        "count as seen what was followed by older news",
        "presence_actors/core/shared/cursors.py",
        "newer = [origin for origin, stamp in beyond.items() if stamp >= oldest]",
        "newer: list[Origin] = []",
        _RETURNS,
        "older_change",
    ),
    Mutant(
        "resume from before the horizon",
        "presence_actors/core/gateway/subscriptions.py",
        "if is_stale(seen, ours",
        "if False and is_stale(seen, ours",
        _RETURNS,
        "misses_nothing",
    ),
    Mutant(
        "keep what a snapshot leaves out",
        "presence_actors/core/session/presence_state.py",
        "for ref in [ref for ref in picture.entries if ref not in whole]:",
        "for ref in list[str]():",
        _RETURNS,
        "misses_nothing",
    ),
    Mutant(
        "go on with one part of a room from the cursor of another one",
        "presence_actors/core/shared/cursors.py",
        "if mark.startswith(_RANGE) and mark != mark_of_range(keys):",
        "if False:",
        "tests/unit/core/shared/test_cursors.py",
        "part_of_a_room",
    ),
    Mutant(
        "tell all of a difference to who looks at a part",
        "presence_actors/core/gateway/subscriber_frames.py",
        "        part = filter_diff(diff, keys)\n",
        "        part = diff\n",
        "tests/simulation/test_key_ranges.py",
    ),
    Mutant(
        "place shards anew whenever a worker comes or moves",
        "presence_actors/core/shared/placement.py",
        "return dict(before) or {",
        "return {",
        "tests/simulation/test_sim.py",
        "come_late_and_change_machines",
    ),
    Mutant(
        "take clients for gone that are on their way back",
        "presence_actors/core/gateway/restart_grace.py",
        "return began > max(",
        "return False and began > max(",
        "tests/simulation/test_whole_restarts.py",
    ),
    Mutant(
        "show devices of invisible users that nobody can end",
        "presence_actors/core/gateway/topic_view.py",
        " or row.key[1] in self._invisible",
        "",
        "tests/simulation/test_invisible.py",
        "behind_a_cut",
    ),
    Mutant(
        "keep the time and the reason of hiding to oneself",
        "presence_actors/core/replica/user_records.py",
        "msgspec.structs.replace(intent, instead=instead)",
        "intent",
        "tests/simulation/test_invisible.py",
        "looks_like_a_goodbye",
    ),
)
