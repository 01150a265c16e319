"""The app server of a chat with private rooms, friends and blocks. See README.md."""

import sys
import time
from pathlib import Path

import jwt
from aiohttp import ClientSession, web

KEY = Path(sys.argv[1]).read_bytes().strip()
GATEWAY = sys.argv[2] if sys.argv[2:] else "http://127.0.0.1:4000"
PORT = int(sys.argv[3]) if sys.argv[3:] else 8000

# A real app keeps these in its database.
FRIENDS = {"alice": ["bob", "carol"], "bob": ["alice"], "carol": ["alice"]}
MEMBERS = {"lobby": ["alice", "bob", "carol"], "design": ["alice", "bob"]}
#: {room: [(author, text, the users from which the author was hidden then)]}
MESSAGES: dict[str, list[tuple[str, str, list[str]]]] = {room: [] for room in MEMBERS}


def sign(user: str, audience: str, **claims: object) -> str:
    """Return a token or a permit for ten minutes. The page's client asks for the next one."""
    now = int(time.time())
    return jwt.encode({"sub": user, "aud": audience, "iat": now, "exp": now + 600, **claims}, KEY)


def user_of(request: web.Request) -> str:
    """Return the caller. A STAND-IN FOR YOUR LOGIN: it believes the name in the URL."""
    if request.query.get("as") not in FRIENDS:
        raise web.HTTPUnauthorized(text=f"add ?as=NAME, with one of {', '.join(FRIENDS)}")
    return request.query["as"]


def room_of(request: web.Request) -> str:
    """Return the room in the path, if the caller is a member."""
    if user_of(request) not in MEMBERS.get(request.match_info["room"], []):
        raise web.HTTPForbidden(text="you are not a member of this room")
    return request.match_info["room"]


async def hidden_from(user: str, change: object = None) -> list[str]:
    """Return a user's blocks, or apply a change. The presence cluster stores them."""
    token = sign("chat", "presence", scope="presence:privacy")
    async with ClientSession(f"{GATEWAY}/", headers={"Authorization": f"Bearer {token}"}) as http:
        method = "PATCH" if change else "GET"
        response = await http.request(method, f"v1/users/{user}/hidden-from", json=change)
        if not response.ok:
            raise web.HTTPBadGateway(text=await response.text())
        return list((await response.json()).get("hidden_from", []))


async def session(request: web.Request) -> web.Response:
    """Return a login token that opens only the lobby, and a permit for the friend list."""
    user = user_of(request)
    token = sign(user, "presence", rooms={"join": ["lobby"], "say": ["lobby"]})
    permit = sign(user, "presence-permit", users=FRIENDS[user])
    known = {"gateway": GATEWAY, "users": list(FRIENDS), "rooms": list(MEMBERS)}
    return web.json_response({**known, "token": token, "friends": FRIENDS[user], "permit": permit})


async def room_permit(request: web.Request) -> web.Response:
    """Return a permit for a private room."""
    rooms = {"join": [room_of(request)], "say": [room_of(request)]}
    return web.json_response(sign(user_of(request), "presence-permit", rooms=rooms))


async def blocks(request: web.Request) -> web.Response:
    """List the caller's blocks, or change them as in `{"add": ["bob"]}`."""
    change = await request.json() if request.body_exists else None
    return web.json_response(await hidden_from(user_of(request), change))


async def messages(request: web.Request) -> web.Response:
    """Add a message on POST, and return the latest ones that no block keeps from the caller."""
    user, room = user_of(request), room_of(request)
    blocked = await hidden_from(user)
    if request.method == "POST":
        MESSAGES[room].append((user, (await request.text())[:500], blocked))
        del MESSAGES[room][:-100]
    return web.json_response(
        [(by, text) for by, text, but in MESSAGES[room] if user not in but and by not in blocked]
    )


async def page(_request: web.Request) -> web.FileResponse:
    """Return the page."""
    return web.FileResponse(Path(__file__).with_name("index.html"))


app = web.Application()
app.add_routes([web.get("/", page), web.get("/session", session)])
app.add_routes([web.get("/blocks", blocks), web.patch("/blocks", blocks)])
app.add_routes([web.get("/rooms/{room}", messages), web.post("/rooms/{room}", messages)])
app.add_routes([web.get("/rooms/{room}/permit", room_permit)])
web.run_app(app, host="127.0.0.1", port=PORT)
