"""The watcher of a group."""

from collections import Counter
from functools import partial
from itertools import count
from typing import Final

from msgspec.structs import asdict

from presence_actors.core.commands import ChangeGroup
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.ids import RequestId, Topic, UserId
from presence_actors.core.limits import WINDOW_SIZE_MAX
from presence_actors.core.shared.groups import group_topic
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.vocabulary import GroupCounts, Members, ServerMessage, Sub, Window
from presence_actors.errors import InvariantBroken
from presence_actors.lab.sim.plan import ROOMS
from presence_actors.lab.sim.promise.judge import STATUS, Interface, Look, Screen, look_of
from presence_actors.lab.sim.promise.workload import Tapped

#: A declaration without an answer is made again after this time.
_PATIENCE_MS: Final = 1_000


class MemberList(Tapped):
    """Declares a group of all users with each connection, and watches the whole of it."""

    interface = Interface.GROUP

    def _open(self) -> None:
        shard = partial(shard_of, shards=self._world.config.shards)
        wanted, names = shard(Topic(f"default/{ROOMS[0]}")), map("all{}".format, count())
        self._group = next(one for one in names if shard(group_topic("default", one)) == wanted)
        self._screen.beside = ROOMS[0]
        self._counts = GroupCounts(group=self._group)
        self._members = Members(group=self._group, size=WINDOW_SIZE_MAX)
        sub = Sub(groups=[self._group], windows=[Window(0, WINDOW_SIZE_MAX)])
        self._submit(ClientConnected(self._connection, self._identity, watches_only=True))
        self._submit(ClientSent(self._connection, sub))
        self._declare(self._screen)

    def _declare(self, screen: Screen, earlier: RequestId | None = None) -> None:
        world = self._world
        is_done = earlier in world.acted and world.acted[earlier].refusal is None
        if not (is_done or screen.is_closed or self._gateway is None):
            members = dict.fromkeys(map(UserId, self._users), "")
            request = world.act(
                self._gateway.name, ChangeGroup(self._group, members, replaces=True)
            )
            world.after(_PATIENCE_MS, partial(self._declare, screen, request))

    def _take(self, message: ServerMessage) -> None:
        if isinstance(message, GroupCounts):
            self._counts = message
        elif isinstance(message, Members):
            tally = Counter(one.status.value for one in message.members)
            listed = {"group": self._group, "certain": message.certain, **tally}
            if asdict(self._counts) != asdict(GroupCounts(group=self._group)) | listed:
                raise InvariantBroken(f"{self._name} has {self._counts}, but lists {listed}")
            self._members = message
            self.refresh()

    def _show(self) -> None:
        looks = dict.fromkeys(self._users, Look.NOTHING)
        marked = {Look.PRESENT: Look.LISTED, Look.ABSENT: Look.MAYBE_ABSENT}
        for member in self._members.members:
            look = look_of(member.status, None)
            looks[member.user] = look if self._members.certain else marked.get(look, look)
        self._screen.show(self._world.elapsed_ms, STATUS, looks)
