"""Builds each `hello`, and keeps what the last `welcome` assigned to the session."""

from __future__ import annotations

from presence_actors.core.ids import SessionId, UserId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import RESUME_MAX
from presence_actors.core.vocabulary import DOUBT_CAP, STATUSES_CAP, Hello, Intent, Welcome

__all__ = ["Handshake"]


class Handshake:
    """The identity of a session across its connections."""

    def __init__(self, token: str | None, device: str) -> None:
        self.token = token
        self._device = device
        self.session: SessionId | None = None
        self.user: UserId | None = None
        #: Grows with each attempt to resume.
        self.resume = 0
        #: The gateway that sent the last welcome, its address, and the attempt that it answered.
        self.gateway = self.url = ""
        self._welcomed_resume = 0
        #: The status, and the time of the last use, in the last hello.
        self._reported: tuple[str, Instant | None] = ("", None)

    @property
    def has_retried(self) -> bool:
        """Whether another hello was sent after the last welcome."""
        return self.resume > self._welcomed_resume

    def hello(self, status: str, intent: Intent | None, used_at: Instant, now: Instant) -> Hello:
        """Count an attempt and return its hello."""
        self._reported = (status, used_at)
        if self.resume >= RESUME_MAX:
            self.session, self.resume = None, 0
        if self.session is not None:
            self.resume += 1
        return Hello(
            token=self.token,
            session=self.session,
            resume=self.resume,
            device=self._device,
            status=status,
            idle_ms=now - used_at,
            intent=intent,
            caps=[DOUBT_CAP, STATUSES_CAP],
        )

    def token_hello(self) -> Hello:
        """Return the hello in which the driver sends a new token on an open connection."""
        return Hello(session=self.session, resume=self.resume)

    def note_welcome(self, welcome: Welcome, url: str) -> bool:
        """Record a welcome, and return whether it resumed the session."""
        resumed = self.session == welcome.session
        self.session, self.user = welcome.session, welcome.user
        self.gateway, self.url = welcome.gateway, url
        self.resume = max(self.resume, welcome.resume) if resumed else welcome.resume
        self._welcomed_resume = self.resume
        return resumed

    def reported_status(self, used_at: Instant | None) -> str:
        """Return the status in the last hello, or "" if the device was used after that hello.

        The empty status makes the client send its status again, which reports the use.
        """
        status, reported_use = self._reported
        return status if used_at == reported_use else ""
