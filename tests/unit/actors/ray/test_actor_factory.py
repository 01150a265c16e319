"""Which of Ray's nodes may host actors."""

import ray

from presence_actors.actors.ray import actor_factory


def test_nodes_without_cpus_are_excluded_by_the_labels_that_only_they_have(monkeypatch) -> None:
    nodes = [
        {
            "Alive": True,
            "Resources": {"CPU": cpus},
            "Labels": {"ray.io/node-id": name, "ray.io/node-group": group},
        }
        for name, group, cpus in [("1", "head", 0), ("2", "workers", 2), ("3", "workers", 0)]
    ]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    assert actor_factory._usable_selector() == {
        "ray.io/node-id": "!in(1,3)",
        "ray.io/node-group": "!in(head)",
    }
