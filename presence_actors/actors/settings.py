"""The settings that every actor receives on creation and keeps across restarts."""

import hmac
import secrets
from typing import Final

import msgspec

from presence_actors.actors.portable import Portable
from presence_actors.actors.release import Release
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Custody

#: The service name in the handshake of peer links. It is the same in every zone.
SERVICE: Final = "presence"
OVER_MS: Final = 10_000
_GENERATION_DIGITS: Final = 12


class Secret(msgspec.Struct, frozen=True):
    """Bytes that must not show up in a log or a trace."""

    value: bytes

    def __repr__(self) -> str:
        return "Secret(...)"


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """The command that has asked for a cluster's settings."""

    #: 0 for the start, and one more for each change.
    number: int = 0
    #: How often a restart was ordered although nothing else had changed.
    restarts: int = 0
    is_restart: bool = False
    #: The time over which a gateway sends its clients away before it stops.
    over_ms: int = OVER_MS
    #: The Ray nodes on which the release is known to start. The supervisor runs on one of them.
    machines: tuple[str, ...] = ()
    #: Whether it only replaces the supervisor of a cluster that is as wanted.
    is_handover: bool = False


class Remembered(msgspec.Struct, frozen=True):
    """What a start has learnt of earlier runs, from places that outlast the machines."""

    #: The rolls of the state folder, of Ray's head and of the backups (`core.replica.roll`).
    roll: tuple[Custody, ...] = ()
    #: False if one of them knows of a run with records, or has not answered.
    may_be_new: bool = True
    #: As in `BackupState`.
    is_sealed: bool = False


class Settings(Portable, frozen=True, kw_only=True):
    """The cluster's configuration and secrets.

    Ray passes them to the actors as constructor arguments, and passes them again on a restart. This
    exposes nothing new: access to this Ray already allows running code as the actors' user.
    """

    config: ClusterConfig
    #: The shared secret that authenticates peer links.
    link_secret: Secret
    #: With `config.link_tls`: authenticates links within the zone, since other zones lack it.
    zone_secret: Secret = msgspec.field(default_factory=lambda: Secret(secrets.token_bytes(32)))
    #: The key of client tokens.
    token_key: Secret | None = None
    #: A second such key, which is accepted during a change.
    old_token_key: Secret | None = None
    #: The secret of an identity provider (`config.idp`) that signs with HS256.
    idp_key: Secret | None = None
    #: Web origins that may connect, in addition to the gateway's own.
    allowed_origins: tuple[str, ...] = ()
    #: When the previous cluster stopped, if it had clients that may reconnect; otherwise None.
    ended: WallMs | None = None
    #: Whether absent users are unknown while the clients of that cluster may return.
    awaits_clients: bool = True
    remembered: Remembered = Remembered()
    #: For the links to the console that were made with the secret of an earlier start.
    console_vouchers: tuple[str, ...] = ()
    #: Every webhook request (`config.webhook`) is signed with each of these keys.
    webhook_keys: tuple[Secret, ...] = ()
    #: The absolute path of the data folder; None if records are kept in memory only.
    data_folder: str | None = None
    #: The absolute path of the folder for the log, unless `config.logs` names one.
    default_log_folder: str | None = None
    #: The bearer token that a request for metrics must send.
    metrics_token: Secret | None = None
    #: {option: path} of the files that the secrets were read from.
    key_files: dict[str, str] = msgspec.field(default_factory=dict)
    #: The options, settings and limits that come from a configuration file.
    file_keys: tuple[str, ...] = ()
    release: Release = Release()
    #: Whether processes start in the release's environment rather than in Ray's.
    has_own_environment: bool = False
    #: Ray's runtime environment for the processes, as JSON. Empty on a Ray of our own.
    environment: str = ""
    order: Order = Order()
    #: The settings of the release before, to which a rolling restart returns if a node fails.
    fallback: Settings | None = None
    #: Actors of another generation are restarted (`generation_of`).
    generation: str = ""

    @property
    def token_keys(self) -> list[bytes | None]:
        """The secrets that verify tokens, in the order of `TokenVerifier.of`."""
        keys = (self.token_key, self.old_token_key, self.idp_key)
        return [None if key is None else key.value for key in keys]

    @property
    def has_own_key(self) -> bool:
        """Whether gateways accept tokens that the operator's backend signs."""
        return bool(self.token_key or self.config.jwt_public_keys)

    @property
    def has_key(self) -> bool:
        """Whether gateways verify tokens, be they only those of an identity provider."""
        return self.has_own_key or self.config.idp is not None


def namespace_of(zone: str) -> str:
    """Return the Ray namespace of a zone's actors."""
    return f"presence-{zone}"


def generation_of(settings: Settings) -> str:
    """Return a keyed hash of the release, the secrets and all settings except the sizes.

    Earlier options give the earlier generation, so a rollback restarts only the changed actors.
    """
    relevant = msgspec.structs.replace(
        settings,
        config=msgspec.structs.replace(settings.config, nodes=1, replicas=1),
        allowed_origins=tuple(sorted({*settings.allowed_origins})),
        remembered=Remembered(),
        fallback=None,
        key_files={},
        file_keys=(),
        has_own_environment=False,
        order=Order(restarts=settings.order.restarts),
        generation="",
    )
    encoded = msgspec.msgpack.encode(relevant)
    return hmac.digest(settings.zone_secret.value, encoded, "sha256").hex()[:_GENERATION_DIGITS]
