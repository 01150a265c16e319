"""What only the Python kit does, over a scripted transport. `test_cases.py` has the rest."""

import contextlib
import dataclasses
import datetime as dt
import inspect
import json
import pickle
import re
import subprocess
import sys
import uuid
from itertools import islice
from urllib.parse import unquote

import pytest

from presence_actors import Connected, Interrupted, Join, Leave, Refused, Snapshot, View
from presence_actors.backend import AsyncBackend, Backend, RequestRefused
from presence_actors.core.grants import Scope
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.routes import ROUTES
from presence_actors.errors import ConfigError, Unavailable, UsageError
from presence_actors.runtime.transports import Reply
from tests.project_files import ROOT

KEY = "a secret of thirty-two characters"
A, B = "http://a.invalid", "http://b.invalid"
NOBODY = (200, {"users": [{"user": "x", "status": "offline", "state": "offline"}]})
BUSY = (503, {"code": "unavailable", "message": "busy"}, "1")
HEADERS = ("Retry-After", "Presence-Time")


class Script:
    """Answers each request with the next reply: (status, body, *HEADERS), or an error."""

    def __init__(self, replies):
        self.replies, self.requests, self.now = list(replies), [], 0.0

    @property
    def hosts(self):
        return "".join(request.url[len("http://")] for request in self.requests)

    @contextlib.asynccontextmanager
    async def open(self, request):
        self.requests.append(request)
        reply = self.replies.pop(0) if len(self.replies) > 1 else self.replies[0]
        if isinstance(reply, OSError):
            self.now += request.silence_s * isinstance(reply, TimeoutError)
            raise reply
        status, body, *values = reply(request) if callable(reply) else reply
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        parts = (data[start : start + 50] for start in range(0, len(data), 50))

        async def read():
            return next(parts, b"")

        yield Reply(status, dict(zip(HEADERS, values, strict=False)).get, read)

    def turn(self, *_):
        return contextlib.nullcontext()

    async def sleep(self, seconds):
        self.now += seconds

    async def call(self, function):
        return function()

    def monotonic(self):
        return self.now

    def time(self):
        return 1_800_000_000 + self.now


@pytest.fixture
def scripted(monkeypatch):
    def make(*replies):
        backend, script = Backend([A, B], key=KEY), Script(replies)
        backend._gateways.transport = script
        monkeypatch.setattr("presence_actors.backend.gateways.time", script)
        return backend, script

    return make


def test_a_refusal_is_final_and_survives_pickling(scripted):
    backend, script = scripted((403, {"code": "forbidden", "message": "not so"}))
    with pytest.raises(RequestRefused, match="not so") as raised:
        backend.kick("x")
    error = pickle.loads(pickle.dumps(raised.value))  # noqa: S301
    assert (error.status, error.code, script.hosts) == (403, "forbidden", "a")


def test_a_repeated_command_has_the_same_times(scripted, monkeypatch):
    backend, script = scripted(BUSY, BUSY, (200, {}), BUSY, BUSY, (200, {}))
    backend.set_intent("x", "dnd", until=dt.timedelta(minutes=5))
    monkeypatch.setattr("time.time", lambda: 1_800_000_000 + script.now)
    backend.revoke("x")
    bodies = [json.loads(request.body) for request in script.requests]
    assert bodies == 3 * [bodies[0]] + 3 * [{"user": "x", "issued_before": 1_800_000_001}]
    assert isinstance(bodies[0]["until"], int)


@pytest.mark.parametrize("others_succeed", [True, False])
def test_the_queue_uses_up_the_timeout_only_while_no_call_succeeds(scripted, others_succeed):
    backend, script = scripted(NOBODY)

    @contextlib.asynccontextmanager
    async def long_turn(*_):
        del script.turn
        script.now += 60
        if others_succeed:
            backend.absent(["x"])
        yield

    script.turn = long_turn
    fails = pytest.raises(Unavailable, match="waited behind others")
    with contextlib.nullcontext() if others_succeed else fails:
        backend.absent(["x"])


def test_each_route_for_app_servers_has_a_call(scripted):
    backend, script = scripted((403, {"message": "no"}))
    given = {"until": dt.timedelta(1), "users": ["x"], "last_seen": "nobody", "data": {}}
    given["members"] = []
    for name, method in inspect.getmembers(backend, inspect.ismethod):
        needed = inspect.signature(method).parameters.values()
        arguments = {
            one.name: given.get(one.name, "x") for one in needed if one.default is one.empty
        }
        if name[0] != "_":
            with contextlib.suppress(UsageError):
                method("x", "y") if "watchers" in arguments else method(**arguments)
    for rest in (
        lambda: backend.kick("x", ref="y"),
        lambda: list(backend.online()),
        lambda: list(backend.rooms()),
        lambda: backend.when_gone("x", user="y"),
        lambda: backend.cancel_when_gone("x", user="y"),
        lambda: backend.when_back("x", user="y"),
        lambda: backend.cancel_when_back("x", user="y"),
        lambda: backend.update_intents(["x"], status="dnd"),
        lambda: list(backend.triggers()),
        lambda: backend.read_rooms(["x"]),
        lambda: list(backend.changes(users=["x"])),
    ):
        with pytest.raises(RequestRefused):
            rest()
    sent = {f"{one.method} {one.url.removeprefix(A).partition('?')[0]}" for one in script.requests}
    assert {
        route.request
        for route in ROUTES
        if route.scope in tuple(Scope)
        and not any(re.fullmatch(re.sub("{.*?}", "[^/]+", route.request), one) for one in sent)
    } == {
        "GET /v1/refusals",  # These three are for consoles, which are pages.
        "GET /v1/webhooks",
        "GET /v1/zone",
        "GET /v1/stats",  # It is about one gateway. The others are short forms of routes in use.
        "DELETE /v1/users/{user}/intent",
        "PUT /v1/users/{user}/hidden-from/{watcher}",
        "DELETE /v1/users/{user}/hidden-from/{watcher}",
    }


@pytest.mark.parametrize("stem", ["", "😀" * 120])
def test_long_lists_are_split_by_number_and_by_size(scripted, stem):
    def echo(request):
        names = map(unquote, request.url.partition("ids=")[2].split(","))
        return 200, {"users": [{"user": name, "status": "online"} for name in names]}

    backend, script = scripted(echo)
    users = [f"{stem}{n}" for n in range(100 if stem else 2_500)]
    assert list(backend.statuses(users)) == users
    backend.block("x", *users, *(f"{user}." for user in users))
    reads = [request.url for request in script.requests if request.body is None]
    bodies = [request.body for request in script.requests if request.body is not None]
    assert all(len(url) < 8_000 and url.count(",") < 1_000 for url in reads)
    assert all(len(body) < 65_536 and body.count(b",") < 500 for body in bodies)
    assert sum(len(json.loads(body)["add"]) for body in bodies) == 2 * len(users)


def test_a_list_is_complete_only_at_its_end_and_if_all_pages_are(scripted):
    def page(complete, following):
        return 200, {**NOBODY[1], "complete": complete, "next": following}

    backend, script = scripted(page(False, "a,b"), page(True, None))
    online = backend.online()
    assert (len(list(online)), online.complete) == (2, False)
    assert script.requests[1].url.endswith("/v1/online?page=a%2Cb")
    assert ([online.complete for _ in online], online.complete) == ([False], True)


def test_the_cluster_is_looked_up_again_after_failures_and_for_a_new_key(scripted):
    backend, script = scripted(OSError(), OSError(), (401, {"message": "no"}), NOBODY)
    moved = dataclasses.replace(backend._gateways.access, urls=("http://c.invalid",))
    answers = [moved, dataclasses.replace(moved, key=b"n" * 32)]
    backend._gateways.look_up = lambda _: answers.pop(0) if len(answers) > 1 else answers[0]
    assert (backend.absent(["x"]), script.hosts) == (["x"], "abcc")
    assert TokenVerifier(b"n" * 32).verify(backend.token("x")).user == "x"


def events(*frames):
    blocks = [
        one if isinstance(one, str) else f"event: {one['type']}\ndata: {json.dumps(one)}"
        for one in frames
    ]
    return 200, "".join(f"{block}\n\n" for block in blocks).encode()


def test_a_stream_doubts_while_it_is_lost_and_resumes_with_the_net_changes(scripted):
    ann = {"ref": "1" * 16, "key": "ann", "status": "online", "device": "", "since": 1, "meta": {}}
    snap, diff = {"type": "snap", "topic": "room:x"}, {"type": "diff", "topic": "room:x"}
    backend, script = scripted(
        events("retry: 2000", {**snap, "state": [ann]}, "id: c1\nevent: mark\ndata: {}"),
        TimeoutError(),
        events({**diff, "resumed": True, "check": "0" * 16}),
        events({**snap, "state": []}, {"type": "err", "code": "forbidden", "message": "over"}),
    )
    script.replies.insert(1, TimeoutError())
    assert [type(event) for event in islice(backend.changes(rooms=["x"]), 13)] == [
        *(Connected, Join, Snapshot, Interrupted, View),
        *(Connected, Snapshot, View, Interrupted),
        *(Connected, Leave, Snapshot, Refused),
    ]
    cursors = [request.url.partition("&cursor=")[2] for request in script.requests]
    assert cursors == ["", "c1", "c1", "c1", ""]


@pytest.mark.parametrize(
    ("mistake", "cause"),
    [
        (lambda _: Backend([]), "urls is empty"),
        (lambda _: Backend("localhost:4000"), "not the address of a gateway"),
        (lambda _: Backend(A, key="short"), "at least 32 bytes"),
        (lambda _: Backend(A, key=ROOT), "give its bytes"),
        (lambda _: Backend(A, namespace="shop"), "give a key"),
        (lambda _: Backend(A, timeout_s=0), "greater than 0"),
        (lambda _: Backend(A).permit("x", users=["y"]), "needs a key.*presence serve"),
        (lambda _: Backend(A).token("x", join=["y"]), "no permissions.*presence serve"),
        (lambda backend: backend.send("x", "y", float("nan")), "number"),
        (lambda backend: backend.absent("alice"), "one string"),
        (lambda backend: backend.absent([7]), "not a string"),
        (lambda backend: backend.token(7), "not a string"),
        (lambda backend: backend.token("x", users=[7]), "not a string"),
        (lambda backend: backend.permit("x", join="lobby"), "one string"),
        (lambda backend: backend.block("x", ["y"]), "not a string"),
        (lambda backend: backend.kick(""), "empty"),
        (lambda backend: backend.withdraw("x", ""), "empty"),
        (lambda backend: backend.publish("x", "y", rooms=["lobby"]), "room: meta"),
        (lambda backend: backend.publish("x", "y", rooms={"z": {"a": object()}}), "JSON"),
        (lambda backend: backend.set_intent("x", until=dt.datetime(2030, 1, 1)), "time zone"),  # noqa: DTZ001
        (lambda backend: backend.revoke_token("x", until=1_800_000_000), "not seconds"),
        (lambda backend: backend.when_gone(uuid.UUID(int=1), user="x"), "convert ids with str"),
        (lambda backend: backend.when_gone("s", user="x", after_s=dt.timedelta(1)), "of seconds"),
        (lambda backend: backend.when_gone("s", user="x", after_s=float("nan")), "of seconds"),
        (lambda backend: backend.changes(), "nothing to follow"),
        (lambda backend: backend.changes(users=[f"{n:099}" for n in range(999)]), "several"),
    ],
)
def test_a_mistake_is_named_before_anything_is_sent(scripted, mistake, cause):
    with pytest.raises((UsageError, ConfigError), match=cause):
        mistake(scripted()[0])


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
def test_a_pickle_has_the_key_and_a_repr_has_not(kind):
    backend = kind("wss://a.invalid/p/ws", key=f"{KEY}\n", webhook_key=KEY, namespace="shop")
    copy = pickle.loads(pickle.dumps(backend))  # noqa: S301
    assert TokenVerifier(KEY.encode()).verify(copy.token("x")).namespace == "shop"
    assert copy.namespace == "shop"
    assert repr(copy) == f"{kind.__name__}(['https://a.invalid/p'], namespace='shop')"
    assert KEY not in repr(vars(copy))


def test_both_backends_have_the_same_calls():
    def calls(kind):
        methods = inspect.getmembers(kind, inspect.isfunction)
        return {
            name: inspect.signature(method).parameters for name, method in methods if name[0] != "_"
        }

    blocking = calls(Backend)
    del blocking["as_async"], blocking["close"]
    assert blocking == calls(AsyncBackend)


ALONE = """
import sys
sys.modules.update(dict.fromkeys(["ray", "numpy", "matplotlib", "crdt", "cryptography"]))
before = set(sys.modules)
from presence_actors import PresenceError
from presence_actors.backend import Backend, backend_of
Backend("http://127.0.0.1:1", key="k" * 32, webhook_key="k" * 32).permit("x", users=["y"])
print(*set(sys.modules) - before)
for fails in (backend_of, lambda: Backend("http://127.0.0.1:1", key="-----BEGIN PRIVATE")):
    try:
        fails()
    except PresenceError as error:
        print(error)
"""
LIGHT = {"backend", "client", "config", "core", "errors", "runtime", "signing", "wire"}
HEAVY = {"picows", "prometheus_client", "psutil", "rich", "tomli_w", "typer"}


@pytest.mark.slow
def test_the_kit_needs_nothing_of_the_service():
    done = subprocess.run(
        [sys.executable, "-c", ALONE], cwd=ROOT, capture_output=True, text=True, check=True
    )
    loaded, without_ray, without_cryptography = done.stdout.splitlines()
    paths = [name.split(".") for name in loaded.split()]
    assert {path[1] for path in paths if path[0] == "presence_actors" and path[1:]} == LIGHT
    assert not {path[0] for path in paths} & HEAVY
    assert "ray is missing" in without_ray
    assert "pip install cryptography" in without_cryptography
