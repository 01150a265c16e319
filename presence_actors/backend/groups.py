"""The calls that declare and read groups."""

from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import quote

import msgspec

from presence_actors.backend.gateways import Call, Gateways
from presence_actors.client.arguments import string_of, user_of
from presence_actors.core.grants import Scope
from presence_actors.core.vocabulary import UserStatus
from presence_actors.errors import UsageError
from presence_actors.signing.names import names_in
from presence_actors.wire.validation import FrameRefused, identifier

#: How long a gateway may be silent while it loads a large group.
_PATIENT_S: Final = 7.0
#: A write gets a second more for each of this many members.
_MEMBERS_PER_S: Final = 2_000
_SIZE_MAX: Final = 1_000


class GroupMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member in a window of a group."""

    user: str
    status: UserStatus
    #: What she is sorted by, if that is not her id.
    key: str
    text: str
    emoji: str


class GroupState(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of a group, and a window of its members. Invisible ones are `offline`."""

    online: int
    away: int
    dnd: int
    unreachable: int
    offline: int
    unknown: int
    #: False if the counts and the order may be out of date.
    certain: bool
    #: The position of the first of `members`.
    start: int
    #: The present by key, then the unreachable, then the rest.
    members: list[GroupMember]

    @property
    def present(self) -> int:
        """The number of members that are `online`, `away` or `dnd`."""
        return self.online + self.away + self.dnd

    @property
    def total(self) -> int:
        """The number of all members."""
        return self.present + self.unreachable + self.offline + self.unknown


class _Members(msgspec.Struct, frozen=True):
    members: dict[str, str]


class _Size(msgspec.Struct, frozen=True):
    size: int


class GroupCalls:
    """A group is a list of up to 100,000 users. One that was never declared is empty."""

    _gateways: Gateways

    async def set_group(self, name: str, members: Iterable[str] | Mapping[str, str | None]) -> int:
        """Replace the members of a group, and return their number once they are saved.

        Give their ids, or {id: the key to sort by}, which watchers see. Only the difference is
        written, and an empty list ends the group. Each 2,000 members add a second to the timeout.
        """
        given = _members_of(members, "members")
        return await self._write_group("PUT", name, {"members": given}, len(given))

    async def update_group(
        self,
        name: str,
        *,
        add: Iterable[str] | Mapping[str, str | None] = (),
        remove: Iterable[str] = (),
    ) -> int:
        """Add members or change their keys, remove others, and return the size."""
        added, removed = _members_of(add, "add"), _ids(remove, "remove")
        body = {"add": added, "remove": removed}
        return await self._write_group("PATCH", name, body, len(added) + len(removed))

    async def group(self, name: str, *, start: int = 0, size: int = 0) -> GroupState:
        """Return the counts of a group, and up to 1,000 members from a position on, online first.

        It applies nobody's blocks, so let a user's own client watch what she is to see.
        """
        if type(start) is not int or start < 0:
            raise UsageError(f"start = {start!r:.40}: must be a whole number from 0 on")
        if type(size) is not int or not 0 <= size <= _SIZE_MAX:
            raise UsageError(f"size = {size!r:.40}: must be a whole number from 0 to {_SIZE_MAX}")
        path = f"{_path(name)}?start={start}&size={size}"
        call = Call("GET", path, (Scope.READ,), silence_s=_PATIENT_S)
        return await self._gateways.ask(call, GroupState)

    async def group_members(self, name: str) -> dict[str, str]:
        """Return {id: key} of all members of a group, without their statuses."""
        call = Call("GET", f"{_path(name)}/members", (Scope.GROUPS,), silence_s=_PATIENT_S)
        return (await self._gateways.ask(call, _Members)).members

    async def _write_group(self, method: str, name: str, body: object, count: int) -> int:
        more_s = count // _MEMBERS_PER_S
        call = Call(
            method,
            f"{_path(name)}/members",
            (Scope.GROUPS,),
            body,
            silence_s=_PATIENT_S + more_s,
            timeout_s=self._gateways.timeout_s + more_s if more_s else None,
        )
        return (await self._gateways.ask(call, _Size)).size


def _path(name: str) -> str:
    try:
        return f"/v1/groups/{quote(identifier(string_of(name, 'group'), what='group'), safe='')}"
    except FrameRefused as error:
        raise UsageError(error.message) from error


def _ids(users: Iterable[str], what: str) -> list[str]:
    return [user_of(string_of(user, "user")) for user in names_in(users, what)]


def _members_of(
    given: Iterable[str] | Mapping[str, str | None], what: str
) -> list[str] | dict[str, str]:
    if not isinstance(given, Mapping):
        return _ids(given, what)
    return {
        user_of(user): "" if key is None else string_of(key, "key") for user, key in given.items()
    }
