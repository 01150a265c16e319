"""Stands between devices and a gateway, so that a fault can take the devices' network."""

import asyncio
import contextlib
from typing import Final, Self
from urllib.parse import urlsplit

_CHUNK_BYTES: Final = 65_536
#: More than the devices of a run, which all connect at once.
_BACKLOG: Final = 4_096


class ClientRelay:
    """Listens on loopback inside its `async with` block.

    During a cut, neither end receives data or learns that the other has closed. Both arrive after
    the heal, as TCP would deliver them.

    Args:
        gateway_url: The gateway to connect to.
    """

    def __init__(self, gateway_url: str) -> None:
        #: The URL for devices. Set on entry.
        self.url = ""
        #: The connections that were open when a cut began, or were attempted during one.
        self.hits = 0
        self._gateway = urlsplit(gateway_url)
        self._whole = asyncio.Event()
        self._whole.set()
        self._connections: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, backlog=_BACKLOG)
        self.url = f"ws://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_error: object) -> None:
        self._server.close()
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def set_cut(self, *, is_cut: bool) -> None:
        """Begin or end the cut."""
        if not is_cut:
            self._whole.set()
        elif self._whole.is_set():
            self._whole.clear()
            self.hits += len(self._connections)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.hits += not self._whole.is_set()
        connection = asyncio.create_task(self._carry(reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _connection: writer.close())

    async def _carry(
        self, from_device: asyncio.StreamReader, to_device: asyncio.StreamWriter
    ) -> None:
        await self._whole.wait()
        with contextlib.suppress(OSError):
            address = self._gateway.hostname, self._gateway.port
            from_gateway, to_gateway = await asyncio.open_connection(*address)
            with contextlib.closing(to_gateway):
                await asyncio.gather(
                    self._copy(from_device, to_gateway), self._copy(from_gateway, to_device)
                )

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(_CHUNK_BYTES):
                await self._whole.wait()
                writer.write(chunk)
                await writer.drain()
        await self._whole.wait()
        writer.close()
