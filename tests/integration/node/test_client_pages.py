"""Runs the first example of each JavaScript client's page against `presence serve`, in one room."""

import re
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path

import pytest

from tests.integration.demo.newcomer import Newcomer
from tests.integration.node.conftest import JS_FOLDER
from tests.integration.node.stock_client import FOLDER, STEP_SECONDS
from tests.integration.polling import until
from tests.integration.serving import serving
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.node]

_BLOCK = re.compile(r"```js\n(.*?)```", re.DOTALL)
_PACKAGES = {
    "presence-actors": JS_FOLDER,
    "phoenix": FOLDER / "node_modules" / "phoenix-1-8",
    "@supabase/realtime-js": FOLDER / "node_modules" / "realtime-2-121",
}
_PAGES = ("docs/clients/javascript.md", "docs/clients/phoenix.md", "docs/clients/supabase.md")
#: The output about dave that each example prints, in the order of `_PAGES`.
_PRINTED = (r"\[[^]]*'dave'[^]]*\]", r"^\+ dave$", r"^  dave: \[\s+{[^}]*mood: 'curious'")


def test_the_documented_clients_see_each_other(node: None, tmp_path: Path) -> None:
    for name, folder in _PACKAGES.items():
        link = tmp_path / "node_modules" / name
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(folder)
    blocks = [_BLOCK.findall(text_of(ROOT / page))[0] for page in _PAGES]
    with Newcomer(tmp_path) as newcomer, serving() as served:

        def starts(number: int, block: str) -> AbstractContextManager[Path]:
            program = tmp_path / f"{number}.mjs"
            program.write_text(re.sub(r"ws://(127\.0\.0\.1|localhost):4000", served.url, block))
            return newcomer.runs_on("node", program.name, folder=tmp_path)

        with ExitStack() as others:
            dave, *rest = [starts(number, block) for number, block in enumerate(blocks)]
            with dave as first:
                outputs = [first, *map(others.enter_context, rest)]
                for output, pattern in zip(outputs, _PRINTED, strict=True):
                    for name in ("dave", "carol", "erin"):
                        prints(output, pattern.replace("dave", name))
            prints(outputs[1], r"^- dave$")


def prints(output: Path, pattern: str) -> None:
    """Wait until the output matches the pattern."""
    until(
        lambda: re.search(pattern, output.read_text(), re.MULTILINE),
        within_s=STEP_SECONDS,
        what=pattern,
    )
