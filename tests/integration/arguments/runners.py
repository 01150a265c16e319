"""Makes the calls of the table in Python, or has `js/test/arguments.mjs` make them.

A runner has `signatures`: {call: its arguments}. `prepare` creates a kit or connects a client,
`call` returns {"result": JSON} or {"error": text}, and `finish` ends what both have begun.
"""

import contextlib
import inspect
import json
import subprocess
import warnings

import msgspec

import presence_actors
from presence_actors import PresenceError, Snapshot, Status, backend
from presence_actors.backend import Backend, Exact, OccupiedRooms, Prefix, Triggers
from presence_actors.client import blocking
from tests.project_files import ROOT

#: What the asyncio client's classes have for each other, and the blocking ones lack.
_BETWEEN_CLASSES = {
    *(
        f"PresenceClient.{name}"
        for name in ("ask", "watch_more", "watch_fewer", "forget", "unlisten")
    ),
    *(f"Watch.{name}" for name in ("has", "include", "exclude")),
}


def _arguments(function):
    return [name for name in inspect.signature(function).parameters if name not in ("self", "rng")]


def _methods(*classes):
    found = {
        f"{kind.__name__}.{name}": _arguments(method)
        for kind in classes
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if name[0] != "_" and _arguments(method)
    }
    return {call: names for call, names in found.items() if call not in _BETWEEN_CLASSES}


def _client_signatures(module):
    methods = _methods(module.PresenceClient, module.Room, module.Watch)
    return {"connect": _arguments(module.connect), **methods}


class Python:
    MISSING = (None,)

    def __init__(self):
        kit = {kind.__name__: _arguments(kind) for kind in (Backend, Prefix, Exact)}
        client = _client_signatures(blocking)
        assert client == _client_signatures(presence_actors)
        # It needs Ray, and passes its arguments on to `Backend`.
        functions = [name for name in backend.__all__ if inspect.isfunction(getattr(backend, name))]
        assert functions == ["backend_of"]
        self.signatures = {"kit": kit | _methods(Backend), "client": client}
        self._ends = contextlib.ExitStack()

    def prepare(self, part, values):
        if part == "kit":
            keys = {"key": values["$key"], "webhook_key": values["$hook_key"]}
            kit = Backend(values["$url"], **keys, namespace=values["$namespace"])
            self._objects = {"Backend": kit}
            return
        client = self._ends.enter_context(blocking.connect(values["$url"], values["$token"]))
        client.set_activity("chess", {})
        client.set_activity("game", {})
        room, watch = client.join("c"), client.watch(["bob"])
        self._objects = {"PresenceClient": client, "Room": room, "Watch": watch}

    def call(self, name, given):
        try:
            with warnings.catch_warnings(action="ignore"):
                return {"result": self._plain(self._result_of(name, given))}
        except (PresenceError, TypeError, AttributeError) as error:
            return {"error": str(error)}

    def _result_of(self, name, given):
        kind, _, method = name.partition(".")
        if name == "Backend":
            return Backend(**given).token("alice", join=["a"])
        if name in ("Prefix", "Exact"):
            marked = getattr(backend, name)(**given)
            return self._objects["Backend"].token("alice", users=[marked])
        if name == "connect":
            return self._ends.enter_context(blocking.connect(**given)).user
        call = getattr(self._objects[kind], method)
        if method in ("block", "unblock"):
            return call(given["user"], *given["watchers"] or [None])
        return call(**given["fields"] or {"n": None}) if method == "update" else call(**given)

    def _plain(self, result):
        if isinstance(result, blocking.Room):
            return list(result.who())
        if isinstance(result, blocking.Group):
            return [member.user for member in result.members]
        if isinstance(result, blocking.Watch):
            return list(result.statuses)
        if inspect.isgenerator(result):
            with contextlib.closing(result):
                result = list(_up_to_the_first_state(result))
        if isinstance(result, OccupiedRooms | Triggers):
            result = list(result)
        return msgspec.to_builtins(result)

    def finish(self):
        self._ends.close()

    def close(self):
        self.finish()


def _up_to_the_first_state(events):
    for event in events:
        yield event
        if isinstance(event, Snapshot | Status):
            return


class JavaScript:
    MISSING = (None, "$undefined")

    def __init__(self):
        command, pipes = ["node", ROOT / "js/test/arguments.mjs"], subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipes, stdout=pipes, text=True)
        self.signatures = self._ask("signatures")

    def _ask(self, *order):
        print(json.dumps(order), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def prepare(self, part, values):
        self._ask("prepare", part, values)

    def call(self, name, given):
        return self._ask("call", name, given)

    def finish(self):
        self._ask("finish")

    def close(self):
        self._process.communicate(timeout=10)
