"""Says what is happening in the demo and why, for both the page and the terminal."""

from typing import Literal, NamedTuple

import msgspec

Phase = Literal["calm", "cutting", "cut", "waiting", "wary", "healed", "killed", "recovered"]


class Recovery(NamedTuple):
    """What a kill did to the simulated devices."""

    devices: int
    #: When the last of them was back, or None if the demo stopped waiting.
    back_s: float | None

    def __str__(self) -> str:
        back = (
            "not all of them back yet"
            if self.back_s is None
            else f"back within {self.back_s:.1f} s"
        )
        return f"{self.devices} devices lost their connection and are {back}"


class Situation(msgspec.Struct, frozen=True, kw_only=True):
    """What the demo has observed, whether a button, its script or a command caused it."""

    zones: list[str]
    #: The pairs of zones between which frames are dropped.
    cuts: list[tuple[str, str]] = []
    #: Whether a server is down, or has not been heard for too long.
    is_silent: bool = False
    #: Whether a watching client is told that its view is partial. That outlasts the silence.
    is_partial: bool = False
    #: The process that was killed, until it serves again.
    killed: str | None = None
    #: The fault that was the last to end.
    last: Literal["cut"] | Recovery | None = None
    false_leaves: int = 0


class Caption(msgspec.Struct, frozen=True):
    """A headline and its explanation."""

    phase: Phase
    what: str
    why: str


def caption_of(now: Situation) -> Caption:
    """Describe the situation. A kill goes before a cut, because it is over in seconds."""
    if now.killed is not None:
        return Caption(
            "killed",
            f"Zone {now.zones[0]} has lost {now.killed} to kill -9",
            "Its clients move to the zone's other gateway and resume their sessions there, so "
            "their friends do not see them leave. Meanwhile Ray restarts the process.",
        )
    if now.cuts:
        pairs = ", and between ".join(f"{one} and {other}" for one, other in now.cuts)
        what = f"Partition between zones {pairs}"
        if now.is_silent:
            return Caption(
                "cut",
                what,
                "Each side keeps serving. It cannot know who is still connected on the other "
                "side, so it shows those people as unreachable, not as offline.",
            )
        return Caption(
            "cutting",
            what,
            "No zone has noticed yet. A cut network gives no signal: messages just stop, and "
            "it takes a few seconds of silence to tell.",
        )
    if now.is_silent and now.is_partial:
        return Caption(
            "waiting",
            "Waiting for contact",
            "Some servers have not been heard from yet. Their people stay unreachable until "
            "the missed changes have arrived.",
        )
    return _in_contact(now)


def _in_contact(now: Situation) -> Caption:
    if now.is_partial:
        return Caption(
            "wary",
            "Healed, but still cautious",
            'Changes flow again, but "offline?" stays a moment longer. After two faults in a row '
            "it stays for 30 s, so that a shaky network cannot make it blink.",
        )
    score = f"False reports that someone left: {now.false_leaves or 'none'}."
    if isinstance(now.last, Recovery):
        return Caption("recovered", "Ray has restarted the process", f"{now.last}. {score}")
    if now.last == "cut":
        return Caption(
            "healed",
            "Healed: the zones agree again",
            f"Each has merged the changes that it missed. {score}",
        )
    if len(now.zones) == 1:
        return Caption(
            "calm", "One zone is serving", "Simulated people come and go. A cut needs two zones."
        )
    return Caption(
        "calm",
        "The zones are in contact",
        "Each zone is a cluster of its own, as in separate data centres. They pass every "
        "change to each other, so they show the same people with the same status.",
    )
