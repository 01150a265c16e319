"""A data folder shows who has ended in it, and a copy shows nothing."""

import shutil

from presence_actors.storage import claims
from presence_actors.storage.claims import claimed, read_claims
from tests.project_files import ROOT


def found(folder):
    return [(one.node, one.address, one.has_ended) for one in read_claims(folder, "a")]


def test_a_claim_ends_with_its_process_and_is_void_in_a_copy(tmp_path):
    with claimed(tmp_path / "old", "a/g0/01", "x"):
        shutil.copytree(tmp_path / "old", tmp_path / "copy")
        assert found(tmp_path / "old") == [("a/g0/01", "x", False)]
        assert found(tmp_path / "copy") == found(tmp_path / "missing") == []
    moved = (tmp_path / "old").rename(tmp_path / "new")
    (moved / "a.g1.x.claim").write_text("{")
    with claimed(moved, "a/g0/02", "y"):
        assert found(moved) == [("a/g0/01", "x", True), ("a/g0/02", "y", False)]


def test_a_claim_of_version_1_is_read_for_ever(monkeypatch):
    monkeypatch.setattr(claims, "_inode_of", lambda _file: "12:5d1e09c400000000")
    assert found(ROOT / "tests/golden/claim-v1") == [("a/g0/01", "10.0.0.2", True)]
