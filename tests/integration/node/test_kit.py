"""The kit for TypeScript backends: the shared cases, and a page's bundle."""

import json
import re
import subprocess

import pytest

from presence_actors.edge.routes import document
from presence_actors.embedded import Server
from tests.integration.node.conftest import JS_FOLDER
from tests.integration.node.stock_client import FOLDER
from tests.integration.node.test_js_package import _run
from tests.kit_cases import CASES, case_of, judge_all
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.node, pytest.mark.sockets]


def test_the_kit_does_what_the_table_says(js_package):
    cases = list(map(case_of, CASES))
    command = ["node", JS_FOLDER / "test/runtimes/program.mjs"]
    output = subprocess.check_output(command, input=json.dumps(["cases", cases]), text=True)
    judge_all(cases, json.loads(output))


@pytest.fixture
def app(js_package, node, tmp_path):
    """Return the folder of a project that has the package."""
    (modules := tmp_path / "node_modules").mkdir()
    (modules / "presence-actors").symlink_to(JS_FOLDER)
    (modules / "@types").symlink_to(JS_FOLDER / "node_modules/@types")
    (tmp_path / "package.json").write_text('{"type": "module"}')
    return tmp_path


def test_a_page_that_imports_the_kit_gets_an_error_and_none_of_its_code(app):
    (app / "index.html").write_text('<script type="module" src="page.js"></script>')
    (app / "page.js").write_text('import { Backend } from "presence-actors/server"; new Backend()')
    (app / "vite.config.js").write_text("export default { build: { modulePreload: false } }")
    _run("node", FOLDER / "node_modules/vite/bin/vite.js", "build", folder=app)
    (bundle,) = app.glob("dist/assets/*.js")
    assert bundle.stat().st_size < 500
    done = subprocess.run(["node", bundle], capture_output=True, text=True, check=False)  # noqa: S607
    assert "Error: presence-actors/server was imported by code that runs in a" in done.stderr


def test_the_examples_of_the_manual_compile_in_strict_typescript(app):
    blocks = re.findall(r"(?s)```[jt]s\n(.*?)```", text_of(ROOT / "docs/backend.md"))
    (app / "given.d.ts").write_text("declare function draw(...what: unknown[]): void")
    (app / "manual.ts").write_text("\n".join(blocks))
    project = {"extends": f"{JS_FOLDER}/server/tsconfig.json", "include": ["*.ts"]}
    (app / "tsconfig.json").write_text(json.dumps(project))
    assert blocks
    _run("node", JS_FOLDER / "node_modules/typescript/bin/tsc", folder=app)


@pytest.mark.long
def test_thousands_of_calls_at_once_all_succeed(js_package):
    flags = ("--test-reporter=tap", "--test-name-pattern=5,000")
    output = _run("node", *flags, "test/server.test.mjs", LONG="1")
    assert "# pass 1\n" in output


_WITH_GENERATED_TYPES = """
import assert from "node:assert"
import { Backend } from "presence-actors/server"
import type { components } from "./api.js"

type Schemas = components["schemas"]
const [url, headers] = [process.argv[2], { Authorization: "Bearer dev:ann" }]
const beat: Schemas["HeartbeatBody"] = { session: "phone", device: "mobile" }
await fetch(`${url}/v1/heartbeat`, { method: "POST", headers, body: JSON.stringify(beat) })
const answer = (await (await fetch(`${url}/v1/users?ids=ann&ids=bob`)).json()) as Schemas["Users"]
const mark: number | undefined = answer.users[0].as_of
const bob: Schemas["StatusFrame"] =
  { type: "status", user: "bob", status: "offline", certain: true }
assert.deepStrictEqual([answer.users[0].status, mark, answer.users[1]], ["online", undefined, bob])
assert.deepStrictEqual(await new Backend(`${url}/live`).absent(["ann", "bob"]), ["bob"])
const signer = new Backend(url, { key: "k".repeat(32) })
const token = await signer.token("ann", { profile: { name: "Anna😀".slice(0, 5) } })
assert.match(Buffer.from(token.split(".")[1], "base64url").toString(), /"Anna\ufffd"/)
"""


def test_a_program_with_types_from_the_openapi_document_compiles_and_runs(app):
    text = json.dumps(document())
    assert '"explode": false' not in text
    assert text.count('"type": "integer"') == text.count('"format": "int64"')
    (app / "api.json").write_text(text)
    (app / "main.ts").write_text(_WITH_GENERATED_TYPES)
    # The generator needs the API of TypeScript 5, so it is installed apart from our compiler.
    generator = FOLDER / "node_modules/.bin/openapi-typescript"
    _run("node", generator, "api.json", "-o", "api.d.ts", folder=app)
    flags = ("--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node")
    _run("node", JS_FOLDER / "node_modules/typescript/bin/tsc", *flags, "main.ts", folder=app)
    with Server(token_key=None) as server:
        _run("node", "main.js", server.http_url, folder=app)
