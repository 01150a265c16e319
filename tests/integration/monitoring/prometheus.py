"""Runs the real Prometheus and `promtool` with the files in `deploy/`."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import yaml

from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.project_files import ROOT

DEPLOY = ROOT / "deploy"
CONFIG = DEPLOY / "prometheus" / "prometheus.yml"
ALERTS = DEPLOY / "prometheus" / "alerts.yml"
DASHBOARD = DEPLOY / "grafana" / "presence.json"


def program(name: str) -> str:
    """Return the path of a program. If it is missing, fail in CI and skip elsewhere."""
    path = shutil.which(name)
    if path is None:
        trouble = f"needs {name} (the package prometheus of Debian)"
        if os.environ.get("CI") == "true":
            pytest.fail(trouble)
        pytest.skip(trouble)
    return path


def promtool(*words: str | Path, text: str | None = None) -> str:
    """Run `promtool`, assert that it succeeds, and return its output."""
    done = subprocess.run(
        [program("promtool"), *words], input=text, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def alert_rules() -> list[dict[str, Any]]:
    """Return the shipped rules."""
    groups = yaml.safe_load(ALERTS.read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def dashboard_queries(*, zone: str = ".+", window: str = "1m") -> dict[str, list[str]]:
    """Return the queries of each panel by its title, with Grafana's variables filled in."""
    return {
        panel["title"]: [
            target["expr"].replace("$zone", zone).replace("$__rate_interval", window)
            for target in panel["targets"]
        ]
        for panel in json.loads(DASHBOARD.read_text())["panels"]
        if panel["type"] != "row"
    }


def fetch(url: str, token: str | None = None) -> str:
    """Return the body at a URL on loopback."""
    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, headers=headers), timeout=30) as response:  # noqa: S310
            return response.read().decode()
    except urllib.error.HTTPError as refusal:
        refusal.close()
        raise


class Prometheus:
    """The HTTP API of a running Prometheus."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}"

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return bool(fetch(f"{self._url}/-/ready"))
        return False

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and the present value of each series of a query."""
        result = self._get(f"query?{urlencode({'query': expression})}")["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def value(self, expression: str) -> float | None:
        """Return the value of a query with at most one series."""
        ((_, value),) = self.query(expression) or [({}, None)]
        return value

    def firing(self) -> set[tuple[str, str]]:
        """Return the name and the summary of each alert that fires."""
        return {
            (alert["labels"]["alertname"], alert["annotations"]["summary"])
            for alert in self._get("alerts")["alerts"]
            if alert["state"] == "firing"
        }

    def rule_health(self) -> set[str]:
        """Return the results of the latest evaluation of each rule."""
        return {rule["health"] for group in self._get("rules")["groups"] for rule in group["rules"]}

    def _get(self, path: str) -> Any:
        return json.loads(fetch(f"{self._url}/api/v1/{path}"))["data"]


@contextlib.contextmanager
def running(folder: Path, *, ports: Sequence[int], token_file: Path) -> Iterator[Prometheus]:
    """Run Prometheus with the shipped files, adapted as their comments say.

    Only addresses and durations differ: minutes become seconds. The alert for a lack of CPU keeps
    its own, since other tests do take the cores.
    """
    text = CONFIG.read_text().replace("# authorization:", "authorization:")
    text = text.replace("/etc/presence/metrics-token", str(token_file))
    config = yaml.safe_load(re.sub(r"_interval: \d+s", "_interval: 1s", text))
    config["global"]["evaluation_interval"] = "250ms"
    (job,) = config["scrape_configs"]
    first = job["http_sd_configs"][0]
    job["http_sd_configs"] = [
        {**first, "url": first["url"].replace("9480", str(port))} for port in ports
    ]
    (folder / CONFIG.name).write_text(yaml.safe_dump(config))
    rules = re.sub(r"for: \d+m", "for: 1s", ALERTS.read_text())
    rules = re.sub(r"(cpu_wait_seconds.*\s+for: )1s", r"\g<1>5m", rules)
    (folder / ALERTS.name).write_text(re.sub(r"\[\d+m\]", "[3s]", rules))
    port = first_of_free_ports(1)
    command = [
        program("prometheus"),
        f"--config.file={folder / CONFIG.name}",
        f"--storage.tsdb.path={folder / 'tsdb'}",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    with (folder / "log").open("w") as log, subprocess.Popen(command, stderr=log) as process:
        try:
            prometheus = Prometheus(port)
            until(prometheus.is_ready, within_s=15, what=f"Prometheus starts; see {log.name}")
            yield prometheus
        finally:
            process.kill()
