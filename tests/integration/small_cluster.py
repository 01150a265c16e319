"""A whole cluster in one process: real machines and client sockets, without Ray or peer links.

The machines exchange the same bytes as over links, in the next iteration of the event loop. Each
has its own `Ticker`, like workers and gateways in separate processes.

Run as a program, it serves clients in other languages until standard input closes. It prints the
gateway URLs as one line of JSON, then reads one command per line and replies ``done`` to each:
``kill 0`` stops gateway 0 abruptly, and ``drain 0`` drains it. ``cut`` separates gateway 0 and
worker 0 from the others until ``heal``. ``subscriptions 0`` replies with their number at
gateway 0. An argument is the key of the tokens.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import secrets
import sys
from collections.abc import Sequence
from typing import Final, Self

from crdt import KeyHasher
from presence_actors.config import AbuseLimits, Knobs
from presence_actors.core.effects import Notify, Send, WorkerEffect
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    MessagesReceived,
    WorkerEvent,
)
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeId, NodeName, mint_node_id, name_of
from presence_actors.core.messages import PeerMessage, Worker
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.abuse import AbuseGuard
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.server import EdgeServer
from presence_actors.edge.webhooks import WebhookSender
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.timers import Ticker
from presence_actors.wire.peer import (
    Reporter,
    answer_question,
    answer_slice_question,
    decode_frame,
    encode_frame,
)

__all__ = ["SmallCluster"]

_SHARDS: Final = 4
_CLOCK: Final = SystemClock()
_HASHER: Final = KeyHasher.derived_from(b"the secret of a small cluster")

#: Leases and grace periods short enough for a test to wait for.
QUICK: Final = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=3_000,
    grace_connection_ms=3_000,
    grace_gateway_ms=4_000,
    reconnect_jitter_ms=500,
    reconnect_ms_max=2_000,
)


class SmallCluster:
    """Runs workers and gateways in one event loop.

    Args:
        workers: The number of workers. Each replicates every shard.
        gateways: The number of gateways.
        knobs: The timing settings.
        limits: The limits of the edge.
        abuse: The limits per user and address.
        token_key: The key that tokens are signed with. Without it the gateways are open.
        allowed_origins: Web origins that may connect, in addition to the gateways' own.
        webhook: The webhook URL and its signing key.
    """

    def __init__(
        self,
        *,
        workers: int = 2,
        gateways: int = 2,
        knobs: Knobs = QUICK,
        limits: EdgeLimits | None = None,
        abuse: AbuseLimits | None = None,
        token_key: bytes | None = None,
        allowed_origins: Sequence[str] = (),
        webhook: tuple[str, bytes] | None = None,
    ) -> None:
        self._posts: dict[NodeName, tuple[NodeId, MachineHost]] = {}  # type: ignore[type-arg]
        self._reporters: dict[NodeName, Reporter] = {}
        self._workers = [NodeName(f"a/w{index}") for index in range(workers)]
        self.machines: list[GatewayMachine] = []
        self.drivers: list[GatewayDriver] = []
        self.servers: list[EdgeServer] = []
        self.urls: list[str] = []
        #: The workers that answer no question for a slice, like those of an earlier release.
        self.older: set[str] = set()
        self._advertised: Sequence[str] = ()
        self._version = 0
        self._knobs = knobs
        self._limits = limits
        self._abuse = abuse
        self._token_key = token_key
        self._origins = allowed_origins
        self._webhook = webhook
        self._senders: list[WebhookSender] = []
        self._broken: list[Exception] = []
        #: The workers and gateways that exchange no messages with the others.
        self.cut_off: set[str] = set()
        for name in self._workers:
            self._add_worker(name, replicas=workers)
        for index in range(gateways):
            self._add_gateway(NodeName(f"a/g{index}"), replicas=workers)

    async def __aenter__(self) -> Self:
        for server in self.servers:
            self.urls.append(f"ws://127.0.0.1:{await server.start()}")
        self.advertise(self.urls)
        async with asyncio.timeout(20):
            while not all(machine.ready for machine in self.machines):  # noqa: ASYNC110  # no event to await
                await asyncio.sleep(0.02)
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self.servers:
            await server.stop()
        for _node, host in self._posts.values():
            host.close()
        for sender in self._senders:
            await sender.close()
        if self._broken:
            raise self._broken[0]

    @property
    def gateway_urls(self) -> list[str]:
        """The gateway URLs, like `Cluster.gateway_urls`."""
        return self.urls

    def advertise(self, urls: Sequence[str]) -> None:
        """Set the URLs that the gateways tell their clients, like `--public-url`."""
        self._advertised = urls
        self._version += 1
        changed = ClusterChanged(
            workers=[Worker(name, name, (name, 1)) for name in self._workers],
            gateways={NodeName(f"a/g{index}"): url for index, url in enumerate(urls)},
            version=self._version,
        )
        for _node, host in self._posts.values():
            host.post(changed)

    async def kill(self, index: int) -> None:
        """Stop a gateway abruptly, without notifying its clients or workers."""
        driver = self.drivers[index]
        driver.host.close()
        for client in list(driver._clients.values()):
            client.conn.abort()
        await self.servers[index].stop()

    def _add_worker(self, name: NodeName, *, replicas: int) -> None:
        node = self._mint(name)
        machine = WorkerMachine(
            node,
            shards=_SHARDS,
            replicas=replicas,
            knobs=self._knobs,
            hasher=_HASHER,
            first=True,
            now=_CLOCK.now(),
            speaks=self._webhook is not None,
        )

        def carry_out(effect: WorkerEffect) -> None:
            if isinstance(effect, Send):
                self._send(node, effect.to, effect.messages)
            elif isinstance(effect, Notify):
                sender.send(effect)

        host: MachineHost[WorkerEvent, WorkerEffect] = MachineHost(
            machine,
            carry_out=carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=self._broken.append,
            timer=Ticker(self._knobs).timer_for("worker"),
            name=node,
        )
        self._posts[name] = (node, host)
        self._reporters[name] = machine
        if self._webhook is not None:
            url, key = self._webhook
            sender = WebhookSender(url, [key], answered=host.post)
            self._senders.append(sender)

    def _add_gateway(self, name: NodeName, *, replicas: int) -> None:
        node = self._mint(name)
        machine = GatewayMachine(
            node,
            shards=_SHARDS,
            replicas=replicas,
            knobs=self._knobs,
            rng=random.Random(),
            limits=self._abuse,
            now=_CLOCK.now(),
        )
        driver = GatewayDriver(
            machine,
            verifier=TokenVerifier(self._token_key),
            send_peer=lambda to, messages: self._send(node, to, messages),
            on_broken=self._broken.append,
            limits=self._limits,
            abuse=AbuseGuard(self._abuse),
            ticker=Ticker(self._knobs),
            name=node,
        )
        self._posts[name] = (node, driver.host)
        self._reporters[name] = machine
        self.machines.append(machine)
        self.drivers.append(driver)
        self.servers.append(
            EdgeServer(
                driver,
                host="127.0.0.1",
                port=0,
                gateway_name=name,
                allowed_origins=self._origins,
                ask_seats=self._ask_seats,
                ask_slice=self._ask_slice,
                gateway_urls=lambda: self._advertised,
            )
        )

    async def _ask_seats(self, question: bytes) -> dict[NodeName, bytes | None]:
        return {
            name: None
            if host.stopped
            else answer_question(self._reporters[name], question, _CLOCK.now())
            for name, (_node, host) in self._posts.items()
        }

    async def _ask_slice(self, worker: NodeName, question: bytes) -> bytes | None:
        await asyncio.sleep(0)
        if worker in self.older:
            return None
        return answer_slice_question(self._reporters[worker].online, question, _CLOCK.now())

    def _mint(self, name: NodeName) -> NodeId:
        return mint_node_id(name, start_wall_ms=_CLOCK.now().wall, random_64=secrets.randbits(64))

    def _send(self, sender: NodeId, to: NodeName, messages: list[PeerMessage]) -> None:
        data = encode_frame(messages)
        found = self._posts.get(to)
        if found is not None and (name_of(sender) in self.cut_off) == (to in self.cut_off):
            _node, host = found
            received = MessagesReceived(sender, decode_frame(data, peer=sender))
            asyncio.get_running_loop().call_soon(host.post, received)


async def _serve() -> None:
    loop = asyncio.get_running_loop()
    async with SmallCluster(token_key=sys.argv[1].encode() if sys.argv[1:] else None) as cluster:
        _print(json.dumps(cluster.urls))
        while command := await loop.run_in_executor(None, sys.stdin.readline):
            match command.split():
                case ["kill", index]:
                    await cluster.kill(int(index))
                case ["drain", index]:
                    cluster.drivers[int(index)].drain("an operator drains this gateway")
                case ["cut"]:
                    cluster.cut_off = {"a/g0", "a/w0"}
                case ["heal"]:
                    cluster.cut_off = set()
                case ["subscriptions", index]:
                    _print(str(cluster.machines[int(index)].inspect().subscriptions))
                    continue
                case _:
                    raise ValueError(command)
            _print("done")


def _print(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_serve())
