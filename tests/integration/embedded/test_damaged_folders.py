"""Whatever happens to a data folder, the service has all records, or names the loss and waits."""

import contextlib
import shutil
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from presence_actors import UsageError
from presence_actors.actors.backups.copying import read_backup
from presence_actors.embedded import Server

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

FILE, LOG = "a.w0.sqlite", "a.w0.sqlite-wal"
USERS = [f"user{number}" for number in range(30)]


def records_in(folder):
    return {
        (row.key, row.epoch, row.value)
        for path in folder.glob("*.sqlite")
        for shard in read_backup(path)
        for row in shard.records
    }


def hide(server, users):
    for user in users:
        server.backend.set_intent(user, "invisible", text=100 * "t")
        server.backend.block(user, "eve")
        server.backend.revoke(user, room="secret")


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    """Return the parent of one folder as `old`, `crashed` and `stopped`, and of an `other`."""
    root = tmp_path_factory.mktemp("folders")
    stopped = root / "stopped"
    with Server(data=stopped, shards=4) as server, Server(data=root / "others", shards=4) as other:
        hide(server, USERS[:15])
        hide(other, USERS[:1])
        shutil.copytree(root / "others", root / "other")
    shutil.copytree(stopped, root / "old")
    with Server(data=stopped, shards=4) as server:
        hide(server, USERS[15:])
        server.backend.set_activity("user0", "a", {"b": "chess"}, until=1_000 * time.time() + 9e6)
        time.sleep(5)  # A log that is lost takes the last 2 s with it, as a power cut does.
        shutil.copytree(stopped, root / "crashed")
    return root


def cut_short(path, draw, _folders):
    content = path.read_bytes()
    length = draw.randrange(len(content) + 1)
    path.write_bytes(content[: draw.choice([length, length // 4096 * 4096, -1, 0])])


def flip_byte(path, draw, _folders):
    content = bytearray(path.read_bytes())
    # Beyond the header, where a greater version would be refused as that of a later release.
    if used := [place for place, byte in enumerate(content) if byte and place >= 100]:
        content[draw.choice(used) - draw.randrange(3)] ^= 1 << draw.randrange(8)
        path.write_bytes(content)


def remove(path, _draw, _folders):
    path.unlink()


def add_foreign_log(path, _draw, folders):
    shutil.copy(folders / "other" / LOG, path.parent)


@pytest.mark.long
@pytest.mark.timeout(600)
@settings(max_examples=max(100, settings().max_examples))
@given(
    state=st.sampled_from(["stopped", "crashed"]),
    damages=st.lists(
        st.tuples(
            st.sampled_from([flip_byte, flip_byte, cut_short, remove, add_foreign_log]),
            st.sampled_from([FILE, FILE, LOG]),
        ),
        min_size=1,
        max_size=2,
    ),
    draw=st.randoms(use_true_random=True),
)
def test_a_start_has_all_records_or_names_the_file(folders, state, damages, draw):
    shutil.rmtree(folder := folders / "damaged", ignore_errors=True)
    shutil.copytree(folders / state, folder)
    for damage, name in damages:
        with contextlib.suppress(FileNotFoundError):
            damage(folder / name, draw, folders)
    try:
        Server(data=folder, shards=4).start().stop()
    except UsageError:
        # A service manager starts it again at once.
        with pytest.raises(UsageError, match=f"{FILE}.*open-shards"):
            Server(data=folder, shards=4).start().stop()
    else:
        assert records_in(folder) == records_in(folders / "stopped")


def test_a_crash_alone_loses_nothing(folders, tmp_path):
    shutil.copytree(folders / "crashed", folder := tmp_path / "data")
    Server(data=folder, shards=4).start().stop()
    assert len(records_in(folder)) == 4 * len(USERS) + 1


def test_an_old_copy_under_the_log_of_a_crash_is_refused_and_kept(folders, tmp_path):
    for name in ("crashed", "old"):
        shutil.copytree(folders / name, tmp_path, dirs_exist_ok=True)
    with pytest.raises(UsageError, match="-wal file belongs to another copy"):
        Server(data=tmp_path, shards=4).start().stop()
    assert next(tmp_path.glob("*.damaged-*Z")).read_bytes() == (folders / "old" / FILE).read_bytes()


def test_a_bad_record_costs_only_itself(folders, tmp_path):
    whole = (folders / "stopped" / FILE).read_bytes()
    (tmp_path / FILE).write_bytes(whole.replace(b"chess", b"chest"))
    with pytest.raises(UsageError, match=r"invalid records: 1 activity\)"):
        Server(data=tmp_path, shards=4).start().stop()
    Server(data=tmp_path, shards=4, open_shards=True).start().stop()
    ((key, _, _),) = records_in(folders / "stopped") - records_in(tmp_path)
    assert key[1:] == ("user0", "activity/a")


def test_two_nodes_of_one_process_leave_each_others_files_alone(folders, tmp_path, caplog):
    shutil.copy(folders / "stopped" / FILE, tmp_path)
    for _ in range(2):
        Server(data=tmp_path, shards=4, nodes=2).start().stop()
    assert "DiskIncident" not in caplog.text
