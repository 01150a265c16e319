"""The application's handles for groups, and the one subscription that those of a group share."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Protocol

from msgspec.structs import asdict, replace

from presence_actors.client.arguments import checked
from presence_actors.client.batches import Batches
from presence_actors.client.events import EventStream, GroupCounts, GroupEvent, Members, Refused
from presence_actors.core.grants import GROUP
from presence_actors.core.session import SessionMachine
from presence_actors.core.session.requests import NAMES_PER_SUB_MAX
from presence_actors.core.vocabulary import ClientMessage, Member, Ok, Sub, Unsub, Window
from presence_actors.errors import UsageError


class Group:
    """A group that this client watches: its counts, and one window of its members.

    Iterate over it to receive the changes since `group` returned. The stream allows one reader,
    continues across reconnects, and ends when the group is closed or forbidden.
    """

    def __init__(self, uses: GroupUses, machine: SessionMachine, name: str) -> None:
        self._uses, self._machine = uses, machine
        #: The group's name.
        self.name = name
        self.stream: EventStream[GroupEvent] = EventStream(GROUP + name)
        # For the client: the window that was asked for last, and the one that has come last.
        self.window: Window | None = None
        self.shown: Members | None = None

    @property
    def counts(self) -> GroupCounts:
        """The number of members with each status. All are 0 while the group is forbidden."""
        part = self._machine.group(self.name)
        if part is None:
            return GroupCounts(group=self.name)
        return replace(GroupCounts(**asdict(part)), certain=part.certain and self in self._uses)

    @property
    def members(self) -> list[Member]:
        """The window that has come last. Empty without one."""
        return list(self.shown.members) if self.shown else []

    @property
    def start(self) -> int:
        """The place of the first of `members` in the group's list."""
        return self.shown.start if self.shown else 0

    @property
    def certain(self) -> bool:
        """Whether both `counts` and `members` are certain."""
        part = self._machine.group(self.name, self.window)
        return self.counts.certain and part is not None and part.certain

    async def move(self, start: int, size: int) -> None:
        """Watch another window, and wait for it. Its event follows in the stream.

        Raises:
            UsageError: The window is invalid or the fifth on this group, or the group is closed.
        """
        await self._uses.move(self, Window(start, size))

    async def close(self) -> None:
        """Stop watching. Other `Group`s of this name go on."""
        self._uses.remove(self)

    def __aiter__(self) -> EventStream[GroupEvent]:
        return self.stream


class Session(Protocol):
    """The part of the client that groups use."""

    machine: SessionMachine

    async def ask(self, message: ClientMessage) -> Ok:
        """Send a request and return the response, or raise the corresponding error."""
        ...


class GroupUses:
    """The open `Group`s of a client.

    Args:
        session: The client.
        post: Sends a request whose answer nobody awaits.
        until: Waits for a condition, which the text names.
    """

    def __init__(
        self,
        session: Session,
        post: Callable[[ClientMessage], None],
        until: Callable[[Callable[[], bool], str], Awaitable[None]],
    ) -> None:
        self._session, self._post, self._until = session, post, until
        self._groups: dict[str, list[Group]] = {}
        self._subs: Batches[str] = Batches(NAMES_PER_SUB_MAX, of_one_item=(UsageError,))

    def __iter__(self) -> Iterator[Group]:
        return (group for groups in self._groups.values() for group in groups)

    def __contains__(self, group: Group) -> bool:
        return group in self._groups.get(group.name, ())

    def of(self, topic: str) -> list[Group]:
        """Return the handles of a topic, if it is a group's."""
        return [*self._groups.get(topic[len(GROUP) :], ())] if topic.startswith(GROUP) else []

    async def open(self, name: str, window: Window | None) -> Group:
        """Return a new handle, once its counts and its window have come."""
        group = Group(self, self._session.machine, name)
        self._groups.setdefault(name, []).append(group)
        try:
            await self.move(group, window)
        except BaseException:
            self.remove(group)
            raise
        group.stream.clear()
        return group

    async def move(self, group: Group, window: Window | None) -> None:
        """Give a handle another window, and wait until that and the counts have come."""
        name, machine = group.name, self._session.machine
        self._require_open(group)
        checked(Sub(groups=[name], windows=[window] if window else []))
        before, group.window = group.window, window
        try:
            sub = self._sub(name)
        except UsageError:
            group.window = before
            raise
        if sub.windows:
            await self._session.ask(sub)
        else:
            await self._subs.run(self._count, [name])

        def has_come() -> bool:
            parts = (machine.group(name), machine.group(name, group.window))
            return None not in parts or group not in self

        await self._until(has_come, f"the group {name}")
        self._require_open(group)
        # If another handle has this window, no event tells of it.
        if group.window and (part := machine.group(name, group.window)):
            self._show(group, Members(**asdict(part)))

    def remove(self, group: Group) -> None:
        """End a handle, and drop what only it has needed."""
        name = group.name
        group.stream.close()
        if group not in self:
            return
        before = self._sub(name)
        self._groups[name].remove(group)
        if not self._groups[name]:
            del self._groups[name]
            self._post(Unsub(groups=[name]))
        elif (sub := self._sub(name)) != before:
            self._post(sub)

    def route(self, event: GroupCounts | Members) -> None:
        """Pass an event to the handles that it concerns."""
        for group in self._groups.get(event.group, ()):
            if isinstance(event, GroupCounts):
                group.stream.put(event)
            elif group.window == Window(event.start, event.size):
                self._show(group, event)

    def refuse(self, refused: Refused) -> None:
        """Empty the handles of a forbidden group, and end them unless a permit may still come."""
        groups = self.of(refused.topic)
        for group in groups:
            group.shown = None
            group.stream.put(refused)
            if not refused.retrying:
                group.stream.close()
                self._groups.pop(group.name, None)

    def _show(self, group: Group, members: Members) -> None:
        if members != group.shown:
            group.shown = members
            group.stream.put(members)

    def _sub(self, name: str) -> Sub:
        """Return the request for all windows of a group. Raise `UsageError` if it is invalid."""
        windows = (group.window for group in self._groups[name])
        sub = Sub(groups=[name], windows=[*dict.fromkeys(filter(None, windows))])
        checked(sub)
        return sub

    async def _count(self, names: list[str]) -> None:
        """Watch the counts of groups. One that has got a window meanwhile has its own request."""
        kept = filter(self._groups.__contains__, dict.fromkeys(names))
        if plain := [name for name in kept if not self._sub(name).windows]:
            await self._session.ask(Sub(groups=plain))

    def _require_open(self, group: Group) -> None:
        if group not in self:
            raise UsageError(
                f"the group {group.name} is no longer watched", remedy="call client.group() again"
            )
