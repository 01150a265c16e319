"""Long lists are laid out cheaply, and their commands load only what they use."""

import subprocess
import sys

import pytest
from rich.console import Console
from rich.table import Table

from presence_actors.cli.act.listing import Listing

LISTING = Listing(["user", "meta"], [["日本語", "[b]one[/b]"], ["a\x1b", ""], ["bo", "two words"]])


def lines_at(width: int) -> list[str]:
    console = Console(width=width, markup=False, soft_wrap=True, color_system=None)
    with console.capture() as shown:
        console.print(LISTING)
    return [line.rstrip() for line in shown.get().splitlines()]


def test_rows_that_fit_are_aligned_without_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(Table, "add_row")
    assert lines_at(18) == ["user    meta", "日本語  [b]one[/b]", "a\ufffd", "bo      two words"]


def test_rows_that_do_not_fit_are_wrapped_in_their_columns() -> None:
    lines = lines_at(16)
    assert lines[-2:] == ["bo      two", "        words"]


@pytest.mark.slow
@pytest.mark.parametrize(("module", "unused"), [("listing", "aiohttp"), ("rendering", "numpy")])
def test_printing_loads_no_large_package_that_it_does_not_use(module: str, unused: str) -> None:
    program = f"import sys, presence_actors.cli.act.{module}; sys.exit('{unused}' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
