"""Runs nginx with the configuration from `docs/production.md`."""

import asyncio
import os
import re
import shutil
import subprocess
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.integration.free_ports import first_of_free_ports
from tests.integration.quick_zone import QuickZone

_DOCUMENTS: Final = Path(__file__).parents[2] / "docs"
_START_SECONDS: Final = 20
#: The rest of the configuration, with writable paths.
_AROUND: Final = """
daemon off;
master_process off;
pid {folder}/nginx.pid;
events {{ worker_connections 4096; }}
http {{
    access_log {folder}/access.log;
    root {folder}/www;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
{documented}
}}
"""


@asynccontextmanager
async def below_prefix(folder: Path, cluster: QuickZone) -> AsyncIterator[str]:
    """Yield ``http://localhost:PORT/presence``, which becomes the cluster's public URL.

    Outside the prefix, nginx serves the files in ``folder / "www"``.
    """
    async with run_nginx(folder, cluster.urls, prefix=True) as url:
        cluster.advertise([url.replace("http", "ws", 1)] * len(cluster.urls))
        yield url


@asynccontextmanager
async def run_nginx(
    folder: Path,
    gateways: Sequence[str],
    *,
    prefix: bool = False,
    tls: tuple[Path, Path] | None = None,
    edits: Mapping[str, str] | None = None,
    port: int = 0,
) -> AsyncIterator[str]:
    """Run nginx in front of gateways, and yield their common HTTP URL.

    Args:
        folder: Takes the configuration and the logs.
        gateways: The URLs of the gateways.
        prefix: Whether to apply the documented changes for a path prefix.
        tls: A certificate and its key.
        edits: Further replacements in the configuration.
        port: The port to listen on; 0 for any free one.
    """
    port = port or first_of_free_ports(1)
    documented = re.sub(  # As in "Move to Ray".
        r"(.*)127.0.0.1:4000( .*\n)",
        lambda line: "".join(f"{line[1]}{url.partition('//')[2]}{line[2]}" for url in gateways),
        _documented(prefix=prefix),
    )
    certificate = "ssl_certificate {}; ssl_certificate_key {};".format(*tls) if tls else ""
    documented = re.sub(r"(ssl_certificate.*\s+)+", certificate, documented)
    for old, new in {
        "listen 443 ssl": f"listen 127.0.0.1:{port} {'ssl' if tls else ''}",
        "/var/log/nginx/presence.log": f"{folder}/access.log",
        **(edits or {}),
    }.items():
        assert old in documented
        documented = documented.replace(old, new)
    file = folder / "nginx.conf"
    file.write_text(_AROUND.format(folder=folder, documented=documented))
    process = await asyncio.create_subprocess_exec(
        program("nginx", "nginx-light"), "-p", folder, "-c", file, "-e", folder / "error.log"
    )
    try:
        async with asyncio.timeout(_START_SECONDS):
            # nginx writes this file once it listens.
            while not (folder / "nginx.pid").exists():
                assert process.returncode is None, (folder / "error.log").read_text()
                await asyncio.sleep(0.01)
        yield f"{'https' if tls else 'http'}://localhost:{port}{'/presence' if prefix else ''}"
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()


def self_signed(folder: Path, host: str = "localhost") -> tuple[Path, Path]:
    """Create a self-signed certificate and its key."""
    certificate, key = folder / "presence.pem", folder / "presence.key"
    words = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1"
    names = f"-subj /CN={host} -addext subjectAltName=DNS:{host}"
    command = [*words.split(), *names.split(), "-keyout", str(key), "-out", str(certificate)]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


def _documented(*, prefix: bool) -> str:
    text = "".join((_DOCUMENTS / name).read_text() for name in ("production.md", "operating.md"))
    blocks: list[str] = re.findall(r"```nginx\n(.*?)```", text, re.DOTALL)
    at_root, added_map, location = blocks
    if not prefix:
        return at_root
    return added_map + re.sub(r"location / \{\n.*\n", location, at_root)


def program(name: str, package: str) -> str:
    """Return the path of a server. If it is missing, fail in CI and skip elsewhere."""
    path = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    if path is None:
        trouble = f"needs {name} ({package} of Debian)"
        if os.environ.get("CI") == "true":
            pytest.fail(trouble)
        pytest.skip(trouble)
    return path
