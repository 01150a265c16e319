"""Tests the caption, and the terminal view that shows it."""

import io

import pytest
from rich.console import Console

from presence_actors.client import Status
from presence_actors.core.vocabulary import UserStatus
from presence_actors.lab.demo.caption import Recovery, Situation, caption_of
from presence_actors.lab.demo.screen import Frame, Scene, TableScreen
from presence_actors.lab.demo.script import PEOPLE_MAX, homes, names
from presence_actors.lab.demo.show import KNOBS
from presence_actors.lab.demo.zones import ZoneSummary

CUT = [("a", "b")]


@pytest.mark.parametrize(
    ("facts", "phase", "words"),
    [
        ({}, "calm", "the same people"),
        ({"cuts": CUT, "is_partial": True}, "cutting", "No zone has noticed"),
        ({"cuts": CUT, "is_silent": True}, "cut", "unreachable, not as offline"),
        ({"last": "cut", "is_silent": True, "is_partial": True}, "waiting", "stay unreachable"),
        ({"last": "cut", "is_partial": True}, "wary", f"for {KNOBS.relapse_ms // 1_000} s"),
        ({"last": "cut", "false_leaves": 2}, "healed", "someone left: 2."),
        ({"cuts": CUT, "killed": "node-1"}, "killed", "Ray restarts"),
        ({"last": Recovery(7, 1.5)}, "recovered", "back within 1.5 s"),
        ({"last": Recovery(7, None)}, "recovered", "not all of them"),
    ],
)
def test_the_caption_says_only_what_was_observed(facts, phase, words):
    caption = caption_of(Situation(zones=["a", "b"], **facts))
    assert caption.phase == phase
    assert words in caption.why


@pytest.mark.parametrize("zones", [["a", "b"], ["a", "b", "c"]])
def test_the_terminal_view_fits_80_by_24_cuts_no_word_and_names_the_partition(zones):
    people = names(PEOPLE_MAX)[::-1]
    scenes = [Scene(people, zone) for zone in zones]
    devices = ["desktop", "mobile", "web"]
    for scene in scenes:
        for user in people:
            scene.take_status(Status(user=user, status=UserStatus.UNREACHABLE, devices=devices))
        for _ in range(30):
            scene.note("\x1b[2J " + "reconnecting " * 12 + "finished", 1.0)
    counts = ("workers", "workers_up", "gateways", "gateways_up", "replicas", "replicas_ready")
    summary = ZoneSummary(**dict.fromkeys(counts, 16), sessions=170, lags={"b": 12_300})
    caption = caption_of(Situation(zones=zones, cuts=CUT, is_silent=True))

    def drawn(width, height):
        console = Console(file=io.StringIO(), width=width, height=height)
        screen = TableScreen(
            console, url="http://127.0.0.1:4004", homes=homes(people, zones), for_s=None
        )
        console.print(
            *screen.lines(Frame(scenes, dict.fromkeys(zones, summary), caption, 9.0)), sep="\n"
        )
        return console.file.getvalue()

    def words(text):
        return {word.strip(",") for word in text.split() if not word.isdigit()}

    small = drawn(80, 24)
    assert len(small.splitlines()) <= 24
    assert words(small) <= words(drawn(400, 60))
    assert words(caption.why) | {"finished", "http://127.0.0.1:4004/"} <= words(small)
    assert "Partition between zones a and b" in small
    assert "  unreachable" * len(zones) in small
    assert "\x1b" not in small
