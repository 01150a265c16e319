"""Uses the clients and the kit without what Windows lacks: `python without_unix.py URL KEY`."""

# ruff: noqa: PLC0415  # the package must load after the names have gone

import asyncio
import os
import re
import signal
import socket
import sys
import time
from functools import partial

UNIX_MODULES = ("fcntl", "grp", "pwd", "resource", "termios", "uvloop")
UNIX_NAMES = {
    time: r"CLOCK_.*|clock_.*|pthread_.*|tzset",
    os: r"[gs]et(e|re|res)?[ug]id|[gs]et(groups|pgid|pgrp|sid|priority)|getloadavg|getrandom|fork.*"
    r"|register_at_fork|killpg|nice|uname|sysconf|f?statvfs|[fl]?chown|fchmod|fdatasync|sync|lockf"
    r"|p(read|write)v?|readv|writev|pipe2|sendfile|mkfifo|wait(3|4|id)?|environb|getenvb|W[A-Z]+"
    r"|(sched_|posix_|pidfd_|memfd_|eventfd).*|O_(CLOEXEC|DIRECTORY|NOFOLLOW|NONBLOCK|D?SYNC)",
    socket: r"AF_(UNIX|NETLINK|PACKET)|SO_(REUSEPORT|PEERCRED)|SOCK_(CLOEXEC|NONBLOCK)"
    r"|MSG_(DONTWAIT|MORE|NOSIGNAL)|TCP_(?!NODELAY).*|(send|recv)_fds|(CMSG|SCM)_.*",
    signal: r"SIG(?!ABRT|FPE|ILL|INT|SEGV|TERM|_DFL|_IGN).*|sig(?!nal).*|alarm|pause|[gs]etitimer"
    r"|(ITIMER|pthread|pidfd)_.*",
}


def remove_unix():
    # An event loop needs a pair of sockets, which Windows makes in another way.
    socket.socketpair = partial(socket.socketpair, socket.AF_UNIX)
    del asyncio.SelectorEventLoop.add_signal_handler
    sys.modules.update(dict.fromkeys(UNIX_MODULES))
    for module, names in UNIX_NAMES.items():
        for name in filter(re.compile(names).fullmatch, dir(module)):
            delattr(module, name)


async def use_async(url, key):
    from presence_actors import connect
    from presence_actors.backend import AsyncBackend

    async with AsyncBackend(url, key=key) as backend, connect(url, backend.token("ann")) as client:
        watch = await client.watch(["ann"])
        await backend.set_intent("ann", "dnd")
        async for event in watch:
            if event.status == "dnd":
                break
        assert await backend.absent(["ann", "carol"]) == ["carol"]


def use_blocking(url, key):
    from presence_actors.backend import Backend
    from presence_actors.client.blocking import connect

    with Backend(url, key=key) as backend, connect(url, backend.token("bob")) as client:
        watch = client.watch(["bob"])
        backend.set_intent("bob", "dnd")
        assert any(event.status == "dnd" for event in watch)
        assert backend.absent(["bob", "carol"]) == ["carol"]


if __name__ == "__main__":
    remove_unix()
    access = sys.argv[1], bytes.fromhex(sys.argv[2])
    asyncio.run(use_async(*access))
    use_blocking(*access)
