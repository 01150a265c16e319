"""The day's load generator notices what a server does wrong, and reconnects like our clients."""

import contextlib
import json
import os
import random
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import msgspec
import pytest

from presence_actors.config import Knobs
from presence_actors.core.session.connection import ReconnectPolicy
from presence_actors.core.vocabulary import Err, ErrorCode
from presence_actors.lab.bench import systems
from presence_actors.lab.bench.day import measure_day
from presence_actors.lab.bench.day_schedule import make_schedule
from presence_actors.lab.bench.day_together import measure_together
from presence_actors.lab.bench.figures import medians_of
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.programs import SOURCES, build_node
from presence_actors.signing.tokens import mint

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

TINY = DayPlan(
    users=20, session_s=1, change_interval_s=1, warm_up_s=0, seconds=0.2, storm_s=0.2, calm_s=0
)


@pytest.fixture(autouse=True)
def _programs():
    if missing := [name for name in ("node", "npm", "redis-server") if not shutil.which(name)]:
        (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(f"needs {missing}")


def set_grace(monkeypatch, grace_ms):
    monkeypatch.setattr(systems, "Knobs", lambda: SimpleNamespace(grace_connection_ms=grace_ms))


async def test_the_baseline_signs_off_only_who_says_bye_or_stays_away(tmp_path, monkeypatch):
    set_grace(monkeypatch, 2_000)
    key, users = b"thirty-two bytes that guard none", ["same", "other", "lost", "bye"]
    async with contextlib.AsyncExitStack() as stack:
        ports = stack.enter_context(systems.NODE_REDIS_DAY.run(tmp_path, key, 2)).ports
        http = await stack.enter_async_context(aiohttp.ClientSession())

        async def sign_in(user, port):
            socket = await stack.enter_async_context(http.ws_connect(f"ws://127.0.0.1:{port}"))
            await socket.send_json({"type": "hello", "token": mint(user, key=key)})
            await socket.receive_json(timeout=10)
            return socket

        watcher, same, other, lost, bye = [await sign_in(one, ports[0]) for one in ["w", *users]]
        await watcher.send_json({"type": "sub", "id": 1, "users": users})
        await watcher.receive_json(timeout=10)
        for socket in (same, other, lost):
            await socket.close()
        await bye.send_json({"type": "bye"})
        await bye.receive(timeout=10)
        await sign_in("same", ports[0])
        await sign_in("other", ports[1])
        offline = []
        while "lost" not in offline:
            if (frame := await watcher.receive_json(timeout=10)).get("status") == "offline":
                offline.append(frame["user"])
    assert offline == ["bye", "lost"]


@pytest.fixture
def day_with(monkeypatch):
    """Return a function that measures the baseline with a fault before each request."""
    set_grace(monkeypatch, 0)  # A dropped session must end within these short days.

    def measure(fault, **plan):
        def build(name, folder):
            command = build_node(name, folder)
            program, start = Path(command[-1]), "handle(request) {"
            program.write_text(program.read_text().replace(start, start + fault))
            return command

        monkeypatch.setattr(systems, "build_node", build)
        day = measure_day(
            [systems.NODE_REDIS_DAY], make_schedule(msgspec.structs.replace(TINY, **plan), 0)
        )
        return day.systems[0], day.expected_checksum

    return measure


def test_refused_clients_return_and_a_passing_false_offline_is_counted(day_with):
    fault = """
    if (request.session && !globalThis.hasRefused) {
      globalThis.hasRefused = true;
      const user = request.session;
      publish(keyOf(user), { type: "status", user, status: "offline" });
      return this.reply({ type: "err", code: "rate_limited", retry_after_ms: 1 });
    }
    if (request.id > 1 && !globalThis.hasDeferred) {
      globalThis.hasDeferred = true;
      return this.reply({ type: "err", code: "rate_limited", id: request.id });
    }"""
    outcome, expected = day_with(fault, friends=199)
    (run,) = outcome.runs
    assert (outcome.status, run.checksum) == ("measured", expected)
    assert (run.figures.false_offline_unmarked, run.figures.false_offline_marked) == (1, 0)
    causes = ("lost connection", "rate_limited", "request rate_limited")
    assert [run.storm_setbacks[cause] for cause in causes] == [10, 1, 1]
    failed = sum(run.storm_setbacks.values()) - 10 - 1
    assert run.figures.attempts == pytest.approx((10 + failed) / 10)
    assert run.figures.attempts_max >= 2


def test_a_server_that_loses_changes_gets_no_figures(day_with):
    outcome, _ = day_with('if (request.status === "away") return;', patience_s=0.1)
    assert (outcome.status, outcome.medians) == ("wrong state", None)


def test_clients_without_their_lists_are_not_back(day_with):
    outcome, expected = day_with("if (request.id > 1) return;", back_s_max=1.5)
    assert (outcome.status, outcome.medians.all_back_s) == ("not back", None)
    assert "10 clients were not back" in outcome.reason
    assert outcome.runs[0].checksum != expected
    assert outcome.runs[0].wrong_clients == 0


@pytest.mark.long
def test_clients_that_are_back_with_another_status_are_wrong(day_with):
    outcome, _ = day_with('if (request.session) request.status = "dnd";', patience_s=2, nodes=3)
    assert (outcome.status, outcome.runs[0].away_clients) == ("wrong state", 0)


@pytest.mark.long
def test_a_server_that_drops_profiles_and_activities_gets_no_figures(day_with):
    outcome, _ = day_with("", profiles=True)
    assert (outcome.status, outcome.medians) == ("failed", None)
    assert "lacks its" in outcome.reason


def evaluate(script, given):
    command = [shutil.which("node"), "-p", f"const given = {json.dumps(given)}; {script}"]
    return json.loads(subprocess.check_output(command, cwd=SOURCES / "load"))


def test_a_list_comes_in_frames_of_either_kind_and_marks_come_in_either_form():
    script = """
    const seen = [];
    const witness = { onMark() {}, onStatus: (...told) => seen.push(told.slice(0, 3)) };
    const beliefs = new (require("./beliefs.cjs").Beliefs)([1, 2, 3], [], witness);
    JSON.stringify(given.map((one) => (beliefs.take(one), [beliefs.missing, ...seen.splice(0)])))
    """
    marked = {"type": "status", "user": "u2", "status": "offline", "as_of": 5}
    steps = [
        ({"type": "status", "user": "u1", "status": "unknown"}, [3]),
        ({"type": "statuses", "statuses": [marked]}, [2, [2, "offline", True]]),
        ({"type": "doubt", "as_of": 5}, [2]),
        ({"type": "statuses", "offline": ["u3"]}, [1, [3, "offline", True]]),
        ({"type": "doubt"}, [1, [3, "offline", False]]),
        ({"type": "status", "user": "u1", "status": "away"}, [0, [1, "away", False]]),
    ]
    assert evaluate(script, [frame for frame, _ in steps]) == [result for _, result in steps]


@pytest.mark.parametrize("count", [2, 8])
def test_the_generator_waits_and_chooses_servers_like_the_bundled_clients(count):
    script = """
    const { ReconnectPolicy } = require("./reconnect.cjs");
    const policy = new ReconnectPolicy(0, given.count, () => given.draws.pop());
    let now = 0;
    JSON.stringify(given.retries.map((retryMs) => {
      const waitMs = policy.noteLost(now, retryMs);
      return [waitMs, policy.server, policy.begin((now += waitMs))];
    }))
    """
    rng = random.Random(0)
    draws, retries = [rng.random() for _ in range(200)], [0, 700, 0] * 6 + [*[0] * 17, 9] * 3
    found = evaluate(script, {"draws": draws, "retries": retries, "count": count})
    urls = [*map(str, range(count))]
    policy, now = ReconnectPolicy(urls, Knobs(), SimpleNamespace(random=draws.pop)), 0
    for retry_ms, attempt in zip(retries, found, strict=True):
        policy.error = Err(code=ErrorCode.RATE_LIMITED, message="", retry_after_ms=retry_ms)
        wait_ms = policy.note_lost(now, drained=False)
        policy.begin(now := now + wait_ms)
        assert attempt == [wait_ms, int(policy.url), policy.greeting_ms]


def test_a_lost_user_has_a_time_only_if_a_server_announces_her_leave(day_with):
    silent, _ = day_with("")
    leave = 'publish("u:doomed", { type: "status", user: "doomed", status: "offline" });'
    telling, _ = day_with(f"if (request.session) {leave}")
    assert silent.medians.lost_offline_s is None
    assert 0 < telling.medians.lost_offline_s < telling.runs[0].watched_s


def test_serve_and_one_node_server_play_the_day_together():
    plan = msgspec.structs.replace(TINY, nodes=1, dropped_share=0)
    found = measure_together(systems.DAY_SYSTEMS, plan, 0, lambda _step: None)
    figures = {one.name: one for one in medians_of(*found)}
    assert figures["CPU of the day"].ratio > 0
    assert figures["Marks of doubt"].value == 0
