"""The configuration file, its place among flags and the environment, and `presence config`."""

import re
from pathlib import Path

import msgspec
import pytest
import s3fs  # noqa: F401  # Its import probes a socket, which no unit test may.

from presence_actors.actors.settings import Secret, Settings
from presence_actors.cli.options.flags import given_options
from presence_actors.cli.options.table import OPTIONS
from presence_actors.cli.run.configuration import settings_text
from presence_actors.config import AbuseLimits, ClusterConfig, IdentityProvider, Knobs
from presence_actors.errors import ConfigError
from tests.command_line import run_here
from tests.project_files import ROOT

FILE = Path("etc/presence.toml")
USUAL = """\
port = 4100
closed = true
jwt_key_file = "key"
origin = ["https://app.example"]
log_format = "json"

[settings]
client_lease = "90s"

[limits]
user_watched = "off"
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path / "states"))
    FILE.parent.mkdir()
    for name in (
        "key",
        "old",
        "jwt.key",
        "jwt-old.key",
        "webhook.key",
        "metrics.key",
        "cluster.key",
    ):
        (FILE.parent / name).write_text(name.ljust(32, "x"))
        (FILE.parent / name).chmod(0o600)
    return tmp_path


def given(content: str | bytes, **flags):
    FILE.write_bytes(content.encode() if isinstance(content, str) else content)
    return given_options(config=FILE, **flags)


def refusal(content: str | bytes, *flags) -> str:
    FILE.write_bytes(content.encode() if isinstance(content, str) else content)
    result = run_here("config", "check", "--config", str(FILE), *flags)
    assert (result.returncode, result.stdout, result.stderr.count("\n")) == (2, "", 1)
    return result.stderr


@pytest.mark.parametrize("key", ["jwt_key_file", "jwt_public_keys", "idp_jwks", "idp_key_file"])
def test_an_empty_key_is_no_key(key):
    assert "no key for tokens is given" in refusal(f"{key} = ''")


def test_each_field_of_the_configuration_has_an_option():
    paths = [option.path for option in OPTIONS if option.name != "address"]
    assert {path[1] for path in paths if path[0] == "config"} | {"knobs", "limits"} == set(
        ClusterConfig.__struct_fields__
    )
    assert {path[2] for path in paths if "idp" in path} == set(IdentityProvider.__struct_fields__)
    assert {path[0] for path in paths} <= set(Settings.__struct_fields__)


@pytest.mark.parametrize(
    "content",
    [
        USUAL,
        *(USUAL.encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32")),
        USUAL.replace("\n", "\r\n").encode("utf-16"),
        USUAL.replace("\n", "\r"),
        USUAL.replace("_", "-"),
        USUAL.replace(" = ", "\xa0=\xa0"),
        'zone = "A"\n' + USUAL,
        USUAL.upper()
        .replace('"KEY"', '"key"')
        .replace("HTTPS://APP.EXAMPLE", "https://app.example"),
        USUAL.replace("jwt_key_file", "JwtKeyFile").replace("origin", "origins"),
        USUAL.replace('["https://app.example"]', '"https://app.example"'),
        USUAL.replace("4100", '"4100"').replace("true", '"yes"').replace('"off"', "false"),
        USUAL.replace("[settings]", "[knobs]").replace('lease = "90s"', "lease_ms = 90_000"),
        USUAL.replace('log_format = "json"', '[log]\nformat = "json"'),
        'webhook = ""\nsecret_file = ""\n' + USUAL,
    ],
    ids=lambda content: f"{len(content)} long",
)
def test_a_file_is_read_as_people_save_it(content):
    settings = given(content).settings()
    assert settings.config == ClusterConfig(
        port=4100,
        closed=True,
        log_format="json",
        knobs=Knobs(client_lease_ms=90_000),
        limits=AbuseLimits(user_watched=None),
    )
    assert settings.token_key == Secret(b"key".ljust(32, b"x"))
    assert settings.allowed_origins == ("https://app.example",)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("\nprot = 1", "line 2: prot is not an option; did you mean port?"),
        ("[settings]\nhartbeat = 1", "line 2: settings.hartbeat is not a setting; did you mean h"),
        ("[limits]\nport = 1", "line 2: limits.port is not a limit; move it above the first"),
        ("heartbeat = 1", "line 1: heartbeat is not an option; move it below a line [settings]"),
        ("knob = ['a=1']", "line 1: knob is not an option; write a line [settings]"),
        ("link-port = 1\nLink_Port = 2", "line 2: Link_Port repeats link-port of line 1"),
        (
            "[knobs]\nresend='1s'\nresend_ms=1",
            "line 3: knobs.resend_ms repeats knobs.resend of line 2",
        ),
        ("port = 1\nport = 2", "line 2: port repeats an earlier one"),
        ("\r\nhost = 0.0.0.0", "line 2: host is not TOML"),
        ("[settings]\nheartbeat = 10s\n", "line 2: heartbeat is not TOML"),
        (b"\n# caf\xe9", "line 2: the text is not Unicode"),
        ("port = true", "line 1: port = True: must be a whole number"),
        ("closed = 'perhaps'", "line 1: closed = 'perhaps': must be true or false"),
        ("origin = [1]", "line 1: origin = [1]: must be a list of texts"),
        ("log_level = 'loud'", "line 1: log_level = 'loud': must be one of debug, info,"),
        ("metrics_port = 'no'", "line 1: metrics_port = 'no': must be a port, or off"),
        ("[settings]\nheartbeat = 1.5", "line 2: heartbeat = 1.5: needs a unit"),
        ("[limits]\nuser_reads = -1", "line 2: user_reads = -1: must be a number"),
        ("[limits]\nuser_reads = 0", "line 2: user_reads = 0: must be from 1 to"),
        ("nodes = 2\nworkers = 2", "line 2: workers is gone, since a cluster consists of nodes"),
        ("\n\nreplicas = 3", "line 3: replicas = 3: must be at most nodes = 2"),
        ("proxy = 'all'", "line 1: proxies = 'all': must be a network"),
        ("[settings]\nclient_lease_ms = 60", "line 2: client_lease_ms = 60: must be at least 2 x"),
        ("host = '0.0.0.0'", "line 1: host = '0.0.0.0': needs --jwt-key-file"),
        ("metrics_host = '0.0.0.0'", "line 1: metrics_host = '0.0.0.0': is not loopback"),
        ("jwt_key_file = 'none'", "line 1: --jwt-key-file "),
        ("jwt_public_keys = 'key'", "line 1: jwt_public_keys = "),
        ("webhook = 'https://app.example'", "line 1: webhook = 'https://app.example': needs"),
        ("link_tls = '.'", "line 1: link_tls = "),
        ("logs = 'key'", "line 1: logs = "),
        ("logs = 'key/below'", "line 1: logs = "),
        ("address = 'head'", "line 1: address = 'head': must be HOST:PORT"),
    ],
)
def test_an_error_names_the_file_the_line_and_the_key(content, message):
    assert f"presence: {FILE}, {message}" in refusal(
        content, *["--dev"] * ("jwt_" not in str(content))
    )


@pytest.mark.slow
def test_check_reads_key_files_and_starts_nothing(folder):
    (FILE.parent / "key").write_text("too short")
    assert "line 3: jwt_key = '9 bytes': must have at least 32" in refusal(USUAL)
    (FILE.parent / "key").chmod(0o644)
    assert "can be read by others" in refusal(USUAL)
    assert "no zone on this machine listens" in refusal("join = '127.0.0.1:1'", "--dev")
    result = run_here("config", "check", "--dev", "--address", "auto", "--zone", "b")
    assert (result.returncode, result.stdout) == (0, "the configuration of zone b is valid\n")
    assert not (folder / "states").exists()


@pytest.mark.slow
def test_an_empty_or_missing_file_is_refused():
    assert "presence.toml is empty" in refusal("")
    assert "none.toml cannot be read" in run_here("up", PRESENCE_CONFIG="none.toml").stderr


def test_peer_links_never_listen_on_a_host_that_was_not_asked_for():
    assert given_options(link_host="").settings().config.link_host == "127.0.0.1"
    running = given("address = 'AUTO'\nlink_host = 'Node'").settings()
    assert given("port = 4000").applied_to(running).config.link_host == "node"


@pytest.mark.slow
def test_a_key_given_as_the_configuration_is_not_printed():
    assert "s3cr3t" not in refusal("s3cr3t" * 8)
    assert "s3cr3t" not in refusal("s3cr3t" * 7 + "=\n")
    assert "s3cr3t" not in refusal(f"jwt_key = '{'s3cr3t' * 8}'")


def test_a_flag_counts_before_the_environment_and_that_before_the_file(monkeypatch):
    monkeypatch.setenv("PRESENCE_KNOB_RESEND", "2ms")
    monkeypatch.setenv("PRESENCE_KNOB_FLUSH_MS", "2")
    content = (
        "port = 1\nnodes = 3\n[settings]\nresend_ms = 1\nflush_ms = 1\nbatch = '1ms'\n[limits]\n"
    )
    content += "user_reads = 1\nall = 'off'"
    flags = {"port": 3, "nodes": 4, "knob": ["flush=3ms"], "limit": ["user_watched=3"]}
    config = given(content, **flags).settings().config
    assert (config.port, config.nodes) == (3, 4)
    assert config.knobs == Knobs(batch_ms=1, resend_ms=2, flush_ms=3)
    limits = config.limits
    assert (limits.user_reads, limits.user_watched, limits.user_connects) == (1, 3, None)


def test_a_path_starts_at_the_file_and_that_of_a_flag_at_the_working_folder(folder):
    config = given("data = 'data'\nlogs = 'logs'", logs="here").settings().config
    assert (config.data, config.logs) == (str(folder / "etc/data"), str(folder / "here"))


@pytest.mark.slow
def test_other_commands_take_the_zone_from_the_file_even_if_it_has_a_mistake():
    FILE.write_text("Zone = 'eu'\nprot = 1")
    for words, zone in (("pseudonym alice", "eu"), ("pseudonym alice --zone a", "a")):
        assert f"no cluster {zone} is" in run_here(*words.split(), PRESENCE_CONFIG=str(FILE)).stderr
    assert "eu.log" in run_here("logs", "--config", str(FILE), "--logs", "none").stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    ["up --workers 2", "scale --gateways=3", "restart --rolling --unset workers", "demo --apart"],
)
def test_a_flag_for_separate_workers_and_gateways_names_the_step(words):
    done = run_here(*words.split())
    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert done.stderr.endswith("give a number of nodes; see CHANGELOG.md#run-nodes\n")


@pytest.mark.slow
def test_what_show_prints_can_be_fed_back_and_has_no_secret():
    flags = "--nodes 3 --metrics-port off --idp-jwks etc/jwks --idp-issuer i --idp-scope kick "
    flags += "--knob resend_ms=1500 --address auto --data none --proxy 10.0.0.0/8"
    FILE.write_text(USUAL)
    shown = run_here("config", "show", *flags.split(), PRESENCE_CONFIG=str(FILE)).stdout
    assert "xxxx" not in shown
    for line in ('resend_ms = "1500ms"', 'link_host = "node"', "port = 4100"):
        assert line in shown.splitlines()
    Path("shown.toml").write_text(shown)
    assert run_here("config", "show", "--config", "shown.toml").stdout == shown
    assert given_options(config=Path("shown.toml")).settings().token_key is not None


def test_show_says_that_a_secret_has_no_file():
    settings = Settings(config=ClusterConfig(), link_secret=Secret(b"l"), token_key=Secret(b"k"))
    assert settings_text(settings, None).startswith("# jwt_key_file: the cluster has this secret")


def test_a_change_keeps_all_that_is_not_given():
    running = given(USUAL, jwt_old_key_file="etc/old", idp_jwks="keys", nodes=3).settings()
    (FILE.parent / "key").unlink()
    assert given_options().applied_to(running) == running
    changed = given_options(port=4200, knob=["resend=1s"]).applied_to(running)
    assert changed.config == msgspec.structs.replace(
        running.config, port=4200, knobs=Knobs(client_lease_ms=90_000, resend_ms=1_000)
    )
    assert (changed.token_key, changed.zone_secret) == (running.token_key, running.zone_secret)


def test_the_lease_follows_the_limit_of_doubt_unless_it_has_a_value_of_its_own():
    running = given_options().settings()
    for change, lease_ms in (
        ({}, 20_000),
        ({"knob": ["unreachable_ms_max=300000"]}, 300_000),
        ({"unset": ["unreachable_ms_max"]}, 20_000),
        ({"knob": ["lease=30s"]}, 30_000),
        ({"knob": ["unreachable_ms_max=300000"]}, 30_000),
        ({"unset": ["lease"]}, 300_000),
        ({"unset": ["unreachable_ms_max"], "knob": ["lease=30s"]}, 30_000),
        ({"unset": ["lease"]}, 20_000),
    ):
        running = given_options(**change).applied_to(running)
        assert running.config.knobs.lease_ms == lease_ms


def test_unset_goes_back_to_the_default():
    running = given(USUAL, jwt_old_key_file="etc/old", idp_jwks="keys").settings()
    names = ["--jwt-old-key-file", "origin", "closed", "client-lease", "limits", "idp"]
    changed = given_options(unset=names).applied_to(running)
    assert changed.config == ClusterConfig(port=4100, log_format="json")
    assert (changed.old_token_key, changed.allowed_origins) == (None, ())
    assert (changed.token_key, [*changed.key_files]) == (running.token_key, ["jwt_key_file"])
    for name, why in (
        ("prot", "did you mean port"),
        ("secret-file", "no default"),
        ("port", "also"),
    ):
        with pytest.raises(ConfigError, match=why):
            given_options(unset=[name], port=1)


def test_a_key_that_is_removed_from_the_file_is_unset_and_a_flag_stays():
    running = given("jwt_old_key_file = 'old'\nshards = 4\n" + USUAL, shards=8).settings()
    running = given_options(log_level="error").applied_to(running)
    changed = given(USUAL.replace('client_lease = "90s"', "")).applied_to(running)
    assert (changed.old_token_key, changed.config.knobs) == (None, Knobs())
    assert (changed.config.shards, changed.config.log_level) == (8, "error")


def test_the_shipped_file_is_valid_with_and_without_its_examples():
    shipped = (ROOT / "deploy/presence.toml").read_text()
    expected = ClusterConfig(nodes=3, host="0.0.0.0")  # noqa: S104
    assert given(shipped).settings().config == expected
    FILE.write_text(re.sub(r"^#(?=\w)", "", shipped, flags=re.MULTILINE))
    result = run_here("config", "check", "--config", str(FILE), "--data", "data")
    assert (result.returncode, result.stderr) == (0, "")
    assert given_options(config=FILE).settings().config.knobs.auto_away_ms == 300_000


@pytest.mark.slow
def test_a_duration_needs_a_unit_unless_it_is_zero_or_its_name_has_one():
    says = 'needs a unit; write "20s" for seconds, or "20ms"; see CHANGELOG.md#'
    assert f"line 2: grace_connection = '20': {says}" in refusal(
        "[settings]\ngrace_connection = 20"
    )
    FILE.write_text("[settings]\nresend_ms = 400\nflush = '4ms'\npulse = 0")
    check = f"config show --dev --config {FILE}".split()
    assert run_here(*check, PRESENCE_KNOB_DRIFT_MS_MAX="900").returncode == 0
    for result in (
        run_here(*check, "--knob", "auto-away=20"),
        run_here(*check, PRESENCE_KNOB_SNAPSHOT_WAIT="20"),
        run_here("token", "al", "--key-file=etc/key", "--ttl=20"),
        run_here("watch", "al", "--for=20"),
        run_here("status", "--timeout=20"),
    ):
        assert (result.returncode, says in " ".join(result.stderr.split())) == (2, True)


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["$HOME", "${HOME}"])
def test_a_variable_in_a_path_is_refused_unless_that_path_exists(variable):
    for option in ("data", "logs", "jwt_key_file"):
        assert f"{variable} is not expanded" in refusal(f"{option} = '{variable}/d'")
    (FILE.parent / variable / "d").mkdir(parents=True)
    assert given(f"data = '{variable}/d'").settings().config.data.endswith(f"{variable}/d")


@pytest.mark.parametrize(
    ("command", "content"),
    [
        ("config check --config", "a." * 1_000 + "a = 1"),
        ("config check --config", "[" + "a." * 1_000 + "a]\nb = 1"),
        ("config check --config", "port = [{" + "a." * 1_000 + "a = 1}]"),
        ("config check --config", "settings.resend_ms = " + "9" * 400),
        ("plan --users 1k --costs", '{"x":' + "[" * 10_000 + "]" * 10_000 + "}"),
    ],
    ids=["key", "table", "value", "digits", "costs"],
)
def test_an_extreme_file_is_refused_in_one_line(command, content):
    FILE.write_text(content)
    result = run_here(*command.split(), str(FILE))
    assert (result.returncode, result.stderr.count("\n")) == (2, 1)
    assert str(FILE) in result.stderr
