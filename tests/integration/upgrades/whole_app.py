"""An app that uses much of the kit and the client, for `test_apps.py`.

It runs with the library of its working folder. Its arguments are the key of tokens, that of
webhooks, the port for those, and the URLs of two nodes. It prints `cut` and `heal` for the service,
and `ok` at its end.
"""

import queue
import sys
import threading
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import presence_actors
from presence_actors import Message, Status
from presence_actors.backend import Backend
from presence_actors.client.blocking import connect

WAIT_S = 30
HOUR = timedelta(hours=1)


def first(events, holds):
    return next(filter(holds, events))


def use_the_kit(backend):
    backend.publish("ann", "door", rooms={"x": {"n": 1}}, profile={"name": "Ann"})
    backend.set_intent("ann", "dnd", text="busy")
    backend.update_intent("ann", text="lunch")
    backend.set_activity("ann", "call", {}, until=HOUR)
    first(backend.changes(users=["ann"]), lambda one: getattr(one, "activities", None))
    ann = backend.statuses(["ann"])["ann"]
    assert (ann.status, ann.text, ann.certain) == ("dnd", "lunch", True)
    assert backend.intent("ann").text == "lunch"
    assert [entry.profile for entry in backend.room("x").who()["ann"]] == [{"name": "Ann"}]
    assert [one.user for one in backend.online()] == ["ann"]
    assert [one.room for one in backend.rooms(prefix="x")] == ["x"]
    backend.when_gone("seat", user="ann", room="x", after_s=60)
    assert backend.cancel_when_gone("seat", user="ann", room="x")
    assert backend.count_online().count == 1
    assert backend.explain("ann")
    backend.clear_activity("ann", "call")
    backend.send("x", "notice")
    backend.block("ann", "bob", "eve")
    backend.unblock("ann", "bob")
    assert backend.blocked("ann") == ["eve"]
    backend.set_privacy("ann", last_seen="nobody")
    assert backend.privacy("ann").last_seen == "nobody"
    backend.withdraw("ann", "door")
    assert backend.absent(["ann"]) == ["ann"]
    backend.kick("ann", revoke=True)
    backend.revoke("ann", room="x")
    backend.revoke_token("t", until=HOUR)
    backend.forget("ann")
    assert backend.forgotten("ann") is not None


def use_the_client(backend, urls, encoding):
    token = backend.token(encoding, join=["y"], say=["y"], users=[encoding], profile={"name": "Cy"})
    with connect(urls, lambda: token, encoding=encoding) as client:
        room, watch = client.join("y", {"n": 1}), client.watch([encoding])
        client.set_intent("dnd")
        client.set_activity("game", {})
        client.refresh()
        client.suspend()
        client.resume()
        room.listen()
        room.send("wave", echo=True)
        while not isinstance(message := room.stream.get(WAIT_S), Message):
            pass
        assert (message.user, [*room.who()]) == (encoding, [encoding])
        while watch.statuses[encoding].status != "dnd":
            watch.stream.get(WAIT_S)


def receive_webhooks(port):
    """Return an iterator over the headers and bodies of the requests to a port."""
    requests = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            requests.put((dict(self.headers), self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

    threading.Thread(
        target=HTTPServer(("127.0.0.1", port), Handler).serve_forever, daemon=True
    ).start()
    return iter(lambda: requests.get(timeout=WAIT_S), None)


def follow_a_leave_during_a_cut(backend, url, requests):
    def webhook(status, *, certain):
        for headers, body in requests:
            change = backend.read_webhook(headers, body)
            if (change.user, change.status, change.certain) == ("gus", status, certain):
                return

    def shown(user, status, *, certain):
        wanted = (user, status, certain)
        first(statuses, lambda one: (one.user, one.status, one.certain) == wanted)
        read = backend.statuses([user])[user]
        assert (read.user, read.status, read.certain) == wanted

    statuses = (one for one in backend.changes(users=["gus", "nobody"]) if isinstance(one, Status))
    with connect(url, backend.token("gus")):
        shown("gus", "online", certain=True)
        webhook("online", certain=True)
        print("cut", flush=True)  # noqa: T201
        shown("nobody", "offline", certain=False)
    shown("gus", "offline", certain=False)
    webhook("offline", certain=False)
    print("heal", flush=True)  # noqa: T201
    shown("gus", "offline", certain=True)
    webhook("offline", certain=True)


def main(key, webhook_key, port, *urls):
    assert Path(presence_actors.__file__).is_relative_to(Path.cwd())
    requests = receive_webhooks(int(port))
    with Backend(urls[0], key=key, webhook_key=webhook_key) as backend:
        use_the_kit(backend)
        for encoding in ("json", "msgpack"):
            use_the_client(backend, urls, encoding)
        follow_a_leave_during_a_cut(backend, urls[0], requests)
    print("ok")  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
