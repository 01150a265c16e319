"""Tests encrypted links between hubs on loopback, and changes of their certificates."""

import asyncio
import pickle
from pathlib import Path

import pytest

from presence_actors.core.instants import Now, WallMs
from presence_actors.links import certificates
from presence_actors.links.certificates import LinkTls
from presence_actors.links.faults import LinkFaults
from presence_actors.links.link import DATA, HELLO, LinkLimits, frame
from presence_actors.links.tls import TlsContexts
from presence_actors.runtime.clock import SystemClock
from tests.integration.links.certificates import DAY, authority, write_bundle, write_folder
from tests.integration.links.nodes import Node, Play
from tests.integration.links.test_seeds import until

pytestmark = pytest.mark.sockets

LIMITS = LinkLimits(retry_ms=10, certificate_poll_ms=10, handshake_ms=5_000)
CA, OTHER_CA = authority(), authority()


def node(name: str, folder: Path | None, *, inside: bool = False, **more: object) -> Node:
    """Return a node of a zone with TLS. All zones share the cluster's secret."""
    zone_secret = more.pop("zone_secret", f"the secret of zone {name[0]}".encode())
    tls = LinkTls(folder=folder, zone_secret=zone_secret, inside=inside)
    return Node(f"{name}/01", limits=LIMITS, tls=tls, **more)


@pytest.fixture
def a(tmp_path: Path) -> Path:
    return write_folder(tmp_path / "a", "a", CA)


@pytest.fixture
def b(tmp_path: Path) -> Path:
    return write_folder(tmp_path / "b", "b", CA)


async def link(dialer: Node, name: str, listener: Node) -> None:
    dialer.hub.set_targets({name: listener.address})
    assert (await dialer.change())[1]
    assert (await listener.change())[1]


async def refusal(dialer: Node, name: str, listener: Node) -> str:
    """Return why a link does not open, as the dialer's status shows it."""
    async with dialer, listener:
        dialer.hub.set_targets({name: listener.address})
        await dialer.failure()
        assert dialer.changes.empty()
        assert listener.changes.empty()
        return str(dialer.info(name).trouble)


def test_frames_between_zones_arrive_and_are_unreadable_on_the_way(
    play: Play, a: Path, b: Path
) -> None:
    payload, on_the_wire = b"alice is online " * 100_000, bytearray()

    async def scenario() -> None:
        async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            while data := await reader.read(10_000):
                on_the_wire.extend(data)
                writer.write(data)
            writer.close()

        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            far_reader, far_writer = await asyncio.open_connection(*other.address)
            both = (copy(reader, far_writer), copy(far_reader, writer))
            await asyncio.gather(*both, return_exceptions=True)
            ended.set()

        ended = asyncio.Event()
        async with await asyncio.start_server(relay, "127.0.0.1", 0) as tap:
            async with node("a/w0", a) as one, node("b/w0", b, faults=LinkFaults()) as other:
                one.hub.set_seeds([tap.sockets[0].getsockname()])
                await one.change()
                await other.change()
                assert one.hub.send("b/w0", payload)
                assert other.hub.send("a/w0", b"so is bob")
                assert await other.frame() == ("a/w0/01", payload)
                assert await one.frame() == ("b/w0/01", b"so is bob")
            await until(ended.is_set)

    play(scenario)
    assert len(on_the_wire) > len(payload)
    assert not [text for text in (b"alice is", b"so is bob", b"a/w0/01") if text in on_the_wire]


@pytest.mark.parametrize("inside", [False, True])
async def test_links_within_a_zone_are_encrypted_on_wish(play: Play, a: Path, inside: bool) -> None:
    keyless = node("a/w0", a if inside else None, inside=inside)
    async with keyless as one, node("a/w1", a, inside=inside) as other:
        await link(one, "a/w1", other)
        assert (one.info("a/w1").encrypted, other.info("a/w0").encrypted) == (inside, inside)


def test_s_fed_id_no_plain_link_opens_with_a_zone_that_has_tls(
    play: Play, a: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        for listener in (node("a/w0", a), node("a/w0", None)):
            why = await refusal(Node("b/w0/01", limits=LIMITS), "a/w0", listener)
            assert why.startswith("tls: b/w0/01: does not use TLS, which zone a requires")
        why = await refusal(node("a/w0", a), "b/w0", Node("b/w0/01", limits=LIMITS))
        assert why == "tls: peer: has no certificate from a CA; start all zones with --link-tls"
        why = await refusal(node("a/w1", None), "a/w0", node("a/w0", a, inside=True))
        assert why.startswith("tls: a/w1/01: does not use TLS")

    play(scenario)
    assert "requires a certificate from its CA; start all zones with --link-tls" in caplog.text


def test_s_fed_id_the_cluster_secret_does_not_make_a_member_of_the_zone(
    play: Play, a: Path
) -> None:
    async def scenario() -> None:
        why = await refusal(Node("a/w1/01", limits=LIMITS), "a/w0", node("a/w0", a))
        assert why.startswith("proof:")

    play(scenario)


@pytest.mark.parametrize("claimed", ["a/w1", "c/w0"])
def test_s_fed_id_a_certificate_opens_links_for_its_own_zone_only(
    play: Play, a: Path, b: Path, claimed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node with zone b's files has every secret, and skips the check of its own name."""
    load = certificates.load_credentials
    monkeypatch.setattr(certificates, "load_credentials", lambda path, _: load(path, path.name))
    expected = f"certificate: {claimed}/01: has a certificate that is not for zone {claimed[0]}"

    async def scenario() -> None:
        def pair() -> tuple[Node, Node]:
            return node(claimed, b, inside=True), node("a/w0", a, inside=True)

        posing, honest = pair()
        assert (await refusal(posing, "a/w0", honest)).startswith(expected)
        posing, honest = pair()
        assert (await refusal(honest, claimed, posing)).startswith(expected)

    play(scenario)


def test_s_fed_id_a_certificate_of_another_ca_is_refused_with_the_cause(
    play: Play, a: Path, b: Path
) -> None:
    """Zone b trusts both CAs, and zone a only its own."""
    write_folder(b, "b", OTHER_CA, CA)

    async def scenario() -> None:
        why = await refusal(node("a/w0", a), "b/w0", node("b/w0", b))
        assert why.startswith("certificate: peer: has a certificate that is not accepted")
        why = await refusal(node("b/w0", b), "a/w0", node("a/w0", a))
        assert why.endswith("refuses this zone's certificate: its CA is not in the peer's ca.crt")

    play(scenario)


async def test_an_expired_certificate_is_refused_with_the_cause(
    play: Play, a: Path, b: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Zone b loaded its certificate while it was valid."""
    valid = certificates.load_credentials(b, "b").certificate
    write_folder(b, "b", CA, life=-DAY)
    check = certificates._own_certificate

    def own_certificate(folder: Path, contexts: TlsContexts) -> object:
        return valid if folder == b else check(folder, contexts)

    monkeypatch.setattr(certificates, "_own_certificate", own_certificate)

    why = await refusal(node("a/w0", a), "b/w0", node("b/w0", b))
    assert "is not accepted (certificate has expired)" in why
    why = await refusal(node("b/w0", b), "a/w0", node("a/w0", a))
    assert why.endswith("refuses this zone's certificate: it has expired")


@pytest.mark.slow
async def test_a_change_of_the_ca_keeps_the_link_until_the_old_ca_is_removed(
    play: Play, a: Path, b: Path
) -> None:
    async with node("a/w0", a) as one, node("b/w0", b) as other:
        await link(one, "b/w0", other)
        first = one.hub.certificate().expires
        (a / "tls.key").write_text("half written")
        await until(lambda: one.hub.certificate().trouble is not None)
        for folder in (a, b):
            write_folder(folder, folder.name, OTHER_CA, CA, life=9 * DAY)
        for hub in (one.hub, other.hub):
            await until(lambda hub=hub: hub.certificate().expires > first + 86_400_000)
        await until(lambda: one.hub.certificate().trouble is None)
        assert one.hub.send("b/w0", b"still the first link")
        await other.frame()
        assert one.changes.empty()

        write_bundle(b, OTHER_CA)
        assert (await one.change())[1:] == (False, "closing: b/w0 has stopped trusting a CA")
        assert (await one.change())[1]


async def test_a_link_ends_with_the_certificate_that_opened_it(
    play: Play, a: Path, b: Path
) -> None:
    class MovedClock(SystemClock):
        ahead_ms = 0

        def now(self) -> Now:
            now = super().now()
            return Now(now.instant, WallMs(now.wall + self.ahead_ms))

    clock = MovedClock()
    async with node("a/w0", a, clock=clock) as one, node("b/w0", b) as other:
        await link(one, "b/w0", other)
        clock.ahead_ms = 2 * 86_400_000
        assert (await one.change())[2].endswith("that opened this link has expired")


class Canary:
    """Creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, ...]:
        return Path.touch, (self.path,)


def test_s_pickle_a_link_port_runs_no_pickle(play: Play, a: Path, tmp_path: Path) -> None:
    canary = pickle.dumps(Canary(tmp_path / "canary"))

    async def scenario() -> None:
        async with node("a/w0", a) as one:
            for data in (canary, frame(HELLO, canary), frame(DATA, canary), b"\x16" + canary):
                reader, writer = await asyncio.open_connection(*one.address)
                writer.write(data)
                async with asyncio.timeout(10):
                    await reader.read()
                writer.close()
            assert one.changes.empty()
            assert one.frames.empty()

    play(scenario)
    assert not (tmp_path / "canary").exists()
