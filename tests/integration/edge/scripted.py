"""A gateway with a scripted machine, and clients for it."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from typing import Any, Self

import aiohttp
import jwt
import msgspec

from presence_actors.config import SocketLibrary
from presence_actors.core.commands import Explain, Privacy, ReadGroup, ReadPrivacy
from presence_actors.core.effects import Answer, CommandResult, Deliver, GatewayEffect, TopicAnswer
from presence_actors.core.events import (
    ActRequested,
    ClientConnected,
    ClientSent,
    DrainRequested,
    GatewayEvent,
    QueryReceived,
    RefusalSent,
)
from presence_actors.core.explanation import Restrictions, Standing, StatusRule
from presence_actors.core.ids import ConnectionId, NodeName, SessionId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import PeerMessage
from presence_actors.core.vocabulary import (
    ClientMessage,
    Err,
    GroupCounts,
    Hello,
    Ok,
    OwnIntent,
    Ping,
    Pong,
    Quality,
    ServerMessage,
    Set,
    StatusFrame,
    Sub,
    Talk,
    Unset,
    UserStatus,
    Welcome,
)
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.server import EdgeServer
from presence_actors.wire.native import SUBPROTOCOL, encode_client

KEY = b"k" * 32
#: The default timeout of a step.
STEP_SECONDS = 10.0
#: The default socket library of a gateway.
SOCKETS: ContextVar[SocketLibrary] = ContextVar("SOCKETS", default=SocketLibrary.PICOWS)

Story = Callable[[], Coroutine[Any, Any, None]]
Play = Callable[[Story], None]


def expired_token(user: str) -> str:
    """Return a correctly signed token that expired long ago."""
    claims = {"sub": user, "aud": "presence", "iat": 1_000_000_000, "exp": 1_000_000_060}
    return jwt.encode(claims, KEY, algorithm="HS256")


class State(msgspec.Struct, frozen=True):
    """The inspection of the scripted machine."""

    ready: bool
    why: str = "scripted"


class ScriptedMachine:
    """Records its events, and gives the obvious replies of a gateway machine.

    Effects passed to `script` are returned for the next `DrainRequested`.
    """

    backlog, patience_ms, has_lapsed = 0, 2_000, False
    is_flooded = False
    is_awaited = staticmethod(lambda: False)
    unready = property(lambda self: None if self.ready else "starting")

    def __init__(self) -> None:
        self.events: list[GatewayEvent] = []
        self.ready = True
        #: Whether queries and commands stay unanswered.
        #: The nodes that a `Forget` waits for.
        self.awaited: list[str] = []
        self.mute = False
        #: Whether answers are marked as too stale.
        self.stale = False
        #: The error with which commands are refused.
        self.refusal: Err | None = None
        #: Whether the next event raises.
        self.broken = False
        self._script: list[GatewayEffect] = []
        self._told = asyncio.Event()

    def handle(self, event: GatewayEvent, now: Now) -> list[GatewayEffect]:
        """Record the event; answer it."""
        if self.broken:
            raise ZeroDivisionError("as the script has it")
        if isinstance(event, RefusalSent):
            return []  # It only reports to consoles, and `test_console.py` has it.
        self.events.append(event)
        self._told.set()
        match event:
            case DrainRequested():
                script, self._script = self._script, []
                return script
            case ClientSent(connection, message):
                answer = _answer(message, now)
                return [] if answer is None else [Deliver([connection], answer)]
            case QueryReceived():
                return [] if self.mute else [_answer_to(event, stale=self.stale)]
            case ActRequested(act=Explain(user=user)):
                standing = Standing(
                    namespace=event.namespace,
                    watcher=None,
                    gateway=NodeName("a/g0"),
                    at=now.wall,
                    shown=StatusFrame(user=user, status=UserStatus.OFFLINE),
                    rule=StatusRule.NO_ENTRY,
                    entries=[],
                    intent=None,
                    restrictions=Restrictions(),
                    silent=[],
                )
                return [CommandResult(event.request, refusal=self.refusal, standing=standing)]
            case ActRequested(request=request, act=command):
                privacy = (
                    Privacy([], shares_last_seen=True) if isinstance(command, ReadPrivacy) else None
                )
                result = CommandResult(
                    request, now.wall, self.refusal, privacy, self.awaited, intent=OwnIntent()
                )
                if isinstance(command, ReadGroup):
                    result = msgspec.structs.replace(
                        result, counts=GroupCounts(group=command.group)
                    )
                return [] if self.mute else [result]
        return []

    def deadline(self) -> Instant | None:
        """Return None: the machine has no timers."""
        return None

    def inspect(self) -> State:
        """Return a minimal inspection."""
        return State(self.ready)

    def told[Kind](self, kind: type[Kind]) -> list[Kind]:
        """Return the recorded events of one type, oldest first."""
        return [event for event in self.events if isinstance(event, kind)]

    async def until[Kind](self, kind: type[Kind], count: int = 1) -> Kind:
        """Wait for event number `count` of this type, and return it."""
        async with asyncio.timeout(STEP_SECONDS):
            while len(self.told(kind)) < count:
                self._told.clear()
                await self._told.wait()
        return self.told(kind)[count - 1]

    def script(self, *effects: GatewayEffect) -> None:
        """Queue effects for the next `DrainRequested`."""
        self._script.extend(effects)


def _answer(message: ClientMessage | Talk, now: Now) -> ServerMessage | None:
    match message:
        case Hello():
            return Welcome(
                session=SessionId("s1"),
                user="alice",  # type: ignore[arg-type]
                resume=message.resume,
                since=now.wall,
                heartbeat_ms=25_000,
                lease_ms=60_000,
                grace_ms=15_000,
                grace_gateway_ms=30_000,
                server_ms=now.wall,
                gateway="a/g0",
            )
        case Ping():
            return Pong(t=message.t, server_ms=now.wall)
        case Set(id=int() as request) | Sub(id=int() as request) | Unset(id=int() as request):
            return Ok(id=request)
    return None


def _answer_to(query: QueryReceived, *, stale: bool) -> Answer:
    return Answer(
        query.request,
        [
            TopicAnswer(
                topic=topic,
                quality=Quality.COMPLETE,
                silent=[],
                as_of=None,
                entries=[],
                unreachable=[],
                cursor=None,
            )
            for topic in query.topics
        ],
        [
            StatusFrame(user=user, status=UserStatus.OFFLINE, last_seen=WallMs(1))
            for user in query.users
        ],
        stale=stale,
    )


class Client:
    """A minimal client that sends and receives single frames."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket

    async def say(self, frame: str | ClientMessage) -> None:
        """Send one frame."""
        await self.socket.send_str(frame if isinstance(frame, str) else encode_client(frame))

    async def hear(self) -> dict[str, Any]:
        """Return the next frame."""
        heard = await self.socket.receive(STEP_SECONDS)
        assert heard.type is aiohttp.WSMsgType.TEXT, heard
        frame = msgspec.json.decode(heard.data)
        assert isinstance(frame, dict)
        return frame

    async def end(self) -> tuple[int | None, str]:
        """Skip frames until the gateway closes, and return the code and reason."""
        while True:
            heard = await self.socket.receive(STEP_SECONDS)
            if heard.type is not aiohttp.WSMsgType.TEXT:
                return self.socket.close_code, str(heard.extra)

    async def is_served(self) -> bool:
        """Send a ping, and return whether the next frame is its reply."""
        await self.say(Ping(t=77))
        return await self.hear() == {"type": "pong", "t": 77, "server_ms": ANY_NUMBER}


class _AnyNumber:
    """Equal to every number."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, int | float)

    __hash__ = None  # type: ignore[assignment]


ANY_NUMBER = _AnyNumber()


class Gateway:
    """A real server around a scripted machine."""

    def __init__(
        self,
        *,
        key: bytes | None = None,
        limits: EdgeLimits | None = None,
        verifier: TokenVerifier | None = None,
        **options: Any,
    ) -> None:
        self.machine = ScriptedMachine()
        self.sent: list[tuple[NodeName, list[PeerMessage]]] = []
        self.broke: asyncio.Queue[Exception] = asyncio.Queue()
        self.driver = GatewayDriver(
            self.machine,
            verifier=verifier or TokenVerifier(key, is_open=True),
            send_peer=lambda to, messages: self.sent.append((to, messages)),
            on_broken=self.broke.put_nowait,
            limits=limits,
        )
        options.setdefault("sockets", SOCKETS.get())
        self.server = EdgeServer(self.driver, host="127.0.0.1", port=0, **options)
        self.port = 0
        #: Closes the remaining clients on exit.
        self.leftovers = AsyncExitStack()
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        self.port = await self.server.start()
        self._session = aiohttp.ClientSession()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.leftovers.aclose()
        await self.http.close()
        await self.server.stop()

    @property
    def http(self) -> aiohttp.ClientSession:
        """An HTTP client session."""
        assert self._session is not None
        return self._session

    @property
    def url(self) -> str:
        """The server's base URL."""
        return f"http://127.0.0.1:{self.port}"

    async def get(self, path: str, **headers: str) -> tuple[int, Any, dict[str, str]]:
        """Send a GET, and return the status, the body (decoded if JSON) and the headers."""
        names = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self.http.get(self.url + path, headers=names) as response:
            body: Any = await response.read()
            if response.content_type == "application/json":
                body = msgspec.json.decode(body)
            return response.status, body, dict(response.headers)

    async def connect(self, *, protocols: tuple[str, ...] = (SUBPROTOCOL,), **more: Any) -> Client:
        """Connect a client without sending hello."""
        return Client(
            await self.http.ws_connect(
                f"{self.url}/ws", protocols=protocols, max_msg_size=0, **more
            )
        )

    async def greet(
        self, name: str = "alice", *, token: str | None = None, **more: Any
    ) -> tuple[Client, ConnectionId]:
        """Connect a client, send hello and wait for the welcome."""
        client = await self.connect(**more)
        await client.say(Hello(token=token or f"dev:{name}"))
        assert (await client.hear())["type"] == "welcome"
        return client, self.machine.told(ClientConnected)[-1].connection

    def perform(self, *effects: GatewayEffect) -> None:
        """Have the machine return these effects for one event."""
        self.machine.script(*effects)
        self.driver.host.post(DrainRequested("as the script has it"))

    async def refusal(self, **more: Any) -> int:
        """Try to connect, and return the HTTP status of the upgrade."""
        try:
            await self.connect(**more)
        except aiohttp.WSServerHandshakeError as error:
            return error.status
        return 101


@asynccontextmanager
async def witness(gateway: Gateway) -> AsyncIterator[Client]:
    """Connect a second client, and check on exit that it was unaffected."""
    other, _ = await gateway.greet("witness")
    yield other
    assert await other.is_served()
    await other.socket.close()
