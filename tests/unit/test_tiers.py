"""The list that assigns tests to `make test`, to the rest of CI, or to `make test-all`."""

import re

import pytest

from tests.project_files import report, text_of
from tests.tiers import LIST, parse_tiers, tier_in

TIERS = """
# A comment.
slow   a/
quick  a/b.py
slow   a/b.py::test_c
extra  a/b.py::test_c[two words]
extra  a/b.py::test_c seeds 2-3
"""


@pytest.mark.parametrize(
    ("case", "seed", "tier"),
    [
        ("ab/b.py::test_c", None, None),
        ("a/deep/b.py::test_c", None, "slow"),
        ("a/b.py::test_cd", None, "quick"),
        ("a/b.py::test_c[1]", 1, "slow"),
        ("a/b.py::test_c[two words]", None, "extra"),
        ("a/b.py::test_c[x-3]", 3, "extra"),
        ("a/b.py::test_c[x-4]", 4, "slow"),
    ],
)
def test_the_most_specific_line_applies(case, seed, tier):
    assert tier_in(parse_tiers(TIERS), case, seed) == tier


def test_each_line_names_a_tier_and_a_test_that_exists():
    """Otherwise a slow test that is renamed would return to `make test` unnoticed."""
    broken = []
    for name, tier in parse_tiers(text_of(LIST)).items():
        place, test = re.match(r"([^:]+)(?:::(\w+))?", name).groups()
        path = LIST.parent / place
        if tier not in ("quick", "slow", "extra"):
            broken.append(f"tests/tiers.txt: {tier} is not a tier")
        elif not path.exists() or path.is_dir() != place.endswith("/"):
            broken.append(f"tests/tiers.txt: {place}: no such file, or folder with a final slash")
        elif test and f"def {test}(" not in text_of(path):
            broken.append(f"tests/tiers.txt: {place} has no {test}")
    assert not report(broken)
