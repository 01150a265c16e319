"""One user, three devices, one status.

You will see dana's status as her laptop, phone and watch come online, two of them change their
status, her intent overrides them, her laptop changes its text, and all three disconnect.

    presence up --dev
    python examples/many_devices.py [ws://127.0.0.1:4000]
"""

import asyncio
import sys
from contextlib import AsyncExitStack

from presence_actors import UserStatus, Watch, connect


async def shown(watch: Watch, status: str, devices: int) -> None:
    """Wait until dana certainly has this status and number of devices, then print her status."""
    while True:
        dana = watch.statuses["dana"]
        if dana.certain and dana.status == status and len(dana.devices) == devices:
            print(f"dana is {dana.status:8} on {', '.join(dana.devices) or 'nothing'} {dana.text}")
            return
        await anext(watch.stream)


async def main(url: str) -> None:
    """Dana's friend watches, while dana uses three devices."""
    async with connect(url, "dev:friend") as friend:
        watch = await friend.watch(["dana"])
        await shown(watch, UserStatus.OFFLINE, devices=0)
        async with AsyncExitStack() as devices:
            laptop, phone, _ = [
                await devices.enter_async_context(connect(url, "dev:dana", device=device))
                for device in ("desktop", "mobile", "watch")
            ]
            await shown(watch, UserStatus.ONLINE, devices=3)
            await laptop.set_status("away")
            await phone.set_status("dnd")
            await shown(watch, UserStatus.DND, devices=3)
            # An intent applies to all devices and overrides their own statuses.
            await phone.set_intent("away", text="out for lunch")
            await shown(watch, UserStatus.AWAY, devices=3)
            async for intent in laptop.intents():
                if intent.status == "away":
                    print(f"her laptop's menu shows {intent.status}: {intent.text}")
                    break
            # This keeps the status. `set_intent(text=...)` would clear `away`.
            await laptop.update_intent(text="back soon")
            while watch.statuses["dana"].text != "back soon":
                await anext(watch.stream)
            await shown(watch, UserStatus.AWAY, devices=3)
            await phone.set_intent("")
            await shown(watch, UserStatus.DND, devices=3)
        await shown(watch, UserStatus.OFFLINE, devices=0)


asyncio.run(main(*sys.argv[1:] or ["ws://127.0.0.1:4000"]))
