"""Searches for failing histories, either exhaustively within bounds or at random.

A step is an event or a round. Worlds that differ only in absolute time count as one state
(`canonical`), and ages are capped where they stop mattering. The search therefore terminates
although time is unbounded. After each history the world *settles*: it runs fully connected and
without faults for longer than any state is retained. It must then match the ground truth.
"""

import random
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import permutations

from tests.model.parts import Gateway, Incarnation, Message, Rules, Spans
from tests.model.sameness import canonical
from tests.model.world import World


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """The bounds of a search.

    Attributes:
        workers: The number of workers.
        places: The preferred worker of each gateway.
        sessions: The number of devices. Each starts at the gateway with its number.
        events: The names of the allowed events. ``cut`` allows partitions in rounds.
        events_max: The maximum number of events in a history, excluding rounds.
        rounds_max: The maximum number of rounds.
    """

    workers: int = 2
    places: tuple[int, ...] = (0, 1)
    sessions: int = 1
    events: tuple[str, ...] = ()
    events_max: int = 2
    rounds_max: int = 6
    drift: int = 0

    def begin(self, rules: Rules, spans: Spans | None = None) -> World:
        """Return the initial world, in which all replicas are in sync."""
        world = World(rules, spans or Spans.safe(drift=self.drift))
        for name in range(self.workers):
            world.start(name, 1, skew=name % 2 * self.drift)
        world.gateways = [Gateway((name, 1), place) for name, place in enumerate(self.places)]
        for session in range(self.sessions):
            gateway = world.gateways[session % len(self.places)]
            gateway.holds[session] = (0, 0)
            world.clients[session] = (0, gateway.incarnation)
        for _ in range(2):
            world.round(all_edges(world))
        return world


@dataclass(slots=True)
class Exploration:
    """The result of a search."""

    states: int = 0
    steps: int = 0
    #: Whether the search ran to its end.
    complete: bool = False
    violations: list[str] = field(default_factory=list)
    history: list[str] = field(default_factory=list)

    def timeline(self) -> str:
        """Format the failing history, one line per step."""
        lines = [f"  {number:2} {step}" for number, step in enumerate(self.history, 1)]
        return "\n".join(
            [*lines, "     after settling:", *(f"     ! {t}" for t in self.violations)]
        )


# A step is a string. A history is a list of steps and can be replayed.


def all_edges(
    world: World, apart: frozenset[Incarnation] = frozenset()
) -> list[tuple[Incarnation, Incarnation]]:
    """Return the edges of a full mesh, without the replicas in ``apart``."""
    incarnations = sorted(
        replica.incarnation for replica in world.replicas if replica.incarnation not in apart
    )
    return list(permutations(incarnations, 2))


def _edges(world: World, topology: str) -> list[tuple[Incarnation, Incarnation]]:
    """Parse a topology like ``0-1,1>2``. The numbers index the sorted incarnations."""
    incarnations = sorted(replica.incarnation for replica in world.replicas)
    edges: list[tuple[Incarnation, Incarnation]] = []
    for pair in filter(None, topology.split(",")):
        left, mark, right = pair[0], pair[1], pair[2]
        if max(int(left), int(right)) >= len(incarnations):
            continue
        edges.append((incarnations[int(left)], incarnations[int(right)]))
        if mark == "-":
            edges.append((incarnations[int(right)], incarnations[int(left)]))
    return edges


def take(world: World, step: str) -> bool:
    """Execute a step, and return whether it was possible."""
    verb, *arguments = step.split()
    numbers = [int(argument) for argument in arguments if argument.isdecimal()]
    match verb:
        case "round":
            unheard = frozenset(
                int(argument[1:]) for argument in arguments if argument.startswith("!")
            )
            topology = next((a for a in arguments if not a.startswith("!")), "")
            edges = all_edges(world) if topology == "all" else _edges(world, topology)
            world.round(edges, unheard=unheard)
            return True
        case "leave" | "hop":
            return _move_client(world, verb, numbers)
        case "crash" | "attach":
            return _move_gateway(world, verb, numbers)
        case "send" | "part" | "deliver" | "drop":
            return _move_message(world, verb, numbers)
        case _:
            return _move_worker(world, verb, numbers[0])


def _move_client(world: World, verb: str, numbers: list[int]) -> bool:
    session = numbers[0]
    resume, at = world.clients[session]
    holder = next((g for g in world.gateways if g.incarnation == at), None)
    if verb == "leave":
        if holder is None or session not in holder.holds:
            return False
        holder.ended[session] = holder.holds.pop(session)
        world.clients[session] = (resume, None)
        return True
    goal = world.gateway(numbers[1])
    if at == goal.incarnation:
        return False
    if holder is not None and session in holder.holds:
        holder.lost[session] = world.now
    goal.lost.pop(session, None)
    goal.holds[session] = (resume + 1, goal.attachment)
    world.clients[session] = (resume + 1, goal.incarnation)
    world.attempts[session, resume + 1] = goal.incarnation
    return True


def _move_gateway(world: World, verb: str, numbers: list[int]) -> bool:
    gateway = world.gateway(numbers[0])
    if verb == "attach":
        goal = world.newest(numbers[1])
        if goal is None or goal.asleep or gateway.home == goal.incarnation:
            return False
        world.contact(gateway, goal)
        return True
    name, incarnation = gateway.incarnation
    world.gateways.remove(gateway)
    world.gateways.append(Gateway((name, incarnation + 1), gateway.place))
    world.gateways.sort(key=lambda one: one.incarnation)
    for session, (resume, at) in world.clients.items():
        if at == gateway.incarnation:
            world.clients[session] = (resume, None)
    return True


def _move_worker(world: World, verb: str, name: int) -> bool:
    newest = world.newest(name)
    if newest is None:
        return False
    running = [replica for replica in world.replicas if replica.incarnation[0] == name]
    match verb:
        case "restart" | "twin":
            if verb == "restart":
                world.replicas.remove(newest)
            world.start(name, newest.incarnation[1] + 1, skew=newest.skew)
        case "end":
            if len(running) == 1:
                return False
            world.replicas.remove(running[0])
        case "sleep" if not newest.asleep:
            newest.asleep = True
        case "wake" if newest.asleep:
            world.wake(newest)
        case _:
            return False
    world.replicas.sort(key=lambda replica: replica.incarnation)
    return True


def _move_message(world: World, verb: str, numbers: list[int]) -> bool:
    if verb in {"deliver", "drop"}:
        if numbers[0] >= len(world.wire):
            return False
        message = world.wire.pop(numbers[0])
        to = message.receiver
        receiver = world.replica(to) if world.rules.for_this_incarnation else world.newest(to[0])
        if verb == "drop" or receiver is None or receiver.asleep:
            return verb == "drop"
        world.receive(receiver, message)
        return True
    incarnations = sorted(replica.incarnation for replica in world.replicas)
    if max(numbers[:2]) >= len(incarnations):
        return False
    sender, receiver = (world.replica(incarnations[number]) for number in numbers[:2])
    if sender is None or receiver is None or sender.asleep or receiver.asleep:
        return False
    message = world.delta(sender, receiver)
    if verb == "part":
        if len(message.rows) < 2:
            return False
        world.transfers += 1
        message = message._replace(transfer=world.transfers)
        world.receive(receiver, _first_part(message))
        message = _last_part(message)
    world.wire.append(message._replace(sent=world.now))
    return True


def _first_part(message: Message) -> Message:
    return message._replace(rows=message.rows[:1], keys=message.keys[:1], is_part=True)


def _last_part(message: Message) -> Message:
    return message._replace(rows=message.rows[1:], keys=message.keys[1:])


# Searches.


class _Settler:
    """Lets worlds settle, and caches the states that settled correctly."""

    def __init__(self) -> None:
        self._good: set[tuple[Hashable, int]] = set()

    def violations(self, world: World) -> list[str]:
        """Return the final violations, with old incarnations either stopped or isolated."""
        found = self._settle(world.clone(), frozenset())
        newest = {replica.incarnation[0]: replica.incarnation for replica in world.replicas}
        apart = frozenset(
            replica.incarnation
            for replica in world.replicas
            if replica.incarnation != newest[replica.incarnation[0]]
        )
        if found or not apart:
            return found
        return self._settle(world.clone(), apart)

    def _settle(self, world: World, apart: frozenset[Incarnation]) -> list[str]:
        spans = world.spans
        span = spans.retention + spans.horizon + 6
        if not apart:
            newest = {replica.incarnation[0]: replica.incarnation for replica in world.replicas}
            world.replicas = [
                r for r in world.replicas if r.incarnation == newest[r.incarnation[0]]
            ]
        for replica in list(world.replicas):
            world.wake(replica)
        world.wire.clear()
        passed: list[tuple[Hashable, int]] = []
        early = spans.unreachable_max + spans.client_lease + 4
        before: Hashable = None
        for left in range(span, 0, -1):
            key = (state := canonical(world), left)
            if key in self._good and not apart:
                break
            passed.append(key)
            if state == before:  # A fixed point.
                if found := world.violations(apart=apart):
                    return found
                break
            before = state
            if apart:  # An isolated incarnation cannot learn that its rows have ended.
                world.broken.clear()
            if left == span - early and (ghosts := _early(world.violations(apart=apart))):
                return ghosts
            world.round(all_edges(world, apart))
        else:
            if found := world.violations(apart=apart):
                return found
        if not apart:
            self._good.update(passed)
        return []


def _early(violations: Sequence[str]) -> list[str]:
    """Keep the violations that must clear quickly. Garbage collection may take longer."""
    return [violation for violation in violations if "never" not in violation]


def explore(scope: Scope, rules: Rules, spans: Spans | None = None) -> Exploration:
    """Try all histories of a scope, shortest first, until one fails."""
    result, settler = Exploration(), _Settler()
    first = scope.begin(rules, spans)
    origin: dict[Hashable, tuple[Hashable, str]] = {}
    start = canonical(first)
    seen: dict[Hashable, tuple[int, int]] = {start: (0, 0)}
    frontier: list[tuple[World, Hashable, int, int]] = [(first, start, 0, 0)]
    while frontier:
        following: list[tuple[World, Hashable, int, int]] = []
        for world, before, rounds, events in frontier:
            for step in steps(world, scope, rounds, events):
                after = world.clone()
                if not take(after, step):
                    continue
                result.steps += 1
                cost = (rounds + step.startswith("round"), events + (not step.startswith("round")))
                key = canonical(after)
                best = seen.get(key)
                if best is not None and best[0] <= cost[0] and best[1] <= cost[1]:
                    continue
                if best is None:
                    origin[key] = (before, step)
                    if found := settler.violations(after):
                        result.violations = found
                        result.history = _history(origin, key)
                        result.states = len(seen)
                        return result
                seen[key] = cost
                following.append((after, key, *cost))
        frontier = following
    result.states = len(seen)
    result.complete = True
    return result


def _history(origin: dict[Hashable, tuple[Hashable, str]], key: Hashable) -> list[str]:
    steps: list[str] = []
    while key in origin:
        key, step = origin[key]
        steps.append(step)
    return steps[::-1]


def steps(world: World, scope: Scope, rounds: int, events: int) -> Iterator[str]:
    """Yield the possible next steps."""
    if rounds < scope.rounds_max:
        yield from _rounds(world, scope)
    if events < scope.events_max:
        for name in scope.events:
            yield from _events(world, scope, name)


def _rounds(world: World, scope: Scope) -> Iterator[str]:
    pairs = [f"{left}-{right}" for right in range(len(world.replicas)) for left in range(right)]
    topologies = [",".join(pairs)]
    if "cut" in scope.events:
        count = 1 << len(pairs)
        topologies = [
            ",".join(pair for bit, pair in enumerate(pairs) if chosen >> bit & 1)
            for chosen in range(count - 1, -1, -1)
        ]
    silences = [""]
    if "unheard" in scope.events:
        silences += [f" !{name}" for name in range(len(scope.places))]
    for topology in topologies:
        for silence in silences:
            yield f"round {topology}{silence}"


def _events(world: World, scope: Scope, name: str) -> Iterator[str]:
    places, incarnations = range(len(scope.places)), range(len(world.replicas))
    match name:
        case "leave":
            yield from (f"leave {session}" for session in range(scope.sessions))
        case "hop":
            yield from (f"hop {s} {place}" for s in range(scope.sessions) for place in places)
        case "crash":
            yield from (f"crash {place}" for place in places)
        case "attach":
            yield from (f"attach {p} {worker}" for p in places for worker in range(scope.workers))
        case "send" | "part":
            if len(world.wire) < 2:
                yield from (f"{name} {one} {other}" for one, other in permutations(incarnations, 2))
        case "deliver":
            # Links break long before a message is a horizon late.
            for number, message in enumerate(world.wire):
                if world.now - message.sent < world.spans.horizon:
                    yield f"{name} {number}"
        case "restart" | "twin" | "end" | "sleep" | "wake":
            if name != "twin" or len(world.replicas) == scope.workers:
                yield from (f"{name} {worker}" for worker in range(scope.workers))
        case _:
            return


def wander(scope: Scope, rules: Rules, *, seed: int, histories: int) -> Exploration:
    """Try random histories of the scope's full length until one fails."""
    rng = random.Random(seed)
    result, settler = Exploration(), _Settler()
    for _ in range(histories):
        world = scope.begin(rules)
        history: list[str] = []
        calm = rng.choice((0.2, 0.4, 0.6))
        topology = "all"
        for _ in range(scope.rounds_max):
            while rng.random() > calm:
                choices = [s for name in scope.events for s in _events(world, scope, name)]
                if choices and take(world, step := rng.choice(choices)):
                    history.append(step)
            if rng.random() < 0.3:
                topology = rng.choice(list(_topologies_at_random(world, rng)))
            step = f"round {topology if _fits(world, topology) else 'all'}"
            if "unheard" in scope.events and rng.random() < 0.2:
                step += f" !{rng.randrange(len(scope.places))}"
            take(world, step)
            history.append(step)
            result.steps += 1
        if settler.violations(world):
            result.history = shrink(scope, rules, history)
            result.violations = play(scope, rules, result.history)
            return result
    result.complete = True
    return result


def _fits(world: World, topology: str) -> bool:
    count = len(world.replicas)
    numbers = [int(mark) for mark in topology if mark.isdecimal()]
    return topology == "all" or max(numbers, default=0) < count


def _topologies_at_random(world: World, rng: random.Random) -> Iterator[str]:
    edges = [f"{a}>{b}" for a, b in permutations(range(len(world.replicas)), 2)]
    rng.shuffle(edges)
    yield ",".join(edge for edge in edges if rng.random() < 0.5)
    yield "all"
    half = {n for n in range(len(world.replicas)) if rng.random() < 0.5}
    yield ",".join(e for e in edges if (int(e[0]) in half) == (int(e[2]) in half))


def play(
    scope: Scope, rules: Rules, history: Sequence[str], spans: Spans | None = None
) -> list[str]:
    """Replay a history, skipping impossible steps, and return the final violations."""
    world = scope.begin(rules, spans)
    for step in history:
        take(world, step)
    return _Settler().violations(world)


def shrink(scope: Scope, rules: Rules, history: Sequence[str]) -> list[str]:
    """Shrink a failing history until no step can be removed."""
    best = list(history)
    size = max(1, len(best) // 2)
    while size:
        start = 0
        while start < len(best):
            shorter = best[:start] + best[start + size :]
            if play(scope, rules, shorter):
                best = shorter
            else:
                start += size
        size //= 2
    return best
