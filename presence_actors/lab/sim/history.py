"""Records the ground truth of a run: requests, their outcomes, and which devices were present.

Checkers take the truth from here, never from the system under test. A `Device` records when it
arrived, when and how it left, and when it was connected. An unanswered operation has the outcome
`info`: it may have taken effect.
"""

import enum
from collections import deque
from dataclasses import dataclass, field
from typing import Final

from presence_actors.core.commands import Command
from presence_actors.core.ids import RequestId
from presence_actors.core.session import Phase
from presence_actors.core.session.interface import InterruptionHappened, WelcomeHappened
from presence_actors.core.vocabulary import ClientMessage, Err, Intent
from presence_actors.lab.sim.cluster.world import Client
from presence_actors.lab.sim.plan import Persona

__all__ = ["Call", "CallOutcome", "Device", "Gone", "History", "Kicked", "Op"]

_LINES_MAX: Final = 20_000


class CallOutcome(enum.StrEnum):
    """The result of an operation."""

    OK = "ok"
    FAILED = "failed"
    #: No answer arrived, so the operation may or may not have taken effect.
    INFO = "info"


class Gone(enum.StrEnum):
    """The way in which a device left permanently."""

    #: The device sent `bye`.
    BYE = "bye"
    #: The device disappeared without `bye`.
    VANISHED = "vanished"
    #: The gateway ended the session.
    ENDED = "ended"


@dataclass(slots=True, eq=False)
class Call:
    """A request from a device, or from an app server over HTTP."""

    message: ClientMessage | Command
    request: RequestId
    invoked_ms: int
    answered_ms: int | None = None
    outcome: CallOutcome = CallOutcome.INFO


@dataclass(slots=True, eq=False)
class Op(Call):
    """A request from a device."""

    #: The exact latency. `answered_ms` is only the time at which the answer was collected.
    took_ms: int | None = None
    #: Whether the device was down at any time while the request was pending.
    was_interrupted: bool = False


@dataclass(slots=True, eq=False)
class Device:
    """One device, from its arrival to its departure."""

    persona: Persona
    client: Client
    number: int
    began_ms: int
    gone_ms: int | None = None
    gone: Gone | None = None
    #: Since when the device is down (asleep or disconnected); None while it is up.
    down_since_ms: int | None = None
    #: When the device last came up.
    up_since_ms: int | None = None
    #: Start of the downtime that ended at `up_since_ms`.
    lost_ms: int | None = None
    ops: list[Op] = field(default_factory=list)
    #: The ids of all of the device's sessions, in order.
    sessions: list[str] = field(default_factory=list)
    #: The operations that set an intent.
    intents: list[Call] = field(default_factory=list)
    #: The number of events in `client.told` that have been processed.
    read: int = 0
    _open: list[Op] = field(default_factory=list)

    @property
    def name(self) -> str:
        """The device's name in the time line and in violations."""
        return f"{self.persona.user}/{self.number}"

    @property
    def is_present(self) -> bool:
        """Whether the device has not left permanently."""
        return self.gone_ms is None

    @property
    def is_up(self) -> bool:
        """Whether the device is awake and has an established session."""
        return self.gone_ms is None and self.up_since_ms is not None and self.down_since_ms is None

    @property
    def waits_since_ms(self) -> int | None:
        """The start time of the oldest pending operation, or None."""
        return self._open[0].invoked_ms if self._open else None

    @property
    def session(self) -> str | None:
        """The session id, once the device has one."""
        session = self.client.machine.session
        return None if session is None else str(session)

    def ask(self, message: ClientMessage, now_ms: int) -> None:
        """Submit a request and record it."""
        op = Op(message, self.client.ask(message), now_ms, was_interrupted=not self.is_up)
        self.ops.append(op)
        if isinstance(message, Intent):
            self.intents.append(op)
        self._open.append(op)
        self.settle(now_ms)

    def go(self, gone: Gone, now_ms: int) -> None:
        """Record that the device left permanently."""
        if self.gone_ms is None:
            self.gone_ms, self.gone = now_ms, gone
            self.down(now_ms)

    def down(self, now_ms: int) -> None:
        """Record that the device fell asleep or lost its connection."""
        if self.down_since_ms is None:
            self.down_since_ms = now_ms
            for op in self._open:
                op.was_interrupted = True

    def wake(self, now_ms: int) -> None:
        """Record that the device woke up. It is up at once if it kept its connection."""
        if self.is_present and self.client.machine.phase is Phase.STANDING:
            self._up(now_ms)

    def _up(self, at_ms: int) -> None:
        self.lost_ms = self.down_since_ms
        self.down_since_ms, self.up_since_ms = None, at_ms

    def settle(self, now_ms: int) -> None:
        """Process the answers and events that arrived since the last call."""
        if self._open:
            self._settle_ops(now_ms)
        events = self.client.told
        while self.read < len(events):
            at_ms, event = events[self.read]
            self.read += 1
            match event:
                case WelcomeHappened():
                    self._up(at_ms)
                    if self.session is not None and self.session not in self.sessions:
                        self.sessions.append(self.session)
                case InterruptionHappened():
                    self.down(at_ms)
                case _:
                    pass
        if self.client.machine.phase is Phase.ENDED:
            self.go(Gone.ENDED, now_ms)
        elif self.client.frozen:
            self.down(now_ms)

    def _settle_ops(self, now_ms: int) -> None:
        waiting: list[Op] = []
        for op in self._open:
            answer = self.client.answers.pop(op.request, None)
            if answer is None:
                waiting.append(op)
                continue
            op.answered_ms = now_ms
            op.took_ms = self.client.answered_ms.pop(op.request) - op.invoked_ms
            op.outcome = CallOutcome.FAILED if isinstance(answer, Err) else CallOutcome.OK
        self._open = waiting


@dataclass(frozen=True, slots=True)
class Kicked:
    """A kick that the app server requested."""

    user: str
    call: Call
    #: (device number, session) of the targets that were up at the time.
    sessions: frozenset[tuple[int, str]]
    #: The number of the only targeted device; None for all devices of the user.
    only: int | None

    def may_target(self, device: Device, *, margin_ms: int) -> bool:
        """Return whether the kick may end the device's session.

        It may if the device arrived before the answer, or so soon after that clock skew decides.
        """
        if device.persona.user != self.user or self.only not in (None, device.number):
            return False
        done_ms = self.call.answered_ms
        return done_ms is None or device.began_ms <= done_ms + margin_ms


class History:
    """Stores the ground truth for the checkers, and a human-readable time line."""

    def __init__(self) -> None:
        #: All devices, in order of arrival.
        self.devices: list[Device] = []
        self._by_user: dict[str, list[Device]] = {}
        #: The app server's intents by user, and its kicks.
        self._intents: dict[str, list[Call]] = {}
        self.kicks: list[Kicked] = []
        #: The time line. A very long run drops its oldest lines.
        self.lines: deque[str] = deque(maxlen=_LINES_MAX)

    def add(self, device: Device) -> None:
        """Record the arrival of a device."""
        self.devices.append(device)
        self._by_user.setdefault(device.persona.user, []).append(device)

    def of_user(self, user: str) -> list[Device]:
        """Return all devices of a user."""
        return self._by_user.get(user, [])

    def add_intent(self, user: str, call: Call) -> None:
        """Record that the app server set a user's intent."""
        self._intents.setdefault(user, []).append(call)

    def add_kick(self, user: str, call: Call, one: tuple[int, str] | None) -> None:
        """Record a kick of a user, or of only `one` (device number, session)."""
        names = frozenset(
            (device.number, device.session)
            for device in self.of_user(user)
            if device.is_up
            and device.session is not None
            and one in (None, (device.number, device.session))
        )
        self.kicks.append(Kicked(user, call, names, None if one is None else one[0]))

    def intents_of(self, user: str) -> list[Call]:
        """Return all intents set for a user, in request order."""
        found = [op for device in self.of_user(user) for op in device.intents]
        found += self._intents.get(user, ())
        found.sort(key=lambda op: op.invoked_ms)
        return found

    def log(self, now_ms: int, what: str) -> None:
        """Append a line to the time line."""
        self.lines.append(f"{now_ms:>9} {what}")

    def settle(self, now_ms: int) -> None:
        """Process the new answers and events of all present devices."""
        for device in self.devices:
            if device.gone_ms is None:
                device.settle(now_ms)
