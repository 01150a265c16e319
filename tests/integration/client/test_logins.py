"""Changes the login under a client with a token function, against a cluster in this process."""

import pytest

from presence_actors import Ended, LoggedOut, UsageError, connect
from presence_actors.core.commands import Revoke
from presence_actors.signing.tokens import mint
from tests.integration.client.test_permits import ALICE, DEFAULT, KEY, first
from tests.integration.quick_zone import QuickZone


@pytest.mark.parametrize(("user", "namespace"), [("ben", "default"), ("ann", "other")])
async def test_nothing_of_a_session_passes_to_the_next_login(user, namespace):
    next_login = mint(user, key=KEY, namespace=namespace)
    token = mint("ann", key=KEY)
    async with (
        QuickZone(replicas=1, token_key=KEY) as cluster,
        connect(cluster.urls, lambda: token) as ann,
        connect(cluster.urls[1], next_login) as other,
    ):
        await ann.set_intent("dnd", text="at the doctor")
        await ann.join("ward", {"bed": 7})
        token, events = next_login, ann.events()
        await ann.drop()
        assert "another user" in (await first(events, Ended, code=4403)).reason
        status = (await other.watch([user])).statuses[user]
        assert (status.status, status.text) == ("online", "")
        assert user not in (await other.observe("ward")).who()


@pytest.mark.parametrize("gateway", [0, 1])
@pytest.mark.slow
async def test_a_login_in_the_second_of_a_logout_gets_in(gateway):
    async with (
        QuickZone(replicas=1, token_key=KEY) as cluster,
        connect(cluster.urls, same_second := mint(ALICE, key=KEY)) as before,
    ):
        events, tokens = before.events(), [same_second]
        await cluster.drivers[0].command(DEFAULT, Revoke(ALICE))
        await first(events, Ended, code=4401)
        async with connect(
            cluster.urls[gateway], lambda: tokens.pop() if tokens else mint(ALICE, key=KEY)
        ) as alice:
            assert ALICE in (await alice.join("lobby")).who()


@pytest.mark.slow
async def test_a_first_connection_fails_with_the_cause():
    def logged_out() -> str:
        raise LoggedOut

    async with QuickZone(nodes=1, token_key=KEY) as cluster:
        with pytest.raises(LoggedOut, match="logged out"):
            await connect(cluster.urls, logged_out).open()
        with pytest.raises(UsageError, match="refused the token"):
            await connect(cluster.urls, lambda: "no.such.token", timeout_s=1.5).open()
