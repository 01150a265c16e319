"""No missing value and no `*` makes a call open, end or reveal more than an ordinary value does.

Each call of the table is made against a real server: once as it stands, and once for each argument
with None or `undefined`, and with `*` if it is a text. A refusal is always in order.
"""

import contextlib
import re

import pytest

from presence_actors.config import load_limits
from presence_actors.embedded import Server
from tests.integration.arguments import table
from tests.integration.arguments.runners import JavaScript, Python
from tests.integration.arguments.scene import Scene
from tests.integration.node.conftest import js_package  # noqa: F401

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


def _camel(name):
    return re.sub(r"_(.)", lambda found: found[1].upper(), name)


def _in_typescript(row):
    row = {"request" if name == "headers" else name: value for name, value in row.items()}
    return {
        _camel(re.sub("_s$", "_ms", name)): value * 1_000 if name.endswith("_s") else value
        for name, value in row.items()
    }


TYPESCRIPT_KIT = {
    call.lower() if call in ("Prefix", "Exact") else _camel(call): [
        *map(_in_typescript, rows),
        *table.KIT_ONLY_IN_TYPESCRIPT.get(call, ()),
    ]
    for call, rows in table.KIT.items()
}
TABLES = {
    (Python, "kit"): table.KIT,
    (Python, "client"): table.PYTHON_CLIENT,
    (JavaScript, "kit"): TYPESCRIPT_KIT,
    (JavaScript, "client"): table.JS_CLIENT,
}


class Trials:
    """Makes calls of one kit or client, each in a scene that no other has changed."""

    def __init__(self, server, runner, part):
        self._server, self._runner, self._part = server, runner, part
        self._scene = Scene(server)
        self.table, self.signatures = TABLES[type(runner), part], runner.signatures[part]

    def options_of(self, call):
        """Return the arguments that only hold others."""
        return self._runner.signatures.get("options", {}).get(call, [])

    def variants(self, call, row):
        """Yield the arguments of a row, each with a value that is to replace it."""
        for name in self.signatures[call]:
            if name in row or name in self.options_of(call):
                yield from ((name, missing) for missing in self._runner.MISSING)
            match row.get(name):
                case str(text) if text not in table.OBJECTS:
                    yield name, "*"
                case [str(), *_]:
                    yield name, ["*"] * len(row[name])
                case {"a": kept, "c": meta}:
                    yield name, {"a": kept, "*": meta}

    def effects(self, call, row):
        """Return the error of a call if it has one, and all that it opens, ends or reveals."""
        scene = self._scene
        values = scene.values(row.get("user", "alice") if self._part == "client" else "alice")
        given = {
            name: values.get(value, value) if isinstance(value, str) else value
            for name, value in row.items()
            if name in self.signatures[call]
        }
        self._runner.prepare(self._part, values)
        try:
            before = scene.untouched if self._part == "kit" else scene.facts()
            done = self._runner.call(call, given)
            after = scene.facts()
        finally:
            self._runner.finish()
        if after != before:
            self._scene = Scene(self._server)
        lost = {f"no longer: {fact}" for fact in before - after}
        return done.get("error"), lost | scene.effects_of(done.get("result"))


@pytest.fixture(
    params=[
        pytest.param(
            key, marks=[pytest.mark.node] * (key[0] is JavaScript), id=f"{key[0].__name__} {key[1]}"
        )
        for key in TABLES
    ]
)
def trials(request):
    language, part = request.param
    if language is JavaScript:
        request.getfixturevalue("js_package")
    # An open service is the worse case: there a token without lists opens everything.
    with (
        Server(open=True, webhook=True, shards=1, limits=load_limits(["all=off"])) as server,
        contextlib.closing(language()) as runner,
    ):
        yield Trials(server, runner, part)


def test_no_missing_value_and_no_star_does_more_than_an_ordinary_value(trials):
    assert trials.table.keys() == trials.signatures.keys(), "each call needs a row"
    wider = []
    for call, rows in trials.table.items():
        lacking = {*trials.signatures[call]}.difference(*rows, trials.options_of(call))
        assert not lacking, f"each argument of {call} needs a value in a row"
        for row in rows:
            error, ordinary = trials.effects(call, row)
            assert error is None, (call, row, error)
            for name, value in trials.variants(call, row):
                if more := trials.effects(call, {**row, name: value})[1] - ordinary:
                    wider.append(f"{call} of {row} with {name}={value}: {sorted(more)}")
    assert not wider, "\n".join(wider)


@pytest.mark.parametrize("trials", [(Python, "kit")], indirect=True, ids=[""])
def test_the_scene_notices_what_an_argument_restricts_if_it_is_left_out(trials):
    for call, index, name, effect in [
        ("Backend", 1, "namespace", "is of another namespace"),
        ("Backend.token", 0, "join", "may join room:b"),
        ("Backend.token", -1, "ttl_s", "lasts longer"),
        ("Backend.token", -1, "token_id", "cannot be revoked alone"),
        ("Backend.rooms", 0, "prefix", "reveals b"),
        ("Backend.triggers", 0, "user", "reveals lock"),
        ("Backend.set_intent", 0, "status", "no longer: ivy is offline"),
        ("Backend.set_intent", -1, "until", "no longer: alice has no text without an end"),
        ("Backend.publish", 0, "rooms", "no longer: alice is in a as desk"),
        ("Backend.publish", 0, "lease_s", "lasts longer"),
        ("Backend.kick", 0, "ref", "no longer: alice does call {}"),
        ("Backend.revoke", 0, "room", "no longer: alice reads b"),
        ("Backend.when_gone", 0, "user", "no longer: each new trigger has a user and a room"),
        ("Backend.when_gone", 0, "after_s", "no longer: each new trigger waits an hour"),
        ("Backend.cancel_when_gone", 0, "room", "no longer: seat waits for alice in None"),
    ]:
        row = trials.table[call][index]
        without = {key: value for key, value in row.items() if key != name}
        assert effect in trials.effects(call, without)[1] - trials.effects(call, row)[1], name
