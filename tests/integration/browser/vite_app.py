"""Builds `js/test/vite-app` from the npm package, and serves it behind a delayed network."""

import asyncio
import contextlib
import itertools
import shutil
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

from aiohttp import web

from presence_actors.actors.local.addresses import free_ports
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint, mint_permit

KEY = b"thirty-two bytes that guard none"
_ROOT = Path(__file__).parents[3]


def build(folder: Path) -> Path:
    """Build the app for production in a new folder, and return the folder of the result."""
    js, modules, source = _ROOT / "js", folder / "node_modules", folder / "source"
    shutil.copytree(js / "test/vite-app", folder)
    # `npm pack` writes into the package's folder, so it gets a copy.
    shutil.copytree(js, source, ignore=shutil.ignore_patterns("node_modules"))
    shutil.copy(_ROOT / "LICENSE", folder)
    modules.mkdir()
    for name in ("react", "react-dom"):
        (modules / name).symlink_to(js / "node_modules" / name)

    def run(*command: str | Path) -> None:
        subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)

    run("npm", "pack", "--offline", "--loglevel=error", source)
    run("tar", "xf", *folder.glob("*.tgz"))
    (folder / "package").rename(modules / "presence-actors")
    run("node", _ROOT / "tests/node/node_modules/vite/bin/vite.js", "build", "--logLevel=error")
    return folder / "dist"


@contextlib.asynccontextmanager
async def _delayed(port: int | None, one_way_s: float) -> AsyncIterator[str]:
    """Yield the address of a TCP relay to a port of this host."""
    loop, tasks = asyncio.get_running_loop(), []

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                loop.call_later(one_way_s, writer.write, data)
            await asyncio.sleep(one_way_s)

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        except ConnectionError:
            writer.close()
        else:
            tasks.append(asyncio.gather(carry(reader, far_writer), carry(far_reader, writer)))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


class ViteApp:
    """Alice's app with its backend and a gateway. Her token opens nothing without a permit."""

    def __init__(self, built: Path, *, round_trip_ms: int, permit_ms: int) -> None:
        self._built = built
        self._one_way_s = round_trip_ms / 2_000
        self._permit_ms = permit_ms
        self._port = free_ports(1)
        self._token_ids = map(str, itertools.count())
        self._stack = contextlib.AsyncExitStack()
        #: The permits that the backend has signed.
        self.permits = 0

    async def __aenter__(self) -> Self:
        enter = self._stack.enter_async_context
        await self.start_backend()
        self._stack.push_async_callback(self.stop_backend)
        self.url = f"http://{await enter(_delayed(self._port, self._one_way_s))}"
        self.server = await enter(Server(token_key=KEY, allowed_origins=[self.url]))
        self._gateway = await enter(_delayed(urlsplit(self.server.url).port, self._one_way_s))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def start_backend(self) -> None:
        app = web.Application()
        app.router.add_get("/session", self._session)
        app.router.add_get("/permit", self._permit)
        app.router.add_static("/", self._built)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self._port).start()

    async def stop_backend(self) -> None:
        await self._runner.cleanup()

    async def _session(self, _request: web.Request) -> web.Response:
        token = mint("alice", key=KEY, users=[], token_id=next(self._token_ids))
        return web.json_response({"url": f"ws://{self._gateway}", "token": token})

    async def _permit(self, _request: web.Request) -> web.Response:
        self.permits += 1
        permit = mint_permit("alice", key=KEY, ttl_ms=self._permit_ms, join=["team"], users=["bob"])
        return web.Response(text=permit)
