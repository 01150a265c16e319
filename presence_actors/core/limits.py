"""Everything has a limit; beside each stands what happens there."""

from __future__ import annotations

from typing import Final

__all__ = [
    "BAD_FRAMES_MAX",
    "BROADCASTS_PER_SECOND_MAX",
    "BROADCAST_BYTES_PER_SECOND_MAX",
    "BROADCAST_DEPTH_MAX",
    "CARRIED_LEASE_MS_MAX",
    "CARRIED_LEASE_MS_MIN",
    "CLIENT_FRAME_BYTES_MAX",
    "COMMANDS_PENDING_MAX",
    "CROWD_ENTRIES",
    "CROWD_REST_MS",
    "DEAD_NOTICES_MAX",
    "DEVICE_CHARACTERS_MAX",
    "DROPPED_ROWS_MAX",
    "DUE_AT_ONCE",
    "EMOJI_CHARACTERS_MAX",
    "ENTRIES_PER_PART_MAX",
    "ENTRIES_SORTED_MAX",
    "EVENT_ID_CHARACTERS_MAX",
    "GOSSIP_ROWS_MAX",
    "GUEST_LEASE_MS_MIN",
    "HTTP_SESSIONS_PER_USER_MAX",
    "ID_CHARACTERS_MAX",
    "LAG_BRIEF_MS",
    "LAG_MEMORY_MS",
    "LAG_MS_MAX",
    "LAG_STATE_MS",
    "META_BYTES_MAX",
    "META_DEPTH_MAX",
    "NOTICES_FLYING_MAX",
    "NOTICE_ANSWER_MS_MAX",
    "NOTICE_RETRY_MS_MAX",
    "NOTICE_RETRY_MS_MIN",
    "NOTICE_SPAN_MS_MAX",
    "PARTS_UNACKNOWLEDGED_MAX",
    "PASSED_ON_BYTES_PER_SECOND_MAX",
    "QUERY_ENTRIES_MAX",
    "QUERY_TOPICS_MAX",
    "REQUESTS_PER_SECOND_MAX",
    "REQUESTS_REST_MS",
    "RESUME_MAX",
    "RETURNS_PER_SECOND",
    "ROOMS_PER_SESSION_MAX",
    "ROWS_PER_SEGMENT_MAX",
    "SEGMENTS_UNACKNOWLEDGED_MAX",
    "SERVER_FRAME_BYTES_MAX",
    "STOCK_FRAME_BYTES_MAX",
    "SUBSCRIPTIONS_PER_CONNECTION_MAX",
    "TEXT_CHARACTERS_MAX",
    "TOMBSTONES_PER_TOPIC_VIEW_MAX",
    "TOPICS_PER_SEGMENT_MAX",
    "UNSENT_BYTES_MAX",
]

#: Bytes of one frame from a client. Beyond: close 1009.
CLIENT_FRAME_BYTES_MAX: Final = 64 * 1024
#: Up to this, a longer frame of a stock client gets an error, and the connection stays.
#: Beyond: close 1009.
#: A connection keeps a buffer as long as the longest frame that it has received.
STOCK_FRAME_BYTES_MAX: Final = 1024 * 1024
#: Bytes of one frame to a client that we aim at: snapshots go in parts below it.
SERVER_FRAME_BYTES_MAX: Final = 256 * 1024
#: Entries in one part of a snapshot (a typical entry has 150 bytes).
ENTRIES_PER_PART_MAX: Final = 500
#: Entries that a gateway looks through in one turn for subscribers who want a range of users each.
#: Beyond: they get their part in the next turns, so that nobody else waits for all of them.
ENTRIES_SORTED_MAX: Final = 50_000
#: What one client may ask for in a second, and at once: changes, subscriptions, choices. Beyond:
#: `rate_limited`. Ours keep a hundred rooms, and say all of them again when they return.
REQUESTS_PER_SECOND_MAX: Final = 500
#: And then all is refused for so long.
REQUESTS_REST_MS: Final = 1_000
#: Unreadable frames of one connection. Beyond: close 4400.
BAD_FRAMES_MAX: Final = 5
#: Characters of a topic, user or session. Beyond: `too_long`.
ID_CHARACTERS_MAX: Final = 128
#: Characters of a device word. Beyond: `too_long`.
DEVICE_CHARACTERS_MAX: Final = 32
#: Characters of a status text and of an emoji. Beyond: `too_long`.
TEXT_CHARACTERS_MAX: Final = 140
EMOJI_CHARACTERS_MAX: Final = 16
#: Encoded bytes of one meta. Beyond: `too_long`.
META_BYTES_MAX: Final = 4 * 1024
#: Nesting of one meta. Beyond: `bad_frame`.
META_DEPTH_MAX: Final = 8
#: Entries that joined or left a room in one tick. Beyond: its next tick is that much later. Where
#: many come at once more follow, and each frame goes to all who are there already.
CROWD_ENTRIES: Final = 10
CROWD_REST_MS: Final = 100
#: Characters of a cursor as the id of an event: it comes back in a header, whose line HTTP servers
#: bound at 8 kB. Beyond: no id, and whoever resumes gets everything again.
EVENT_ID_CHARACTERS_MAX: Final = 6_000
#: Rooms that one session is in. Beyond: `too_many`.
ROOMS_PER_SESSION_MAX: Final = 100
#: Topics and users that one connection watches. Beyond: `too_many`.
SUBSCRIPTIONS_PER_CONNECTION_MAX: Final = 2_000
#: Resume attempts of one session: half of an epoch's 64 bits. Beyond: `bad_frame`.
RESUME_MAX: Final = (1 << 31) - 1
#: Clients of a gateway that ends which come to the others in a second. Beyond: they are told to
#: come closer together, since their sessions' graces end.
RETURNS_PER_SECOND: Final = 400
#: How long a gateway believes in a silent guest at least. A stock client beats every 25 or 30 s,
#: and once a minute where a browser slows down the timers of a hidden page. Beyond: close 4508.
GUEST_LEASE_MS_MIN: Final = 90_000
#: Topics and users of one query. Beyond: HTTP 400.
QUERY_TOPICS_MAX: Final = 1_000
#: Entries in the answer to one query. Beyond: further pages.
QUERY_ENTRIES_MAX: Final = 1_000
#: Acts of app servers that wait for a replica to have them. Beyond: `unavailable`.
COMMANDS_PENDING_MAX: Final = 1_000
#: How long a gateway believes in a device that posts: as long as that asks for, within these.
#: Beyond: `bad_frame`.
CARRIED_LEASE_MS_MIN: Final = 5_000
CARRIED_LEASE_MS_MAX: Final = 3_600_000
#: Devices of one user that post to one gateway. Beyond: `too_many`.
HTTP_SESSIONS_PER_USER_MAX: Final = 100
#: Users of one shard of whom app servers are being told. Beyond: their turn comes later, and they
#: are told what is so by then.
NOTICES_FLYING_MAX: Final = 500
#: How long an answer to a notice is waited for: receivers have 15 s, and perhaps a queue before
#: them. Beyond: it counts as not taken.
NOTICE_ANSWER_MS_MAX: Final = 20_000
#: After the first attempt that fails, a notice is tried again after the first of these, then after
#: twice as long each time, up to the second.
NOTICE_RETRY_MS_MIN: Final = 1_000
NOTICE_RETRY_MS_MAX: Final = 300_000
#: For how long a notice is tried: three days. Beyond: it is dead.
NOTICE_SPAN_MS_MAX: Final = 3 * 24 * 3_600_000
#: Dead notices of one shard that are kept for people to see. Beyond: the oldest are forgotten.
DEAD_NOTICES_MAX: Final = 100
#: Rows in one part of a gossip delta. Beyond: further parts.
GOSSIP_ROWS_MAX: Final = 5_000
#: Rows that a replica forgets in one step. Beyond: in the next one, a moment later.
DROPPED_ROWS_MAX: Final = 2_000
#: Rows that a gateway and a replica tell each other in one segment. Beyond: in the next ones. Who
#: took in tens of thousands at once would be silent for so long that it counted as lost.
ROWS_PER_SEGMENT_MAX: Final = 500
#: Topics whose rows are looked up for one segment. Beyond: for the next ones.
TOPICS_PER_SEGMENT_MAX: Final = 500
#: Segments of an attachment that wait for an acknowledgement. Beyond: changes gather, the newest
#: of each row, until the other side has caught up.
SEGMENTS_UNACKNOWLEDGED_MAX: Final = 8
#: The same while something is told that is too long for one segment. Beyond: the other side has its
#: turn first.
PARTS_UNACKNOWLEDGED_MAX: Final = 2
#: Removed rows that a gateway keeps per watched topic so that a cursor can be continued. Beyond:
#: the oldest are forgotten, and an older cursor gets a snapshot instead.
TOMBSTONES_PER_TOPIC_VIEW_MAX: Final = 1_000
#: How long a client may need to read what it is behind with. Beyond: close 4513; it resumes.
LAG_MS_MAX: Final = 30_000
#: How long after it has caught up a client counts as a slow one. Behind again within this: counts
#: only, and behind with those: close 4513. Beyond: all is forgotten.
LAG_MEMORY_MS: Final = 60_000
#: A lag of less than this costs a snapshot, and nothing that is remembered.
LAG_BRIEF_MS: Final = 1_000
#: How often a slow client that knows no counts is shown a room whole, if it changed.
LAG_STATE_MS: Final = 10_000
#: Bytes of answers that wait for a client which is told nothing else until it has read all. Beyond:
#: close 4513.
UNSENT_BYTES_MAX: Final = 1024 * 1024
#: What one client may say to others in a second, and at once: broadcasts and their bytes. Beyond:
#: `rate_limited`, and nobody hears it.
BROADCASTS_PER_SECOND_MAX: Final = 100
BROADCAST_BYTES_PER_SECOND_MAX: Final = 1024 * 1024
#: Nesting of one broadcast; some parsers give up far below what others write. Beyond: refused.
BROADCAST_DEPTH_MAX: Final = 64
#: Bytes of broadcasts that one process sends to another in a second, and at once, so that links
#: keep room for presence. Beyond: those who listen there do not hear it.
PASSED_ON_BYTES_PER_SECOND_MAX: Final = 8 * 1024 * 1024
#: Leases of one kind that a gateway ends at once. Beyond: in the next turns, so that thousands that
#: went together do not hold up those who stay.
DUE_AT_ONCE: Final = 50
