"""Assigns each test to a tier: quick, slow or extra. `README.md` says which target runs which."""

import re
from pathlib import Path
from typing import Final

import pytest

__all__ = ["LIST", "mark_tiers", "parse_tiers", "tier_in"]

LIST: Final = Path(__file__).with_name("tiers.txt")


def parse_tiers(text: str) -> dict[str, str]:
    """Return {folder, file, test, case or `TEST seed N`: its tier} from the text of `tiers.txt`."""
    tiers = {}
    for line in text.splitlines():
        if not line or line.startswith("#"):
            continue
        tier, name = line.split(maxsplit=1)
        if found := re.fullmatch(r"(\S+) seeds (\d+)-(\d+)", name):
            seeds = range(int(found[2]), int(found[3]) + 1)
            tiers |= {f"{found[1]} seed {seed}": tier for seed in seeds}
        else:
            tiers[name] = tier
    return tiers


def tier_in(tiers: dict[str, str], case: str, seed: object = None) -> str | None:
    """Return the tier of the most specific entry for a case such as `a/b.py::test_c[1]`."""
    file, test = case.partition("::")[0], case.partition("[")[0]
    folders = [file[: index + 1] for index, letter in enumerate(file) if letter == "/"]
    names = (f"{test} seed {seed}", case, test, file, *reversed(folders))
    return next((tiers[name] for name in names if name in tiers), None)


def mark_tiers(items: list[pytest.Item]) -> None:
    """Mark the tests that `tiers.txt` lists, that start a Ray, or that use a further seed."""
    tiers = parse_tiers(LIST.read_text("utf-8"))
    first_seeds: dict[object, object] = {}
    for item in items:
        case = item.nodeid.removeprefix("tests/")
        if not isinstance(item, pytest.Function) or case.startswith("unit/"):
            continue
        seed = item.callspec.params.get("seed") if hasattr(item, "callspec") else None
        is_further_seed = first_seeds.setdefault(item.function, seed) != seed
        starts_ray = case.startswith("integration/") and item.get_closest_marker("ray")
        tier = tier_in(tiers, case, seed)
        if tier is None and (is_further_seed or starts_ray):
            tier = "slow"
        if tier not in (None, "quick"):
            item.add_marker(tier)
