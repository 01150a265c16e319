"""The limits of the core. In each comment, "Beyond" gives what happens if the limit is exceeded."""

from typing import Final

#: Bytes of one frame from a client. Beyond: close 1009.
CLIENT_FRAME_BYTES_MAX: Final = 64 * 1024
#: Up to this, a longer frame of a stock client gets an error, and the connection stays.
#: Beyond: close 1009.
#: A connection keeps a buffer as long as the longest frame that it has received.
STOCK_FRAME_BYTES_MAX: Final = 1024 * 1024
#: Target size of one frame to a client, in bytes. Snapshots are split to stay below it.
SERVER_FRAME_BYTES_MAX: Final = 256 * 1024
#: Entries in one part of a snapshot (a typical entry has 150 bytes).
ENTRIES_PER_PART_MAX: Final = 500
#: Entries that a gateway scans in one step for subscribers with key ranges. Beyond: the remaining
#: subscribers are served in later steps, so that other clients are not delayed.
ENTRIES_SORTED_MAX: Final = 50_000
#: Rate and burst of one client's changes, subscriptions and intents. Beyond: `rate_limited`. The
#: native clients can be in a hundred rooms, and resend all of them after a reconnect.
REQUESTS_PER_SECOND_MAX: Final = 500
#: A read or a subscription counts against its user's quota once for each this many names.
NAMES_PER_REQUEST: Final = 10
#: How long all requests are refused after a client exceeds that rate.
REQUESTS_COOLDOWN_MS: Final = 1_000
#: Unreadable frames of one connection. Beyond: close 4400.
BAD_FRAMES_MAX: Final = 5
#: Characters of a topic, user or session. Beyond: `too_long`.
ID_CHARACTERS_MAX: Final = 128
#: Characters of a device name. Beyond: `too_long`.
DEVICE_CHARACTERS_MAX: Final = 32
#: Characters of a status text and of an emoji. Beyond: `too_long`.
TEXT_CHARACTERS_MAX: Final = 140
EMOJI_CHARACTERS_MAX: Final = 16
#: Encoded bytes of one meta. Beyond: `too_long`.
META_BYTES_MAX: Final = 4 * 1024
#: Nesting of one meta. Beyond: `bad_frame`.
META_DEPTH_MAX: Final = 8
#: The profile in one token, permit or command, as JSON. Beyond: that is refused.
PROFILE_BYTES_MAX: Final = 512
#: The data of one activity as JSON, its name, and how far ahead it ends. Beyond: `too_long`.
ACTIVITY_BYTES_MAX: Final = 512
ACTIVITY_NAME_CHARACTERS_MAX: Final = 32
ACTIVITY_MS_MAX: Final = 30 * 24 * 3_600_000
#: Nesting of a profile or an activity. Both must fit into a meta. Beyond: `bad_frame`.
DETAILS_DEPTH_MAX: Final = 4
#: Activities of one session, and running activities that app servers have set for one user.
#: Beyond: `too_many`.
ACTIVITIES_PER_SESSION_MAX: Final = 4
ACTIVITIES_PER_USER_MAX: Final = 8
#: Activities in one status. Beyond: those of the oldest sessions are left out.
ACTIVITIES_SHOWN_MAX: Final = 16
#: Replaced versions that an activity keeps for blocks. Beyond: no more until one has expired.
ACTIVITY_VERSIONS_MAX: Final = 8
#: Changes of a session's activities within that time, without clearing. Beyond: `rate_limited`.
ACTIVITY_CHANGES_MAX: Final = 5
ACTIVITY_CHANGES_MS: Final = 20_000
#: Joins and leaves of a room in one tick. Beyond: the room's next tick is delayed by the time
#: below. A burst of joins tends to continue, and each frame goes to all subscribers.
BURST_ENTRIES: Final = 10
BURST_DELAY_MS: Final = 100
#: Characters of a cursor used as an event id. The id returns in a header line, which HTTP servers
#: limit to 8 kB. Beyond: the event has no id, and a resuming client gets a full resync.
EVENT_ID_CHARACTERS_MAX: Final = 6_000
#: Rooms that one session is in. Beyond: `too_many`.
ROOMS_PER_SESSION_MAX: Final = 100
#: Rooms, users and groups that one connection watches. Beyond: `too_many`.
SUBSCRIPTIONS_PER_CONNECTION_MAX: Final = 2_000
#: Members of one group. Beyond: `too_many`.
GROUP_MEMBERS_MAX: Final = 100_000
#: Characters of the key by which a member is sorted. Beyond: `too_long`.
GROUP_KEY_CHARACTERS_MAX: Final = 128
#: Bytes of a request that declares or changes a group. Beyond: HTTP 413.
GROUP_BODY_BYTES_MAX: Final = 32 * 1024 * 1024
#: How long a request waits for its group to load, and for its turn. Beyond: `unavailable`.
GROUP_LOAD_MS_MAX: Final = 10_000
#: One connection's windows on one group, and the members in each. Beyond: the `sub` is refused.
WINDOWS_PER_GROUP_MAX: Final = 4
WINDOW_SIZE_MAX: Final = 200
#: The time between two updates of a group's watchers. Each costs a write to nearly every client.
GROUP_ROUND_MS: Final = 1_300
#: Memory of a gateway for the users that each user has watched today. Beyond: the oldest watcher's
#: day ends early. Ephemeral users have as much again. The limits are in `config.AbuseLimits`.
WATCH_HISTORY_BYTES_MAX: Final = 128 * 1024 * 1024
#: Memory of one gateway or worker for the transitions of users, so 64 MB for a node. Beyond: the
#: oldest are overwritten.
TRANSITION_RING_BYTES_MAX: Final = 32_000_000
#: Transitions in the explanation of a status. Beyond: the oldest are left out.
TRANSITIONS_SHOWN_MAX: Final = 60
#: Resume attempts of one session: half of an epoch's 64 bits. Beyond: `bad_frame`.
RESUME_MAX: Final = (1 << 31) - 1
#: Rate at which the clients of a stopping gateway reconnect to other gateways. It is exceeded only
#: to finish within `reconnect_jitter_ms`, and well before their grace periods expire.
RECONNECTS_PER_SECOND: Final = 400
#: The most gateways among which a client divides its grace period. With more, an attempt would be
#: too short for a handshake. `welcome` then lists them at random, since neighbours fail together.
GRACE_ATTEMPTS_MAX: Final = 12
#: How long a `hello` may wait for admission, however many gateways share a client's grace period.
HELLO_WAIT_MS_MIN: Final = 500
#: Minimum lease of a guest. A stock client sends a heartbeat every 25 or 30 s, and once a minute if
#: the browser throttles the timers of a background page. On expiry: close 4508.
GUEST_LEASE_MS_MIN: Final = 90_000
#: How long a client may be dormant. A frozen tab, or a proxy whose client is gone, would answer
#: WebSocket pings for ever. Beyond: close 4508.
DORMANT_MS_MAX: Final = 300_000
#: Topics and users of one query. Beyond: HTTP 400.
QUERY_TOPICS_MAX: Final = 1_000
#: Entries in the answer to one query. Beyond: further pages.
QUERY_ENTRIES_MAX: Final = 1_000
#: Rooms of one query. Beyond: HTTP 400.
QUERY_ROOMS_MAX: Final = 500
#: Entries in the answer to a query of several rooms, in equal shares. Beyond: further pages.
QUERY_SHARED_ENTRIES_MAX: Final = 5_000
#: Rows that a replica reads in one slice of the online users or rooms. Beyond: further slices.
SCANNED_ROWS_MAX: Final = 250
#: Entries that a list of rooms gathers before its gateway checks their users in one step.
CHECKED_ENTRIES_MAX: Final = 2_000
#: Commands of app servers that wait for a replica's acknowledgement, and orders for triggers that
#: wait for one shard. Beyond: `unavailable`.
COMMANDS_PENDING_MAX: Final = 1_000
#: The age of a repeated command, for which later acts are remembered. Beyond: `bad_frame`.
REPEAT_MS_MAX: Final = 3_600_000
#: Watchers in one command that sets or lifts blocks, or users in a revocation. Beyond: `too_many`.
BLOCKS_PER_COMMAND_MAX: Final = 500
#: How far the clock of a token's issuer may be ahead. Beyond: its tokens and revocations are
#: refused.
ISSUER_AHEAD_MS_MAX: Final = 10_000
#: Lifetime of a permit or of a token with permissions: 30 days. The revocation of a room is kept
#: that long. Beyond: `unauthorized`.
PERMISSION_MS_MAX: Final = 30 * 24 * 3_600_000
#: A session's permits for one room or user. Beyond: the earlier one that expires first is dropped.
PERMITS_PER_TOPIC_MAX: Final = 4
#: Rooms and users that the permits of one session name. Beyond: the oldest that are not in use are
#: dropped, and need a permit again. If that makes too little space: `too_many`.
PERMITTED_TOPICS_MAX: Final = 5_000
#: Watchers from which one user is hidden. Beyond: `too_many`.
BLOCKS_PER_USER_MAX: Final = 10_000
#: Range of the lease that an HTTP session may request. Beyond: `bad_frame`.
HTTP_LEASE_MS_MIN: Final = 5_000
HTTP_LEASE_MS_MAX: Final = 3_600_000
#: HTTP sessions of one user at one gateway. Beyond: `too_many`.
HTTP_SESSIONS_PER_USER_MAX: Final = 100
#: Sessions that a gateway keeps past their time, in all and of one user. They count against no
#: other limit. Beyond: the one that has been kept longest times out.
KEPT_SESSIONS_MAX: Final = 50_000
KEPT_SESSIONS_PER_USER_MAX: Final = 16
#: Requests of one worker for one kind of webhook and one namespace. Beyond: further webhooks wait,
#: and say what is true when their turn comes.
NOTIFICATIONS_PER_LANE_MAX: Final = 20
#: Requests of one worker in all. Beyond: each kind and namespace has only one at a time.
NOTIFICATIONS_IN_FLIGHT_MAX: Final = 500
#: Timeout for the answer to a notification: the receiver's 15 s, and a margin for the driver.
#: Beyond: the attempt counts as failed.
NOTIFICATION_ANSWER_MS_MAX: Final = 20_000
#: Delay before a failed notification is retried. It doubles from the minimum up to the maximum,
#: which also caps a `Retry-After`. Up to a quarter is added, which spreads the retries.
NOTIFICATION_RETRY_MS_MIN: Final = 1_000
NOTIFICATION_RETRY_MS_MAX: Final = 300_000
#: Retries of one kind and namespace since the receiver last accepted such a webhook from a worker.
#: Beyond: it counts as down, and gets one retry in this time, until it accepts any.
NOTIFICATION_RETRIES_IN_A_ROW_MAX: Final = 500
NOTIFICATION_PROBE_MS: Final = 500
#: The absence that a trigger may wait for: 30 days. It must be at least `Knobs.margin_ms`, in which
#: a cut is noticed. Beyond: `bad_frame`.
TRIGGER_AFTER_MS_MAX: Final = 30 * 24 * 3_600_000
#: Armed triggers with one user and room, and of one namespace in one shard. Beyond: `too_many`.
TRIGGERS_PER_TARGET_MAX: Final = 1_000
TRIGGERS_PER_SHARD_MAX: Final = 100_000
#: Triggers in the explanation of a user. Beyond: the oldest are left out.
TRIGGERS_EXPLAINED_MAX: Final = 50
#: The refusals that a gateway keeps for consoles: of one user, of one namespace, and in all. A
#: worker keeps as many notable webhooks, and as many others. Beyond: the oldest are dropped.
RECENT_PER_USER_MAX: Final = 20
RECENT_PER_TENANT_MAX: Final = 200
RECENT_MAX: Final = 4_000
#: Each text in those. Beyond: it is cut off.
RECENT_TEXT_CHARACTERS_MAX: Final = 400
#: How long a trigger is due before operators are told. No wait after a single fault is that long.
TRIGGER_STUCK_MS: Final = 120_000
#: Changes of a map that a gossip delta sends as a list of rows. Beyond: the rows go in columns,
#: which have a fixed cost but need no Python object per row.
GOSSIP_LISTED_MAX: Final = 64
#: Rows in one part of a gossip delta. Beyond: further parts. One tick can send a part for each
#: shard, and in a node the clients wait for that tick.
GOSSIP_ROWS_MAX: Final = 1_000
#: Zones that a worker keeps reports of. Beyond: it ignores further zones.
ZONES_MAX: Final = 64
#: Workers in the report of another zone. Beyond: the report is refused.
WORKERS_REPORTED_MAX: Final = 1_024
#: Gateways whose silence a replica measures. Beyond: it ignores reports on unlisted ones.
GATEWAYS_TRACKED_MAX: Final = 4_096
#: Rows that a replica drops in one step. Beyond: the rest follow a moment later.
DROPPED_ROWS_MAX: Final = 2_000
#: Rows of one shard in a segment between a gateway and a worker. Beyond: further segments. A
#: process that merged tens of thousands at once would be silent long enough to count as lost.
#: A large topic that is loading may have twice as many records.
ROWS_PER_SEGMENT_MAX: Final = 500
#: Topics that are loaded for one segment. Beyond: further segments.
TOPICS_PER_SEGMENT_MAX: Final = 500
#: Unacknowledged rows and topics of all shards in a stream. Beyond: the shards wait, in turn.
ITEMS_UNACKNOWLEDGED_MAX: Final = 3_000
#: Unacknowledged segments of a stream. Beyond: the newest version of each changed row is buffered
#: until the receiver has caught up.
SEGMENTS_UNACKNOWLEDGED_MAX: Final = 16
#: Unacknowledged parts of large updates in a stream. Beyond: only small updates are sent.
PARTS_UNACKNOWLEDGED_MAX: Final = 4
#: Tombstones that a gateway keeps per watched topic, for clients that resume from a cursor. Beyond:
#: the oldest are dropped, and an older cursor gets a snapshot instead. They also expire by age.
TOMBSTONES_PER_TOPIC_VIEW_MAX: Final = 1_000
#: How long a client may take to read its backlog. Beyond: close 4513, and the client resumes.
LAG_MS_MAX: Final = 30_000
#: How long a client counts as slow after it has caught up. If it lags again within this time, it
#: gets only counts; if it lags even then, close 4513. Beyond: its history is cleared.
LAG_MEMORY_MS: Final = 60_000
#: A shorter lag costs a snapshot, but does not mark the client as slow.
LAG_BRIEF_MS: Final = 1_000
#: Interval between snapshots of a changed room, for a slow client without support for counts.
LAG_STATE_MS: Final = 10_000
#: Bytes of answers queued for a client that is paused until it has read its backlog. Beyond: close
#: 4513.
UNSENT_BYTES_MAX: Final = 1024 * 1024
#: Rate and burst of one client's broadcasts, in messages and in bytes. Beyond: `rate_limited`, and
#: the broadcast is dropped.
BROADCASTS_PER_SECOND_MAX: Final = 100
BROADCAST_BYTES_PER_SECOND_MAX: Final = 1024 * 1024
#: Nesting of one broadcast. Some parsers accept far less than encoders can write. Beyond: refused.
BROADCAST_DEPTH_MAX: Final = 64
#: The name of a broadcast's event, whose length is one byte in Supabase's frames. Beyond: refused.
BROADCAST_EVENT_BYTES_MAX: Final = 255
#: Rate and burst of broadcast bytes from one process to another, so that links keep capacity for
#: presence. Beyond: the listeners behind that link miss the broadcast.
RELAYED_BYTES_PER_SECOND_MAX: Final = 8 * 1024 * 1024
#: Leases of one kind that a gateway expires in one step. Beyond: the rest expire in later steps, so
#: that a mass disconnect does not delay the remaining clients. Likewise the entries of a lost
#: gateway that a replica ends in one step.
DUE_AT_ONCE: Final = 50
#: A stall of a gateway that fits into the promised 5 s. Beyond: it counts against clients' leases.
BRIEF_STALL_MS: Final = 3_000
#: The slice of a gateway's tick that one job (lists, sweeps, attaching) may use. A unit is about
#: one status sent to one client. Beyond: in later ticks, so that heartbeats and links go between.
WORK_PER_TICK: Final = 800
#: The time between two saves for which no caller waits: of webhooks' records and the like, and of
#: all other changes. Both bound what a crash of all replicas can lose of those.
SAVE_URGENT_MS: Final = 50
SAVE_INTERVAL_MS: Final = 2_000
#: Duration of one save. Beyond: the disk counts as failing, and nothing waits for it.
SAVE_SLOW_MS: Final = 5_000
#: Records in one save, and in one batch of a handover. Beyond: the rest follow in the next.
SAVED_ROWS_MAX: Final = 5_000
HANDOVER_ROWS_MAX: Final = 2_000
#: Ended incarnations with records in one shard. Beyond: those with the fewest are compacted.
ENDED_ORIGINS_MAX: Final = 8
