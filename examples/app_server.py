"""An app server that keeps a door present over HTTP, sets a user's intent, and kicks the user.

You will see a door join a room without a socket, alice's school set her status to "in class", and
alice leave because she was kicked, with the reason that she receives.

    presence up --dev
    python examples/app_server.py [ws://127.0.0.1:4000]
"""

import sys

from presence_actors import Join, Leave, SessionLost
from presence_actors.backend import Backend
from presence_actors.client.blocking import connect

URL = sys.argv[1] if sys.argv[1:] else "ws://127.0.0.1:4000"
school = Backend(URL)

with connect(URL, school.token("watcher")) as watcher, connect(URL, school.token("alice")) as alice:
    room = watcher.observe("school")
    school.publish("janitor", "door", rooms={"school": {"open": True}}, device="door", lease_s=60)
    alice.join("school")
    shown = watcher.watch(["alice"])
    school.set_intent("alice", "dnd", text="in class")
    told = next(status for status in shown if status.text)
    print(f"alice is {told.status}: {told.text}")
    school.set_intent("alice")
    school.kick("alice", reason="go home")
    for event in room:
        match event:
            case Join(entry=entry):
                print(f"+ {entry.key} by {entry.device}")
            case Leave(entry=entry, reason=reason):
                print(f"- {entry.key} ({reason})")
                break
    school.withdraw("janitor", "door")
    try:
        alice.join("yard")
    except SessionLost as lost:
        print(f"alice hears: {lost.reason}")
