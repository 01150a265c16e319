"""Commands from app servers and from clients without a socket, one per HTTP request.

Every command can be repeated. `core.gateway.http.commands` keeps a repeat from undoing later acts.
"""

import msgspec

from presence_actors.core.entries import Activities, Device, Meta
from presence_actors.core.grants import Action
from presence_actors.core.ids import SessionId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Amend, Intent, Window

_HTTP_SESSION_PREFIX = "beat-"


def http_session_id(name: str) -> SessionId:
    """Return the id of an HTTP session. It never collides with an id that a gateway assigns.

    >>> http_session_id("door-3")
    'beat-door-3'
    """
    return SessionId(_HTTP_SESSION_PREFIX + name)


def http_session_name(session: str) -> str:
    """Return the name of the HTTP session with this id."""
    return session.removeprefix(_HTTP_SESSION_PREFIX)


class Kick(msgspec.Struct, frozen=True, tag=True):
    """End all current sessions of a user, or only the session that owns the entry `ref`."""

    user: UserId
    ref: str | None = None
    #: The reason, for display to the user.
    text: str = ""
    #: Whether to revoke the user's tokens too, like `Revoke`. That ends all sessions.
    revoke: bool = False
    #: With `revoke`: as `Revoke.before`.
    issued_before: WallMs | None = None


class Choose(msgspec.Struct, frozen=True, tag=True):
    """Set a user's intent, which applies to all devices."""

    user: UserId
    intent: Intent


class AmendIntent(msgspec.Struct, frozen=True, tag=True):
    """Change the text or the emoji of a user's intent, and keep the rest."""

    user: UserId
    #: An `Intent` here is one that `keeps_hiding`.
    change: Amend | Intent


class ChangeStatuses(msgspec.Struct, frozen=True, tag=True):
    """Change the status in the intents of users. Keep their texts, and skip the invisible ones."""

    users: list[UserId]
    #: `away`, `dnd`, or empty for none.
    status: str
    #: When the status ends.
    until: WallMs | None = None


class ReadIntent(msgspec.Struct, frozen=True, tag=True):
    """Ask for a user's intent."""

    user: UserId


class SetActivity(msgspec.Struct, frozen=True, tag=True):
    """Show what a user is doing until a time, in place of any activity with the same name."""

    user: UserId
    name: str
    data: Meta
    until: WallMs
    #: Whether it also shows while the user is `offline`.
    offline: bool = False


class ClearActivity(msgspec.Struct, frozen=True, tag=True):
    """End what `SetActivity` has set."""

    user: UserId
    name: str


class WhenGone(msgspec.Struct, frozen=True, tag=True):
    """Have one webhook posted once a user has been gone from a room for `after_ms`.

    Without a room she must be offline. Without a user the room must be empty. With `is_back`, the
    webhook is posted as soon as she is in the room, she uses a device, or the room has anybody.
    """

    id: str
    user: UserId | None = None
    #: A topic without namespace.
    room: str | None = None
    after_ms: int = 15_000
    #: Whether to end the trigger instead. A webhook that is on its way still arrives.
    cancels: bool = False
    is_back: bool = False


class Publish(msgspec.Struct, frozen=True, tag=True):
    """Keep a device without a socket present in exactly these rooms until its lease expires."""

    user: UserId
    session: SessionId
    status: str
    device: Device
    #: {topic without namespace: meta}
    rooms: dict[str, Meta]
    lease_ms: int
    #: Counts only from an app server. A user's own request has the profile of its token.
    profile: Meta | None = None
    activities: Activities = {}

    def topics(self, namespace: str) -> dict[Topic, Meta]:
        """Return the rooms, keyed by topic with namespace."""
        return {Topic(f"{namespace}/{name}"): meta for name, meta in self.rooms.items()}


class Withdraw(msgspec.Struct, frozen=True, tag=True):
    """End the session of a device without a socket."""

    user: UserId
    session: SessionId


class Hide(msgspec.Struct, frozen=True, tag=True):
    """Hide a user from watchers, or lift these blocks."""

    user: UserId
    watchers: list[UserId]
    hidden: bool = True


class ShareLastSeen(msgspec.Struct, frozen=True, tag=True):
    """Show a user's last-seen time to everybody or to nobody."""

    user: UserId
    shared: bool


class ReadPrivacy(msgspec.Struct, frozen=True, tag=True):
    """Ask for a user's `Privacy`."""

    user: UserId


class Privacy(msgspec.Struct, frozen=True):
    """The watchers from which a user is hidden, sorted, and whether last seen is shown."""

    hidden_from: list[UserId]
    shares_last_seen: bool


class Revoke(msgspec.Struct, frozen=True, tag=True):
    """Refuse the tokens and permits issued up to the end of the second of `before`.

    Without a user, this applies to the whole namespace. With a room or watched users, which need a
    user, they stay valid for everything else. A `*` at the end of these names stands for anything.
    """

    user: UserId | None
    #: Now by default. Refused if it is in the future.
    before: WallMs | None = None
    #: The topic of a room or a group, without namespace.
    room: str | None = None
    watched: list[UserId] = []


class RevokeToken(msgspec.Struct, frozen=True, tag=True):
    """Refuse the token or permit with this `jti`, which `expires` by itself."""

    token_id: str
    expires: WallMs


class CheckAccess(msgspec.Struct, frozen=True, tag=True):
    """Do nothing, but be refused if the caller's token is revoked or does not open these topics."""

    action: Action = Action.WATCH
    topics: list[str] = []


class Forget(msgspec.Struct, frozen=True, tag=True):
    """End a user's sessions, revoke the tokens, and erase all records that name the user.

    A repetition only reports the progress, unless the user has signed up again.
    """

    user: UserId
    #: Whether to report on the user's last erasure, if there was one, and to begin none.
    only_reports: bool = False
    #: For the tokens: as `Revoke.before`.
    issued_before: WallMs | None = None


class Explain(msgspec.Struct, frozen=True, tag=True):
    """Ask for a user's `Standing`, as `watcher` or else a watcher without blocks sees the user."""

    user: UserId
    watcher: UserId | None = None


class FindSources(msgspec.Struct, frozen=True, tag=True):
    """Ask for the `Sources` of a walk over the shards, which may begin after a user or a room."""

    after: UserId | None = None
    #: A topic without the namespace.
    after_room: str | None = None


class FindHidden(msgspec.Struct, frozen=True, tag=True):
    """Ask which entries a room would not show. Each is an `Occupant` of `core.online`."""

    occupants: list[tuple[UserId, WallMs | None]]


class ChangeGroup(msgspec.Struct, frozen=True, tag=True):
    """Add members to a group, each with her key, and remove others."""

    group: str
    add: dict[UserId, str] = {}
    remove: list[UserId] = []
    #: Whether to remove all that `add` does not name.
    replaces: bool = False


class ListMembers(msgspec.Struct, frozen=True, tag=True):
    """Ask for all members of a group, with their keys."""

    group: str


class ReadGroup(msgspec.Struct, frozen=True, tag=True):
    """Ask for a group's counts and a window, which may be empty, as the caller sees them."""

    group: str
    window: Window


GroupCommand = ChangeGroup | ListMembers | ReadGroup
AccessCommand = (
    Hide
    | ShareLastSeen
    | ReadPrivacy
    | Revoke
    | RevokeToken
    | CheckAccess
    | SetActivity
    | ClearActivity
)
IntentCommand = Choose | AmendIntent | ReadIntent
WalkCommand = FindSources | FindHidden
UserCommand = Kick | IntentCommand | Publish | Withdraw | Forget | Explain
Command = UserCommand | WalkCommand | AccessCommand | WhenGone | GroupCommand | ChangeStatuses
