"""A presence server for the native protocol that mishandles its first delivery of a change.

Usage: python one_server.py FAULT, with the fault none, drop, corrupt or ghost.
"""

import json
import socket
import sys
from collections import defaultdict

from aiohttp import web

faults = sys.argv[1:]
entries = defaultdict(dict)
subscribers = defaultdict(list)


def frames_of_change(entry):
    diff = {"type": "diff", "updates": [entry]}
    match faults.pop() if faults else "none":
        case "drop":
            return []
        case "corrupt":
            return [diff | {"updates": [entry | {"meta": entry["meta"] | {"mood": "measure"}}]}]
        case "ghost":
            return [diff | {"joins": [entry | {"ref": "ghost"}]}]
    ghost = entry | {"ref": "gone"}  # A leave must remove its entry.
    return [diff | {"joins": [ghost]}, {"type": "diff", "leaves": [{"ref": "gone"}]}]


async def serve(request):
    client = web.WebSocketResponse(protocols=["presence.v1.json"])
    await client.prepare(request)
    async for message in client:
        match json.loads(message.data):
            case {"type": "hello", "token": token}:
                user = token.removeprefix("dev:")
            case {"type": "set", "topic": room, "meta": meta}:
                entry = entries[room][user] = {"ref": user, "key": user, "meta": meta}
                for other in list(subscribers[room]):
                    await other.send_json({"type": "diff", "joins": [entry]})
            case {"type": "sub", "topics": [room]}:
                subscribers[room].append(client)
                await client.send_json({"type": "snap", "state": list(entries[room].values())})
            case {"type": "patch", "topic": room, "meta": meta}:
                entry["meta"] |= meta
                for other in subscribers[room]:
                    for frame in frames_of_change(entry):
                        await other.send_json(frame)
            case {"type": "say", "topic": room, "payload": payload}:
                said = {"type": "message", "ref": user, "user": user, "payload": payload}
                for other in subscribers[room]:
                    await other.send_json(said)
            case {"type": "ping"}:
                await client.send_json({"type": "pong"})
    return client


if __name__ == "__main__":
    app = web.Application()
    app.router.add_get("/ws", serve)
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    web.run_app(app, sock=listener, print=lambda _: print(port, flush=True))  # noqa: T201
