"""Generates the timed actions of the demo's users from a seed, deterministically and without I/O.

Each device takes a random walk through these states::

    gone --Arrive--> here --Depart, Vanish--> gone
                      |^
                      +-- Show, Choose, Speak, Hop, Drop
"""

import heapq
import random
from collections.abc import Iterator
from typing import Final

import msgspec

ROOMS: Final = ("lobby", "design", "support", "random")
PEOPLE_MAX: Final = 200

#: No name from the README or an example, because readers run those against the demo.
_NAMES: Final = (
    *("adele", "boris", "celia", "dimitri", "edith", "frank", "gloria", "heidi", "ivan", "judy"),
    *("karim", "lena", "mallory", "nadia", "oscar", "peggy", "quentin", "rosa", "sybil", "trent"),
    *("uma", "victor", "wendy", "ximena", "yusuf", "zoe", "anton", "bianca", "chidi", "dilara"),
    *("emil", "fatima", "goran", "hana", "ines", "jonas", "kamala", "liam", "mei", "noah"),
)
_KINDS: Final = ("desktop", "mobile", "web")
#: The percentage of users with one, two and three devices.
_DEVICE_WEIGHTS: Final = (45, 38, 17)
_MOODS: Final = ("curious", "busy", "typing", "happy", "reading", "puzzled", "coffee", "on a call")
_TEXTS: Final = (
    "in a meeting",
    "focus time",
    "lunch",
    "on the phone",
    "writing the report",
    "back at four",
)

#: Most devices connect within this time, and the rest follow one by one.
_OPENING_MS: Final = 4_000
_EARLY_SHARE: Final = 0.75
_LATE_MS: Final = 20_000
#: The mean and the minimum time between two actions of one device.
_PAUSE_MS: Final = 9_000
_PAUSE_MS_MIN: Final = 1_500
#: How long a device stays offline. It exceeds the demo's lease and grace period, so that a vanished
#: device is reported as gone before it returns.
_ABSENCE_MS: Final = (8_000, 18_000)
_INTENT_MS: Final = (4_000, 12_000)

#: The percentage of each action, for a connected device.
_WEIGHTS: Final = {
    "speak": 25,
    "show": 22,
    "hop": 20,
    "choose": 8,
    "drop": 10,
    "depart": 7,
    "vanish": 8,
}


class Device(msgspec.Struct, frozen=True, order=True):
    """One device of one user."""

    user: str
    kind: str


class Arrive(msgspec.Struct, frozen=True, tag=True):
    """Connect, and join these rooms."""

    rooms: tuple[str, ...]
    mood: str


class Depart(msgspec.Struct, frozen=True, tag=True):
    """Close the session cleanly."""


class Vanish(msgspec.Struct, frozen=True, tag=True):
    """Disappear without closing the session, as with a dead battery."""


class Drop(msgspec.Struct, frozen=True, tag=True):
    """Lose the connection and reconnect, as in a tunnel."""


class Show(msgspec.Struct, frozen=True, tag=True):
    """Set the device's status: online, or away when idle."""

    status: str


class Choose(msgspec.Struct, frozen=True, tag=True):
    """Set a temporary intent, which applies to all of the user's devices."""

    status: str
    text: str
    for_ms: int


class Speak(msgspec.Struct, frozen=True, tag=True):
    """Change the device's mood in a room."""

    room: str
    mood: str


class Hop(msgspec.Struct, frozen=True, tag=True):
    """Leave one room and join another. If `leave` is empty, only join."""

    leave: str
    join: str
    mood: str


Action = Arrive | Depart | Vanish | Drop | Show | Choose | Speak | Hop


class Cue(msgspec.Struct, frozen=True):
    """An action of one device at a given time in the demo."""

    at_ms: int
    device: Device
    action: Action


class _Walk:
    """The state of one device in its random walk."""

    def __init__(self, device: Device) -> None:
        self.device = device
        self.is_here = False
        self.is_away = False
        self.rooms: list[str] = []


def names(people: int) -> list[str]:
    """Return the given number of user names.

    >>> names(2)
    ['adele', 'boris']
    """
    rounds = -(-people // len(_NAMES))
    every = [
        name + (str(lap) if lap > 1 else "") for lap in range(1, rounds + 1) for name in _NAMES
    ]
    return every[:people]


def homes(people: list[str], zones: list[str]) -> dict[str, str]:
    """Assign each user a zone to connect to, round-robin.

    >>> homes(["alice", "bob", "carol"], ["a", "b"])
    {'alice': 'a', 'bob': 'b', 'carol': 'a'}
    """
    return {user: zones[index % len(zones)] for index, user in enumerate(people)}


def devices(rng: random.Random, people: int) -> list[Device]:
    """Return the devices of the given number of users, one to three each."""
    found: list[Device] = []
    for user in names(people):
        (count,) = rng.choices((1, 2, 3), _DEVICE_WEIGHTS)
        found.extend(Device(user, kind) for kind in sorted(rng.sample(_KINDS, count)))
    return found


def cues(seed: int, people: int) -> Iterator[Cue]:
    """Yield an endless sequence of cues in time order."""
    rng = random.Random(seed)  # noqa: S311  # not used for security
    walks = [_Walk(device) for device in devices(rng, people)]
    rng.shuffle(walks)
    agenda: list[tuple[int, int]] = []
    for index in range(len(walks)):
        late = rng.random() >= _EARLY_SHARE
        at_ms = round(rng.uniform(0, _OPENING_MS) + (rng.uniform(0, _LATE_MS) if late else 0))
        agenda.append((at_ms, index))
    heapq.heapify(agenda)
    while agenda:
        at_ms, index = agenda[0]
        walk = walks[index]
        yield Cue(at_ms, walk.device, _step(rng, walk))
        heapq.heapreplace(agenda, (at_ms + _wait_ms(rng, walk), index))


def _wait_ms(rng: random.Random, walk: _Walk) -> int:
    if not walk.is_here:
        return rng.randint(*_ABSENCE_MS)
    return _PAUSE_MS_MIN + round(rng.expovariate(1 / (_PAUSE_MS - _PAUSE_MS_MIN)))


def _step(rng: random.Random, walk: _Walk) -> Action:
    if not walk.is_here:
        walk.is_here = True
        walk.is_away = False
        walk.rooms = sorted(rng.sample(ROOMS, rng.choices((1, 2), (7, 3))[0]))
        return Arrive(tuple(walk.rooms), rng.choice(_MOODS))
    (kind,) = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
    match kind:
        case "show":
            walk.is_away = not walk.is_away
            return Show("away" if walk.is_away else "online")
        case "choose":
            return Choose("dnd", rng.choice(_TEXTS), rng.randint(*_INTENT_MS))
        case "drop":
            return Drop()
        case "depart" | "vanish":
            walk.is_here = False
            return Depart() if kind == "depart" else Vanish()
        case "speak" if walk.rooms:
            return Speak(rng.choice(walk.rooms), rng.choice(_MOODS))
        case _:
            return _hop(rng, walk)


def _hop(rng: random.Random, walk: _Walk) -> Hop:
    join = rng.choice([room for room in ROOMS if room not in walk.rooms])
    # A device in one room may add a second; a device in two rooms must leave one.
    leave = rng.choice(walk.rooms if len(walk.rooms) > 1 else [*walk.rooms, ""])
    walk.rooms = sorted({join, *walk.rooms} - {leave})
    return Hop(leave, join, rng.choice(_MOODS))
