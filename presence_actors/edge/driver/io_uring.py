"""Batches many sends into one system call with io_uring.

The overhead of a `send` call is paid once for up to `SENDS_MAX` sends. The ring is two memory
regions shared with the kernel (io_uring(7), io_uring_setup(2), io_uring_enter(2)). The requests are
written column by column, so a fan-out to 250 clients is three assignments and one call. numpy only
describes the layout: a tick that sends a few frames would spend more in numpy than in the kernel.

Nothing is in flight between two calls. Every send is non-blocking, so the kernel has copied the
bytes or refused the send before `io_uring_enter` returns. The caller sends the usual way whatever a
full socket did not accept.

The kernel is reached through `ctypes`, since a C extension would need a wheel for each platform.
Reads cannot use the ring, because uvloop owns the input.
"""

from __future__ import annotations

import ctypes
import errno
import logging
import mmap
import os
import platform
import socket
from array import array
from typing import Final

import numpy as np
from numpy.typing import NDArray

__all__ = ["ARENA_BYTES", "SENDS_MAX", "RingUnavailable", "SendRing", "find_ring"]

_log = logging.getLogger(__name__)

#: A power of two, so that the kernel makes the submission queue exactly this long.
SENDS_MAX: Final = 256
#: The maximum total size of the frames of one call.
ARENA_BYTES: Final = 256 * 1024

#: System call numbers, which the architectures in `_MACHINES` share.
_SETUP: Final = 425
_ENTER: Final = 426
_MACHINES: Final = ("x86_64", "aarch64")
_OP_SEND: Final = 26
_ENTER_GETEVENTS: Final = 1
_FEATURE_SINGLE_MMAP: Final = 1
#: One thread submits and collects the completions, so the kernel need not interrupt it.
_SETUP_FLAGS: Final = (1 << 12 | 1 << 13, 0)  # SINGLE_ISSUER | DEFER_TASKRUN, from Linux 6.1 on
#: The heads and tails of the queues wrap around here.
_COUNTER_END: Final = 1 << 32
_OFFSET_SQES: Final = 0x1000_0000

_OFFSETS: Final = [
    (name, "<u4")
    for name in ("head", "tail", "ring_mask", "ring_entries", "flags", "dropped", "array", "_")
]
_PARAMS: Final = np.dtype(
    [
        ("sq_entries", "<u4"),
        ("cq_entries", "<u4"),
        ("flags", "<u4"),
        ("sq_thread", "<u4", 2),
        ("features", "<u4"),
        ("wq_fd", "<u4"),
        ("reserved", "<u4", 3),
        ("sq", [*_OFFSETS, ("user_addr", "<u8")]),
        # In the completion queue, `flags` and `dropped` stand for `overflow` and `cqes`.
        ("cq", [*_OFFSETS, ("user_addr", "<u8")]),
    ]
)
_REQUEST: Final = np.dtype(
    [
        ("opcode", "u1"),
        ("flags", "u1"),
        ("ioprio", "<u2"),
        ("fd", "<i4"),
        ("offset", "<u8"),
        ("address", "<u8"),
        ("length", "<u4"),
        ("msg_flags", "<u4"),
        ("user_data", "<u8"),
        ("rest", "<u8", 3),
    ]
)
_COMPLETION: Final = np.dtype([("user_data", "<u8"), ("result", "<i4"), ("flags", "<u4")])

_library: Final = ctypes.CDLL(None, use_errno=True)


class RingUnavailable(OSError):
    """Raised if the kernel is too old for io_uring, or io_uring is disabled."""


class SendRing:
    """Sends to up to `SENDS_MAX` sockets in one call. Use it from one thread only.

    Raises:
        RingUnavailable: The system has no usable io_uring.
    """

    def __init__(self) -> None:
        if platform.machine() not in _MACHINES or platform.system() != "Linux":
            raise RingUnavailable(errno.ENOSYS, "no io_uring on this system")
        params = np.zeros(1, dtype=_PARAMS)
        self._fd = _set_up(params)
        try:
            self._map(params)
        except BaseException:
            os.close(self._fd)
            raise
        #: The numbers of the requests, twice, so that any rotation of them is a slice.
        self._order = memoryview(array("I", [*range(SENDS_MAX)] * 2))
        self._requests["opcode"] = _OP_SEND
        self._requests["msg_flags"] = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL
        self._requests["user_data"] = range(SENDS_MAX)
        self._descriptors = self._requests["fd"].data
        self._addresses = self._requests["address"].data
        self._lengths = self._requests["length"].data
        self._arena = np.zeros(ARENA_BYTES, dtype=np.uint8)
        #: The buffer for the frames of the next `send`.
        self.arena = self._arena.data
        self._base = self._arena.ctypes.data
        #: Set if the kernel refuses a whole call. The ring must not be used after that.
        self.broken: OSError | None = None

    def close(self) -> None:
        """Release the ring."""
        os.close(self._fd)

    def send(self, descriptors: list[int], offsets: list[int], lengths: list[int]) -> list[int]:
        """Send a slice of the arena to each of these sockets.

        Args:
            descriptors: At most `SENDS_MAX` distinct sockets.
            offsets: The start of each socket's slice in the arena.
            lengths: The length of each slice in bytes.

        Returns:
            The bytes that each socket accepted; 0 or a negative error number if none. If the kernel
            unexpectedly refuses the whole call, `broken` holds the error.
        """
        count, base = len(descriptors), self._base
        self._descriptors[:count] = array(self._descriptors.format, descriptors)
        self._addresses[:count] = array(self._addresses.format, [base + at for at in offsets])
        self._lengths[:count] = array(self._lengths.format, lengths)
        first = -self._sq_tail[0] % SENDS_MAX
        self._sq_slots[:] = self._order[first : first + SENDS_MAX]
        self._sq_tail[0] = (self._sq_tail[0] + count) % _COUNTER_END
        self._enter(count)
        start, ended = self._cq_head[0] % len(self._results), self._completed
        numbers, taken = (_read_ring(ring, start, ended) for ring in (self._numbers, self._results))
        self._cq_head[0] = (self._cq_head[0] + ended) % _COUNTER_END
        results = [0] * count
        for number, result in zip(numbers, taken, strict=True):
            results[number] = result
        return results

    @property
    def _completed(self) -> int:
        return (self._cq_tail[0] - self._cq_head[0]) % _COUNTER_END

    def _enter(self, count: int) -> None:
        """Submit the sends. With `MSG_DONTWAIT` one call completes all, unless interrupted."""
        submitted = 0
        while (missing := count - self._completed) > 0:
            result = _library.syscall(
                _ENTER, self._fd, count - submitted, missing, _ENTER_GETEVENTS, None, 0
            )
            if result >= 0:
                submitted += result
                continue
            number = ctypes.get_errno()
            if number != errno.EINTR:
                # The sends submitted so far are complete, and the rest have not started.
                self.broken = OSError(number, os.strerror(number))
                return

    def _map(self, params: NDArray[np.void]) -> None:
        """Map the memory shared with the kernel as arrays."""
        (found,) = params
        if not found["features"] & _FEATURE_SINGLE_MMAP:
            raise RingUnavailable(errno.ENOSYS, "this io_uring is too old")
        sq, cq = found["sq"], found["cq"]
        entries, completions = int(found["sq_entries"]), int(found["cq_entries"])
        cqes = int(cq["dropped"])
        size = max(int(sq["array"]) + 4 * entries, cqes + _COMPLETION.itemsize * completions)
        rings = mmap.mmap(self._fd, size, mmap.MAP_SHARED | mmap.MAP_POPULATE)
        requests = mmap.mmap(
            self._fd,
            entries * _REQUEST.itemsize,
            mmap.MAP_SHARED | mmap.MAP_POPULATE,
            offset=_OFFSET_SQES,
        )

        def words(offset: int, count: int = 1) -> memoryview:
            return memoryview(rings)[offset : offset + 4 * count].cast("I")

        self._sq_tail = words(int(sq["tail"]))
        self._sq_slots = words(int(sq["array"]), entries)
        self._cq_head = words(int(cq["head"]))
        self._cq_tail = words(int(cq["tail"]))
        completed = np.frombuffer(rings, _COMPLETION, count=completions, offset=cqes)
        self._numbers, self._results = completed["user_data"].data, completed["result"].data
        self._requests = np.frombuffer(requests, dtype=_REQUEST, count=entries)


def _read_ring(ring: memoryview, start: int, count: int) -> list[int]:
    return ring[start : start + count].tolist() + ring[: max(0, start + count - len(ring))].tolist()


def _set_up(params: NDArray[np.void]) -> int:
    number = 0
    for flags in _SETUP_FLAGS:
        params["flags"] = flags
        fd = _library.syscall(_SETUP, SENDS_MAX, ctypes.c_void_p(params.ctypes.data))
        if fd >= 0:
            return int(fd)
        number = ctypes.get_errno()
        if number != errno.EINVAL:
            break
    raise RingUnavailable(number, f"io_uring is unavailable: {os.strerror(number)}")


def find_ring() -> SendRing | None:
    """Return a new ring, or None if io_uring is unavailable."""
    try:
        return SendRing()
    except OSError as error:
        _log.info("IoUringUnavailable reason=%s", error)
        return None
