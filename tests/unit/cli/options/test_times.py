"""The option `times` chooses a preset, which single settings override."""

import msgspec
import pytest

from presence_actors.cli.options.flags import given_options
from presence_actors.cli.run.configuration import settings_text
from presence_actors.config import ClusterConfig, Knobs, for_any_client
from presence_actors.errors import ConfigError
from tests.command_line import run_here
from tests.unit.cli.options.test_differences import refusal, started_with


def knobs_of(**options):
    return given_options(**options).settings().config.knobs


def test_the_flag_wins_over_the_variable_and_that_over_the_file(tmp_path, monkeypatch):
    (file := tmp_path / "presence.toml").write_text('times = "quick"\n')
    assert knobs_of(config=file) == Knobs.quick() != knobs_of()
    monkeypatch.setenv("PRESENCE_TIMES", "Default")
    assert knobs_of(config=file) == Knobs()
    assert knobs_of(config=file, times="quick") == Knobs.quick()


def test_a_setting_from_any_source_overrides_the_preset(tmp_path):
    (file := tmp_path / "presence.toml").write_text('[settings]\ngrace_connection = "15s"\n')
    knobs = knobs_of(config=file, times="quick", knob=["unreachable_after=5s"])
    expected = {"grace_connection_ms": 15_000, "unreachable_after_ms": 5_000, "lease_ms": 15_000}
    assert knobs.changes_from(Knobs.quick()) == expected


def test_an_unknown_preset_is_refused_with_the_names(tmp_path, monkeypatch):
    (file := tmp_path / "presence.toml").write_text('times = "fast"\n')
    with pytest.raises(ConfigError, match=r"presence\.toml.*must be one of default, quick"):
        knobs_of(config=file)
    with pytest.raises(ConfigError, match="must be one of default, quick"):
        ClusterConfig(times="fast")
    result = run_here("config", "show", "--times", "fast")
    assert result.returncode != 0
    assert "default" in result.stderr
    assert "quick" in result.stderr
    monkeypatch.setenv("PRESENCE_TIMES", "fast")
    with pytest.raises(ConfigError, match=r"PRESENCE_TIMES.*must be one of default, quick"):
        knobs_of()


def test_given_settings_replace_the_preset_also_across_ray():
    assert ClusterConfig(times="quick").knobs == Knobs.quick()
    encoded = msgspec.msgpack.encode(ClusterConfig(times="quick", knobs=Knobs()))
    assert msgspec.msgpack.decode(encoded, type=ClusterConfig).knobs == Knobs()


def test_the_shown_file_gives_the_same_configuration(tmp_path):
    settings = given_options(times="quick", knob=["client_backoff=60s"]).settings()
    (file := tmp_path / "presence.toml").write_text(settings_text(settings, None))
    assert given_options(config=file).settings().config == settings.config


@pytest.mark.parametrize(
    ("times", "change", "expected"),
    [
        ("default", {"times": "quick"}, Knobs.quick(grace_connection_ms=12_000)),
        ("quick", {"times": "default"}, Knobs(grace_connection_ms=12_000)),
        ("quick", {"unset": ["times"]}, Knobs(grace_connection_ms=12_000)),
        ("quick", {"unset": ["grace_connection"]}, Knobs.quick()),
        ("quick", {"nodes": 3}, Knobs.quick(grace_connection_ms=12_000)),
    ],
)
def test_a_restart_changes_the_preset_and_its_overrides_apart(times, change, expected):
    running = started_with(times=times, knob=["grace_connection=12s"])
    assert given_options(**change).applied_to(running).config.knobs == expected


def test_up_names_the_restart_that_changes_the_preset():
    assert refusal(started_with(), times="quick").endswith("--rolling --times quick")
    assert refusal(started_with(times="quick")).endswith("--rolling --unset times")
    asked = {"times": "quick", "knob": ["grace_connection=15s"]}
    assert refusal(started_with(), **asked).endswith("quick --knob grace_connection_ms=15000")


@pytest.mark.parametrize(
    ("knobs", "wait_ms"),
    [
        (Knobs.quick(), 19_000),
        (Knobs.quick(client_backoff_ms=60_000), 63_000),
        (Knobs(heartbeat_ms=1_000, client_lease_ms=2_000, reconnect_ms_max=10_000), 63_000),
    ],
)
def test_a_server_waits_for_a_shorter_backoff_only_if_it_tells_its_clients(knobs, wait_ms):
    assert for_any_client(knobs.check()).returns_ms(600_000) == wait_ms
