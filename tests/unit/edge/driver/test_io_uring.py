"""Batched sends through io_uring."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import socket
from collections.abc import Iterator

import pytest

from presence_actors.edge.driver import io_uring as ring_module
from presence_actors.edge.driver.io_uring import SENDS_MAX, SendRing, find_ring


@pytest.fixture
def ring() -> Iterator[SendRing]:
    """Provide a ring, or skip the test if io_uring is unavailable."""
    found = find_ring()
    if found is None:
        pytest.skip("io_uring is unavailable")
    with contextlib.closing(found):
        yield found


@pytest.fixture
def pairs() -> Iterator[list[tuple[socket.socket, socket.socket]]]:
    """Provide connected socket pairs."""
    with contextlib.ExitStack() as stack:
        made = [socket.socketpair() for _ in range(SENDS_MAX)]
        for ends in made:
            for end in ends:
                end.setblocking(False)
                stack.callback(end.close)
        yield made


Pairs = list[tuple[socket.socket, socket.socket]]


def test_each_socket_gets_its_own_slice(ring: SendRing, pairs: Pairs) -> None:
    """There are more sends than ring entries, so that the ring wraps around."""
    descriptors = [ours.fileno() for ours, _ in pairs]
    for number in range(5):
        ring.arena[:4] = f"a{number}bc".encode()
        for count in (SENDS_MAX, 3):
            offsets = [index % 3 for index in range(count)]
            assert ring.send(descriptors[:count], offsets, [2] * count) == [2] * count
            for offset, (_, theirs) in zip(offsets, pairs, strict=False):
                assert theirs.recv(10) == f"a{number}bc".encode()[offset : offset + 2]


def test_a_full_socket_takes_a_part_and_then_nothing(ring: SendRing, pairs: Pairs) -> None:
    """Other sockets are unaffected."""
    (full, _), (well, theirs) = pairs[:2]
    descriptors, size = [full.fileno(), well.fileno()], 100_000
    taken = size
    while taken == size:
        taken, other = ring.send(descriptors, [0, 0], [size, 2])
        assert other == 2
    assert taken < size
    assert ring.send(descriptors, [0, 0], [size, 2]) == [-errno.EAGAIN, 2]
    assert len(theirs.recv(1_000)) >= 4
    assert ring.broken is None


def test_a_closed_peer_fails_only_its_own_send(ring: SendRing, pairs: Pairs) -> None:
    """No SIGPIPE is raised, which would end the process."""
    pairs[0][1].close()
    descriptors = [pairs[0][0].fileno(), pairs[1][0].fileno()]
    assert ring.send(descriptors, [0, 0], [2, 2]) == [-errno.EPIPE, 2]
    assert ring.send([1 << 30], [0], [2]) == [-errno.EBADF]


class _Library:
    """A libc stand-in with system calls that fail with preset error numbers."""

    def __init__(self, *numbers: int) -> None:
        self.numbers = list(numbers)

    def syscall(self, *words: object) -> int:
        """Fail with the next error number, or make the real call if none is left."""
        if not self.numbers:
            answer: int = ring_module.__dict__["_real"].syscall(*words)
            return answer
        ctypes.set_errno(self.numbers.pop(0))
        return -1


@pytest.fixture
def library(monkeypatch: pytest.MonkeyPatch) -> _Library:
    """Install a `_Library` in place of libc."""
    refusing = _Library()
    monkeypatch.setattr(ring_module, "_real", ring_module._library, raising=False)
    monkeypatch.setattr(ring_module, "_library", refusing)
    return refusing


def test_a_refused_call_marks_the_ring_as_broken(
    ring: SendRing, pairs: Pairs, library: _Library
) -> None:
    """The result reports that nothing was sent."""
    library.numbers = [errno.EINTR, errno.EBUSY]
    assert ring.send([pairs[0][0].fileno()], [0], [2]) == [0]
    assert ring.broken is not None
    assert ring.broken.errno == errno.EBUSY
    with pytest.raises(BlockingIOError):
        pairs[0][1].recv(10)


def test_there_is_no_ring_if_io_uring_is_forbidden(library: _Library) -> None:
    """This is the default in containers."""
    library.numbers = [errno.EPERM]
    assert find_ring() is None


def test_setup_retries_without_flags_on_an_older_kernel(ring: SendRing, library: _Library) -> None:
    """The flags require Linux 6.1."""
    library.numbers = [errno.EINVAL]
    with contextlib.closing(SendRing()):
        assert library.numbers == []
