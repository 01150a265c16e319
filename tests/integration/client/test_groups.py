"""Groups from an application's side, with real gateways and sockets."""

import asyncio

import pytest

from presence_actors import Connected, Group, GroupCounts, Members, Refused, UsageError, connect
from presence_actors.client import blocking
from presence_actors.core.commands import ChangeGroup, Revoke
from presence_actors.signing.tokens import mint, mint_permit
from tests.integration.client.test_permits import ALICE, DEFAULT, KEY, first, login
from tests.integration.quick_zone import QuickZone

KEYS = {"ann": "", "bob": "", "cho": "", "zoe": "Aaron"}


async def declare(cluster: QuickZone, name: str = "all") -> None:
    await cluster.drivers[0].command(DEFAULT, ChangeGroup(name, KEYS))


def users(group: Group | blocking.Group) -> list[str]:
    return [member.user for member in group.members]


@pytest.mark.parametrize("encoding", ["json", "msgpack"])
async def test_two_windows_and_a_count_follow_a_group_through_a_reconnect(encoding: str) -> None:
    async with QuickZone() as cluster, connect(cluster.urls, "dev:eve", encoding=encoding) as eve:
        await declare(cluster)
        badge, top, rest = await asyncio.gather(
            eve.group("all"), eve.group("all", window=(0, 2)), eve.group("all", window=(2, 2))
        )
        assert (badge.counts.total, users(top), users(rest)) == (4, ["zoe", "ann"], ["bob", "cho"])
        events = eve.events()
        await eve.drop()
        await first(events, Connected)
        async with connect(cluster.urls[1], "dev:cho", status="dnd"):
            assert (await first(badge, GroupCounts, dnd=1)).present == 1
            assert (await first(top, Members)).members[0].user == "cho"
            await rest.move(0, 2)
            assert (rest.start, rest.members) == (0, top.members)
            await rest.move(3, 50)
            assert (rest.start, users(rest), users(top)) == (3, ["bob"], ["cho", "zoe"])
            await top.close()
        await first(badge, GroupCounts, offline=4, certain=True)
        while users(rest) != ["cho"]:
            await first(rest, Members)
        assert (users(rest), rest.certain, top.certain, badge.members) == (["cho"], True, False, [])


async def test_a_wrong_window_is_refused_and_leaves_the_others_as_they_were() -> None:
    async with QuickZone(nodes=1) as cluster, connect(cluster.urls, "dev:eve") as eve:
        await declare(cluster)
        groups = [await eve.group("all", window=(start, 1)) for start in range(4)]
        with pytest.raises(UsageError, match="4 windows"):
            await eve.group("all", window=(4, 1))
        for window, cause in [
            ((0, 201), "1 to 200"),
            ((-1, 1), "start"),
            (50, "start, size"),
            ((0, "5"), "int"),
            ((0, [5]), "int"),
        ]:
            with pytest.raises(UsageError, match=cause):
                await eve.group("other", window=window)
        with pytest.raises(UsageError, match="not a string"):
            await eve.group(42)
        await groups[0].move(0, 2)
        assert [users(one) for one in groups] == [["zoe", "ann"], ["ann"], ["bob"], ["cho"]]
        await groups[0].close()
        with pytest.raises(UsageError, match="no longer watched"):
            await groups[0].move(0, 1)


async def test_one_client_counts_500_groups_and_a_forbidden_one_harms_none() -> None:
    names = [f"g{number}" for number in range(500)]
    token = mint(ALICE, key=KEY, groups=names[:-1])
    async with QuickZone(nodes=1, token_key=KEY) as cluster, connect(cluster.urls, token) as alice:
        await declare(cluster, "g498")
        *groups, refusal = await asyncio.gather(*map(alice.group, names), return_exceptions=True)
        assert [group.counts.total for group in groups] == [0] * 498 + [4]
        assert isinstance(refusal, UsageError)


async def test_a_permit_opens_a_group_to_the_blocking_client_until_it_is_revoked() -> None:
    async with QuickZone(nodes=1, token_key=KEY) as cluster:
        await declare(cluster)
        loop = asyncio.get_running_loop()

        def program() -> None:
            with blocking.connect(cluster.urls, login()) as alice:
                with pytest.raises(UsageError, match="all"):
                    alice.group("all")
                permit = mint_permit(ALICE, key=KEY, groups=["all"])
                group = alice.group("all", window=(0, 1), permit=permit)
                group.move(1, 2)
                assert (group.start, users(group), group.counts.offline) == (1, ["ann", "bob"], 4)
                revoking = cluster.drivers[0].command(DEFAULT, Revoke(ALICE, room="group:all"))
                asyncio.run_coroutine_threadsafe(revoking, loop).result(20)
                assert [one.topic for one in group if isinstance(one, Refused)] == ["group:all"]
                assert (group.members, group.counts.total, group.certain) == ([], 0, False)

        await asyncio.to_thread(program)
