"""Runs the Kotlin class of the page for phones on a JVM, against a real server."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from presence_actors.embedded import Server
from tests.project_files import ROOT, text_of
from tests.test_documents import blocks

pytestmark = [pytest.mark.sockets, pytest.mark.long]

#: Android's `org.json`, where Debian puts it.
JSON = Path("/usr/share/java/com.android.json.jar")
ANN, BOB = "ann / é", "bob, jr+"
#: An app that obeys the lines of its input. Its first token is refused.
APP = """
fun main(arguments: Array<String>) {
    val tokens = java.util.concurrent.atomic.AtomicInteger()
    val fetchToken = { if (tokens.getAndIncrement() == 0) "expired" else arguments[1] }
    val presence = Presence(arguments[0], readLine()!!, fetchToken) { System.err.println(it) }
    val friends = listOf(readLine()!!)
    presence.activities = JSONObject().put("game", JSONObject().put("text", "Chess"))
    for (line in generateSequence(::readLine)) when (line) {
        "foreground" -> presence.foreground(friends) { println(it?.get(0) ?: "{}") }
        "background" -> presence.background()
        "intent" -> println(presence.intent())
        else -> presence.setIntent(line)
    }
    System.exit(0)
}
"""


@pytest.fixture
def app(tmp_path):
    if not (shutil.which("kotlinc") and JSON.exists()):
        missing = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        missing("needs Debian's kotlin and libandroid-json-java")
    (code,) = blocks(text_of(ROOT / "docs/clients/phones.md"), "kotlin")
    (tmp_path / "App.kt").write_text(code + APP)
    build = ["kotlinc", "App.kt", "-cp", JSON, "-include-runtime", "-d", "app.jar"]
    subprocess.run(build, cwd=tmp_path, check=True)
    return ["java", "-Dfile.encoding=UTF-8", "-cp", f"{tmp_path / 'app.jar'}:{JSON}", "AppKt"]


def test_the_kotlin_class_shows_friends_keeps_an_intent_and_leaves_in_the_background(app):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
    with (
        Server(closed=True) as server,
        subprocess.Popen([*app, server.http_url, server.token(ANN, users=[BOB])], **pipes) as phone,
    ):

        def tell(*lines):
            print(*lines, sep="\n", file=phone.stdin, flush=True)

        def shows(**fields):
            return any(fields.items() <= json.loads(line).items() for line in phone.stdout)

        tell(ANN, BOB, "foreground")
        first = server.wait_for(ANN, "online", activities={"game": {"text": "Chess"}}, timeout_s=30)
        assert first.devices == ["mobile"]
        assert shows(user=BOB, status="offline")
        server.connect(BOB).open().set_activity("music", {})
        assert shows(user=BOB, status="online", activities={"music": {}})

        tell("background")
        server.wait_for(ANN, "away")
        assert server.backend.absent([ANN]) == [ANN]
        tell("foreground")
        assert server.wait_for(ANN, "online").since == first.since

        tell("invisible", "intent")
        assert shows(user=ANN, status="invisible")
        tell("online", "background")
        server.wait_for(ANN, "away")
        # The lease of the foreground would last for 75 s.
        server.wait_for(ANN, "offline", activities={}, timeout_s=45)
