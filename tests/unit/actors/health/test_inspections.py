"""What operators are told about unsaved records, and about the wait after a restart."""

import time

import pytest

from presence_actors.actors.health.diagnosis import diagnose, notes_of, unsaved_records
from presence_actors.core.views import PeerLag
from presence_actors.storage.driver import DiskInfo
from tests.unit.actors.surveys import WALL, Zone

TIME = time.strftime("%F %T", time.localtime(WALL // 1_000))


@pytest.mark.parametrize(
    "damage",
    [
        lambda zone: zone.change("a/w1", disk=DiskInfo("w1", "broken", [], saved_at=2 * WALL)),
        lambda zone: zone.change_replica("a/w1", ready=False),
        lambda zone: zone.change_replica("a/w1", shard=1),
        lambda zone: zone.change_replica("a/w1", peers=[PeerLag("a/w0", None, True, 9_000)]),
        lambda zone: zone.silence("a/w1", trouble=None),
    ],
    ids=["failing too", "unsynced", "other shard", "cut off", "silent"],
)
def test_a_full_disk_loses_records_unless_a_peer_saves_them(damage) -> None:
    zone = Zone()
    zone.change("a/w0", disk=DiskInfo("w0", "full", [], saved_at=WALL))
    zone.change("a/w1", disk=DiskInfo("w1", None, []))
    assert unsaved_records(zone.seats.values(), zone.config) is None
    damage(zone)
    text = unsaved_records(zone.seats.values(), zone.config)
    assert f"since {TIME}" in text
    assert "in 1 of 16 shards (w0: full" in text


def test_the_wait_after_a_restart_is_a_note_with_its_latest_end() -> None:
    zone = Zone()
    zone.change("a/g0", "view", awaits_clients_until=WALL - 5_000)
    zone.change("a/g1", "view", awaits_clients_until=WALL)
    (note,) = notes_of(zone.survey())
    assert note.startswith(f"waiting until {TIME}")
    assert diagnose(zone.survey()) == []
