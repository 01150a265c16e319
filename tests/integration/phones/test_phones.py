"""Takes the files for Kotlin and Dart through a phone's day, against a server as it is shipped."""

import asyncio
import contextlib
import random
import subprocess
import uuid
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from presence_actors.embedded import Server
from tests.integration.free_ports import first_of_free_ports
from tests.integration.machines.app import eventually
from tests.integration.machines.conftest import require_programs
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long, pytest.mark.timeout(600)]

HERE = Path(__file__).parent
JARS = ":".join(
    f"/usr/share/java/{name}.jar"
    for name in ("com.android.json", "okhttp", "okhttp-urlconnection", "okio")
)
ANN, BOB = "ann / é", "bob, jr+"
#: The gateway names her in another Unicode form than the app does.
ZOE = "zoe\u0308"
ERROR_PAGE = "<html>\r\n<h1>502 Bad Gateway</h1>\r\n</html>\r\n"
BEGIN = "tell foreground; is online; shows online true"
#: Each step is a method of `Day`. Ann has the phone, and Bob is her friend at another node.
CASES = {
    "friends": f"{BEGIN}; bob_leaves; shows offline true; tell close; is offline",
    "own intent": f"{BEGIN}; tell invisible; shows intent invisible; is offline; tell dnd; is dnd",
    "background": f"{BEGIN}; tell background; is away; shows online false; is offline 20; "
    f"stays offline 30; {BEGIN}",
    "a slow token route": "tokens 8; tell foreground; is online 20; shows online true",
    "tokens that expire": f"tokens 3 10; {BEGIN}; stays online 80",
    "a token route that fails": "route down; tell foreground; stays offline 3; route up; is online",
    "background during a token": "tokens 4; tell foreground; stays offline 2; tell background; "
    "never online 35; is offline",
    "background at any moment": f"tokens 1 3; {BEGIN}; flickers; is away; is offline 30; "
    "stays offline 30",
    "a lost network": f"{BEGIN}; network down; shows online false 35; network up; "
    "shows online true 15; stays online 50",
    "background without a network": f"{BEGIN}; network down; tell background; stays online 7; "
    "network up; is away 15; is offline 20",
    "a restart": f"{BEGIN}; restarts; never offline 85; is online; shows online true",
    "a cut": f"{BEGIN}; cut; shows unreachable false; heal; shows online true",
    "a kick": f"{BEGIN}; kick; is offline; stays offline 35; shows online false",
    "an error page for a token": "route page; tell foreground; stays offline 7; opened_no_socket; "
    "route up; is online; shows online true",
    "a token too long to send": "route long; tell foreground; stays offline 3; route up; is online",
    "a friendship ends": f"friends 3; {BEGIN}; unfriends; shows unknown false; shows online true; "
    "bob_leaves; counts 2 offline true",
    "a friendship ends without a token route": f"friends 3; {BEGIN}; route down; unfriends; "
    "stays online 85; route up; shows unknown false; shows online true",
    "a friendship begins": f"{BEGIN}; friends 3; tell foreground; counts 2 offline true",
    "the last friend goes": f"{BEGIN}; friends 0; tell foreground; shows_nobody",
    "an invalid name": f"friends 3; adds_invalid_name; {BEGIN}; counts 1 unknown false",
    "1,000 friends, by permits": f"friends 1000; {BEGIN}; counts 999 offline true; unfriends; "
    "counts 1 unknown false; counts 998 offline true; bob_leaves; counts 999 offline true",
    "expiry, by permits": f"tokens 0 5; {BEGIN}; never_doubts 35; bob_leaves; shows offline true",
    "an error page, by permits": "friends 0; tell foreground; is online; route page; friends 1; "
    "tell foreground; stays online 3; route up; shows online true",
}


@pytest.fixture(params=["kotlin", "dart"])
def app(request, tmp_path):
    """Return the command of the compiled app."""
    if request.param == "dart":
        build = ["dart", "--suppress-analytics", "compile", "kernel", HERE / "app.dart", "-o"]
        run = ["dart", built := tmp_path / "app.dill"]
    else:
        sources, built = [ROOT / "examples/phones/Presence.kt", HERE / "App.kt"], tmp_path / "a.jar"
        build = ["kotlinc", *sources, "-cp", JARS, "-include-runtime", "-d"]
        run = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{built}:{JARS}", "AppKt"]
    require_programs(build[0])
    subprocess.run([*build, built], check=True)
    return run


class Day(contextlib.AsyncExitStack):
    """A server, a phone, its app's token route, and a network that can swallow everything."""

    def __init__(self, folder, *, has_permits):
        super().__init__()
        self._has_permits, self._sockets_opened = has_permits, 0
        #: Ann's friends, as her app and as the backend know them.
        self._listed, self._friends = [BOB], {BOB}
        self._options = {"nodes": 2, "closed": True, "data": folder, "token_key": 32 * "k"}
        self._port, self._lines = first_of_free_ports(2), [""]
        self._delay_s, self._ttl_s, self._route, self._network = 0, 3_600, "up", "up"

    async def begin(self, command):
        await self._serve()
        urls = []
        for handler in (self._relay, self._give_token):
            listener = await asyncio.start_server(handler, "127.0.0.1")
            self.callback(listener.close)
            urls.append(f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}/")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._phone = await asyncio.create_subprocess_exec(*command, **pipes)
        self.push_async_callback(self._phone.wait)
        self.callback(self._phone.kill)
        await self.tell("\n".join([*urls, ANN, "permits" if self._has_permits else "token"]))
        assert await self._phone.stdout.readline() == b"started\n"
        self.callback(asyncio.create_task(self._read_screen()).cancel)

    async def _serve(self):
        self._server = await self.enter_async_context(Server(port=self._port, **self._options))
        self._kit = self._server.backend
        self._bob = await asyncio.to_thread(self._server.connect(BOB, node=1).open)

    async def _read_screen(self):
        async for line in self._phone.stdout:
            self._lines.append(line.decode().strip())

    async def _give_token(self, reader, writer):
        with contextlib.closing(writer):
            target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            await asyncio.sleep(self._delay_s)
            if self._route == "page":
                writer.write(f"HTTP/1.0 502 Bad Gateway\r\n\r\n{ERROR_PAGE}".encode())
            elif self._route != "down":
                text = self._signed(parse_qs(urlsplit(target).query).get("user"))
                padding = 20_000 * "x" if self._route == "long" else ""
                writer.write(f"HTTP/1.0 200 OK\r\n\r\n{text}{padding}\n".encode())

    def _signed(self, asked):
        """Return a permit for the friends among these names, or without names a token."""
        if asked:
            return self._kit.permit(ANN, users=self._friends & {*asked}, ttl_s=self._ttl_s)
        users = [] if self._has_permits else self._friends
        return self._kit.token(ANN, users=users, ttl_s=self._ttl_s)

    async def _relay(self, reader, writer):
        async def copy(source, sink):
            with contextlib.closing(sink):
                while data := await source.read(65_536):
                    if self._network == "up":
                        sink.write(data)

        self._sockets_opened += 1
        with contextlib.closing(writer), contextlib.suppress(OSError):
            back, forth = await asyncio.open_connection("127.0.0.1", self._port)
            await asyncio.gather(copy(reader, forth), copy(back, writer))

    async def _statuses(self, seconds):
        for _ in range(2 * int(seconds)):
            yield (await asyncio.to_thread(self._kit.statuses, [ANN]))[ANN].status
            await asyncio.sleep(0.5)

    async def tell(self, line):
        words = [line, *self._listed] if line == "foreground" else [line]
        self._phone.stdin.write("\t".join(words).encode() + b"\n")

    async def is_(self, status, within_s=10):
        async for found in self._statuses(within_s):
            if found == status:
                break
        assert found == status

    async def stays(self, status, seconds):
        assert {one async for one in self._statuses(seconds)} == {status}

    async def never(self, status, seconds):
        assert status not in {one async for one in self._statuses(seconds)}

    async def shows(self, first, second, within_s=10):
        await self.counts(1, first, second, within_s)

    async def counts(self, number, first, second, within_s=10):
        line = f"{first} {second}"
        await eventually(
            lambda: self._lines[-1].split(";").count(line) == int(number),
            within_s=int(within_s),
            what=f"{number} times {line}",
        )

    async def shows_nobody(self):
        await eventually(lambda: not self._lines[-1], within_s=10, what="an empty list")

    async def never_doubts(self, seconds):
        del self._lines[:-1]
        await asyncio.sleep(int(seconds))
        assert set(self._lines) == {"online true"}

    async def opened_no_socket(self):
        assert self._sockets_opened == 0

    async def friends(self, number):
        others = (str(uuid.UUID(int=one)) for one in range(int(number)))
        self._listed = [BOB, ZOE, *others][: int(number)][::-1]
        self._friends = set(self._listed)

    async def adds_invalid_name(self):
        self._listed.insert(1, 129 * "x")

    async def unfriends(self):
        self._friends.remove(ZOE)
        await asyncio.to_thread(self._kit.revoke, ANN, users=[ZOE])

    async def flickers(self):
        draw = random.Random(0)
        for line in 12 * ["foreground", "background"]:
            await asyncio.sleep(draw.choice([0, 0.005, 0.05, 1]))
            await self.tell(line)

    async def tokens(self, delay_s, ttl_s=3_600):
        self._delay_s, self._ttl_s = int(delay_s), int(ttl_s)

    async def route(self, state):
        self._route = state

    async def network(self, state):
        self._network = state

    async def restarts(self):
        await asyncio.to_thread(self._bob.abandon)
        await asyncio.to_thread(self._server.stop)
        await self.shows("online", "false")
        await self._serve()

    async def bob_leaves(self):
        await asyncio.to_thread(self._bob.close)

    async def cut(self):
        self._server.cut()

    async def heal(self):
        self._server.heal()

    async def kick(self):
        await asyncio.to_thread(self._kit.kick, ANN)


async def test_a_phone_survives_its_day(app, tmp_path):
    """The cases mostly wait, so they run side by side."""
    starting = asyncio.Lock()

    async def play(name):
        async with Day(tmp_path / name, has_permits=name.endswith("by permits")) as day:
            async with starting:
                await day.begin(app)
            for step in CASES[name].split("; "):
                word, *arguments = step.split()
                try:
                    await getattr(day, "is_" if word == "is" else word)(*arguments)
                except AssertionError as error:
                    return f"{name}, at `{step}`: {error}"
        return None

    assert [*filter(None, await asyncio.gather(*map(play, CASES)))] == []
