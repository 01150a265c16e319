"""Reads `kit_cases.json`, plays a case with the Python kit, and judges what either kit has done."""

import contextlib
import functools
import json
import re
import warnings
from itertools import islice

import jwt
import msgspec
import pytest

from presence_actors.backend import (
    Absent,
    Backend,
    Exact,
    OccupiedRooms,
    OnlineUsers,
    Prefix,
    Triggers,
)
from presence_actors.errors import PresenceError
from presence_actors.runtime.transports import NotConnected, Reply
from tests.key_pairs import KeyPair
from tests.project_files import ROOT, text_of

START_MS = 1_800_000_000_000
_BACKEND = {
    "urls": ["http://a.invalid", "http://b.invalid"],
    "key": "a secret of thirty-two characters",
}
CASES = {case["name"]: case for case in json.loads(text_of(ROOT / "tests/kit_cases.json"))["cases"]}


@functools.cache
def _pair(algorithm):
    return KeyPair("one", algorithm)


def _expanded(value):
    match value:
        case {"$each": item, "from": first, "to": end}:
            text = json.dumps(item)
            return [json.loads(text.replace("{n}", str(n))) for n in range(first, end)]
        case {"$text": text, "times": times}:
            return text * times
        case {"$pem": algorithm, "part": part}:
            pem = getattr(_pair(algorithm), f"{part}_pem").decode()
            for old, new in value.get("replace", ()):
                pem = pem.replace(old, new)
            return pem
        case {"$events": events}:
            return "".join(
                f"{one}\n\n"
                if isinstance(one, str)
                else f"event: {one['type']}\ndata: {json.dumps(one, ensure_ascii=False)}\n\n"
                for one in events
            )
        case dict():
            return {key: _expanded(member) for key, member in value.items()}
        case list():
            return [_expanded(member) for member in value]
    return value


def case_of(name):
    """Return a case as a runner takes it: with its defaults, and without `$` forms."""
    case = _expanded(CASES[name])
    backend = {**_BACKEND, **case.get("backend", {})}
    given = {key: value for key, value in backend.items() if value != "$none"}
    return {"replies": [], **case, "backend": given}


class _Gateways:
    """The transport and the clock of the Python kit."""

    def __init__(self, replies):
        self._replies, self.requests, self.ms = list(replies), [], 0

    def turn(self, *_):
        return contextlib.nullcontext()

    def monotonic(self):
        return self.ms / 1_000

    def time(self):
        return (START_MS + self.ms) / 1_000

    async def sleep(self, seconds):
        self.ms += round(seconds * 1_000)

    @contextlib.asynccontextmanager
    async def open(self, request):
        body = request.body and request.body.decode()
        self.requests.append([request.method, request.url, request.headers, body])
        reply = self._replies.pop(0) if len(self._replies) > 1 else self._replies[0]

        async def fail(how):
            if how == "silence":
                await self.sleep(request.silence_s)
            raise {"silence": TimeoutError(), "refused": NotConnected(how)}.get(how, OSError(how))

        if isinstance(reply, str):
            await fail(reply)
        headers = dict(reply.get("headers", {}))
        if "ahead_ms" in reply:
            headers["Presence-Time"] = str(START_MS + self.ms + reply["ahead_ms"])
        self.ms += reply.get("way_ms", 0)
        data = (json.dumps(reply["json"]) if "json" in reply else reply.get("text", "")).encode()
        parts = (data[start : start + 51] for start in range(0, len(data), 51))

        async def read():
            part = next(parts, b"")
            return await fail(reply["then"]) if not part and "then" in reply else part

        yield Reply(reply.get("status", 200), headers.get, read)


def _plain(value):
    if not isinstance(value, msgspec.Struct):
        return value
    fields = {name: getattr(value, name) for name in value.__struct_fields__}
    names = ("certain", "user", "type")
    derived = {name: getattr(value, name) for name in names if hasattr(value, name)}
    if hasattr(value, "who"):
        derived["who"] = [[user, [one.ref for one in own]] for user, own in value.who().items()]
    return msgspec.to_builtins({"type": type(value).__name__.lower(), **fields, **derived})


def _marked(value):
    match value:
        case {"$prefix": text}:
            return Prefix(text)
        case {"$exact": text}:
            return Exact(text)
        case list():
            return [*map(_marked, value)]
    return value


def _result_of(backend, step):
    name, *arguments = step["call"]
    options = {key: _marked(value) for key, value in step.get("options", {}).items()}
    if name in ("block", "unblock"):
        arguments = [arguments[0], *arguments[1]]
    result = getattr(backend, name)(*arguments, **options)
    if name == "changes":
        return [_plain(event) for event in islice(result, len(step.get("result", "?")))]
    if isinstance(result, Absent) and isinstance(step.get("result"), dict):
        return {"all": result, "away": result.away, "unknown": result.unknown}
    if name in ("statuses", "attention", "read_rooms", "group_members"):
        return [[key, _plain(value)] for key, value in result.items()]
    if isinstance(result, OnlineUsers | OccupiedRooms | Triggers):
        return {"items": [_plain(item) for item in result], "complete": result.complete}
    return _plain(result)


def _failure(error):
    fields = {name: getattr(error, name, None) for name in ("status", "code", "retry_after_ms")}
    return {"error": {"name": type(error).__name__, "message": str(error), **fields}}


def played(case):
    """Return what the Python kit does in a case, as `js/test/kit-cases.mjs` does for the other."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        done = _played(case)
    return {**done, "warnings": [str(one.message) for one in caught]}


def _played(case):
    gateways, steps = _Gateways(case["replies"]), []
    try:
        backend = Backend(**case["backend"])
    except PresenceError as error:
        return {"steps": [_failure(error)], "requests": [], "ms": 0}
    backend._gateways.transport = gateways
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("time.time", gateways.time)
        patch.setattr("presence_actors.backend.gateways.time", gateways)
        patch.setattr("random.uniform", max)
        for step in case["steps"]:
            try:
                steps.append({"result": _result_of(backend, step)})
            except PresenceError as error:
                steps.append(_failure(error))
    return {"steps": steps, "requests": gateways.requests, "ms": gateways.ms}


def _part(found, expected):
    """Return what was found, with only the fields that are expected."""
    if isinstance(found, dict) and isinstance(expected, dict):
        return {key: _part(found.get(key), expected[key]) for key in expected}
    if isinstance(found, list) and isinstance(expected, list) and len(found) == len(expected):
        return list(map(_part, found, expected, strict=False))
    return found


def _claims(token, name):
    """Return the claims of a token, which the case's key must have signed."""
    if token.startswith("dev"):
        return token
    key = CASES[name].get("backend", {}).get("key")
    algorithm = key["$pem"] if isinstance(key, dict) else "HS256"
    secret = key if "warns" in CASES[name] and key else _BACKEND["key"]
    material = secret if algorithm == "HS256" else _pair(algorithm).public_pem
    unchecked = dict.fromkeys(("verify_aud", "verify_exp", "verify_iat"), False)
    return jwt.decode(token, material, [algorithm], options=unchecked)


def _described(request, name):
    method, url, headers, body = request
    if not headers:
        return {"without_token": url}
    claims = _claims(headers["Authorization"].removeprefix("Bearer "), name)
    times = {key: int(value) for key, value in headers.items() if key.startswith("Presence-")}
    return {
        "to": f"{method} {re.sub(r'^http://(.)[.]invalid', lambda host: host[1], url)}",
        "at": url.partition("//")[2][0],
        "names": url.count(",") + 1,
        "body": body and json.loads(body),
        "token": claims,
        "scope": isinstance(claims, dict) and claims["scope"].replace("presence:", ""),
        "deadline": times.get("Presence-Deadline"),
        "made": times.get("Presence-Made"),
        "issued_before": times.get("Presence-Issued-Before"),
    }


def judge(case, done):
    """Fail unless a kit has done what the case says."""
    for step, found in zip(case["steps"], done["steps"], strict=True):
        if "error" in step:
            expected = dict(step["error"])
            assert "error" in found, (step, found)
            assert re.search(expected.pop("says"), found["error"]["message"]), (step, found)
            assert _part(found["error"], expected) == expected, (step, found)
        elif "claims" in step:
            assert "result" in found, found
            assert _claims(found["result"], case["name"]) == step["claims"], (step, found)
        else:
            expected = {"result": step.get("result"), "error": None}
            assert _part(found, expected) == expected, (step["call"][0], found)
    requests = [_described(request, case["name"]) for request in done["requests"]]
    expected = case.get("requests", [])
    if isinstance(expected, str):
        expected = [{"at": letter} for letter in expected]
    assert len(requests) == len(expected), requests
    for found, wanted in zip(requests, expected, strict=True):
        assert {key: found[key] for key in wanted} == wanted, (found, wanted)
    assert done["ms"] == case.get("ms", done["ms"]), done["ms"]
    assert re.search(case.get("warns", "^$"), "\n".join(done["warnings"])), done["warnings"]


def judge_all(cases, done):
    """Judge each case, and fail with all that are broken."""
    broken = []
    for case in cases:
        try:
            judge(case, done[case["name"]])
        except AssertionError as error:
            broken.append(f"{case['name']}: {error!s:.1500}")
    assert not broken, "\n".join(broken)
