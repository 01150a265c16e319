"""Runs the JavaScript of the page on tokens."""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.embedded import Server
from tests.integration.node.conftest import JS_FOLDER, TOKEN_KEY
from tests.integration.node.stock_client import FOLDER, STEP_SECONDS
from tests.project_files import ROOT, text_of
from tests.test_documents import blocks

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


#: Stands in for a browser and for the app's routes, and ends once the page has printed two lines.
BROWSER = """
globalThis.fetch = async (path) => new Response(JSON.parse(process.argv[2])[path])
const print = console.log
let lines = 0
console.log = (...words) => {
  print(...words)
  if (++lines === 2) process.exit()
}
"""


def test_the_documented_page_gets_its_friends_and_its_room_from_a_closed_server(
    node: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend, page = (next(blocks(PAGE, language)) for language in ("python", "js"))
    monkeypatch.chdir(tmp_path)
    Path("token.key").write_bytes(TOKEN_KEY)
    app: dict[str, Callable[..., str]] = {}
    exec(backend, app)  # noqa: S102  # our own document
    routes = {
        "/token": app["token"]("alice"),
        "/permits/friends": app["friends_permit"]("alice"),
        "/permits/rooms/design": app["room_permit"]("alice", "design"),
    }
    with pytest.raises(PermissionError):
        app["room_permit"]("eve", "design")
    with Server(token_key=TOKEN_KEY) as server:
        page = page.replace("presence-actors", (JS_FOLDER / "presence.js").as_uri())
        Path("page.mjs").write_text(BROWSER + page.replace("ws://127.0.0.1:4000", server.url))
        command = ["node", "page.mjs", json.dumps(routes)]
        printed = subprocess.check_output(command, text=True, timeout=STEP_SECONDS)
    assert sorted(printed.splitlines()) == ["alice has joined", "bob is offline"]
