"""The kernel's figures on how a process shares its machine."""

from pathlib import Path

import pytest

from presence_actors.actors.health.scheduling import cpu_wait_ms, oom_score_adj, throttled_ms


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def test_without_proc_nothing_is_known(tmp_path: Path) -> None:
    assert (cpu_wait_ms(tmp_path), throttled_ms(tmp_path, tmp_path)) == (None, None)
    assert oom_score_adj(tmp_path) == 0


def test_the_wait_and_the_score_are_read(tmp_path: Path) -> None:
    write(tmp_path, {"thread-self/schedstat": "9000000 7000000 5", "self/oom_score_adj": "1000"})
    assert (cpu_wait_ms(tmp_path), oom_score_adj(tmp_path)) == (7, 1_000)


@pytest.mark.parametrize(
    ("groups", "files", "wanted_ms"),
    [
        ("0::/", {"cpu.stat": "nr_throttled 9\nthrottled_usec 3000"}, 3),
        ("0::/ray", {"cpu.stat": "usage_usec 1", "ray/cpu.stat": "throttled_usec 4000"}, 4),
        ("2:cpuset:/\n1:cpu,cpuacct:/pod\n0::/", {"cpu/cpu.stat": "throttled_time 5000000"}, 5),
        ("0::/", {"cpu.stat": "usage_usec 1"}, 0),
        ("0::/", {}, 0),
        ("0::/", {"cpu.stat": "nonsense"}, None),
    ],
)
def test_throttling_is_that_of_the_own_group(tmp_path: Path, groups, files, wanted_ms) -> None:
    write(tmp_path, {"self/cgroup": groups, **files})
    assert throttled_ms(tmp_path, tmp_path) == wanted_ms
