"""Tests that operators' questions reach every seat of a zone, and no other."""

import asyncio

from presence_actors.links.inquiries import Inquiries, is_inquiry
from presence_actors.wire.peer import encode_frame


class Zone:
    """Seats that answer `name` with their name. `links` holds the pairs that are linked."""

    def __init__(self, *links):
        self.links = {frozenset(link.split()) for link in links}
        self.frames = 0
        names = sorted({name for link in self.links for name in link})
        workers = [name for name in names if name.startswith("a/w")]
        self.seats = {
            name: Inquiries(name, send=self.sender(name), workers=lambda: workers) for name in names
        }
        for name, seat in self.seats.items():
            seat.serve("name", lambda body, name=name: body + name.encode())

    def sender(self, source):
        def send(target, payload):
            assert is_inquiry(payload)
            if frozenset((source, target)) not in self.links:
                return False
            self.frames += 1
            asyncio.get_running_loop().call_soon(self.seats[target].receive, source, payload)
            return True

        return send

    def ask(self, source, targets, subject="name"):
        return asyncio.run(self.seats[source].ask_all(targets, subject, b">", timeout_s=0.05))


def test_a_gateway_reaches_itself_a_worker_and_through_it_another_gateway():
    zone = Zone("a/g0 a/w0", "a/g1 a/w0")
    assert zone.ask("a/g0", ["a/g0", "a/w0", "a/g1"]) == {
        "a/g0": b">a/g0",
        "a/w0": b">a/w0",
        "a/g1": b">a/g1",
    }


def test_a_second_relay_makes_up_for_one_without_a_link():
    zone = Zone("a/g0 a/w0", "a/g0 a/w1", "a/g1 a/w1")
    assert zone.ask("a/g0", ["a/g1"]) == {"a/g1": b">a/g1"}


def test_a_question_is_relayed_only_once():
    zone = Zone("a/g0 a/w0", "a/w0 a/w1", "a/w1 a/g1")
    assert zone.ask("a/g0", ["a/g1"]) == {"a/g1": None}
    assert zone.frames == 2


def test_a_question_that_all_relays_decline_does_not_wait():
    zone = Zone("a/g0 a/w0", "a/g0 a/w1")
    asked = zone.seats["a/g0"].ask("a/g1", "name", timeout_s=3_600)
    assert asyncio.run(asyncio.wait_for(asked, 60)) is None


def test_another_zone_is_answered_on_a_shared_subject_but_never_through_a_relay():
    zone = Zone("a/g0 a/w0", "a/w0 b/w0")
    for name in ("a/w0", "a/g0"):
        zone.seats[name].serve("time", lambda _body: b"noon", other_zones=True)
    assert zone.ask("b/w0", ["a/w0", "a/g0"], "time") == {"a/w0": b"noon", "a/g0": None}


def test_another_zone_neither_answers_nor_is_answered():
    zone = Zone("a/g0 a/w0", "a/w0 b/w0")
    assert zone.ask("b/w0", ["a/w0", "a/g0"]) == {"a/w0": None, "a/g0": None}
    assert zone.ask("a/g0", ["b/w0"]) == {"b/w0": None}


def test_an_unknown_subject_or_a_failing_handler_gives_no_answer(caplog):
    zone = Zone("a/g0 a/w0")
    zone.seats["a/w0"].serve("broken", lambda _body: {}["alice"])
    assert zone.ask("a/g0", ["a/w0"], "unknown") == {"a/w0": None}
    assert zone.ask("a/g0", ["a/w0"], "broken") == {"a/w0": None}
    assert "alice" not in caplog.text


def test_a_malformed_inquiry_is_dropped_and_a_machines_frame_is_none():
    zone = Zone("a/g0 a/w0")
    zone.seats["a/w0"].receive("a/g0", b"\xc1\xff\x00")
    assert zone.frames == 0
    assert not is_inquiry(encode_frame([]))


def test_a_handler_may_ask_others_before_it_answers():
    zone = Zone("a/g0 a/w0", "a/w0 b/w0")
    worker = zone.seats["a/w0"]
    worker.serve("gateway", lambda body: worker.ask("a/g0", "name", body), other_zones=True)
    assert zone.ask("b/w0", ["a/w0"], "gateway") == {"a/w0": b">a/g0"}
    assert zone.ask("a/w0", ["a/w0"], "gateway") == {"a/w0": b">a/g0"}
