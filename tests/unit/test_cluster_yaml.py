"""Validates `cluster.yaml` against the schema of Ray's cluster launcher."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from jsonschema import ValidationError
from ray.autoscaler._private.util import prepare_config, validate_config

pytestmark = pytest.mark.ray

CLUSTER_YAML = Path(__file__).parents[2] / "cluster.yaml"


@pytest.fixture
def cluster() -> dict[str, Any]:
    """Load the file again for each test, because `prepare_config` mutates it."""
    read: dict[str, Any] = yaml.safe_load(CLUSTER_YAML.read_text(encoding="utf-8"))
    return read


def test_the_launcher_accepts_the_file(cluster: dict[str, Any]) -> None:
    validate_config(prepare_config(cluster))


@pytest.mark.parametrize("misspelt", ["min_worker", "setup_command", "head_start_ray_command"])
def test_a_misspelt_key_is_refused(cluster: dict[str, Any], misspelt: str) -> None:
    """Shows that the validation can fail: the error names the unknown key."""
    cluster[misspelt] = 1
    with pytest.raises(ValidationError, match=f"'{misspelt}' was unexpected"):
        validate_config(prepare_config(cluster))


def test_each_worker_machine_is_used(cluster: dict[str, Any]) -> None:
    """The number of workers is the number of machines, so that none stays idle unnoticed."""
    machines = len(cluster["provider"]["worker_ips"])
    assert (cluster["min_workers"], cluster["max_workers"]) == (machines, machines)


def test_s_secrets_the_file_contains_no_secret(cluster: dict[str, Any]) -> None:
    """The token is mounted from the machine that launches and never written into the file."""
    assert {*cluster["file_mounts"].values()} == {"~/.ray/auth_token", "build/release"}
    assert "RAY_AUTH_TOKEN=" not in CLUSTER_YAML.read_text(encoding="utf-8")
