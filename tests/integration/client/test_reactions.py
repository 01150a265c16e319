"""Drives both clients through the table "Retry, ask again or end" of docs/protocol.md.

A scripted gateway welcomes the client, and then the event happens. If the client comes back with a
token that was not refused, the gateway closes with `BACK`. So each case ends with one code.
The JavaScript client's turn is in `tests/integration/node/test_js_package.py`.
"""

import asyncio
import contextlib
import itertools
import random
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from presence_actors import Ended, LoggedOut, SessionLost, connect
from presence_actors.wire.native import SUBPROTOCOL
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

BACK = 4499
PAGE = "<h1>502 Bad Gateway</h1>"
#: For each row about the function: what its second call does, or returns.
ANSWERS = {
    "The function fails, hangs, or returns no token, such as an error page": [
        "fail",
        "hang",
        {"error": "no"},
        PAGE,
        "x" * 72_000,
    ],
    "It returns an expired or revoked token": ["expired", "revoked"],
    "It returns a token of another user or namespace": ["ben"],
    "It raises `LoggedOut`": ["log out"],
}
#: The `err` that a gateway sends before it closes.
ERRORS = {1013: "unavailable", 4400: "bad_version", 4401: "unauthorized", 4529: "rate_limited"}


@dataclass
class Case:
    """One cell of the table, on an open connection or on the next one."""

    is_open: bool
    has_function: bool
    close: int | None = None
    answer: object = "ann-2"
    refused: list[str] = field(default_factory=list)
    hellos: int = 0


def cases() -> Iterator[tuple[str, Case, int]]:
    section = text_of(ROOT / "docs" / "protocol.md").partition("### Retry, ask again or end")[2]
    for line in section.split("\n\n")[2].splitlines()[2:]:
        event, *cells = (cell.strip() for cell in line.strip("|").split("|"))
        variants = [{"close": int(code)} for code in re.findall(r"\d{4}", event)]
        variants = variants or [{"answer": answer} for answer in ANSWERS[event]]
        for variant, is_open, column in itertools.product(variants, (True, False), (0, 1)):
            if cell := cells[column]:
                case = Case(is_open, bool(column), **variant)
                ends = {"Retry": BACK, "Ask again": BACK, "End": case.close}
                yield f"{case!r:.99}", case, ends.get(cell) or int(cell.removeprefix("End with"))


async def next_token(socket: web.WebSocketResponse, timeout_s: float | None = None) -> str | None:
    with contextlib.suppress(TimeoutError, TypeError):
        return (await socket.receive_json(timeout=timeout_s)).get("token")


async def refuse_on(request, socket, error: str | None, code: int | None = None) -> None:
    if error:
        await socket.send_json({"type": "err", "code": error, "message": error})
    if code == 1006:
        request.transport.close()
    elif code:
        await socket.close(code=code)


async def serve(case: Case, request: web.Request) -> web.WebSocketResponse:
    socket = web.WebSocketResponse(protocols=[SUBPROTOCOL])
    await socket.prepare(request)

    async def welcome(**more: int) -> None:
        # The grace period sets how long the client waits for a function that hangs.
        grace_ms = 2_000 if case.answer == "hang" else 60_000
        times = dict.fromkeys(["heartbeat_ms", "lease_ms", "grace_gateway_ms", "since"], 60_000)
        frame = {"type": "welcome", "session": "s", "user": "ann", "resume": 0, "gateway": "g"}
        await socket.send_json({**frame, **times, **more, "server_ms": 1, "grace_ms": grace_ms})

    refuse = partial(refuse_on, request, socket)
    if (token := await next_token(socket)) is None:
        return socket
    case.hellos += 1
    if case.hellos == 1:
        await welcome(**{"token_ms": 600} if case.is_open and not case.close else {})
    if case.close and case.hellos == (1 if case.is_open else 2):
        case.refused += [token] if case.close == 4401 else []
        await refuse(ERRORS.get(case.close), case.close)
    elif case.hellos == 1 and case.is_open:
        if renewed := await next_token(socket, 1.5):
            await refuse("forbidden" if renewed.startswith("ben") else "unauthorized")
        await refuse("token_expired", 4401)
    elif case.hellos == 1:
        await refuse(None, 1006)
    elif token == "ben":
        await refuse(None, 4403)
    elif token.startswith("ann") and token not in case.refused:
        await welcome()
        await refuse(None, BACK)
    else:
        await refuse("token_expired" if token == "expired" else "unauthorized", 4401)
    return socket


class NoJitter(random.Random):
    def random(self) -> float:
        return 0.0


async def end_in_python(url: str, has_function: bool, answer: object) -> int:
    calls = itertools.count(1)

    async def token() -> object:
        if (call := next(calls)) != 2:
            return f"ann-{call}"
        if answer == "hang":
            await asyncio.Event().wait()
        if answer in ("fail", "log out"):
            raise LoggedOut if answer == "log out" else ConnectionError
        return answer

    client = connect(url, token if has_function else "ann", rng=NoJitter())
    events = client.events()
    async with client:
        while not isinstance(event := await anext(events), Ended):
            pass
        with pytest.raises(SessionLost):
            await client.set_status("away")
    return event.code


async def python(plays: list[tuple]) -> list[int]:
    return await asyncio.gather(*itertools.starmap(end_in_python, plays))


def test_the_python_client_reacts_as_the_table_says():
    check_table(python)


def check_table(client) -> None:
    names, played, expected = zip(*cases(), strict=True)

    async def handle(request: web.Request) -> web.StreamResponse:
        with contextlib.suppress(ConnectionError):
            return await serve(played[int(request.match_info["case"])], request)
        return web.Response()

    async def story() -> list[int]:
        app = web.Application()
        app.router.add_get("/{case}/ws", handle)
        async with TestServer(app) as server, asyncio.timeout(60):
            return await client(
                [
                    (str(server.make_url(f"/{index}/ws")), case.has_function, case.answer)
                    for index, case in enumerate(played)
                ]
            )

    assert len(played) == 62
    assert list(zip(names, asyncio.run(story()), strict=True)) == list(
        zip(names, expected, strict=True)
    )
