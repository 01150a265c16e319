"""The files in deploy/ agree with each other and with the package."""

import re
import tomllib
from importlib.metadata import version
from pathlib import Path

import yaml

from presence_actors.actors import local_ray
from tests.project_files import ROOT, text_of

DEPLOY = ROOT / "deploy"
RAY_SETTINGS = dict(re.findall(r"^(\w+)=(.*)$", text_of(DEPLOY / "ray.env"), re.MULTILINE))
OPTIONS = tomllib.loads(text_of(DEPLOY / "presence.toml"))
MANIFEST = text_of(DEPLOY / "kuberay.yaml")


def test_s_ray_exp_every_machine_asks_for_the_token() -> None:
    assert RAY_SETTINGS["RAY_AUTH_MODE"] == "token"
    assert next(yaml.safe_load_all(MANIFEST))["spec"]["authOptions"]["mode"] == "token"


def test_machines_have_the_settings_of_a_local_ray() -> None:
    local = local_ray.settings_of(Path())
    only_local = {
        "RAY_AUTH_TOKEN_PATH",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER",
        "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S",
    }
    for name in local.keys() - only_local:
        assert RAY_SETTINGS.get(name) == local[name], name


def test_the_image_has_the_files_that_the_package_links_to() -> None:
    copies = re.findall(r"^COPY (\w.*) \S+$", text_of(DEPLOY / "Containerfile"), re.MULTILINE)
    copied = [ROOT / name for line in copies for name in line.split()]
    assert all(path.exists() for path in copied)
    links = [path for path in (ROOT / "presence_actors").rglob("*") if path.is_symlink()]
    assert {path.resolve() for path in links} <= set(copied)


def test_the_manifest_names_the_locked_ray_and_this_release() -> None:
    locked = re.search(r"^ray==(\S+)", text_of(ROOT / "requirements.lock"), re.MULTILINE)[1]
    assert f'rayVersion: "{locked}"' in MANIFEST
    assert set(re.findall(r" presence:(\d\S+)", MANIFEST)) == {version("presence-actors")}


def test_the_manifest_has_a_pod_a_volume_and_a_proxied_port_for_each_node() -> None:
    cluster, claims, *_ = yaml.safe_load_all(MANIFEST)
    pods = [group["template"]["spec"] for group in cluster["spec"]["workerGroupSpecs"]]
    used = [pod["volumes"][-1]["persistentVolumeClaim"]["claimName"] for pod in pods]
    assert used == [claim["metadata"]["name"] for claim in claims["items"]]
    assert f"--machines {len(pods)} " in MANIFEST
    ports = [int(port) for port in re.findall(r"server 127.0.0.1:(\d+)", MANIFEST)]
    assert ports == [OPTIONS["port"] + index for index in range(OPTIONS["nodes"])]
    assert len(ports) == len(pods)
