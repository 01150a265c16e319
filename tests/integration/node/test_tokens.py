"""Runs the JavaScript of the page on tokens."""

import re
import subprocess
from pathlib import Path

import pytest

from presence_actors.edge.auth.tokens import TokenVerifier
from tests.integration.node.stock_client import FOLDER, STEP_SECONDS
from tests.project_files import ROOT, text_of

pytestmark = pytest.mark.node

PAGE = text_of(ROOT / "docs/tokens.md")


def test_the_documented_javascript_creates_a_valid_token(node: None, tmp_path: Path) -> None:
    recipe = re.search(r"```js\n(import { readFileSync.*?)```", PAGE, re.DOTALL)
    assert recipe is not None
    (tmp_path / "node_modules").symlink_to(FOLDER / "node_modules")
    (tmp_path / "tokens.mjs").write_text(recipe[1] + 'console.log(await tokenOf("Zoë"))\n')
    key = tmp_path / "token.key"
    key.write_text("0123456789abcdef" * 4 + "\n")
    ran = subprocess.run(
        ["node", "tokens.mjs"],  # noqa: S607  # found through PATH
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=STEP_SECONDS,
        check=True,
    )
    identity = TokenVerifier(key.read_bytes()).verify(ran.stdout.strip())
    assert (identity.user, identity.namespace, identity.scopes) == ("Zoë", "default", ())
