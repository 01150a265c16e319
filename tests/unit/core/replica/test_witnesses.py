"""When a worker may delete the files of keepers that have ended."""

from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.messages import RollCall
from presence_actors.core.replica.roll import keeper_of
from presence_actors.core.replica.witnesses import Witnesses
from tests.unit.core.builders import W0, W1, at
from tests.unit.core.replica.test_roll import custody


def test_an_earlier_file_is_needed_until_the_end_of_its_claim_is_saved() -> None:
    witnesses, peer = Witnesses(W0, shards=1, knobs=Knobs(), now=at(0)), keeper_of(W1)
    witnesses.note_cluster(ClusterChanged([], witnesses={W0: "x", W1: "y"}), at(0))
    witnesses.note_roll([custody("ended", ["ended"], at=10_000)], at(0))
    found = []
    for peer_at in (12_000, 18_000):
        witnesses.note_call(W1, RollCall(custody(peer, [peer], at=peer_at), 0), at(0))
        found.append(witnesses.is_whole)
        witnesses.begin_save()
        witnesses.end_save(is_saved=True)
        found.append(witnesses.is_whole)
    assert found == [False, False, False, True]
