"""Controls a cluster from a child process.

A process can be connected to only one Ray at a time. To run several zones at once, the demo and the
tests use a `Cluster` for one zone and a `ClusterProcess` for each of the others. The child, and so
its Ray, is in the network namespace of the thread that starts it.
"""

import contextlib
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable, Mapping, Sequence
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, Self

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import Description, Fault, Inspection, LinkSample
from presence_actors.config import ClusterConfig
from presence_actors.errors import PresenceError, Unavailable

_END_SECONDS: Final = 40.0
#: Interval between calls of the progress callback during a start.
_PROGRESS_SECONDS: Final = 0.2

#: The name and arguments of a method, or the name of a property.
_Request = tuple[str, tuple[Any, ...], dict[str, Any]]


class ClusterProcess:
    """Proxies a `Cluster` that stops when this process exits. Create it with `start`."""

    def __init__(self, config: ClusterConfig, environment: Mapping[str, str] | None = None) -> None:
        self.config = config
        # Spawn a fresh interpreter: a fork would share this process's connection to Ray.
        context = multiprocessing.get_context("spawn")
        self._pipe, child_end = context.Pipe()
        self._process = context.Process(
            target=_serve,
            args=(child_end, dict(environment or {})),
            name=f"zone {config.zone}",
            daemon=False,
        )
        self._lock = threading.Lock()
        # The child inherits the mask. Otherwise Ctrl-C during its imports would print a trace.
        # The helper of `multiprocessing` starts first, because its start clears the mask.
        resource_tracker.ensure_running()
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            self._process.start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
        child_end.close()

    @classmethod
    def start(
        cls,
        config: ClusterConfig,
        *,
        state_dir: Path,
        link_secret: bytes | None = None,
        token_key: bytes | None = None,
        allowed_origins: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        progress: Callable[[], object] = lambda: None,
    ) -> Self:
        """Start a cluster. Raises the same errors as `Cluster.start`.

        Args:
            config: The cluster's configuration.
            state_dir: The state folder of this zone.
            link_secret: Authenticates peer links. The default is that of `Cluster.start`.
            token_key: The key that client tokens are signed with.
            allowed_origins: Web origins that may connect.
            environment: Further environment variables for the cluster's processes.
            progress: Called periodically during the start. An exception from it aborts the start.
        """
        cluster = cls(config, environment)
        try:
            cluster._call(
                "start",
                config,
                on_wait=progress,
                state_dir=state_dir,
                link_secret=link_secret,
                token_key=token_key,
                allowed_origins=allowed_origins,
            )
        except BaseException:
            cluster._end()
            raise
        return cluster

    @property
    def gateway_urls(self) -> list[str]:
        """The URLs that clients connect to."""
        urls: list[str] = self._call("gateway_urls")
        return urls

    @property
    def link_addresses(self) -> list[str]:
        """The addresses at which other zones can join."""
        addresses: list[str] = self._call("link_addresses")
        return addresses

    def descriptions(self) -> list[Description]:
        """Return the latest description of each actor."""
        described: list[Description] = self._call("descriptions")
        return described

    def inspect(self) -> dict[str, Inspection | None]:
        """Return each actor's inspection by name."""
        inspections: dict[str, Inspection | None] = self._call("inspect")
        return inspections

    def sample_links(self) -> list[LinkSample]:
        """Return the counters of each seat's links."""
        samples: list[LinkSample] = self._call("sample_links")
        return samples

    def set_faults(self, faults: list[Fault]) -> list[str]:
        """Replace all faults. Return the actors that could not be reached."""
        unreached: list[str] = self._call("set_faults", faults)
        return unreached

    def supervisor_process_id(self) -> int:
        """Return the process id of the supervisor's current incarnation."""
        process_id: int = self._call("supervisor_process_id")
        return process_id

    def wait_ready(self) -> None:
        """Wait until all gateways are ready."""
        self._call("wait_ready")

    def kill_worker(self, index: int, *, hard: bool = False) -> None:
        """Kill a worker's process. On a node, its gateway dies too."""
        self._call("kill_worker", index, hard=hard)

    def kill_gateway(self, index: int, *, hard: bool = False) -> None:
        """Kill a gateway's process. On a node, its worker dies too."""
        self._call("kill_gateway", index, hard=hard)

    def disconnect(self) -> None:
        """Disconnect from the cluster's Ray, for example before that Ray is killed."""
        self._call("disconnect")

    def stop(self) -> None:
        """Stop the cluster and the child process. Safe to call after the child has exited."""
        try:
            # If the child has exited, its Ray has stopped with it.
            with contextlib.suppress(Unavailable):
                self._call("stop")
        finally:
            self._end()

    def _call(
        self,
        method: str,
        *arguments: Any,  # noqa: ANN401  # depends on the method
        on_wait: Callable[[], object] = lambda: None,
        **named: Any,  # noqa: ANN401
    ) -> Any:  # noqa: ANN401
        with self._lock:
            try:
                self._pipe.send((method, arguments, named))
                while not self._pipe.poll(_PROGRESS_SECONDS):
                    on_wait()
                failed, answer = self._pipe.recv()
            except (EOFError, OSError) as error:
                raise Unavailable(
                    what="the controlling process has exited", where=f"zone {self.config.zone}"
                ) from error
        if failed:
            raise answer
        return answer

    def _end(self) -> None:
        self._pipe.close()
        self._process.join(_END_SECONDS)
        if self._process.is_alive():
            self._process.kill()
            self._process.join()


def _serve(pipe: Connection, environment: dict[str, str]) -> None:
    """Run a cluster for the parent process, and stop it when the pipe closes."""
    # Ctrl-C in the terminal also reaches this process, but the parent decides when to stop.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    os.environ.update(environment)

    def require_parent(_stage: str) -> None:
        # The parent sends nothing during the start, so a readable pipe has been closed.
        if pipe.poll():
            raise EOFError

    cluster: Cluster | None = None
    stopped = False
    with contextlib.suppress(EOFError, OSError):
        while not stopped:
            request: _Request = pipe.recv()
            method, arguments, named = request
            try:
                if cluster is None:
                    cluster = Cluster.start(*arguments, tied=True, progress=require_parent, **named)
                    pipe.send((False, None))
                    continue
                found = getattr(cluster, method)
                answer = found(*arguments, **named) if callable(found) else found
            except PresenceError as error:
                pipe.send((True, error))
            else:
                stopped = method == "stop"
                pipe.send((False, answer))
    if cluster is not None and not stopped:
        cluster.stop()
