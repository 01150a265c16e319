"""The runner of `make mutants`, on a project of one constant and one file of tests."""

from pathlib import Path

import pytest

from tests.mutants.__main__ import _run_mutant
from tests.mutants.seeded import Mutant

pytestmark = pytest.mark.slow

TESTS = """
import pytest
from source import LIMIT

def test_sound(): assert LIMIT == 1
def test_broken(): assert LIMIT == 0
def test_blind(): pass

@pytest.mark.skipif(LIMIT == 1, reason="only with the mutant")
def test_skipped(): assert LIMIT == 1
"""


@pytest.fixture
def judge(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a function that replaces the constant's value, and runs the test of a name."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    (tmp_path / "source.py").write_text("LIMIT = 1\n")
    (tmp_path / "test_it.py").write_text(TESTS)
    return lambda new, only: _run_mutant(
        Mutant("a bug", "source.py", "1", new, "test_it.py", only), tmp_path
    )


def test_a_mutant_is_caught_by_a_test_that_fails_only_with_it(judge) -> None:
    assert judge("2", "sound") == (True, "test_sound")
    assert judge("2", "blind") == (False, "survived test_it.py")


@pytest.mark.parametrize("name", ["broken", "skipped"])
def test_a_test_that_does_not_pass_without_the_mutant_catches_nothing(judge, name: str) -> None:
    assert judge("2", name) == (False, f"test_{name} does not pass without the mutant")


def test_a_mutant_that_cannot_be_imported_is_not_caught(judge) -> None:
    caught, why = judge("1 / 0", "sound")
    assert not caught
    assert why.startswith("no test failed")
