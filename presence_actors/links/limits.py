"""Timeouts and size limits of peer links."""

import msgspec

from presence_actors.errors import ConfigError

_KIB = 1024
_MIB = 1024 * 1024


class LinkLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of every link of one hub. Times in milliseconds, sizes in bytes."""

    #: The payload limit of one frame. The sender refuses a longer payload. If a peer announces one,
    #: the link closes before any of it is buffered.
    frame_bytes_max: int = 64 * _MIB
    #: The payload limit until the peer has authenticated.
    handshake_frame_bytes_max: int = 4 * _KIB
    #: The send queue of one link. Frames beyond it are dropped and counted.
    queue_bytes_max: int = 64 * _MIB
    #: The interval between keep-alives.
    keepalive_ms: int = 600
    #: The link closes after this much silence. Must exceed two keep-alive intervals.
    silence_ms: int = 1500
    #: The timeouts for connecting and for each handshake that follows: TLS, then the link's own.
    connect_ms: int = 500
    handshake_ms: int = 500
    #: The interval between attempts to reach a target, with +-20 % jitter.
    retry_ms: int = 200
    #: The retry interval after the peer reports a link to a newer incarnation of this node.
    superseded_retry_ms: int = 2000
    #: The retry interval for a seed that has been reached. Its peer may dial us by name meanwhile.
    seed_retry_ms: int = 1000
    #: The connection closes if TCP data stays unacknowledged for this long.
    unacknowledged_ms: int = 1500
    #: Accepted connections that are still in their handshake. Further ones are closed.
    handshakes_max: int = 256
    #: The interval at which the files of the certificate are read again.
    certificate_poll_ms: int = 2000

    def check(self) -> None:
        """Raise `ConfigError` for the first limit that breaks its constraint."""
        for name in self.__struct_fields__:
            value: int = getattr(self, name)
            if value <= 0:
                raise ConfigError(f"links.{name}", value, "must be positive")
        if self.silence_ms <= 2 * self.keepalive_ms:
            raise ConfigError(
                "links.silence_ms",
                self.silence_ms,
                f"must be more than 2 x keepalive_ms = {2 * self.keepalive_ms}",
            )
        if self.frame_bytes_max >= 1 << 32:
            raise ConfigError("links.frame_bytes_max", self.frame_bytes_max, "must be below 2^32")
