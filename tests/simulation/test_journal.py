"""What a journal of seeds stores, and which files it refuses to resume."""

from pathlib import Path

import pytest

from presence_actors.errors import UsageError
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.journal import Journal
from presence_actors.lab.sim.seeds import run_seed
from presence_actors.lab.sim.verdict import Outcome, Verdict, Violation

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

OPTIONS = Options("calm", people=1)


@pytest.fixture(scope="module")
def verdicts() -> list[Verdict]:
    """Return the verdict of a real run, and a verdict with a violation."""
    violation = Violation(invariant="stale", at_ms=5, what=["a user is missing", "for long"])
    found = run_seed(3, OPTIONS)
    broken = Verdict(
        seed=4,
        outcome=Outcome.INVALID,
        violation=violation,
        virtual_ms=5,
        faults={"cut": 1},
        trace_hash="ab",
        looked={"stale": 1},
    )
    return [found, broken]


def test_a_journal_returns_the_added_verdicts(tmp_path: Path, verdicts: list[Verdict]) -> None:
    """All fields survive. A partly written line is dropped."""
    path = tmp_path / "seeds"
    for verdict in verdicts:
        Journal(path, OPTIONS).add(verdict)
    assert Journal(path, OPTIONS).verdicts == {3: verdicts[0], 4: verdicts[1]}
    written = path.read_bytes()
    path.write_bytes(written[:-20])
    cut = Journal(path, OPTIONS)
    assert cut.verdicts == {3: verdicts[0]}
    cut.add(verdicts[1])
    assert path.read_bytes() == written


def test_verdicts_of_other_code_or_options_do_not_count(
    tmp_path: Path, verdicts: list[Verdict], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal is refused and left unchanged."""
    path = tmp_path / "seeds"
    Journal(path, OPTIONS).add(verdicts[0])
    written = path.read_bytes()
    with pytest.raises(UsageError, match="written with different options"):
        Journal(path, Options())
    monkeypatch.setattr("presence_actors.lab.sim.journal.code_hash", lambda: "other")
    with pytest.raises(UsageError, match="written with different code"):
        Journal(path, OPTIONS)
    assert path.read_bytes() == written


def test_a_journal_of_another_format_is_refused_by_its_version(tmp_path: Path) -> None:
    path = tmp_path / "seeds"
    Journal(path, OPTIONS)
    assert path.read_text(encoding="utf-8").startswith('{"version":5,')
    for head, version in (('{"code":"a","options":{}}', 1), ('{"version":3,"code":"a"}', 3)):
        path.write_text(f"{head}\n", encoding="utf-8")
        with pytest.raises(UsageError, match=f"has format {version}, and this release reads"):
            Journal(path, OPTIONS)


@pytest.mark.parametrize("text", ["notes of mine", "notes\nof mine\n", '{"seed": 1}\n', "\xff\n"])
def test_a_file_of_another_kind_is_left_as_it_is(tmp_path: Path, text: str) -> None:
    """A mistyped path must not destroy a file."""
    path = tmp_path / "notes"
    path.write_text(text, encoding="latin-1")
    with pytest.raises(UsageError, match="is not a journal"):
        Journal(path, OPTIONS)
    assert path.read_text(encoding="latin-1") == text
    with pytest.raises(UsageError, match="cannot keep a journal in"):
        Journal(tmp_path, OPTIONS)
