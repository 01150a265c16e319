"""Bob types and sends a line: you will see `typing: ['bob']`, his line, and `typing: []`."""

import asyncio
import sys

from presence_actors import Message, Typing, connect


async def main(url: str) -> None:
    """Alice listens in a room, and bob writes to it."""
    async with connect(url, "dev:alice") as alice, connect(url, "dev:bob") as bob:
        hers, his = await alice.join("chat"), await bob.join("chat")
        await hers.listen()
        for _ in "hello":
            await his.keystroke()  # Only one in 3 s is sent.
        await his.send("line", "hello")
        await his.stop_typing()
        async for event in hers:
            match event:
                case Message(user=user, payload=line):
                    print(f"{user}: {line}")
                case Typing(users=users):
                    print("typing:", users)
                    if not users:
                        return


asyncio.run(main(*sys.argv[1:] or ["ws://127.0.0.1:4000"]))
