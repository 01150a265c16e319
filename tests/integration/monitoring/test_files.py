"""The files in `deploy/prometheus/` and `deploy/grafana/`, and what the documents say of them."""

import json
import re
from pathlib import Path

import pytest
import yaml

from presence_actors.actors.health.diagnosis import TroubleKind
from presence_actors.actors.health.metrics import METRICS, PREFIX
from tests.integration.monitoring.prometheus import (
    ALERTS,
    CONFIG,
    DASHBOARD,
    alert_rules,
    dashboard_queries,
    promtool,
)
from tests.project_files import ROOT

PAGE = (ROOT / "docs/reference/monitoring.md").read_text()


@pytest.mark.slow
def test_promtool_accepts_the_configuration_and_the_rules() -> None:
    assert "1 rule files found" in promtool("check", "config", CONFIG)
    assert f"{len(alert_rules())} rules found" in promtool("check", "rules", "--lint-fatal", ALERTS)


@pytest.mark.slow
def test_the_rules_fire_after_their_real_durations() -> None:
    promtool("test", "rules", Path(__file__).with_name("rule_cases.yml"))


def test_the_alert_of_each_trouble_ends_with_it(tmp_path: Path) -> None:
    series = [{"series": 'up{job="presence"}', "values": "1x25"}]
    for kind in TroubleKind:
        name = f'presence_trouble{{zone="a", kind="{kind}"'
        series += [
            {"series": name + "}", "values": "0x25"},
            {"series": name + ', subject="node-1"}', "values": "1x20 stale"},
        ]
    firing = 'count(ALERTS{alertstate="firing"}) or vector(0)'
    counts = [
        {"expr": firing, "eval_time": at, "exp_samples": [{"labels": "{}", "value": count}]}
        for at, count in (("20m", len(TroubleKind)), ("21m", 0))
    ]
    case = {"interval": "1m", "input_series": series, "promql_expr_test": counts}
    (tmp_path / "end.yml").write_text(
        yaml.safe_dump({"rule_files": [str(ALERTS)], "tests": [case]})
    )
    promtool("test", "rules", tmp_path / "end.yml")


def test_each_kind_of_trouble_has_one_alert() -> None:
    kinds = re.findall(r'presence_trouble\{kind="(\w+)"\}', ALERTS.read_text())
    assert sorted(kinds) == sorted(TroubleKind)


def test_each_alert_has_a_cause_a_link_to_a_section_and_a_row_in_the_page() -> None:
    for rule in alert_rules():
        assert set(rule["annotations"]) == {"summary", "description", "runbook"}
        path, _, anchor = rule["annotations"]["runbook"].partition("#")
        titles = re.findall(r"(?m)^#+ (.*)", (ROOT / path).read_text())
        assert anchor in [title.lower().replace(" ", "-").strip("`") for title in titles], rule[
            "alert"
        ]
        row = rf"`{rule['alert']}`\S+ \| {rule['labels']['severity']} \| {rule.get('for', '')}"
        assert re.search(row, PAGE), rule["alert"]


def test_the_page_lists_all_and_only_the_metrics() -> None:
    cells = re.findall(
        r"(?m)^\| (`.*?) \|", PAGE.partition("\n## Metrics\n")[2].partition("\n## ")[0]
    )
    assert sorted(re.findall(rf"`{PREFIX}(\w+)`", " ".join(cells))) == sorted(METRICS)


def test_rules_and_panels_use_only_metrics_that_exist() -> None:
    queries = [rule["expr"] for rule in alert_rules()] + sum(dashboard_queries().values(), [])  # noqa: RUF017
    used = re.findall(rf"\b{PREFIX}(\w+?)(?:_bucket)?\b", " ".join(queries))
    assert set(used) <= set(METRICS)


def test_promtool_parses_every_query_of_the_dashboard(tmp_path: Path) -> None:
    queries = [query for panel in dashboard_queries().values() for query in panel]
    rules = [{"record": f"panel:{index}", "expr": query} for index, query in enumerate(queries)]
    (tmp_path / "panels.yml").write_text(
        yaml.safe_dump({"groups": [{"name": "a", "rules": rules}]})
    )
    assert f"{len(queries)} rules found" in promtool("check", "rules", tmp_path / "panels.yml")


def test_the_panels_have_distinct_ids_and_titles_and_do_not_overlap() -> None:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    assert (
        len({one["id"] for one in panels}) == len({one["title"] for one in panels}) == len(panels)
    )
    cells = [
        (x, y)
        for box in (panel["gridPos"] for panel in panels)
        for x in range(box["x"], box["x"] + box["w"])
        for y in range(box["y"], box["y"] + box["h"])
    ]
    assert len(cells) == len(set(cells))
    assert max(x for x, _ in cells) == 23


def test_the_top_row_is_not_green_once_all_gateways_are_dead(tmp_path: Path) -> None:
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        if panel["type"] == "stat":
            assert all(target.get("instant") for target in panel["targets"]), panel["title"]
            # A panel without data has the colour of the first step.
            assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"] != "green"
    (query,) = dashboard_queries(zone="a")["Gateways up"]
    # At first, a lost source still lists a/g2, which the zone no longer has.
    scrapes = {"a/g0": "1 0 0 stale", "a/g1": "1 1 0 stale", "a/g2": "0 stale", "b/g0": "1 1 1 1"}
    answers = {
        'presence_shards{gateway="a/g0", instance="0", zone="a", seat="g0"}': "4 stale",
        'presence_shards{gateway="a/g1", instance="1", zone="a", seat="g1"}': "4 4 stale",
        'presence_seat_up{gateway="a/g1", instance="1", zone="a", seat="g0"}': "1 0 stale",
    }
    case = {
        "interval": "1m",
        "input_series": [
            {"series": f'up{{job="presence", gateway="{name}"}}', "values": values}
            for name, values in scrapes.items()
        ]
        + [{"series": name, "values": values} for name, values in answers.items()],
        "promql_expr_test": [
            {"expr": query, "eval_time": f"{at}m", "exp_samples": [{"labels": "{}", "value": up}]}
            for at, up in enumerate([1, 0.5, 0, 0])
        ],
    }
    (tmp_path / "up.yml").write_text(yaml.safe_dump({"tests": [case]}))
    promtool("test", "rules", tmp_path / "up.yml")
