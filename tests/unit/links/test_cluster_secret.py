"""The format of the cluster secret, and the handshake during its change."""

import pytest

from presence_actors.actors.local.state_folder import parse_secret
from presence_actors.core.ids import NodeId
from presence_actors.errors import ConfigError, RemoteProtocolError
from presence_actors.links.cluster_secret import ClusterSecret, fingerprint_of
from presence_actors.links.handshake import LinkIdentity, Side

FIRST, SECOND, THIRD = b"1" * 32, b"2" * 32, b"3" * 32
BEFORE = ClusterSecret(FIRST, (FIRST,))
DURING = ClusterSecret(FIRST, (SECOND, FIRST))
AFTER = ClusterSecret(FIRST, (SECOND,))
NEXT = ClusterSecret(FIRST, (THIRD, SECOND))
NONCE = b"n" * 32


def identity_of(node: str, secret: ClusterSecret) -> LinkIdentity:
    """Return the identity of a worker."""
    return LinkIdentity(cluster="demo", node=NodeId(node), role="worker", secret=secret.encode())


def proved(prover: ClusterSecret, reader: ClusterSecret) -> tuple[str, ...]:
    """Return the fingerprints of the keys that the reader finds in the prover's proof."""
    one, other = identity_of("a/w0/01", prover), identity_of("b/w0/01", reader)
    hellos = {"dialer": one.hello(NONCE), "listener": other.hello(NONCE)}
    return other.check_proof(one.proof(Side.DIALER, **hellos), Side.DIALER, **hellos)


@pytest.mark.parametrize("value", [FIRST, b"a phrase\nof two lines", bytes(range(32))])
def test_a_single_value_hashes_and_authenticates_unchanged(value: bytes) -> None:
    """Zones that have never changed their secret use the value in that way."""
    secret = ClusterSecret.decode(value)
    assert (secret.hashing, secret.keys, secret.encode()) == (value, (value,), value)


@pytest.mark.parametrize("secret", [BEFORE, DURING, AFTER])
def test_a_secret_survives_the_state_folder_and_is_never_printed(secret: ClusterSecret) -> None:
    assert ClusterSecret.decode(parse_secret(secret.encode().hex().encode(), "file")) == secret
    assert "111" not in repr(secret)


def test_a_file_is_read_as_editors_save_it() -> None:
    saved = b"\xef\xbb\xbf" + DURING.encode().upper().replace(b"\n", b" \r\n\r\n") + b"\r\n"
    assert parse_secret(saved, "file") == DURING.encode()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (DURING.encode()[:-1], "has a damaged line 3"),
        (DURING.encode().replace(b"hash", b"hush"), "has a damaged line 1"),
        (AFTER.encode() + b"\nlink=abcd", "has a damaged line 3"),
        (DURING.encode().partition(b"\n")[0], "one or two link= lines"),
        (DURING.encode().partition(b"\n")[2], "one hash= line"),
        (ClusterSecret(FIRST, (THIRD, SECOND, FIRST)).encode(), "one or two link= lines"),
    ],
)
def test_a_damaged_file_is_refused_and_not_taken_for_a_phrase(text: bytes, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause) as refused:
        parse_secret(text, "file")
    assert FIRST.hex()[:16] not in str(refused.value)


@pytest.mark.parametrize(
    ("one", "other", "shared"),
    [
        (BEFORE, DURING, BEFORE),
        (DURING, DURING, DURING),
        (DURING, AFTER, AFTER),
        (AFTER, NEXT, AFTER),
    ],
)
def test_neighbouring_steps_of_a_change_link_and_know_their_common_keys(
    one: ClusterSecret, other: ClusterSecret, shared: ClusterSecret
) -> None:
    assert proved(one, other) == proved(other, one) == tuple(map(fingerprint_of, shared.keys))


@pytest.mark.parametrize(
    "other",
    [BEFORE, ClusterSecret(SECOND, (SECOND,)), ClusterSecret(THIRD, (SECOND,))],
    ids=["the dropped secret", "the link secret alone", "other hashes"],
)
def test_s_secrets_a_dropped_secret_and_other_hashes_open_no_link(other: ClusterSecret) -> None:
    for pair in ((AFTER, other), (other, AFTER)):
        with pytest.raises(RemoteProtocolError, match="does not know the cluster's secret"):
            proved(*pair)
