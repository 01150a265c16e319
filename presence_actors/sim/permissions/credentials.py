"""Draws tokens and permits, and says what they open without using `core.grants`."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from presence_actors.core.grants import Action, Grants, Names, Permit
from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Identity

__all__ = ["NAMESPACE", "ROOMS", "ROOM_NAMES", "USERS", "USER_NAMES", "Credential", "Issuer"]

NAMESPACE: Final = Namespace("default")
USERS: Final = ("ann", "bob", "team:cy", "team:dan")
ROOMS: Final = ("room:team:a", "room:team:b", "room:news")

#: What claims and revocations name. A wildcard follows a colon, or stands alone.
ROOM_NAMES: Final = ("team:a", "team:b", "news", "team:*", "*")
USER_NAMES: Final = (*USERS, "team:*", "*")
#: A short lifetime ends before the calm does, and a long one outlasts every run.
_SHORT_S: Final = (3, 12)
_LONG_S: Final = 7 * 24 * 3_600
#: The shares of tokens without claims, and of credentials with a short lifetime.
_UNRESTRICTED: Final = 0.2
_SHORT_TOKENS: Final = 0.15
_SHORT_PERMITS: Final = 0.8


@dataclass(frozen=True, slots=True)
class Credential:
    """A login token or a permit."""

    id: str
    user: str
    issued: WallMs
    expires: WallMs
    #: {`join`, `watch`, `say` or `users`: names}. None opens everything.
    claims: dict[str, list[str]] | None
    is_permit: bool

    def __str__(self) -> str:
        claims = "everything" if self.claims is None else str(self.claims)
        return f"{self.id} for {(self.expires - self.issued) // 1_000} s: {claims}"

    def opens(self, action: Action, topic: str) -> bool:
        """Return whether the claims allow an action, whatever the time."""
        if self.claims is None:
            return True
        kind, _, name = topic.partition(":")
        if kind == "user":
            listed = self.claims["users"]
        elif action is Action.WATCH:
            listed = self.claims["watch"] + self.claims["join"]
        else:
            listed = self.claims[action.value]
        if self.is_permit:
            return name in listed
        return any(name == one or (one[-1] == "*" and name.startswith(one[:-1])) for one in listed)

    def as_identity(self) -> Identity:
        """Return the token as the edge passes it to the gateway."""
        return Identity(
            NAMESPACE,
            UserId(self.user),
            expires=self.expires,
            grants=None if self.claims is None else self._grants(self.claims),
            issued=self.issued,
            token_id=self.id,
        )

    def as_permit(self) -> Permit:
        """Return the permit as the edge passes it to the gateway."""
        return Permit(
            namespace=NAMESPACE,
            user=UserId(self.user),
            issued=self.issued,
            expires=self.expires,
            grants=self._grants(self.claims or {}),
            token_id=self.id,
        )

    def _grants(self, claims: dict[str, list[str]]) -> Grants:
        names = Names.literal if self.is_permit else Names.matching
        return Grants(**{claim: names(listed) for claim, listed in claims.items()})


class Issuer:
    """Signs the credentials of one device."""

    def __init__(self, user: str, device: int, random: Random) -> None:
        self._user = user
        self._device = device
        self._random = random
        self._issued = 0

    def token(self, wall: WallMs, *, lasts: bool) -> Credential:
        """Draw a login token. If it `lasts`, it does not expire during the run."""
        random = self._random
        claims = {
            "join": random.sample(ROOM_NAMES, random.randint(1, 2)),
            "watch": random.sample(ROOM_NAMES, random.randint(0, 1)),
            "say": random.sample(ROOM_NAMES, random.randint(0, 3)),
            "users": random.sample(USER_NAMES, random.randint(0, 4)),
        }
        is_short = not lasts and random.random() < _SHORT_TOKENS
        is_unrestricted = random.random() < _UNRESTRICTED
        return self._sign(
            wall, None if is_unrestricted else claims, is_short=is_short, is_permit=False
        )

    def permit(self, wall: WallMs, token: Credential) -> Credential:
        """Draw a permit for one room or for some users, if possible beyond what a token opens."""
        random = self._random
        wishes = [(action, room) for action in Action for room in ROOMS]
        wishes += [(Action.WATCH, f"user:{user}") for user in USERS]
        action, topic = random.choice([one for one in wishes if not token.opens(*one)] or wishes)
        kind, _, name = topic.partition(":")
        claims: dict[str, list[str]] = {"join": [], "watch": [], "say": [], "users": []}
        if kind == "user":
            claims["users"] = [name, random.choice(USER_NAMES)]  # Here a `*` is part of a name.
        else:
            claims[action.value] = [name]
        return self._sign(wall, claims, is_short=random.random() < _SHORT_PERMITS, is_permit=True)

    def _sign(
        self,
        wall: WallMs,
        claims: dict[str, list[str]] | None,
        *,
        is_short: bool,
        is_permit: bool,
    ) -> Credential:
        self._issued += 1
        name = f"{'permit' if is_permit else 'token'}-{self._device}.{self._issued}"
        issued = WallMs(wall - wall % 1_000)
        lifetime_s = self._random.randint(*_SHORT_S) if is_short else _LONG_S
        expires = WallMs(issued + 1_000 * lifetime_s)
        return Credential(name, self._user, issued, expires, claims, is_permit)
