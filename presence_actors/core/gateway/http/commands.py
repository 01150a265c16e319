"""Executes the commands of the HTTP API, and answers once replicas have acknowledged them.

Like a query, a command first waits up to `snapshot_wait_ms` for the topics that it depends on. It
is then written, and answered when every affected replica has acknowledged it. A command may still
take effect after its caller has timed out. All commands are idempotent, so the caller can retry.

* `Choose` writes an intent as if the user had sent it.
* An `AccessCommand` writes or reads rules (`rule_commands`).
* `Explain` only reads (`explanations`).
* `Kick` writes an end request (`core.shared.end_requests`), which reaches the session's holder.
* `Publish` starts or renews an HTTP session, which has no connection and ends with its lease. A
  post to another gateway resumes the session there, with a resume number from the wall clock, and
  the previous holder drops it silently. A kicked session cannot start again under the same id.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from crdt import Row, epoch_resume
from presence_actors.config import Knobs
from presence_actors.core.commands import (
    AccessCommand,
    CheckAccess,
    Choose,
    Explain,
    Forget,
    Kick,
    Publish,
    Revoke,
    Withdraw,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.entries import entry_ref
from presence_actors.core.events import ActRequested
from presence_actors.core.gateway.access.credentials import Credentials, Revocations
from presence_actors.core.gateway.http.explanations import Explanations
from presence_actors.core.gateway.http.privacy import ForgetCommands, RuleCommands
from presence_actors.core.gateway.sessions.guest_slots import guest_resume, row_in, since_in
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.sessions.session import Session, SessionKey, State
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream.failover import Upstreams
from presence_actors.core.gateway.upstream.queue import PendingAcks
from presence_actors.core.grants import Action, Scope
from presence_actors.core.ids import RequestId, Topic, user_topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import COMMANDS_PENDING_MAX, HTTP_SESSIONS_PER_USER_MAX
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.end_requests import (
    end_request_row,
    end_requests_in,
    matching_end_request,
)
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.values import EntryStatus, LeaveReason, decode_end, decode_entry
from presence_actors.core.vocabulary import Err, ErrorCode, Hello, Identity

__all__ = ["Commands"]


class _Waiting:
    """A command that waits for its topics to load."""

    __slots__ = ("event", "topics")

    def __init__(self, event: ActRequested, topics: list[Topic]) -> None:
        self.event = event
        self.topics = topics


class _Written:
    """A command that waits for `missing` more acknowledgements."""

    __slots__ = ("at", "missing", "session")

    def __init__(self, at: WallMs, missing: int, session: SessionKey | None) -> None:
        self.at = at
        self.missing = missing
        self.session = session


class Commands:
    """Tracks up to `COMMANDS_PENDING_MAX` pending commands."""

    def __init__(  # noqa: PLR0913  # each is a part of the gateway
        self,
        *,
        upstreams: Upstreams,
        subscriptions: Subscriptions,
        registry: SessionRegistry,
        pending_acks: PendingAcks,
        revocations: Revocations,
        check_soon: Callable[[Topic], None],
        forgetting: ForgetCommands,
        explanations: Explanations,
        knobs: Knobs,
    ) -> None:
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        self._registry = registry
        self._pending_acks = pending_acks
        self._revocations = revocations
        self._check_soon = check_soon
        self._rules = RuleCommands(upstreams, subscriptions)
        self._forgetting = forgetting
        self._explanations = explanations
        self._knobs = knobs
        self._waiting: dict[RequestId, _Waiting] = {}
        self._deadlines: LeaseTable[RequestId] = LeaseTable()
        self._written: dict[RequestId, _Written] = {}
        self._results: list[CommandResult] = []

    def note_command(self, event: ActRequested, now: Now) -> None:
        """Queue a command and request its topics, or refuse it if too many are pending."""
        if len(self._waiting) + len(self._written) >= COMMANDS_PENDING_MAX:
            self._refuse(
                event, ErrorCode.UNAVAILABLE, f"{COMMANDS_PENDING_MAX} commands are already pending"
            )
            return
        topics = self._required_topics(event)
        for topic in topics:
            self._subscriptions.want(topic).pins += 1
        self._waiting[event.request] = _Waiting(event, topics)
        until = Instant(now.instant + self._knobs.snapshot_wait_ms)
        self._deadlines.renew(event.request, until)

    def note_acknowledged(self, request: RequestId) -> None:
        """Record one acknowledgement of a command, and answer after the last one."""
        written = self._written.get(request)
        if written is None:
            return
        written.missing -= 1
        if not written.missing:
            del self._written[request]
            self._results.append(CommandResult(request, written.at))

    def deadline(self) -> Instant | None:
        """Return when the next command stops waiting for its topics."""
        return self._deadlines.deadline()

    def run_due(self, now: Now) -> list[CommandResult]:
        """Execute the commands that have their topics or have waited long enough.

        This scans all waiting commands, which are few compared to connections.
        """
        due = dict.fromkeys(self._deadlines.take_expired(now.instant))
        for request, waiting in list(self._waiting.items()):
            is_loaded, identity = self._is_ready(waiting), waiting.event.identity
            can_check = identity is None or self._revocations.are_loaded(identity)
            if request not in due and not (is_loaded and can_check):
                continue
            del self._waiting[request]
            self._deadlines.release(request)
            if not can_check:
                error = "this gateway has not loaded the revocations yet; try again"
                self._refuse(waiting.event, ErrorCode.UNAVAILABLE, error)
            elif (refusal := self._refusal(waiting.event, now)) is not None:
                self._results.append(CommandResult(request, refusal=refusal))
            else:
                self._execute(waiting.event, now, is_loaded=is_loaded)
            for topic in waiting.topics:
                view = self._subscriptions.want(topic)
                view.pins -= 1
                self._subscriptions.settle(view, now)
        results, self._results = self._results, []
        return results

    def _is_ready(self, waiting: _Waiting) -> bool:
        views = [self._subscriptions.get(topic) for topic in waiting.topics]
        return all(
            view is not None and self._subscriptions.is_authoritative(view) for view in views
        )

    def _required_topics(self, event: ActRequested) -> list[Topic]:
        """Return the topics that must be loaded before the command runs."""
        command = event.act
        if isinstance(command, AccessCommand):
            return self._rules.required_topics(event.namespace, command)
        if isinstance(command, Choose):
            return []  # An intent is dated when it runs, so it must not wait.
        own = user_topic(event.namespace, command.user)
        if isinstance(command, Explain):
            return [own, user_topic(event.namespace, command.watcher or command.user)]
        if isinstance(command, Kick | Forget):
            return [own]
        session = self._registry.get((event.namespace, command.user, command.session))
        if session is not None and session.state is not State.REPLACED:
            return []
        return [own, *(command.topics(event.namespace) if isinstance(command, Publish) else ())]

    # Execution.

    def _refusal(self, event: ActRequested, now: Now) -> Err | None:
        """Return the error if the caller's token is revoked, or does not open the rooms."""
        if event.identity is None:
            return None
        command, action, topics = event.act, Action.JOIN, list[str]()
        if isinstance(command, CheckAccess):
            action, topics = command.action, command.topics
        elif isinstance(command, Publish) and Scope.PUBLISH not in event.identity.scopes:
            topics = list(command.rooms)
        credentials = Credentials(event.identity, now.wall, event.permits)
        return self._revocations.refusal(credentials, action, topics, now.wall)

    def _change_rules(
        self, event: ActRequested, command: AccessCommand, now: Now, *, is_loaded: bool
    ) -> None:
        outcome = self._rules.execute(event.namespace, command, now.wall, is_loaded=is_loaded)
        if isinstance(outcome, Err):
            self._results.append(CommandResult(event.request, refusal=outcome))
        elif outcome.topics:
            self._await(event, outcome.topics, outcome.at or now.wall, None)
        else:
            self._results.append(CommandResult(event.request, now.wall, privacy=outcome.privacy))

    def _execute(self, event: ActRequested, now: Now, *, is_loaded: bool) -> None:
        if isinstance(event.act, AccessCommand):
            self._change_rules(event, event.act, now, is_loaded=is_loaded)
            return
        topic = user_topic(event.namespace, event.act.user)
        match event.act:
            case Kick(user=user, ref=ref, text=text, revoke=revoke):
                if revoke:
                    self._rules.execute(event.namespace, Revoke(user), now.wall, is_loaded=True)
                until = max([now.wall, *self._start_times(topic)])
                row = end_request_row(
                    topic,
                    user,
                    reason=LeaveReason.KICKED,
                    until=until,
                    ref=ref,
                    text=text,
                    is_logout=revoke,
                )
                self._request_end(event, topic, row, until)
            case Choose(user=user, intent=intent):
                request = self._pending_acks.add_command(event.request)
                self._written[event.request] = _Written(now.wall, 1, None)
                self._registry.set_intent(topic, user, intent, now.instant, request, now)
            case Forget() as command:
                self._results += self._forgetting.execute(
                    event.request, event.namespace, command, now, is_loaded=is_loaded
                )
            case Explain() as command:
                standing = self._explanations.standing(event.namespace, command, now)
                self._results.append(CommandResult(event.request, standing=standing))
            case Publish() as command:
                self._publish(event, command, topic, now)
            case Withdraw() as command:
                self._withdraw(event, command, topic, now)

    def _request_end(self, event: ActRequested, topic: Topic, row: Row, until: WallMs) -> None:
        request = self._pending_acks.add_command(event.request)
        self._written[event.request] = _Written(until, 1, None)
        self._upstreams.of(topic).request_end(row, request)

    def _start_times(self, topic: Topic) -> Iterable[WallMs]:
        """Return the start times of the user's sessions that are live in the local view."""
        view = self._subscriptions.get(topic)
        rows = () if view is None else view.rows[PRESENCE].values()
        return [decode_entry(row.value).since for row in rows if row.live]

    def _withdraw(self, event: ActRequested, command: Withdraw, topic: Topic, now: Now) -> None:
        session = self._registry.get((event.namespace, command.user, command.session))
        if session is not None and session.state is not State.REPLACED:
            topics = list(session.entries)
            self._registry.end(session, LeaveReason.LEFT, now)
            self._confirm(event, session, topics)
            return
        # Another gateway may hold the session, even if no row shows that yet.
        until = max([now.wall, *self._start_times(topic)])
        row = end_request_row(
            topic,
            command.user,
            reason=LeaveReason.LEFT,
            until=until,
            ref=entry_ref((topic, command.user, command.session)),
        )
        self._request_end(event, topic, row, until)

    def _publish(self, event: ActRequested, command: Publish, topic: Topic, now: Now) -> None:
        session = self._registry.get((event.namespace, command.user, command.session))
        before = self._registry.changes
        if session is not None and session.connection is not None:
            error = "this session has an open connection; use another name for the device"
            self._refuse(event, ErrorCode.FORBIDDEN, error)
            return
        if session is None or session.state is State.REPLACED:
            session = self._begin(event, command, topic, session, now)
            if session is None:
                return
        status = EntryStatus.of(command.status) or EntryStatus.ONLINE
        if (session.status, session.device) != (status, command.device):
            session.status, session.device = status, command.device
            self._registry.rewrite(session)
            self._registry.history.note_status(session, now)
        rooms = command.topics(event.namespace)
        touched = list(session.entries) if self._registry.changes != before else []
        for room in [room for room in session.rooms() if room not in rooms]:
            self._registry.end_entry(session, room, LeaveReason.LEFT)
            touched.append(room)
        for room, meta in rooms.items():
            entry = session.entries.get(room)
            if entry is None or entry.meta != meta or room in session.unconfirmed:
                since = now.wall if entry is None else entry.since
                stored_since = since_in(self._subscriptions.get(room), session)
                self._registry.set_entry(session, room, min(since, stored_since or since), meta)
                touched.append(room)
        self._registry.renew_http(session, command.lease_ms, now)
        session.credentials = None
        if event.identity is not None and Scope.PUBLISH not in event.identity.scopes:
            session.credentials = Credentials(event.identity, now.wall, event.permits)
            self._registry.note_token(session, event.identity)
            if event.permits:
                self._check_soon(topic)
        if any(written.session == session.key for written in self._written.values()):
            # A repeated post must not be answered before the first one is acknowledged.
            touched = list(session.entries)
        self._confirm(event, session, touched)

    def _begin(
        self,
        event: ActRequested,
        command: Publish,
        topic: Topic,
        session: Session | None,
        now: Now,
    ) -> Session | None:
        """Start or resume an HTTP session. Return None if it is refused."""
        view = self._subscriptions.get(topic)
        if view is None or not self._subscriptions.is_authoritative(view):
            error = "this gateway has not loaded the user's sessions yet; try again"
            self._refuse(event, ErrorCode.UNAVAILABLE, error)
            return None
        row = row_in(view, command.user, command.session)
        since = now.wall
        if row is not None and row.live:
            since = decode_entry(row.value).since
        topics = [topic, *command.topics(event.namespace)]
        end_requests = end_requests_in(view.rows[PRESENCE].values())
        matched = matching_end_request(
            end_requests, topics, command.user, command.session, since=since
        )
        # Check the end request, too: the holder may be dead, or may not have received it yet.
        if (matched is not None and matched.reason == LeaveReason.KICKED and since < now.wall) or (
            row is not None and not row.live and decode_end(row.value).reason == LeaveReason.KICKED
        ):
            error = "this session was kicked; it cannot start again under the same name"
            self._refuse(event, ErrorCode.KICKED, error)
            return None
        if session is None and self._registry.count_http(topic) >= HTTP_SESSIONS_PER_USER_MAX:
            error = f"this user already has {HTTP_SESSIONS_PER_USER_MAX} HTTP sessions here"
            self._refuse(event, ErrorCode.TOO_MANY, error)
            return None
        previous = None if row is None else epoch_resume(row.epoch)
        if session is not None:
            previous = max(session.resume, previous or 0)
        resume = guest_resume(now.wall, previous=previous)
        status = EntryStatus.of(command.status) or EntryStatus.ONLINE
        if session is not None:
            hello = Hello(resume=resume, device=command.device)
            self._registry.resume(session, hello, status, now)
            return session
        if matched is not None:
            since = WallMs(max(now.wall, matched.until + 1))
        return self._registry.admit_http(
            Identity(event.namespace, command.user),
            command.session,
            resume=resume,
            status=status,
            device=command.device,
            since=since,
            now=now,
        )

    def _confirm(self, event: ActRequested, session: Session, topics: list[Topic]) -> None:
        """Answer the command once the replicas of these topics have acknowledged the writes."""
        if topics:
            self._await(event, topics, session.since, session.key)
        else:
            self._results.append(CommandResult(event.request, session.since))

    def _await(
        self, event: ActRequested, topics: list[Topic], at: WallMs, session: SessionKey | None
    ) -> None:
        upstreams = {upstream.shard: upstream for upstream in map(self._upstreams.of, topics)}
        self._written[event.request] = _Written(at, len(upstreams), session)
        for upstream in upstreams.values():
            upstream.confirm(self._pending_acks.add_command(event.request))

    def _refuse(self, event: ActRequested, code: ErrorCode, message: str) -> None:
        self._results.append(CommandResult(event.request, refusal=Err(code=code, message=message)))
