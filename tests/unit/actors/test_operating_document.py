"""The settings and options in `docs/operating.md` match the code."""

import re
from pathlib import Path

from presence_actors.cli.option_table import BY_NAME
from presence_actors.config import Knobs

DOCUMENT = Path(__file__).parents[3] / "docs" / "operating.md"


def test_each_setting_is_documented_with_its_default() -> None:
    """The document lists exactly the settings of `Knobs`, in the same order."""
    rows = re.findall(r"^\| `(\w+_ms\w*)` \| (\d+) \|", DOCUMENT.read_text(), re.MULTILINE)
    assert [(name, int(default)) for name, default in rows] == [
        (name, getattr(Knobs(), name)) for name in Knobs.__struct_fields__
    ]


def test_each_option_of_up_is_documented() -> None:
    text = DOCUMENT.read_text() + DOCUMENT.with_name("tokens.md").read_text()
    options = [*BY_NAME, "config", "knob", "limit", "timeout", "foreground"]
    missing = [name for name in options if f"| `--{name.replace('_', '-')}" not in text]
    assert not missing
    assert "| `--no-wait`" in text
