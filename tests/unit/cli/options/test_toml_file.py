"""A file of any shape is read or refused at once."""

import pytest

from presence_actors.cli.options.toml_file import read_entries
from tests.command_line import run_here

#: Each file would take minutes if the work grew with the square of a line's length.
pytestmark = pytest.mark.timeout(10)

LONG = 100_000
REFUSED = {
    "blanks in a key": ("a" + " " * LONG + "b", "is not TOML"),
    "blanks in a header": ("[" + " " * LONG, "is not TOML"),
    "brackets": ("[" * LONG, "is not TOML"),
    "quotes": ('"' * LONG, "is not TOML"),
    "an inline key": ("\nx = {" + "a." * LONG + "a = 1}", "line 2: keys and values may be nested"),
    "a quoted key": ('"#".' * LONG + "a = 1", "line 1: keys and values may be nested"),
    "a long name": ("a" * LONG + " = 1", "is not an option"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_huge_line_gets_a_short_refusal(name, tmp_path):
    text, words = REFUSED[name]
    (file := tmp_path / "presence.toml").write_text(text)
    ran = run_here("config", "show", "--config", str(file))
    assert (ran.returncode, words in ran.stderr) == (2, True)
    assert len(ran.stderr) < 3_000


def test_blanks_and_the_dots_of_strings_and_comments_are_read(tmp_path):
    dots, file = "." * 99, tmp_path / "presence.toml"
    strings = [f'"\\"{dots}"', f"'{dots}'", f'"""\n"{dots}""""', f"'''{dots}'''"]
    file.write_text(f"{' ' * LONG}\n# {dots}\na = [{', '.join(strings)}]\nb{' ' * LONG}= 1.5")
    a, b = read_entries(file, "file", "")
    assert (a.line, a.value) == (3, [f'"{dots}', dots, f'"{dots}"', dots])
    assert (b.line, b.key_path, b.value) == (5, ("b",), 1.5)
