"""The example in `docs/configuration.md` is a valid file."""

from pathlib import Path

from presence_actors.cli.options.flags import given_options
from tests.test_documents import blocks

DOCUMENT = Path(__file__).parents[4] / "docs" / "configuration.md"


def test_the_example_file_is_valid(tmp_path) -> None:
    path = tmp_path / "presence.toml"
    path.write_text(next(blocks(DOCUMENT.read_text(), "toml")))
    config = given_options(config=path).settings(read_secrets=False).config
    assert (config.zone, config.knobs.grace_connection_ms) == ("eu", 20_000)
