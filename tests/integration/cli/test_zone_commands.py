"""`presence up --join | retire-zone | cut | heal` with two real zones."""

import json
import re

import pytest

from presence_actors.actors.local.local_ray import processes_of
from presence_actors.actors.local.state_folder import StateFolder
from tests.integration.cli.conftest import Operator, error_lines, remember
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until

pytestmark = pytest.mark.slow

SMALL = ("--shards", "4")


def zones_of(operator: Operator, zone: str) -> str:
    """Return the "other zones" table of `presence status`."""
    status = operator.run("status", "--zone", zone)
    is_troubled = "trouble: " in status.stdout
    assert status.returncode == int(is_troubled), status.stderr
    return status.stdout.partition("other zones")[2].partition("links  ")[0]


def wait_until_shown(operator: Operator, zone: str, words: str) -> None:
    """Wait until the "other zones" table contains this text."""
    until(lambda: words in zones_of(operator, zone) or None, within_s=15, what=words)


def start_zone_a(operator: Operator) -> tuple[str, tuple[str, ...]]:
    """Return the new zone's address, and the start of a command that joins it."""
    port, links = first_of_free_ports(4), first_of_free_ports(2)
    address = f"127.0.0.1:{links}"
    up = operator.run(
        "up", "--dev", "--faults", "--port", str(port), "--link-port", str(links), *SMALL
    )
    assert up.returncode == 0, up.stderr
    assert f"presence up --zone NAME --join {address}" in up.stdout
    return address, ("up", "--dev", "--port", str(port + 2), "--join", address)


@pytest.mark.ray
def test_a_zone_joins_another_and_is_cut_off_healed_and_retired(operator: Operator) -> None:
    _, joining = start_zone_a(operator)
    assert "no zone b was started on this machine" in operator.is_refused("cut", "a", "b")

    up = operator.run(*joining, "--zone", "b", "--shards", "4", "--faults")
    assert up.returncode == 0, up.stderr
    assert error_lines(up) == []
    ours, theirs = (operator.state_dir / zone / "cluster_secret" for zone in "ab")
    assert ours.read_bytes() == theirs.read_bytes()
    assert re.search(r"b .* 4/4 .* \d+ ms", zones_of(operator, "a"))
    assert re.search(r"a .* 4/4 .* \d+ ms", zones_of(operator, "b"))

    assert operator.run("cut", "a", "b").returncode == 0
    for zone in "ab":
        wait_until_shown(operator, zone, " 0/4 ")
    damaged = operator.state_dir / "0" / "state.json"
    damaged.parent.mkdir()
    damaged.write_text("{")
    healed = operator.run("heal")
    # The unreadable zone is reported at the end, and the others are still healed.
    assert (healed.returncode, healed.stdout) == (1, "healed: a, b\n")
    assert f"presence: zone 0 is not healed: {damaged} cannot be read" in healed.stderr
    damaged.unlink()
    damaged.parent.rmdir()
    wait_until_shown(operator, "b", " 4/4 ")

    line = operator.is_refused("retire-zone", "a")
    assert "zone a cannot retire itself" in line
    assert "its users leave" in operator.run("retire-zone", "b").stdout
    assert "retired" in zones_of(operator, "a")
    assert operator.run("retire-zone", "b", "--undo").returncode == 0
    wait_until_shown(operator, "a", " 4/4 ")

    for zone in "ba":
        assert operator.run("down", "--zone", zone).returncode == 0
    assert operator.processes() == []


@pytest.mark.ray
@pytest.mark.long
def test_a_zone_is_told_why_it_cannot_join_and_that_it_is_retired(operator: Operator) -> None:
    address, joining = start_zone_a(operator)
    line = operator.is_refused(*joining, "--zone", "b", "--shards", "8")
    assert re.search(
        rf"cannot join {address}: a/w0/\w+: has 4 shards and b/w\d has 8; .*--shards", line
    )
    secret = operator.state_dir / "secret"
    secret.write_text("not the secret of that zone at all")
    secret.chmod(0o600)
    line = operator.is_refused(
        *joining, "--zone", "b", "--shards", "4", "--secret-file", str(secret)
    )
    assert re.search(rf"cannot join {address}: .*does not know the cluster's secret", line)
    secret.unlink()

    assert operator.run(*joining, "--zone", "b", "--shards", "4", "--faults").returncode == 0
    wait_until_shown(operator, "a", " 4/4 ")
    assert operator.run("retire-zone", "b").returncode == 0
    assert operator.run("down", "--zone", "b").returncode == 0
    up = operator.run(*joining, "--zone", "b", "--shards", "4", "--faults")
    assert up.returncode == 0, up.stderr
    (line,) = error_lines(up)
    assert line.startswith("zone a has retired zone b, and hides its users; undo with: ")
    assert line.endswith(": presence retire-zone b --undo")
    assert operator.run("retire-zone", "b", "--undo").returncode == 0
    wait_until_shown(operator, "a", " 4/4 ")
    for zone in "ba":
        assert operator.run("down", "--zone", zone).returncode == 0


@pytest.mark.ray
@pytest.mark.long
def test_another_horizon_and_a_second_zone_of_a_name_are_refused(operator: Operator) -> None:
    """That zone then takes the place of the first, which has crashed, without any of its files."""
    address, joining = start_zone_a(operator)
    line = operator.is_refused(*joining, "--zone=b", "--shards=4", "--knob=horizon=2h")
    assert re.search(rf"cannot join {address}: .*horizon_ms = .*#check-your-zones", line)
    assert operator.run(*joining, "--zone=b", "--shards=4").returncode == 0
    (folder := operator.state_dir / "elsewhere").mkdir()
    other, secret = Operator(folder), operator.state_dir / "a/cluster_secret"
    second = ("up", "--dev", "--zone=b", f"--join={address}", f"--secret-file={secret}", *SMALL)
    second += (f"--port={first_of_free_ports(2)}",)
    try:
        assert re.search(r"second zone b, .*#check-your-zones", other.is_refused(*second))
        assert operator.run("status", "--zone=b").returncode == 0
        for process in processes_of(StateFolder(operator.state_dir / "b").read().local_ray):
            process.kill()
        up = other.run(*second)
        assert (up.returncode, error_lines(up)) == (0, [])
        wait_until_shown(other, "b", " 4/4 ")
        wait_until_shown(operator, "a", " 4/4 ")
    finally:
        other.run("down", "--zone=b")
    for zone in "ba":
        assert operator.run("down", "--zone", zone).returncode == 0


def test_each_zone_that_is_not_healed_is_named_with_what_to_do(operator: Operator) -> None:
    """The failures are reported in one line, after all zones were tried."""
    for zone in "bc":
        remember(operator, zone)
    line = operator.is_refused("heal", status=1)
    assert re.search(r"zone b is not healed: .*presence down --zone b \| zone c is not", line)


@pytest.mark.ray
@pytest.mark.long
def test_a_zone_that_cannot_reach_the_one_it_joins_warns_and_serves(operator: Operator) -> None:
    """The other zone may be down only temporarily."""
    secret = operator.state_dir / "secret"
    secret.write_text("ab" * 32)
    secret.chmod(0o600)
    port, closed_port = first_of_free_ports(2), first_of_free_ports(1)
    up = operator.run(
        *("up", "--dev", "--zone", "b", "--port", str(port), "--join", f"127.0.0.1:{closed_port}"),
        *("--secret-file", str(secret), *SMALL),
    )
    assert up.returncode == 0
    assert len(error_lines(up)) == 1
    assert f"no contact with 127.0.0.1:{closed_port} yet, and still trying" in up.stderr
    inspections = json.loads(operator.run("status", "--json", "--zone", "b").stdout)
    assert inspections["gateway-0"]["view"]["ready"] is True
    assert operator.run("down", "--zone", "b").returncode == 0
    secret.unlink()


def test_a_secret_that_others_can_read_is_refused(operator: Operator) -> None:
    secret = operator.state_dir / "secret"
    secret.write_text("ab" * 32)
    secret.chmod(0o644)
    line = operator.is_refused_at_once("up", "--dev", "--secret-file", str(secret))
    assert "chmod 600" in line


def test_a_short_secret_is_refused(operator: Operator) -> None:
    secret = operator.state_dir / "secret"
    secret.write_text("abcdef")
    secret.chmod(0o600)
    line = operator.is_refused_at_once("up", "--dev", "--secret-file", str(secret))
    assert "must hold at least 16 bytes" in line


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (("cut", "a", "b"), "no zone a was started on this machine; .*presence up --faults"),
        (("heal",), "no cluster on this machine allows faults; .*presence up --faults"),
        (("retire-zone", "b"), "no cluster a is running here"),
    ],
)
def test_without_zones_the_way_to_start_one_is_named(
    operator: Operator, words: tuple[str, ...], says: str
) -> None:
    assert re.search(says, operator.is_refused_at_once(*words))
