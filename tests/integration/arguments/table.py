"""Ordinary calls of both kits and both clients, which between them give every argument a value.

The names are those of `scene.py`. The fields of a JavaScript options object stand beside the other
arguments. A text that begins with `$` stands for a value that the scene or the runner supplies.
"""

from presence_actors import Knobs

#: The values that JSON cannot carry, and that are no names.
OBJECTS = ("$handler", "$random", "$WebSocket", "$fetch", "$appState", "$signal")

_LISTS = ("join", "watch", "say")
_SIGNED = {"user": "alice", "join": ["a"], "ttl_s": 60, "token_id": "t", "profile": {"n": 1}}
_HIDDEN = {"user": "alice", "join": ["a", "b"], "keep": ["a"], "visible_in": ["a"]}
_GRANTS = [
    *({"user": "alice", name: ["a"]} for name in _LISTS),
    {"user": "alice", "users": ["bob"]},
    {"user": "alice", "groups": ["team"]},
    _HIDDEN,
]
_TEXT = {"text": "lunch", "emoji": "x", "until": "$soon"}
#: Ivy is invisible, and Alice is not.
_INTENTS = [
    {"user": "ivy", "status": "invisible"},
    {"user": "ivy", "text": "lunch"},
    {"user": "ivy", "emoji": "x"},
    {"user": "ivy", "until": "$soon"},
    {"user": "ivy", **_TEXT},
    {"user": "alice", "status": "dnd", **_TEXT},
]
_CHANGE = {"text": "lunch", "emoji": "x"}
_WEBHOOK = [{"headers": "$headers", "body": "$body"}]
_TRIGGER = {"id": "seat", "user": "alice", "room": "a"}

#: In Python's spelling. TypeScript has camel case, and milliseconds for seconds.
KIT = {
    "Backend": [
        {"urls": "$url", "key": "$key", "webhook_key": "$hook_key", "namespace": "$namespace"},
        {"urls": "$url", "key": "$key", "namespace": "$namespace", "timeout_s": 5},
    ],
    "Prefix": [{"text": "b"}],
    "Exact": [{"text": "bob"}],
    "Backend.token": [*_GRANTS, {**_SIGNED, "ephemeral": False}],
    "Backend.permit": [*_GRANTS, _SIGNED],
    "Backend.read_webhook": _WEBHOOK,
    "Backend.read_any_webhook": _WEBHOOK,
    "Backend.statuses": [{"users": ["alice"]}],
    "Backend.attention": [{"users": ["ivy"], "reveal": False}],
    "Backend.absent": [{"users": ["ivy"], "reveal": False}],
    "Backend.absent_in": [{"group": "team", "reveal": False}],
    "Backend.room": [{"room": "a"}],
    "Backend.read_rooms": [{"names": ["a"]}],
    "Backend.rooms": [{"prefix": "a"}],
    "Backend.changes": [{"rooms": ["a"]}, {"users": ["alice"]}],
    "Backend.explain": [{"user": "alice", "watcher": "eve"}],
    "Backend.intent": [{"user": "alice"}],
    "Backend.blocked": [{"user": "bob"}],
    "Backend.privacy": [{"user": "bob"}],
    "Backend.forgotten": [{"user": "bob"}],
    "Backend.triggers": [{"user": "alice"}, {"room": "a"}, {"id": "seat"}],
    "Backend.set_intent": _INTENTS,
    "Backend.update_intent": [{"user": "ivy", **_CHANGE}],
    "Backend.update_intents": [{"users": ["alice", "ivy"], "status": "dnd", "until": "$soon"}],
    "Backend.set_activity": [
        {"user": "ivy", "name": "game", "data": {"n": 1}, "until": "$soon", "offline": False}
    ],
    "Backend.clear_activity": [{"user": "alice", "name": "call"}],
    "Backend.send": [{"room": "a", "event": "e", "payload": 1, "timeout_s": 5}],
    "Backend.publish": [
        {
            "user": "alice",
            "session": "desk",
            "rooms": {"a": {}, "c": {}},
            "status": "online",
            "device": "desk",
            "lease_s": 30,
            "profile": {"n": 1},
        }
    ],
    "Backend.withdraw": [{"user": "alice", "session": "desk"}],
    "Backend.kick": [{"user": "alice", "reason": "spam", "revoke": False, "ref": "$ref"}],
    "Backend.block": [{"user": "bob", "watchers": ["eve"]}],
    "Backend.unblock": [{"user": "alice", "watchers": ["eve"]}],
    "Backend.set_privacy": [{"user": "alice", "last_seen": "nobody"}],
    "Backend.revoke": [
        {"user": "alice", "room": "a"},
        {"user": "alice", "users": ["bob"]},
        {"user": "alice", "group": "team"},
    ],
    "Backend.revoke_token": [{"token_id": "of-alice", "until": "$soon"}],
    "Backend.forget": [{"user": "nobody"}],
    "Backend.set_group": [{"name": "team", "members": ["eve"]}],
    "Backend.update_group": [{"name": "team", "add": ["eve"], "remove": ["bob"]}],
    "Backend.group": [{"name": "team", "start": 0, "size": 2}],
    "Backend.group_members": [{"name": "team"}],
    "Backend.when_gone": [{"id": "new", "user": "alice", "room": "a", "after_s": 3_600}],
    "Backend.cancel_when_gone": [_TRIGGER],
    "Backend.when_back": [{"id": "new", "user": "bob", "room": "c"}],
    "Backend.cancel_when_back": [_TRIGGER],
}
KIT_ONLY_IN_TYPESCRIPT = {
    "Backend": [{"urls": "$url", "key": "$key", "namespace": "$namespace", "fetch": "$fetch"}],
    "Backend.changes": [{"rooms": ["a"], "signal": "$signal"}],
}

# A client is that of `user`, by default Alice. It has joined the room `c`, and watches Bob.
_PERMIT = {"permit": "$permit"}
_CONNECT = {"urls": "$url", "token": "$token", "device": "web", "status": "online", "home": "acme"}

PYTHON_CLIENT = {
    "connect": [
        {**_CONNECT, "encoding": "json", "knobs": Knobs(), "timeout_s": 5, "request_timeout_s": 5}
    ],
    "PresenceClient.join": [
        {"room": "a", "meta": {"n": 1}, "status": "online", "counts": False, **_PERMIT}
    ],
    "PresenceClient.observe": [{"room": "a", "keys": ("a", "z"), "counts": False, **_PERMIT}],
    "PresenceClient.group": [{"name": "team", "window": (0, 2), **_PERMIT}],
    "PresenceClient.watch": [{"users": ["carl"], **_PERMIT}],
    "PresenceClient.set_status": [{"status": "dnd"}],
    "PresenceClient.set_activity": [{"name": "game", "data": {"n": 1}}],
    "PresenceClient.set_intent": _INTENTS,
    "PresenceClient.update_intent": [{"user": "ivy", **_CHANGE}],
    "Room.who": [{"oldest_first": True}],
    "Room.send": [{"event": "e", "payload": 1, "echo": False, "throttle_ms": 50}],
    "Room.update": [{"fields": {"n": 1}}],
    "Room.replace": [{"meta": {"n": 1}}],
    "Watch.add": [{"users": ["carl"], **_PERMIT}],
    "Watch.remove": [{"users": ["carl"]}],
}

_OPENED = {**_PERMIT, "retry": False}
_RANGE = {"start": "a", "end": "z", **_OPENED}
_HANDLER = [{"handler": "$handler"}]
_ROOM_EVENTS = ("Join", "Update", "Leave", "Sync", "View", "Count", "Refused")

JS_CLIENT = {
    "connect": [
        {
            **_CONNECT,
            "lifecycle": True,
            "roomLingerMs": 0,
            "allowDormant": True,
            "activity": False,
            "appState": "$appState",
            "background": "away",
            "WebSocket": "$WebSocket",
            "random": "$random",
        }
    ],
    "profileOf": [{"devices": []}],
    "Client.join": [{"room": "a", "meta": {"n": 1}, "counts": False, **_RANGE}],
    "Client.observe": [{"room": "a", **_RANGE}],
    "Client.count": [{"room": "a", **_OPENED}],
    "Client.group": [{"name": "team", "window": {"size": 2}, **_OPENED}],
    "Client.watch": [{"users": ["carl"], **_OPENED}],
    "Client.setToken": [{"token": "$token"}],
    "Client.setStatus": [{"status": "dnd"}],
    "Client.setIntent": _INTENTS,
    "Client.updateIntent": [{"user": "ivy", **_CHANGE}],
    **{f"Client.on{event}": _HANDLER for event in ("Intent", "Link", "Refused")},
    "Activities.set": [{"name": "game", "data": {"n": 1}}],
    **{f"Room.on{event}": _HANDLER for event in _ROOM_EVENTS},
    "Room.onMessage": [{"event": "e", "handler": "$handler"}],
    "Room.send": [{"event": "e", "payload": 1, "echo": False, "throttleMs": 50}],
    "Room.set": [{"meta": {"n": 1}}],
    "Room.patch": [{"fields": {"n": 1}}],
    "Group.move": [{"start": 0, "size": 2}],
    **{f"Group.on{event}": _HANDLER for event in ("Change", "Refused")},
    "Typing.onChange": _HANDLER,
    "Watch.onStatus": _HANDLER,
    "Watch.add": [{"users": ["carl"], **_OPENED}],
    "Watch.remove": [{"users": ["carl"]}],
}
