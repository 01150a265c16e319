"""Links beyond loopback are encrypted without any files. Here loopback stands for a network."""

import asyncio
import contextlib
from itertools import product

import pytest

from presence_actors.links import connection
from presence_actors.links.certificates import self_signed_contexts
from presence_actors.links.cluster_secret import ClusterSecret
from presence_actors.links.hub import LinkHub
from tests.integration.links.certificates import write_folder
from tests.integration.links.nodes import SECRET, Node
from tests.integration.links.test_seeds import until
from tests.integration.links.test_tls import CA, LIMITS, link, node, refusal

pytestmark = pytest.mark.sockets


@pytest.fixture(autouse=True)
def network(monkeypatch):
    monkeypatch.setattr(connection, "is_loopback", lambda _host: False)


def bare(name, **options):
    return Node(f"{name}/01", limits=LIMITS, **options)


@contextlib.asynccontextmanager
async def tapped(listener, *, accept=None, dial=None):
    """Yield the address of a relay to a node, and the bytes that the relay sees."""
    seen, relays = bytearray(), []

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(10_000):
                seen.extend(data)
                writer.write(data)

    async def relay(reader, writer):
        relays.append(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            far_reader, far_writer = await asyncio.open_connection(*listener.address, ssl=dial)
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0, ssl=accept) as tap:
        yield tap.sockets[0].getsockname(), seen
        for task in relays:
            task.cancel()
        await asyncio.wait(relays)


@pytest.mark.parametrize(("dialer_trusts", "listener_trusts"), [*product([False, True], repeat=2)])
async def test_a_link_is_readable_only_if_both_ends_trust_the_network(
    play, dialer_trusts, listener_trusts
):
    async with (
        bare("a/w1", trusts_network=listener_trusts) as other,
        tapped(other) as (address, seen),
        bare("a/w0", trusts_network=dialer_trusts) as one,
    ):
        one.hub.set_targets({"a/w1": address})
        assert (await one.change())[1]
        one.hub.send("a/w1", b"alice is online")
        assert await other.frame() == ("a/w0/01", b"alice is online")
        is_plain = dialer_trusts and listener_trusts
        assert (b"alice" in seen, one.info("a/w1").encrypted) == (is_plain, not is_plain)
        assert one.info("a/w1").can_encrypt
        assert one.failures.empty()


async def test_a_relay_that_ends_tls_with_its_own_certificate_gets_no_link(play):
    own = self_signed_contexts.__wrapped__()
    async with (
        bare("a/w1") as other,
        tapped(other, accept=own.listener, dial=own.dialer) as (address, _),
        bare("a/w0") as one,
    ):
        one.hub.set_targets({"a/w1": address})
        assert await one.failure() == "proof"
        assert (one.changes.empty(), other.changes.empty()) == (True, True)


async def test_a_dialer_that_cannot_encrypt_is_refused(play, monkeypatch, caplog):
    make = LinkHub._make_connection
    monkeypatch.setattr(LinkHub, "_make_connection", lambda *given, **_: make(*given))
    async with bare("a/w0", trusts_network=True) as one, bare("a/w1") as other:
        one.hub.set_targets({"a/w1": other.address})
        await until(lambda: "CHANGELOG.md#protect-ray-and-the-links" in caplog.text)
        assert (one.changes.empty(), other.changes.empty()) == (True, True)


async def test_the_secret_decides_also_while_it_changes(play):
    new = b"the next secret of the cluster"
    both, only_new = (ClusterSecret(SECRET, links).encode() for links in ((new, SECRET), (new,)))
    for secret in (SECRET, only_new):
        async with bare("a/w0", secret=both) as one, bare("a/w1", secret=secret) as other:
            await link(one, "a/w1", other)
    assert (await refusal(bare("a/w0"), "a/w1", bare("a/w1", secret=only_new))).startswith("proof")


async def test_a_zone_with_certificates_uses_them_inside_and_takes_no_other(play, tmp_path):
    folder = write_folder(tmp_path / "a", "a", CA)
    async with node("a/w0", folder, trusts_network=True) as one, node("a/w1", folder) as other:
        await link(one, "a/w1", other)
        assert one.info("a/w1").encrypted
    why = await refusal(bare("b/w0"), "a/w0", node("a/w0", folder))
    assert why == "tls: peer: requires a certificate from its CA; start all zones with --link-tls"
