"""Batches many sends into one system call with io_uring.

The overhead of a `send` call is paid once for up to `SENDS_MAX` sends. The ring is two memory
regions shared with the kernel (io_uring(7), io_uring_setup(2), io_uring_enter(2)). numpy writes the
requests column by column, so a fan-out to 250 clients is three assignments and one call.

Nothing is in flight between two calls. Every send is non-blocking, so the kernel has copied the
bytes or refused the send before `io_uring_enter` returns. The caller sends the usual way whatever a
full socket did not accept.
"""

from __future__ import annotations

import ctypes
import errno
import logging
import mmap
import os
import platform
import socket
from typing import Final, Self

import numpy as np
from numpy.typing import NDArray

__all__ = ["ARENA_BYTES", "SENDS_MAX", "RingUnavailable", "SendRing", "find_ring"]

_log = logging.getLogger(__name__)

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
        self._order = np.arange(SENDS_MAX, dtype=np.uint32)
        self._requests["opcode"] = _OP_SEND
        self._requests["msg_flags"] = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL
        self._requests["user_data"] = self._order
        self._arena = np.zeros(ARENA_BYTES, dtype=np.uint8)
        #: The buffer for the frames of the next `send`.
        self.arena = self._arena.data
        self._base = np.uint64(self._arena.ctypes.data)
        #: Set if the kernel refuses a whole call. The ring must not be used after that.
        self.broken: OSError | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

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
        count = len(descriptors)
        order = self._order[:count]
        self._requests["fd"][:count] = descriptors
        addresses = self._requests["address"][:count]
        addresses[:] = offsets
        addresses += self._base
        self._requests["length"][:count] = lengths
        tail = self._sq_tail[0]
        self._sq_slots[(tail + order) & self._sq_mask] = order
        self._sq_tail[0] = tail + np.uint32(count)
        self._enter(count)
        head = self._cq_head[0]
        ended = order[: int(self._cq_tail[0] - head)]
        done = self._completions.take((head + ended) & self._cq_mask)
        self._cq_head[0] = head + np.uint32(len(ended))
        results = np.zeros(count, dtype=np.int32)
        results[done["user_data"]] = done["result"]
        return results.tolist()

    def _enter(self, count: int) -> None:
        """Submit the sends. With `MSG_DONTWAIT` one call completes all, unless interrupted."""
        submitted = 0
        while (missing := count - int(self._cq_tail[0] - self._cq_head[0])) > 0:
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
        """Map the memory shared with the kernel as numpy arrays."""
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

        def word(offset: int, count: int = 1) -> NDArray[np.uint32]:
            return np.frombuffer(rings, dtype=np.uint32, count=count, offset=offset)

        self._sq_tail = word(int(sq["tail"]))
        self._sq_mask = word(int(sq["ring_mask"]))[0]
        self._sq_slots = word(int(sq["array"]), entries)
        self._cq_head = word(int(cq["head"]))
        self._cq_tail = word(int(cq["tail"]))
        self._cq_mask = word(int(cq["ring_mask"]))[0]
        self._completions = np.frombuffer(rings, _COMPLETION, count=completions, offset=cqes)
        self._requests = np.frombuffer(requests, dtype=_REQUEST, count=entries)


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
        _log.info("using one system call per send: %s", error)
        return None
