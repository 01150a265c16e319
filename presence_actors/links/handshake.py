"""Authenticates the peer of a link, with hello, proof and refusal frames.

Each side sends a *hello* immediately and answers the peer's hello with a *proof*: an HMAC-SHA256,
keyed with the cluster's secret, over both hellos and the prover's side. Fresh nonces prevent
replay, and the side prevents reflection. The proof covers names, incarnations, roles, versions
and shard counts, so none can be altered in transit. It authenticates only the start of a
connection, not each frame: that needs TLS (`links.tls`), which a link beyond loopback must have
unless the network is trusted.

During a change of the secret a process has two keys, and its proof is one HMAC for each. A link
opens if the two sides have a key in common.

All zones have the cluster's secret, so it proves no zone. In a zone with TLS, a peer proves another
zone by its certificate, and this zone by a secret that only this zone's processes have.

A hello names the lowest and the highest version of peer frames that its sender speaks, and the link
uses the highest that both sides do. The versions are read first and unknown fields are ignored,
because every release must be able to read the hello of every other.
"""

import hashlib
import hmac
from collections.abc import Iterable
from enum import Enum
from typing import Annotated, Final, Literal, NamedTuple, cast

import msgspec

from presence_actors.core.ids import NodeId, NodeName, ZoneId, name_of, zone_of
from presence_actors.errors import ConfigError, RemoteProtocolError, VersionRefused
from presence_actors.links.cluster_secret import (
    KEYS_MAX,
    SECRET_SIZE_MIN,
    ClusterSecret,
    fingerprint_of,
)
from presence_actors.wire.peer import VERSION, VERSIONS

#: The highest version that this release speaks. It equals the version of the peer frames. Otherwise
#: a link could open between nodes that cannot read each other's frames.
PROTOCOL: Final = VERSION
NONCE_SIZE: Final = 32
_PROOF_SIZE: Final = hashlib.sha256().digest_size
SHARDS_MAX: Final = 4096

#: The code of the refusal that asks a dialer to come back with TLS.
PLAIN: Final = "plain"
PLAIN_REMEDY: Final = (
    "upgrade it, or pass --trusted-network; see CHANGELOG.md#protect-ray-and-the-links"
)

Role = Literal["worker", "gateway"]
ROLES: Final = ("worker", "gateway")

_NODE_PATTERN: Final = r"^[^/\s]{1,64}/[^/\s]{1,64}/[^/\s]{1,64}$"
#: A peer's refusal reason is truncated to this length.
_REFUSAL_CHARACTERS_MAX: Final = 300


class Side(Enum):
    """One end of a connection."""

    DIALER = b"dialer"
    LISTENER = b"listener"

    @property
    def other(self) -> Side:
        """The opposite end."""
        return Side.LISTENER if self is Side.DIALER else Side.DIALER


class Channel(NamedTuple):
    """What the connection under a link guarantees. By default it is plain, and may be."""

    #: With TLS and a CA: the zones in the peer's certificate.
    certified: frozenset[ZoneId] | None = None
    #: With TLS and no CA: what the proofs must cover (`TlsSession.binding`).
    binding: bytes = b""
    #: Whether it is plain although it crosses a network that is not trusted.
    is_exposed: bool = False


class Hello(msgspec.Struct, frozen=True, kw_only=True):
    """The first frame from each side, with the sender's claimed identity."""

    #: The highest and the lowest version that the sender speaks.
    protocol: int
    protocol_min: int = VERSIONS[0]
    cluster: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
    node: Annotated[str, msgspec.Meta(pattern=_NODE_PATTERN)]
    role: Role
    nonce: Annotated[bytes, msgspec.Meta(min_length=NONCE_SIZE, max_length=NONCE_SIZE)]
    #: The number of shards; 0 if unspecified.
    shards: Annotated[int, msgspec.Meta(ge=0, le=SHARDS_MAX)] = 0
    #: The number of HMACs that the sender can read in a proof. 0.5.0 sends no more.
    proofs_max: Annotated[int, msgspec.Meta(ge=1)] = 1
    #: The gateway in a worker's process, if the link can carry its frames too.
    partner: Annotated[str, msgspec.Meta(pattern=_NODE_PATTERN)] | None = None
    #: Whether the sender uses TLS when a peer asks for it, which release 0.5.0 does not.
    can_encrypt: bool = False
    #: `Knobs.horizon_ms`; 0 if unspecified.
    horizon_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    #: Equal in all processes of a zone from its start to its stop; empty if unspecified.
    launch: Annotated[str, msgspec.Meta(max_length=64)] = ""


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """The last frame before a deliberate close, with a code and a human-readable reason."""

    code: Annotated[str, msgspec.Meta(pattern="^[a-z_]{1,32}$")]
    reason: str
    protocol: int = PROTOCOL


class _Version(msgspec.Struct, frozen=True):
    """The part of a hello that every release has. Without a lowest version, there is only one."""

    protocol: int
    protocol_min: int | None = None


class LinkIdentity:
    """This node's identity and its secrets, which are never printed.

    `secret` is an encoded `ClusterSecret`, and `versions` are those of the peer frames.
    With a `zone_secret`, links with other zones need TLS. With `tls_inside`, all links do.

    Raises:
        ConfigError: A value is not valid in a hello, or the secret is too short.
    """

    __slots__ = (
        "cluster",
        "horizon_ms",
        "keys",
        "launch",
        "node",
        "partner",
        "role",
        "shards",
        "tls_inside",
        "versions",
        "zone_secret",
    )

    def __init__(  # noqa: PLR0913  # once per process, from configuration
        self,
        *,
        cluster: str,
        node: NodeId,
        role: str,
        secret: bytes,
        shards: int = 0,
        horizon_ms: int = 0,
        launch: str = "",
        zone_secret: bytes | None = None,
        tls_inside: bool = False,
        versions: range = VERSIONS,
    ) -> None:
        for one in (secret, zone_secret):
            if one is not None and len(one) < SECRET_SIZE_MIN:
                raise ConfigError(
                    "secret", f"<{len(one)} bytes>", f"must have at least {SECRET_SIZE_MIN} bytes"
                )
        if role not in ROLES:
            raise ConfigError("role", role, f"must be one of {', '.join(ROLES)}")
        self.cluster = cluster
        self.node = node
        #: As in `Hello`.
        self.partner: NodeId | None = None
        self.role = cast("Role", role)
        self.keys = ClusterSecret.decode(secret).keys
        self.versions = versions
        self.shards = shards
        self.horizon_ms = horizon_ms
        self.launch = launch
        self.zone_secret = zone_secret
        self.tls_inside = tls_inside
        try:
            msgspec.convert(msgspec.to_builtins(self.hello(bytes(NONCE_SIZE))), Hello)
        except msgspec.ValidationError as error:
            raise ConfigError(
                "node, cluster, shards",
                f"{node}, {cluster}, {shards}",
                f"must be zone/name/incarnation: {error}",
            ) from error

    def __repr__(self) -> str:
        return f"LinkIdentity({self.node}, {self.role}, cluster={self.cluster!r})"

    def hello(self, nonce: bytes) -> Hello:
        """Return the hello for one connection. `nonce` must be random and never reused."""
        return Hello(
            protocol=self.versions[-1],
            protocol_min=self.versions[0],
            cluster=self.cluster,
            node=self.node,
            role=self.role,
            nonce=nonce,
            shards=self.shards,
            proofs_max=KEYS_MAX,
            partner=self.partner,
            can_encrypt=True,
            horizon_ms=self.horizon_ms,
            launch=self.launch,
        )

    def proof(self, prover: Side, *, dialer: Hello, listener: Hello, binding: bytes = b"") -> bytes:
        """Return the proof for two hellos."""
        return b"".join(self._hmacs(prover, dialer, listener, binding).values())

    def check_proof(
        self, proof: bytes, prover: Side, *, dialer: Hello, listener: Hello, binding: bytes = b""
    ) -> tuple[str, ...]:
        """Return the fingerprints of the cluster's keys that the peer has proved.

        A peer that proves the zone's own secret shows none.

        Raises:
            RemoteProtocolError: The peer has none of this node's keys.
        """
        theirs = [proof[at : at + _PROOF_SIZE] for at in range(0, len(proof), _PROOF_SIZE)]
        proved = [
            key
            for key, expected in self._hmacs(prover, dialer, listener, binding).items()
            if any(hmac.compare_digest(one, expected) for one in theirs[:KEYS_MAX])
        ]
        if not proved:
            raise RemoteProtocolError(
                peer=(dialer if prover is Side.DIALER else listener).node,
                code="proof",
                reason="does not know the cluster's secret",
                remedy="give both sides the same secret",
            )
        return tuple(fingerprint_of(key) for key in proved if key in self.keys)

    def _hmacs(
        self, prover: Side, dialer: Hello, listener: Hello, binding: bytes
    ) -> dict[bytes, bytes]:
        """Return {key: its HMAC over both hellos}, newest key first."""
        parts = [b"presence link proof 1", prover.value]
        for hello in (dialer, listener):
            parts += [
                hello.cluster.encode(),
                hello.node.encode(),
                hello.role.encode(),
                hello.nonce,
                f"{hello.shards} {hello.protocol_min} {hello.protocol}".encode(),
            ]
        parts += [binding] if binding else []
        # Length prefixes make the encoding unambiguous.
        transcript = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
        is_inside = zone_of(dialer.node) == zone_of(listener.node)
        keys = (self.zone_secret,) if is_inside and self.zone_secret else self.keys
        return {key: hmac.digest(key, transcript, hashlib.sha256) for key in keys}

    def needs_tls(self, peer: str | None) -> bool:
        """Return whether a link with this node needs TLS with a CA. None is a seed."""
        is_inside = peer is not None and zone_of(peer) == zone_of(self.node)
        return self.zone_secret is not None and (self.tls_inside or not is_inside)

    def check_channel(self, hello: Hello, channel: Channel) -> None:
        """Check that the connection is fit for the node that the peer claims to be.

        Raises:
            RemoteProtocolError: TLS is missing, the certificate is for another zone, or the link
                would connect a gateway with another zone.
        """
        zone, certified = zone_of(hello.node), channel.certified
        if certified is None and self.needs_tls(hello.node):
            raise RemoteProtocolError(
                peer=hello.node,
                code="tls",
                reason=f"does not use TLS, which zone {zone_of(self.node)} requires",
                remedy="start all zones with --link-tls",
            )
        if channel.is_exposed:
            raise RemoteProtocolError(
                peer=hello.node,
                code=PLAIN,
                reason=f"does not use TLS, which {name_of(self.node)} requires beyond loopback",
                remedy=PLAIN_REMEDY,
            )
        if certified is not None and zone not in certified:
            raise RemoteProtocolError(
                peer=hello.node,
                code="certificate",
                reason=f"has a certificate that is not for zone {zone}",
                remedy=f"make one with: presence cert {zone}",
            )
        if zone != zone_of(self.node) and "gateway" in (hello.role, self.role):
            raise RemoteProtocolError(
                peer=hello.node,
                code="role",
                reason=f"cannot link with {name_of(self.node)}: a gateway links only in its zone",
                remedy="use the link address of a worker",
            )

    def check_hello(
        self, hello: Hello, *, expected: NodeName | None, is_seed: bool = False
    ) -> None:
        """Check the claims in a peer's hello. Its proof is verified later.

        Args:
            hello: The peer's hello.
            expected: The dialled name; None for an incoming connection or a seed.
            is_seed: Whether this node dialled a seed, which must be in another zone.

        Raises:
            RemoteProtocolError: The peer has another cluster name, shard count or horizon, has an
                unexpected name or this node's name, or is a seed in this node's zone.
        """
        if hello.cluster != self.cluster:
            raise RemoteProtocolError(
                peer=hello.node,
                code="cluster",
                reason=f"belongs to cluster {hello.cluster!r} and not to {self.cluster!r}",
                remedy="check the address and the cluster's name on both sides",
            )
        if hello.shards and self.shards and hello.shards != self.shards:
            raise RemoteProtocolError(
                peer=hello.node,
                code="shards",
                reason=f"has {hello.shards} shards and {name_of(self.node)} has {self.shards}",
                remedy="give all zones the same number: up --shards",
            )
        if hello.horizon_ms and self.horizon_ms and hello.horizon_ms != self.horizon_ms:
            # One zone would drop tombstones on which the other relies, and users would come back.
            raise RemoteProtocolError(
                peer=hello.node,
                code="horizon",
                reason=f"has horizon_ms = {hello.horizon_ms} and {name_of(self.node)} has "
                f"{self.horizon_ms}",
                remedy="give all zones the same; see CHANGELOG.md#check-your-zones",
            )
        if name_of(hello.node) == name_of(self.node):
            raise RemoteProtocolError(
                peer=hello.node,
                code="self",
                reason="has this node's own name",
                remedy="give every node a unique name, and do not let a node dial itself",
            )
        if is_seed and zone_of(hello.node) == zone_of(self.node):
            # A second zone of that name would replace the first one's links, worker by worker.
            raise RemoteProtocolError(
                peer=hello.node,
                code="zone",
                reason=f"is in zone {zone_of(self.node)}, the same as {name_of(self.node)}",
                remedy="give each zone a name of its own: up --zone",
            )
        if expected is not None and name_of(hello.node) != expected:
            raise RemoteProtocolError(
                peer=hello.node,
                code="name",
                reason=f"answers at the address of {expected}",
                remedy="look the address up again",
            )


def check_namesakes(hello: Hello, linked: Iterable[tuple[NodeId, str]]) -> None:
    """Refuse a second zone of a name, while one of these nodes with their launches is of the first.

    A zone that has stopped or is lost has no open link, so its next launch is accepted.

    Raises:
        RemoteProtocolError: Another launch of the peer's zone is linked.
    """
    zone = zone_of(hello.node)
    for node, launch in linked if hello.launch else ():
        if zone_of(node) == zone and launch not in ("", hello.launch):
            raise RemoteProtocolError(
                peer=hello.node,
                code="namesake",
                reason=f"is of a second zone {zone}, while {name_of(node)} of the first is linked",
                remedy="stop that one first, or choose another name with --zone; "
                "see CHANGELOG.md#check-your-zones",
            )


def read_hello(payload: bytes, versions: range = VERSIONS) -> Hello:
    """Decode a peer's hello.

    Raises:
        VersionRefused: The peer speaks none of `versions`.
        RemoteProtocolError: The hello is malformed.
    """
    theirs = _decoded(payload, _Version, "hello")
    lowest = theirs.protocol if theirs.protocol_min is None else theirs.protocol_min
    if min(theirs.protocol, versions[-1]) < max(lowest, versions[0]):
        nearest = theirs.protocol if theirs.protocol < versions[0] else lowest
        raise VersionRefused(peer="peer", theirs=nearest, ours=list(versions))
    return _decoded(payload, Hello, "hello")


def name_in_hello(payload: bytes) -> NodeName | None:
    """Return the node name that a hello claims, or None if the hello is unreadable."""
    try:
        return name_of(read_hello(payload).node)
    except RemoteProtocolError:
        return None


def read_refusal(payload: bytes) -> Refusal:
    """Decode a peer's refusal, with its reason truncated and made safe to print.

    Raises:
        RemoteProtocolError: The refusal is malformed.
    """
    refusal = _decoded(payload, Refusal, "refusal")
    reason = refusal.reason[:_REFUSAL_CHARACTERS_MAX]
    return Refusal(
        code=refusal.code,
        reason="".join(char if char.isprintable() else "?" for char in reason),
        protocol=refusal.protocol,
    )


def _decoded[T](payload: bytes, kind: type[T], what: str) -> T:
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    # msgspec also lets errors from the text codec (ValueError) and the recursion limit escape.
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise RemoteProtocolError(
            peer="peer",
            code="malformed",
            reason=f"sent a {what} that cannot be read: {error}",
            remedy="check that both sides run this software",
        ) from error
