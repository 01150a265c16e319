"""Simulates stock Phoenix clients: their dialogs and the presence state that they build."""

import json
from collections.abc import Iterable
from itertools import count
from typing import Any, Final

from presence_actors.core.effects import CloseClient, Deliver, GatewayEffect
from presence_actors.core.events import ClientDisconnected, ClientSent, GuestConnected
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, UserId
from presence_actors.core.instants import Instant
from presence_actors.core.vocabulary import Identity
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from presence_actors.wire.stock.channels import Turn
from presence_actors.wire.stock.frames import Version
from presence_actors.wire.stock.phoenix import PhoenixDialog
from presence_actors.wire.stock.presence import Rooms
from tests import supabase_wire
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import ROOM, G

__all__ = ["Guest", "GuestWorld", "SupabaseTab"]

_NAMESPACE: Final = Namespace("default")
#: The reconnect delay of a stock client on its first attempts.
_RECONNECT_MS: Final = 50

Metas = list[dict[str, Any]]


class GuestWorld(World):
    """A world that also accepts guests."""

    def __init__(self, *, workers: int = 2, gateways: int = 2, seed: int = 1) -> None:
        super().__init__(
            SimConfig(workers=workers, gateways=gateways, shards=4, replicas=workers, knobs=KNOBS),
            seed=seed,
        )
        self.guests: dict[ConnectionId, Guest] = {}
        self.rooms: dict[NodeName, Rooms] = {}
        self._guest_connections = count(1_000_000)
        self.run(600)

    def enter(self, guest: Guest, gateway: NodeName) -> tuple[Process, ConnectionId]:
        """Open a connection from a guest to a gateway."""
        connection = ConnectionId(next(self._guest_connections))
        self.guests[connection] = guest
        return self.processes[gateway], connection

    def kill(self, name: NodeName, *, restart_after_ms: int | None) -> None:
        """Kill a process and disconnect its guests."""
        super().kill(name, restart_after_ms=restart_after_ms)
        self.rooms.pop(name, None)
        for guest in [guest for guest in self.guests.values() if guest.gateway == name]:
            guest.lost(come_back=True)

    def _carry_out(self, process: Process, effect: GatewayEffect) -> None:
        match effect:
            case Deliver(connections=connections, message=message):
                for connection in connections:
                    guest = self.guests.get(connection)
                    if guest is not None:
                        guest.converse(guest.dialog.on_message(message))
            case CloseClient(connection=connection) if connection in self.guests:
                self.guests[connection].closed.append(effect.code)
                self.guests[connection].lost(come_back=True)
                return
            case _:
                pass
        super()._carry_out(process, effect)


class Guest:
    """One tab with a stock Phoenix client. Reconnects automatically and records its events.

    Args:
        world: The simulated world.
        name: The user's name.
        gateways: The gateways to try, in order.
        meta: The meta to publish.
        rooms: The rooms to join.
        params: The socket's parameters.
    """

    def __init__(
        self,
        world: GuestWorld,
        name: str,
        gateways: list[int],
        *,
        meta: dict[str, object] | None = None,
        rooms: Iterable[str] = (ROOM,),
        **params: str,
    ) -> None:
        self._world = world
        self.name = name
        self.gateways = [G[index] for index in gateways]
        self.meta = meta if meta is not None else {"from": name}
        self.channels = list(rooms)
        self._params = params
        self.back_ms = _RECONNECT_MS
        self.gateway: NodeName | None = None
        #: The id of the connection at the gateway.
        self.connection = ConnectionId(0)
        self.closed: list[int] = []
        #: Permanently closed channels, which a stock client never rejoins automatically.
        self.closed_channels: list[str] = []
        #: The calls of the client's handlers: (room, "join" or "leave" or "sync", key, meta).
        self.heard: list[tuple[str, str, str, Any]] = []
        self.state: dict[str, dict[str, Metas]] = {}
        self._refs = count(1)
        self.frozen = False
        #: The frames that arrived while the tab was frozen, in order.
        self.asleep: list[bytes] = []
        self.connect()

    def connect(self) -> None:
        """Connect to the first live gateway and join the rooms."""
        gateway = next(name for name in self.gateways if self._world.processes[name].alive)
        self.gateway = gateway
        self._process, self.connection = self._world.enter(self, gateway)
        self._join(self._world.rooms.setdefault(gateway, Rooms()))

    def _join(self, rooms: Rooms) -> None:
        self.dialog = PhoenixDialog(
            version=Version.V2,
            namespace=_NAMESPACE,
            params=self._params,
            rooms=rooms,
        )
        for room in self.channels:
            self.say(room, "phx_join", {"meta": self.meta})

    def say(self, room: str, event: str, payload: object) -> None:
        """Send one frame."""
        ref = str(next(self._refs))
        join_ref = ref if event == "phx_join" else None
        self.converse(self.dialog.receive(json.dumps([join_ref, ref, room, event, payload])))

    def converse(self, turn: Turn) -> None:
        """Carry out a turn of the dialog, as the driver does."""
        self.asleep.extend(turn.frames)
        if not self.frozen:
            self.thaw()
        world, identity = self._world, Identity(_NAMESPACE, UserId(self.name))
        if turn.introduction is not None:
            intro = turn.introduction
            event = GuestConnected(
                self.connection, identity, intro.family, intro.device, intro.topic, intro.meta
            )
            world._post(self._process, event)
        for message in turn.messages:
            sent = ClientSent(self.connection, message)
            # Post after the current effects are done, as a driver does from within `carry_out`.
            world.at(world.instant, lambda sent=sent: world._post(self._process, sent))  # type: ignore[misc]

    def freeze(self) -> None:
        """Stop reading. Incoming frames are queued."""
        self.frozen = True

    def thaw(self) -> None:
        """Read all queued frames and resume reading."""
        self.frozen = False
        waiting, self.asleep = self.asleep, []
        for frame in waiting:
            _, _, room, event, payload = json.loads(frame)
            self._take(room, event, payload)

    def lost(self, *, come_back: bool, goodbye: bool = False) -> None:
        """Close the connection, and schedule a reconnect if `come_back` is set."""
        if self.gateway is None:
            return
        self.gateway = None
        # Unread frames are lost with the socket.
        self.frozen, self.asleep = False, []
        self.dialog.closed()
        del self._world.guests[self.connection]
        self._world._post(self._process, ClientDisconnected(self.connection, goodbye))
        if come_back:
            self._world.at(Instant(self._world.instant + self.back_ms), self.connect)

    def _take(self, room: str, event: str, payload: Any) -> None:
        if event == "presence_state":
            self._sync_state(room, {key: found["metas"] for key, found in payload.items()})
        elif event == "presence_diff":
            sides = [
                {key: found["metas"] for key, found in payload[side].items()}
                for side in ("joins", "leaves")
            ]
            self._sync_diff(room, *sides)
        elif event == "phx_close":
            self.channels.remove(room)
            self.closed_channels.append(room)
        elif event == "phx_reply":
            assert payload["status"] == "ok", payload

    def _sync_state(self, room: str, new: dict[str, Metas]) -> None:
        state = self.state.setdefault(room, {})
        self._sync_diff(room, _difference(new, state), _difference(state, new))

    def _sync_diff(self, room: str, joins: dict[str, Metas], leaves: dict[str, Metas]) -> None:
        state = self.state.setdefault(room, {})
        for key, metas in joins.items():
            state.setdefault(key, []).extend(metas)
            self.heard.extend((room, "join", key, meta) for meta in metas)
        for key, metas in leaves.items():
            gone = {meta["phx_ref"] for meta in metas}
            state[key] = [meta for meta in state.get(key, []) if meta["phx_ref"] not in gone]
            self.heard.extend((room, "leave", key, meta) for meta in metas)
            if not state[key]:
                del state[key]
        self.heard.append((room, "sync", "", None))

    def there(self, room: str = ROOM) -> dict[str, int]:
        """Return the number of metas of each key."""
        return {key: len(metas) for key, metas in sorted(self.state.get(room, {}).items())}

    def news(self, since: int = 0) -> list[tuple[str, str, Any]]:
        """Return the joins and leaves from index `since` on, as (kind, key, the meta's "from")."""
        return [
            (kind, key, meta.get("from"))
            for _, kind, key, meta in self.heard[since:]
            if kind != "sync"
        ]


class SupabaseTab(Guest):
    """A Supabase client without `presence.key`. It tracks after each join, if it has a meta."""

    def _join(self, rooms: Rooms) -> None:
        self.dialog = supabase_wire.line(rooms=rooms).dialog
        for room in self.channels:
            self.say(f"realtime:{room}", "phx_join", supabase_wire.join_params())

    def _take(self, room: str, event: str, payload: Any) -> None:
        super()._take(room.removeprefix("realtime:"), event, payload)
        if event == "phx_reply" and payload["response"] and self.meta:
            track = {"event": "track", "payload": self.meta}
            self._world.after(20, lambda: self.say(room, "presence", track))


def _difference(these: dict[str, Metas], those: dict[str, Metas]) -> dict[str, Metas]:
    """Return the metas that are in `these` and not in `those`, compared by ref."""
    found: dict[str, Metas] = {}
    for key, metas in these.items():
        refs = {meta["phx_ref"] for meta in those.get(key, [])}
        missing = [meta for meta in metas if meta["phx_ref"] not in refs]
        if missing:
            found[key] = missing
    return found
