"""Lists the parameters of experiments as text."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from presence_actors.experiments.report.wording import format_amount, format_span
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
_SHARES: Final = ("loss", "moves", "crashes")


def parameters_of(report: Report) -> dict[str, str]:
    """Return {title: value} for every parameter of a report's experiment."""
    fields = msgspec.structs.asdict(report.experiment) | {"sites": report.layout.sites}
    settings = sorted(fields.pop("settings").items())
    return {_title(name): _text(name, value) for name, value in fields.items()} | {
        f"Setting {name}": _text(name, value) for name, value in settings
    }


def differing_parameters(reports: Mapping[str, Report]) -> dict[str, list[str]]:
    """Return {title: the value in each report} for the parameters and the code that differ."""
    columns = [
        parameters_of(report)
        | {"Release": report.provenance.release, "Commit": report.provenance.commit or "unknown"}
        for report in reports.values()
    ]
    rows = {
        title: [other.get(title, "default") for other in columns]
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
