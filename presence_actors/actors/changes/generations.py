"""Names what an actor runs, so that a supervisor can tell which actors have to restart."""

import hmac
from typing import Final

import msgspec

from presence_actors.actors.settings import Order, Settings

__all__ = ["generation_of"]

_DIGITS: Final = 12


def generation_of(settings: Settings) -> str:
    """Return a keyed hash of the release, the secrets and all settings except the sizes.

    Earlier options give the earlier generation, so a rollback restarts only the changed actors.
    """
    relevant = msgspec.structs.replace(
        settings,
        config=msgspec.structs.replace(settings.config, nodes=1, workers=1, gateways=1, replicas=1),
        allowed_origins=tuple(sorted({*settings.allowed_origins})),
        key_files={},
        file_keys=(),
        has_own_environment=False,
        order=Order(restarts=settings.order.restarts),
        generation="",
    )
    encoded = msgspec.msgpack.encode(relevant)
    return hmac.digest(settings.zone_secret.value, encoded, "sha256").hex()[:_DIGITS]
