"""Renders the output of `vagusctl survival` and `vagusctl kubernetes`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import hint, print_wrapped
from vagus_controller.ctl.site_summary import should_shorten
from vagus_controller.ctl.styles import text
from vagus_controller.ctl.tables import ABSENT, table
from vagus_controller.models.records import rank
from vagus_controller.models.survival import CLUSTER_NOTES, KubernetesView, RemainingView, RiskView, SurvivalView

_MAX_SCENARIOS: Final = 6


def print_survival(console: Console, view: SurvivalView, kubernetes: KubernetesView, *, every: bool = False) -> None:
    """Print the forecast. A fleet without etcd and Kubernetes gets no columns or notes about them.

    In a large fleet's many scenarios, only the worst are printed, unless `every` is set.
    """
    print_wrapped(console, view.summary, view.severity)
    if not view.scenarios:
        return
    scenarios = list(view.scenarios)
    if not every and should_shorten(console, len(scenarios)):
        scenarios = sorted(scenarios, key=lambda each: (-rank(each.severity), -len(each.risks)))[:_MAX_SCENARIOS]
    console.print()
    has_pods = any(scenario.pods is not None for scenario in view.scenarios)
    has_etcd = any(scenario.quorum is not None for scenario in view.scenarios)
    columns = [TableColumn("if"), TableColumn("result"), TableColumn("pairs left")]
    columns += ([TableColumn("pod pairs", 1)] if has_pods else []) + ([TableColumn("etcd quorum")] if has_etcd else [])
    rows = [
        [
            text(scenario.title),
            text(scenario.verdict, scenario.severity),
            *map(
                _remaining_cell,
                [scenario.pairs] + ([scenario.pods] if has_pods else []) + ([scenario.quorum] if has_etcd else []),
            ),
        ]
        for scenario in scenarios
    ]
    table(console, columns, rows, "")
    print_wrapped(
        console,
        "PAIRS LEFT counts the pairs of surviving nodes that would stay connected."
        + (" POD PAIRS counts the same for the pods on those nodes." if has_pods else "")
        + (" A loss of quorum is an outage even if every pair stays connected." if has_etcd else ""),
    )
    for scenario in scenarios:
        if scenario.risks:
            console.print()
            console.print(text(f"{scenario.title}:"), style="bold")
            _print_risks(console, scenario.risks)
    has_cluster = has_pods or has_etcd or bool(kubernetes.nodes or kubernetes.errors)
    notes = [note for note in view.notes if has_cluster or note not in CLUSTER_NOTES]
    if notes:
        console.print()
    for note in notes:
        print_wrapped(console, note)
    if hidden := len(view.scenarios) - len(scenarios):
        hint(console, f"To see {hidden} more scenarios, run `sudo vagusctl survival --all`.")


def print_kubernetes(console: Console, view: KubernetesView) -> None:
    print_wrapped(console, view.summary, view.severity)
    for error in view.errors:
        print_wrapped(console, error, first="  ", rest="  ")
    if not view.nodes:
        return
    console.print()
    columns = [
        TableColumn("node"),
        TableColumn("kubernetes"),
        TableColumn("vagus"),
        TableColumn("address", 2),
        TableColumn("pod network", 1),
    ]
    rows = [
        [
            text(node.name, node.severity),
            node.status,
            node.seen,
            " ".join(node.addresses) or ABSENT,
            " ".join(node.pod_networks) or ABSENT,
        ]
        for node in view.nodes
    ]
    table(console, columns, rows, "")
    if differences := [difference for node in view.nodes for difference in node.differences]:
        console.print()
        _print_risks(console, differences)


def _remaining_cell(remaining: RemainingView | None) -> Text:
    return text(ABSENT) if remaining is None else text(remaining.text, remaining.severity)


def _print_risks(console: Console, risks: Iterable[RiskView]) -> None:
    for risk in risks:
        print_wrapped(console, risk.text, risk.severity, first="- ", rest="  ")
        print_wrapped(console, risk.remedy, first="  ", rest="  ")
