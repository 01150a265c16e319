"""The problems that `presence status` lists first."""

import msgspec
import pytest

from presence_actors.actors.directory import Description, Inspection, actors_of
from presence_actors.cli.diagnosis import certificate_problems, find_problems, refusals
from presence_actors.cli.tables import tables_of
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId
from presence_actors.core.views import GatewayView, ReplicaView, WorkerView, ZoneView
from presence_actors.links.certificates import CertificateInfo
from presence_actors.links.connection import LinkInfo, SeedInfo


def link(name: str, *, is_open: bool) -> LinkInfo:
    numbers = dict.fromkeys(
        ("queued_bytes", "bytes_in", "bytes_out", "frames_in", "frames_out", "dropped"), 0
    )
    return LinkInfo(
        name=name,
        node=None,
        role=None,
        open=is_open,
        direction="out",
        rtt_ms=None,
        since=None,
        trouble=None if is_open else "no answer",
        **numbers,
    )


def inspection(name: str, view: object, *links: LinkInfo) -> Inspection:
    role = "worker" if "/w" in name else "gateway"
    described = Description(
        NodeName(name), NodeId(f"{name}/00"), role, "host", 1, 1, None, None, None
    )
    return Inspection(described, view, list(links), [])


def worker(name: str, *links: LinkInfo, ready: bool = True, refused: int = 0) -> Inspection:
    replica = ReplicaView(ShardId(0), ready, 0, 0, 1, 0, 0, [], [], "", refused)
    return inspection(name, WorkerView(NodeId(name), ready, [replica]), *links)


def gateway(*zones: ZoneView, ready: bool = True, draining: str | None = None) -> Inspection:
    numbers = dict.fromkeys(
        (
            *("connections", "sessions", "lingering", "subscriptions", "topics"),
            *("heartbeats", "changes_in", "frames_out", "deliveries_out"),
        ),
        0,
    )
    view = GatewayView(
        node=NodeId("a/g0"),
        ready=ready,
        attachments=[],
        zones=list(zones),
        draining=draining,
        **numbers,
    )
    return inspection("a/g0", view)


SILENT = ZoneView(ZoneId("b"), lag_ms=9_000, heard=None, silent=True)
WELL = {
    "worker-0": worker("a/w0", link("a/w1", is_open=True), link("b/w0", is_open=False)),
    "worker-1": worker("a/w1", refused=3),
    "gateway-0": gateway(msgspec.structs.replace(SILENT, silent=False)),
}


@pytest.mark.parametrize(
    ("changes", "troubles"),
    [
        ({}, []),
        ({"worker-1": None}, ["worker-1 does not answer"]),
        (
            {"worker-1": None, "worker-0": worker("a/w0", link("a/w1", is_open=False))},
            ["worker-1 does not answer"],
        ),
        (
            {"worker-0": worker("a/w0", link("a/w1", is_open=False))},
            ["worker-0 has no link with a/w1: no answer"],
        ),
        (
            {"worker-0": worker("a/w0", ready=False)},
            ["worker-0 is not ready: 0 of 1 shards are"],
        ),
        ({"gateway-0": gateway(SILENT)}, ["zone b is silent"]),
        ({"gateway-0": gateway(msgspec.structs.replace(SILENT, zone=ZoneId("retired")))}, []),
        ({"gateway-0": gateway(ready=False)}, ["gateway-0 is not ready"]),
        ({"gateway-0": gateway(ready=False, draining="for a while")}, []),
        (
            {"worker-1": worker("a/w1", refused=4)},
            ["worker-1 refuses deltas from other workers: see its log"],
        ),
    ],
)
def test_each_problem_is_one_sentence(
    changes: dict[str, Inspection | None], troubles: list[str]
) -> None:
    found = find_problems({**WELL, **changes}, ["retired"], refused_before=refusals(WELL))
    assert found == troubles


def test_links_that_tls_keeps_closed_are_one_problem_for_each_zone_or_seed() -> None:
    links = [
        msgspec.structs.replace(link(name, is_open=False), trouble="certificate: it has expired")
        for name in ("b/w0", "b/w1", "retired/w0")
    ]
    seed = SeedInfo(address=("c", 4050), name=None, open=False, code="tls", trouble="no TLS")
    one = worker("a/w0", *links)
    described = msgspec.structs.replace(one.description, seeds=(seed,))
    inspections = {"worker-0": msgspec.structs.replace(one, description=described)}
    assert find_problems(inspections, ["retired"], refused_before={}) == [
        "no link with c:4050: no TLS",
        "no link with zone b: it has expired",
    ]


def test_a_growing_count_of_refused_messages_is_a_problem() -> None:
    view = WorkerView(NodeId("a/w1"), True, [], messages_refused=4)
    found = find_problems({"worker-1": inspection("a/w1", view)}, [], refused_before=refusals(WELL))
    assert found == ["worker-1 refuses deltas from other workers: see its log"]


@pytest.mark.parametrize(
    ("wall", "trouble", "problem"),
    [
        (0, None, None),
        (60_000, None, "the certificate of w expires at 1970-01-01 00:02 UTC; renew it in /c"),
        (120_001, None, "the certificate of w expired at 1970-01-01 00:02 UTC; renew it in /c"),
        (0, "it is unfit", "w keeps its previous certificate, because in /c, it is unfit"),
    ],
)
def test_the_status_shows_a_certificate_and_its_problems(
    wall: int, trouble: str | None, problem: str | None
) -> None:
    info = CertificateInfo(folder="/c", expires=120_000, renew_by=60_000, trouble=trouble)
    inspections = {"w": msgspec.structs.replace(worker("a/w0"), certificate=info), "g": None}
    assert certificate_problems(inspections, wall) == ([problem] if problem else [])
    *_, table = tables_of(inspections)
    assert list(table.columns[1].cells) == ["1970-01-01 00:02 UTC"]


def test_a_silent_node_is_one_problem_that_says_what_its_death_is() -> None:
    """The table names the same seats, and the process of the node that responds."""
    nodes = actors_of(ClusterConfig())
    inspections = {**WELL, "worker-1": None, "gateway-1": None}
    (problem,) = find_problems(inspections, [], refused_before=refusals(WELL), nodes=nodes)
    assert problem.startswith("node-1 does not answer: a node's death takes worker-1 and gateway-1")
    table = next(tables_of(inspections, nodes=nodes))
    assert [[str(cell) for cell in column.cells] for column in table.columns] == [
        ["node-0", "node-1"],
        ["worker-0 and gateway-0", "worker-1 and gateway-1"],
        [str(WELL["worker-0"].description.process_id), "no answer"],
    ]
