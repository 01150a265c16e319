import shlex

import msgspec
import pytest

from presence_actors.errors import ConfigError, PresenceError
from presence_actors.lab.experiments.command.parameters import (
    DEFAULTS,
    PARAMETERS,
    command_line,
    experiment_of,
    read_file,
    read_flags,
)
from presence_actors.lab.experiments.command.sweeps import sweep_of
from presence_actors.lab.experiments.definition import Experiment, Strategy, Target
from presence_actors.lab.experiments.workload import draw_schedule
from tests.project_files import ROOT


def file_with(tmp_path, text, encoding="utf-8"):
    path = tmp_path / "mine.toml"
    path.write_text(text, encoding=encoding)
    return path


def test_every_field_has_a_parameter_whose_default_reads_back():
    fields = {"topology", "settings", *(one.field for one in PARAMETERS)}
    assert fields == set(Experiment.__struct_fields__)
    for one in PARAMETERS:
        assert one.read(one.name, one.text(DEFAULTS)) == getattr(DEFAULTS, one.field)


@pytest.mark.parametrize(
    ("name", "texts", "value"),
    [
        ("users", ["100000", "100,000", "100_000", "100 000", "100K", "0.1M"], 100_000),
        ("users", ["1,500", "1500"], 1_500),
        ("loss", ["5%", "5 %", "0.05", ".05"], 0.05),
        ("actions", ["0.5", "0.5/min", "30/h", "30 / H"], 0.5),
        ("skew", ["1.5s", "1500ms", "1.5 S"], 1_500),
        ("skew", ["0", "0s"], 0),
        ("notice", ["20s-45s", "20s to 45s", "20s – 45s"], (20_000, 45_000)),
        ("notice", ["1m"], (60_000, 60_000)),
        ("on", ["Ray"], Target.RAY),
        ("ttl", [["10s,1m"], ["10s", "1m", "60s"], ["10s, 1m,"]], (10_000, 60_000)),
        ("strategies", [["OURS", "ttl"]], (Strategy.OURS, Strategy.TTL)),
    ],
)
def test_values_are_read_as_people_write_them(name, texts, value):
    for text in texts:
        assert next(iter(read_flags({name: text}, []).values())) == value


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("duration", "60", "with its unit"),
        ("users", "1,5k", "whole number"),
        ("actions", "0,5", "must be a rate"),
        ("duration", "30s,60", "with its unit"),
        ("users", "2.5", "whole number"),
        ("users", "100,200", "write 100200 or '100, 200'"),
        ("users", "10,100,200", "a number or a list; write .* or '10, 100, 200'"),
        ("loss", "20", "such as 20%"),
        ("loss", "0.1, 0.5, 1%", "give each value its unit"),
        ("actions", "nan", "must be a rate"),
        ("arguments", ["bound"], "must be NAME=VALUE"),
        ("arguments", ["bound=1s, .."], "must be NAME=VALUE"),
        ("arguments", ["a=1,2", "b=1,2", "c=1,2"], "a third list"),
        ("seed", "-1", "whole number"),
        ("strategies", ["redis"], "ours-goodbye, gossip, gossip-marked, ttl, lww"),
    ],
)
def test_a_bad_flag_is_named(name, text, message):
    with pytest.raises(ConfigError, match=f"--{name} = .*{message}"):
        read_flags({name: text}, [])


def test_the_command_line_gives_the_same_experiment():
    experiment = Experiment(
        topology="lossy",
        one_zone=True,
        loss=0.0000007,
        actions=20.0,
        skew_ms=1_500,
        ttl_ms=(60_000, 1_500),
        settings={"grace_connection_ms": 5_000},
    )
    line = command_line(experiment)
    assert line == (
        "presence experiment lossy --on sim --seed 0 --one-zone --skew 1500ms --loss 0.00007% "
        "--actions 20/min --ttl 1m,1500ms --knob grace_connection_ms=5s"
    )
    *words, _, knob = shlex.split(line.replace("--one-zone", "--one_zone true"))[3:]
    flags = {flag[2:]: value for flag, value in zip(words[::2], words[1::2], strict=True)}
    assert Experiment(topology="lossy", **read_flags(flags, [knob])) == experiment


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_may_group_and_spell_its_keys_freely(tmp_path, encoding):
    text = (
        'Topology = "One Way"\r\nfor = "2m"\r\noneZone = True\r\n'
        '[workload]\r\nusers = 1_000\r\nmoves = 0.5\r\n[settings]\r\ngrace-connection = "5s"\r\n'
    )
    assert Experiment(**read_file(file_with(tmp_path, text, encoding))) == msgspec.structs.replace(
        DEFAULTS,
        topology="one-way",
        duration_ms=120_000,
        one_zone=True,
        users=1_000,
        moves=0.5,
        settings={"grace_connection_ms": 5_000},
    )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "experiment file .* is empty"),
        ("users = 5", "names no topology"),
        ('topology = "halfs"', "line 1: .*did you mean halves"),
        ('topology = "halves"\nuser = 5', "line 2: user is not a parameter.*did you mean users"),
        ('topology = "halves"\nduration = 60', "line 2: duration = '60': .*with its unit"),
        ('topology = "halves"\nduration = 60s', "line 2: duration is not TOML"),
        ('topology = "halves"\nfor = "5s"\nduration = "6s"', "line 3: duration repeats"),
        ('topology = "halves"\nusers = [100, 2.5]', "line 2: users = .*whole number"),
        ('topology = "halves"\nstrategies = ["ours", "phi.py"]', "line 2: .*on the command line"),
        ('topology = "halves"\n[a]\nstrategy = "lww, x=./p.py:f"', "line 3: .*on the command line"),
        ('topology = "halves"\n[settings]\nusers = 5', "line 3: users = .*is not a setting"),
        ('faults = "5s loss 0.1, 0.5, 1% a | b"', "line 1: .*give each value its unit"),
        ('topology = "halves"\nusers = "100,200"', "line 2: .*a number or a list"),
        ("[settings]\ngrace_connection = [5, 15]", "line 2: .*needs a unit; write .5s"),
        ('sets = ["tuned"]', "line 1: each set must be a table"),
        ('[sets]\nlease = "9s"', "line 2: each set must be a table"),
        ('[sets.a]\nlease = ["9s", "12s"]', "line 2: .*must have one value"),
        ("[sets.a]\nusers = 5", "line 2: .*is not a setting"),
        ('[sets."../a"]', "must be a name"),
        ('measure = "without services"', "line 1: .*did you mean unserved_s"),
    ],
)
def test_a_bad_file_is_refused_with_its_line(tmp_path, text, message):
    with pytest.raises(PresenceError, match=message):
        read_file(file_with(tmp_path, text))


def test_the_trace_of_a_file_is_beside_that_file(tmp_path):
    path = file_with(tmp_path, 'topology = "halves"\ntrace = "Monday.csv"')
    assert read_file(path)["trace"] == str(tmp_path / "Monday.csv")


def test_the_examples_are_experiments():
    paths = list((ROOT / "examples/experiments").glob("*.toml"))
    assert len(paths) >= 3
    for fields in map(read_file, paths):
        sweep = sweep_of(fields)
        for experiment in sweep.experiments.values() if sweep else [experiment_of(fields)]:
            assert draw_schedule(experiment, 0).actions


@pytest.mark.parametrize(
    ("text", "name", "field", "values"),
    [
        ('topology = "halves"\nfor = ["30s", "1m"]', "duration", "duration_ms", [30_000, 60_000]),
        ('topology = "halves"\nusers = "100, 1,000"', "users", "users", [100, 1_000]),
        (
            'topology = "halves"\n[settings]\nlease = ["10s", "30s"]',
            "lease",
            "settings",
            [{"lease_ms": 10_000}, {"lease_ms": 30_000}],
        ),
        (
            'faults = ["5s cut a for [2s, 4s]  # flaps", "20s cut b for 1s"]',
            "5s cut a for …",
            "faults",
            [(f"5s cut a for {span}", "20s cut b for 1s") for span in ("2s", "4s")],
        ),
        (
            'faults = "5s cut a for 5 s, 1m 30s"',
            "5s cut a for …",
            "faults",
            [("5s cut a for 5s",), ("5s cut a for 1m30s",)],
        ),
        (
            'faults = "5s loss 0.1, 0.5 d"',
            "5s loss … d",
            "faults",
            [("5s loss 0.1 d",), ("5s loss 0.5 d",)],
        ),
        (
            'topology = "halves"\narguments = ["Phi = 8", "bound = 1 s, 2s"]',
            "bound",
            "arguments",
            [("Phi=8", "bound=1s"), ("Phi=8", "bound=2s")],
        ),
        ('topology = "lossy"\nloss = "0, 1%"', "loss", "loss", [0, 0.01]),
    ],
)
def test_a_list_sweeps_a_value_and_one_line_repeats_that(tmp_path, text, name, field, values):
    sweep = repeated_sweep(tmp_path, text)
    assert sweep.names == (name,)
    assert [getattr(one, field) for one in sweep.experiments.values()] == values


def repeated_sweep(tmp_path, text):
    """Return the sweep of a file, if its line gives the same one."""
    sweep = sweep_of(read_file(file_with(tmp_path, text)))
    _, _, topology, *words = shlex.split(sweep.command_line(next(iter(sweep.experiments.values()))))
    pairs = [(flag[2:], value) for flag, value in zip(words[::2], words[1::2], strict=True)]
    knobs, sets = ([value for flag, value in pairs if flag == name] for name in ("knob", "set"))
    flags = {flag: value for flag, value in pairs if flag not in ("knob", "set")}
    again = sweep_of({"topology": topology, **read_flags(flags, knobs, sets)})
    assert (again.names, again.experiments) == (sweep.names, sweep.experiments)
    return sweep


@pytest.mark.parametrize(
    ("text", "key", "fields"),
    [
        (
            'topology = "halves"\n[settings]\nlease = ["9s", "20s"]\nheartbeat = ["5s", "15s"]',
            ("20s", "5s"),
            {"settings": {"lease_ms": 20_000, "heartbeat_ms": 5_000}},
        ),
        (
            'topology = "halves"\nmoves = ["0%", "5%"]\nfor = ["1m", "2m"]',
            ("2m", "0%"),
            {"duration_ms": 120_000, "moves": 0},
        ),
        (
            'faults = "5s cut a for 1s, 2s every 10s, 20s until 1m"',
            ("2s", "10s"),
            {"faults": ("5s cut a for 2s every 10s until 1m",)},
        ),
        (
            'topology = "halves"\narguments = ["a=1, 2", "b=3, 4"]',
            ("2", "3"),
            {"arguments": ("a=2", "b=3")},
        ),
        (
            'topology = "halves"\nfor = ["1m", "2m"]\n[sets.a]\nlease = "9s"\n[sets.b]',
            ("2m", "a"),
            {"duration_ms": 120_000, "settings": {"lease_ms": 9_000}},
        ),
    ],
)
def test_two_lists_give_each_combination(tmp_path, text, key, fields):
    experiments = repeated_sweep(tmp_path, text).experiments
    assert len(experiments) == 4
    assert {field: getattr(experiments[key], field) for field in fields} == fields


def test_each_set_changes_the_common_settings_and_an_empty_one_keeps_them(tmp_path):
    text = (
        'topology = "halves"\n[settings]\nlease = "12s"\n'
        '[sets.Tuned]\nlease = "9s"\nheartbeat = "15s"\n[sets.usual]\n[workload]'
    )
    assert {
        key: one.settings for key, one in repeated_sweep(tmp_path, text).experiments.items()
    } == {
        ("Tuned",): {"lease_ms": 9_000, "heartbeat_ms": 15_000},
        ("usual",): {"lease_ms": 12_000},
    }


def test_the_line_repeats_a_run_with_the_arguments_of_an_adapter():
    fields = read_flags({"system": ["slow=./fence.mjs --lease 65s"], "on": "sim"}, [])
    assert command_line(experiment_of({"topology": "halves", **fields})) == (
        "presence experiment halves --on sim --seed 0 --strategies ours "
        "--systems 'slow=./fence.mjs --lease 65s'"
    )


def test_a_setting_has_its_unit_in_its_value_or_in_its_name():
    knobs = ["lease=9s", "flush=5ms", "grace_connection_ms=5"]
    expected = {"lease_ms": 9_000, "flush_ms": 5, "grace_connection_ms": 5}
    assert read_flags({}, knobs) == {"settings": expected}
