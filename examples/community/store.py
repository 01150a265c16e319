"""The community's own data. One JSON file stands in for your database."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Literal

#: The room of all members. Each other room is private.
GENERAL = "general"


@dataclass
class Member:
    """A row of the table of members."""

    id: str
    name: str
    avatar: str
    role: Literal["admin", "mod", "member"]
    friends: list[str]
    rooms: list[str] = field(default_factory=lambda: [GENERAL])
    has_push: bool = False
    #: Those whom she has blocked. The service has the list; this copy is for its outages.
    blocked: list[str] = field(default_factory=list)


@dataclass
class Message:
    """A row of the table of messages."""

    id: str
    room: str
    author: str
    text: str
    at: float
    #: Those whom the author had blocked then. They never get it.
    hidden_from: list[str]


@dataclass
class Tables:
    """All that the app stores."""

    members: dict[str, Member]
    messages: list[Message]


def samples() -> Tables:
    """Return the six members of a new community."""
    both = [GENERAL, "organisers"]
    members = [
        Member("alice", "Alice", "moon", "admin", ["bob", "carol", "dave", "erin"], both),
        Member("bob", "Bob", "peak", "mod", ["alice", "carol", "fritz"], both),
        Member("carol", "Carol", "star", "member", ["alice", "bob"]),
        Member("dave", "Dave", "wave", "member", ["alice"]),
        Member("erin", "Erin", "leaf", "member", ["alice"]),
        Member("fritz", "Fritz", "bolt", "member", ["bob"]),
    ]
    for one in members:
        one.avatar = f"/avatars/{one.avatar}.svg"
    return Tables({one.id: one for one in members}, [])


@dataclass
class Store:
    """Reads and writes the file."""

    file: Path

    def read(self) -> Tables:
        """Return what has been saved."""
        if not self.file.exists():
            return samples()
        saved = json.loads(self.file.read_text())
        members = {one["id"]: Member(**one) for one in saved["members"].values()}
        return Tables(members, [Message(**one) for one in saved["messages"]])

    @contextmanager
    def transaction(self) -> Iterator[Tables]:
        """Save all of a change or none of it. Await nothing inside, or requests come between."""
        tables = self.read()
        yield tables
        new = self.file.with_suffix(".new")
        new.write_text(json.dumps(asdict(tables)))
        new.replace(self.file)
