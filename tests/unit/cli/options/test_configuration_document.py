"""The settings and options in `docs/configuration.md` match the code."""

import re
from pathlib import Path

from presence_actors.cli.options.flags import given_options
from presence_actors.cli.options.table import BY_NAME
from presence_actors.config import Knobs
from tests.test_documents import blocks

DOCUMENT = Path(__file__).parents[4] / "docs" / "configuration.md"


def test_each_setting_is_documented_with_its_default() -> None:
    """The document lists exactly the settings of `Knobs`, each once."""
    rows = re.findall(r"^\| `(\w+_ms\w*)` \| (\d+) \|", DOCUMENT.read_text(), re.MULTILINE)
    assert sorted((name, int(default)) for name, default in rows) == sorted(
        (name, getattr(Knobs(), name)) for name in Knobs.__struct_fields__
    )


def test_each_option_of_up_is_documented() -> None:
    section = DOCUMENT.read_text().partition("\n## Options\n")[2].partition("\n## ")[0]
    documented = [flag.replace("-", "_") for flag in re.findall(r"`--([a-z-]+)`", section)]
    without_key = ["config", "knob", "limit", "timeout", "no_wait", "foreground", "machines"]
    assert sorted(documented) == sorted([*BY_NAME, *without_key])


def test_the_example_file_is_valid(tmp_path) -> None:
    path = tmp_path / "presence.toml"
    path.write_text(next(blocks(DOCUMENT.read_text(), "toml")))
    config = given_options(config=path).settings(read_secrets=False).config
    assert (config.zone, config.knobs.grace_connection_ms) == ("eu", 20_000)
