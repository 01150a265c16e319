"""The guards that forbid sleeps, sockets and Ray in the test folders without I/O."""

import asyncio
import socket
import time

import pytest
import ray

pytestmark = pytest.mark.ray

REFUSED = pytest.fail.Exception


def test_a_loop_runs_and_tasks_take_turns() -> None:
    """Code that waits for neither a clock nor a peer is allowed."""
    asyncio.run(asyncio.sleep(0))


def test_a_sleep_is_refused() -> None:
    """The message names the folder for tests that need a clock."""
    with pytest.raises(REFUSED, match="tests/integration/"):
        time.sleep(0)


def test_a_sleep_in_a_coroutine_is_refused() -> None:
    """The failure propagates through the event loop."""
    with pytest.raises(REFUSED, match="tests/integration/"):
        asyncio.run(asyncio.sleep(1))


def test_a_socket_is_refused() -> None:
    """The message names the folder for tests that need a connection."""
    with pytest.raises(REFUSED, match="tests/integration/links/"):
        socket.socket()


def test_a_connection_of_a_loop_is_refused() -> None:
    """The guard also covers sockets that the event loop opens."""

    async def connect() -> None:
        await asyncio.open_connection("127.0.0.1", 9)

    with pytest.raises(REFUSED, match="tests/integration/links/"):
        asyncio.run(connect())


def test_ray_is_refused() -> None:
    """The message names the folder for tests that need a cluster."""
    with pytest.raises(REFUSED, match="tests/integration/ray/"):
        ray.init()
