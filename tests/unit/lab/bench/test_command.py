"""`presence bench` refuses bad input before it starts anything."""

import pytest

from tests.command_line import run_here


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--only redis", "--only redis: no such system"),
        ("--clients 30", "--clients 30 does not fill whole rooms"),
        ("--clients 0", "--clients 0 does not fill whole rooms"),
        ("--clients 20 --rate 81", "20 clients send at most 80 changes per second"),
        ("--clients 20000000000", "open files, but the limit is"),
        ("--users 30", "--users 30 does not fill whole rooms"),
        ("--workload day --users 20000000000", "use fewer --users"),
        ("--workload day --only ours-smallest", "no such system in --workload day"),
        ("--only phoenix", "see CHANGELOG.md#compare-with-socketio-and-phoenix-under-faults"),
        ("--workload capacity --watch 0", "--watch does not apply to --workload capacity"),
        ("--nodes 1 --watch 5", "--watch does not apply to a day without a kill"),
        ("--workload messages --heartbeats 5", "--heartbeats does not apply to --workload mess"),
        ("--alternate --workload rooms", "--workload rooms does not apply to --alternate"),
        ("--workload day --rate 5", "--rate does not apply to --workload day"),
        ("--workload rooms --no-caps", "--no-caps does not apply to --workload rooms"),
        ("--alternate --users 20", "--users does not apply to --alternate"),
        ("--alternate --only ours", "--only ours: no such part"),
        ("--users 20 --friends 200", "too few accounts"),
        ("--alternate --nodes 4", "--nodes does not apply to --alternate"),
        ("--profiles", "add --only ours"),
        ("--runs 2", "it is for --alternate, --workload messages"),
        ("--routing homes", "it is for --workload growth"),
        ("--nodes 2 --nodes 4", "a second --nodes needs --workload growth"),
        ("--workload growth --together", "--together does not apply to --workload growth"),
        ("--workload growth --users 30", "--users 30 does not fill whole rooms"),
        ("--workload growth --part simulated --only node-redis", "only ours has a simulator"),
        ("--workload day --beside {folder}", "no installation is there"),
        ("--json {folder}", "cannot be written"),
        ("--markdown {folder}/missing/out.md", "cannot be written"),
    ],
)
def test_bad_input_gets_one_line(tmp_path, words, message):
    done = run_here("bench", *words.format(folder=tmp_path).split())
    assert (done.returncode, done.stdout) == (2, "")
    assert message in done.stderr
    assert done.stderr.count("\n") == 1


def test_without_node_the_remedy_is_named_and_an_earlier_result_stays(tmp_path):
    earlier = tmp_path / "out.json"
    earlier.write_text("earlier")
    done = run_here("bench", "--json", str(earlier), PATH=str(tmp_path))
    assert done.returncode == 2
    assert "the load generator needs Node.js" in done.stderr
    assert "install Node.js 26" in done.stderr
    assert earlier.read_text() == "earlier"
