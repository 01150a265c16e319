"""Puts numbers, findings, faults and parameters into words."""

import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from presence_actors.lab.experiments.definition import CUSTOM, DRAWN, Strategy, Target
from presence_actors.lab.experiments.report.study import Kind, Study
from presence_actors.lab.experiments.results import (
    MEASURES,
    Estimate,
    Finding,
    Leave,
    Outcome,
    Report,
    Rule,
    RunResult,
    TraceFacts,
    estimate,
)
from presence_actors.lab.experiments.schedule import (
    Form,
    Layout,
    SiteFault,
    SiteFaultKind,
    site_name,
)

NO_VALUE: Final = "–"
#: Stands for a measure that the version of a stored report lacks.
NOT_RECORDED: Final = "not recorded"
#: The measures that a run has only if the network healed and the sites agreed.
_NEED_AGREEMENT: Final = ("agree_s", "repair_bytes")

PLACES: Final = {
    Target.SIM: "in virtual time",
    Target.RAY: "on Ray",
    Target.HOSTS: "in network namespaces of one computer",
}
_RULE_TITLES: Final = {
    Rule.FALSE_OFFLINE: "false offlines",
    Rule.GHOST: "ghosts over the limit",
    Rule.LOST_UPDATE: "lost updates",
    Rule.NO_AGREEMENT: "doubt at the end",
}

#: The page's limits in one line.
CAVEAT: Final = (
    "Rivals in virtual time are models, not products. "
    "Only ours has a verdict: it tests our promise."
)
#: These two explain the table of what an app lives through.
APP_TEXT: Final = (
    "An app at each site acts when a user whom it saw present is certainly offline. The wait is "
    "the mean time from a leave to that action. A leave that was never reported counts until the "
    "user returned or the run ended."
)
ORDER_TEXT: Final = (
    "The systems of a report are ordered by wrong actions, and then by the wait. Last come those "
    "that say too little: they report no leave, serve under half of the logins, or are right and "
    "certain in under a tenth of their answers during the fault."
)

_NAME_MAX: Final = 40
_SOURCE_LINES_MAX: Final = 4
_DIGITS: Final = 3
_SITES_NAMED_MAX: Final = 9
_RANGE_MIN: Final = 3
#: Up to this many runs, the interval of an `Estimate` is their whole range.
_WHOLE_RANGE_MAX: Final = 8
_NUMBERS: Final = ("no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")
_BYTES: Final = ((1e9, "GB"), (1e6, "MB"), (1e3, "kB"))
_SPANS: Final = ((3_600_000, "h"), (60_000, "min"))


def format_amount(value: float, unit: str = "") -> str:
    """Format a value with three significant digits, or with all its whole digits.

    Seconds below one become milliseconds, and bytes get a decimal prefix.
    """
    rounded = float(f"{value:.{_DIGITS}g}")
    if unit == "s" and 0 < abs(rounded) < 1:
        value, unit = value * 1000, "ms"
    elif unit.startswith("B"):
        size, name = next((pair for pair in _BYTES if rounded >= pair[0]), (1, "B"))
        value, unit = value / size, name + unit[1:]
    places = max(0, _DIGITS - 1 - math.floor(math.log10(abs(value)))) if value else 0
    digits = f"{value:,.{places}f}"
    return f"{digits.rstrip('0').rstrip('.') if places else digits} {unit}".rstrip()


def format_measure(key: str, value: float | None) -> str:
    """Format the value of one of `MEASURES`, with its unit."""
    if value is None:
        return NO_VALUE
    return format_amount(value, MEASURES[key].unit + ("/s" if key.endswith("_per_s") else ""))


def format_interval(key: str, estimate: Estimate | None) -> str:
    """Format the interval of an estimate. Return "" if the interval is a single value."""
    if estimate is None:
        return ""
    low, high = format_measure(key, estimate.low), format_measure(key, estimate.high)
    return "" if low == high else format_range(low, high)


def format_range(low: str, high: str) -> str:
    """Join two formatted amounts, and name a common unit once."""
    if low == high:
        return low
    number, _, unit = low.partition(" ")
    return f"{number if unit == high.partition(' ')[2] else low} to {high}"


def format_estimate(key: str, estimate: Estimate | None) -> str:
    """Format a median and its interval, as in "1.2 s (1.1 to 1.4 s)"."""
    median = format_measure(key, estimate.median if estimate else None)
    interval = format_interval(key, estimate)
    return f"{median} ({interval})" if interval else median


def format_median(key: str, outcome: Outcome) -> str:
    """Format the median of a measure, or say why there is none."""
    if key not in outcome.estimates:
        return NOT_RECORDED
    if found := outcome.estimates[key]:
        return format_measure(key, found.median)
    is_healed = bool(outcome.runs[0].agreement_ms)
    return "never agreed" if key in _NEED_AGREEMENT and is_healed else NO_VALUE


def _format_rounded(key: str, value: float) -> str:
    """Format a value without its unit, and with a decimal only where that matters."""
    unit = MEASURES[key].unit
    # Rounded, these would claim "never" or "always".
    is_near_end = (unit != "s" and 0 < value < 1) or (unit == "%" and 0 < 100 - value < 1)
    if is_near_end:
        return f"{min(max(value, 0.1), 99.9):.1f}".removesuffix(".0")
    is_fine = unit != "%" and value < 10  # noqa: PLR2004 - one digit
    return f"{value:,.{int(is_fine)}f}".removesuffix(".0")


def format_brief(key: str, outcome: Outcome) -> str:
    """Format a rounded median and its interval, as in "12 s (9.5-15)", or say why there is none."""
    if (found := outcome.estimates.get(key)) is None:
        return format_median(key, outcome)
    median, low, high = (_format_rounded(key, one) for one in (found.median, found.low, found.high))
    return f"{median} {MEASURES[key].unit}".rstrip() + (f" ({low}-{high})" if low != high else "")


def titles_of(keys: Iterable[str]) -> list[str]:
    """Return the title of each measure."""
    return [MEASURES[key].title for key in keys]


def leaves_of_kind(kind: Leave, outcome: Outcome) -> str:
    """Say how many leaves of one kind all runs had. Return "" if there was none."""
    count = round(sum(run.measures.get(kind.count_key) or 0 for run in outcome.runs))
    return counted(count, "leave") if count else ""


def leaves_text(report: Report) -> str:
    """Say how many leaves the waits are from. Return "" if the report did not record that."""
    runs = report.outcomes[0].runs
    if "leaves" not in runs[0].measures:
        return ""
    leaves = round(sum(run.measures["leaves"] or 0 for run in runs))
    return f"{counted(leaves, 'leave')} in {counted(len(runs), 'run')}"


def spread_text(reports: Iterable[Report]) -> str:
    """Say what the values and their intervals are."""
    counts = sorted({report.experiment.repeat for report in reports})
    if counts == [1]:
        return "Each value is from one seed."
    interval = "their range" if counts[-1] <= _WHOLE_RANGE_MAX else "its interval of confidence"
    return f"Each value is the median of {' or '.join(map(str, counts))} seeds, with {interval}."


def format_total(key: str, runs: Sequence[RunResult]) -> str:
    """Format the sum of a count over some runs, or say that the report lacks the count."""
    counts = [count for run in runs if (count := run.measures.get(key)) is not None]
    return f"{sum(counts):,.0f}" if len(counts) == len(runs) else NOT_RECORDED


def runs_with(key: str, outcome: Outcome) -> str:
    """Say how many runs a median is from. Return "" if it is from all, or if there is none."""
    found, runs = outcome.estimates.get(key), len(outcome.runs)
    return f"{found.runs} of {runs} runs" if found and found.runs < runs else ""


def format_span(span_ms: int) -> str:
    """Format a duration without rounding it."""
    for size, unit in _SPANS:
        if span_ms > 2 * size and span_ms % size == 0:
            return f"{span_ms // size:,} {unit}"
    if 0 < abs(span_ms) < 1000:  # noqa: PLR2004 - one second
        return f"{span_ms} ms"
    return f"{span_ms / 1000:,.3f}".rstrip("0").rstrip(".") + " s"


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, as in "1 site" and "2 sites"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def listed(items: Iterable[str]) -> str:
    """Join words as in "a, b and c"."""
    *most, last = items
    return f"{', '.join(most)} and {last}" if most else last


def shortened(name: str) -> str:
    """Return the end of a long name, since the paths of reports differ there."""
    return name if len(name) <= _NAME_MAX else f"…{name[1 - _NAME_MAX :]}"


def broken_rules(outcome: Outcome) -> str:
    """Name the rules that make an outcome invalid. Return "" if it has no such verdict."""
    findings = (
        finding for run in outcome.runs for finding in run.findings if outcome.shown_verdict
    )
    return ", ".join(dict.fromkeys(_RULE_TITLES[finding.rule] for finding in findings))


def causes_of(outcome: Outcome) -> list[tuple[str, str, str]]:
    """Return (what happened how often, its cause, an example) for each rule and cause."""
    groups: dict[tuple[str, str], list[tuple[int, Finding]]] = {}
    for run in outcome.runs:
        named = [(_RULE_TITLES[finding.rule], finding) for finding in run.findings]
        named += [("marked false offlines (allowed)", found) for found in run.marked_findings or ()]
        for name, finding in named:
            groups.setdefault((name, finding.cause), []).append((run.seed, finding))
    causes, runs = [], len(outcome.runs)
    for (name, cause), group in groups.items():
        (seed, first), total = group[0], sum(finding.count for _, finding in group)
        count = f"{name.capitalize()}: {total:,}" + f", in {len(group)} of {runs} runs" * (runs > 1)
        causes.append((count, cause, f"Example from seed {seed}: {first.example}"))
    return causes


def latency_texts(outcome: Outcome, phase: str) -> tuple[str, str]:
    """Return the range from the median to the 99th percentile, and how many changes were missed."""
    runs = [run.latency[phase] for run in outcome.runs if phase in run.latency]
    missed, shown = sum(run.missed for run in runs), sum(run.shown for run in runs)
    ends = [estimate(run.p50_ms for run in runs), estimate(run.p99_ms for run in runs)]
    texts = [format_amount(end.median / 1_000, "s") for end in ends if end]
    misses = f"{missed:,} of {missed + shown:,} missed" if missed else ""
    return format_range(*texts) if texts else NO_VALUE, misses


def trace_text(trace: TraceFacts, sites: int) -> str:
    """Say how a trace was read, and which part of it a run with so many sites played."""
    columns = [
        role if role == title.lower() else f"{role} from “{title}”"
        for role, title in trace.columns.items()
    ]
    counts = {
        "merged into an overlapping one": trace.merged,
        "without a length and left out": trace.empty,
        "without an end": trace.endless,
    }
    oddities = "".join(f", {count:,} {what}" for what, count in counts.items() if count)
    places = [f"{name} as {site_name(number % sites)}" for name, number in trace.sites.items()]
    if len(places) > _SITES_NAMED_MAX:
        places[_SITES_NAMED_MAX:] = [f"{len(places) - _SITES_NAMED_MAX:,} more"]
    users = counted(trace.users_in_run, "user")
    played = "its" if trace.users_played == trace.users_in_run else f"{trace.users_played:,} of its"
    text = (
        f"{counted(trace.sessions, 'session')} of {counted(trace.users, 'user')}{oddities}. "
        f"Columns: {listed(columns)}. "
        + (f"Its times reach from {trace.first} to {trace.last}. " if trace.first else "")
        + (f"Sites: {listed(places)}. " if places else "")
        + f"The run starts at {trace.start}, and plays {played} {users}."
    )
    if trace.speed > 1:
        text += (
            f" Time is compressed {trace.speed:,} times, but the fault and the timeouts are not."
        )
        if trace.brief:
            text += f" That leaves {counted(trace.brief, 'session')} too short for the judge."
    if trace.few_changes is not None:
        text += (
            f" This part is nearly empty, with {counted(trace.few_changes, 'change')}, so the "
            f"verdicts say little. --trace-speed {trace.whole_speed} plays the whole trace."
        )
    return text


def fault_name(fault: SiteFault) -> str:
    """Name a fault in a few words."""
    match fault.kind:
        case SiteFaultKind.LOSS:
            return f"{format_amount(100 * fault.amount, '%')} loss"
        case SiteFaultKind.DELAY:
            drawn = f" {fault.distribution}" if fault.distribution else ""
            return f"{format_span(round(fault.amount))}{drawn} delay"
        case _:
            return fault.kind.replace("-", " ")


def fault_target(fault: SiteFault, sites: int) -> str:
    """Name what a fault affects, as in "a,b ↔ c,d" or "b → a"."""
    if fault.site is not None:
        return f"site {site_name(fault.site)}"
    if sites > 2 and len(fault.links) == sites * (sites - 1):  # noqa: PLR2004 - one link has a name
        return "all links"
    onward = [link for link in fault.links if link < link[::-1] or link[::-1] not in fault.links]
    senders = {sender for sender, _ in onward}
    if len(onward) == len(fault.links):
        return f"{site_group(senders)} → {site_group(receiver for _, receiver in onward)}"
    one_side = {sender for sender, receiver in fault.links if receiver == onward[0][1]}
    other_side = {receiver for _, receiver in fault.links} - one_side
    if len(fault.links) == 2 * len(one_side) * len(other_side):
        return f"{site_group(one_side)} ↔ {site_group(other_side)}"
    return f"among {site_group(one_side | other_side)}"


def site_group(sites: Iterable[int]) -> str:
    """Name some sites, as in "a,c" or "a–e"."""
    ordered = sorted(set(sites))
    names = [site_name(site) for site in ordered]
    is_range = _RANGE_MIN <= len(ordered) == ordered[-1] - ordered[0] + 1
    return f"{names[0]}–{names[-1]}" if is_range else ",".join(names)


def _faults_text(report: Report) -> str:
    names, heal_ms = listed(dict.fromkeys(map(fault_name, report.faults))), report.heal_ms
    if len(report.faults) == 1:
        span = "good" if heal_ms is None else format_span(heal_ms - report.fault_ms)
        return f"{names} for {span}"
    end = "on" if heal_ms is None else f"to {format_span(heal_ms)}"
    return f"{len(report.faults):,} faults ({names}) from {format_span(report.fault_ms)} {end}"


def layout_text(layout: Layout) -> str:
    """Say what the sites are in our service, as in "six machines in two zones of three"."""
    sites = _in_words(layout.sites)
    match layout.form:
        case Form.ZONES:
            return f"{sites} zones of {_in_words(layout.nodes)} node{'s' * (layout.nodes > 1)}"
        case Form.NODES:
            return f"{sites} nodes of one zone"
        case Form.GATEWAYS:
            return f"{sites} gateways of one zone with as many separate workers"
        case Form.MACHINES if layout.zones == 1:
            return f"{sites} machines in one zone"
        case Form.MACHINES:
            zones, size = _in_words(layout.zones), _in_words(layout.zone_size)
            return f"{sites} machines in {zones} zones of {size}"


def _in_words(number: int) -> str:
    return _NUMBERS[number] if number < len(_NUMBERS) else str(number)


def place_of(report: Report) -> str:
    """Say where the systems of a report ran."""
    places: dict[Target, list[str]] = {}
    for one in report.outcomes:
        places.setdefault(one.on, []).append(one.label)
    if len(places) == 1:
        return PLACES[report.outcomes[0].on]
    *fewer, most = sorted(places, key=lambda on: (len(places[on]), on is Target.SIM))
    named = (f"{listed(places[on])} {PLACES[on]}" for on in fewer)
    rest = "the others" if len(places[most]) > 1 else places[most][0]
    return ", ".join([*named, f"{rest} {PLACES[most]}"])


def setup_text(report: Report) -> str:
    """Name the layout, and where each system ran, in two sentences."""
    return f"The sites are {layout_text(report.layout)}. Ran {place_of(report)}."


def _facts_of(report: Report) -> list[str]:
    experiment = report.experiment
    seed, last = experiment.seed, experiment.seed + experiment.repeat - 1
    return [
        layout_text(report.layout),
        counted(experiment.users, "user"),
        _faults_text(report),
        *([f"clock skew of {format_span(experiment.skew_ms)}"] if experiment.skew_ms else []),
        place_of(report),
        f"seeds {seed} to {last}" if last > seed else f"seed {seed}",
        code_of(report),
    ]


def common_facts(study: Study) -> list[str]:
    """Return what a reader needs beside any result, as far as it holds for all reports."""
    first, *others = map(_facts_of, study.reports.values())
    return [fact for fact in first if all(fact in facts for facts in others)]


def title_of(study: Study) -> str:
    """Return the title of a page."""
    reports = study.reports.values()
    topologies = listed(dict.fromkeys(report.experiment.topology for report in reports))
    return {
        Kind.EXPERIMENT: f"Experiment: {topologies}",
        Kind.SWEEP: f"Sweep: {' and '.join(study.heads).lower()}",
        Kind.COMPARISON: f"Comparison of {len(reports)} reports: {topologies}",
        Kind.TOPOLOGIES: "Experiments: all topologies",
    }[study.kind]


def code_of(report: Report) -> str:
    """Name the release and the commit that made a report."""
    release, commit = report.provenance.release, report.provenance.commit
    return f"presence-actors {release}" + (f", commit {commit}" if commit else "")


def source_of(study: Study) -> str:
    """Return a line that identifies the experiments and the code behind a plot."""
    codes = map(code_of, study.reports.values())
    lines = study.common_lines[:_SOURCE_LINES_MAX] or [title_of(study)]
    more = ["…"] * (len(study.common_lines) > _SOURCE_LINES_MAX)
    return " · ".join(dict.fromkeys(["; ".join(lines + more), *common_facts(study), *codes]))


def schedule_of(report: Report) -> dict[str, str]:
    """Return {subject: sentences} on the faults, the clocks and the workload of a report."""
    experiment, sites, heal_ms = report.experiment, report.layout.sites, report.heal_ms
    # Reports before version 5 have no lines.
    faults = report.lines or [
        f"{fault_name(fault)}, {fault_target(fault, sites)}, from {format_span(fault.start_ms)} "
        + (f"to {format_span(fault.end_ms)}" if fault.end_ms else "on")
        for fault in report.faults
    ]
    heal = "the run never heals" if heal_ms is None else f"the heal is at {format_span(heal_ms)}"
    clocks = (
        f"{site_name(site)} is {format_span(abs(ms))} {'ahead' if ms > 0 else 'behind'}"
        if ms
        else f"{site_name(site)} is exact"
        for site, ms in enumerate(report.clocks_ms)
    )
    actions = ", ".join(f"{verb}: {count:,}" for verb, count in report.actions.items())
    bulk = experiment.users - experiment.live_users
    return {
        "Schedule": "; ".join(faults),
        "Time": f"The first fault starts at {format_span(report.fault_ms)}, and {heal}. Leaves "
        f"and logins count until {format_span(experiment.fault_end_ms)}. "
        f"The run ends at {format_span(report.end_ms)}.",
        "Clocks": f"Site {listed(clocks)}." if any(report.clocks_ms) else "All are exact.",
        "Workload": f"{counted(experiment.live_users, 'live user')}. Their actions under seed "
        f"{experiment.seed}: {actions}."
        + (f" Loaded in bulk and online throughout: {counted(bulk, 'user')}." if bulk else ""),
    } | ({"Sessions": trace_text(report.trace, sites)} if report.trace else {})


# Parameters.

#: The titles that do not follow from a field's name.
_TITLES: Final = {
    "on": "Runs on",
    "repeat": "Runs",
    "warm_up_ms": "Warm-up",
    "cool_down_ms": "Cool-down",
    "skew_ms": "Clock skew",
    "actions": "Actions per user and minute",
    "ttl_ms": "TTL",
    "down_after_ms": "Gossip drops a site after",
    "second_devices": "Users with a second device",
    "notice_ms": "Time to notice a stopped site",
    "pinned": "Devices are pinned",
    "fresh_ms": "Freshness limit",
}
_SETTING: Final = "Setting "
_SHARES: Final = ("loss", "moves", "crashes", "second_devices")


def parameters_of(report: Report) -> dict[str, str]:
    """Return {title: value} for the parameters that had an effect on a report."""
    experiment = report.experiment
    is_custom = experiment.topology == CUSTOM
    applies = {
        "faults": is_custom,
        "warm_up_ms": not is_custom,
        # It is the time for which a fault without an end is measured.
        "duration_ms": not is_custom or report.heal_ms is None,
        "notice_ms": any(fault.kind.stops_site for fault in report.faults),
        "one_zone": False,
        "zones": False,
        "loss": experiment.topology == "lossy",
        "delay_ms": experiment.topology == "slow",
        "period_ms": experiment.topology == "flapping",
        "ttl_ms": Strategy.TTL in experiment.strategies,
        "down_after_ms": Strategy.GOSSIP in experiment.strategies,
        "settings": False,
        "systems": bool(experiment.systems),
        "arguments": bool(experiment.arguments),
    }
    fields = msgspec.structs.asdict(experiment) | {
        "sites": report.layout.sites,
        "faults": "; ".join(experiment.faults),
        "notice_ms": format_range(*map(format_span, experiment.notice_ms)),
        "layout": layout_text(report.layout),
    }
    if report.trace:
        applies |= dict.fromkeys(DRAWN, False)
        fields["trace_from"] = report.trace.start
    applies |= {name: bool(value) for name, value in fields.items() if name.startswith("trace")}
    applies["trace_speed"] = experiment.trace_speed > 1
    return {
        _title(name): _text(name, value)
        for name, value in fields.items()
        if applies.get(name, True)
    } | {
        _SETTING + name.removesuffix("_ms"): _text(name, value)
        for name, value in sorted(experiment.settings.items())
    }


def differing_parameters(reports: Iterable[Report]) -> dict[str, list[str]]:
    """Return {title: the value in each report} for the parameters and the code that differ."""
    columns = [
        parameters_of(report)
        | {"Release": report.provenance.release, "Commit": report.provenance.commit or "unknown"}
        | {f"SHA-256 of {path}": sha256[:12] for path, sha256 in report.provenance.files.items()}
        for report in reports
    ]
    rows = {
        title: [
            other.get(title, "default" if title.startswith(_SETTING) else NO_VALUE)
            for other in columns
        ]
        for column in columns
        for title in column
    }
    return {title: values for title, values in rows.items() if len(set(values)) > 1}


def _title(name: str) -> str:
    return _TITLES.get(name, name.removesuffix("_ms").replace("_", " ").capitalize())


def _text(name: str, value: object) -> str:
    match value:
        case bool():
            return "yes" if value else "no"
        case tuple():
            return ", ".join(_text(name, item) for item in value) or "none"
        case int() if "_ms" in name:
            return format_span(value)
        case int() | float() if name in _SHARES:
            return f"{100 * value:g} %"
        case int() if name != "seed":
            return format_amount(value)
        case float():
            return f"{value:g}"
        case _:
            return str(value)
