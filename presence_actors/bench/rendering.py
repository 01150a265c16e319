"""Prints a comparison to a terminal, or formats it as Markdown."""

from __future__ import annotations

from rich import box
from rich.console import Console
from rich.table import Table

from presence_actors.bench.figures import Grid
from presence_actors.bench.results import Comparison
from presence_actors.bench.tables import Bullets, parts_of

__all__ = ["as_markdown", "print_comparison"]


def print_comparison(found: Comparison, console: Console) -> None:
    """Print the tables and lists."""
    for part in parts_of(found):
        console.print(part.title, style="bold")
        console.print(_table(part) if isinstance(part, Grid) else _list(part), soft_wrap=False)
        console.print()


def _table(grid: Grid) -> Table:
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, collapse_padding=True)
    table.add_column(grid.head[0], no_wrap=True)
    for head in grid.head[1:]:
        table.add_column(head, justify="right", overflow="fold")
    for row in grid.rows:
        table.add_row(*row)
    return table


def _list(bullets: Bullets) -> str:
    return "\n".join(f"- {item}" for item in bullets.items)


def as_markdown(found: Comparison) -> str:
    """Return the tables and lists as Markdown."""
    return "\n".join(
        f"**{part.title}**\n\n{_markdown_table(part) if isinstance(part, Grid) else _list(part)}\n"
        for part in parts_of(found)
    )


def _markdown_table(grid: Grid) -> str:
    rule = ["---", *["---:"] * (len(grid.head) - 1)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (grid.head, rule, *grid.rows))
