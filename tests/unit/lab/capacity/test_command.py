"""`presence plan`: its numbers, its errors and its output."""

import json
import shlex
from pathlib import Path

import pytest
import typer

from benchmarks.bench_plan import COSTS_FILE
from presence_actors.cli.commands import app
from presence_actors.core.limits import SUBSCRIPTIONS_PER_CONNECTION_MAX
from tests.command_line import run_here


def plan(*words: str) -> dict:
    done = run_here("plan", "--json", *words)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_the_options_reach_the_model():
    given = plan(
        *shlex.split(
            "--users 1.1k --rooms 2.5 --changes 1/s --status-changes 0.5/s --room-size 7"
            " --devices 2 --watched 9 --session 1h30m --cores 8 --memory 32GiB --network 500Mbit"
            " --headroom 0.25 --zones 2 --replicas 3"
            " --offline-watched 30 --total-users 5k --stored-users 0 --at-home 75%"
        )
    )["assumptions"]
    workload = list(given["workload"].values())
    assert workload == [1_100, 2.5, 7, 2, 9, 1, 0.5, 5_400, 22.5, 30, 3_900, 0, 0.75]
    assert list(given["machine"].values()) == [8, 32 * 2**30, 5e8, 0.25]
    assert (given["zones"], given["replicas"]) == (2, 3)


@pytest.mark.parametrize(
    "words",
    [
        "--users many",
        "--users 0",
        "--users 1.5",
        "--users 1e99",
        "--rooms 101",
        "--changes 5",
        "--changes 0,2/min",
        "--changes 1/0s",
        "--changes 10k/s",
        "--offline-watched 90",
        f"--offline-watched 1 --watched {SUBSCRIPTIONS_PER_CONNECTION_MAX}",
        "--total-users 999",
        "--total-users 1k --offline-watched 1",
        "--stored-users 0.5",
        "--session 30",
        "--at-home 90",
        "--memory 0",
        "--network 0",
        "--headroom 100%",
        "--zones 65",
    ],
)
def test_a_bad_value_is_one_line_that_names_its_option(words):
    done = run_here("plan", "--users", "1k", *words.split())
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1)
    assert words.split()[0] in done.stderr


def test_by_default_as_many_of_all_users_are_offline_as_of_the_watched_and_all_are_stored():
    given = plan("--users", "5k", "--watched", "10", "--offline-watched", "90")["assumptions"]
    workload = given["workload"]
    assert (workload["offline_users"], workload["stored_users"]) == (45_000, 50_000)


@pytest.mark.slow
def test_the_costs_file_of_an_earlier_release_prices_stored_users_as_rows():
    words = ("--users", "1k", "--costs", str(Path(__file__).with_name("released_costs.json")))
    none, many = (plan(*words, "--stored-users", n)["result"] for n in ("0", "1M"))
    assert many["memory_bytes"] - none["memory_bytes"] == pytest.approx(2 * 1_822 * 1e6, rel=0.001)


@pytest.mark.slow
def test_fifty_million_users_get_a_plan_that_says_how_far_it_extrapolates():
    done = run_here("plan", "--users", "50M", "--rooms", "5", "--changes", "0.2/min")
    assert done.returncode == 0
    for part in ("Machines", "Processes", "Memory", "Network", "Bottleneck:", "an extrapolation"):
        assert part in done.stdout


@pytest.mark.slow
def test_presence_up_has_the_printed_options():
    _, name, *words = plan("--users", "300k")["result"]["command"].split()
    typer.main.get_command(app).commands[name].make_context(name, words)


@pytest.mark.slow
def test_a_machine_that_is_too_small_for_one_node_fails():
    done = run_here("plan", "--users", "1k", "--memory", "50MB", "--zones", "1")
    assert done.returncode == 1
    assert "The limit is memory" in done.stdout


@pytest.mark.slow
def test_other_costs_give_another_plan(tmp_path):
    costs = json.loads(COSTS_FILE.read_text())
    costs["units"]["cpu_us"] = {term: 3 * us for term, us in costs["units"]["cpu_us"].items()}
    (path := tmp_path / "slow.json").write_text(json.dumps(costs))
    slow, usual = plan("--users", "200k", "--costs", str(path)), plan("--users", "200k")
    assert slow["result"]["cores"] > 2 * usual["result"]["cores"]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (None, "cannot read"),
        ("[]", "is not a costs file"),
        (COSTS_FILE.read_text().replace('"merge"', '"other"'), "lacks units.cpu_us.merge"),
    ],
    ids=["missing", "malformed", "incomplete"],
)
def test_an_unusable_costs_file_is_refused(tmp_path, content, cause):
    if content is not None:
        (tmp_path / "costs.json").write_text(content)
    done = run_here("plan", "--users", "1k", "--costs", str(tmp_path / "costs.json"))
    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert cause in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("words", ["--users 10M", "--users 5M --watched 100 --rooms 0"])
def test_millions_of_users_fit_one_cluster(words):
    result = plan(*words.split())["result"]
    assert result["clusters"] == 1
    assert result["shards"] >= result["nodes_per_zone"]


@pytest.mark.slow
def test_the_loss_of_a_rack_closes_shards_unless_they_have_a_replica_in_another():
    for words, shards in (("--racks 2", 0), ("--racks 1", 4), ("--replicas 1", 4)):
        loss = plan("--users", "1k", *words.split())["result"]["rack_loss"]
        assert (loss["shards"], loss["connections"]) == (shards, 1_000 if shards else 500)


def said(words: str) -> str:
    return " ".join(run_here("plan", *words.split()).stdout.split())


@pytest.mark.slow
def test_a_plan_warns_of_a_rack_with_most_machines_and_names_both_remedies():
    words = "--users 1k --replicas 3 --racks"
    assert plan(*words.split(), "2")["result"]["rack_loss"]["aftermath"] == "lapses"
    text = said(f"{words} 2")
    assert "The rest are fewer than half, and send all clients away" in text
    assert all(part in text for part in ("2 of 3 machines", "a third rack", "--knob lease=30m"))
    assert "Warning" not in said(f"{words} 3")


@pytest.mark.slow
def test_a_plan_of_more_than_30_nodes_in_all_zones_says_that_doubt_grows():
    words = "--users 1k --replicas 10 --zones"
    assert "Doubt grows" not in said(f"{words} 3")
    assert "a cluster of this plan has 40." in said(f"{words} 4")


@pytest.mark.slow
def test_a_small_app_is_advised_one_process_and_else_four_shards():
    small, text = plan("--users", "5k"), run_here("plan", "--users", "5k").stdout
    assert small["serve"]["cores"] < small["result"]["cores"]
    assert text.index("presence serve") < text.index("no replica") < text.index("--shards 4 ")
    assert plan("--users", "5k", "--zones", "2")["serve"] is None
    assert plan("--users", "5k", "--changes", "1/s")["serve"] is None
    large = plan("--users", "2M")
    assert (large["serve"], large["result"]["shards"] >= 16) == (None, True)
