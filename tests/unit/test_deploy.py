"""The files in deploy/ agree with each other and with the package."""

import re
import tomllib
from pathlib import Path

import yaml

from presence_actors import __version__
from presence_actors.actors.local import local_ray
from presence_actors.config import ClusterConfig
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
        "RAY_gcs_pull_resource_loads_period_milliseconds",
        "RAY_object_manager_timer_freq_ms",
        "RAY_raylet_report_resources_period_milliseconds",
    }
    for name in local.keys() - only_local:
        assert RAY_SETTINGS.get(name) == local[name], name


def test_the_image_has_the_files_that_a_build_adds() -> None:
    copies = re.findall(r"^COPY (\w.*) \S+$", text_of(DEPLOY / "Containerfile"), re.MULTILINE)
    copied = [ROOT / name for line in copies for name in line.split()]
    assert all(path.exists() for path in copied)
    assert {ROOT / "js" / name for name in ("presence.js", "presence.d.ts", "lib")} <= {*copied}


def test_the_manifest_names_the_locked_ray_and_this_release() -> None:
    locked = re.search(r"^ray==(\S+)", text_of(ROOT / "requirements.lock"), re.MULTILINE)[1]
    assert f'rayVersion: "{locked}"' in MANIFEST
    for text in (MANIFEST, text_of(DEPLOY / "README.md")):
        assert set(re.findall(r" presence:(\d\S+)", text)) == {__version__}


def test_the_manifest_has_a_volume_for_each_pod() -> None:
    cluster, claims, *_ = yaml.safe_load_all(MANIFEST)
    pods = [group["template"]["spec"] for group in cluster["spec"]["workerGroupSpecs"]]
    used = [pod["volumes"][-1]["persistentVolumeClaim"]["claimName"] for pod in pods]
    assert used == [claim["metadata"]["name"] for claim in claims["items"]]
    assert f"--machines {len(pods)} " in MANIFEST


def test_the_service_the_probes_and_the_policy_use_the_port_of_the_pool() -> None:
    documents = [*yaml.safe_load_all(MANIFEST)]
    kinds = {
        (one["kind"], one.get("metadata", {}).get("name")): one.get("spec") for one in documents
    }
    nodes = int(re.search(r"presence up .*--nodes-per-machine (\d+)", MANIFEST)[1])
    port = ClusterConfig(nodes_per_machine=nodes, port=OPTIONS["port"]).pool_port
    assert [one["targetPort"] for one in kinds["Service", "presence"]["ports"]] == [port]
    assert kinds["NetworkPolicy", "presence"]["ingress"][-1] == {"ports": [{"port": port}]}
    for group in kinds["RayCluster", "presence"]["workerGroupSpecs"]:
        (container,) = group["template"]["spec"]["containers"]
        assert container["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": port}


def test_the_images_python_has_ray_for_the_cleanup_job_of_kuberay() -> None:
    image = text_of(DEPLOY / "Containerfile")
    environment = re.search(r"-m venv (\S+)", image)[1]
    assert f"\nENV PATH={environment}/bin:$PATH\n" in image.rpartition("\nFROM ")[2]


def test_pods_wait_for_the_head_need_a_host_each_and_are_evicted_one_by_one() -> None:
    kinds = {one["kind"]: one.get("spec") for one in yaml.safe_load_all(MANIFEST)}
    groups, budget = kinds["RayCluster"]["workerGroupSpecs"], kinds["PodDisruptionBudget"]
    assert budget["minAvailable"] == len(groups) - 1
    for template in (group["template"] for group in groups):
        assert budget["selector"]["matchLabels"] == template["metadata"]["labels"]
        pod, wait = template["spec"], "RAY_gcs_rpc_server_reconnect_timeout_s"
        rules = pod["affinity"]["podAntiAffinity"]
        (apart,) = rules["requiredDuringSchedulingIgnoredDuringExecution"]
        assert apart["topologyKey"] == "kubernetes.io/hostname"
        assert apart["labelSelector"] == budget["selector"]
        settings = {one["name"]: one for one in pod["containers"][0]["env"]}
        assert settings[wait]["valueFrom"]["configMapKeyRef"]["key"] == wait in RAY_SETTINGS
        assert settings["RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S"]["value"] == "0"
        drain = pod["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][-1]
        assert int(re.search(r"in \{0\.\.(\d+)\};", drain)[1]) >= len(groups) - 1
        assert f"$(({OPTIONS['port']} + index))" in drain
        drain_s = int(re.search(r"(\d+) presence drain", drain)[1])
        assert drain_s < pod["terminationGracePeriodSeconds"]


def test_no_pod_has_root_or_privileges() -> None:
    kinds = {one["kind"]: one.get("spec") for one in yaml.safe_load_all(MANIFEST)}
    groups = [kinds["RayCluster"]["headGroupSpec"], *kinds["RayCluster"]["workerGroupSpecs"]]
    for owner in (*groups, kinds["Job"], kinds["StatefulSet"]):
        pod = owner["template"]["spec"]
        for container in pod["containers"]:
            context = pod["securityContext"] | container["securityContext"]
            assert (context["runAsNonRoot"], context["allowPrivilegeEscalation"]) == (True, False)
            assert context["capabilities"] == {"drop": ["ALL"]}
            assert context["seccompProfile"] == {"type": "RuntimeDefault"}


def test_a_lack_of_memory_neither_picks_the_nodes_nor_ends_them_all() -> None:
    assert RAY_SETTINGS["RAY_worker_oom_score_adjustment"] == "0"
    for unit in ("presence", "presence-ray-head", "presence-ray-worker"):
        assert "\nOOMPolicy=continue\n" in text_of(DEPLOY / f"systemd/{unit}.service")
