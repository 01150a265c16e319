"""Signals while Ray connects."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from presence_actors.actors.ray.connection import uninterrupted


def test_an_interruption_waits_until_ray_has_connected() -> None:
    """An interruption while connecting crashes Ray."""
    connected = False
    before = signal.getsignal(signal.SIGTERM)

    def connect() -> None:
        nonlocal connected
        with uninterrupted():
            signal.signal(signal.SIGTERM, signal.SIG_IGN)  # Ray installs its own handler.
            signal.raise_signal(signal.SIGINT)
            connected = True

    with pytest.raises(KeyboardInterrupt):
        connect()
    assert connected
    assert signal.getsignal(signal.SIGTERM) == before


def test_an_interruption_waits_also_if_another_thread_takes_it():
    """numpy starts such a thread when it is imported."""
    steps = []

    def connect(other):
        with uninterrupted():
            other.submit(signal.raise_signal, signal.SIGINT).result()
            # Runs pending signal handlers, as Ray does while it waits.
            signal.pthread_sigmask(signal.SIG_BLOCK, [])
            steps.append("connected")

    with ThreadPoolExecutor(1) as other:
        other.submit(steps.append, "started").result()
        with pytest.raises(KeyboardInterrupt):
            connect(other)
    assert steps == ["started", "connected"]
