"""One server knows which records it should find, and gets them back from its backups."""

import re
import shutil
import threading
from pathlib import Path
from urllib.request import urlopen

import pytest

from presence_actors.actors.backups import keeper, recall
from presence_actors.backend import Backend
from presence_actors.embedded import Server
from presence_actors.errors import Unavailable, UsageError
from presence_actors.storage.backup_home import BackupHome
from tests.integration.cli.conftest import Operator
from tests.integration.free_ports import first_of_free_ports

pytestmark = pytest.mark.sockets


@pytest.fixture
def home(tmp_path: Path) -> Path:
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


@pytest.fixture
def start(tmp_path: Path, home: Path):
    return lambda data="data", **more: Server(data=tmp_path / data, backups=str(home), **more)


def hide(server: Server, user: str = "ann") -> None:
    server.backend.set_intent(user, "invisible")


def is_hidden(server: Server, user: str = "ann") -> bool:
    return server.backend.intent(user).status == "invisible"


def test_a_clean_stop_is_restored_into_an_empty_folder_of_any_shape(start, home) -> None:
    with start() as server:
        hide(server)
    with start("other", nodes=2, shards=3) as server:
        assert is_hidden(server)
        assert not BackupHome(str(home), "a").look().is_marked
        hide(server, "ben")
    with start() as server:  # Its folder is older than the backups.
        assert is_hidden(server, "ben")


def test_after_a_crash_the_start_says_how_old_the_backup_is(start, home, tmp_path) -> None:
    with start() as server:
        hide(server)
    with start() as server:
        hide(server, "ben")
        shutil.copytree(home, tmp_path / "at the crash")
    shutil.rmtree(home)
    (tmp_path / "at the crash").rename(home)
    with pytest.raises(UsageError, match=r"16 of 16 shards .* newest backup is of 2"):
        start("other").start()
    before = sorted(home.iterdir())
    with start("other", open_shards=True) as server:
        assert not is_hidden(server)
    assert sorted(home.iterdir()) == before, "an empty service has touched the backups"


def test_a_forgotten_user_is_gone_from_all_backups_after_seven_days(start, home, monkeypatch):
    def naming(user: str) -> int:
        return sum(user.encode() in one.read_bytes() for one in home.iterdir())

    with start() as server:
        hide(server, "annabel")
    with start() as server:
        server.backend.forget("annabel")
    assert naming("annabel")
    later = keeper._now() + 7 * 24 * 3_600_000
    monkeypatch.setattr(keeper, "_now", lambda: later)
    with start():
        pass
    assert not naming("annabel")


def test_a_home_that_is_not_there_is_not_taken_for_empty(start, home) -> None:
    home.rmdir()
    with pytest.raises(UsageError, match=r"backups are out of reach: .*home does not exist"):
        start().start()


@pytest.mark.slow
def test_while_the_home_hangs_only_confirmations_wait(start, home, monkeypatch) -> None:
    with start() as server:
        hide(server)
    answers, look = threading.Event(), BackupHome.look
    monkeypatch.setattr(BackupHome, "look", lambda one: answers.wait(60) and look(one))
    monkeypatch.setattr(recall, "_LOOK_SECONDS", 0.1)
    monkeypatch.setattr(keeper, "_CALL_SECONDS", 0.5)
    with start() as server:
        assert is_hidden(server)
        with (
            Backend(server.url, key=server.token_key, timeout_s=12) as kit,
            pytest.raises(Unavailable),
        ):
            kit.set_intent("ben", "invisible")
        assert is_hidden(server, "ben")
        with urlopen(server.metrics_urls[0]) as metrics:  # noqa: S310  # the server's own
            assert re.search(r'presence_trouble{.*kind="backups".*} 1', metrics.read().decode())
        answers.set()
        hide(server, "cat")
        assert not look(BackupHome(str(home), "a")).is_marked


@pytest.mark.slow
def test_serve_misses_the_records_of_its_last_run(tmp_path, home) -> None:
    operator, port = Operator(tmp_path / "state"), first_of_free_ports(1)

    def serve(data: str, *more: str) -> list[str]:
        flags = ["--dev", f"--port={port}", "--metrics-port=off", f"--data={tmp_path / data}"]
        return ["serve", *flags, *more]

    def run(words: list[str], *commands: str) -> list[str]:
        with operator.begin(*words) as process:
            try:
                assert "serving at" in process.stdout.readline(), process.stderr.read()
                done = [operator.run(*one.split()) for one in (*commands, "down")]
            finally:
                process.kill()
        assert [one.stderr for one in done if one.returncode] == []
        return [one.stdout for one in done]

    run(serve("data"), "set ann dnd")
    shutil.copytree(tmp_path / "data", tmp_path / "older")
    run(serve("data"), "set ben invisible", f"backup {home}")
    for wrong in ("elsewhere", "older"):
        refused = operator.run(*serve(wrong))
        assert (refused.returncode, "may have records that are not in" in refused.stderr) == (
            2,
            True,
        )
    assert operator.run("restore", str(home), "--data", str(tmp_path / "new")).returncode == 0
    assert "intents: 2" in run(serve("new"), f"backup {home}")[0]
    assert "intents: 0" in run(serve("none yet", "--open-shards"), f"backup {tmp_path}/file")[0]
