"""Executes the commands that change and read groups.

A change writes its records in batches, each after the last is saved, so that no step is long. It
begins with an empty one, by whose answer this gateway has all that was confirmed elsewhere. All
its records have one time, so a slow change undoes no later one. The changes of a group take turns.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import Final, cast

from crdt import Row
from presence_actors.core.commands import ChangeGroup, GroupCommand, ListMembers, ReadGroup
from presence_actors.core.effects import CommandResult
from presence_actors.core.events import ActRequested
from presence_actors.core.gateway.access.quotas import account_of
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.group_index import GroupIndex
from presence_actors.core.gateway.topics.views import NO_BLOCKS, GroupView
from presence_actors.core.ids import RequestId, Topic, user_topic
from presence_actors.core.limits import (
    BRIEF_STALL_MS,
    GROUP_LOAD_MS_MAX,
    GROUP_MEMBERS_MAX,
    NAMES_PER_REQUEST,
)
from presence_actors.core.shared.groups import declared_row, group_topic, member_row
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.vocabulary import Err, ErrorCode

_BATCH_ROWS: Final = 1_000
_NOT_LOADED: Final = Err(
    code=ErrorCode.UNAVAILABLE, message="this gateway has not loaded the group yet; try again"
)


@dataclass(slots=True)
class _Pending:
    event: ActRequested
    command: GroupCommand
    view: GroupView
    #: For `ReadGroup`: the index, and the topic with the reader's blocks.
    index: GroupIndex | None = None
    own: Topic | None = None
    #: For a change: whether it has had its turn, and whether a batch waits to be saved.
    has_begun: bool = False
    is_saving: bool = False
    #: The time of its records, and those still to be written. None until they are known.
    at: int = 0
    rows: Iterator[Row] | None = None


class GroupCommands:
    """Takes the commands for groups that `Commands` has admitted."""

    def __init__(self, gateway: GatewayState, watchers: Watchers) -> None:
        self._gateway, self._watchers = gateway, watchers
        self.pending: dict[RequestId, _Pending] = {}
        self.timer = Timer(waiters=self.pending)
        self._deadlines: LeaseTable[RequestId] = LeaseTable(self.timer)

    def execute(self, event: ActRequested, command: GroupCommand) -> None:
        """Load the group. The command runs on a tick."""
        gateway, identity = self._gateway, event.identity
        if isinstance(command, ReadGroup):
            reads = 1 + command.window.size // NAMES_PER_REQUEST
            if (refusal := gateway.quotas.read(account_of(identity), reads)) is not None:
                gateway.effects.append(CommandResult(event.request, refusal=refusal))
                return
        topic = group_topic(event.namespace, command.group)
        view = cast("GroupView", gateway.subscriptions.pin(topic))
        pending = self.pending[event.request] = _Pending(event, command, view)
        if isinstance(command, ReadGroup):
            pending.index = gateway.groups.open(topic)
            if identity is not None and identity.user:
                pending.own = user_topic(identity.namespace, identity.user)
                gateway.subscriptions.pin(pending.own)
        self._deadlines.renew(event.request, gateway.after(GROUP_LOAD_MS_MAX))
        self.timer.wake()

    def note_saved(self, request: RequestId, refusal: Err | None) -> None:
        """Take a replica's verdict on a batch."""
        if (pending := self.pending.get(request)) is None:
            return
        pending.is_saving = False
        if refusal is not None:
            self._end(pending, CommandResult(request, refusal=refusal))

    def run_due(self) -> None:
        """Take the next step of each command that can."""
        gateway = self._gateway
        for request in self._deadlines.take_expired(gateway.now.instant):
            self._end(self.pending[request], CommandResult(request, refusal=_NOT_LOADED))
        busy: set[GroupView] = set()
        for pending in [*self.pending.values()]:
            view, command, result = pending.view, pending.command, None
            # A verdict can arrive in an earlier part than the records that it is about.
            is_whole = view.shard not in gateway.subscriptions.withheld
            if not (is_whole and gateway.subscriptions.is_authoritative(view)):
                continue
            if gateway.scheduler.work <= 0:
                self.timer.wake()
                return
            if isinstance(command, ListMembers):
                result = CommandResult(pending.event.request, members=view.members.copy())
            elif isinstance(command, ReadGroup):
                result = self._read(pending, command)
            elif view not in busy:
                result = None if pending.is_saving else self._change(pending, command)
                busy.update([view] if result is None else ())
            if result is not None:
                self._end(pending, result)

    def _read(self, pending: _Pending, command: ReadGroup) -> CommandResult | None:
        gateway, identity, index = self._gateway, pending.event.identity, pending.index
        blocks = NO_BLOCKS if identity is None else self._watchers.blocks_of(identity)
        doubted = gateway.groups.doubted
        # After a stall, a read may come before the news that has waited with it.
        is_waking = gateway.stall_guard.is_waking(gateway.now.instant, after_ms=BRIEF_STALL_MS)
        if index is None or blocks is None or is_waking or not index.is_settled(doubted):
            return None
        mask = index.mask(blocks.hidden)
        counts, window = index.counts(doubted, mask), None
        if command.window.size:
            window = index.window(command.window, doubted, mask, certain=counts.certain)
        return CommandResult(pending.event.request, counts=counts, window=window)

    def _change(self, pending: _Pending, command: ChangeGroup) -> CommandResult | None:
        """Write the next batch. Return the result when there is none."""
        gateway, view, request = self._gateway, pending.view, pending.event.request
        queue, batch = gateway.subscriptions.upstream(view).queue, list[Row]()
        if pending.has_begun:
            if pending.rows is None and (refusal := self._plan(pending, command)) is not None:
                return CommandResult(request, refusal=refusal)
            if pending.at > view.declared_at:
                batch = [*islice(pending.rows or (), _BATCH_ROWS)]
            if not batch:
                return CommandResult(request, gateway.now.wall, size=len(view.members))
        for row in batch:
            queue.write_durable(row)
        gateway.scheduler.work -= 1 + len(batch)
        queue.confirm_saved(gateway.pending_acks.add_command(request))
        pending.has_begun = pending.is_saving = True
        return None

    def _plan(self, pending: _Pending, command: ChangeGroup) -> Err | None:
        """Find the records to write. Removals go first, so the group is never too large."""
        view, members, made = pending.view, pending.view.members, pending.event.made
        if (due := pending.event.deadline) is not None and self._gateway.now.instant > due:
            return _NOT_LOADED  # The caller has gone on, so this could undo her next change.
        self._deadlines.release(pending.event.request)
        add, remove = command.add, command.remove
        if command.replaces:
            add = {user: key for user, key in add.items() if members.get(user) != key}
            remove = [user for user in members if user not in command.add]
        size = len(members) + sum(user not in members for user in add)
        size -= sum(user in members for user in remove)
        if add and size > GROUP_MEMBERS_MAX:
            error = (
                f"the group would have {size:,} members; at most {GROUP_MEMBERS_MAX:,} are allowed"
            )
            return Err(code=ErrorCode.TOO_MANY, message=error)
        # Other gateways have dated the records and the markers, by clocks that may be ahead.
        at = pending.at = made or max(self._gateway.now.wall, view.changed_at + 1)
        forgotten_at = self._gateway.subscriptions.markers.forgotten_at

        def time_of(user: str) -> int:
            return made or max(at, (forgotten_at(view.topic, user) or 0) + 1)

        pending.rows = chain(
            (member_row(view.topic, user, None, at) for user in remove),
            (member_row(view.topic, user, key, time_of(user)) for user, key in add.items()),
            [declared_row(view.topic, at)] if command.replaces else (),
        )
        return None

    def _end(self, pending: _Pending, result: CommandResult) -> None:
        gateway = self._gateway
        del self.pending[result.request]
        self._deadlines.release(result.request)
        for topic in filter(None, (pending.view.topic, pending.own)):
            gateway.subscriptions.unpin(topic)
        if pending.index is not None:
            gateway.groups.release(pending.index)
        gateway.effects.append(result)
