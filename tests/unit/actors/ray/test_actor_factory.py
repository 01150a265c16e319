"""Which of Ray's nodes may host actors, and which have ended theirs."""

import pytest
import ray

from presence_actors.actors.ray import actor_factory
from presence_actors.config import ClusterConfig

ID, GROUP = "ray.io/node-id", "ray.io/node-group"


@pytest.fixture(autouse=True)
def nodes(monkeypatch):
    kinds = [("head", {}), ("pool", {"CPU": 2}), ("pool", {}), ("dear", {"CPU": 2, "GPU": 1})]
    nodes = [
        {"NodeID": name, "NodeManagerAddress": name, "Alive": True, "Resources": resources}
        | {"Labels": {ID: name, GROUP: group}}
        for name, (group, resources) in zip("1234", kinds, strict=True)
    ]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    return nodes


def test_unfit_nodes_are_excluded_by_the_labels_that_only_they_have() -> None:
    assert actor_factory._selectors(ClusterConfig()) == [
        {ID: "!in(1,3,4)", GROUP: "!in(dear,head)"},
        {ID: "!in(1,3)", GROUP: "!in(head)"},
    ]


@pytest.mark.parametrize(
    ("label", "draining", "wanted"),
    [("", "", "2"), ("", "2", "4"), (f"{GROUP}=dear", "", "4"), (f"{GROUP}=pool", "2", "")],
)
def test_a_label_names_the_machines_or_else_gpus_come_last(monkeypatch, label, draining, wanted):
    monkeypatch.setattr(actor_factory, "_draining", lambda: {draining: 0})
    assert [*actor_factory.wanted_machines(ClusterConfig(machine_label=label).check())] == [*wanted]


def test_only_the_orderly_end_of_the_gateways_own_node_counts(nodes) -> None:
    for node, reason in zip(nodes, (2, 1, 3, 0), strict=True):
        node.update(NodeManagerAddress="x", DeathReason=reason)
    assert [own for own in "1234" if actor_factory.stopped_machines({"x": own})] == ["2"]
    assert actor_factory.stopped_machines({}) == []


def test_a_machine_that_ray_only_remembers_does_not_count(monkeypatch) -> None:
    def run_on(node, function):
        if node == "2":
            raise ray.exceptions.TaskUnschedulableError("the node is dead")
        return function()

    monkeypatch.setattr(actor_factory, "run_on", run_on)
    assert actor_factory.answering_machines("") == ["4"]
