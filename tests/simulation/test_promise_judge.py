"""Each rule of the promise's judge finds its breach in a hand-made record, and no sooner."""

import pytest

from presence_actors.lab.sim.promise.judge import (
    ALL,
    READY,
    STATUS,
    Block,
    Cut,
    Device,
    Hiding,
    Interface,
    Judge,
    Look,
    Loss,
    Record,
    Screen,
    Stay,
    Timed,
    Trigger,
    Write,
)

ABSENT, PRESENT, MAYBE_ABSENT, MAYBE_PRESENT = [*Look][1:5]
NATIVE, STOCK, HTTP, STREAM, WEBHOOK, GROUP = Interface
S = 1_000


def record_of(*stays: Stay, faults: tuple[tuple[int, int], ...] = ()) -> Record:
    """Return ten minutes in which ann has one device, with a lease of 60 s and a grace of 15 s."""
    return Record(60 * S, 15 * S, [Device("ann", [*stays])], faults=[*faults], end=600 * S)


def broken(record: Record, interface: Interface, ann: dict[int, Look], **others: dict) -> list:
    """Return the rules that a watcher with these looks breaks, each with its second."""
    screen = Screen(
        "the watcher", interface, user="bob", stays=[Stay("z", 0)] * bool(record.troubles)
    )
    for user, looks in {"ann": ann, **others}.items():
        for second, look in looks.items():
            screen.show(second * S, STATUS, {user: look})
    record.screens = [screen]
    return [(breach.rule, breach.at // S) for breach in Judge(record).breaches()]


@pytest.mark.parametrize("interface", [NATIVE, STREAM])
def test_a_connected_user_needs_a_mark_to_be_absent_even_during_a_fault(interface) -> None:
    record = record_of(Stay("x", 10 * S), faults=((0, 100 * S),))
    assert broken(record, interface, {0: ABSENT, 15: MAYBE_ABSENT, 219: PRESENT}) == []
    assert broken(record, interface, {0: ABSENT, 16: PRESENT}) == [("false offline", 15)]
    assert broken(record, interface, {0: MAYBE_ABSENT, 221: PRESENT}) == [("lasting mark", 220)]


@pytest.mark.parametrize(("marked_ms", "rules"), [(500, []), (501, ["lasting mark"])])
def test_a_watcher_that_resumes_has_marks_only_until_its_answer(marked_ms, rules) -> None:
    record, stays = record_of(), [Stay("x", 0, 199 * S), Stay("y", 200 * S)]
    record.screens = [screen := Screen("the watcher", NATIVE, user="bob", stays=stays)]
    for at, look in {0: ABSENT, 200 * S: MAYBE_ABSENT, 200 * S + marked_ms: ABSENT}.items():
        screen.show(at, STATUS, {"ann": look})
    assert [breach.rule for breach in Judge(record).breaches()] == rules


@pytest.mark.parametrize("interface", [HTTP, WEBHOOK])
def test_a_response_or_a_webhook_is_judged_at_its_moment(interface) -> None:
    record = record_of(Stay("x", 10 * S))
    assert broken(record, interface, {0: ABSENT, 90: PRESENT}) == []
    assert broken(record, interface, {20: ABSENT, 90: PRESENT}) == [("false offline", 20)]


@pytest.mark.parametrize(("has_left", "gone"), [(True, 25), (False, 100)])
def test_a_user_who_has_gone_is_not_present_for_long(has_left: bool, gone: int) -> None:
    record = record_of(Stay("x", 0, 20 * S, has_left=has_left), faults=((0, 200 * S),))
    assert broken(record, NATIVE, {0: PRESENT, gone: MAYBE_PRESENT, 300: ABSENT}) == []
    assert broken(record, NATIVE, {0: PRESENT, gone + 1: ABSENT}) == [("stale", gone)]


def test_an_invisible_user_vanishes_once_the_news_can_arrive() -> None:
    record = record_of(Stay("x", 0), faults=((10 * S, 50 * S),))
    record.hidings = [Hiding(record.devices[0], 20 * S)]
    assert broken(record, STOCK, {0: PRESENT, 55: ABSENT}) == []
    assert broken(record, STOCK, {0: PRESENT, 56: ABSENT}) == [("revealed", 55)]
    assert broken(record, NATIVE, {0: PRESENT, 26: MAYBE_PRESENT, 55: ABSENT}) == [("stale", 25)]


@pytest.mark.parametrize(
    ("shown_s", "look", "gone_s", "rules"),
    [
        (41, MAYBE_PRESENT, 170, []),
        (41, MAYBE_PRESENT, 171, ["lasting mark"]),
        (42, MAYBE_PRESENT, 170, ["revealed"]),
        (41, PRESENT, 170, ["stale", "revealed"]),
    ],
)
def test_only_an_unreachable_entry_from_an_earlier_gateway_outlasts_the_news_of_hiding(
    shown_s, look, gone_s, rules
) -> None:
    record = record_of(Stay("x", 0), faults=((10 * S, 50 * S),))
    record.devices[0].rooms["r"], stays = 0, [Stay("y", 0, 40 * S), Stay("z", 41 * S)]
    record.hidings = [Hiding(record.devices[0], 20 * S)]
    record.screens = [screen := Screen("the watcher", NATIVE, user="bob", stays=stays)]
    record.troubles = {(at, ALL): record.faults for at in "xyz"}
    for at, one in {0: PRESENT, 15: Look.NOTHING, shown_s: look, gone_s: ABSENT}.items():
        screen.show(at * S, "r", {"ann": one})
    assert [one.rule for one in Judge(record).breaches() if " in r" in one.text] == rules


def test_a_device_that_is_invisible_from_the_start_never_shows_even_with_a_mark() -> None:
    record = record_of(Stay("x", 20 * S), faults=((10 * S, 50 * S),))
    record.hidings = [Hiding(record.devices[0], 19 * S)]
    assert broken(record, NATIVE, {0: ABSENT, 30: MAYBE_PRESENT, 31: ABSENT}) == [("revealed", 30)]


def test_a_hidden_user_has_a_mark_whenever_an_absent_one_has() -> None:
    record = record_of(Stay("x", 0), faults=((20 * S, 50 * S),))
    record.hidings = [Hiding(record.devices[0], 0)]
    absent = {0: ABSENT, 23: MAYBE_ABSENT, 51: ABSENT}
    assert broken(record, NATIVE, absent, nobody=absent) == []
    assert broken(record, NATIVE, {0: ABSENT}, nobody=absent) == [("unlike the absent", 24)]


@pytest.mark.parametrize(("interface", "gone"), [(STOCK, ABSENT), (WEBHOOK, MAYBE_ABSENT)])
def test_not_even_a_roam_across_a_cut_explains_the_leave_of_a_connected_user(
    interface, gone
) -> None:
    record = record_of(Stay("x", 0, 30 * S), Stay("y", 31 * S), faults=((20 * S, 90 * S),))
    looks = {0: PRESENT, 50: gone, 95: PRESENT}
    assert broken(record, interface, looks) == [("false leave", 50)]
    record.cuts = [Cut(["x"], ["z"], 20 * S, 90 * S)]
    assert broken(record, interface, looks) == [("false leave", 50)]
    record.cuts = [Cut(["x"], ["y"], 20 * S, 90 * S)]
    assert broken(record, interface, looks) == [("false leave", 50)]


@pytest.mark.parametrize("interface", [STOCK, WEBHOOK])
def test_a_watcher_without_marks_ends_with_the_truth(interface) -> None:
    gone = record_of(Stay("x", 0, 20 * S, has_left=True))
    assert broken(gone, interface, {0: PRESENT, 500: ABSENT}) == []
    assert broken(gone, interface, {0: PRESENT}) == [("final state", 599)]
    assert broken(record_of(Stay("x", 10 * S)), interface, {0: ABSENT}) == [("final state", 599)]


def test_an_offline_webhook_with_a_mark_must_be_followed_by_one_without() -> None:
    record = record_of(Stay("x", 0, 30 * S, has_left=True), faults=((20 * S, 90 * S),))
    marked = {0: PRESENT, 32: MAYBE_ABSENT}
    assert broken(record, WEBHOOK, marked | {210: ABSENT}) == []
    assert broken(record, WEBHOOK, marked | {211: ABSENT}) == [("lasting mark", 210)]
    assert broken(record, WEBHOOK, marked) == [("lasting mark", 210)]


@pytest.mark.parametrize("look", [MAYBE_PRESENT, MAYBE_ABSENT, Look.NOTHING])
def test_only_a_trouble_of_the_two_excuses_doubt_about_a_connected_user(look) -> None:
    record = record_of(Stay("x", 0), faults=((20 * S, 50 * S),))
    for trouble, second in {("x", ALL): 55, ("z", "bob"): 55, ("y", ALL): 23}.items():
        record.troubles = {trouble: record.faults}
        assert broken(record, NATIVE, {0: PRESENT, 23: look, 56: PRESENT}) == [
            ("needless doubt", second)
        ]
    assert broken(record, NATIVE, {})[0] == ("needless doubt", 5)


def test_a_light_loss_of_packets_excuses_only_a_short_mark_while_it_lasts() -> None:
    record = record_of(Stay("x", 0), faults=((20 * S, 90 * S),))
    record.troubles, record.flaky = {("y", ALL): record.faults}, [(20 * S, 50 * S)]
    assert broken(record, NATIVE, {0: PRESENT, 30: MAYBE_PRESENT, 35: PRESENT}) == []
    for begin, look, end in (
        (30, MAYBE_PRESENT, 36),
        (30, MAYBE_ABSENT, 31),
        (60, MAYBE_PRESENT, 61),
    ):
        looks = {0: PRESENT, begin: look, end: PRESENT}
        assert broken(record, NATIVE, looks) == [("needless doubt", begin)]


def test_a_healthy_gateway_is_ready_and_a_confirmed_block_hides() -> None:
    record = record_of(Stay("x", 0))
    record.troubles = {("x", READY): [(0, 10 * S)]}
    record.probes = [(8 * S, "x", False), (9 * S, "y", False)]
    record.blocks = [Block("ann", "bob", 20 * S, [(21 * S, "x")])]
    assert broken(record, NATIVE, {0: PRESENT, 27: ABSENT}) == [("unready", 9), ("revealed", 26)]


def during_a_fault_of(machine: str, *stays: Stay) -> Record:
    record = record_of(*stays, faults=((10 * S, 300 * S),))
    record.troubles = {(machine, ALL): record.faults}
    return record


@pytest.mark.parametrize("how", ["invisible", "block"])
@pytest.mark.parametrize(("sick", "breaches"), [("x", []), ("z", []), ("far", [("revealed", 25)])])
def test_only_a_trouble_of_the_machines_involved_delays_hiding(how, sick, breaches) -> None:
    record = during_a_fault_of(sick, Stay("x", 0))
    record.devices.append(Device("ann", [Stay("y", 0)]))
    if how == "block":
        record.blocks = [Block("ann", "bob", 20 * S, [(20 * S, "x")])]
    else:
        record.hidings = [Hiding(record.devices[0], 20 * S)]
    assert broken(record, NATIVE, {0: PRESENT, 200: ABSENT}) == breaches


def test_a_room_with_a_mark_must_name_a_departed_user_as_unreachable() -> None:
    record = record_of(Stay("x", 0, 20 * S, has_left=True), faults=((0, 200 * S),))
    assert broken(record, NATIVE, {0: Look.LISTED, 100: ABSENT}) == [("stale", 25)]


@pytest.mark.parametrize(("connects", "breaches"), [(0, [("false leave", 200)]), (15, [])])
def test_the_goodbye_of_one_device_explains_no_leave_of_another_that_is_known(connects, breaches):
    record = record_of(Stay("x", connects * S), faults=((10 * S, 300 * S),))
    record.devices.append(Device("ann", [Stay("y", 0, 20 * S, has_left=True)]))
    assert broken(record, STOCK, {0: PRESENT, 200: ABSENT, 301: PRESENT}) == breaches


@pytest.mark.parametrize(("side", "breaches"), [("x", []), ("xz", [("needless doubt", 20)])])
def test_a_cut_excuses_no_doubt_within_a_side(side, breaches) -> None:
    record = during_a_fault_of("far", Stay("x", 0))
    record.cuts = [Cut({*side}, {*"wxyz"} - {*side}, 10 * S, 300 * S)]
    assert broken(record, NATIVE, {0: PRESENT, 20: MAYBE_PRESENT, 301: PRESENT}) == breaches


@pytest.mark.parametrize(
    ("interface", "look", "second"),
    [
        (NATIVE, MAYBE_ABSENT, 55),
        (WEBHOOK, MAYBE_ABSENT, 55),
        (NATIVE, MAYBE_PRESENT, 130),
        (GROUP, MAYBE_ABSENT, 130),
    ],
)
def test_the_marks_of_a_lost_machine_end_in_time(interface, look, second) -> None:
    record = during_a_fault_of("x", Stay("x", 0, 10 * S, has_died=True))
    record.losses = [Loss("x", 10 * S, 300 * S)]

    def late(sure_from: int) -> list:
        found = broken(record, interface, {0: PRESENT, 13: look, sure_from: ABSENT})
        return [one for one in found if one[0] == "slow certainty"]

    assert (late(second), late(second + 1)) == ([], [("slow certainty", second)])


def test_the_share_without_a_mark_counts_only_connected_users_in_faults() -> None:
    record = during_a_fault_of("x", Stay("x", 0, 110 * S))
    broken(record, NATIVE, {0: PRESENT, 30: MAYBE_PRESENT, 100: PRESENT})
    assert Judge(record).shown_in_faults() == (30 * S, 100 * S)


@pytest.mark.parametrize("second", [10, 30])
def test_an_offline_activity_must_outlast_a_block_even_during_a_fault(second):
    record, push = record_of(Stay("x", 0), faults=((20 * S, 50 * S),)), f"{STATUS}+push"
    record.troubles = {("x", "ann"): [(20 * S, 50 * S)]}
    record.timed = {(push, "ann"): Timed(0, 500 * S, is_offline=True)}
    record.blocks = [Block("ann", "bob", second * S)]
    record.screens = [screen := Screen("the watcher", STREAM, user="bob")]
    screen.show(0, push, {"ann": PRESENT})
    screen.show(second * S, push, {"ann": ABSENT})
    assert [one.rule for one in Judge(record).breaches()] == ["false offline"]


@pytest.mark.parametrize("interface", [NATIVE, HTTP, WEBHOOK])
@pytest.mark.parametrize(
    ("refused_s", "doubt_s", "is_broken"),
    [
        pytest.param([25, 90, 160], 1_800, True, id="she is kept out"),
        pytest.param([25, 90, 160], 60, False, id="for longer than doubt_ms"),
        pytest.param([40, 90, 160], 1_800, False, id="her first attempt is late"),
        pytest.param([25, 160], 1_800, False, id="she has paused for too long"),
    ],
)
def test_a_user_who_is_only_kept_out_is_not_certainly_offline(
    interface, refused_s, doubt_s, is_broken
) -> None:
    record = record_of(Stay("a/w0", 0, 20 * S), Stay("a/w1", 200 * S), faults=((20 * S, 200 * S),))
    record.devices[0].refusals, record.doubt_ms = [(at * S, "a") for at in refused_s], doubt_s * S
    looks = {0: PRESENT, 36: MAYBE_PRESENT, 150: ABSENT, 201: PRESENT}
    assert broken(record, interface, looks) == [("no chance to return", 150)] * is_broken


@pytest.mark.parametrize(("fault_s", "is_broken"), [(6, True), (4, False)])
def test_a_user_who_is_back_in_time_has_never_been_offline_if_her_session_was_known(
    fault_s, is_broken
) -> None:
    stays = Stay("a/w0", 0, 20 * S, has_died=True), Stay("a/w1", 90 * S)
    record = record_of(*stays, faults=((fault_s * S, 30 * S),))
    found = broken(record, HTTP, {25: ABSENT, 100: PRESENT})
    assert found == [("no chance to return", 25)] * is_broken


def trigger_breaches(
    record: Record, post: int | None, user: str = "ann", topic: str = "r", **fields
) -> list:
    """Return the breaches of a trigger of 10 s that is set at 10 s, and posted at this second."""
    trigger = Trigger(
        topic, user, **{"after_ms": 10 * S, "begin": 10 * S, "confirmed": 10 * S} | fields
    )
    if post is not None:
        trigger.posts, trigger.accepted = [post * S], post * S
    record.devices[0].rooms["r"], record.triggers = 0, [trigger]
    return [(breach.rule, breach.at // S) for breach in Judge(record).breaches()]


@pytest.mark.parametrize(("user", "topic"), [("ann", "r"), ("ann", STATUS), (ALL, "r")])
def test_a_trigger_comes_after_its_time_and_not_much_later(user: str, topic: str) -> None:
    record = record_of(Stay("x", 0, 50 * S, has_left=True))
    found = {at: trigger_breaches(record, at, user, topic) for at in (30, 59, 60, 70, 71, None)}
    early = {at: [("early trigger", at)] for at in (30, 59)}
    assert found == early | {60: [], 70: []} | {at: [("late trigger", 70)] for at in (71, None)}


def test_a_trigger_of_a_user_who_never_comes_counts_from_its_call() -> None:
    record = record_of(Stay("x", 0))
    assert trigger_breaches(record, 19, topic="other/r") == [("early trigger", 19)]
    assert trigger_breaches(record, 20, topic="other/r") == []
    assert trigger_breaches(record, None, topic="other/r") == [("late trigger", 25)]


def test_a_trigger_waits_for_a_user_who_is_kept_out_and_may_wait_for_a_fault() -> None:
    record = record_of(Stay("a/x", 0, 50 * S), faults=((45 * S, 200 * S),))
    record.devices[0].refusals = [(at * S, "a") for at in (55, 100, 150)]
    assert trigger_breaches(record, 149) == [("early trigger", 149)]
    assert trigger_breaches(record, 320) == []
    assert trigger_breaches(record, 321) == [("late trigger", 320)]


def test_hiding_is_leaving_unless_the_room_is_kept() -> None:
    record = record_of(Stay("x", 0))
    record.hidings = [Hiding(record.devices[0], 50 * S)]
    assert trigger_breaches(record, 60) == []
    assert trigger_breaches(record, None) == [("late trigger", 70)]
    record.kept = {("r", "ann")}
    assert trigger_breaches(record, 60) == [("early trigger", 60)]
    assert trigger_breaches(record, None) == []


def test_a_hidden_user_must_show_where_she_stays_visible_and_nowhere_else() -> None:
    record = record_of(Stay("x", 0))
    record.devices[0].rooms = {"r": 0, "s": 0}
    record.hidings, record.visible = [Hiding(record.devices[0], 50 * S)], {("r", "ann")}

    def breaches(*shown: str) -> set[str]:
        record.screens = [Screen("the watcher", NATIVE, user="bob", stays=[Stay("z", 0)])]
        for topic in (STATUS, "r", "s"):
            record.screens[0].show(0, topic, {"ann": PRESENT})
            record.screens[0].show(51 * S, topic, {"ann": PRESENT if topic in shown else ABSENT})
        return {one.rule for one in Judge(record).breaches()}

    assert breaches("r") == set()
    assert breaches() == {"false offline", "missing while hidden", "final state"}
    assert "revealed" in breaches("r", "s") & breaches("r", STATUS)
    record.blocks = [Block("ann", "bob", 50 * S, [(50 * S, "x")])]
    assert ("revealed" in breaches("r"), breaches()) == (True, set())
    record.screens = []
    assert trigger_breaches(record, 60) == [("early trigger", 60)]


def test_a_long_trigger_is_not_late_by_a_fault_that_comes_during_its_count() -> None:
    record = record_of(Stay("x", 0, 50 * S, has_left=True), faults=((100 * S, 110 * S),))

    def breaches(post: int) -> list:
        return trigger_breaches(record, post, after_ms=400 * S)

    assert [breaches(at) for at in (449, 450, 466)] == [[("early trigger", 449)], [], []]
    assert breaches(510) == [("late long trigger", 466)]


def test_a_long_trigger_counts_anew_only_from_the_fault_that_has_taken_a_file() -> None:
    record = record_of(Stay("x", 0, 50 * S, has_left=True), faults=((100 * S, 110 * S),))
    record.lost_files, record.end = [100 * S], 700 * S
    assert trigger_breaches(record, 510, after_ms=400 * S) == []
    assert trigger_breaches(record, None, after_ms=400 * S) == [("late long trigger", 621)]
    assert trigger_breaches(record, None, after_ms=20 * S) == [("late long trigger", 80)]


def test_a_slow_receiver_excuses_a_late_trigger_but_no_untrue_one() -> None:
    record = record_of(Stay("x", 0, 50 * S, has_left=True), Stay("x", 80 * S))
    assert trigger_breaches(record, None) == [("late trigger", 70)]
    record.slow = [(60 * S, 100 * S)]
    assert trigger_breaches(record, None) == []
    assert trigger_breaches(record, 90) == [("early trigger", 90)]


def test_a_cancelled_trigger_is_not_owed_and_must_not_come() -> None:
    record = record_of(Stay("x", 0, 50 * S, has_left=True))
    assert trigger_breaches(record, None, unwanted=40 * S, cancelled=41 * S) == []
    assert trigger_breaches(record, 60, unwanted=40 * S, cancelled=41 * S) == [
        ("cancelled trigger", 60)
    ]


def rules_broken_by(write: Write, *faults: tuple[int, int], lost: int | None = None) -> list[str]:
    record = record_of(faults=tuple((begin * S, end * S) for begin, end in faults))
    record.writes, record.lost_disks = [write], [] if lost is None else [(lost * S, "a")]
    return [breach.rule for breach in Judge(record).breaches()]


def test_a_write_must_be_confirmed_unless_there_is_a_fault() -> None:
    assert rules_broken_by(Write("ann", "a", 10 * S, 15 * S, {"a": True})) == []
    assert rules_broken_by(Write("ann", "a", 10 * S)) == ["unconfirmed write"]
    assert rules_broken_by(Write("ann", "a", 10 * S), (14, 50)) == []


@pytest.mark.parametrize("is_kept", [{}, {"a": False}, {"a": True, "b": False}])
def test_only_a_second_fault_that_takes_a_disk_excuses_a_lost_write(is_kept) -> None:
    write = Write("ann", "a", 10 * S, 11 * S, is_kept)
    assert rules_broken_by(write, (5, 50), lost=20) == []
    assert rules_broken_by(write, (5, 50)) == ["lost write"]
    assert rules_broken_by(write, (11, 50), lost=20) == ["lost write"]
    assert rules_broken_by(write, (5, 50), lost=9) == ["lost write"]
    assert rules_broken_by(write, (5, 15), (100, 150), lost=100) == ["lost write"]
