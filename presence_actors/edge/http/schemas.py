"""States in JSON Schema which values the handlers accept, for the OpenAPI document.

The handlers validate by themselves, with messages that name the remedy.
`tests/integration/edge/test_openapi.py` checks that they accept what these schemas allow.
"""

from typing import Final

from presence_actors.core import limits
from presence_actors.core.attempts import Refusal, Webhook
from presence_actors.core.attention import Attention
from presence_actors.core.effects import TopicAnswer
from presence_actors.core.entries import EntryStatus, IntentStatus
from presence_actors.core.online import OnlineCount, OnlinePage, RoomsPage, TriggersPage
from presence_actors.core.trigger_views import ExplainedTrigger, ListedTrigger
from presence_actors.core.views import ProcessSummary
from presence_actors.edge.http.console import LatestRefusals, LatestWebhooks
from presence_actors.edge.http.groups import Group, MembersBody, MembersChangeBody
from presence_actors.edge.http.responses import Failure
from presence_actors.edge.http.trigger_routes import TriggerCancelled
from presence_actors.wire import http_bodies
from presence_actors.wire.native_messages import CURSOR_CHARACTERS_MAX
from presence_actors.wire.validation import SECONDS_MAX, SECONDS_MIN

Schema = dict[str, object]


def text(length_max: int, *, length_min: int = 0) -> Schema:
    """Return the schema of a string without control characters."""
    pattern = "^[^\\x00-\\x1f\\x7f-\\x9f\u2028\u2029]*$"
    return {"type": "string", "minLength": length_min, "maxLength": length_max, "pattern": pattern}


def integer(minimum: int, maximum: int) -> Schema:
    """Return the schema of a whole number."""
    return {"type": "integer", "minimum": minimum, "maximum": maximum}


def array(items: Schema, count_max: int, *, count_min: int = 1) -> Schema:
    """Return the schema of a list."""
    return {"type": "array", "items": items, "minItems": count_min, "maxItems": count_max}


def _meanings(**texts: str) -> dict[str, Schema]:
    return {field: {"description": words} for field, words in texts.items()}


def _details(bytes_max: int) -> Schema:
    levels = limits.DETAILS_DEPTH_MAX
    return {"description": f"Up to {bytes_max} bytes as compact JSON, and {levels} levels deep."}


STRING: Final[Schema] = {"type": "string"}
FLAG: Final[Schema] = {"type": "boolean"}
ID: Final = text(limits.ID_CHARACTERS_MAX, length_min=1)
ROOM: Final[Schema] = {**ID, "not": {"pattern": "^(user:|room:$)"}}
TOPIC: Final[Schema] = {**ID, "not": {"enum": ["user:", "room:"]}}
REF: Final[Schema] = {**STRING, "pattern": "^[0-9a-f]{16}$"}
TEXT: Final = text(limits.TEXT_CHARACTERS_MAX)
CURSOR: Final[Schema] = {**STRING, "maxLength": CURSOR_CHARACTERS_MAX}
#: A JSON array that begins with a string, in base64.
PLACE: Final[Schema] = {**STRING, "pattern": "^Wy[A-Za-z0-9_-]+$"}
LIMIT: Final = integer(1, limits.QUERY_ENTRIES_MAX)
#: Milliseconds since 1970. Anything else was meant in another unit.
MOMENT: Final = integer(10**11, 10**14 - 1)
SECONDS: Final = integer(SECONDS_MIN, SECONDS_MAX)
_SPAN: Final[Schema] = {
    "maxLength": 40,
    "pattern": r"^([0-9]+(\.[0-9]+)? *(ms|min|m|s|h|d) *)+$",
}
DURATION: Final = STRING | _SPAN

#: The parameters in paths, by name.
IN_PATH: Final[dict[str, Schema]] = {
    "user": ID,
    "watcher": ID,
    "session": ID,
    "trigger": ID,
    "group": ID,
    "topic": ROOM,
    "ref": REF,
    "event": {**STRING, "minLength": 1, "maxLength": limits.BROADCAST_EVENT_BYTES_MAX},
    "name": ID,
    "activity": text(limits.ACTIVITY_NAME_CHARACTERS_MAX, length_min=1),
}

_PRESENCE: Final[dict[str, Schema]] = {
    "rooms": {
        "propertyNames": ROOM,
        "maxProperties": limits.ROOMS_PER_SESSION_MAX,
        "description": "The meta of each room, by its name.",
    },
    "status": {"enum": [status.word for status in EntryStatus]},
    "device": text(limits.DEVICE_CHARACTERS_MAX, length_min=1),
    "activities": {
        "propertyNames": IN_PATH["activity"],
        "additionalProperties": {"type": "object", **_details(limits.ACTIVITY_BYTES_MAX)},
        "maxProperties": limits.ACTIVITIES_PER_SESSION_MAX,
    },
    "lease": {
        **_SPAN,
        "description": "How long the session lasts without another request: from "
        f"{limits.HTTP_LEASE_MS_MIN}ms to {limits.HTTP_LEASE_MS_MAX}ms, or else three heartbeats.",
    },
}
_END: Final[dict[str, Schema]] = {"until": {"anyOf": [MOMENT, {"type": "null"}]}, "for": _SPAN}
_TEXTS: Final = {"text": TEXT, "emoji": text(limits.EMOJI_CHARACTERS_MAX)}
_WATCHERS: Final = array(ID, limits.BLOCKS_PER_COMMAND_MAX, count_min=0)
_USERS: Final = array(ID, limits.GROUP_MEMBERS_MAX, count_min=0)
_KEYS: Final[Schema] = {
    "type": "object",
    "propertyNames": ID,
    "additionalProperties": {"anyOf": [text(limits.GROUP_KEY_CHARACTERS_MAX), {"type": "null"}]},
    "maxProperties": limits.GROUP_MEMBERS_MAX,
}
_MEMBERS: Final[Schema] = {"anyOf": [_USERS, _KEYS]}
_CLAIMED_TIME: Final[Schema] = {"minimum": SECONDS_MIN, "maximum": SECONDS_MAX}
_SILENCE: Final = _meanings(
    silent="The servers and zones that are out of contact.",
    as_of="The oldest last contact with those.",
)
_COMPLETENESS: Final = _SILENCE | _meanings(
    complete="False if `silent` or `missing` names any, or clients may yet return after a restart.",
    missing="The shards that have not answered, and so are left out.",
)
_NEXT: Final = _meanings(next="The parameter `page` for the next page; null on the last.")

#: What the fields of a body mean and must meet, beyond their types.
FIELDS: Final[dict[type, dict[str, Schema]]] = {
    TopicAnswer: _SILENCE
    | _NEXT
    | _meanings(
        unreachable="The `ref` of each entry that is in doubt.",
        resumed="Whether `entries` and `leaves` are the changes since your cursor.",
        check="If `resumed`: the XOR of all refs. If yours differs, read the room again.",
    ),
    Failure: _meanings(
        target="For a missing permission: the topic in which `action` is forbidden."
    ),
    Attention: _meanings(
        state="`unknown` if she uses no device that is in contact, but may have another: behind a "
        "silent server, or on its way back after a restart.",
        devices="The kinds of device that she is using.",
        idle_devices="The other kinds that have a session.",
        since="If `idle`, her last use; if `offline`, her last contact. Null if it is not known.",
    ),
    TriggerCancelled: _meanings(ended="Whether this call has ended an armed trigger."),
    Refusal: _meanings(
        count="How often this gateway has refused the same, from `first_at` to `at`.",
        user="Null, like `namespace`, unless a token with the right signature has named her.",
        target="For a missing permission: the topic in which `action` is forbidden.",
        request="The method and the path, if an HTTP request or an upgrade was refused.",
        is_of_console="Whether that request had the header `Presence-Console`.",
    ),
    Webhook: _meanings(
        at="When its latest attempt ended.",
        status="Of a change of status, like `number`. A trigger has `trigger` and `room` instead.",
        answer="The status and the start of the app's latest answer, or why there was none.",
        failure="The same of the latest attempt that has failed, if any has.",
        is_unseen="Whether its trigger has fired although no leave from its room was known.",
    ),
    **dict.fromkeys(
        (ListedTrigger, ExplainedTrigger),
        _meanings(
            is_back="Whether it waits for an arrival, and not for a leave.",
            due_at="When its `after` is over, if she is gone and stays away.",
            is_unseen="Whether it counts although no leave from its room is known.",
        ),
    ),
    ProcessSummary: _meanings(
        state="`ready`, `syncing`, `silent`, or why its gateway takes no clients.",
        uncertain_share="The share of the shards for whose users it has no certain `offline`.",
        cpu_ms="Since its start. Two readings give its load.",
        cpu_wait_share="The share of the last minute in which it waited for a core.",
    ),
    **dict.fromkeys(
        (LatestRefusals, LatestWebhooks),
        _meanings(
            unanswered="The servers that have not answered, whose part is missing.",
            since="The latest start of a server, which has lost what it had before.",
        ),
    ),
    OnlineCount: _COMPLETENESS,
    **dict.fromkeys((OnlinePage, RoomsPage, TriggersPage), _COMPLETENESS | _NEXT),
    http_bodies.PresenceBody: {**_PRESENCE, "profile": _details(limits.PROFILE_BYTES_MAX)},
    http_bodies.HeartbeatBody: {**_PRESENCE, "session": ID},
    http_bodies.IntentChangeBody: _TEXTS,
    http_bodies.IntentBody: {
        **_TEXTS,
        "status": {"enum": ["online", *(status.value for status in IntentStatus)]},
        **_END,
    },
    http_bodies.IntentsBody: {
        "users": array(ID, limits.QUERY_TOPICS_MAX),
        "status": {"enum": [*http_bodies.STATUSES_OF_MANY]},
        **_END,
    },
    http_bodies.ActivityBody: {
        **_END,
        "data": _details(limits.ACTIVITY_BYTES_MAX),
        **_meanings(offline="Whether it also shows while the user is offline or invisible."),
    },
    http_bodies.TriggerBody: {
        "user": ID,
        "room": ROOM,
        "after": {
            **_SPAN,
            "description": "How long the absence must last: "
            f"from 3500ms to {limits.TRIGGER_AFTER_MS_MAX // 86_400_000}d.",
        },
    },
    Group: _meanings(certain="Whether the list of members and all their statuses are confirmed."),
    MembersBody: {"members": _MEMBERS},
    MembersChangeBody: {"add": _MEMBERS, "remove": _USERS},
    http_bodies.BackBody: {"user": ID, "room": ROOM},
    http_bodies.BlocksBody: {"add": _WATCHERS, "remove": _WATCHERS},
    http_bodies.RevocationBody: {
        "user": ID,
        "room": ROOM,
        "group": ID,
        "users": array(ID, limits.BLOCKS_PER_COMMAND_MAX),
        "issued_before": {**_CLAIMED_TIME, "description": "Not in the future."},
        "jti": {
            "anyOf": [text(http_bodies.TOKEN_ID_CHARACTERS_MAX, length_min=1), {"type": "integer"}]
        },
        "exp": _CLAIMED_TIME,
    },
}
_ONE_END: Final[Schema] = {
    "not": {"required": ["until", "for"], "properties": {"until": MOMENT, "for": STRING}}
}
_ANY_NAME: Final[Schema] = {"anyOf": [{"required": ["user"]}, {"required": ["room"]}]}
#: Which fields of a body go together.
COMBINATIONS: Final[dict[type, Schema]] = {
    http_bodies.IntentBody: _ONE_END,
    http_bodies.IntentsBody: _ONE_END,
    http_bodies.ActivityBody: {
        "oneOf": [
            {"required": ["until"], "properties": {"until": MOMENT}},
            {"required": ["for"], "properties": {"for": STRING}},
        ]
    },
    http_bodies.TriggerBody: _ANY_NAME,
    http_bodies.BackBody: _ANY_NAME,
    http_bodies.BlocksBody: {
        "not": {"properties": {"add": {"maxItems": 0}, "remove": {"maxItems": 0}}}
    },
    http_bodies.RevocationBody: {
        "minProperties": 1,
        "not": {"required": ["room", "group"]},
        "dependentRequired": {
            "room": ["user"],
            "group": ["user"],
            "users": ["user"],
            "jti": ["exp"],
            "exp": ["jti"],
        },
        "dependentSchemas": {"jti": {"maxProperties": 2}},
    },
}

#: The body of several broadcasts. Supabase clients add further fields.
BROADCASTS: Final[Schema] = {
    "type": "object",
    "required": ["messages"],
    "properties": {
        "messages": array(
            {
                "type": "object",
                "required": ["topic", "event"],
                "properties": {"topic": ID, "event": IN_PATH["event"], "payload": {}},
            },
            limits.BROADCASTS_PER_SECOND_MAX,
        )
    },
}
