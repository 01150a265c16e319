"""Runs a caller's commands in the gateway machine, and raises the machine's refusals."""

from __future__ import annotations

import contextlib
from typing import Final

from presence_actors.core.commands import CheckAccess, Command
from presence_actors.core.effects import CommandResult
from presence_actors.core.grants import Permit
from presence_actors.core.vocabulary import Err, ErrorCode, Identity
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.errors import GatewayBusy, PresenceError, Unavailable

__all__ = ["RequestRefused", "check_access", "raise_refusal", "run_command"]

_RETRY_MS: Final = 1_000


class RequestRefused(PresenceError):
    """The machine refused a request, which had no effect."""

    definite = True

    def __init__(self, err: Err) -> None:
        super().__init__()
        self.err = err

    def __str__(self) -> str:
        return f"{self.err.code}: {self.err.message}"


def raise_refusal(refusal: Err | None) -> None:
    """Raise the machine's refusal, if there is one.

    Raises:
        GatewayBusy: The same request may succeed later.
        RequestRefused: Any other refusal.
    """
    if refusal is None:
        return
    if refusal.code is ErrorCode.UNAVAILABLE:
        retry_after_ms = refusal.retry_after_ms or _RETRY_MS
        raise GatewayBusy(what=refusal.message, where="", retry_after_ms=retry_after_ms)
    raise RequestRefused(refusal)


async def run_command(
    driver: GatewayDriver, identity: Identity, command: Command, permits: tuple[Permit, ...] = ()
) -> CommandResult:
    """Run a command for a caller, and return once a replica has it.

    Raises:
        RequestRefused: The machine refused the command or the caller.
        Unavailable: The gateway is busy, or the outcome is unknown.
    """
    result = await driver.command(identity.namespace, command, identity=identity, permits=permits)
    raise_refusal(result.refusal)
    return result


async def check_access(
    driver: GatewayDriver, identity: Identity, check: CheckAccess, permits: tuple[Permit, ...] = ()
) -> None:
    """Refuse a caller if the machine does. A machine that cannot answer refuses no caller.

    So this alone must not protect presence data. An open gateway has nothing to check.

    Raises:
        RequestRefused: The token is revoked, or lacks a permission.
    """
    if driver.verifier.is_open:
        return
    with contextlib.suppress(Unavailable):
        await run_command(driver, identity, check, permits)
