"""A Ray that anyone on the network can use gets no keys, unless the operator trusts it."""

import pytest

from presence_actors.lab.experiments.real.network import Network, why_unavailable
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import Zone

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(600)]


def test_s_ray_exp_a_start_and_a_restart_need_the_opt_out(tmp_path) -> None:
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    with Network(tmp_path) as network:
        zone = Zone(network, size=1)
        zone.launch_on(zone.head, settings="RAY_AUTH_MODE=disabled")
        start = "presence up --address auto --machines 1 --nodes 2"

        def assert_refused(command: str) -> None:
            done = zone.on_head(command, check=False)
            assert (done.returncode, "Ray has no token" in done.stderr) == (2, True), done
            assert "CHANGELOG.md#protect-ray-and-the-links" in done.stderr

        # A token of the command's own proves nothing about this Ray. Since 2.61, Ray says so too.
        done = zone.on_head(start, check=False)
        assert (done.returncode, "token authentication disabled" in done.stderr) == (1, True), done
        zone.auth_mode = "disabled"
        assert_refused(start)
        zone.on_head(f"{start} --trusted-network")
        assert zone.encrypted() == {False}
        assert_refused("presence restart --rolling --nodes 2 --unset trusted-network")
