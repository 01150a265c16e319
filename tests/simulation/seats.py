"""An app that gives seats at tables, sets a trigger for each, and frees them on its webhooks."""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from string import ascii_lowercase

from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.commands import Explain, WhenGone
from presence_actors.core.effects import Answer, NotifyGone
from presence_actors.core.events import NoticeAnswered, QueryReceived
from presence_actors.core.explanation import Explanation, explain
from presence_actors.core.grants import Names
from presence_actors.core.ids import name_of, user_topic, zone_of
from presence_actors.core.vocabulary import Bye, Set, Unset
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.plan import plan_of
from presence_actors.wire.native import encode_client

S = 1_000
AFTER_MS = 5 * S
ZONE = ["a/w0", "a/w1", "a/w2"]
#: Enough to have users and tables in all shards.
PLAYERS = ["ann", "bob", "cat", "dan", "eve", "fay"]


def table_of(user: str) -> str:
    return f"room:table-of-{user}"


def letters(world: Machines, *machines: str) -> str:
    """Return machines as the sites of a fault's line."""
    return " ".join(ascii_lowercase[world.sites.index(one)] for one in machines)


@dataclass
class Post:
    at_ms: int
    zone: str
    notify: NotifyGone
    worker: str


class Club(Machines):
    """Machines with default times. Each player has her own table, and all act alike."""

    def __init__(self, zones: str = "a", *, machines: int = 3, shards: int = 4, **knobs: int):
        plan = replace(plan_of(nodes=machines), shards=shards, knobs=Knobs(**knobs))
        super().__init__(plan.config(has_webhook=True), zones=zones)
        self.check_every = self.encode_every = 2_000
        self.posts: list[Post] = []
        #: Says whether the app accepts a webhook of either kind.
        self.accepts: Callable[[object], bool] = lambda _: True
        #: Says how long its handler takes.
        self.takes_ms: Callable[[object], int] = lambda _: 5
        self.attempts: list[object] = []
        self.notified, self._ids = self._take_webhook, count()
        self.run(6 * S)

    def _take_webhook(self, node, notify, answer) -> None:
        self.attempts.append(notify)
        if (is_taken := self.accepts(notify)) and isinstance(notify, NotifyGone):
            self.posts.append(Post(self.elapsed_ms, zone_of(node), notify, name_of(node)))
        answered = NoticeAnswered(notify.shard, notify.id, is_taken, "404")
        self.after(self.takes_ms(notify), lambda: answer(answered))

    # The backend.

    def call(self, command, at: str = "a/g0", namespace: str = "default"):
        """Return the result of a command."""
        request = self.act(at, command, namespace)
        assert self.run_until(lambda: request in self.acted, 3 * S)
        return self.acted[request]

    def grant(self, at: str = "a/g0", namespace: str = "default", **fields) -> list[WhenGone]:
        """Set a trigger for each player at her table, and return those."""
        usual = (WhenGone(f"seat-{next(self._ids)}", u, table_of(u), AFTER_MS) for u in PLAYERS)
        commands = [replace(one, **fields) for one in usual]
        requests = [self.act(at, one, namespace) for one in commands]
        assert self.run_until(lambda: self.acted.keys() >= {*requests}, 3 * S)
        assert [self.acted[one].refusal for one in requests] == [None] * len(PLAYERS)
        return commands

    def read(self, topics: list[str], users: list[str]) -> Answer:
        answers: list[Answer] = []
        self.tell("a/g0", QueryReceived(self.tap_request(answers.append), "default", topics, users))
        assert self.run_until(lambda: bool(answers), 2 * S)
        return answers[0]

    def explain(self, user: str) -> Explanation:
        standing, topic = self.call(Explain(user, None)).standing, user_topic("default", user)
        seats = {name: one for name, one in self.processes.items() if zone_of(name) == "a"}
        reports = {
            name: one.machine.report_on(topic, self.now_at(name)) if one.alive else None
            for name, one in seats.items()
        }
        return explain(standing, reports)

    def stored(self, kind: str = "trigger/") -> list:
        """Return the triggers in all files, or the records of another kind."""
        files = (file for disks in self.disk_on.values() for file in disks.files.values())
        rows = (
            row for file in files for one in file.shards.values() for row in one.records.values()
        )
        return [row for row in rows if row.key[2].startswith(kind)]

    # The players.

    def open_tabs(self, *gateways: int, zone: str = "a", keep: bool = False) -> list[Client]:
        tabs = [self.client(user, gateways=[*gateways], zone=zone) for user in PLAYERS]
        for tab in tabs:
            tab.keeps = Names.matching(["table-*"]) if keep else None
        return tabs

    def sit(self, *gateways: int, **options) -> list[Client]:
        """Open a tab for each player, and join her table."""
        tabs = self.open_tabs(*gateways, **options)
        for tab in tabs:
            tab.ask(Set(topic=table_of(tab.name)))
        self.run(S)
        return tabs

    def stand_up(self, tabs: list[Client]) -> None:
        for tab in tabs:
            tab.ask(Unset(topic=table_of(tab.name)))

    def close_page(self, tab: Client) -> None:
        self.say(tab, encode_client(Bye(linger_ms=15 * S)), bye=True)
        tab.closed = True

    def next_page(self, tab: Client, gateway: int, *, away_ms: int) -> Client:
        """Close a page, and open another that resumes its session."""
        self.close_page(tab)
        old = tab.machine._handshake
        self.run(away_ms)
        page = self.client(tab.name, gateways=[gateway])
        page.machine._handshake.session = old.session
        page.machine._handshake.resume = old.resume + 1
        return page

    def hold_back(self, tabs: list[Client], span_ms: int) -> None:
        """Let no new connection of these tabs arrive."""
        for tab in tabs:
            tab.reachable = False
            self.after(span_ms, lambda tab=tab: setattr(tab, "reachable", True))

    # Faults, and what must follow.

    def part(self, side: list[str], span_ms: int) -> None:
        self.impair(f"cut {letters(self, *side)} for {span_ms}ms")

    def restart(self, names: list[str] = ZONE, down_ms: int = 100) -> None:
        for name in names:
            self.crash(name, down_ms)

    def holds(self, span_ms: int) -> None:
        """Assert that no seat is freed for so long."""
        self.run(span_ms)
        assert self.posts == [], self.posts

    def frees(self, within_ms: int = 2 * S, *, reason: str | None = "left") -> list[Post]:
        """Assert that each seat is freed once, within this time beyond `after`."""
        self.run_until(lambda: len(self.posts) >= len(PLAYERS), AFTER_MS + within_ms)
        in_time = [*self.posts]
        self.run(3 * S)
        posts, self.posts = self.posts, []
        assert len(posts) == len(in_time) == len({one.notify.id for one in posts}) == len(PLAYERS)
        assert {one.notify.reason for one in posts} == {reason}
        return posts

    def frees_when_they_stand_up(self, tabs: list[Client]) -> list[Post]:
        self.stand_up(tabs)
        self.holds(AFTER_MS)
        return self.frees(2 * S - AFTER_MS)


def one_node(**knobs: int) -> Club:
    return Club(machines=1, shards=2, **knobs)
