"""Executes the commands of the HTTP API, and answers once replicas have them.

Like a query, a command first waits up to `snapshot_wait_ms` for the topics that it depends on. It
is then written. One that writes records is answered when they are saved, or cannot be
(`core.replica.confirmations`). One for sessions is answered when every affected replica has
acknowledged it, whatever the disks do. A command may take effect after its caller has timed out.

A command that its caller may have abandoned does not begin. The caller has repeated it at another
gateway and gone on, so it would end a later session, or undo a later command.

A *repeat* says when its caller first made it, and takes effect as of that time: it leaves whatever
has changed since, and dates what it writes by that time. To see what has changed, it needs its
topics, and is refused without them.

* An `IntentCommand` writes an intent as if the user had sent it, or reads it.
* `ChangeStatuses` amends the intents of many users, once it has loaded them all.
* An `AccessCommand` writes or reads rules, or writes an activity (`privacy`).
* `WhenGone` sets or cancels a trigger (`trigger_commands`).
* A `GroupCommand` changes or reads a group (`groups`).
* `Explain` (`explanations`) and the commands of `walks` only read.
* `Kick` writes an end request (`core.shared.end_requests`), which reaches the session's holder.
* `Publish` starts or renews an HTTP session, which has no connection and ends with its lease. A
  post to another gateway resumes the session there, with a resume number from the wall clock, and
  the previous holder drops it silently. A kicked session cannot start again under the same id.

A repeat is not compared with stamps, although every row has one. A replica stamps a write when it
arrives, and again when it moves, so an earlier act could look later and silently cancel a block.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from crdt import Row, epoch_resume
from presence_actors.core.commands import (
    AccessCommand,
    AmendIntent,
    ChangeStatuses,
    CheckAccess,
    Choose,
    Explain,
    Forget,
    GroupCommand,
    IntentCommand,
    Kick,
    ListMembers,
    Publish,
    ReadGroup,
    ReadIntent,
    ReadPrivacy,
    Revoke,
    UserCommand,
    WalkCommand,
    WhenGone,
    Withdraw,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.entries import EntryStatus, Meta, entry_ref
from presence_actors.core.events import ActRequested
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.gateway.access.quotas import account_of
from presence_actors.core.gateway.clients.lifecycle import LAPSED, Connections
from presence_actors.core.gateway.clients.permissions import Permissions
from presence_actors.core.gateway.http.explanations import Explanations
from presence_actors.core.gateway.http.groups import GroupCommands
from presence_actors.core.gateway.http.privacy import ForgetCommands, RuleCommands
from presence_actors.core.gateway.http.trigger_commands import TriggerCommands
from presence_actors.core.gateway.http.walks import answer_walk
from presence_actors.core.gateway.sessions.guest_slots import guest_resume, row_in, since_in
from presence_actors.core.gateway.sessions.session import Session, SessionKey, State
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.upstream.shard import ShardQueue
from presence_actors.core.grants import GROUP, Action, Scope
from presence_actors.core.ids import RequestId, Topic, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    COMMANDS_PENDING_MAX,
    HTTP_SESSIONS_PER_USER_MAX,
    REPEAT_MS_MAX,
)
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.end_requests import (
    EndRequest,
    end_request_row,
    end_requests_for,
    end_requests_in,
    matching_end_request,
)
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.values import LeaveReason, decode_end, decode_entry
from presence_actors.core.vocabulary import Err, ErrorCode, Hello, Identity

_READS = CheckAccess | Explain | WalkCommand | ReadIntent | ReadPrivacy | ReadGroup | ListMembers
_UNSAVED = _READS | Kick | Publish | Withdraw
_ABANDONED: Final = "the command has waited so long that its caller may have given up"
_TAKEN_OVER: Final = (
    "this zone is drained, so a write could be lost; send it to the new zone "
    "(see CHANGELOG.md#check-your-zones)"
)
_TOO_OLD: Final = (
    f"the command was made more than {REPEAT_MS_MAX // 60_000} minutes ago, and cannot be "
    "repeated; give its time in milliseconds, by the gateway's clock"
)


class _Waiting(NamedTuple):
    """A command that waits for its topics to load."""

    event: ActRequested
    topics: list[Topic]


@dataclass(slots=True)
class _Written:
    """A command whose result waits for `missing` more answers of replicas."""

    result: CommandResult
    missing: int
    session: SessionKey | None = None


def _was_kicked(row: Row | None, requests: Iterable[EndRequest]) -> bool:
    """Return whether a kick has ended an entry, and bars its name. After a logout it may return."""
    if row is None or row.live or (end := decode_end(row.value)).reason != LeaveReason.KICKED:
        return False
    return not any(one.is_logout and one.until >= (end.since or 0) for one in requests)


class Commands:
    """Tracks up to `COMMANDS_PENDING_MAX` pending commands."""

    def __init__(
        self, gateway: GatewayState, connections: Connections, permissions: Permissions
    ) -> None:
        self._gateway = gateway
        self._permissions = permissions
        self._drain = connections.drain
        self.forgetting = ForgetCommands(gateway, self._take_report)
        self.explanations = Explanations(gateway, connections)
        self.triggers = TriggerCommands(gateway)
        self.groups = GroupCommands(gateway, connections.watchers)
        self._rules = RuleCommands(gateway)
        self._waiting: dict[RequestId, _Waiting] = {}
        self.timer = Timer(waiters=self._waiting)
        self._deadlines: LeaseTable[RequestId] = LeaseTable(self.timer)
        self._written: dict[RequestId, _Written] = {}
        self._results: list[CommandResult] = []
        #: Whether a write of a record waits for its topics, or for the tick that sends it.
        self.is_awaited = False

    def note_tick(self) -> None:
        """Record that the executed commands have been sent."""
        self.is_awaited = self.is_awaited and any(
            not isinstance(one.event.act, _UNSAVED) for one in self._waiting.values()
        )

    def on_command(self, event: ActRequested) -> None:
        """Execute a command, after the earlier ones that can run, or let it wait for its topics."""
        self._queue(event)
        if (waiting := self._waiting.get(event.request)) is None or self._is_ready(waiting):
            self.run_due()

    def _queue(self, event: ActRequested) -> None:
        """Queue a command and request its topics, or refuse it if too many are pending."""
        if (
            len(self._waiting) + len(self._written) + len(self.groups.pending)
            >= COMMANDS_PENDING_MAX
        ):
            self._refuse(
                event, ErrorCode.UNAVAILABLE, f"{COMMANDS_PENDING_MAX} commands are already pending"
            )
            return
        if self._gateway.upstreams.beats.lease.has_ended and not isinstance(event.act, _READS):
            self._refuse(event, ErrorCode.UNAVAILABLE, LAPSED)
            return
        # The takeover waits for HTTP sessions, so the backend must be able to end them.
        if self._drain.is_takeover and not isinstance(event.act, _READS | Withdraw):
            self._refuse(event, ErrorCode.UNAVAILABLE, _TAKEN_OVER)
            return
        if self._is_abandoned(event):
            self._refuse(event, ErrorCode.UNAVAILABLE, _ABANDONED)
            return
        if event.made is not None:
            event = replace(event, made=self._in_zone_time(event.made))
        if self._age_ms(event) > REPEAT_MS_MAX:
            self._refuse(event, ErrorCode.BAD_FRAME, _TOO_OLD)
            return
        topics = self._required_topics(event)
        for topic in topics:
            self._gateway.subscriptions.pin(topic)
        self._waiting[event.request] = _Waiting(event, topics)
        self.is_awaited |= not isinstance(event.act, _UNSAVED)
        until = self._gateway.after(self._gateway.knobs.snapshot_wait_ms)
        self._deadlines.renew(event.request, until)

    def end_wait(self, request: RequestId, refusal: Err | None = None) -> None:
        """Record one answer that a command waits for, and answer the command after the last."""
        if (written := self._written.get(request)) is None:
            self.groups.note_saved(request, refusal)
            return
        written.missing -= 1
        if refusal is not None:
            written.result = CommandResult(request, refusal=refusal)
        if not written.missing:
            self._gateway.effects.append(self._written.pop(request).result)

    def _take_report(self, report: CommandResult) -> None:
        """Take how far an erasure has come. The command that began it also waits for a save."""
        if (written := self._written.get(report.request)) is None:
            self._gateway.effects.append(report)
            return
        if written.result.refusal is None:
            written.result = report
        self.end_wait(report.request)

    def run_due(self) -> None:
        """Execute the commands that have their topics or have waited long enough.

        This scans all waiting commands, which are few compared to connections.
        """
        gateway = self._gateway
        due = dict.fromkeys(self._deadlines.take_expired(gateway.now.instant))
        for request, waiting in list(self._waiting.items()):
            is_loaded, identity = self._is_ready(waiting), waiting.event.identity
            can_check = identity is None or gateway.revocations.are_loaded(identity)
            if request not in due and not (is_loaded and can_check):
                continue
            del self._waiting[request]
            self._deadlines.release(request)
            if not can_check:
                error = "this gateway has not loaded the revocations yet; try again"
                self._refuse(waiting.event, ErrorCode.UNAVAILABLE, error)
            elif self._is_abandoned(waiting.event):
                self._refuse(waiting.event, ErrorCode.UNAVAILABLE, _ABANDONED)
            elif (refusal := self._refusal(waiting.event)) is not None:
                self._results.append(CommandResult(request, refusal=refusal))
            elif waiting.event.made is not None and not is_loaded:
                error = "this gateway has not loaded what has happened since the command; try again"
                self._refuse(waiting.event, ErrorCode.UNAVAILABLE, error)
            else:
                self._execute(waiting.event, is_loaded=is_loaded)
            for topic in waiting.topics:
                gateway.subscriptions.unpin(topic)
        gateway.effects.extend(self._results)
        self._results.clear()

    def _in_zone_time(self, made: WallMs) -> WallMs | None:
        """Correct the time of a repeat as our own is. Return None if it is not in the past."""
        made = WallMs(made + self._gateway.upstreams.beats.clocks.correction_ms)
        return made if made < self._gateway.now.wall else None

    def _age_ms(self, event: ActRequested) -> int:
        """Return how long ago a repeat was first made, and 0 for any other command."""
        return 0 if event.made is None else max(0, self._gateway.now.wall - event.made)

    def _is_abandoned(self, event: ActRequested) -> bool:
        """Return whether a command is past its deadline, or may have waited out a long stall."""
        command, now = event.act, self._gateway.now.instant
        if event.deadline is not None and now > event.deadline:
            return True
        if not self._gateway.stall_guard.input_age_ms(now):
            return False
        if isinstance(command, Publish):
            # A renewal counts, or the stall would let the session's lease expire.
            return self._held(event.namespace, command) is None
        return not isinstance(command, _READS)

    def _held(self, namespace: str, command: Publish | Withdraw) -> Session | None:
        """Return the session of a command, if this gateway is its holder."""
        session = self._gateway.sessions.get((namespace, command.user, command.session))
        return None if session is None or session.state is State.REPLACED else session

    def _is_ready(self, waiting: _Waiting) -> bool:
        subscriptions = self._gateway.subscriptions
        views = map(subscriptions.get, reversed(waiting.topics))  # The last one loads last.
        return all(view is not None and subscriptions.is_authoritative(view) for view in views)

    def _required_topics(self, event: ActRequested) -> list[Topic]:
        """Return the topics that must be loaded before the command runs."""
        command, is_repeat = event.act, event.made is not None
        if isinstance(command, AccessCommand):
            return self._rules.required_topics(event.namespace, command, is_repeat=is_repeat)
        if isinstance(command, WhenGone | GroupCommand):
            return []  # A trigger's replica decides, and a group may take longer to load.
        if isinstance(command, ChangeStatuses):
            return [user_topic(event.namespace, user) for user in command.users]
        if isinstance(command, WalkCommand) or (isinstance(command, Choose) and not is_repeat):
            return []  # A new intent is dated when it runs, so it must not wait.
        own = user_topic(event.namespace, command.user)
        if isinstance(command, Explain):
            return [own, user_topic(event.namespace, command.watcher or command.user)]
        if isinstance(command, Kick | Forget | IntentCommand):
            return [own]
        if self._held(event.namespace, command) is not None:
            return []
        return [own, *(command.topics(event.namespace) if isinstance(command, Publish) else ())]

    # Execution.

    def _refusal(self, event: ActRequested) -> Err | None:
        """Return the error if the caller's token is revoked, or does not open the rooms."""
        if event.identity is None:
            return None
        command, action, topics = event.act, Action.JOIN, list[str]()
        if isinstance(command, CheckAccess):
            action, topics = command.action, command.topics
        elif isinstance(command, ReadGroup):
            action, topics = Action.WATCH, [GROUP + command.group]
        elif isinstance(command, Publish) and Scope.PUBLISH not in event.identity.scopes:
            topics = list(command.rooms)
        credentials = Credentials(event.identity, self._gateway.now.wall, event.permits)
        return self._gateway.revocations.refusal(credentials, action, topics)

    def _change_rules(
        self, event: ActRequested, command: AccessCommand, *, is_loaded: bool
    ) -> None:
        outcome = self._rules.execute(event.namespace, command, event.made, is_loaded=is_loaded)
        now = self._gateway.now
        if isinstance(outcome, Err):
            self._results.append(CommandResult(event.request, refusal=outcome))
        elif outcome.topics:
            self._await_save(event, outcome.topics, outcome.at or now.wall)
        else:
            self._results.append(CommandResult(event.request, now.wall, privacy=outcome.privacy))

    def _execute(self, event: ActRequested, *, is_loaded: bool) -> None:
        if isinstance(event.act, AccessCommand):
            self._change_rules(event, event.act, is_loaded=is_loaded)
        elif isinstance(event.act, WalkCommand):
            self._results.append(answer_walk(self._gateway, event, event.act))
        elif isinstance(event.act, WhenGone):
            self.triggers.execute(event, event.act)
        elif isinstance(event.act, GroupCommand):
            self.groups.execute(event, event.act)
        elif isinstance(event.act, ChangeStatuses):
            self._change_statuses(event, event.act, is_loaded=is_loaded)
        else:
            self._execute_for_user(event, event.act, is_loaded=is_loaded)

    def _execute_for_user(self, event: ActRequested, act: UserCommand, *, is_loaded: bool) -> None:
        topic = user_topic(event.namespace, act.user)
        match act:
            case Kick() as command:
                self._kick(event, command, topic)
            case Choose() | AmendIntent() | ReadIntent() as command:
                self._on_intent(event, command, topic, is_loaded=is_loaded)
            case Forget() as command:
                self._forget(event, command, topic, is_loaded=is_loaded)
            case Explain() as command:
                standing = self.explanations.standing(event.namespace, command)
                self._results.append(CommandResult(event.request, standing=standing))
            case Publish() | Withdraw() as command if self._is_outdated(event, command, topic):
                self._confirm_outdated(event, command, topic)
            case Publish() as command:
                self._publish(event, command, topic)
            case Withdraw() as command:
                self._withdraw(event, command, topic)

    def _forget(
        self, event: ActRequested, command: Forget, topic: Topic, *, is_loaded: bool
    ) -> None:
        early = self.forgetting.execute(
            event.request, event.namespace, command, event.made, is_loaded=is_loaded
        )
        self._results += early
        if not (early or command.only_reports):
            self._await_save(event, [topic], self._gateway.now.wall)
            self._written[event.request].missing += 1  # The report.

    def _on_intent(
        self, event: ActRequested, command: IntentCommand, topic: Topic, *, is_loaded: bool
    ) -> None:
        gateway, registry, user = self._gateway, self._gateway.registry, command.user
        count = gateway.quotas.read if isinstance(command, ReadIntent) else gateway.quotas.command
        if (refusal := count(account_of(event.identity))) is not None:
            self._results.append(CommandResult(event.request, refusal=refusal))
        elif not is_loaded:
            error = "this gateway has not loaded the user's intent yet; try again"
            self._refuse(event, ErrorCode.UNAVAILABLE, error)
        elif isinstance(command, ReadIntent):
            intent = registry.intents.own(topic, user)
            self._results.append(CommandResult(event.request, intent=intent))
        else:
            request = gateway.pending_acks.add_command(event.request)
            result = CommandResult(event.request, gateway.now.wall)
            written = self._written[event.request] = _Written(result, 1)
            age_ms = self._age_ms(event)
            if isinstance(command, AmendIntent):
                registry.amend_intent(topic, user, replace(command.change, age_ms=age_ms), request)
                written.result = replace(result, intent=registry.intents.own(topic, user))
            elif not age_ms:
                registry.set_intent(topic, user, command.intent, gateway.now.instant, request)
            elif (made := registry.intents.date_repeat(topic, user, age_ms)) is not None:
                registry.set_intent(topic, user, command.intent, made, request)
            else:
                gateway.upstreams.of(topic).queue.confirm_saved(request)

    def _change_statuses(
        self, event: ActRequested, command: ChangeStatuses, *, is_loaded: bool
    ) -> None:
        if not is_loaded:
            error = "this gateway has not loaded the intents of all these users yet; try again"
            self._refuse(event, ErrorCode.UNAVAILABLE, error)
            return
        topics, age_ms = self._required_topics(event), self._age_ms(event)
        for topic, user in zip(topics, command.users, strict=True):
            self._gateway.registry.change_status(topic, user, command, age_ms)
        self._await_save(event, topics, self._gateway.now.wall)

    def _kick(self, event: ActRequested, command: Kick, topic: Topic) -> None:
        if command.revoke:
            revoke = Revoke(command.user, command.issued_before)
            outcome = self._rules.execute(event.namespace, revoke, event.made, is_loaded=True)
            if isinstance(outcome, Err):
                self._results.append(CommandResult(event.request, refusal=outcome))
                return
        until = event.made or self._latest_start(topic)
        row = end_request_row(
            topic,
            command.user,
            reason=LeaveReason.KICKED,
            until=until,
            ref=command.ref,
            text=command.text,
            is_logout=command.revoke,
        )
        self._request_end(event, topic, row)
        (self._await_save if command.revoke else self._await)(event, [topic], until)

    def _request_end(self, event: ActRequested, topic: Topic, row: Row) -> None:
        """Queue an end request, unless it is a repeat's and would replace a later one."""
        queue = self._gateway.upstreams.of(topic).queue
        if event.made is not None:
            known = [one for one in self._presence_rows(topic) if one.key == row.key]
            if any(one.until > event.made for one in end_requests_in(known)):
                return
        queue.request_end(row)

    def _presence_rows(self, topic: Topic) -> list[Row]:
        """Return the rows of a user's topic, and the end requests on their way to a replica."""
        view = self._gateway.subscriptions.get(topic)
        stored = () if view is None else view.rows[PRESENCE].values()
        return [*stored, *self._gateway.upstreams.of(topic).queue.unacknowledged_ends(topic)]

    def _latest_start(self, topic: Topic) -> WallMs:
        """Return the present, or the later start of a live session in the user's local view."""
        starts = [decode_entry(row.value).since for row in self._presence_rows(topic) if row.live]
        return max([self._gateway.now.wall, *starts])

    def _is_outdated(self, event: ActRequested, command: Publish | Withdraw, topic: Topic) -> bool:
        """Return whether a repeat's session has been posted, ended or erased since it was made."""
        if event.made is None:
            return False
        subscriptions, user = self._gateway.subscriptions, command.user
        session = self._held(event.namespace, command)
        row = row_in(subscriptions.get(topic), user, command.session)
        times = [
            subscriptions.markers.forgotten_at(topic, user),
            session.posted if session else None,
            decode_entry(row.value).posted if row is not None and row.live else None,
        ]
        rooms = command.topics(event.namespace) if isinstance(command, Publish) else ()
        ends, after = end_requests_in(self._presence_rows(topic)), WallMs(event.made + 1)
        ended = matching_end_request(ends, [topic, *rooms], user, command.session, since=after)
        return ended is not None or any(at >= after for at in filter(None, times))

    def _confirm_outdated(
        self, event: ActRequested, command: Publish | Withdraw, topic: Topic
    ) -> None:
        """Answer once a replica has what was written since, which may be the first copy's work."""
        session = self._held(event.namespace, command)
        row = row_in(self._gateway.subscriptions.get(topic), command.user, command.session)
        since = decode_entry(row.value).since if row is not None and row.live else event.made
        if session is None:
            self._await(event, [topic], since or self._gateway.now.wall)
        else:
            self._confirm(event, session, list(session.entries))

    def _withdraw(self, event: ActRequested, command: Withdraw, topic: Topic) -> None:
        session, topics = self._held(event.namespace, command), [topic]
        until = event.made or (self._gateway.now.wall if session else self._latest_start(topic))
        if session is not None:
            topics += session.entries
            self._gateway.registry.end(session, LeaveReason.LEFT)
        # Another gateway may hold the session, even if no row shows that yet. And the repeat of an
        # earlier post must find that it is outdated.
        row = end_request_row(
            topic,
            command.user,
            reason=LeaveReason.LEFT,
            until=until,
            ref=entry_ref((topic, command.user, command.session)),
        )
        self._request_end(event, topic, row)
        self._await(event, topics, until)

    def _publish(self, event: ActRequested, command: Publish, topic: Topic) -> None:
        registry = self._gateway.registry
        session = self._gateway.sessions.get((event.namespace, command.user, command.session))
        before = registry.changes
        if session is not None and session.connection is not None:
            error = "this session has an open connection; use another name for the device"
            self._refuse(event, ErrorCode.FORBIDDEN, error)
            return
        if session is None or session.state is State.REPLACED:
            session = self._begin(event, command, topic, session)
            if session is None:
                return
        status = EntryStatus.of(command.status) or EntryStatus.ONLINE
        if (session.status, session.device) != (status, command.device):
            registry.set_status(session, status, command.device)
        refusal = registry.set_activities(session, dict(command.activities))
        self._note_caller(event, command, session)
        touched = list(session.entries) if registry.changes != before else []
        touched += self._set_rooms(session, command.topics(event.namespace))
        registry.renew_http(session, command.lease_ms)
        session.posted = event.made or session.posted
        if touched:
            # This entry tells other gateways the time of the change, for the repeats that they get.
            registry.set_entry(session, topic, session.since, session.activities)
            touched.append(topic)
        if refusal is not None:
            # The rest applies. Otherwise too many activities would change the user's status.
            self._results.append(CommandResult(event.request, refusal=refusal))
            return
        if any(written.session == session.key for written in self._written.values()):
            # A repeated post must not be answered before the first one is acknowledged.
            touched = list(session.entries)
        self._confirm(event, session, touched)

    def _note_caller(self, event: ActRequested, command: Publish, session: Session) -> None:
        """Take a user's credentials, or the profile for which an app server vouches."""
        registry, wall = self._gateway.registry, self._gateway.now.wall
        if event.identity is None or Scope.PUBLISH in event.identity.scopes:
            session.credentials = None
            user = Identity(event.namespace, command.user, profile=command.profile)
            registry.sign(session, Credentials(user, wall))
            return
        session.credentials = Credentials(event.identity, wall, event.permits)
        registry.note_token(session, event.identity)
        registry.sign(session, session.credentials)
        if event.permits:
            self._permissions.check_soon(session.topic)

    def _set_rooms(self, session: Session, rooms: Mapping[Topic, Meta]) -> list[Topic]:
        """Put a session in these rooms and no others. Return the rooms that this changes."""
        gateway = self._gateway
        touched: list[Topic] = []
        for room in [room for room in session.rooms() if room not in rooms]:
            gateway.registry.leave(session, room)
            touched.append(room)
        for room, meta in rooms.items():
            entry = session.entries.get(room)
            if entry is None or entry.meta != meta or room in session.unconfirmed:
                since = gateway.now.wall if entry is None else entry.since
                stored_since = since_in(gateway.subscriptions.get(room), session)
                gateway.registry.set_entry(session, room, min(since, stored_since or since), meta)
                touched.append(room)
        return touched

    def _begin(
        self, event: ActRequested, command: Publish, topic: Topic, session: Session | None
    ) -> Session | None:
        """Start or resume an HTTP session. Return None if it is refused."""
        gateway = self._gateway
        view = gateway.subscriptions.get(topic)
        if view is None or not gateway.subscriptions.is_authoritative(view):
            error = "this gateway has not loaded the user's sessions yet; try again"
            self._refuse(event, ErrorCode.UNAVAILABLE, error)
            return None
        row = row_in(view, command.user, command.session)
        now = gateway.now
        since = now.wall
        if row is not None and row.live:
            since = decode_entry(row.value).since
        topics = [topic, *command.topics(event.namespace)]
        end_requests = end_requests_for(
            view.rows[PRESENCE], topic, command.user, command.session, topics
        )
        matched = matching_end_request(
            end_requests, topics, command.user, command.session, since=since
        )
        # Check the end request, too: the holder may be dead, or may not have received it yet.
        is_ending = matched is not None and matched.reason == LeaveReason.KICKED
        if (is_ending and since < now.wall) or _was_kicked(row, end_requests):
            error = "this session was kicked; it cannot start again under the same name"
            self._refuse(event, ErrorCode.KICKED, error)
            return None
        if session is None and gateway.sessions.count_http(topic) >= HTTP_SESSIONS_PER_USER_MAX:
            error = f"this user already has {HTTP_SESSIONS_PER_USER_MAX} HTTP sessions here"
            self._refuse(event, ErrorCode.TOO_MANY, error)
            return None
        previous = None if row is None else epoch_resume(row.epoch)
        if session is not None:
            previous = max(session.resume, previous or 0)
        resume = guest_resume(now.wall, previous=previous)
        status = EntryStatus.of(command.status) or EntryStatus.ONLINE
        if session is not None:
            hello = Hello(resume=resume, device=command.device, activities=command.activities)
            gateway.registry.resume(session, hello, status)
            return session
        if matched is not None:
            since = WallMs(max(now.wall, matched.until + 1))
        elif event.made is not None:
            since = min(since, WallMs(event.made + 1))  # After any end request that it follows.
        session = Session(
            Identity(event.namespace, command.user),
            command.session,
            resume=resume,
            status=status,
            device=command.device,
            since=since,
            posted=now.wall,
        )
        return gateway.registry.begin(session, Hello())

    def _confirm(self, event: ActRequested, session: Session, topics: list[Topic]) -> None:
        """Answer the command once the replicas of these topics have acknowledged the writes."""
        if topics:
            self._await(event, topics, session.since, session.key)
        else:
            self._results.append(CommandResult(event.request, session.since))

    def _await(
        self,
        event: ActRequested,
        topics: list[Topic],
        at: WallMs,
        session: SessionKey | None = None,
    ) -> None:
        for queue in self._begin_wait(event, topics, at, session):
            queue.confirm(self._gateway.pending_acks.add_command(event.request))

    def _await_save(self, event: ActRequested, topics: list[Topic], at: WallMs) -> None:
        for queue in self._begin_wait(event, topics, at, None):
            queue.confirm_saved(self._gateway.pending_acks.add_command(event.request))

    def _begin_wait(
        self, event: ActRequested, topics: list[Topic], at: WallMs, session: SessionKey | None
    ) -> list[ShardQueue]:
        """Let a command wait for one answer from each shard of these topics."""
        queues = [*dict.fromkeys(self._gateway.upstreams.of(topic).queue for topic in topics)]
        result = CommandResult(event.request, at)
        self._written[event.request] = _Written(result, len(queues), session)
        return queues

    def _refuse(self, event: ActRequested, code: ErrorCode, message: str) -> None:
        self._results.append(CommandResult(event.request, refusal=Err(code=code, message=message)))
