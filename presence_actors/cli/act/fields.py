"""Parses the options that give a JSON object field by field."""

import json

from presence_actors.errors import UsageError


def parse_fields(option: str, texts: list[str] | None) -> dict[str, object]:
    """Parse each `key=value`. A value is JSON if it can be read as that, and otherwise a string."""
    return dict(_field(option, text) for text in texts or [])


def _field(option: str, text: str) -> tuple[str, object]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise UsageError(f"{option} {text!r}", remedy="write key=value, such as mood=curious")
    try:
        return name, json.loads(value)
    except ValueError:
        return name, value
    except RecursionError as error:
        raise UsageError(f"{option} {name} is nested too deeply") from error
