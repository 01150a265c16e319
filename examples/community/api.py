"""The backend of the community. It owns names, roles and messages, and signs what others see."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Annotated
from uuid import UUID

from fastapi import (
    APIRouter,
    BackgroundTasks,
    Body,
    Depends,
    FastAPI,
    HTTPException,
    Query,
    Request,
)
from fastapi.responses import JSONResponse, PlainTextResponse
from fastapi.staticfiles import StaticFiles

from examples.community.store import GENERAL, Member, Message, Store
from presence_actors.backend import AsyncBackend
from presence_actors.errors import Unavailable

#: A page that ignores a change of its name or role shows the old one for at most this long.
TTL_S = 300
#: Not blank, and without control characters, which a group refuses in a key.
NAME = r"^ *[^\s\p{Cc}][^\p{Cc}\p{Zl}\p{Zp}]*$"
log = logging.getLogger(__name__)


@dataclass
class Community:
    """The app's services."""

    presence: AsyncBackend
    gateway: str
    store: Store
    push: Callable[[str, str], None]

    async def announce(self, room: str = GENERAL) -> None:
        """Tell the pages in a room to load the community again."""
        try:
            await self.presence.send(room, "changed", {}, timeout_s=2)
        except Unavailable as error:
            log.warning("The pages were not told of a change: %s", error)

    async def declare_groups(self) -> None:
        """Give each room a group of its members, sorted by name. Only differences are written."""
        members = self.store.read().members.values()
        try:
            for room in sorted({room for one in members for room in one.rooms}):
                names = {one.id: one.name for one in members if room in one.rooms}
                await self.presence.set_group(room, names)
        except Unavailable as error:
            log.warning("The groups keep their old names until the next change: %s", error)

    async def blocked_by(self, member: Member) -> list[str]:
        """Return those whom a member has blocked; during an outage, as they were last known."""
        try:
            blocked = await asyncio.wait_for(self.presence.blocked(member.id), timeout=1)
        except TimeoutError, Unavailable:
            return self.store.read().members[member.id].blocked
        if blocked != member.blocked:
            with self.store.transaction() as tables:
                tables.members[member.id].blocked = blocked
        return blocked

    async def push_to_absent(self, message: Message) -> None:
        """Push a message to those of its readers who would miss it."""
        members = self.store.read().members
        readers = [
            one.id
            for one in members.values()
            if one.has_push and one.id != message.author
            if may_read(one, await self.blocked_by(one), message)
        ]
        try:
            absent: list[str] = await self.presence.absent(readers)
        except Unavailable:  # One push too many is better than a missed message.
            absent = readers
        for user in absent:
            self.push(user, f"{members[message.author].name}: {message.text}")


def may_read(member: Member, blocked: list[str], message: Message) -> bool:
    """Apply rooms and blocks to a message. The service hides only presence and typing."""
    is_blocked = member.id in message.hidden_from or message.author in blocked
    return message.room in member.rooms and not is_blocked


def community_of(request: Request) -> Community:
    """Return the community of the running app."""
    community: Community = request.app.state.community
    return community


Here = Annotated[Community, Depends(community_of)]


def caller(here: Here, login: Annotated[str, Query(alias="as")]) -> Member:
    """Return the caller. A STAND-IN FOR YOUR LOGIN: it believes the name in the URL."""
    members = here.store.read().members
    if login not in members:
        raise HTTPException(401, f"Add ?as=NAME, with one of {', '.join(members)}.")
    return members[login]


def announce_afterwards(here: Here, tasks: BackgroundTasks) -> None:
    """Announce a route's change after its response, so that an outage holds up no caller."""
    tasks.add_task(here.announce)


ANNOUNCED = [Depends(announce_afterwards)]
Me = Annotated[Member, Depends(caller)]
Switch = Annotated[bool, Body(embed=True)]
api = APIRouter(prefix="/api")


@api.get("/community")
async def load(here: Here, me: Me) -> dict[str, object]:
    """Return all that the page shows besides presence, including the names of absent members."""
    blocked, tables = await here.blocked_by(me), here.store.read()
    members = [
        {"id": one.id, "name": one.name, "avatar": one.avatar, "role": one.role}
        for one in tables.members.values()
    ]
    messages = [
        {"id": one.id, "room": one.room, "author": one.author, "text": one.text, "at": one.at}
        for one in tables.messages
        if may_read(me, blocked, one)
    ]
    me = replace(me, blocked=blocked)
    return {"gateway": here.gateway, "me": me, "members": members, "messages": messages}


@api.get("/token", response_class=PlainTextResponse)
async def token(here: Here, me: Me) -> str:
    """Sign who the caller is everywhere. This alone opens nothing."""
    return here.presence.token(me.id, profile={"name": me.name, "avatar": me.avatar}, ttl_s=TTL_S)


@api.get("/permit", response_class=PlainTextResponse)
async def permit(here: Here, me: Me) -> str:
    """Open the caller's rooms, their groups and all members, and sign the caller's role."""
    users, profile = [*here.store.read().members], {"role": me.role}
    return here.presence.permit(
        me.id,
        join=me.rooms,
        say=me.rooms,
        users=users,
        groups=me.rooms,
        profile=profile,
        ttl_s=TTL_S,
    )


@api.put("/name", dependencies=ANNOUNCED)
async def rename(
    here: Here,
    me: Me,
    name: Annotated[str, Body(embed=True, pattern=NAME, max_length=32)],
    tasks: BackgroundTasks,
) -> None:
    """Change the caller's name. Each of their pages then fetches a new token."""
    with here.store.transaction() as tables:
        tables.members[me.id].name = name.strip()
    tasks.add_task(here.declare_groups)


@api.put("/mods/{user}", dependencies=ANNOUNCED)
async def set_mod(here: Here, me: Me, user: str, on: Switch) -> None:
    """Promote or demote a member. The database decides who may: a profile is only for display."""
    with here.store.transaction() as tables:
        if user not in tables.members:
            raise HTTPException(404, "There is no such member.")
        if me.role != "admin" or tables.members[user].role == "admin":
            raise HTTPException(403, "Only an admin changes roles, and not those of admins.")
        tables.members[user].role = "mod" if on else "member"


@api.put("/blocks/{user}", dependencies=ANNOUNCED)
async def set_block(here: Here, me: Me, user: str, on: Switch) -> None:
    """Block or unblock a member. To him the caller has signed off."""
    if user == me.id or user not in here.store.read().members:
        raise HTTPException(404, "There is no such other member.")
    await (here.presence.block if on else here.presence.unblock)(me.id, user)
    with here.store.transaction() as tables:
        mine = tables.members[me.id]
        mine.blocked = sorted({*mine.blocked, user} if on else {*mine.blocked} - {user})


@api.put("/meeting")
async def set_meeting(here: Here, me: Me, on: Switch) -> None:
    """Do what a calendar would. The user's own status and text stay as they are."""
    if on:
        meeting = {"text": "In a meeting"}
        await here.presence.set_activity(me.id, "calendar", meeting, until=timedelta(minutes=30))
    else:
        await here.presence.clear_activity(me.id, "calendar")


@api.put("/push", dependencies=ANNOUNCED)
async def set_push(here: Here, me: Me, on: Switch) -> None:
    """Turn pushes on or off. Friends see that the user can be reached, even while offline."""
    if on:
        await here.presence.set_activity(me.id, "push", {}, until=timedelta(days=14), offline=True)
    else:
        await here.presence.clear_activity(me.id, "push")
    with here.store.transaction() as tables:
        tables.members[me.id].has_push = on


@dataclass
class Post:
    """A new message. The page chooses its id, so that a repeated request stores nothing twice."""

    id: UUID
    room: str
    text: Annotated[str, Body(pattern=r"\S", max_length=500)]


@api.post("/messages")
async def post(here: Here, me: Me, new: Post, tasks: BackgroundTasks) -> None:
    """Store a message. The room and the absent are told afterwards, so an outage loses nothing."""
    if new.room not in me.rooms:
        raise HTTPException(403, "You are not a member of this room.")
    blocked = await here.blocked_by(me)
    message = Message(str(new.id), new.room, me.id, new.text, time.time() * 1000, blocked)
    with here.store.transaction() as tables:
        if all(one.id != message.id for one in tables.messages):
            tables.messages.append(message)
            tasks.add_task(here.announce, message.room)
            tasks.add_task(here.push_to_absent, message)


def on_outage(_request: Request, error: Exception) -> JSONResponse:
    """Answer a route that cannot do without the service."""
    log.warning("A change has failed: %s", error)
    return JSONResponse({"detail": "The presence service does not answer."}, status_code=503)


def create_app(gateway: str, key: bytes, file: Path, push: Callable[[str, str], None]) -> FastAPI:
    """Return the app. Its members' browsers connect to `gateway`."""
    is_new = not file.exists()

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with AsyncBackend(gateway, key=key) as presence:
            here = app.state.community = Community(presence, gateway, Store(file), push)
            await here.declare_groups()
            if is_new:
                await set_push(here, here.store.read().members["dave"], on=True)
            yield

    app = FastAPI(lifespan=lifespan, exception_handlers={Unavailable: on_outage})
    app.include_router(api)
    page = Path(__file__).with_name("dist")
    app.mount("/", StaticFiles(directory=page, html=True, check_dir=False))
    return app
