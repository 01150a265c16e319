"""Words the refusal of a topic: who may not do what, and what her credentials do open.

The usual cause is a name that the app spells in two ways. So the message lists the names that
begin most like the refused one.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import takewhile
from operator import eq
from typing import Final

from presence_actors.core.grants import GROUP, Action, Grants, Names
from presence_actors.core.ids import room_name

_USER: Final = "user:"
_NAMED_MAX: Final = 3
_VERBS: Final = {Action.JOIN: "join", Action.WATCH: "watch", Action.SAY: "broadcast in"}
_PURPOSES: Final = {Action.JOIN: " to join", Action.WATCH: "", Action.SAY: " to broadcast in"}
#: For a token without any permission.
_REMEDY: Final = "; name it in the token or a permit, see CHANGELOG.md#name-what-a-token-opens"


def ended_permission(user: str, action: Action, topic: str) -> str:
    """Return the message for a topic that the credentials name, but open no longer."""
    return f"{_denial(user, _VERBS[action], topic)}; the permission has expired or been revoked"


def missing_permission(
    user: str, action: Action, topic: str, token: Grants, permits: Sequence[Grants]
) -> str:
    """Return the message for a topic that neither a token nor its permits name.

    >>> permit = Grants(join=Names.literal(["table-ann"]))
    >>> missing_permission("ann", Action.JOIN, "room:table:ann", Grants(), [permit])
    'ann may not join table:ann; the permit opens table-ann'
    """
    is_room = not topic.startswith((_USER, GROUP))
    # Clients join by watching first, and a room that cannot be watched cannot be joined either.
    verb = "join or watch" if action is Action.WATCH and is_room else _VERBS[action]
    name = topic.partition(":")[2]
    sources = {"the token opens": [token], "the permit opens": permits}
    if len(permits) > 1:
        sources["the permits open"] = sources.pop("the permit opens")
    opened = [
        f"{source} {listed}"
        for source, grants in sources.items()
        if (listed := _listed([n for one in grants for n in _sets(one, action, topic)], name))
    ]
    kind = f"rooms{_PURPOSES[action]}" if is_room else f"{topic.partition(':')[0]}s"
    source = (
        "the token and its permits open" if permits else "no permit was shown, and the token opens"
    )
    cause = ", and ".join(opened) or f"{source} no {kind}"
    remedy = "" if permits or token != Grants() else _REMEDY
    exact = (given for names in _sets(token, action, topic) for given in names.exact)
    if any(given.endswith("*") and name.startswith(given[:-1]) for given in exact):
        remedy = ", where * is no pattern; see CHANGELOG.md#write-patterns-as-prefixes"
    return f"{_denial(user, verb, topic)}; {cause}{remedy}"


def _denial(user: str, verb: str, topic: str) -> str:
    return f"{user} may not {verb} {topic if topic.startswith(_USER) else room_name(topic)}"


def _sets(grants: Grants, action: Action, topic: str) -> list[Names]:
    if topic.startswith(_USER):
        return [grants.users]
    if topic.startswith(GROUP):
        return [grants.groups]
    if action is Action.SAY:
        return [grants.say]
    return [grants.join, grants.watch] if action is Action.WATCH else [grants.join]


def _listed(sets: Sequence[Names], wanted: str) -> str:
    """Return the few names that begin most like the wanted one, and whether there are others."""
    near: dict[str, None] = {}
    for names in sets:
        for ordered, ending in ((names.exact, ""), (names.prefixes, "*")):
            index = bisect_left(ordered, wanted)
            window = ordered[max(0, index - _NAMED_MAX - 1) : index + _NAMED_MAX + 1]
            near.update(dict.fromkeys(name + ending for name in window))
    closest = sorted(
        near, key=lambda name: -sum(takewhile(bool, map(eq, name, wanted, strict=False)))
    )
    return ", ".join(closest[:_NAMED_MAX]) + " and more" * (len(closest) > _NAMED_MAX)
