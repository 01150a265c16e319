"""The real code of the last release is upgraded to this one, and is linked with it."""

import contextlib
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from presence_actors import Leave, Message, Update, UsageError
from presence_actors.backend import Backend
from presence_actors.client.blocking import PresenceClient, connect
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.ray.crowd import Crowd
from tests.integration.receiver import WebhookReceiver
from tests.integration.upgrades.installation import COMMAND_S, Installation
from tests.packages import RELEASE, RELEASE_0_4, source_of
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.slow]

KEY = b"thirty-two bytes that guard none"
ACTORS = ["NodeActor", "NodeActor", "SupervisorActor"]
INTENTS = {f"chooser{index}": ("invisible", "dnd")[index % 2] for index in range(16)}
PROFILE, GAME, PUSH = {"role": "mod"}, {"text": "chess"}, {"on": "mobile"}
KIM = ("late", ["mobile"])
ROLL = "restart --rolling --over 1s"
UPGRADE = f"{ROLL} --open"


@pytest.fixture(scope="module")
def new(tmp_path_factory) -> Installation:
    return Installation(ROOT, tmp_path_factory.mktemp("new"))


@pytest.fixture(scope="module")
def old(tmp_path_factory) -> Installation:
    folder = tmp_path_factory.mktemp("old")
    return Installation(source_of(RELEASE, folder), folder / "venv")


@pytest.fixture
def home(tmp_path: Path, new: Installation) -> Iterator[Path]:
    """Yield the operator's folder, and stop the zones that were started from it."""
    (tmp_path / "key").touch(mode=0o600)
    (tmp_path / "key").write_bytes(KEY)
    yield tmp_path
    with contextlib.ExitStack() as stops:
        for zone in tmp_path.glob("states/[ab]"):
            stops.callback(new.run, tmp_path, f"down --zone {zone.name}")


def up(release: Installation, home: Path, options: str = "", *, nodes: int = 2) -> list[str]:
    """Start a zone, and return the URLs of its gateways."""
    port = first_of_free_ports(nodes)
    common = f"--nodes {nodes} --port {port} --shards 4 --metrics-port 0 --jwt-key-file key"
    release.run(home, f"up {common} {options}")
    return [f"ws://127.0.0.1:{port + index}" for index in range(nodes)]


def client(urls: list[str], user: str) -> PresenceClient:
    return connect(urls, mint(user, key=KEY))


def store_intents(urls: list[str]) -> None:
    """Set intents of users without a session, so that no client can send them again."""
    with Backend(urls, key=KEY) as backend:
        for user, status in INTENTS.items():
            backend.set_intent(user, status, text=f"text of {user}")


def assert_intents_apply(urls: list[str]) -> None:
    """An invisible user must look like an absent one: `offline`, or `unknown` after a stop."""

    def apply() -> bool:
        shown = {user: (one.status, one.text) for user, one in watch.statuses.items()}
        absent = shown.pop("nobody", None)
        return shown == {
            user: absent if status == "invisible" else (status, f"text of {user}")
            for user, status in INTENTS.items()
        }

    with contextlib.ExitStack() as clients:
        for user in INTENTS:
            clients.enter_context(client(urls, user))
        watch = clients.enter_context(client(urls, "watcher")).watch([*INTENTS, "nobody"])
        until(apply, within_s=5, what="the intents apply")


def store_activities(urls: list[str]) -> None:
    """Store activities of absent users, and a block that has a copy of one."""
    with Backend(urls, key=KEY) as backend:
        for user in ("ann", "zoe"):
            backend.set_activity(user, "push", PUSH, until=timedelta(1), offline=True)
        backend.block("ann", "eve")


def store_times_of_commands(urls: list[str]) -> None:
    """Store each kind of row that has the time of its command. Kim then has the text `late`."""
    with Backend(urls, key=KEY) as backend:
        backend.block("kim", "max")
        backend.unblock("kim", "max", "never blocked")
        backend.set_intent("kim", "dnd", text="early")
        backend.update_intent("kim", text="late")
        for device in ("web", "mobile"):
            backend.publish("kim", "door", device=device, lease_s=COMMAND_S)


def assert_kim_shows(urls: list[str]) -> None:
    with client(urls, "max") as watching:
        watch = watching.watch(["kim"])
        until(
            lambda: [(one.text, one.devices) for one in watch.statuses.values()] == [KIM],
            within_s=5,
            what="kim shows",
        )


def assert_activities(urls: list[str], watcher: str, **expected: dict) -> None:
    with client(urls, watcher) as watching:
        watch = watching.watch([*expected])
        until(
            lambda: (
                {
                    user: one.activities
                    for user, one in watch.statuses.items()
                    if one.status != "unknown"
                }
                == expected
            ),
            within_s=5,
            what="the activities show",
        )


@contextlib.contextmanager
def player(urls: list[str]) -> Iterator[PresenceClient]:
    """Yield a client in the room `club` that has a profile and an activity."""
    with connect(urls, mint("bob", key=KEY, profile=PROFILE)) as bob:
        bob.set_activity("game", GAME)
        bob.join("club")
        yield bob


def go_back(old: Installation, home: Path, urls: list[str]) -> None:
    """Roll back under a player, who must lose nothing."""
    with player(urls), client(urls, "eve") as eve:
        room, watch = eve.join("club"), eve.watch(["bob"])

        def shown() -> tuple[list, list]:
            profiles = [one.profile for one in room.entries.values() if one.key == "bob"]
            return profiles, [(one.status, one.activities) for one in watch.statuses.values()]

        playing = [PROFILE], [("online", {"game": GAME})]
        until(lambda: shown() == playing, within_s=5, what="bob plays")
        events = eve.events()
        old.run(home, ROLL)
        until(lambda: shown() == playing, within_s=5, what="bob stays")
        room.update(is_last=True)
        while not (isinstance(event := events.get(timeout_s=5), Update) and event.entry.meta):
            assert not isinstance(event, Leave)
            assert getattr(event, "status", None) != "offline"


def refusal(release: Installation, home: Path, command: str, capfd) -> str:
    with pytest.raises(subprocess.CalledProcessError):
        release.run(home, command)
    return capfd.readouterr().err


def test_clients_notice_no_rolling_upgrade_and_intents_survive_it(old, new, home, capfd) -> None:
    urls = up(old, home)
    store_intents(urls)
    with Crowd(urls, KEY).running() as crowd:
        assert "--open to keep that, or --closed" in refusal(new, home, ROLL, capfd)
        assert (old.actors(), new.actors()) == (ACTORS, [])
        assert crowd.check() == 0
        new.run(home, UPGRADE)
        assert (old.actors(), new.actors()) == ([], ACTORS)
        assert 1 <= crowd.check() <= 2
        assert_intents_apply(urls)
        assert crowd.check() == 0


@pytest.mark.long
def test_an_upgrade_is_taken_back_and_the_files_then_open_in_this_release(old, new, home) -> None:
    urls = up(old, home)
    store_intents(urls)
    with Crowd(urls, KEY).running() as crowd:
        new.run(home, UPGRADE)
        assert 1 <= crowd.check() <= 2
        store_activities(urls)
        go_back(old, home, urls)
        assert (old.actors(), new.actors()) == (ACTORS, [])
        assert 1 <= crowd.check() <= 2
        with Backend(urls, key=KEY) as backend:
            backend.forget("zoe")
            until(lambda: backend.forgotten("zoe").done, within_s=30, what="zoe is erased")

    # Now they can only come from the files.
    new.run(home, "down")
    urls = up(new, home, "--open")
    assert_intents_apply(urls)
    # Absent users are `unknown` for a while after a stop, so these two connect.
    with client(urls, "ann"), client(urls, "zoe"), Backend(urls, key=KEY) as backend:
        assert_activities(urls, "max", ann={"push": PUSH}, zoe={})
        assert backend.blocked("ann") == ["eve"]


@pytest.mark.long
def test_an_upgrade_that_fails_with_open_files_returns_to_0_5(old, new, home, capfd) -> None:
    broken = Installation(ROOT, home / "broken")
    with (broken.packages / "presence_actors/actors/seats/gateway.py").open("a") as file:
        file.write("async def fail(_):\n await asyncio.sleep(3); raise RuntimeError('bad')\n")
        file.write("import asyncio; HostedGateway.start = fail\n")
    urls = up(old, home)
    store_intents(urls)
    with Crowd(urls, KEY).running() as crowd:
        assert "so 0.5.0" in refusal(broken, home, UPGRADE, capfd)
        assert (old.actors(), broken.actors()) == (ACTORS, [])
        assert crowd.check(after_crash=True) <= 1
        assert_intents_apply(urls)
        new.run(home, UPGRADE)
        assert (old.actors(), new.actors()) == ([], ACTORS)
        assert_intents_apply(urls)


@pytest.mark.long
@pytest.mark.parametrize(("start", "choice"), [("--closed", ""), ("", "--closed")])
def test_a_cluster_that_was_or_gets_closed_stays_so_also_back_in_0_5(old, new, home, start, choice):
    urls = up(old, home, start)
    with connect(urls, mint("ann", key=KEY, join=["hall"])) as ann:
        room = ann.join("hall")
        for release, command in ((new, f"{ROLL} {choice}"), (old, ROLL)):
            release.run(home, command)
            assert release.actors() == ACTORS
            room.update(after=command)
            with client(urls, "eve") as eve, pytest.raises(UsageError, match="may not join"):
                eve.join("hall")


@pytest.mark.long
def test_writes_are_confirmed_while_both_releases_run_and_outlast_a_stop(old, new, home) -> None:
    urls, blocked, mixed = up(old, home), [], 0
    with contextlib.ExitStack() as stack:
        backends = [stack.enter_context(Backend(one, key=KEY)) for one in (urls, urls[::-1])]
        rolling = stack.enter_context(ThreadPoolExecutor()).submit(new.run, home, UPGRADE)
        while not rolling.done():
            for backend in backends:
                blocked.append(user := f"user{len(blocked)}")
                backend.block(user, "eve")
            mixed += "NodeActor" in old.actors() and "NodeActor" in new.actors()
            time.sleep(0.1)
        rolling.result()
    assert mixed > 10
    new.run(home, "down")
    with Backend(up(new, home), key=KEY) as backend:
        assert [user for user in blocked if backend.blocked(user) != ["eve"]] == []


@pytest.mark.long
def test_a_cluster_without_a_key_upgrades_only_with_dev(old, new, home, capfd) -> None:
    port = first_of_free_ports(2)
    old.run(home, f"up --port {port} --shards 4 --metrics-port 0")
    with connect(f"ws://127.0.0.1:{port}", "dev:ann") as ann:
        room = ann.join("hall")
        assert "#choose-a-key-or-development-mode" in refusal(new, home, ROLL, capfd)
        assert (old.actors(), new.actors()) == (ACTORS, [])
        for release, command in ((new, f"{ROLL} --dev"), (old, ROLL)):
            release.run(home, command)
            assert release.actors() == ACTORS
            room.update(after=command)


@pytest.mark.long
def test_a_cluster_of_0_4_is_refused_untouched_and_upgrades_by_a_stop(new, home, capfd) -> None:
    """It speaks the peer protocol of 0.5.0, so its links would not refuse."""
    (folder := home / "0.4.0").mkdir()
    earlier = Installation(source_of(RELEASE_0_4, folder), folder / "venv")
    urls = up(earlier, home)
    store_intents(urls)
    state = (home / "states/a/state.json").read_bytes()
    with Crowd(urls, KEY).running() as crowd:
        with pytest.raises(subprocess.CalledProcessError):
            new.run(home, UPGRADE)
        assert re.search(r"runs release 0\.4\.0.*#come-from-050", capfd.readouterr().err, re.DOTALL)
        assert (earlier.actors(), new.actors(), crowd.check()) == (ACTORS, [], 0)
    assert (home / "states/a/state.json").read_bytes() == state
    new.run(home, "down")
    assert earlier.actors() == []
    assert_intents_apply(up(new, home, "--open"))


def up_apart(old: Installation, home: Path) -> list[str]:
    """Start three workers and two gateways, each in its own process, and store intents."""
    port = first_of_free_ports(2)
    common = f"--port {port} --shards 4 --metrics-port 0 --jwt-key-file key"
    old.run(home, f"up --workers 3 --gateways 2 {common}")
    urls = [f"ws://127.0.0.1:{port + index}" for index in range(2)]
    store_intents(urls)
    return urls


@pytest.mark.long
def test_separate_workers_are_refused_untouched_and_upgrade_by_a_stop(old, new, home, capfd):
    urls = up_apart(old, home)
    actors, state = old.actors(), (home / "states/a/state.json").read_bytes()
    with Crowd(urls, KEY).running() as crowd:
        for command in (UPGRADE, f"{UPGRADE} --nodes 2", "deploy --open --jwt-key-file key"):
            assert "CHANGELOG.md#run-nodes" in refusal(new, home, command, capfd)
        assert (old.actors(), new.actors(), crowd.check()) == (actors, [], 0)
    assert (home / "states/a/state.json").read_bytes() == state
    with client(urls, "ann"):
        new.run(home, "down")
        assert old.actors() == []
    urls = up(new, home, "--open")
    assert "clients from before the restart" in capfd.readouterr().out
    assert_intents_apply(urls)


@pytest.mark.long
def test_separate_workers_become_nodes_in_0_5_and_then_upgrade_unnoticed(old, new, home) -> None:
    urls = up_apart(old, home)
    with Crowd(urls, KEY).running() as crowd:
        old.run(home, "scale --nodes 2 --over 1s")
        assert 1 <= crowd.check() <= 2
        new.run(home, UPGRADE)
        assert (old.actors(), new.actors()) == ([], ACTORS)
        assert 1 <= crowd.check() <= 2
        assert_intents_apply(urls)


@pytest.mark.long
def test_an_upgraded_cluster_becomes_a_pool_and_clients_notice_nothing(old, new, home) -> None:
    port = first_of_free_ports(4)
    common = f"--port {port + 1} --shards 4 --metrics-port 0 --jwt-key-file key"
    old.run(home, f"up --nodes 2 {common}")
    urls = [f"ws://127.0.0.1:{port + index}" for index in (1, 2)]
    store_intents(urls)
    with Crowd(urls, KEY).running() as crowd:
        new.run(home, UPGRADE)
        assert 1 <= crowd.check() <= 2
        new.run(home, f"{ROLL} --nodes-per-machine 3")
        assert (old.actors(), new.actors()) == ([], ["NodeActor", *ACTORS])
        assert 1 <= crowd.check() <= 2
        assert_intents_apply([f"ws://127.0.0.1:{port}"])


@pytest.mark.long
def test_a_zone_of_the_last_release_shares_its_users_with_a_new_one(old, new, home) -> None:
    port = first_of_free_ports(1)
    first = up(old, home, f"--link-port {port}", nodes=1)
    store_intents(first)
    second = up(new, home, f"--open --zone b --join 127.0.0.1:{port}", nodes=1)
    assert old.actors() == new.actors() == ["NodeActor", "SupervisorActor"]
    store_activities(second)
    store_times_of_commands(second)
    assert_kim_shows(first)
    with client(first, "alice") as alice, player(second) as bob:
        rooms = [one.join("hall", {"n": 0}) for one in (alice, bob)]

        def numbers() -> list[int]:
            return [entry.meta["n"] for room in rooms for entry in room.entries.values()]

        until(lambda: numbers() == [0] * 4, within_s=5, what="both see both")
        shown = {"ann": {"push": PUSH}, "bob": {"game": GAME}}
        assert_activities(first, "eve", **shown)
        assert_activities(second, "eve", **shown)
        events = [one.events() for one in (alice, bob)]
        assert_intents_apply(second)
        for room in rooms:
            room.update(n=1)
        until(lambda: numbers() == [1] * 4, within_s=5, what="changes cross in both directions")
        for stream in events:
            while not isinstance(event := stream.get(timeout_s=5), Update):
                assert not isinstance(event, Leave)


@pytest.mark.long
def test_beside_an_old_zone_a_player_who_stays_visible_keeps_her_seat_and_leaks_nowhere(
    old, new, home
) -> None:
    """Eve is at a new gateway, and fay at an old one, whose zone is then upgraded."""
    (home / "hook").touch(mode=0o600)
    (home / "hook").write_bytes(KEY)
    port, players = first_of_free_ports(2), ["eve", "fay"]
    with WebhookReceiver(KEY).in_thread() as app, contextlib.ExitStack() as stack:
        hook, enter = f"--webhook {app.url} --webhook-key-file hook", stack.enter_context
        first = up(old, home, f"--link-port {port} {hook}")
        second = up(new, home, f"--open --zone b --join 127.0.0.1:{port} {hook}", nodes=1)
        earlier, later = backends = [enter(Backend(urls, key=KEY)) for urls in (first, second)]

        def freed() -> list[str]:
            return [data["id"] for _, _, data in app.requests if "id" in data]

        def seated() -> list[list[str]]:
            return [sorted(one.room("table").who()) for one in backends]

        def assert_no_leak() -> None:
            for backend in backends:
                assert [*backend.room("lobby").who()] == []
                assert {one.user for one in backend.online()}.isdisjoint(players)
                assert "lobby" not in [one.room for one in backend.rooms()]
                statuses = backend.statuses(players).values()
                assert [(one.status, one.last_seen) for one in statuses] == [("offline", None)] * 2
            told = (data for _, _, data in app.requests if "id" not in data)
            assert [data for data in told if data["user"] in players] == []

        lobbies = [enter(client(urls, "ann")).observe("lobby") for urls in (first, second)]
        for lobby in lobbies:
            lobby.listen()
        for user in players:
            later.set_intent(user, "invisible")
        until(
            lambda: {earlier.intent(user).status for user in players} == {"invisible"},
            within_s=30,
            what="the intents cross",
        )
        tables = []
        for user, urls, backend in zip(players, (second, first), (later, earlier), strict=True):
            player = enter(connect(urls, mint(user, key=KEY, visible_in=["table"])))
            player.intents().get(timeout_s=30)
            player.join("lobby").send("typing")
            tables.append(player.join("table"))
            backend.when_gone(user, user=user, room="table", after_s=4)
        earlier.when_gone("never came", user="bob", room="table", after_s=6)
        until(lambda: "never came" in freed(), within_s=60, what="bob's seat is freed")
        assert (freed(), seated()) == (["never came"], [players] * 2)
        assert_no_leak()
        for urls, lobby in zip((first, second), lobbies, strict=True):
            with client(urls, "bob") as bob:
                bob.join("lobby").send("last")
                while not isinstance(event := lobby.stream.get(timeout_s=30), Message):
                    assert getattr(event, "user", None) not in players
                assert event.user == "bob"

        new.run(home, f"{UPGRADE} --zone a")
        until(lambda: seated() == [players] * 2, within_s=60, what="both are at their table")
        assert freed() == ["never came"]
        assert_no_leak()
        for table in tables:
            table.leave()
        until(lambda: len(freed()) == 3, within_s=100, what="both seats are freed")
        assert sorted(freed()) == [*players, "never came"]


@pytest.mark.long
def test_a_rolling_upgrade_loses_no_trigger_and_fires_none_early(old, new, home) -> None:
    (home / "hook").touch(mode=0o600)
    (home / "hook").write_bytes(KEY)
    users, after_s, posted_at, left_at = [f"user{index}" for index in range(12)], 40, {}, {}

    async def note(data: dict) -> None:
        posted_at.setdefault(data.get("id"), time.monotonic())

    with WebhookReceiver(KEY, handler=note).in_thread() as app, contextlib.ExitStack() as stack:
        urls = up(old, home, f"--webhook {app.url} --webhook-key-file hook")
        backend = stack.enter_context(Backend(urls, key=KEY))
        rooms = {one: stack.enter_context(client(urls, one)).join(f"of-{one}") for one in users}
        for user in users:
            backend.when_gone(user, user=user, room=f"of-{user}", after_s=after_s)
        rolling = stack.enter_context(ThreadPoolExecutor()).submit(new.run, home, UPGRADE)
        for user, room in rooms.items():  # Before, while and after each node restarts.
            left_at[user] = time.monotonic()
            room.leave()
            time.sleep(3)
        rolling.result()
        until(lambda: posted_at.keys() >= {*users}, within_s=2 * after_s, what="all fire")
    assert min(posted_at[user] - left_at[user] for user in users) >= after_s


@pytest.mark.long
def test_a_user_who_is_forgotten_while_both_releases_run_has_her_trigger_fire(old, new, home):
    """Each shard has a replica on each node, and so one of this release."""
    (home / "hook").touch(mode=0o600)
    (home / "hook").write_bytes(KEY)
    users, forgotten = [f"user{index}" for index in range(40)], []
    with WebhookReceiver(KEY).in_thread() as app, contextlib.ExitStack() as stack:
        urls = up(old, home, f"--webhook {app.url} --webhook-key-file hook")
        backend = stack.enter_context(Backend(urls, key=KEY))
        for user in users:
            backend.when_gone(user, user=user, room=f"of-{user}", after_s=3_600)
        rolling = stack.enter_context(ThreadPoolExecutor()).submit(new.run, home, UPGRADE)
        while users and not rolling.done():
            if "NodeActor" in old.actors() and "NodeActor" in new.actors():
                forgotten.append(users.pop())
                backend.forget(forgotten[-1])
            time.sleep(0.1)
        rolling.result()

        def fired() -> set[tuple[str, str]]:
            return {(data["id"], data["reason"]) for _, _, data in app.requests}

        until(lambda: len(fired()) >= len(forgotten), within_s=60, what="all fire")
        assert (bool(forgotten), fired()) == (True, {(user, "erased") for user in forgotten})
        assert {one.id for one in backend.triggers()} >= {*users}


@pytest.mark.long
def test_the_old_examples_run_with_either_python_client_against_this_gateway(old):
    examples = [old.project / "examples" / name for name in ("many_devices.py", "show_typing.py")]
    with Server(token_key=None) as server:
        for source in (old.project, ROOT):
            environment = {**os.environ, "PYTHONPATH": str(source)}
            for example in examples:
                command = [sys.executable, example, server.url]
                subprocess.run(command, env=environment, timeout=COMMAND_S, check=True)
