"""Reading a trace as programs export it, and the schedule that it gives."""

import datetime as dt

import pytest
from msgspec.structs import replace

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.command.parameters import read_flags
from presence_actors.lab.experiments.definition import LIVE_USERS_MAX, USERS_MAX, Experiment
from presence_actors.lab.experiments.report.wording import trace_text
from presence_actors.lab.experiments.schedule import Verb
from presence_actors.lab.experiments.trace import read_trace
from presence_actors.lab.experiments.workload import draw_schedule

HEADER = "user,start,end\n"
PLAIN = HEADER + "ann,0,30\nbob,5,\nzoë,20,62\n"
#: The site of each user at the start, and each (time, user, verb, site).
PLAYED = (
    (0, None, None),
    [
        (5_000, 1, Verb.SIGN_IN, 1),
        (20_000, 2, Verb.SIGN_IN, 0),
        (30_000, 0, Verb.SIGN_OFF, 0),
        (62_000, 2, Verb.SIGN_OFF, 0),
    ],
)
#: The sessions cross midnight.
FIRST = dt.datetime(2026, 3, 16, 23, 59, 50, tzinfo=dt.UTC)


@pytest.fixture
def read(tmp_path):
    def read(content, topology="halves", seed=0, **fields):
        path = tmp_path / "trace.csv"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        experiment = Experiment(topology=topology, trace=str(path), **{"users": USERS_MAX} | fields)
        excerpt = read_trace(experiment)
        experiment = replace(experiment, users=excerpt.facts.users_played)
        return draw_schedule(experiment, seed, excerpt), excerpt.facts

    return read


def played(result):
    schedule, _ = result
    return schedule.initial, [(one.at_ms, one.user, one.verb, one.site) for one in schedule.actions]


def spelled(spell, first=FIRST):
    """Return `PLAIN` with each time as `spell` writes it: a format, or a function."""

    def cell(seconds):
        moment = first + dt.timedelta(seconds=seconds)
        return f'"{spell(moment) if callable(spell) else moment.strftime(spell)}"'

    return f"{HEADER}ann,{cell(0)},{cell(30)}\nbob,{cell(5)},\nzoë,{cell(20)},{cell(62)}\n"


@pytest.mark.parametrize(
    "content",
    [
        PLAIN,
        *(PLAIN.replace(",", delimiter) for delimiter in (";", "\t", "|", " ", ", ")),
        *(PLAIN.encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-be", "cp1252")),
        *(PLAIN.replace("\n", end) for end in ("\r\n", "\r", ",,\n", "\n\n,,\n")),
        "Sessions: user start end\nExported 2026-03-17,,\n\n" + PLAIN,
        "sep=;\n" + PLAIN.replace(",", ";"),
        "# " + PLAIN + "zoe\u0308,21,22\n",
        f"```csv\n{PLAIN}```",
        PLAIN + HEADER + "# the end\n",
        *(PLAIN.replace("5,", f"5,{none}") for none in ("NULL", r"\N", "NaT", "-", "infinity")),
        "id,Logout Time,User ID,loginAt,updated_at\n1,62,zoë,20,9\n2,30,ann,0,9\n3,,bob,5,9\n",
        "username,acctstarttime,acctstoptime\nann,0,30\nbob,5\nzoë,20,62",
        "user,start_ms,end (ms)\nann,0,30000\nbob,5000,\nzoë,20000,62000\n",
        "user,start,duration\nann,0,30\nbob,5,\nzoë,20,0:00:42\n",
        "user,start,Duration (min)\nann,0s,0.5\nbob,5s,\nzoë,20s,0.7\n",
        "user;start;end\nann;1.000,5;1.030,5\nbob;1005,5;\nzoë;1.020,50;1062,5\n",
        'user,start,end\nann,"1,000.5","1,030.5"\nbob,1005.5,\nzoë,1020.500,1.0625e3\n',
        (
            "user,start date,start time,end date,end time\n"
            "ann,2026-03-16,23:59:50,2026-03-17,00:00:20\n"
            "bob,2026-03-16,23:59:55,,\nzoë,2026-03-17,00:00:10,2026-03-17,00:00:52\n"
        ),
        (
            " user | start | end\n------+-------+-----\n ann  |     0 |  30\n"
            " bob  |     5 |\n zoë  |    20 |  62\n(3 rows)\n"
        ),
        "+--+\n| user | start | end |\n+--+\n|ann|0|30|\n|bob|5|NULL|\n|zoë|20|62|\n+--+",
    ],
    ids=lambda _content: "",
)
def test_the_form_of_the_table_changes_nothing(read, content):
    assert played(read(content)) == PLAYED


@pytest.mark.parametrize(("name", "encoding"), [("josé", "cp1252"), ("田中", "cp932")])
@pytest.mark.parametrize("delimiter", ";|")
def test_no_code_page_swallows_a_separator(read, name, encoding, delimiter):
    content = PLAIN.replace("zoë", name).replace(",", delimiter).encode(encoding)
    assert played(read(content)) == PLAYED


@pytest.mark.parametrize(
    "spell",
    [
        "%Y-%m-%d %H:%M:%S",
        "%Y-%m-%dT%H:%M:%S.%fZ",
        "%Y-%m-%d %H:%M:%S,000",
        "%Y/%m/%d %H:%M:%S UTC",
        "%Y%m%dT%H%M%SZ",
        "%Y%m%d%H%M%S",
        "%d.%m.%Y %H:%M:%S",
        "%d.%m.%y, %H:%M:%S",
        "%d/%m/%Y %H:%M:%S",
        "%-m/%-d/%y %-I:%M:%S\u202f%p",
        "%d-%b-%y %I.%M.%S.%f %p",
        "%B %dth, %Y at %I:%M:%S %p",
        "%a %b %d %H:%M:%S UTC %Y",
        "%d/%b/%Y:%H:%M:%S +0000",
        lambda moment: int(moment.timestamp()),
        lambda moment: f"{moment.timestamp():.1f}".replace(".", ","),
        lambda moment: int(moment.timestamp()) * 10**3,
        lambda moment: int(moment.timestamp()) * 10**9,
        lambda moment: (moment - dt.timedelta(hours=12)).strftime("%H:%M:%S"),
    ],
)
def test_the_spelling_of_the_times_changes_nothing(read, spell):
    assert played(read(spelled(spell))) == PLAYED


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-17 01:00:20+01",
        "2026-03-17T05:30:20+05:30",
        "2026-03-16 19:00:20 -0500",
        "2026-03-16 19:00:20 -0500 EST",
        "2026-03-17 01:00:20 CET",
        "2026-03-16 20:00:20 America/New_York",
        "2026-03-17T01:00:20+01:00[Europe/Berlin]",
        "Tue Mar 17 2026 01:00:20 GMT+0100 (Central European Standard Time)",
        "1773705620",
    ],
)
def test_a_time_may_have_another_zone_than_the_rest(read, text):
    result = read(spelled("%Y-%m-%dT%H:%M:%SZ").replace("2026-03-17T00:00:20Z", text))
    assert played(result) == PLAYED
    assert result[1].start == "2026-03-16 23:59:50 UTC"


@pytest.mark.parametrize(
    ("content", "message", "choice"),
    [
        (spelled("%d/%m/%Y %T", FIRST.replace(day=4)), "2026-03-04 or 2026-04-03", "dmy"),
        (spelled("%m/%d/%Y %T", FIRST.replace(day=4)), "2026-04-03 or 2026-03-04", "mdy"),
        (spelled("%y-%m-%d %T"), "2016-03-26 or 2026-03-16", "ymd"),
        (spelled(lambda at: f"{at.timestamp() / 86_400 + 25_569:.10f}"), "seconds, or", "days"),
        (
            "user;start;end\nann;1.000;1.030\nbob;1.005;\nzoë;1.020;1.062\n",
            "1.000 or 1000",
            "decimal-comma",
        ),
    ],
    ids=lambda value: value if len(value) < 14 else "",
)
def test_an_ambiguous_time_is_refused_until_a_format_decides(read, content, message, choice):
    with pytest.raises(UsageError, match=f"line 2: .* may be {message}.*--trace-format {choice}"):
        read(content)
    assert played(read(content, trace_format=(choice,))) == PLAYED


def test_one_clear_date_decides_the_order_of_all(read):
    content = spelled("%d/%m/%Y %T", FIRST.replace(day=4)) + "eve,13/03/2026 10:00:00,\n"
    assert read(content)[1].start == "2026-03-04 23:59:50"


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("eve,soon,", "the start 'soon' is not a time"),
        ("eve,30/02/2026 10:00,", "is not a time"),
        ("eve,16/03/2026 25:00,", "a day has 24 hours"),
        ("eve,16/03/2026 10:00 and later,", "is not a time"),
        ("eve,March 2026,", "is not a time"),
        ("eve,03/16/2026 10:00,", "is written as mdy, and the trace as dmy"),
        ("eve,16/03/2026 10:00,16/03/2026 09:00", "the end .* is before the start"),
        ("eve,16/03/2026 10:00Z,", "cannot be compared with"),
        ("eve,12,", "cannot be compared with"),
        ("eve,59:50.0,", "is not a time"),
        ("eve,10:30,", "may be hours or minutes"),
        ("eve,1.77371E+09,", "has lost digits"),
        ("eve,1e40,", "is too large"),
        ("eve,25/10/2026 02:30 Europe/Berlin,", "a change of the clocks"),
        ("eve,16/03/2026 10:00 Europe/Atlantis,", "unknown time zone"),
        (",16/03/2026 10:00,", "the user is missing"),
        ("eve,,", "the start is missing"),
        ("Total,25,92", "a total is no session"),
        ("eve,1,5,2,5", "has 5 cells"),
        ('"eve,16/03/2026 10:00,\nfay,16/03/2026 10:00,', "a quote is not closed"),
    ],
)
def test_a_bad_row_is_refused_with_its_line(read, row, message):
    with pytest.raises(UsageError, match=f"trace.csv, line 6: .*{message}"):
        read("A title\n" + spelled("%d/%m/%Y %T") + row)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "has no rows"),
        (HEADER, "has no session"),
        (b"PK\3\4\x14\0", "is a workbook"),
        (PLAIN.encode("utf-16")[:-1], "is not text"),
        ("Title\nwer;start;end\nann;0;1", "line 2: found no column for user among 'wer', 'start'"),
        ("user,start,Start,end\n", "the start may be 'start' or 'Start'"),
        ("7,ann,0,30\n", "has no header"),
        ("user,start,end,ending\nann,0,1,eaten", "line 2: the ending 'eaten' is unknown"),
    ],
)
def test_a_bad_file_is_refused_with_the_cause(read, content, message):
    with pytest.raises(UsageError, match=message):
        read(content)


def test_columns_can_be_chosen_by_title_or_number_and_ignored(read):
    titled = "Wer,Von,Bis,Reason\nann,0,30,x\nbob,5,,y\nzoë,20,62,z\n"
    chosen = ("user=wer", "start=von", "end=bis", "ending=")
    assert played(read(titled, trace_columns=chosen)) == PLAYED
    numbered = "0,30,ann\n5,,bob\n20,62,zoë\n"
    assert played(read(numbered, trace_columns=("user=3", "start=1", "end=2"))) == PLAYED


def test_overlapping_sessions_are_merged_and_counted(read):
    result = read(
        "user,start,end,site,ending\nann,0,10,west,logout\nann,2,4,east,logout\n"
        "ann,10,20,east,Timed out\nann,30,30,east,\nann,40,,East,\nann,50,60,west,crash\n"
    )
    assert played(result) == ((1,), [(20_000, 0, Verb.CRASH, 1), (40_000, 0, Verb.SIGN_IN, 0)])
    facts = result[1]
    assert (facts.sessions, facts.merged, facts.empty, facts.endless) == (6, 3, 1, 1)


def test_a_run_plays_the_busiest_part_unless_its_start_is_given(read):
    content = HEADER + "ann,0,5000\nbob,1000,1030\neve,1010,1020\nfay,3000,3010\n"
    busiest, later = read(content), read(content, trace_from="2990")
    assert (busiest[1].start, busiest[1].users_in_run) == ("1000 s", 3)
    assert read(content, trace_from=busiest[1].start) == busiest
    assert played(later) == (
        (None, 1),
        [(10_000, 0, Verb.SIGN_IN, 0), (20_000, 0, Verb.SIGN_OFF, 0)],
    )
    with pytest.raises(UsageError, match=r"no session in the run .* first session starts at 0 s"):
        read(content, trace_from="2h")


def test_a_device_without_a_network_acts_once_it_is_back(read):
    content = "user,start,end,site\nann,0,30,b\nbob,20,40,b\neve,0,30,a\nfay,20,,b\n"
    assert played(read(content, "client-cut")) == (
        (1, None, 0, None),
        [
            (30_000, 2, Verb.SIGN_OFF, 0),
            (75_000, 0, Verb.SIGN_OFF, 1),
            (75_000, 3, Verb.SIGN_IN, 1),
        ],
    )


@pytest.mark.slow
def test_users_beyond_the_live_ones_are_loaded_in_bulk_or_counted_as_left_out(read):
    acting = "".join(f"a{user},0,{1 + user / 20}\n" for user in range(LIVE_USERS_MAX + 5))
    content = HEADER + acting + "ann,0,\nbob,0,\n"
    schedule, facts = read(content)
    assert (len(schedule.actions), schedule.bulk_users) == (LIVE_USERS_MAX, 2)
    assert (facts.users_in_run, facts.users_played) == (LIVE_USERS_MAX + 7, LIVE_USERS_MAX + 2)
    few, other = (read(content, users=10, seed=seed)[0] for seed in (0, 1))
    assert (len(few.actions), few.bulk_users) == (10, 0)
    assert few.actions != other.actions


def test_two_candidates_for_a_time_are_refused_until_one_is_chosen(read):
    content = "userId,created,ended,startTime,endTime\na,2014-11-18 15:40,2014-11-18 17:11,15,17"
    with pytest.raises(UsageError, match=r"'startTime' or 'created'.*start=TITLE,end=TITLE"):
        read(content)
    text = trace_text(read(content, trace_columns=("start=created", "end=ended"))[1], 2)
    assert "start from “created”" in text
    assert "from 2014-11-18 15:40:00 to 2014-11-18 17:11:00" in text


def test_a_chosen_time_keeps_the_column_with_its_date(read):
    content = "user,created,start date,start time,duration\nann,1,2026-03-16,09:00:00,5"
    assert read(content, trace_columns=("start=start time",))[1].start == "2026-03-16 09:00:00"


@pytest.mark.parametrize(
    ("title", "given"),
    [
        ("hashedEmail", "hashedEmail"),
        ("hashedEmail", "hashedemail"),
        ("Who, hashed", "Who, hashed"),
    ],
)
def test_the_flag_takes_a_title_as_it_is_written(read, title, given):
    fields = read_flags({"trace_columns": f"User={given},ending="}, [])
    assert played(read(PLAIN.replace("user", f'"{title}"'), **fields)) == PLAYED


@pytest.mark.parametrize(
    "span", ["01:00:36:28", "1.00:36:28", "1-00:36:28", "1 day, 0:36:28", "1 days 00:36:28.000"]
)
def test_a_duration_may_have_days(read, span):
    assert read(f'user,start,duration\nann,0,"{span}"')[1].last == "88588 s"


@pytest.mark.parametrize(
    ("cause", "verb"),
    [("Lost-Service", Verb.CRASH), ("NAS-Reboot", Verb.CRASH), ("Host-Request", Verb.SIGN_OFF)],
)
def test_an_ending_may_be_a_cause_of_radius(read, cause, verb):
    assert played(read(f"user,start,end,ending\nann,0,9,{cause}"))[1] == [(9_000, 0, verb, 0)]


def test_a_nearly_empty_run_is_named_with_the_speed_that_plays_all(read):
    content = HEADER + "".join(f"u{hour},{hour}:00:00,{hour}:30:00\n" for hour in range(100))
    text = trace_text(read(content)[1], 2)
    assert "nearly empty" in text
    assert "--trace-speed 3583 " in text
    assert len(read(content, trace_speed=3_583)[0].actions) == 199
    schedule, facts = read(content, trace_speed=3_600)
    assert [one.at_ms for one in schedule.actions] == [*range(500, 100_000, 500)]
    assert "compressed 3,600 times" in trace_text(facts, 2)
    assert "100 sessions too short" in trace_text(facts, 2)
    assert "nearly empty" not in trace_text(facts, 2) + trace_text(read(PLAIN)[1], 2)


@pytest.mark.slow
@pytest.mark.parametrize(("row", "count"), [("a,?,\n", 250_000), ("?", 32_000_000)])
def test_a_trace_beyond_the_limit_is_refused_before_its_rows_are_read(read, row, count):
    with pytest.raises(UsageError, match="may have 250,000 lines and 32 MB"):
        read(HEADER + row * count)
