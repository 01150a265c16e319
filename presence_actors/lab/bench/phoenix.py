"""Runs Phoenix.Presence as a system under test: two nodes of `raw/phoenix_presence.exs`."""

from __future__ import annotations

import contextlib
import secrets
import shutil
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from presence_actors.lab.bench.errors import Skipped
from presence_actors.lab.bench.programs import SOURCES, child_process, wait_for_line
from presence_actors.lab.bench.system import Heartbeat, Running, Setup, System

__all__ = ["DEFAULT", "TUNED"]

_REMEDY: Final = "set ERL_LIBS to _build/prod/lib of a compiled Phoenix project that uses Bandit"
_VM_FLAGS: Final = (
    # Without work, a scheduler spins for a while by default, which would count as CPU per change.
    "+sbwt none +sbwtdcpu none +sbwtdio none "
    # The script sets the cookie and finds its peer, so a node leaves no file or daemon behind.
    "-nocookie -epmd_module Elixir.Bench.Ports -env ERL_CRASH_DUMP_SECONDS 0"
)
_TUNED_PERIOD_MS: Final = 100


class _Node(msgspec.Struct, frozen=True):
    """The report that a node prints when it is ready."""

    port: int
    peer_port: int
    versions: dict[str, str]


@contextlib.contextmanager
def _running(setup: Setup, *, options: tuple[str, ...] = ()) -> Iterator[Running]:
    elixir = shutil.which("elixir")
    if elixir is None:
        raise Skipped(f"elixir is not installed; install it, and {_REMEDY}")
    # In a file of the private folder, because any local user can read a command line.
    cookie = setup.build_dir / "cookie"
    cookie.write_text(secrets.token_hex())
    script = SOURCES / "phoenix_presence.exs"
    command = [elixir, "--erl", _VM_FLAGS, str(script), "--cookie-file", str(cookie), *options]
    with (
        _running_node(command) as (first, first_id),
        _running_node([*command, "--peer-port", str(first.peer_port)]) as (second, second_id),
    ):
        yield Running(
            ports=[first.port, second.port],
            process_ids=[first_id, second_id],
            versions=first.versions,
        )


@contextlib.contextmanager
def _running_node(command: list[str]) -> Iterator[tuple[_Node, int]]:
    with child_process(command) as process:
        line = wait_for_line(process, "elixir", containing=b"node: ")
        state, _, detail = line.decode().removeprefix("node: ").strip().partition(" ")
        if state == "missing":
            raise Skipped(f"Elixir does not find the package {detail}; {_REMEDY}")
        yield msgspec.json.decode(detail, type=_Node), process.pid


DEFAULT: Final = System(
    name="phoenix",
    title="Phoenix",
    setup=(
        "Two clustered nodes with Phoenix.Presence on Bandit. By default a node sends its changes "
        "to the other every 1.5 s, so the p99 is near 1.5 s even at a low rate."
    ),
    lacks="No grace period, resumed session, user status, permissions or storage.",
    dialect="phoenix",
    heartbeat=Heartbeat(
        description="a heartbeat message from the client, and its reply",
        interval_s=30.0,
        from_server=False,
    ),
    run=_running,
)

TUNED: Final = msgspec.structs.replace(
    DEFAULT,
    name="phoenix-tuned",
    title="Phoenix, tuned",
    setup=(
        "Two clustered nodes with Phoenix.Presence on Bandit, and a broadcast_period of "
        f"{_TUNED_PERIOD_MS} ms instead of 1.5 s."
    ),
    run=partial(_running, options=("--broadcast-period", str(_TUNED_PERIOD_MS))),
)
