"""Manages this process's connection to Ray. There is at most one at a time."""

import contextlib
import logging
import os
import signal
import socket
import threading
from collections.abc import Iterator, Mapping
from typing import Any, Final

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from presence_actors.actors.release import version_mismatch
from presence_actors.actors.settings import namespace_of
from presence_actors.errors import PresenceError, Unavailable, UsageError
from presence_actors.runtime.process import ENDING_SIGNALS

_REACH_SECONDS: Final = 5.0
#: Ray's timeouts for a server that is reachable but rejects the connection, such as a Ray with a
#: different token. The defaults are minutes.
_CONNECT_TIMEOUTS: Final = {
    "RAY_gcs_server_port_wait_time_s": "1",
    "RAY_gcs_rpc_server_connect_timeout_s": "2",
    "RAY_py_gcs_connect_timeout_s": "5",
}
_LOOPBACK_ONLY: Final = "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"

#: Original values of the environment variables that `open_to` sets; `close` restores them.
_saved_environment: Final[dict[str, str | None]] = {}

#: The address of the connected Ray; empty unless `open_to` made the connection.
_connected: Final[list[str]] = []


def open_to(address: str, *, zone: str, settings: Mapping[str, str]) -> None:
    """Connect this process to the Ray at `address`, unless it is already connected to it.

    Args:
        address: `HOST:PORT`, or `auto` for the Ray on this machine.
        zone: Selects the namespace in which actors are looked up.
        settings: Environment variables that Ray needs.

    Raises:
        Unavailable: Ray is unreachable or rejects the connection.
        UsageError: The process is connected to another Ray.
    """
    if ray.is_initialized():
        if _connected and _connected != [address]:
            raise UsageError(
                f"this process is connected to the Ray at {_connected[0]}, and Ray allows "
                "only one connection at a time",
                remedy="disconnect from it first, or use another process",
            )
        return
    if address != "auto":
        _require_reachable(address)
    for key, value in {**_CONNECT_TIMEOUTS, **settings}.items():
        _saved_environment.setdefault(key, os.environ.get(key))
        os.environ[key] = value
    _reread_settings()
    try:
        with uninterrupted():
            ray.init(
                address=address,
                namespace=namespace_of(zone),
                log_to_driver=False,
                logging_level=logging.ERROR,
                # Otherwise Ray looks for a node at this machine's external address and finds none.
                _node_ip_address=address.rpartition(":")[0] if address.startswith("127.") else None,
            )
    # Ray has no single exception type for this: ConnectionError, RuntimeError, RpcError...
    except Exception as error:
        close()
        mismatch = version_mismatch(str(error), address)
        if mismatch is not None:
            raise mismatch from error
        first_line = str(error).strip().partition("\n")[0]
        raise Unavailable(
            what=f"Ray refused the connection ({first_line}); if it needs a token, set "
            "RAY_AUTH_MODE and RAY_AUTH_TOKEN_PATH",
            where=address,
        ) from error
    _connected.append(address)


@contextlib.contextmanager
def uninterrupted() -> Iterator[None]:
    """Defer SIGINT and SIGTERM while Ray connects or disconnects: an interruption crashes Ray.

    A signal mask is not enough, because another thread would receive the signal and Python would
    run the handler in this one. Ray's own handlers are disabled, because they print a stack trace
    and exit immediately.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    received: list[int] = []
    handlers = {
        number: signal.signal(number, lambda number, _frame: received.append(number))
        for number in sorted(ENDING_SIGNALS)
    }
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
    try:
        with _without_handlers_of_ray():
            yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        for number, handler in handlers.items():
            signal.signal(number, handler)
        for pending in received:
            signal.raise_signal(pending)


@contextlib.contextmanager
def _without_handlers_of_ray() -> Iterator[None]:
    """Patch out the SIGTERM handlers of `ray.init` (Python and C++); no option disables them."""
    private: Any = ray._private  # noqa: SLF001
    utils, constants = private.utils, private.ray_constants
    before = utils.set_sigterm_handler, constants.RAY_DISABLE_FAILURE_SIGNAL_HANDLER
    utils.set_sigterm_handler = lambda _handler: None
    constants.RAY_DISABLE_FAILURE_SIGNAL_HANDLER = True
    try:
        yield
    finally:
        utils.set_sigterm_handler, constants.RAY_DISABLE_FAILURE_SIGNAL_HANDLER = before


def close() -> None:
    """Disconnect from Ray. The cluster keeps running."""
    with uninterrupted():
        ray.shutdown()
    _connected.clear()
    for key, value in _saved_environment.items():
        if value is None:
            os.environ.pop(key, None)
        else:
            os.environ[key] = value
    _saved_environment.clear()
    _reread_settings()


@contextlib.contextmanager
def translated(where: str) -> Iterator[None]:
    """Translate Ray's exceptions for a failed call into this package's errors.

    Raises:
        PresenceError: The remote method raised it.
        Unavailable: The call got no response, or timed out.
    """
    try:
        yield
    except GetTimeoutError as error:
        raise Unavailable(what="no answer in time", where=where) from error
    except RayTaskError as error:
        cause = getattr(error, "cause", None)
        if isinstance(cause, PresenceError):
            raise cause from error
        raise
    except RayError as error:
        raise Unavailable(what=f"no answer ({type(error).__name__})", where=where) from error


def _require_reachable(address: str) -> None:
    host, _, port = address.rpartition(":")
    try:
        if not host or not port.isdecimal():
            raise OSError("expected HOST:PORT or auto")  # noqa: TRY301
        with socket.create_connection((host.strip("[]"), int(port)), timeout=_REACH_SECONDS):
            return
    except (OSError, OverflowError) as error:
        raise Unavailable(
            what=f"Ray cannot be reached ({error}); check the address, and that Ray runs there",
            where=address,
        ) from error


def _reread_settings() -> None:
    """Make Ray read the environment again.

    Ray reads the environment on import and caches the first token for the whole process. It has no
    public API to reload either.
    """
    library: Any = ray._raylet  # noqa: SLF001
    library.Config.initialize("")
    library.AuthenticationTokenLoader.instance().reset_cache()
    ray._private.ray_constants.ENABLE_RAY_CLUSTER = os.environ.get(_LOOPBACK_ONLY) != "0"  # noqa: SLF001
