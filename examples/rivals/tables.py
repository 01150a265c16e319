"""Makes the tables and the picture of docs/rivals.md from the reports of `make rivals`.

    python examples/rivals/tables.py build/rivals

It writes rivals.csv, with every measure of every run, and from that tables.md and rivals.png.
"""

import csv
import json
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

FAULTS = {
    "cut": "Cut between zones",
    "cut-pinned": "The same, devices pinned",
    "lost-machine": "Lost machine",
    "cut-then-lost": "Cut, then lost",
    "lost-zone": "Lost zone",
    "broken-link": "Broken link",
}
PRODUCTS = {
    "phoenix": "Phoenix.Tracker",
    "ejabberd": "ejabberd",
    "socketio": "Socket.IO",
    "redis": "Timeout on Redis",
}
DESIGNS = {"etcd-five": "etcd, five members", "etcd-zoned": "etcd in each zone"}
OURS = {"ours": "Ours, defaults", "ours-tuned": "Ours, tuned"}
REAL = {"ours-real": "Ours, defaults, on real processes"}
COLOURS = {"wrong": "#f4c2bb", "silent": "#fbe7b2", "right": "#cfe8d2"}

Run = dict[str, str]


class Cell(NamedTuple):
    """The medians of one system under one fault."""

    wrong: int
    wait: str
    logins: float

    @property
    def text(self) -> str:
        """The cell as the tables have it."""
        served = f", {self.logins:.0f} % of logins" * (self.logins < 99.5)  # noqa: PLR2004
        return f"{self.wrong} wrong, {self.wait}{served}"

    @property
    def kind(self) -> str:
        """Its key in `COLOURS`."""
        return "wrong" if self.wrong else "silent" if self.wait == "never" else "right"


def runs_in(folder: Path) -> list[Run]:
    """Return a row for each run of the reports in `GROUP/FAULT/`."""
    runs = []
    for fault in FAULTS:
        for path in sorted(folder.glob(f"*/{fault}/report.json")):
            report, group = json.loads(path.read_text()), path.parts[-3]
            runs += [
                {"fault": fault, "system": one["label"] if group == "rivals" else group}
                | {"seed": run["seed"], **run["measures"], "what": one["description"]}
                | {"commit": report["provenance"]["commit"]}
                for one in report["outcomes"]
                for run in one["runs"]
            ]
    return runs


def cell_of(runs: list[Run], system: str, fault: str) -> Cell | None:
    """Return a cell, or None if that was not run."""
    own = [run for run in runs if (run["system"], run["fault"]) == (system, fault)]
    if not own:
        return None
    keys = ("wrong_actions", "wait_s", "unreported_share", "served_share")
    wrong, wait_s, unreported, served = (median(float(run[key]) for run in own) for key in keys)
    return Cell(round(wrong), "never" if unreported >= 90 else f"{wait_s:.0f} s", served)  # noqa: PLR2004


def table(runs: list[Run], systems: dict[str, str]) -> str:
    """Return a table in Markdown, without the systems that were not run."""
    rows = [["", *FAULTS.values()], ["---", *["---:"] * len(FAULTS)]]
    for system, name in systems.items():
        if any(cells := [cell_of(runs, system, fault) for fault in FAULTS]):
            rows.append([name, *(cell.text if cell else "" for cell in cells)])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def tables(runs: list[Run]) -> list[str]:
    """Return the table of products, and that of designs."""
    return [table(runs, PRODUCTS | OURS), table(runs, DESIGNS | OURS | REAL)]


def picture(runs: list[Run]) -> Figure:
    """Return both tables as one coloured grid."""
    systems = PRODUCTS | DESIGNS | OURS
    figure = Figure(figsize=(11.2, 4.7), dpi=130)
    axes = figure.add_axes((0, 0, 1, 1), xlim=(-1.1, len(FAULTS) + 0.05), ylim=(10.1, -2.9))
    axes.set_axis_off()
    title = "During a fault: wrong reports that a user is gone, and the mean wait for a true one"
    axes.text(-1.05, -2.25, title, size=12, weight="bold")
    setting = "200 users, and six machines in two zones, whose reports are summed."
    axes.text(-1.05, -1.6, f"{setting} Ours is simulated, and the others are real.", size=9.5)
    for column, name in enumerate(FAULTS.values()):
        axes.text(column + 0.5, -0.2, name.replace(", ", ",\n"), ha="center", weight="bold")
    for row, (system, name) in enumerate(systems.items()):
        top = row + 0.3 * (system not in PRODUCTS) + 0.3 * (system in OURS)
        weight = "bold" if system in OURS else "normal"
        axes.text(-0.06, top + 0.48, name, ha="right", va="center", weight=weight)
        for column, fault in enumerate(FAULTS):
            if cell := cell_of(runs, system, fault):
                axes.add_patch(Rectangle((column + 0.01, top), 0.98, 0.92, fc=COLOURS[cell.kind]))
                text = cell.text.replace(" s, ", " s,\n")
                axes.text(column + 0.5, top + 0.48, text, ha="center", va="center", size=9)
    legend = {
        "right": "Nobody wrongly gone",
        "silent": "Reports no leave",
        "wrong": "Some wrongly gone",
    }
    for place, (kind, text) in enumerate(legend.items()):
        axes.add_patch(Rectangle((1.5 * place + 0.01, 9.1), 0.14, 0.5, fc=COLOURS[kind]))
        axes.text(1.5 * place + 0.2, 9.37, text, va="center", size=9)
    return figure


def read_runs(path: Path) -> list[Run]:
    """Return the rows of a rivals.csv."""
    with path.open(newline="") as file:
        return [*csv.DictReader(file)]


def main(folder: Path) -> None:
    """Write the three files, and print the tables."""
    if not (runs := runs_in(folder)):
        sys.exit(f"{folder} has no reports of `make rivals`")
    with (folder / "rivals.csv").open("w", newline="") as file:
        # A report of an earlier version has fewer measures.
        writer = csv.DictWriter(file, [*max(runs, key=len)], lineterminator="\n")
        writer.writeheader()
        writer.writerows(runs)
    runs = read_runs(folder / "rivals.csv")
    (folder / "tables.md").write_text(text := "\n".join(tables(runs)))
    picture(runs).savefig(folder / "rivals.png")
    print(f"\n{text}\nAll measures: {folder / 'rivals.csv'}")


if __name__ == "__main__":
    main(Path(sys.argv[1] if sys.argv[1:] else "build/rivals"))
