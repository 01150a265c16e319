"""The limits of a gateway's edge. Limits on the content of frames are in `core.limits`."""

import msgspec

from presence_actors.core.limits import BAD_FRAMES_MAX, GUEST_LEASE_MS_MIN, UNSENT_BYTES_MAX


class EdgeLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of a gateway's edge, each with what happens beyond it."""

    #: Time for a connection to send `hello`. Beyond: close 4508.
    hello_ms: int = 5_000
    #: Time for a Phoenix connection without a channel to send a frame, and for one without a token
    #: to send a token. Beyond: close 4508.
    idle_ms: int = GUEST_LEASE_MS_MIN
    #: Delay before refusing a Phoenix client, because it retries at once and forever.
    refusal_ms: int = 2_000
    #: Refusals that are delayed at the same time. Beyond: refused at once.
    refusals_max: int = 1_000
    #: How long a Phoenix long poll waits for frames, and how long a session outlives its last poll.
    #: Beyond: the client starts a new one.
    poll_ms: int = 10_000
    poll_gone_ms: int = 15_000
    #: Unauthenticated connections, in total and per address. Beyond: HTTP 503. A proxy that does
    #: not forward the client's address is exempt from the limit per address.
    unauthenticated_max: int = 10_000
    unauthenticated_per_address_max: int = 100
    #: Connections accepted in a short iteration of the event loop; more after a long one. Beyond:
    #: they wait in the kernel's queue while open connections are served.
    accepts_per_turn: int = 4
    #: Handshakes, first frames and disconnects per iteration, or as many as fit in half of the time
    #: if that is more. Beyond: deferred to later iterations; a handshake is refused after 3 s,
    #: or in a crowd after 1 s.
    arrivals_per_turn: int = 1
    #: Clients admitted per second if the process keeps up, and at once. Beyond: they wait.
    admissions_per_s: int = 10_000
    admissions_burst: int = 64
    #: Users in lists that wait to be loaded. Beyond: new sessions are admitted one at a time.
    backlog_max: int = 20_000
    #: How long a `hello` waits, unless clients give up sooner. Beyond: `rate_limited` with an
    #: individual retry delay of at most `retry_ms_max`, and close 4529.
    hello_wait_ms_max: int = 1_500
    retry_ms_max: int = 60_000
    #: How long the upgrade of a stock client is delayed instead, since it accepts no retry delay.
    #: Some give up after 10 s. Beyond: HTTP 503.
    upgrade_wait_ms_max: int = 8_000
    #: Total connections. Beyond: HTTP 503. The server lowers it to fit the limit on open files.
    connections_max: int = 100_000
    #: Pending queries, and the timeout of each. Beyond: HTTP 503. Long polls are counted
    #: separately.
    queries_max: int = 1_000
    long_polls_max: int = 10_000
    query_ms: int = 2_000
    #: How much a client's backlog may grow before its updates are paused, to be replaced by one
    #: snapshot; and the interval between checks of whether it has caught up.
    lag_bytes_max: int = 32 * 1024
    lag_look_ms: int = 100
    #: How much the backlog may grow through replies, which are never paused. Beyond: close 4513.
    unsent_bytes_max: int = UNSENT_BYTES_MAX
    #: Time for a client to read its backlog and answer the close frame. Beyond: the connection is
    #: aborted.
    close_ms: int = 5_000
    #: Unreadable frames tolerated per connection. Beyond: close 4400.
    bad_frames_max: int = BAD_FRAMES_MAX
