"""How long a stop watches failing disks."""

from types import SimpleNamespace

from presence_actors.actors.operations import stopping
from presence_actors.config import ClusterConfig


def test_a_peer_counts_as_saving_only_after_its_next_save_was_due(monkeypatch):
    slept = []
    clock = SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)

    def reports(*_):
        troubles = {"w0": "full", "w1": "full" if sum(slept) >= 2 else None}
        return {
            name: SimpleNamespace(disk=SimpleNamespace(trouble=one))
            for name, one in troubles.items()
        }

    def verdict(found, _config):
        return "unsaved" if all(one.disk.trouble for one in found) else None

    monkeypatch.setattr(stopping, "time", clock)
    monkeypatch.setattr(stopping, "unsaved_records", verdict)
    zone = SimpleNamespace(seats=list, config=ClusterConfig(data="data"), inspect_seats=reports)
    assert stopping.Stopping(zone)._wait_until_saved() == "unsaved"
