"""`presence watch | set | join | who | token`, run from the command line."""

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from presence_actors import Join, Leave, connect
from presence_actors.core.grants import Scope
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Entry
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.embedded import Server
from tests.command_line import run_here

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

Cluster = Callable[[int], AbstractAsyncContextManager[list[Any]]]
KEY = "k" * 32


class Ran(msgspec.Struct):
    """The exit status and output of a command."""

    status: int
    out: str
    err: str


async def start(*arguments: str, **environment: str) -> asyncio.subprocess.Process:
    """Start a command."""
    inherited = {key: value for key, value in os.environ.items() if "PRESENCE" not in key}
    return await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "presence_actors.cli",
        *arguments,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={**inherited, "COLUMNS": "120", **environment},
    )


async def presence(*arguments: str, **environment: str) -> Ran:
    """Run a command until it exits."""
    process = await start(*arguments, **environment)
    out, err = await process.communicate()
    return Ran(process.returncode or 0, out.decode(), err.decode())


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    """Run a scenario with a timeout."""

    async def bounded() -> None:
        async with asyncio.timeout(60):
            await scenario()

    asyncio.run(bounded())


async def line_with(process: asyncio.subprocess.Process, words: str) -> str:
    """Return the next line of a command's output that contains this text."""
    assert process.stdout is not None
    while line := (await process.stdout.readline()).decode():
        if words in line:
            return line
    pytest.fail(f"the command ended without {words!r}")


def test_watch_shows_statuses_and_then_their_changes() -> None:
    """Prints a table, then one line per change, and exits silently on Ctrl-C."""

    async def scenario() -> None:
        async with Server(token_key=None) as server:
            url = server.url
            process = await start("watch", "bob", "carol", "--url", url)
            assert "offline" in await line_with(process, "bob")
            async with connect(url, "dev:bob") as bob:
                assert "bob is online" in await line_with(process, "bob is")
                await bob.set_intent("dnd", text="in a meeting")
                assert 'dnd  "in a meeting"' in await line_with(process, "bob is dnd")
                async with connect(url, "dev:bob", device="mobile"):
                    await bob.set_intent("away")
                    assert "bob is away" in await line_with(process, "bob is")
            await line_with(process, "bob is offline")
            ran = await presence("watch", "bob", "--json", "--for", "10ms", "--url", url)
            shown = msgspec.json.decode(ran.out)
            assert (shown["event"], shown["user"], shown["status"]) == ("status", "bob", "offline")
            process.send_signal(signal.SIGINT)
            _, err = await process.communicate()
            assert (process.returncode, err) == (130, b"")

    run(scenario)


def test_join_lists_the_members_and_leaves_on_exit(cluster: Cluster) -> None:
    """Other members see the device join with its metadata, and then leave."""

    async def scenario() -> None:
        async with cluster(1) as gateways:
            url = gateways[0].url
            async with connect(url, "dev:alice") as alice:
                room = await alice.join("lobby")
                arguments = ("--meta", "mood=glad", "--meta", "age=7", "--for", "1s")
                ran = await presence(
                    "join", "lobby", "--as", "bob", "--device", "mobile", "--url", url, *arguments
                )
                assert (ran.status, ran.err) == (0, "")
                assert "in room:lobby now:" in ran.out
                assert "alice" in ran.out
                joined, left = await anext(room.stream), await anext(room.stream)
                assert isinstance(joined, Join)
                assert isinstance(left, Leave)
                assert joined.entry.meta == {"mood": "glad", "age": 7}
                assert joined.entry.device == "mobile"
                assert left.reason == "left"

    run(scenario)


def test_set_sets_the_intent_of_a_user() -> None:
    with Server(token_key=None) as server:
        words = ("set", "alice", "away", "--text", "lunch", "--until", "30m")
        ran = run_here(*words, PRESENCE_URL=server.url)
        assert (ran.returncode, ran.stdout) == (0, "alice shows away for 30m\n")
        intent = server.backend.intent("alice")
        assert (intent.status, intent.text) == ("away", "lunch")
        assert intent.until is not None
        assert server.backend.statuses(["alice"])["alice"].last_seen is None


def test_the_who_command_queries_over_http_and_prints_safe_text(cluster: Cluster) -> None:
    """Prints the devices from all pages and the view's quality, without control characters."""

    async def scenario() -> None:
        async with cluster(1) as gateways:
            name = "org:key:7\u200c[red]" + "x" * 60
            entry = Entry(
                ref="1",
                key=UserId(name),
                status="away",
                device="web",
                since=WallMs(1_700_000_000_000),
                meta={"mood": "\x9b31mred"},
            )
            gateways[0].world.put("room:lobby", entry)
            ran = await presence("who", "lobby", "--url", gateways[0].url)
            assert ran.status == 0
            assert name in ran.out
            assert "the view is partial, silent: b/w0" in ran.out
            assert "\x9b" not in ran.out
            ran = await presence("who", "lobby", "--json", "--url", gateways[0].url)
            assert msgspec.json.decode(ran.out)["entries"][0]["key"] == name
            more = msgspec.structs.replace(entry, ref="2", key=UserId("carol"))
            gateways[0].world.put("room:lobby", more)
            gateways[0].page_size = 1
            ran = await presence("who", "lobby", "--json", "--url", gateways[0].url)
            pages = msgspec.json.decode(ran.out)
            assert [entry["key"] for entry in pages["entries"]] == [name, "carol"]
            assert pages["next"] is None
            gateways[0].world.put("room:a/b c?%41#&", entry)
            ran = await presence("who", "a/b c?%41#&", "--json", "--url", gateways[0].url)
            assert msgspec.json.decode(ran.out)["topic"] == "room:a/b c?%41#&"
            ran = await presence("who", "lobby", "--token", "x", "--url", gateways[0].url)
            assert (ran.status, ran.out) == (2, "")
            assert ran.err.startswith("presence: ")
            assert "not valid" in ran.err

    run(scenario)


def test_a_token_and_a_permit_name_the_rooms_that_show_an_invisible_user() -> None:
    verifier, options = TokenVerifier(KEY.encode()), ("eve", "--join", "t", "--visible-in", "t")
    for command, verify in (("token", verifier.verify), ("permit", verifier.verify_permit)):
        signed = verify(run_here(command, *options, PRESENCE_JWT_KEY=KEY).stdout.strip())
        assert (signed.visible_in.exact, signed.keeps) == (("t",), None)


def test_a_token_is_signed_with_the_key_or_comes_with_a_warning(tmp_path: Path) -> None:
    """The key comes from the environment, or from a file that only its owner can read."""
    ran = run_here("token", "alice", PRESENCE_STATE_DIR=str(tmp_path / "state"))
    assert (ran.returncode, ran.stdout) == (0, "dev:alice\n")
    assert "--dev" in ran.stderr
    ran = run_here("token", "alice", "--ns", "shop", PRESENCE_JWT_KEY=KEY)
    identity = TokenVerifier(KEY.encode()).verify(ran.stdout.strip())
    assert (identity.user, identity.namespace) == ("alice", "shop")
    scopes = ("--scope", "kick", "--scope", "presence:read")
    ran = run_here("token", "shop", *scopes, PRESENCE_JWT_KEY=KEY)
    assert TokenVerifier(KEY.encode()).verify(ran.stdout.strip()).scopes == (
        Scope.READ,
        Scope.KICK,
    )
    path = tmp_path / "key"
    path.write_text(KEY + "\n")
    path.chmod(0o644)
    ran = run_here("token", "alice", "--key-file", str(path))
    assert ran.returncode == 2
    assert "chmod 600" in ran.stderr
    path.chmod(0o600)
    ran = run_here("token", "alice", "--key-file", str(path))
    assert TokenVerifier(KEY.encode()).verify(ran.stdout.strip()).user == "alice"


@pytest.mark.parametrize(
    ("arguments", "status", "words"),
    [
        (("watch", "bob", "--url", "ws://127.0.0.1:1"), 1, "start one with: presence serve --dev"),
        (("who", "lobby", "--url", "ws://127.0.0.1:1"), 1, "start one with: presence serve --dev"),
        (("watch", "bob", "--url", "localhost"), 2, "is not the address of a gateway"),
        (("watch", "bob", "--for", "soon"), 2, "must be a duration"),
        (("set", "alice", "away", "--until", "30"), 2, "must be a duration with its unit"),
        (("set", "alice", "sleepy"), 2, "choose one of online, away, dnd, invisible"),
        (("join", "lobby", "--as", "bob", "--meta", "glad"), 2, "write key=value"),
        (("token", "alice", "--key-file", "nowhere"), 2, "cannot be read"),
        (("token", "shop", "--scope", "rule"), 2, "read, list, kick, intent, publish"),
        (("join", "lobby"), 2, "--as"),
    ],
)
def test_an_error_is_reported_in_one_line(
    arguments: tuple[str, ...], status: int, words: str
) -> None:
    """The status is 2 for a usage error and 1 for other failures, never with a stack trace."""
    ran = run_here(*arguments)
    assert ran.returncode == status
    assert words in ran.stderr
    assert "Traceback" not in ran.stderr
