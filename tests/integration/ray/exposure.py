"""Inspects what a test's own cluster exposes: its ports, files, arguments and environments."""

import contextlib
import http.client
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.local import local_ray

_WAIT_S = 30


class Exposure:
    """The processes and files of the local Ray that runs a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        ray = cluster.state.local_ray
        assert ray is not None
        self._cluster = cluster
        self._ray = ray
        self.ray_folder = Path(ray.folder)
        self.token_file = cluster.folder.path / local_ray.TOKEN_FILE

    def listeners(self) -> list[tuple[str, int]]:
        """Return the addresses at which the processes listen."""
        found = []
        for process in local_ray.processes_of(self._ray):
            with contextlib.suppress(psutil.NoSuchProcess):
                sockets = process.net_connections("tcp")
                found += [tuple(one.laddr) for one in sockets if one.status == psutil.CONN_LISTEN]
        assert found
        return found

    def http_statuses(self, path: str, *, host: str) -> list[int | None]:
        """GET a path at each port of Ray itself. None stands for a port that speaks no HTTP."""
        ours = {urlsplit(url).port for url in self._cluster.gateway_urls}
        ours |= {one.link_address[1] for one in self._cluster.descriptions() if one.link_address}
        return [_status(port, path, host) for _, port in self.listeners() if port not in ours]

    def connect_without_token(self, *, home: Path) -> str:
        """Connect to Ray from a process without the token, and return its standard error."""
        program = f"from ray._raylet import GcsClient; GcsClient(address={self._ray.address!r})"
        environment = {key: value for key, value in os.environ.items() if "RAY_AUTH" not in key}
        return subprocess.run(
            [sys.executable, "-c", program],
            # From Ray 2.61 on, a client without a token would otherwise not even ask.
            env={**environment, "HOME": str(home), "RAY_AUTH_MODE": "disabled"},
            capture_output=True,
            text=True,
            timeout=_WAIT_S,
            check=False,
        ).stderr

    def places_with(self, *needles: bytes) -> list[str]:
        """Return the logs, command lines, environments and statuses that contain a needle."""
        return [place for place, data in self._outputs() if any(one in data for one in needles)]

    def _outputs(self) -> Iterator[tuple[str, bytes]]:
        cluster = self._cluster
        yield "status", repr((cluster.inspect(), cluster.directory(), cluster.settings())).encode()
        state = [cluster.folder.path / "state.json", *cluster.folder.log_folder().iterdir()]
        for path in (*state, *self.ray_folder.rglob("*")):
            if path.is_file():
                yield str(path), path.read_bytes()
        for process in local_ray.processes_of(self._ray):
            with contextlib.suppress(psutil.NoSuchProcess):
                yield f"arguments of {process}", os.fsencode(" ".join(process.cmdline()))
                yield f"environment of {process}", os.fsencode(" ".join(process.environ().values()))


def _status(port: int, path: str, host: str) -> int | None:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=_WAIT_S)
    with contextlib.closing(connection):
        try:
            connection.request("GET", path, headers={"Host": host, "Sec-Fetch-Site": "cross-site"})
            with connection.getresponse() as response:
                return response.status
        except http.client.HTTPException, ConnectionError:
            return None
