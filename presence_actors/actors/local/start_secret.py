"""Gives a start its cluster secret, if the operator has given none."""

import secrets
from typing import Final

from msgspec.structs import replace

from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.actors.settings import Secret, Settings
from presence_actors.edge.auth.console_tokens import vouchers_for
from presence_actors.links.cluster_secret import ClusterSecret

_SECRET_BYTES: Final = 32


def with_secret(settings: Settings, folder: StateFolder, *, joined: bytes = b"") -> Settings:
    """Return settings with a secret: the given one, that of a `joined` zone, or a new one.

    Only an operator who gives another secret means to end the earlier links to the console.
    """
    if settings.link_secret.value:
        return settings
    secret = joined or secrets.token_bytes(_SECRET_BYTES)
    vouchers = vouchers_for(folder.read_console_links(), ClusterSecret.decode(secret).keys)
    return replace(settings, link_secret=Secret(secret), console_vouchers=vouchers)
