"""The checks of `presence doctor` that need no connection."""

import pytest
from msgspec.structs import replace

from presence_actors.actors.directory import FolderSpace, GatewayEntry
from presence_actors.actors.health.monitor import is_in_temp_folder, measure_environment, memory
from presence_actors.cli.examine.checks import check_survey
from presence_actors.core.messages import Layout, Lease, Roster
from presence_actors.links.certificates import CertificateInfo
from tests.unit.actors.surveys import ENVIRONMENT, REFUSED, Zone, link

DATA = ENVIRONMENT.folders["data"]


def lines(zone: Zone, **changes) -> list[str]:
    checks = check_survey(zone.survey(**changes), ENVIRONMENT)
    return [f"{check.level} {check.area} {check.text}" for check in checks]


def only_finding(zone: Zone, **changes) -> str:
    (line,) = (line for line in lines(zone, **changes) if not line.startswith("ok"))
    return line


def test_a_healthy_zone_passes_each_check_once_for_each_machine() -> None:
    zone = Zone()
    info = CertificateInfo(folder="/c", expires=86_400_000, renew_by=80_000_000)
    zone.change("a/w0", certificate=info)
    less_free = replace(ENVIRONMENT, memory_free_bytes=7 * 10**9)
    zone.change("a/g0", "signals", environment=less_free)
    found = lines(zone)
    assert all(line.startswith("ok ") for line in found)
    assert {line.split()[1] for line in found} == {
        "cluster",
        "files",
        "clocks",
        "limits",
        "versions",
    }
    assert sum("the memory of" in line for line in found) == 2
    assert "ok files the certificates are valid until 1970-01-02 00:00 UTC" in found


@pytest.mark.parametrize(
    ("changes", "start", "words"),
    [
        ({"release": "0.9"}, "warning versions", "release is 0.9 at node-1, and 1.0 here"),
        ({"ray": "2.61.0"}, "warning versions", "Ray is 2.61.0 at node-1"),
        ({"python": "3.12.1"}, "warning versions", "Python is 3.12.1 at node-1"),
        ({"protocol": 11}, "warning versions", "peer protocol is 11 at node-1"),
        ({"descriptors_max": 1_024}, "warning limits", "1024 files; start Ray after: ulimit"),
        ({"backlog_max": 128}, "warning limits", "sysctl net.core.somaxconn=4096"),
        ({"memory_free_bytes": 10**9}, "warning limits", "1.0 GB of 16.0 GB free"),
        ({"niceness": 15}, "warning limits", "on 10.0.0.1 runs with niceness 15"),
        ({"oom_score_adj": 1_000}, "warning limits", "on 10.0.0.1 runs with oom_score_adj 1000"),
        ({"has_temporary_data": True}, "warning files", "/d on 10.0.0.1 is in a temporary folder"),
        ({"key_files": {"/k": 0o640}}, "failure files", "/k on 10.0.0.1; run: chmod 600 /k"),
        ({"folders": {"data": replace(DATA, free_bytes=5 * 10**8)}}, "warning files", "500 MB"),
        ({"folders": {"data": replace(DATA, free_bytes=0)}}, "failure files", "free some space"),
        ({"folders": {"data": replace(DATA, mode=0o777)}}, "warning files", "chmod o-w /d"),
        ({"folders": {"data": replace(DATA, zones=["a", "eu"])}}, "warning files", "zone eu in /d"),
        ({"folders": {"log": FolderSpace(path="/l", trouble="Gone")}}, "failure files", "(Gone)"),
    ],
)
def test_each_flaw_of_an_environment_is_one_line(changes, start, words) -> None:
    zone = Zone()
    for name in ("a/w1", "a/g1"):
        zone.change(name, "signals", environment=replace(ENVIRONMENT, **changes))
    line = only_finding(zone)
    assert line.startswith(start)
    assert words in line


def test_a_process_that_waits_for_a_core_lacks_cpu() -> None:
    zone = Zone()
    zone.change("a/w0", "signals", cpu_wait_share=0.1)
    zone.change("a/w1", "signals", cpu_wait_share=0.6)
    assert "on 10.0.0.1 has waited for a core for 60% of the last minute" in only_finding(zone)


def test_a_job_on_a_stock_ray_has_no_finding_and_hears_of_the_memory_monitor() -> None:
    zone = Zone()
    assert "memory monitor" not in str(lines(zone))
    key = "/tmp/ray/session_1/runtime_resources/working_dir_files/_ray_pkg_1/jwt.key"  # noqa: S108
    stock = replace(ENVIRONMENT, key_files={key: 0o644}, has_memory_monitor=True)
    for name in zone.names:
        zone.change(name, "signals", environment=stock)
    zone.change("a/w1", "signals", ray_address="")
    zone.change("a/g1", "signals", ray_address="")
    found = lines(zone)
    assert all(line.startswith("ok ") for line in found)
    assert sum("memory monitor is on at" in line for line in found) == 1
    assert sum("jwt.key came with a job" in line for line in found) == 1


def test_an_avoided_machine_is_a_warning() -> None:
    zone = Zone()
    zone.directory = replace(zone.directory, avoided={"10.0.0.7": "it lacks the package"})
    assert only_finding(zone) == (
        "warning cluster machine 10.0.0.7 gets no node, because none can start there: it lacks "
        "the package"
    )


def test_a_folder_is_temporary_below_that_of_the_system_or_of_ray(tmp_path) -> None:
    for name in ("tmp", "ray", "tmp2"):
        (tmp_path / name).mkdir()
    (tmp_path / "ray/session_latest").symlink_to("gone")
    (tmp_path / "link").symlink_to("tmp")
    names = ("tmp", "tmp/data", "link/data", "ray/session_1/data", "tmp2/data")
    found = [is_in_temp_folder(tmp_path / name, [str(tmp_path / "tmp")]) for name in names]
    assert found == [True, True, True, True, False]
    assert measure_environment({"data": "/tmp"}).has_temporary_data  # noqa: S108
    assert not measure_environment({"data": "/", "log": "/tmp"}).has_temporary_data  # noqa: S108


def test_a_process_reports_the_zones_in_its_data_folder(tmp_path) -> None:
    for name in ("eu.w0.sqlite", "eu.w1.0badcafe.sqlite", "a.w0.sqlite", "backup.sqlite"):
        (tmp_path / name).touch()
    assert measure_environment({"data": str(tmp_path)}).folders["data"].zones == ["a", "eu"]


def test_a_zone_without_a_webhook_gets_one_warning() -> None:
    zone = Zone()
    for name in ("a/w0", "a/w1"):
        zone.change_replica(name, notices=None)
    assert only_finding(zone).startswith("warning cluster zone a runs without a webhook")


def test_a_trouble_is_a_failure() -> None:
    zone = Zone()
    zone.silence("a/w1", "a/g1", trouble=REFUSED)
    assert only_finding(zone).startswith("failure cluster node-1 does not answer")
    assert not any(line.startswith("ok cluster") for line in lines(zone))


def test_clocks_get_a_warning_before_they_fail() -> None:
    zone = Zone(nodes=3)
    assert "5 s behind the cluster's" in only_finding(zone, command_offset_ms=-5_000)
    zone.shift_clock("a/w1", "a/g1", by_ms=1_500)
    assert only_finding(zone).startswith("warning clocks the clocks differ by 1.5 s, of 2 s")
    zone.shift_clock("a/w1", "a/g1", by_ms=1_500)
    assert only_finding(zone).startswith("failure clocks the clock of node-1 is 3 s ahead")


def test_a_gateway_that_is_nearly_full_gets_a_warning() -> None:
    zone = Zone()
    zone.change("a/g0", "view", connections=60_000)
    assert only_finding(zone).startswith("warning limits gateway-0 has 60000 of 65336")


def test_unknown_versions_or_an_older_protocol_in_another_zone_get_a_warning() -> None:
    zone = Zone()
    for name in ("a/w0", "a/g0"):
        zone.change(name, signals=None)
    assert "unknown at node-0" in only_finding(zone)
    zone = Zone()
    zone.change("a/w0", links=[replace(link("b/w0"), version=11)])
    assert "links with zone b speak the older protocol 11" in only_finding(zone)


def test_the_environment_has_folders_and_only_the_key_files_that_exist(tmp_path) -> None:
    (key := tmp_path / "key").touch()
    key.chmod(0o604)
    missing = str(tmp_path / "missing")
    found = measure_environment({"data": str(tmp_path), "log": missing}, [str(key), missing])
    assert found.key_files == {str(key): 0o604}
    assert (found.folders["data"].trouble, found.folders["data"].free_bytes > 0) == (None, True)
    assert found.folders["log"].trouble == "No such file or directory"


def test_a_containers_limit_caps_the_memory(tmp_path) -> None:
    (tmp_path / "memory.stat").write_text("anon 300\nfile 600\n")
    (tmp_path / "memory.max").write_text("1000\n")
    assert memory(tmp_path) == (700, 1_000)
    (tmp_path / "memory.max").write_text("max\n")
    assert memory(tmp_path)[1] > 10**8


@pytest.mark.parametrize(
    ("machines", "replicas", "words"),
    [
        ("xyz", 2, "ok any one of 3 machines may be lost; the lease is 20"),
        ("xyx", 2, "warning workers run on only 2 of the 3 machines"),
        ("xyz", 1, "warning a lost machine takes the only replica"),
    ],
)
def test_a_layout_that_cannot_heal_is_named(machines, replicas, words) -> None:
    assert any(line.startswith(words) for line in layout_lines(machines, replicas))


@pytest.mark.parametrize(
    ("racks", "lease_ms", "level", "words"),
    [
        ("abb", 20_000, "warning", "rack b has 2 of 3 machines"),
        ("aabb", 20_000, "warning", "rack a has 2 of 4 machines"),
        ("abb", 1_800_000, "ok", "the service ends that long after the loss of the fullest rack"),
        ("aabb", 1_800_000, "ok", "the marks stay after the loss of the fullest rack"),
        ("abc", 20_000, "ok", "any one rack may be lost too"),
        ("ab.", 20_000, "ok", "but the rack of z is unknown"),
        ("...", 20_000, "ok", "no rack is known"),
    ],
)
def test_a_layout_is_judged_by_its_racks(racks, lease_ms, level, words) -> None:
    machines = "xyzv"[: len(racks)]
    (line,) = (one for one in layout_lines(machines, 2, racks, lease_ms) if "rack" in one)
    assert line.startswith(level)
    assert words in line


def layout_lines(workers, replicas, racks="", lease_ms=20_000) -> list[str]:
    survey = Zone(nodes=len(workers)).survey()
    named = {at: rack for at, rack in zip(workers, racks, strict=False) if rack != "."}
    voters = {f"a/w{number}/1": at for number, at in enumerate(workers)}
    running = {f"a/g{number}/1": at for number, at in enumerate(workers)}
    entries = tuple(GatewayEntry(one[:-2], one, "") for one in running)
    roster = Roster(running, leases=(Lease(lease_ms, voters, (*running,)),))
    directory = replace(
        survey.directory, gateways=entries, roster=roster, layout=Layout({}, replicas), racks=named
    )
    checks = check_survey(replace(survey, directory=directory), ENVIRONMENT)
    return [f"{one.level} {one.text}" for one in checks]
