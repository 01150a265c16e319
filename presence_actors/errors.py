"""The exceptions that this package raises.

    PresenceError                      base class; .definite: certainly had no effect
    ├── ConfigError                    a setting, its value, the violated constraint
    ├── UsageError                     the caller's fault (also a ValueError)
    ├── Unavailable                    indefinite by default; .retry_after_ms
    │   ├── GatewayBusy                definite: refused at the limit
    │   └── ShardUnreachable           indefinite
    ├── SessionLost                    the lease expired or another connection took over
    ├── LoggedOut                      raised by the application's token function
    └── ProtocolError                  abstract
        ├── LocalProtocolError         this side would have violated the protocol
        └── RemoteProtocolError        the peer violated it; .peer, .reason
            └── VersionRefused

`InvariantBroken` is outside the tree, so that a bug is never handled as an ordinary refusal.

Each error carries data, and its message states what is wrong, where, and what to do. All can be
pickled, because some cross process boundaries inside Ray. `type(error)(*error.args)` also gives an
equal error, because task queues such as Celery store no more than that.
"""

from collections.abc import Sequence


class PresenceError(Exception):
    """The base class of all expected errors."""

    #: True if the operation certainly had no effect; False if it may have had one.
    definite: bool = False

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle by attributes: a subclass's constructor may not take its `args`."""
        return (_rebuild, (type(self), self.args, dict(self.__dict__)))


def _rebuild(
    kind: type[PresenceError], args: tuple[object, ...], attributes: dict[str, object]
) -> PresenceError:
    error = kind.__new__(kind, *args)
    error.__dict__.update(attributes)
    return error


class ConfigError(PresenceError):
    """A setting has a value that violates its constraint."""

    definite = True

    def __init__(self, knob: str, value: object, constraint: str) -> None:
        super().__init__(knob, value, constraint)
        self.knob = knob
        self.value = value
        self.constraint = constraint

    def __str__(self) -> str:
        return f"{self.knob} = {self.value!r}: {self.constraint}"


class UsageError(PresenceError, ValueError):
    """The caller made an invalid or unsupported request."""

    definite = True

    def __init__(self, reason: str, remedy: str = "") -> None:
        super().__init__(reason, remedy)
        self.reason = reason
        self.remedy = remedy

    def __str__(self) -> str:
        return _sentence(self.reason, self.remedy)


class Unavailable(PresenceError):
    """The request could not be served in time. It may have taken effect unless `definite`.

    `where` is empty if `what` needs no location.
    """

    def __init__(self, what: str, where: str, retry_after_ms: int | None = None) -> None:
        super().__init__(what, where, retry_after_ms)
        self.what = what
        self.where = where
        self.retry_after_ms = retry_after_ms

    def __str__(self) -> str:
        remedy = "" if self.retry_after_ms is None else f"try again in {self.retry_after_ms} ms"
        return _sentence(f"{self.what} at {self.where}" if self.where else self.what, remedy)


class GatewayBusy(Unavailable):
    """The gateway is at a limit and refused the request without processing it."""

    definite = True


class ShardUnreachable(Unavailable):
    """No replica of a shard responds."""


class SessionLost(PresenceError):
    """The session's lease expired, or another connection took over the session."""

    def __init__(self, session: str, reason: str) -> None:
        super().__init__(session, reason)
        self.session = session
        self.reason = reason

    def __str__(self) -> str:
        return _sentence(f"session {self.session}: {self.reason}", "start a new session")


class LoggedOut(PresenceError):
    """Raise this in a token function to end the client. After other exceptions it retries."""

    definite = True

    def __init__(self, reason: str = "the user is logged out") -> None:
        super().__init__(reason)


class ProtocolError(PresenceError):
    """A protocol was, or would have been, violated. Abstract: raise a subclass."""


class LocalProtocolError(ProtocolError):
    """This side would have violated the protocol. Nothing was sent or changed."""

    definite = True

    def __init__(self, reason: str, remedy: str = "") -> None:
        super().__init__(reason, remedy)
        self.reason = reason
        self.remedy = remedy

    def __str__(self) -> str:
        return _sentence(self.reason, self.remedy)


class RemoteProtocolError(ProtocolError):
    """The peer violated the protocol. Its message was refused and changed nothing.

    Attributes:
        peer: The peer's node id if known, otherwise its address.
        code: A short identifier, used in counters and in the refusal sent to the peer.
        reason: What was wrong.
        remedy: What to do about it.
    """

    definite = True

    def __init__(self, peer: str, code: str, reason: str, remedy: str = "") -> None:
        super().__init__(peer, code, reason, remedy)
        self.peer = peer
        self.code = code
        self.reason = reason
        self.remedy = remedy

    def __str__(self) -> str:
        return _sentence(f"{self.peer}: {self.reason}", self.remedy)


class VersionRefused(RemoteProtocolError):
    """The peer and this side have no protocol version in common."""

    def __init__(self, peer: str, theirs: int, ours: Sequence[int]) -> None:
        supported = ", ".join(str(version) for version in ours)
        super().__init__(
            peer=peer,
            code="version",
            reason=f"speaks protocol version {theirs}; this side speaks {supported}",
            remedy="run releases that share a version on both sides",
        )
        self.theirs = theirs
        self.ours = tuple(ours)
        self.args = (peer, theirs, self.ours)


class InvariantBroken(Exception):
    """An internal invariant is violated. The actor that detects this must exit.

    Unlike `assert`, it cannot be stripped by `python -O`.
    """


def _sentence(what: str, remedy: str) -> str:
    return f"{what}; {remedy}" if remedy else what
