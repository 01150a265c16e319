"""`LinkMachine` as transcripts: bytes and times in, effects out, no sockets."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import Instant
from presence_actors.errors import LocalProtocolError
from presence_actors.links.cluster_secret import fingerprint_of
from presence_actors.links.handshake import LinkIdentity, Role, Side
from presence_actors.links.link import (
    DATA,
    HELLO,
    KEEP_ALIVE,
    PROOF,
    FrameArrived,
    LinkClosed,
    LinkEffect,
    LinkLimits,
    LinkMachine,
    LinkOpened,
    LinkPeer,
    LinkState,
    WriteBytes,
    frame,
    frame_header,
)
from presence_actors.wire.peer import VERSION, VERSIONS

SECRET = b"a secret of the whole cluster"
LIMITS = LinkLimits(frame_bytes_max=100_000)
START = Instant(1_000)

DIALER_NODE = NodeId("a/g0/01")
LISTENER_NODE = NodeId("a/w0/01")


def dialer(
    *,
    secret: bytes = SECRET,
    cluster: str = "demo",
    node: NodeId = DIALER_NODE,
    expected: str | None = "a/w0",
    nonce: bytes = b"d" * 32,
    role: str = "gateway",
) -> LinkMachine:
    """Return the gateway's end of a link."""
    return LinkMachine(
        identity=LinkIdentity(cluster=cluster, node=node, role=role, secret=secret),
        side=Side.DIALER,
        expected=None if expected is None else NodeName(expected),
        nonce=nonce,
        limits=LIMITS,
    )


def listener(*, nonce: bytes = b"l" * 32) -> LinkMachine:
    """Return the worker's end of a link."""
    return LinkMachine(
        identity=LinkIdentity(cluster="demo", node=LISTENER_NODE, role="worker", secret=SECRET),
        side=Side.LISTENER,
        expected=None,
        nonce=nonce,
        limits=LIMITS,
    )


def opened(node: NodeId, role: Role) -> LinkOpened:
    """Return the effect of a link that opens with the newest version and the cluster's secret."""
    return LinkOpened(LinkPeer(node, role, VERSION, (fingerprint_of(SECRET),)))


def written(effects: list[LinkEffect]) -> bytes:
    """Return the bytes that these effects write."""
    return b"".join(effect.data for effect in effects if isinstance(effect, WriteBytes))


def non_writes(effects: list[LinkEffect]) -> list[LinkEffect]:
    """Return the effects that are not writes."""
    return [effect for effect in effects if not isinstance(effect, WriteBytes)]


def shake_hands(
    one: LinkMachine, other: LinkMachine, now: Instant = START
) -> tuple[list[LinkEffect], list[LinkEffect]]:
    """Exchange bytes until both ends are idle, and return each end's other effects."""
    ones, others = non_writes([]), non_writes([])
    to_other, to_one = written(one.start(now)), written(other.start(now))
    while to_other or to_one:
        from_other = other.receive_bytes(to_other, now) if to_other else []
        from_one = one.receive_bytes(to_one, now) if to_one else []
        ones += non_writes(from_one)
        others += non_writes(from_other)
        to_other, to_one = written(from_one), written(from_other)
    return ones, others


def open_pair() -> tuple[LinkMachine, LinkMachine]:
    """Return both ends of an open link."""
    one, other = dialer(), listener()
    shake_hands(one, other)
    assert one.state is other.state is LinkState.OPEN
    return one, other


def closing(effects: list[LinkEffect]) -> LinkClosed:
    """Return the only `LinkClosed`, which must be the last effect."""
    assert isinstance(effects[-1], LinkClosed)
    assert sum(isinstance(effect, LinkClosed) for effect in effects) == 1
    return effects[-1]


# ------------------------------------------------------------------------------------ handshake


def test_two_ends_that_share_a_secret_open_and_know_each_other() -> None:
    """Hello and proof each way, then both sides are open and name the right peer."""
    ones, others = shake_hands(dialer(), listener())
    assert ones == [opened(LISTENER_NODE, "worker")]
    assert others == [opened(DIALER_NODE, "gateway")]


def test_a_peer_without_the_secret_is_refused_by_both_sides() -> None:
    """Each side reports that the other's proof is wrong."""
    ones, others = shake_hands(dialer(secret=b"some other secret altogether"), listener())
    assert closing(ones).code == "proof"
    assert closing(others).code == "proof"
    assert "same secret" in closing(others).reason


def test_a_peer_of_another_cluster_is_refused_with_both_names() -> None:
    """The text names both clusters."""
    ones, others = shake_hands(dialer(cluster="prod"), listener())
    reasons = closing(ones).reason + closing(others).reason
    assert closing(others).code == "cluster"
    assert "'prod'" in reasons
    assert "'demo'" in reasons


def test_a_version_refusal_names_the_supported_version() -> None:
    """A hello of version 2, whatever else is in it, is refused with a refusal frame."""
    machine = listener()
    machine.start(START)
    hello = msgspec.msgpack.encode({"protocol": 2, "shape": "not yet defined"})
    effects = machine.receive_bytes(frame(HELLO, hello), START)
    assert closing(effects).code == "version"
    other = dialer()
    other.start(START)
    refused = closing(other.receive_bytes(written(effects), START))
    assert refused.by_peer
    assert refused.code == "version"
    assert "version 2" in refused.reason
    assert f"speaks {', '.join(map(str, VERSIONS))}" in refused.reason


def other_release(lowest: int, highest: int) -> LinkMachine:
    """Return the gateway's end of a link, which speaks these versions."""
    return LinkMachine(
        identity=LinkIdentity(
            cluster="demo",
            node=DIALER_NODE,
            role="gateway",
            secret=SECRET,
            versions=range(lowest, highest + 1),
        ),
        side=Side.DIALER,
        expected=NodeName("a/w0"),
        nonce=b"d" * 32,
        limits=LIMITS,
    )


@pytest.mark.parametrize(("lowest", "highest"), [(VERSION, VERSION + 2), (7, VERSION)])
def test_a_release_with_a_wider_range_links_at_our_version(lowest: int, highest: int) -> None:
    theirs, ours = shake_hands(other_release(lowest, highest), listener())
    assert theirs == [opened(LISTENER_NODE, "worker")]
    assert ours == [opened(DIALER_NODE, "gateway")]


@pytest.mark.parametrize(
    ("versions", "named"),
    [
        ({"protocol": 8}, 8),
        ({"protocol_min": VERSION + 1, "protocol": VERSION + 2}, VERSION + 1),
        ({"protocol": VERSION + 1}, VERSION + 1),
    ],
    ids=["the released hello of version 8", "the next two", "only the next"],
)
def test_a_release_without_a_common_version_is_refused_by_name(
    versions: dict[str, int], named: int
) -> None:
    """The reason has the peer's version that is nearest to ours, and ours."""
    machine = listener()
    machine.start(START)
    hello = {
        **versions,
        "cluster": "demo",
        "node": DIALER_NODE,
        "role": "gateway",
        "nonce": b"d" * 32,
        "shards": 16,
    }
    refused = closing(machine.receive_bytes(frame(HELLO, msgspec.msgpack.encode(hello)), START))
    assert refused.code == "version"
    assert f"version {named}" in refused.reason
    assert f"speaks {', '.join(map(str, VERSIONS))}" in refused.reason


@pytest.mark.parametrize(("lowest", "highest"), [(VERSION, VERSION), (8, VERSION + 1)])
def test_a_range_of_versions_that_was_altered_in_transit_breaks_the_proof(
    lowest: int, highest: int
) -> None:
    """Otherwise two releases could be held to an older version than both speak."""
    one, other = other_release(VERSION, VERSION + 1), listener()
    one.start(START)
    proof = written(one.receive_bytes(written(other.start(START)), START))
    altered = written(other_release(lowest, highest).start(START))
    assert closing(other.receive_bytes(altered + proof, START)).code == "proof"


def test_a_dialer_refuses_a_peer_with_an_unexpected_name() -> None:
    """Here w0 answers at the address of w1."""
    ones, others = shake_hands(dialer(expected="a/w1"), listener())
    assert closing(ones).code == "name"
    assert "a/w1" in closing(ones).reason
    assert "a/w0/01" in closing(ones).reason
    assert not any(isinstance(effect, LinkOpened) for effect in ones)
    assert closing(others).code == "name"
    assert closing(others).by_peer


def test_a_seed_dialer_accepts_any_authenticated_peer() -> None:
    """A zone joins another by address alone."""
    far = NodeId("b/w0/01")
    ones, others = shake_hands(dialer(expected=None, node=far, role="worker"), listener())
    assert ones == [opened(LISTENER_NODE, "worker")]
    assert others == [opened(far, "worker")]


def test_s_fed_id_a_gateway_has_no_link_with_another_zone() -> None:
    ones, others = shake_hands(dialer(node=NodeId("b/g0/01")), listener())
    assert [one.code for one in (*ones, *others) if isinstance(one, LinkClosed)] == ["role"] * 2


def test_a_seed_dialer_refuses_its_own_zone() -> None:
    """A second zone of that name would replace the links of the first."""
    ones, others = shake_hands(dialer(expected=None), listener())
    assert closing(ones).code == "zone"
    assert "is in zone a, the same as a/g0" in closing(ones).reason
    assert (closing(others).code, closing(others).by_peer) == ("zone", True)


def test_a_node_refuses_a_link_with_its_own_name() -> None:
    """This covers both the node itself and another incarnation of it."""
    for node in (LISTENER_NODE, NodeId("a/w0/02")):
        _, others = shake_hands(dialer(node=node), listener())
        assert closing(others).code == "self"


def test_s_fed_id_a_recorded_handshake_opens_nothing() -> None:
    """A listener with a fresh nonce refuses a replay of the dialer's bytes."""
    one, first = dialer(), listener(nonce=b"1" * 32)
    hello = written(one.start(START))
    proof = written(one.receive_bytes(written(first.start(START)), START))
    assert [type(e) for e in non_writes(first.receive_bytes(hello + proof, START))] == [LinkOpened]

    second = listener(nonce=b"2" * 32)
    second.start(START)
    assert closing(second.receive_bytes(hello + proof, START)).code == "proof"


def test_a_proof_cannot_be_reflected() -> None:
    """A listener that returns the dialer's own proof has proved nothing."""
    one, other = dialer(), listener()
    hello = written(other.start(START))
    one.start(START)
    proof = written(one.receive_bytes(hello, START))
    assert closing(one.receive_bytes(proof, START)).code == "proof"


def test_a_swapped_role_breaks_the_proof() -> None:
    """The proof covers the hello, so the hello cannot be altered in transit."""
    one, other = dialer(), listener()
    hello = written(one.start(START))
    proof = written(one.receive_bytes(written(other.start(START)), START))
    swapped = hello.replace(b"gateway", b"worker", 1)
    # The role is one byte shorter, so fix the length prefixes of the frame and the string.
    payload = swapped[5:].replace(b"\xa7worker", b"\xa6worker", 1)
    effects = other.receive_bytes(frame(HELLO, payload) + proof, START)
    assert closing(effects).code == "proof"


@pytest.mark.parametrize(
    "hello",
    [
        {},
        {"protocol": "1"},
        {"protocol": VERSION},
        {
            "protocol": VERSION,
            "cluster": "demo",
            "node": "w0",
            "role": "worker",
            "nonce": b"n" * 32,
        },
        {
            "protocol": VERSION,
            "cluster": "demo",
            "node": "a/b/c/d",
            "role": "worker",
            "nonce": b"n" * 32,
        },
        {
            "protocol": VERSION,
            "cluster": "demo",
            "node": "a/w/1",
            "role": "king",
            "nonce": b"n" * 32,
        },
        {"protocol": VERSION, "cluster": "demo", "node": "a/w/1", "role": "worker", "nonce": b"n"},
        {"protocol": VERSION, "cluster": "", "node": "a/w/1", "role": "worker", "nonce": b"n" * 32},
    ],
)
def test_a_hello_that_lacks_something_is_refused(hello: dict[str, object]) -> None:
    """A missing, mistyped or over-long field is refused as malformed."""
    machine = listener()
    machine.start(START)
    effects = machine.receive_bytes(frame(HELLO, msgspec.msgpack.encode(hello)), START)
    assert closing(effects).code == "malformed"


@pytest.mark.parametrize(
    "payload", [b"", b"\x91" * 4000, b"\xc1", b"\xa4\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff"]
)
def test_a_hello_of_garbage_is_refused(payload: bytes) -> None:
    """Deep nesting, bad text and impossible sizes are refused like any other garbage."""
    machine = listener()
    machine.start(START)
    assert closing(machine.receive_bytes(frame(HELLO, payload), START)).code == "malformed"


def test_fields_that_a_later_release_adds_to_the_hello_do_no_harm() -> None:
    """A hello of our version with one more field is read."""
    machine = listener()
    machine.start(START)
    hello = {
        "protocol": VERSION,
        "cluster": "demo",
        "node": "a/g0/01",
        "role": "gateway",
        "nonce": b"n" * 32,
        "colour": "green",
    }
    effects = machine.receive_bytes(frame(HELLO, msgspec.msgpack.encode(hello)), START)
    assert machine.state is LinkState.WAITS_FOR_PROOF
    assert [type(effect) for effect in effects] == [WriteBytes]


def test_an_unauthenticated_peer_may_not_announce_a_frame_above_4_kib() -> None:
    """The length prefix alone triggers the refusal."""
    machine = listener()
    machine.start(START)
    assert machine.receive_bytes(frame_header(HELLO, 4096), START) == []
    machine = listener()
    machine.start(START)
    assert closing(machine.receive_bytes((4097).to_bytes(4, "big"), START)).code == "too_long"


def test_data_before_the_proof_is_refused() -> None:
    """No frame reaches the host before the peer has authenticated."""
    machine = listener()
    hello = written(dialer().start(START))
    machine.start(START)
    effects = machine.receive_bytes(hello + frame(DATA, b"believe me"), START)
    assert closing(effects).code == "malformed"
    assert not any(isinstance(effect, FrameArrived) for effect in effects)


def test_a_second_hello_is_refused() -> None:
    machine = listener()
    hello = written(dialer().start(START))
    machine.start(START)
    assert closing(machine.receive_bytes(hello + hello, START)).code == "malformed"


def test_a_handshake_that_does_not_end_in_time_ends_the_link() -> None:
    """After 500 ms without a hello or proof, the link closes and reports which was missing."""
    silent = listener()
    silent.start(START)
    assert silent.deadline() == START + 500
    assert silent.deadline_reached(Instant(START + 499)) == []
    assert "no hello" in closing(silent.deadline_reached(Instant(START + 500))).reason

    halfway = listener()
    halfway.start(START)
    halfway.receive_bytes(written(dialer().start(START)), START)
    assert "no proof" in closing(halfway.deadline_reached(Instant(START + 500))).reason


# ---------------------------------------------------------------------------------------- frames


def test_frames_arrive_as_they_were_sent() -> None:
    """Empty, small and large payloads come out whole and in order, both ways."""
    one, other = open_pair()
    payloads = [b"", b"x", b"y" * 5_000, b"z" * 100_000]
    for sender, receiver in ((one, other), (other, one)):
        stream = b"".join(written(sender.send(payload)) for payload in payloads)
        arrived = receiver.receive_bytes(stream, START)
        assert arrived == [FrameArrived(payload) for payload in payloads]


def test_frames_behind_the_last_proof_arrive_after_the_opening() -> None:
    """A peer may send as soon as its end is open, so proof and data can share a chunk."""
    one, other = dialer(), listener()
    hello_one, hello_other = written(one.start(START)), written(other.start(START))
    proof_one = written(one.receive_bytes(hello_other, START))
    proof_other = written(other.receive_bytes(hello_one + proof_one, START))
    effects = one.receive_bytes(proof_other + written(other.send(b"first")), START)
    assert effects == [opened(LISTENER_NODE, "worker"), FrameArrived(b"first")]


def test_a_frame_above_the_limit_is_not_sent_and_harms_nothing() -> None:
    """The sender raises and changes nothing; the link carries on."""
    one, other = open_pair()
    with pytest.raises(LocalProtocolError, match="100001 bytes is above the limit of 100000"):
        one.send(b"x" * 100_001)
    assert other.receive_bytes(written(one.send(b"small")), START) == [FrameArrived(b"small")]


def test_sending_before_the_opening_raises() -> None:
    with pytest.raises(LocalProtocolError, match="not open"):
        dialer().send(b"x")


def test_s_fed_dos_an_announced_frame_above_the_limit_ends_the_link() -> None:
    """The length prefix suffices, and earlier frames are still delivered."""
    one, other = open_pair()
    effects = other.receive_bytes(written(one.send(b"fine")) + frame_header(DATA, 100_001), START)
    assert effects[0] == FrameArrived(b"fine")
    assert closing(effects).code == "too_long"
    assert "100001" in closing(effects).reason


@pytest.mark.parametrize("kind", [0, 6, 7, 8, 255])
def test_an_unknown_kind_of_frame_ends_the_link(kind: int) -> None:
    """The stream is unreadable after such a frame."""
    _, other = open_pair()
    assert closing(other.receive_bytes(frame_header(kind, 0), START)).code == "malformed"


@pytest.mark.parametrize("kind", [HELLO, PROOF])
def test_a_handshake_frame_on_an_open_link_ends_it(kind: int) -> None:
    _, other = open_pair()
    assert closing(other.receive_bytes(frame(kind, b"again"), START)).code == "malformed"


# ------------------------------------------------------------------------------- keep-alive, end


def test_an_open_link_sends_a_keep_alive_every_600_ms() -> None:
    one, _ = open_pair()
    assert one.deadline() == START + 600
    assert one.deadline_reached(Instant(START + 599)) == []
    for due in (START + 600, START + 1_200, START + 1_800):
        one.receive_bytes(b"", Instant(due))
        assert [type(effect) for effect in one.deadline_reached(Instant(due))] == [WriteBytes]
        assert one.deadline() == due + 600


def test_a_keep_alive_that_is_due_soon_goes_out_with_data() -> None:
    """A link with a beat every 500 ms then needs no wake-up of its own."""
    one, _ = open_pair()
    assert one.keep_alive_with_data(Instant(START + 299)) == []
    assert written(one.keep_alive_with_data(Instant(START + 500)))[4] == KEEP_ALIVE
    assert one.deadline() == START + 1_100


def test_no_keep_alive_goes_alone_soon_after_data() -> None:
    one, _ = open_pair()
    assert one.keep_alive_with_data(Instant(START + 200)) == []
    assert one.deadline_reached(Instant(START + 799)) == []
    assert written(one.deadline_reached(Instant(START + 800)))[4] == KEEP_ALIVE


def test_keep_alives_measure_the_round_trip() -> None:
    """30 ms each way gives 60 ms, however long the peer delays its reply."""
    one, other = open_pair()
    ping = written(one.deadline_reached(Instant(START + 600)))
    other.receive_bytes(ping, Instant(START + 630))
    pong = written(other.deadline_reached(Instant(START + 730)))
    assert one.rtt_ms is None
    one.receive_bytes(pong, Instant(START + 760))
    assert one.rtt_ms == 60


def test_a_keep_alive_with_an_impossible_echo_measures_nothing() -> None:
    """An echo from the future or from before the link is ignored."""
    one, _ = open_pair()
    for echo in (0, START - 1, START + 10_000, 2**64 - 1):
        payload = (7).to_bytes(8, "big") + echo.to_bytes(8, "big") + (0).to_bytes(8, "big")
        assert one.receive_bytes(frame(KEEP_ALIVE, payload), START) == []
    assert one.rtt_ms is None


def test_a_peer_that_stays_silent_is_lost() -> None:
    """Any received byte resets the timeout."""
    one, other = open_pair()
    one.receive_bytes(written(other.send(b"alive"))[:1], Instant(START + 700))
    assert not non_writes(one.deadline_reached(Instant(START + 2_100)))
    assert closing(one.deadline_reached(Instant(START + 2_200))).code == "silence"
    still = open_pair()[0]
    assert not non_writes(still.deadline_reached(Instant(START + 1_499)))


def test_a_starved_process_waits_longer_for_a_peer_and_for_a_hello() -> None:
    opened, new = open_pair()[0], listener()
    new.start(START)
    for machine, usual_ms in ((opened, LIMITS.silence_ms), (new, LIMITS.handshake_ms)):
        machine.extra_ms = 3_000
        while due := machine.deadline():
            machine.deadline_reached(closed_at := due)
        assert closed_at == START + usual_ms + 3_000


def test_a_local_stall_extends_the_silence_timeout_once() -> None:
    """Data that arrived during the stall must be read first."""
    held = open_pair()[0]
    late = Instant(START + 3_000)
    assert not non_writes(held.deadline_reached(late))
    again = held.deadline()
    assert again is not None
    assert late < again <= late + LIMITS.keepalive_ms
    assert closing(held.deadline_reached(again)).code == "silence"
    lucky, other = open_pair()
    assert not non_writes(lucky.deadline_reached(late))
    lucky.receive_bytes(written(other.send(b"alive"))[:1], late)
    assert not non_writes(lucky.deadline_reached(Instant(late + LIMITS.silence_ms - 1)))


def test_a_lost_connection_ends_the_link_once() -> None:
    """A closed machine produces no effects for any input."""
    one, other = open_pair()
    data = written(other.send(b"late"))
    assert one.connection_lost("reset by peer") == [LinkClosed("gone", "reset by peer")]
    assert one.connection_lost("again") == []
    assert one.receive_bytes(data, START) == []
    assert one.deadline_reached(Instant(START + 9_999)) == []
    assert one.close("closing", "bye") == []
    assert one.deadline() is None


def test_closing_sends_the_reason_to_the_peer() -> None:
    """The peer reports the code and reason with `by_peer` set."""
    one, other = open_pair()
    effects = one.close("closing", "this node is closing")
    assert closing(effects) == LinkClosed("closing", "this node is closing")
    assert other.receive_bytes(written(effects), START) == [
        LinkClosed("closing", "this node is closing", by_peer=True)
    ]


def test_a_refusal_cannot_forge_lines_of_the_log() -> None:
    """The peer's text is truncated and its control characters are replaced."""
    one = dialer()
    one.start(START)
    refusal = {"code": "proof", "reason": "no\nERROR all is lost\x1b[2J" + "x" * 1_000}
    effects = one.receive_bytes(frame(3, msgspec.msgpack.encode(refusal)), START)
    assert "\n" not in closing(effects).reason
    assert "\x1b" not in closing(effects).reason
    assert len(closing(effects).reason) <= 300


def test_the_secret_is_not_in_the_repr() -> None:
    """The repr may be logged."""
    identity = LinkIdentity(cluster="demo", node=DIALER_NODE, role="gateway", secret=SECRET)
    assert SECRET.decode() not in repr(identity)


# ------------------------------------------------------------------------------------ properties


@pytest.mark.slow
@given(data=st.data(), payloads=st.lists(st.binary(max_size=300), max_size=8))
def test_frames_do_not_depend_on_how_the_bytes_are_cut(
    data: st.DataObject, payloads: list[bytes]
) -> None:
    """Any chunking of the handshake and frames gives the same effects."""
    one, other = dialer(), listener()
    hello, hello_other = written(one.start(START)), written(other.start(START))
    proof = written(one.receive_bytes(hello_other, START))
    # The listener's proof opens the dialer, so that it may send.
    reference = listener()
    reference.start(START)
    one.receive_bytes(written(reference.receive_bytes(hello + proof, START)), START)
    stream = hello + proof + b"".join(written(one.send(payload)) for payload in payloads)
    cuts = sorted(data.draw(st.sets(st.integers(0, len(stream)), max_size=12)))
    effects: list[LinkEffect] = []
    for begin, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        effects += non_writes(other.receive_bytes(stream[begin:end], START))
    assert effects == [
        opened(DIALER_NODE, "gateway"),
        *(FrameArrived(payload) for payload in payloads),
    ]


@pytest.mark.slow
@given(chunks=st.lists(st.binary(max_size=200), max_size=6), opened=st.booleans())
def test_arbitrary_bytes_never_raise(chunks: list[bytes], opened: bool) -> None:
    """On garbage the machine waits for more or closes the link, at most once."""
    if opened:
        _, machine = open_pair()
    else:
        machine = listener()
        machine.start(START)
    effects: list[LinkEffect] = []
    for chunk in chunks:
        effects += machine.receive_bytes(chunk, START)
    assert sum(isinstance(effect, LinkClosed) for effect in effects) <= 1


@pytest.mark.slow
@given(kind=st.integers(1, 7), payload=st.binary(max_size=100), state=st.integers(0, 2))
def test_well_framed_garbage_never_raises(kind: int, payload: bytes, state: int) -> None:
    """Any kind with any payload in any state is accepted or refused."""
    machine = listener()
    machine.start(START)
    if state == 1:
        machine.receive_bytes(written(dialer().start(START)), START)
    if state == 2:
        _, machine = open_pair()
    effects = machine.receive_bytes(frame(kind, payload), START)
    assert sum(isinstance(effect, LinkClosed) for effect in effects) <= 1
