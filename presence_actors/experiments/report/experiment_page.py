"""Writes the report of one experiment."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from presence_actors.experiments.definition import Target
from presence_actors.experiments.report import blocks
from presence_actors.experiments.report.figures import publish
from presence_actors.experiments.report.files import JSON_NAME, encode_report, write_file
from presence_actors.experiments.report.markup import (
    Html,
    definitions,
    document,
    note,
    section,
    table,
    tag,
)
from presence_actors.experiments.report.parameters import parameters_of
from presence_actors.experiments.report.plots import plots_of
from presence_actors.experiments.report.schedule_plot import schedule_plot
from presence_actors.experiments.report.styles import Style, styles_of
from presence_actors.experiments.report.wording import (
    NO_VALUE,
    PLACES,
    RULE_TITLES,
    broken_rules,
    counted,
    format_amount,
    format_measure,
    format_median,
    format_span,
    format_total,
    listed,
    seeds_of,
    setting_of,
    source_of,
)
from presence_actors.experiments.results import (
    MEASURES,
    OFFLINE_COUNTS,
    Finding,
    Outcome,
    Report,
    Verdict,
)
from presence_actors.experiments.schedule import Form, site_name

__all__ = ["write_report"]

#: A longer table of runs starts folded.
_OPEN_RUNS_MAX: Final = 10


def write_report(
    report: Report, folder: Path, timings: Mapping[str, float], *, plots: bool = True
) -> Path:
    """Write `report.json`, `report.html` and a PNG of each plot, and return the page's path.

    `timings` is {step: wall seconds}. Only the page has them, so equal reports give equal JSON.
    Without `plots`, nothing is drawn.

    Raises:
        UsageError: The folder cannot be written.
    """
    # First, so that a failure in drawing cannot lose the results.
    write_file(folder / JSON_NAME, encode_report(report))
    styles = styles_of(report.outcomes)
    sources = [source_of(report)]
    figures = [publish(plot, folder, sources) for plot in plots_of(report)] if plots else []
    schedule = [publish(schedule_plot(report), folder, sources)] if plots else []
    sections = {
        "verdicts": ("Verdicts", _verdicts(report, styles)),
        "causes": ("What went wrong", _causes(report, styles)),
        "plots": ("Plots", figures),
        "measures": ("Measures", _measures(report, styles)),
        "schedule": ("Schedule", [*schedule, _schedule(report)]),
        "rules": ("Rules of the judge", [blocks.judge_rules(report)]),
        "limits": blocks.limits(),
        "repeat": ("Repeat it", _repetition(report, timings)),
    }
    sections = {anchor: part for anchor, part in sections.items() if part[1]}
    topology = report.experiment.topology
    links = {anchor: title for anchor, (title, _) in sections.items()}
    page = document(
        f"Partition experiment: {topology}",
        blocks.header(
            "Partition experiment", topology, report.description, setting_of(report), links
        ),
        *(section(anchor, title, *body) for anchor, (title, body) in sections.items()),
    )
    write_file(folder / "report.html", page)
    return folder / "report.html"


def _verdicts(report: Report, styles: Mapping[str, Style]) -> list[Html]:
    cards = (
        tag(
            "article",
            tag(
                "h3", blocks.strategy_name(one.label, styles[one.label]), blocks.badge(one.verdict)
            ),
            tag("p", _summary(one), *_doubt(one), class_="summary"),
            _offline_counts(one),
            note(one.description),
            tag("small", f"Ran {PLACES[one.on]}", class_="place"),
            class_="card",
        )
        for one in report.outcomes
    )
    return [*blocks.verdicts_lead([report]), tag("div", *cards, class_="cards")]


def _offline_counts(outcome: Outcome) -> Html:
    rows = (
        [MEASURES[keys[0]].title, *(format_total(key, outcome.runs) for key in keys)]
        for keys in OFFLINE_COUNTS
    )
    return table(["Present, shown offline", "Unmarked", "Marked"], rows, "narrow")


def _summary(outcome: Outcome) -> str:
    runs = len(outcome.runs)
    if outcome.verdict is not Verdict.INVALID:
        text = "No rule broken" + (f" in {runs:,} runs" if runs > 1 else "")
        return text if outcome.verdict is Verdict.VALID else f"{text}, but the fault hit nothing"
    broken = broken_rules(outcome.runs)
    counts = [f"{RULE_TITLES[rule]}: {count:,}" for rule, count in broken.items()]
    invalid = sum(run.verdict is Verdict.INVALID for run in outcome.runs)
    if runs > 1:
        return f"Invalid in {invalid:,} of {runs:,} runs. In total, {', '.join(counts)}"
    return ", ".join(counts).capitalize()


def _doubt(outcome: Outcome) -> list[str]:
    """Return a line on the share of doubt. A strategy could be valid by doubting everything."""
    share = outcome.estimates.get("doubt_share")
    if not (share and share.median):
        return []
    return [tag("br"), f"In doubt during the fault: {format_median('doubt_share', outcome)}"]


def _causes(report: Report, styles: Mapping[str, Style]) -> list[Html]:
    rows = [
        tag(
            "article",
            tag("h3", blocks.strategy_name(outcome.label, styles[outcome.label])),
            tag("ul", *findings),
        )
        for outcome in report.outcomes
        if (findings := _findings(outcome))
    ]
    return [tag("div", *rows, class_="sheet causes")] if rows else []


def _findings(outcome: Outcome) -> list[Html]:
    """Return one item for each rule and cause, with the example of the first run that has one."""
    groups: dict[tuple[str, str], list[tuple[int, Finding]]] = {}
    for run in outcome.runs:
        named = [(RULE_TITLES[finding.rule], finding) for finding in run.findings]
        named += [("marked false offlines (allowed)", one) for one in run.marked_findings or ()]
        for name, finding in named:
            groups.setdefault((name, finding.cause), []).append((run.seed, finding))
    items = []
    is_repeated = len(outcome.runs) > 1
    for (name, cause), group in groups.items():
        seed, first = group[0]
        count = sum(finding.count for _, finding in group)
        runs = f", in {len(group):,} of {len(outcome.runs):,} runs" if is_repeated else ""
        title = tag("strong", f"{name.capitalize()}: {count:,}{runs}.")
        example = f"Example{f' from seed {seed}' if is_repeated else ''}: {first.example}"
        items.append(tag("li", title, f" Cause: {cause}.", note(example)))
    return items


def _measures(report: Report, styles: Mapping[str, Style]) -> list[Html]:
    outcomes = report.outcomes
    names = [blocks.strategy_name(one.label, styles[one.label]) for one in outcomes]
    rows = (
        [blocks.measure_name(key), *(blocks.estimate_cell(key, one) for one in outcomes)]
        for key in MEASURES
    )
    text = f"Less is better. A dash ({NO_VALUE}) means that there was nothing to measure."
    measures = table(["Measure", *names], rows, "numbers")
    runs = len(outcomes[0].runs)
    if runs == 1:
        return [tag("p", text), measures]
    estimates = (estimate for one in outcomes for estimate in one.estimates.values() if estimate)
    confidence = max((one.confidence for one in estimates if one.runs == runs), default=0)
    text += (
        f" Each value is the median of {runs:,} runs. If the runs differ, the interval under the "
        f"value holds the true median with a probability of {format_amount(100 * confidence, '%')}."
    )
    by_seed = (
        [
            f"Seed {same_seed[0].seed}",
            *(
                tag(
                    "div",
                    blocks.verdict_cell(run.verdict, [run]),
                    note(f"to agree: {format_measure('agree_s', run.measures.get('agree_s'))}"),
                )
                for run in same_seed
            ),
        ]
        for same_seed in zip(*(one.runs for one in outcomes), strict=True)
    )
    each_run = tag(
        "details",
        tag("summary", "The verdict and the time to agree of each run"),
        table(["Run", *names], by_seed, "words"),
        **({"open": ""} if runs <= _OPEN_RUNS_MAX else {}),
    )
    return [tag("p", text), measures, each_run]


def _schedule(report: Report) -> Html:
    experiment, layout = report.experiment, report.layout
    forms = {
        Form.ZONES: f"a zone of {counted(layout.nodes, 'node')}",
        Form.NODES: "a node of one zone",
        Form.GATEWAYS: "a gateway of one zone, which has as many separate workers",
    }
    heal = "never ends" if report.heal_ms is None else f"ends at {format_span(report.heal_ms)}"
    clocks = (
        f"{site_name(site)} is {format_span(abs(ms))} {'ahead' if ms > 0 else 'behind'}"
        if ms
        else f"{site_name(site)} is exact"
        for site, ms in enumerate(report.clocks_ms)
    )
    bulk = experiment.users - experiment.live_users
    return definitions(
        {
            "Sites": f"{counted(layout.sites, 'site')}, each with a watcher of all live users. "
            f"In our service, a site is {forms[layout.form]}.",
            "Time": f"The fault starts at {format_span(report.fault_ms)} and {heal}. "
            f"The run ends at {format_span(report.end_ms)}.",
            "Clocks": f"Site {listed(clocks)}." if any(report.clocks_ms) else "All are exact.",
            "Workload": f"{counted(experiment.live_users, 'live user')}, with "
            f"{counted(sum(report.actions.values()), 'action')} under seed {experiment.seed}."
            + (f" Loaded in bulk and online throughout: {counted(bulk, 'user')}." if bulk else ""),
        }
    )


def _repetition(report: Report, timings: Mapping[str, float]) -> list[Html]:
    is_virtual = all(outcome.on is Target.SIM for outcome in report.outcomes)
    promise = "the same results" if is_virtual else "the same schedule; real times vary"
    parts = [
        tag("p", f"This line uses {seeds_of([report])} again, and gives {promise}."),
        blocks.provenance(report),
        tag("h3", "Parameters"),
        definitions(parameters_of(report), "pairs"),
    ]
    if timings:
        steps = {step: format_amount(seconds, "s") for step, seconds in timings.items()}
        parts += [tag("h3", "Wall time by step"), definitions(steps, "pairs")]
    return parts
