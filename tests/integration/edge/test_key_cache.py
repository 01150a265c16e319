"""Loads public keys from a server on loopback and from a file, under a clock that tests advance."""

import asyncio
import contextlib
import json
import socket
import sys
import time

import pytest

from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.tokens import TokenVerifier
from tests.command_line import run_here
from tests.key_pairs import ISSUER, KeyPair, KeyServer, jwks, provider

pytestmark = pytest.mark.sockets

OLD, NEW = KeyPair("old"), KeyPair("new")
ACCEPTED, RETRY, REFUSED = None, ErrorCode.UNAVAILABLE, ErrorCode.UNAUTHORIZED


class ManualLoop(asyncio.SelectorEventLoop):
    """An event loop with real sockets, and a clock that stands still."""

    now = 0.0

    def time(self) -> float:
        return self.now


@pytest.fixture(autouse=True)
def play():
    with asyncio.Runner(loop_factory=ManualLoop) as runner:
        yield lambda story: runner.run(story())


async def turns() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


class Gateway:
    """A verifier whose loads are counted."""

    def __init__(self, source: object) -> None:
        self.verifier = TokenVerifier(None, idp=provider(source))
        self.loads = 0
        self._idle = asyncio.Event()
        (cache,) = self.verifier._caches
        load = cache.load

        async def counted() -> bool:
            self.loads += 1
            self._idle.clear()
            loaded = await load()
            self._idle.set()
            return loaded

        cache.load = counted

    async def after(self, seconds: float, *, finish: bool = True) -> None:
        """Advance the clock, and let a load that is due run to its end."""
        await turns()
        asyncio.get_running_loop().now += seconds
        await turns()
        if finish:
            await self._idle.wait()

    def answer(self, token: str) -> ErrorCode | None:
        try:
            self.verifier.verify(token)
        except TokenRefused as refused:
            return refused.code
        return ACCEPTED


@contextlib.asynccontextmanager
async def started(source: object):
    gateway = Gateway(source)
    await gateway.verifier.start()
    try:
        yield gateway
    finally:
        await gateway.verifier.stop()


async def test_unknown_keys_cause_at_most_one_load_in_30_seconds():
    async with KeyServer(jwks(OLD)) as server, started(server.url) as gateway:
        server.body = jwks(OLD, NEW)
        newer_than_the_keys = NEW.sign(iat=time.time() + 1)
        for _ in range(29):
            await gateway.after(1)
            assert gateway.answer(newer_than_the_keys) is RETRY
        assert gateway.loads == 1
        await gateway.after(1)
        assert [gateway.answer(pair.sign()) for pair in (OLD, NEW)] == [ACCEPTED, ACCEPTED]
        assert len(server.paths) == 2


async def test_an_unknown_key_is_refused_for_good_once_fresh_keys_lack_it():
    async with KeyServer(jwks(OLD)) as server, started(server.url) as gateway:
        await gateway.after(30)
        assert gateway.answer(OLD.sign()) is ACCEPTED
        await gateway.after(30)
        assert gateway.loads == 1
        assert gateway.answer(NEW.sign()) is RETRY
        await gateway.after(0)
        assert (gateway.answer(NEW.sign()), gateway.loads) == (REFUSED, 2)


@pytest.mark.parametrize("left", [[NEW], []])
async def test_a_removed_key_stops_working_within_5_minutes(left):
    async with KeyServer(jwks(OLD, NEW)) as server, started(server.url) as gateway:
        server.body = jwks(*left)
        await gateway.after(30)
        await gateway.after(270)
        assert gateway.answer(OLD.sign()) is REFUSED


@pytest.mark.parametrize(
    ("status", "body", "reason"),
    [
        (500, jwks(NEW), "HTTP 500"),
        (302, jwks(NEW), "HTTP 302"),
        (200, b"<html>", "neither a JWKS"),
        (200, jwks(NEW) + b" " * 256 * 1024, "more than 262144 bytes"),
        (None, b"", "no answer within 10 s"),
    ],
    ids=["error", "redirect", "no keys", "too long", "silence"],
)
async def test_the_last_keys_work_while_the_address_fails(status, body, reason, caplog):
    async with KeyServer(jwks(OLD)) as server, started(server.url) as gateway:
        server.status, server.body = status, body
        if status is None:
            server.answering.clear()
        await gateway.after(30)
        await gateway.after(270, finish=status is not None)
        assert gateway.answer(OLD.sign()) is ACCEPTED
        await gateway.after(10)
        assert reason in caplog.text
        assert gateway.verifier.missing_keys() == []
        assert [gateway.answer(pair.sign()) for pair in (OLD, NEW)] == [ACCEPTED, RETRY]
        server.status, server.body = 200, jwks(NEW)
        server.answering.set()
        await gateway.after(30)
        assert [gateway.answer(pair.sign()) for pair in (OLD, NEW)] == [REFUSED, ACCEPTED]
        assert (gateway.loads, set(server.paths)) == (3, {"/keys"})


async def test_a_file_is_read_again_every_30_seconds(tmp_path):
    file = tmp_path / "keys.json"

    async with started(file) as gateway:
        assert gateway.answer(OLD.sign()) is RETRY
        for content, answer in ((jwks(OLD), ACCEPTED), (b"", ACCEPTED), (jwks(NEW), REFUSED)):
            file.write_bytes(content)
            await gateway.after(30)
            assert gateway.answer(OLD.sign()) is answer


def discovery(address: str, issuer: str = ISSUER) -> bytes:
    return json.dumps({"issuer": issuer, "jwks_uri": address}).encode()


@pytest.mark.parametrize(
    "body",
    [
        jwks(OLD),
        json.dumps({"old": OLD.certificate()}).encode(),
        (OLD.certificate() + NEW.certificate()).encode(),
    ],
    ids=["JWKS", "certificates by kid", "chain"],
)
async def test_an_address_may_have_certificates_or_a_discovery_document(body):
    async with KeyServer(body) as keys, KeyServer(discovery(keys.url)) as discovered:
        for server in (keys, discovered):
            async with started(server.url) as gateway:
                assert [gateway.answer(one.sign()) for one in (OLD, NEW)] == [ACCEPTED, REFUSED]


async def test_a_probe_says_what_is_wrong_with_an_address():
    async with KeyServer(jwks(OLD)) as keys, KeyServer(discovery(keys.url)) as server:
        assert await TokenVerifier(None, idp=provider(server.url)).probe() == []
        for body, words in (
            (b"<html>", "neither a JWKS"),
            (b"{}", "neither a JWKS"),
            (jwks(), "has no signing key"),
            (discovery(server.url), "neither a JWKS"),
            (discovery(keys.url.replace("//", "//me:word@")), "jwks_uri must be"),
            (discovery("keys.json"), "jwks_uri must be"),
            (discovery(keys.url, "other"), "discovery document has 'other'"),
        ):
            server.body = body
            [warning] = await TokenVerifier(None, idp=provider(server.url)).probe()
            assert words in warning


@pytest.mark.parametrize("command", ["config check", "up"])
def test_a_command_warns_about_keys_that_it_cannot_fetch(command, tmp_path, monkeypatch):
    monkeypatch.setattr("presence_actors.cli.run.lifecycle._start", lambda *_, **__: sys.exit(0))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        line = f"{command} --address {address} --jwt-public-keys http://{address}/keys"
        result = run_here(*line.split(), PRESENCE_STATE_DIR=str(tmp_path))
    assert result.returncode == 0
    assert "warning: no keys from --jwt-public-keys: Cannot connect" in result.stderr
