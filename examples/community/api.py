"""The backend of the community. It owns names, roles and messages, and signs what others see."""

import logging
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Literal
from uuid import uuid4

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
from fastapi.responses import PlainTextResponse
from fastapi.staticfiles import StaticFiles

from presence_actors.backend import Backend
from presence_actors.errors import Unavailable

ROOM = "general"
#: A page that ignores a change of its name or role shows the old one for at most this long.
TTL_S = 300


@dataclass
class Member:
    """A row of the table of members."""

    id: str
    name: str
    avatar: str
    role: Literal["admin", "mod", "member"]
    friends: list[str]
    has_push: bool = False


@dataclass
class Community:
    """The app's services, and what a real app keeps in its database."""

    presence: Backend
    gateway: str
    push: Callable[[str, str], None]
    members: dict[str, Member]
    messages: deque[dict[str, object]] = field(default_factory=lambda: deque(maxlen=100))

    def announce(self) -> None:
        """Tell the open pages to load the community again."""
        try:  # A long wait would use up the threads that also serve the routes.
            self.presence.send(ROOM, "changed", {}, timeout_s=2)
        except Unavailable as error:
            logging.getLogger(__name__).warning("The pages were not told of a change: %s", error)


def community_of(request: Request) -> Community:
    """Return the community of the running app."""
    community: Community = request.app.state.community
    return community


Here = Annotated[Community, Depends(community_of)]


def caller(here: Here, login: Annotated[str, Query(alias="as")]) -> Member:
    """Return the caller. A STAND-IN FOR YOUR LOGIN: it believes the name in the URL."""
    if login not in here.members:
        raise HTTPException(401, f"Add ?as=NAME, with one of {', '.join(here.members)}.")
    return here.members[login]


def announce_afterwards(here: Here, tasks: BackgroundTasks) -> None:
    """Announce a route's change after its response, so that an outage holds up no caller."""
    tasks.add_task(here.announce)


ANNOUNCED = [Depends(announce_afterwards)]
Me = Annotated[Member, Depends(caller)]
Switch = Annotated[bool, Body(embed=True)]
api = APIRouter(prefix="/api")


@api.get("/community")
def load(here: Here, me: Me) -> dict[str, object]:
    """Return all that the page shows besides presence, including the names of absent members."""
    members = [
        {"id": one.id, "name": one.name, "avatar": one.avatar, "role": one.role}
        for one in here.members.values()
    ]
    return {"gateway": here.gateway, "me": me, "members": members, "messages": [*here.messages]}


@api.get("/token", response_class=PlainTextResponse)
def token(here: Here, me: Me) -> str:
    """Sign who the caller is everywhere. This alone opens nothing."""
    return here.presence.token(me.id, profile={"name": me.name, "avatar": me.avatar}, ttl_s=TTL_S)


@api.get("/permit", response_class=PlainTextResponse)
def permit(here: Here, me: Me) -> str:
    """Open this community's room and members, and sign the caller's role in it."""
    users, profile = [*here.members], {"role": me.role}
    return here.presence.permit(
        me.id, join=[ROOM], say=[ROOM], users=users, profile=profile, ttl_s=TTL_S
    )


@api.put("/name", dependencies=ANNOUNCED)
def rename(me: Me, name: Annotated[str, Body(embed=True, pattern=r"\S", max_length=32)]) -> None:
    """Change the caller's name. Each of their pages then fetches a new token."""
    me.name = name.strip()


@api.put("/mods/{user}", dependencies=ANNOUNCED)
def set_mod(here: Here, me: Me, user: str, on: Switch) -> None:
    """Promote or demote a member. The database decides who may: a profile is only for display."""
    if user not in here.members:
        raise HTTPException(404, "There is no such member.")
    if me.role != "admin" or here.members[user].role == "admin":
        raise HTTPException(403, "Only an admin changes roles, and not those of admins.")
    here.members[user].role = "mod" if on else "member"


@api.put("/meeting")
def set_meeting(here: Here, me: Me, on: Switch) -> None:
    """Do what a calendar would. The user's own status and text stay as they are."""
    if on:
        meeting = {"text": "In a meeting"}
        here.presence.set_activity(me.id, "calendar", meeting, until=timedelta(minutes=30))
    else:
        here.presence.clear_activity(me.id, "calendar")


@api.put("/push", dependencies=ANNOUNCED)
def set_push(here: Here, me: Me, on: Switch) -> None:
    """Turn pushes on or off. Friends see that the user can be reached, even while offline."""
    if on:
        here.presence.set_activity(me.id, "push", {}, until=timedelta(days=14), offline=True)
    else:
        here.presence.clear_activity(me.id, "push")
    me.has_push = on


@api.post("/messages", dependencies=ANNOUNCED)
def post(
    here: Here, me: Me, text: Annotated[str, Body(embed=True, pattern=r"\S", max_length=500)]
) -> list[str]:
    """Store a message, push it to those who would miss it, and return their names."""
    others = [one.id for one in here.members.values() if one.has_push and one is not me]
    absent = here.presence.absent(others)
    here.messages.append({"id": uuid4(), "author": me.id, "text": text, "at": time.time() * 1000})
    for user in absent:
        here.push(user, f"{me.name}: {text}")
    return [here.members[user].name for user in absent]


def create_app(presence: Backend, gateway: str, push: Callable[[str, str], None]) -> FastAPI:
    """Return the app with six members. Their browsers connect to `gateway`."""
    members = [
        Member("alice", "Alice", "/avatars/moon.svg", "admin", ["bob", "carol", "dave", "erin"]),
        Member("bob", "Bob", "/avatars/peak.svg", "mod", ["alice", "carol", "fritz"]),
        Member("carol", "Carol", "/avatars/star.svg", "member", ["alice", "bob"]),
        Member("dave", "Dave", "/avatars/wave.svg", "member", ["alice"]),
        Member("erin", "Erin", "/avatars/leaf.svg", "member", ["alice"]),
        Member("fritz", "Fritz", "/avatars/bolt.svg", "member", ["bob"]),
    ]
    here = Community(presence, gateway, push, {one.id: one for one in members})
    set_push(here, here.members["dave"], on=True)
    app = FastAPI()
    app.state.community = here
    app.include_router(api)
    page = Path(__file__).with_name("dist")
    app.mount("/", StaticFiles(directory=page, html=True, check_dir=False))
    return app
