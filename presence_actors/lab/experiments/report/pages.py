"""Writes the pages: the report of one experiment, a comparison, and the overview."""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import quote

from presence_actors.lab.experiments.definition import Target
from presence_actors.lab.experiments.report.figures import Style, publish, styles_of
from presence_actors.lab.experiments.report.files import JSON_NAME, encode_report, write_file
from presence_actors.lab.experiments.report.markup import (
    Html,
    definitions,
    note,
    table,
    tag,
)
from presence_actors.lab.experiments.report.parts import (
    PAGE_COLUMNS,
    estimate_cell,
    fault_lines,
    limits,
    page_of,
    provenance,
    strategy_name,
)
from presence_actors.lab.experiments.report.plots import (
    comparison_plots,
    overview_plot,
    plots_of,
    schedule_plot,
)
from presence_actors.lab.experiments.report.tables import markdown_table, runs_csv
from presence_actors.lab.experiments.report.trade_off import trade_off_plot
from presence_actors.lab.experiments.report.wording import (
    APP_TEXT,
    CAVEAT,
    NO_VALUE,
    PLACES,
    RULE_TITLES,
    app_columns,
    broken_rules,
    code_of,
    counted,
    differing_parameters,
    format_amount,
    format_measure,
    format_median,
    format_span,
    format_total,
    labels_of,
    layout_text,
    leaves_text,
    listed,
    missing_cell,
    parameters_of,
    place_of,
    seeds_of,
    setting_of,
    setup_text,
    source_of,
    spread_text,
    trace_text,
    verdict_counts,
)
from presence_actors.lab.experiments.results import (
    MEASURES,
    OFFLINE_COUNTS,
    Finding,
    Outcome,
    Report,
    Rule,
    RunResult,
    Verdict,
    estimate,
    ranked,
    says_too_little,
)
from presence_actors.lab.experiments.schedule import site_name

__all__ = ["write_comparison", "write_overview", "write_report"]

# Parts of several pages.

_BETTER: Final = "Less is better, except for the shares that were served, and right and certain."


def _badge(verdict: Verdict | None) -> Html:
    """Return a verdict as a word with a sign."""
    return tag("span", verdict, class_=f"badge {verdict}") if verdict else Html()


def _verdicts_lead(reports: Iterable[Report]) -> list[Html]:
    """Return what a reader must know before any verdict."""
    is_repeated = any(report.experiment.repeat > 1 for report in reports)
    return [
        tag("p", f"{CAVEAT} ", tag("a", "All limits", href="#limits"), class_="caveat"),
        tag(
            "p",
            "A false offline is the leave of a user who had stayed. It makes ours invalid, unless "
            "the site marked it as uncertain. A missed arrival is any other time that a present "
            "user was shown offline. Each is counted once for each site that showed it"
            + (", in total over the runs." if is_repeated else "."),
        ),
    ]


def _verdict_cell(verdict: Verdict | None, runs: Sequence[RunResult]) -> Html:
    """Return the verdict of some runs, with their counts and their median share under it."""
    counts = verdict_counts(runs).items()
    lines = (note(f"{title}:\N{NO-BREAK SPACE}{count}") for title, count in counts)
    share = estimate(run.measures.get("right_share") for run in runs)
    right = format_measure("right_share", share.median if share else None)
    return tag("div", _badge(verdict), *lines, note(f"right and certain: {right}"))


def _outcome_cell(report: Report, label: str) -> str:
    """Return the verdict of a strategy in a report, or why it has none."""
    cells = (
        _verdict_cell(one.shown_verdict, one.runs) for one in report.outcomes if one.label == label
    )
    return next(cells, None) or missing_cell(report, label)


def _strategy_names(reports: Sequence[Report], styles: Mapping[str, Style]) -> dict[str, str]:
    """Return {label: name}. A strategy that always failed has no colour."""
    names = {label: strategy_name(label, style) for label, style in styles.items()}
    return {**names, **{label: label for label in labels_of(reports) if label not in names}}


def _measure_name(key: str) -> Html:
    """Return the title of a measure, with its meaning under it."""
    return tag("div", MEASURES[key].title, note(MEASURES[key].meaning))


def _app_table(report: Report, styles: Mapping[str, Style]) -> list[Html]:
    """Return what an app lives through with each system, the best first."""
    keys = app_columns(report, PAGE_COLUMNS)
    rows = (
        [
            tag(
                "div",
                strategy_name(one.label, styles[one.label]),
                note("says too little" * says_too_little(one)),
            ),
            *(estimate_cell(key, one) for key in keys),
        ]
        for one in ranked(report.outcomes)
    )
    leaves = leaves_text(report)
    return [
        tag("p", spread_text([report]), f" The waits are from {leaves}." * bool(leaves)),
        table(["System", *(MEASURES[key].title for key in keys)], rows, "numbers apps"),
    ]


def _trade_off(reports: Mapping[str, Report], folder: Path, sources: Sequence[str]) -> list[Html]:
    plot = trade_off_plot(reports)
    return [publish(plot, folder, sources)] if plot.panels else []


def _judge_rules(report: Report) -> Html:
    """Return the rules of the judge, with the limits of one experiment."""
    experiment = report.experiment
    rules = {
        Rule.FALSE_OFFLINE: "A site reported the leave of a user who had not left, without a mark.",
        Rule.GHOST: "A site showed a user who had left as present for more than "
        f"{format_span(experiment.ghost_limit_ms)}.",
        Rule.LOST_UPDATE: "A site showed a wrong status although the network had been whole for "
        f"{format_span(2 * experiment.fresh_ms)}.",
        Rule.NO_AGREEMENT: "The network was healed, and a site still doubted a user at the end.",
    }
    return tag(
        "div",
        tag(
            "p",
            "The truth comes from the schedule alone, and the rules are the same for all "
            "strategies. What a site shows is right if it was true within the last "
            f"{format_span(experiment.fresh_ms)}, plus the grace period after a crash. A mark of "
            "doubt breaks no rule, and neither does any status of a device that has lost its "
            "network. A run of ours is invalid with any of these:",
        ),
        definitions({RULE_TITLES[rule].capitalize(): text for rule, text in rules.items()}),
        tag("p", "A run is unknown if it broke no rule and the fault hit nothing."),
    )


# The report of one experiment.

#: A longer table of runs starts folded.
_OPEN_RUNS_MAX: Final = 10


def write_report(
    report: Report, folder: Path, timings: Mapping[str, float], *, plots: bool = True
) -> Path:
    """Write `report.json`, `report.html` and the files of each plot, and return the page's path.

    `timings` is {step: wall seconds}. Only the page has them, so equal reports give equal JSON.
    Without `plots`, nothing is drawn.

    Raises:
        UsageError: The folder cannot be written.
    """
    # First, so that a failure in drawing cannot lose the results.
    write_file(folder / JSON_NAME, encode_report(report))
    styles = styles_of(report.outcomes)
    topology, sources = report.experiment.topology, [source_of(report)]
    figures = [publish(plot, folder, sources) for plot in plots_of(report)] if plots else []
    schedule = [publish(schedule_plot(report), folder, sources)] if plots else []
    app = [tag("p", APP_TEXT), *_app_table(report, styles)]
    app += _trade_off({topology: report}, folder, sources) if plots else []
    sections = {
        "app": ("What an app lives through", app),
        "verdicts": ("Verdicts", _verdicts(report, styles)),
        "causes": ("What went wrong", _causes(report, styles)),
        "plots": ("Plots", figures),
        "measures": ("Measures", _measures(report, styles)),
        "schedule": ("Schedule", [*schedule, _schedule(report)]),
        "rules": ("Rules of the judge", [_judge_rules(report)]),
        "limits": limits(),
        "repeat": ("Repeat it", _repetition(report, timings)),
    }
    sections = {anchor: part for anchor, part in sections.items() if part[1]}
    lead = [
        tag("p", report.description, " ", setup_text(report), class_="lead"),
        fault_lines(report),
    ]
    # The lead has the layout and the places.
    facts = [one for one in setting_of(report) if one not in setup_text(report)]
    page = page_of("Partition experiment", topology, lead, facts, sections)
    write_file(folder / "report.html", page)
    return folder / "report.html"


def _verdicts(report: Report, styles: Mapping[str, Style]) -> list[Html]:
    cards = (
        tag(
            "article",
            tag("h3", strategy_name(one.label, styles[one.label]), _badge(one.shown_verdict)),
            tag("p", _summary(one), *_shares(one), class_="summary"),
            _offline_counts(one),
            note(one.description),
            tag("small", f"Ran {PLACES[one.on]}", class_="place"),
            class_="card",
        )
        for one in report.outcomes
    )
    failures = (
        tag(
            "article",
            tag("h3", one.label, tag("span", "failed", class_="badge invalid")),
            tag("p", f"With seed {one.seed}: {one.error}", class_="summary"),
            *map(note, one.calls),
            class_="card",
        )
        for one in report.failures
    )
    return [*_verdicts_lead([report]), tag("div", *cards, *failures, class_="cards")]


def _offline_counts(outcome: Outcome) -> Html:
    rows = (
        [MEASURES[keys[0]].title, *(format_total(key, outcome.runs) for key in keys)]
        for keys in OFFLINE_COUNTS
    )
    return table(["Present, shown offline", "Unmarked", "Marked"], rows, "narrow")


def _summary(outcome: Outcome) -> str:
    runs = len(outcome.runs)
    if outcome.shown_verdict is None:
        return f"Wrong actions: {format_total('wrong_actions', outcome.runs)}"
    if outcome.verdict is not Verdict.INVALID:
        text = "No rule broken" + (f" in {runs:,} runs" if runs > 1 else "")
        return text if outcome.verdict is Verdict.VALID else f"{text}, but the fault hit nothing"
    broken = broken_rules(outcome.runs)
    counts = [f"{RULE_TITLES[rule]}: {count:,}" for rule, count in broken.items()]
    invalid = sum(run.verdict is Verdict.INVALID for run in outcome.runs)
    if runs > 1:
        return f"Invalid in {invalid:,} of {runs:,} runs. In total, {', '.join(counts)}"
    return ", ".join(counts).capitalize()


def _shares(outcome: Outcome) -> list[str]:
    """Return lines on the price of doubt. A strategy could be valid by doubting everything."""
    doubt = outcome.estimates.get("doubt_share")
    lines: list[str] = []
    for key in ("doubt_share", "right_share") if doubt and doubt.median else ("right_share",):
        share = format_median(key, outcome)
        lines += [tag("br"), f"{MEASURES[key].title} during the fault: {share}"]
    return lines


def _causes(report: Report, styles: Mapping[str, Style]) -> list[Html]:
    rows = [
        tag(
            "article",
            tag("h3", strategy_name(outcome.label, styles[outcome.label])),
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
    names = [strategy_name(one.label, styles[one.label]) for one in outcomes]
    rows = (
        [_measure_name(key), *(estimate_cell(key, one) for one in outcomes)] for key in MEASURES
    )
    text = f"{_BETTER} A dash ({NO_VALUE}) means that there was nothing to measure."
    measures = table(["Measure", *names], rows, "numbers")
    runs = len(outcomes[0].runs)
    if runs == 1:
        return [tag("p", text), measures]
    estimates = (found for one in outcomes for found in one.estimates.values() if found)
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
                    _verdict_cell(one.shown_verdict and run.verdict, [run]),
                    note(f"to agree: {format_measure('agree_s', run.measures.get('agree_s'))}"),
                )
                for one, run in zip(outcomes, same_seed, strict=True)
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
    heal_ms = report.heal_ms
    heal = "the run never heals" if heal_ms is None else f"the heal is at {format_span(heal_ms)}"
    clocks = (
        f"{site_name(site)} is {format_span(abs(ms))} {'ahead' if ms > 0 else 'behind'}"
        if ms
        else f"{site_name(site)} is exact"
        for site, ms in enumerate(report.clocks_ms)
    )
    bulk = experiment.users - experiment.live_users
    return definitions(
        {
            "Sites": f"In our service, they are {layout_text(layout)}. Each that lasts to the end "
            "watches all live users.",
            "Time": f"The first fault starts at {format_span(report.fault_ms)}, and {heal}. Leaves "
            f"and logins count until {format_span(experiment.fault_end_ms)}. "
            f"The run ends at {format_span(report.end_ms)}.",
            "Clocks": f"Site {listed(clocks)}." if any(report.clocks_ms) else "All are exact.",
            "Workload": f"{counted(experiment.live_users, 'live user')}, with "
            f"{counted(sum(report.actions.values()), 'action')} under seed {experiment.seed}."
            + (f" Loaded in bulk and online throughout: {counted(bulk, 'user')}." if bulk else ""),
        }
        | ({"Trace": trace_text(report.trace, layout.sites)} if report.trace else {})
    )


def _repetition(report: Report, timings: Mapping[str, float]) -> list[Html]:
    is_virtual = all(outcome.on is Target.SIM for outcome in report.outcomes)
    promise = "the same results" if is_virtual else "the same schedule; real times vary"
    parts = [
        tag("p", f"This line uses {seeds_of([report])} again, and gives {promise}."),
        provenance(report),
        tag("h3", "Parameters"),
        definitions(parameters_of(report), "pairs"),
    ]
    if timings:
        steps = {step: format_amount(seconds, "s") for step, seconds in timings.items()}
        parts += [tag("h3", "Wall time by step"), definitions(steps, "pairs")]
    return parts


# The comparison of several reports.

_LEGEND_LENGTH_MAX: Final = 36
#: The parameters that `source_of` states.
_IN_SOURCE: Final = (
    "Topology",
    "Sites",
    "Layout",
    "Users",
    "Clock skew",
    "Runs on",
    "Seed",
    "Runs",
)


def write_comparison(reports: Mapping[str, Report], folder: Path) -> Path:
    """Write `compare.html`, `.md`, `.csv` and the plots of {name: report}; return the page's path.

    Raises:
        UsageError: The folder cannot be written.
    """
    write_file(folder / "compare.md", markdown_table(reports))
    write_file(folder / "compare.csv", runs_csv("report", reports))
    numbers = [f"#{number}" for number in range(1, len(reports) + 1)]
    names = [f"{number} {name}" for number, name in zip(numbers, reports, strict=True)]
    styles = styles_of(outcome for report in reports.values() for outcome in report.outcomes)
    by_label = [{one.label: one for one in report.outcomes} for report in reports.values()]
    outcomes = {label: [column.get(label) for column in by_label] for label in styles}
    differences = differing_parameters(reports)
    verdicts = (
        [name, *(_outcome_cell(report, label) for report in reports.values())]
        for label, name in _strategy_names(list(reports.values()), styles).items()
    )
    commands = (
        tag("div", tag("h3", name), provenance(report))
        for name, report in zip(names, reports.values(), strict=True)
    )
    legends = _legends(numbers, differences)
    plots = comparison_plots(dict(zip(legends, reports.values(), strict=True)), styles)
    sources = [
        _source(number, report, differences)
        for number, report in zip(numbers, reports.values(), strict=True)
    ]
    every = list(reports.values())
    # The plot itself names each fault, and most reports share the rest.
    brief = (
        f"{layout_text(one.layout).capitalize()} · {counted(one.experiment.users, 'user')} · "
        f"{place_of(one)} · {seeds_of([one])} · {code_of(one)}"
        for one in every
    )
    app = [*_trade_off(reports, folder, _attributed(dict(zip(reports, brief, strict=True))))]
    app.append(tag("p", APP_TEXT))
    for name, report in zip(names, every, strict=True):
        app += [tag("h3", name), tag("p", setup_text(report)), fault_lines(report)]
        app += _app_table(report, styles)
    sections = {
        "app": ("What an app lives through", app),
        "strategies": ("Strategies", [_strategies(every)]),
        "parameters": ("What differs", [_differences(names, differences)]),
        "verdicts": (
            "Verdicts",
            [
                *_verdicts_lead(reports.values()),
                table(["Strategy", *names], verdicts, "words"),
            ],
        ),
        "measures": ("Measures", _compared_measures(numbers, outcomes, styles)),
        "plots": ("Plots", [publish(plot, folder, sources) for plot in plots]),
        "limits": limits(),
        "repeat": ("Repeat them", list(commands)),
    }
    topologies = listed(dict.fromkeys(one.experiment.topology for one in reports.values()))
    lead = [tag("p", f"{counted(len(reports), 'report')}, side by side.", class_="lead")]
    page = page_of("Comparison of experiments", topologies, lead, names, sections)
    write_file(folder / "compare.html", page)
    return folder / "compare.html"


def _attributed(lines: Mapping[str, str]) -> list[str]:
    """Return each different line of {report: line}, with its reports unless all have the same."""
    names: dict[str, list[str]] = {}
    for name, line in lines.items():
        names.setdefault(line, []).append(name)
    return [f"{listed(some)}: " * (len(names) > 1) + line for line, some in names.items()]


def _differences(names: Sequence[str], differences: Mapping[str, list[str]]) -> Html:
    if not differences:
        return tag("p", "Nothing: the parameters and the code are the same.")
    rows = ([title, *values] for title, values in differences.items())
    return table(["Parameter", *names], rows, "words")


def _legends(numbers: Sequence[str], differences: Mapping[str, list[str]]) -> list[str]:
    """Name each report by its number and the first short parameter that tells all apart."""
    for title, values in differences.items():
        legends = [
            f"{number} {title.lower()} {value}"
            for number, value in zip(numbers, values, strict=True)
        ]
        if len(set(values)) == len(values) and max(map(len, legends)) <= _LEGEND_LENGTH_MAX:
            return legends
    return list(numbers)


def _source(number: str, report: Report, differences: Mapping[str, list[str]]) -> str:
    """Return a report's line at the foot of a PNG, with its value of each differing parameter."""
    own = [
        f"{title.lower()} {value}"
        for title, value in parameters_of(report).items()
        if title in differences and title not in _IN_SOURCE
    ]
    return " · ".join([f"{number}: {source_of(report)}", *own])


def _compared_measures(
    numbers: Sequence[str],
    outcomes: Mapping[str, list[Outcome | None]],
    styles: Mapping[str, Style],
) -> list[Html]:
    tables = (
        table(
            [strategy_name(label, styles[label]), *numbers],
            (
                [measure.title, *(estimate_cell(key, one) if one else "" for one in row)]
                for key, measure in MEASURES.items()
            ),
            "narrow",
        )
        for label, row in outcomes.items()
    )
    meanings = {measure.title: f"{measure.meaning}." for measure in MEASURES.values()}
    # Each table has a column of titles, and one for each report.
    width = f"--card:{140 + 100 * len(numbers)}px"
    return [
        tag("p", f"{_BETTER} Repeated runs give a median, with its interval under it."),
        tag("div", *tables, class_="cards", style=width),
        tag("details", tag("summary", "What the measures mean"), definitions(meanings)),
    ]


# The overview of all topologies.

_LEAD: Final = "In each topology, all strategies play the same schedule."


def write_overview(
    reports: Sequence[Report], left_out: Mapping[str, str], folder: Path, *, plots: bool = True
) -> Path:
    """Write `index.html` and, with `plots`, `overview.png`, and return the page's path.

    The page links to `TOPOLOGY/report.html`. `left_out` is {topology: reason}.

    Raises:
        UsageError: The folder cannot be written.
    """
    sections = {}
    facts = []
    if reports:
        first = reports[0]
        facts = [counted(first.experiment.users, "user"), place_of(first), seeds_of(reports)]
        if first.experiment.skew_ms:
            facts.insert(1, f"clock skew of {format_span(first.experiment.skew_ms)}")
        sections["verdicts"] = ("Verdicts", _matrix(reports, left_out, folder, facts, plots=plots))
    if left_out:
        sections["left-out"] = ("Left out", [definitions(left_out)])
    if reports:
        sections["strategies"] = ("Strategies", [_strategies(reports)])
        sections["rules"] = ("Rules of the judge", [_judge_rules(reports[0])])
        sections["limits"] = limits()
    title = "1 topology" if len(reports) == 1 else f"{len(reports)} topologies"
    page = page_of(
        "Partition experiments", title, [tag("p", _LEAD, class_="lead")], facts, sections
    )
    write_file(folder / "index.html", page)
    return folder / "index.html"


def _matrix(
    reports: Sequence[Report],
    left_out: Mapping[str, str],
    folder: Path,
    facts: Sequence[str],
    *,
    plots: bool,
) -> list[Html]:
    styles = styles_of(outcome for report in reports for outcome in report.outcomes)
    names = _strategy_names(reports, styles)
    columns = {
        label: [
            next((one for one in report.outcomes if one.label == label), None) for report in reports
        ]
        for label in names
    }
    verdicts = (
        [one.verdict for one in column if one and one.shown_verdict] for column in columns.values()
    )
    totals = [
        f"{some.count(Verdict.VALID)} of {len(some)}" if some else NO_VALUE for some in verdicts
    ]
    rows: list[list[str]] = [["Valid in", *(tag("strong", total) for total in totals)]]
    for report in reports:
        topology = report.experiment.topology
        link = tag("a", topology, href=f"{quote(topology)}/report.html")
        cells = (_outcome_cell(report, label) for label in names)
        rows.append(
            [
                tag(
                    "div",
                    link,
                    note(f"{report.description} The sites are {layout_text(report.layout)}."),
                ),
                *cells,
            ]
        )
    matrix = table(["Topology", *names.values()], rows, "words")
    if not plots:
        return [*_verdicts_lead(reports), matrix]
    caption = f"{_LEAD} {CAVEAT}" + (f" Left out: {listed(left_out)}." if left_out else "")
    plot = overview_plot([report.experiment.topology for report in reports], columns, caption)
    publish(plot, folder, [" · ".join([*facts, code_of(reports[0])])])
    advice = (
        "Open a topology for its missed arrivals, causes and plots, and the line that repeats it. "
    )
    return [
        *_verdicts_lead(reports),
        tag("p", advice, tag("a", "This table as PNG", href=f"{plot.name}.png")),
        matrix,
    ]


def _strategies(reports: Sequence[Report]) -> Html:
    return definitions(
        {outcome.label: outcome.description for report in reports for outcome in report.outcomes}
    )
