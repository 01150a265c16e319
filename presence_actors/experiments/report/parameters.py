"""Lists the parameters of experiments as text."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from presence_actors.experiments.definition import Strategy
from presence_actors.experiments.report.wording import NO_VALUE, format_amount, format_span
from presence_actors.experiments.results import Report

__all__ = ["differing_parameters", "parameters_of"]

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
    "fresh_ms": "Freshness limit",
}
_SETTING: Final = "Setting "
_SHARES: Final = ("loss", "moves", "crashes")


def parameters_of(report: Report) -> dict[str, str]:
    """Return {title: value} for the parameters that had an effect on a report."""
    experiment = report.experiment
    applies = {
        "loss": experiment.topology == "lossy",
        "delay_ms": experiment.topology == "slow",
        "period_ms": experiment.topology == "flapping",
        "ttl_ms": Strategy.TTL in experiment.strategies,
        "down_after_ms": Strategy.GOSSIP in experiment.strategies,
        "settings": False,
    }
    fields = msgspec.structs.asdict(experiment) | {"sites": report.layout.sites}
    return {
        _title(name): _text(name, value)
        for name, value in fields.items()
        if applies.get(name, True)
    } | {_SETTING + name: _text(name, value) for name, value in sorted(experiment.settings.items())}


def differing_parameters(reports: Mapping[str, Report]) -> dict[str, list[str]]:
    """Return {title: the value in each report} for the parameters and the code that differ."""
    columns = [
        parameters_of(report)
        | {"Release": report.provenance.release, "Commit": report.provenance.commit or "unknown"}
        for report in reports.values()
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
