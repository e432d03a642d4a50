"""Tests that /metrics, the dashboard and the alert rules use the same metrics, labels and states."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from reference_tables.metrics import exported_metrics
from support.sources import REPOSITORY
from vagus_controller.core.detect.link import status as judgement
from vagus_controller.core.detect.liveness import detector as liveness
from vagus_controller.core.detect.quorum import detector as quorum

DOCS = REPOSITORY / "docs"
DASHBOARD = DOCS / "grafana-dashboard.json"
RULES = DOCS / "alert-rules.yaml"


# --- Grafana dashboard and alert rules -------------------------------------------------------------------------------

# The possible values of each label that holds a state. Other labels hold names of nodes, sites, paths or pairs.
_STATES = {
    "vagus_node_liveness": set(liveness._SEVERITY),
    "vagus_node_load_state": {"normal", "spike", "unknown"},
    "vagus_link_state": set(judgement.Condition),
    "vagus_links": set(judgement.Condition),
    "vagus_quorum_state": set(quorum._SEVERITY),
    "vagus_controller_state": {"connected", *liveness._NO_CONTACT},
    "vagus_check_state": {"up", "down", "unseen"},
    "vagus_pairs": {"settled", "moving", "waiting", "recommended", "held"},
}
_SCRAPED = {"up": ("job", "instance")}
_PROMQL_KEYWORDS = {"sum", "max", "by", "on", "and", "or", "vector", "label_values", "node", "pair", "check"}


def promql_errors(expression: str) -> list[str]:
    """Return the errors in a PromQL expression, such as metrics, labels or states that are not exported."""
    labels_by_metric = {name: labels for name, (labels, _) in exported_metrics().items()} | _SCRAPED
    errors: list[str] = []
    metrics = re.findall(r"\b(vagus_\w+|up\b)(?:\{(.*?)\})?", expression)
    assert metrics, expression
    for name, matchers in metrics:
        if name not in labels_by_metric:
            errors.append(f"{name} is no metric")
            continue
        for label, value in re.findall(r"(\w+)\s*=~?\s*\"(.*?)\"", matchers):
            if label not in labels_by_metric[name]:
                errors.append(f"{name} has no label {label}")
            if label in ("state", "status") and not set(value.split("|")) <= _STATES[name]:
                errors.append(f"{name} has no state {value}")
    for grouped in re.findall(r"\b(?:by|on) \((.*?)\)", expression):
        for label in grouped.split(", "):
            errors += [
                f"{name} has no label {label}"
                for name, _ in metrics
                if label not in (*labels_by_metric[name], "instance")
            ]
    remainder = re.sub(r"\{.*?\}|vagus_\w+|\bup\b|\b(?:by|on) \(.*?\)", "", expression)
    errors += [
        f"{keyword} is no word of ours"
        for keyword in re.findall(r"[a-z_]+", remainder)
        if keyword not in _PROMQL_KEYWORDS
    ]
    if expression.count("(") != expression.count(")") or expression.count("{") != expression.count("}"):
        errors.append("brackets")
    return errors


def panels() -> list[dict[str, Any]]:
    return [panel for panel in json.loads(DASHBOARD.read_text())["panels"] if panel["type"] != "row"]


def rules() -> Iterator[dict[str, Any]]:
    for group in yaml.safe_load(RULES.read_text())["groups"]:
        yield from group["rules"]


@pytest.mark.parametrize("panel", panels(), ids=lambda panel: panel["title"])
def test_dashboard_panel_uses_only_exported_metrics_and_labels(panel: dict[str, Any]) -> None:
    assert panel["targets"]
    names = {name for target in panel["targets"] for name in re.findall(r"vagus_\w+", target["expr"])}
    labels = {label for name in names for label in exported_metrics()[name][0]}
    for target in panel["targets"]:
        assert promql_errors(target["expr"]) == []
        assert set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"])) <= labels
        assert target["datasource"]["uid"] == "${datasource}", "whoever imports it chooses"


def test_dashboard_has_valid_ids_layout_and_variables() -> None:
    dashboard = json.loads(DASHBOARD.read_text())
    all_panels = dashboard["panels"]
    assert len({panel["id"] for panel in all_panels}) == len(all_panels)
    occupied: set[tuple[int, int]] = set()
    for panel in all_panels:
        position = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(position["x"], position["x"] + position["w"])
            for y in range(position["y"], position["y"] + position["h"])
        }
        assert not cells & occupied, f"{panel['title']} lies over another panel"
        assert position["x"] + position["w"] <= 24
        occupied |= cells
    variables = {variable["name"]: variable for variable in dashboard["templating"]["list"]}
    for name, variable in variables.items():
        if name != "datasource":
            assert promql_errors(variable["definition"]) == []
    used = set(re.findall(r"\$(?:\{)?(\w+)", " ".join(t["expr"] for p in panels() for t in p["targets"])))
    assert used <= set(variables)


@pytest.mark.parametrize("rule", list(rules()), ids=lambda rule: rule["alert"])
def test_alert_rule_uses_only_exported_metrics_and_labels(rule: dict[str, Any]) -> None:
    assert set(rule) <= {"alert", "expr", "for", "labels", "annotations"}
    assert re.fullmatch(r"Vagus[A-Za-z]+", rule["alert"])
    assert re.fullmatch(r"\d+[smh]", rule.get("for", "0s"))
    assert promql_errors(rule["expr"]) == []
    assert rule["labels"]["severity"] in ("warning", "critical")
    assert set(rule["annotations"]) == {"summary", "description"}
    names = re.findall(r"(?:vagus_\w+|\bup\b)", rule["expr"])
    grouped_by = re.findall(r"by \((.*?)\)", rule["expr"])
    labels = (
        set(grouped_by[0].split(", "))
        if grouped_by
        else {*(exported_metrics() | {"up": (("job",), "")})[names[0]][0], "instance"}
    )
    text = " ".join(rule["annotations"].values())
    assert set(re.findall(r"\$labels\.(\w+)", text)) <= labels, "what the alert says, it has"


def test_alert_rule_names_are_unique() -> None:
    names = [rule["alert"] for rule in rules()]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize(
    "expression",
    [
        "vagus_node_lode1 > 1",
        'vagus_node_load1{path="overlay"} > 1',
        'vagus_quorum_state{state="gone"} == 1',
        "sum by (site) (vagus_pairs) > 0",
        "summ(vagus_pairs) > 0",
        "sum(vagus_pairs > 0",
    ],
)
def test_promql_checker_rejects_invalid_expressions(expression: str) -> None:
    assert promql_errors(expression)
