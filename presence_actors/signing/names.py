"""The names that an issuer gives: literal ones, and prefixes.

In a token's claims and in a revocation, a `*` at the end stands for anything. Users choose names,
so only a `Prefix` may ever be written that way. `js/server/names.js` has the same rules.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from presence_actors.core.limits import ID_CHARACTERS_MAX
from presence_actors.errors import UsageError

NAMES_STEP: Final = "see CHANGELOG.md#write-patterns-as-prefixes"


@dataclass(frozen=True)
class Prefix:
    """All rooms or users whose names begin with `text`, in a token or a revocation."""

    text: str


@dataclass(frozen=True)
class Exact:
    """One room or user, also where a plain name that ends in `*` is refused."""

    text: str


Name = str | Prefix | Exact


def names_in(names: object, what: str) -> list[Name]:
    """Return the names of a list. Raise `UsageError` if it is none, or has anything else."""
    if isinstance(names, Name):
        raise UsageError(f"{what} is one string", remedy="give a list of names")
    if not isinstance(names, Iterable):
        raise UsageError(f"{what} is {names!r:.40}", remedy="give a list of names")
    listed = list(names)
    for index, name in enumerate(listed):
        if not isinstance(text := name.text if isinstance(name, Prefix | Exact) else name, str):
            error = f"the {what}[{index}] {text!r:.40} is not a string"
            raise UsageError(error, remedy="convert ids with str()")
    return listed


def require_plain(name: Name, what: str) -> None:
    """Refuse a string that ends in `*`, where nobody would notice that it is taken literally."""
    if isinstance(name, str) and name.endswith("*"):
        raise UsageError(
            f"{what} has {name!r:.140}, which ends in *",
            remedy=f"give Prefix({name[:-1]!r:.140}) for all names that begin so, or Exact(name) "
            f"for that very name; {NAMES_STEP}",
        )


def revoked_as(name: Name, what: str) -> str:
    """Return a name as a revocation has it.

    An exact name that ends in `*` becomes the narrowest pattern that covers it.

    >>> [revoked_as(name, "users") for name in ("bob", Prefix("b"), Exact("b*"))]
    ['bob', 'b*', 'b**']
    """
    require_plain(name, what)
    if isinstance(name, str):
        return name
    if isinstance(name, Prefix):
        return f"{name.text}*"
    is_pattern = name.text.endswith("*") and len(name.text) < ID_CHARACTERS_MAX
    return f"{name.text}*" if is_pattern else name.text
