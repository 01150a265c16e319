"""The content of the record files in `records-v*`. Never change it: later versions add to it."""

from msgspec.msgpack import encode

from crdt import LWWMap, Row, VersionVector
from presence_actors.core.replica.records.erasure import receipt
from presence_actors.core.shared import groups, rules, trigger_records
from presence_actors.core.shared import rules as markers
from presence_actors.core.stored import SessionNote, Sessions, ShardChanges, ShardKey
from presence_actors.core.trigger_views import Outcome
from presence_actors.core.values import (
    Goodbye,
    IntentValue,
    LastSeenValue,
    NotifiedValue,
    TimedActivity,
    encode_value,
)

AT = 1_790_000_000_000
W0, W1 = "a/w0/01a0c4506c00000000000000000a", "b/w1/01a0c4506c00000000000000000b"
G0 = "a/g0/01a0c4506c00000000000000000c"
KEY, OTHER_KEY = ShardKey(2, 0), ShardKey(2, 1)
ODD_USER = "Zoë/名前 \N{GRINNING FACE}\0'\""


def record(user, kind, epoch, value, *, holder="", origin=W0, namespace="default", stamp=1):
    key = (f"{namespace}/user:{user}", user, kind)
    return Row(key, (AT << 16) + stamp, origin, epoch, 1, holder, encode_value(value))


#: The values as objects, so that a change to their encoding fails the test of the golden file.
VALUES = {
    "invisible": IntentValue("invisible", "", "", None, Goodbye(AT, "left", "lunch", "x", AT + 5)),
    "dnd": IntentValue("dnd", "in a meeting", "\N{CALENDAR}", AT + 60_000, restated=True),
    "last_seen": LastSeenValue(AT, "timeout"),
    "told": NotifiedValue("online", 1, "offline", AT),
}
CHANGES = [
    ShardChanges(
        KEY,
        [
            record("alice", "intent", 1 << 42 | AT, VALUES["invisible"], holder="*"),
            record("alice", "last_seen", AT, VALUES["last_seen"], origin=W1, stamp=2),
            # An epoch above the range of SQLite's integers.
            record("007", "told", 0xF0000000 << 32 | 1, VALUES["told"], stamp=3),
        ],
        VersionVector({W0: (AT << 16) + 9, W1: (AT << 16) + 2}),
        Sessions([SessionNote(("default/user:007", "007", "s1"), W0, G0)], {W0: AT + 2_000}),
    ),
    ShardChanges(
        OTHER_KEY,
        [record(ODD_USER, "intent", AT, VALUES["dnd"], namespace="acme")],
        VersionVector({W0: (AT << 16) + 1}),
        Sessions([], {}),
    ),
]
_BLOCK = rules.switched_on(rules.rule_key("default", "bob", "hides/alice"), AT, Goodbye(AT, "left"))
_LIFTED = rules.switched_off(rules.rule_key("default", "eve", "hides/007"), AT + 5, _BLOCK)
RULES = [
    row._replace(stamp=(AT << 16) + 4 + number, origin=W0)
    for number, row in enumerate(
        [
            _BLOCK,
            _LIFTED._replace(value=bytes.fromhex("92c0c0")),  # Without its time.
            rules.revocation(rules.rule_key("default", "alice", "revoked"), AT, ends=None),
            rules.revocation(rules.rule_key("acme", rules.ALL, "revoked_id/7"), AT, ends=AT + 9),
        ]
    )
]
MARKER = markers.Marker(AT, bytes(range(16)))
_RECEIPT = receipt(LWWMap(drift_ms_max=0), "a/w0", VersionVector({W0: 7}), AT)
CHANGES_V2 = [
    ShardChanges(
        KEY,
        [
            *CHANGES[0].records,
            *RULES,
            markers.marker_row("default", ODD_USER, MARKER, kept_ms=9)._replace(
                stamp=(AT << 16) + 8, origin=W0
            ),
            _RECEIPT._replace(stamp=(AT << 16) + 9, origin=W0),
        ],
        CHANGES[0].vector,
        Sessions([SessionNote(("default/user:007", "007", "s1"), W0, G0, 5)], {W0: AT + 2_000}),
    ),
    CHANGES[1],
]
#: The same version with two zones. Readers of the first four fields skip the fifth.
TOLD_IN_ZONES = NotifiedValue("online", 1, "offline", AT, {"a": True, "b": False})
CHANGES_IN_ZONES = [
    ShardChanges(
        KEY,
        [record("007", "told", 7 << 32 | 1, TOLD_IN_ZONES)],
        VersionVector({W0: (AT << 16) + 1}),
        Sessions([], {}),
    )
]
#: The same version with an activity, a cleared one, and one in a block.
PUSH = TimedActivity("push", {"on": "mobile"}, AT + 60_000, offline=True)
_PUSH, _CALL = (rules.rule_key("default", "alice", f"activity/{one}") for one in ("push", "call"))
_ACTIVITIES = [
    rules.activity_row(_PUSH, AT, PUSH.data, PUSH.until, offline=True),
    rules.activity_row(_CALL, AT),
    rules.switched_on(_BLOCK.key, AT, Goodbye(AT, "left", activities=(PUSH,))),
]
CHANGES_WITH_ACTIVITIES = [
    ShardChanges(
        KEY,
        [row._replace(stamp=(AT << 16) + n, origin=W0) for n, row in enumerate(_ACTIVITIES)],
        VersionVector({W0: (AT << 16) + 2}),
        Sessions([], {}),
    )
]
#: The same version with an incomplete block, and an activity that was cleared after it.
_KEPT = [
    rules.switched_on(_BLOCK.key, AT + 1, Goodbye(incomplete_at=AT + 1)),
    rules.with_earlier_versions(rules.activity_row(_PUSH, AT + 2), _ACTIVITIES[0], [AT + 1]),
]
CHANGES_WITH_VERSIONS = [
    ShardChanges(
        KEY,
        [row._replace(stamp=(AT << 16) + n, origin=W0) for n, row in enumerate(_KEPT)],
        VersionVector({W0: (AT << 16) + 1}),
        Sessions([], {}),
    )
]
#: The same version with the times of a lifted block and of an amendment.
AMENDED = IntentValue("dnd", "lunch", "", None, amended=AT + 5)
CHANGES_WITH_TIMES = [
    ShardChanges(
        KEY,
        [
            record("007", "intent", AT + 1, AMENDED),
            _LIFTED._replace(stamp=(AT << 16) + 2, origin=W0, value=encode([None, None, AT + 5])),
        ],
        VersionVector({W0: (AT << 16) + 2}),
        Sessions([], {}),
    )
]
#: The same version with the ends of hidings, and with a text that expires by itself.
HIDDEN_AGAIN = IntentValue("invisible", "lunch", "", None, text_until=AT + 9, shown_from=AT - 5)
CHANGES_WITH_HIDINGS = [
    ShardChanges(
        KEY,
        [
            record("007", "intent", AT + 1, HIDDEN_AGAIN),
            _LIFTED._replace(stamp=(AT << 16) + 2, origin=W0),
        ],
        VersionVector({W0: (AT << 16) + 2}),
        Sessions([], {}),
    )
]
#: The same version with a trigger for a leave, an `offline` and an empty room, and an ended one.
_SET = trigger_records.TriggerValue(set_at=AT, after_ms=15_000, zone="a")
_ARMED = [
    trigger_records.armed(trigger_records.trigger_key("default", *names), AT + 1, _SET)
    for names in (
        ("seat-1", "eve", "room:table"),
        ("shift/2", "eve", None),
        ("game-3", None, "room:table"),
        ("seat-0", "007", "room:table"),
    )
]
_POSTED = trigger_records.ended(_ARMED[3], Outcome.ACCEPTED, AT + 15_009, "left", AT + 5)
CHANGES_WITH_TRIGGERS = [
    ShardChanges(
        KEY,
        [
            row._replace(stamp=(AT << 16) + n, origin=W0)
            for n, row in enumerate([*_ARMED[:3], _POSTED])
        ],
        VersionVector({W0: (AT << 16) + 3}),
        Sessions([], {}),
    )
]


#: The same version with the progress of triggers: she is gone, is there, and was there at a stop.
ABSENCE = trigger_records.Absence(AT + 9_000, AT + 5_000, "timeout", AT + 5, jumped_ms=4_000)
CHANGES_WITH_PROGRESS = [
    ShardChanges(
        KEY,
        [
            trigger_records.progress_row(
                trigger_records.progress_key(trigger.key), AT + 9_000, absence, heard_at=heard_at
            )._replace(stamp=(AT << 16) + n, origin=W0)
            for n, (trigger, absence, heard_at) in enumerate(
                zip(_ARMED, (ABSENCE, None, None), (None, None, AT + 9_000), strict=False)
            )
        ],
        VersionVector({W0: (AT << 16) + 2}),
        Sessions([], {}),
    )
]
#: The same version with a group: two members, a removed one, and the time of the declaration.
_GROUP = groups.group_topic("acme", "staff/eu")
_MEMBERS = [
    groups.member_row(_GROUP, "007", "", AT),
    groups.member_row(_GROUP, "zoë/2", "Zoë Lee", AT),
    groups.member_row(_GROUP, "eve", None, AT + 1),
    groups.declared_row(_GROUP, AT),
]
CHANGES_WITH_GROUP = [
    ShardChanges(
        KEY,
        [row._replace(stamp=(AT << 16) + n, origin=W0) for n, row in enumerate(_MEMBERS)],
        VersionVector({W0: (AT << 16) + 3}),
        Sessions([], {}),
    )
]


#: The same version with a trigger for an arrival, and a status that ends before its text.
QUIET_HOURS = IntentValue("dnd", "on leave", "", None, amended=AT, status_until=AT + 60_000)
CHANGES_WITH_ARRIVALS = [
    ShardChanges(
        KEY,
        [
            record("eve", "intent", AT + 1, QUIET_HOURS),
            trigger_records.armed(
                trigger_records.trigger_key("default", "call-1", "eve", "room:table", is_back=True),
                AT + 1,
                trigger_records.TriggerValue(set_at=AT, zone="a"),
            )._replace(stamp=(AT << 16) + 2, origin=W0),
        ],
        VersionVector({W0: (AT << 16) + 2}),
        Sessions([], {}),
    )
]


def as_changes(shards):
    """Return stored shards in the form of `CHANGES`."""
    return [
        ShardChanges(
            one.key, sorted(one.records, key=lambda row: row.stamp), one.vector, one.sessions
        )
        for one in shards
    ]
