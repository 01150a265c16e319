"""Runs HAProxy with the configuration from `docs/ray.md`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from tests.integration.nginx import program
from tests.project_files import ROOT
from tests.test_documents import blocks

_START_SECONDS = 20


@contextlib.asynccontextmanager
async def run_haproxy(folder: Path, servers: Sequence[str], *, port: int) -> AsyncIterator[None]:
    """Run HAProxy at a port of loopback, in front of these URLs."""
    [documented] = blocks((ROOT / "docs/ray.md").read_text(), "haproxy")
    head = documented.partition("    server ")[0].replace("bind :8000", f"bind 127.0.0.1:{port}")
    entries = [f"    server m{n} {url.partition('//')[2]}\n" for n, url in enumerate(servers, 1)]
    file = folder / "haproxy.cfg"
    file.write_text("".join([head, *entries]))
    process = await asyncio.create_subprocess_exec(program("haproxy", "haproxy"), "-f", file)
    try:
        async with asyncio.timeout(_START_SECONDS):
            while True:
                assert process.returncode is None
                with contextlib.suppress(ConnectionRefusedError):
                    _, writer = await asyncio.open_connection("127.0.0.1", port)
                    writer.close()
                    break
                await asyncio.sleep(0.01)
        yield
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()
