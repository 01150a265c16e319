"""A tenant of a real server with something of everything to lose, and what a call does to it."""

import itertools
import json
import re
import time

import jwt

from presence_actors.backend import Backend, RequestRefused
from presence_actors.core.grants import Action
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.signing.webhooks import signature, webhook_keys
from presence_actors.wire.permit_claims import is_permit
from tests.integration.polling import until

USERS = ("alice", "bob", "carl", "eve", "ivy")
ROOMS = ("a", "b", "c")
_DAY_S = 86_400
_NAMES = re.compile(rf"\b({'|'.join([*USERS, 'b', 'lock', 'elsewhere'])})\b")
_numbers = itertools.count()


class Scene:
    """Alice has two devices in room `a`, Bob is in `b`, Carl in none, and Ivy is invisible."""

    def __init__(self, server):
        self.server, self.namespace = server, f"n{next(_numbers)}"
        self.kit = kit = Backend(server.urls, key=server.token_key, namespace=self.namespace)
        kit.set_intent("ivy", "invisible")
        devices = [("alice", "desk", "a"), ("alice", "phone", "a"), ("bob", "desk", "b")]
        for user, name, room in [*devices, ("ivy", "desk", "a"), ("carl", "desk", "")]:
            kit.publish(user, name, rooms={room: {}} if room else {}, device=name, lease_s=3_600)
        kit.block("alice", "eve", "carl")
        kit.set_group("team", ["alice", "bob"])
        kit.set_privacy("alice", last_seen="nobody")
        for name in ("call", "walk"):
            kit.set_activity("alice", name, {}, until=_ms_from_now(_DAY_S))
        for names in ({"user": "alice", "room": "a"}, {"user": "alice"}, {"room": "a"}):
            kit.when_gone("seat", **names, after_s=_DAY_S)
        kit.when_gone("lock", user="bob", room="b", after_s=_DAY_S)
        self._readers = {user: self._reader(user) for user in ("alice", "bob")}
        #: The names of the first entries, which are the same in every scene, unlike their refs.
        rooms = self._settled_rooms().values()
        self._entries = {entry.ref: entry.device for room in rooms for entry in room.entries}
        self.untouched = self.facts()

    def signed(self, user, **claims):
        """Return a token that is old enough to be revoked by a call of this second."""
        now = int(time.time())
        own = {"sub": user, "aud": "presence", "ns": self.namespace, "jti": f"of-{user}"}
        times = {"iat": now - 5, "exp": now + 3_600}
        return jwt.encode(own | times | claims, self.server.token_key)

    def _reader(self, user):
        reader, token = Backend(self.server.urls), self.signed(user, scope="presence:read")
        reader._gateways.token = lambda: token
        return reader

    def values(self, user):
        """Return what the table's `$` texts stand for, in both languages."""
        gone = {"id": "lock", "namespace": "elsewhere", "user": "bob"}
        body, now = json.dumps({"type": "presence.gone", "data": gone}), int(time.time())
        (key,) = webhook_keys(self.server.webhook_key)
        proof = signature(key, id="m", timestamp=now, body=body.encode())
        opened = {"rooms": {"join": ["a", "c"], "say": ["c"]}, "users": ["bob", "carl"]}
        opened["presence_groups"] = ["team"]
        return {
            "$url": self.server.url,
            "$key": self.server.token_key.decode(),
            "$hook_key": self.server.webhook_key.decode(),
            "$namespace": self.namespace,
            "$token": self.signed(user, **opened),
            "$permit": self.signed(user, aud="presence-permit", **opened),
            "$soon": _ms_from_now(600),
            "$ref": next(ref for ref, name in self._entries.items() if name == "phone"),
            "$headers": {
                "webhook-id": "m",
                "webhook-timestamp": str(now),
                "webhook-signature": proof,
            },
            "$body": body,
        }

    def facts(self):
        """Return what is there, hidden or open, and whose loss would be an end or a leak."""
        kit = self.kit
        rooms = self._settled_rooms()
        statuses, intent, facts = kit.statuses(USERS), kit.intent("alice"), set()
        for user, status in statuses.items():
            facts |= {f"{user} is there"} if status.devices else set()
            facts |= {f"{user} does {name} {data}" for name, data in status.activities.items()}
        for name, room in rooms.items():
            facts |= {
                f"{entry.key} is in {name} as {self._entries.get(entry.ref, entry.ref)}"
                for entry in room.entries
            }
        facts |= {f"alice hides from {user}" for user in kit.blocked("alice")}
        facts |= {f"bob shows to {user}" for user in {*USERS} - {*kit.blocked("bob")}}
        facts |= {f"{user} is a member" for user in kit.group_members("team")}
        triggers = list(kit.triggers())
        facts |= {f"{one.id} waits for {one.user} in {one.room}" for one in triggers}
        new = [one for one in triggers if one.id not in ("seat", "lock")]
        ivy = kit.intent("ivy")
        holds = {
            "ivy is invisible, without an end": (ivy.status, ivy.until) == ("invisible", None),
            "ivy is offline": statuses["ivy"].status == "offline",
            "alice has no text without an end": not intent.text or intent.until,
            "alice hides when she was last seen": kit.privacy("alice").last_seen == "nobody",
            "each new trigger has a user and a room": all(one.user and one.room for one in new),
            "each new trigger waits an hour": all(one.after_ms >= 3_600_000 for one in new),
        }
        return facts | {fact for fact, is_true in holds.items() if is_true} | self._access()

    def _settled_rooms(self):
        """Return the rooms, once reads show a write that follows all earlier ones in the shard."""
        meta = {"turn": next(_numbers)}
        self.kit.publish("marker", "desk", rooms=dict.fromkeys(ROOMS, meta), lease_s=3_600)

        def read():
            rooms = self.kit.read_rooms(ROOMS)
            metas = [[entry.meta for entry in room.entries] for room in rooms.values()]
            return rooms if all(meta in found for found in metas) else None

        return until(read, within_s=5, what="the marker shows")

    def _access(self):
        alice, bob = self._readers.values()
        reads = {
            "alice reads a": lambda: alice.room("a"),
            "alice reads b": lambda: alice.room("b"),
            "alice reads bob": lambda: alice.statuses(["bob"]),
            "alice reads carl": lambda: alice.statuses(["carl"]),
            "bob reads a": lambda: bob.room("a"),
        }
        return {fact for fact, read in reads.items() if _is_allowed(read)}

    def effects_of(self, result):
        """Return what the result of a call opens or reveals."""
        if isinstance(result, str) and re.match(r"ey|dev", result):
            return self._opened_by(result)
        if isinstance(result, dict) and "lease_ms" in result:
            return {"lasts longer"} if result["lease_ms"] > 30_000 else set()
        return {f"reveals {name}" for name in _NAMES.findall(json.dumps(result))}

    def _opened_by(self, token):
        if token.startswith("dev"):
            return {"needs no key"}
        verifier = TokenVerifier(self.server.token_key, is_open=True)
        signed = (verifier.verify_permit if is_permit(token) else verifier.verify)(token)
        topics = [*(f"room:{room}" for room in ROOMS), *(f"user:{user}" for user in USERS)]
        topics += ["group:team", "group:board"]
        effects = {
            f"may {action} {topic}"
            for action, topic in itertools.product(Action, topics)
            if signed.grants is None or signed.grants.allows(action, topic)
        }
        effects |= {f"keeps {room}" for room in ROOMS if room in (signed.keeps or ())}
        effects |= {f"shows in {room}" for room in ROOMS if room in (signed.visible_in or ())}
        holds = {
            "is of another namespace": signed.namespace != self.namespace,
            "lasts longer": signed.expires - signed.issued > 60_000,
            "cannot be revoked alone": not signed.token_id,
        }
        return effects | {effect for effect, is_true in holds.items() if is_true}


def _ms_from_now(seconds):
    return int((time.time() + seconds) * 1_000)


def _is_allowed(read):
    try:
        read()
    except RequestRefused as refused:
        if refused.status not in (401, 403):
            raise
        return False
    return True
