"""Carries out the rounds of levelling: counts the clients, and gives the gateways their orders."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from presence_actors.actors.control.levelling import Leveller
from presence_actors.actors.control.ways import WayFinder
from presence_actors.actors.directory import Directory, seat_of
from presence_actors.config import ClusterConfig, SocketLibrary
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant

_log = logging.getLogger(__name__)


class LevellingRounds:
    """The I/O of a `Leveller`. `ask` calls a method of a seat, and returns None if that fails."""

    def __init__(self, config: ClusterConfig, ask: Callable[..., Awaitable[Any]]) -> None:
        self._ask, self._has_homes = ask, config.homes
        #: Whether any gateway of a machine can pass a connection to the others.
        self._hands_over = bool(config.pool_port) and config.sockets is SocketLibrary.PICOWS
        self._leveller, self._ways = Leveller(), WayFinder()

    async def run(self, directory: Directory, now: Instant, *, moves_homeless: bool) -> None:
        """Run one round."""
        urls = {one.name: one.url for one in directory.gateways}
        if len(urls) <= 1:
            return
        answers = await self._ask_all([*urls] if self._has_homes else [], "home_sizes")
        sizes = {name: answer for name, answer in answers.items() if answer is not None}
        has_homes = any(sizes.values())
        if not (has_homes or moves_homeless):
            return
        states = await self._ask_all([*urls], "seat_state")
        # A proxy leads the routes of a gateway that takes no clients to the others.
        entries = {
            name: (self._hands_over and directory.machine_of(name)) or name
            for name, state in states.items()
            if state is not None and not state.is_draining
        }
        ways = (
            self._ways.ways({name: urls[name] for name in entries}, entries, now)
            if has_homes
            else {}
        )
        for order in self._leveller.plan(
            states, urls, now, ways=ways, sizes=sizes, moves_homeless=moves_homeless
        ):
            moves = order.homes.moves if order.homes else []
            if count := order.clients + sum(move.clients for move in moves):
                _log.info("ClientsLevelled seat=%s count=%s", order.gateway, count)
            await self._ask(seat_of(order.gateway), "shed", *order[1:])

    async def _ask_all(self, names: list[NodeName], method: str) -> dict[NodeName, Any]:
        answers = await asyncio.gather(*(self._ask(seat_of(name), method) for name in names))
        return dict(zip(names, answers, strict=True))
