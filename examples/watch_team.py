"""A watch list: the current status of each team member, followed by every change.

You will see the whole team offline at first, then a line whenever a member comes online, sets an
activity, or goes offline again. A status ends in `?` while the service cannot confirm it.

    presence up --dev
    python examples/watch_team.py [ws://127.0.0.1:4000]
"""

import asyncio
import sys

from presence_actors import Status, UserStatus, connect

TEAM = {"ann": "reviewing", "ben": "in a call", "cho": "deploying"}
HERE = (UserStatus.ONLINE, UserStatus.DND)


def show(member: Status) -> None:
    """Print a status. Behind `offline?`, the member may be on a server that is out of contact."""
    doubt = "" if member.certain else "?"
    print(f"{member.user:5} {member.status}{doubt} {member.text}".rstrip())


async def work(url: str, name: str, activity: str) -> None:
    """A team member comes online, sets an activity, and goes offline."""
    async with connect(url, f"dev:{name}", device="desktop") as client:
        await asyncio.sleep(0.2)
        # These two calls leave an invisible member invisible.
        await client.set_status("dnd")
        await client.update_intent(text=activity)
        await asyncio.sleep(0.2)
        await client.update_intent(text="")


async def main(url: str) -> None:
    """The lead watches the team until every member has come online and left again."""
    async with connect(url, "dev:lead") as lead:
        watch = await lead.watch(TEAM)
        for status in watch.statuses.values():
            show(status)
        working = asyncio.gather(*(work(url, name, activity) for name, activity in TEAM.items()))
        gone: set[str] = set()
        async for status in watch:
            show(status)
            if status.status is UserStatus.OFFLINE and status.previous in HERE:
                gone.add(status.user)
            if gone >= TEAM.keys():
                break
        await working


asyncio.run(main(*sys.argv[1:] or ["ws://127.0.0.1:4000"]))
