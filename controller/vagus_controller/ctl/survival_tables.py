"""Renders the output of `vagusctl survival` and `vagusctl kubernetes`."""

from __future__ import annotations

from collections.abc import Iterable

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import Column
from vagus_controller.ctl.tables import ABSENT, table, text
from vagus_controller.models.survival import KubernetesView, RemainingView, RiskView, SurvivalView


def survival(console: Console, view: SurvivalView) -> None:
    console.print(text(view.summary, view.severity))
    if not view.scenarios:
        return
    console.print()
    columns = [Column("if"), Column("result"), Column("pairs left"), Column("pod pairs", 1), Column("quorum")]
    rows = [
        [text(each.title), text(each.verdict, each.severity), *map(_left, (each.pairs, each.pods, each.quorum))]
        for each in view.scenarios
    ]
    table(console, columns, rows, "")
    for each in view.scenarios:
        if each.risks:
            console.print()
            console.print(text(f"{each.title}:"), style="bold")
            _risks(console, each.risks)
    if view.notes:
        console.print()
    for note in view.notes:
        console.print(text(note))


def kubernetes(console: Console, view: KubernetesView) -> None:
    console.print(text(view.summary, view.severity))
    for error in view.errors:
        _indented(console, text(error), "  ")
    if not view.nodes:
        return
    console.print()
    columns = [Column("node"), Column("kubernetes"), Column("vagus"), Column("address", 2), Column("pod network", 1)]
    rows = [
        [
            text(each.name, each.severity),
            each.status,
            each.seen,
            " ".join(each.addresses) or ABSENT,
            " ".join(each.pod_networks) or ABSENT,
        ]
        for each in view.nodes
    ]
    table(console, columns, rows, "")
    if differences := [difference for each in view.nodes for difference in each.differences]:
        console.print()
        _risks(console, differences)


def _left(remaining: RemainingView | None) -> Text:
    return text(ABSENT) if remaining is None else text(remaining.text, remaining.severity)


def _risks(console: Console, risks: Iterable[RiskView]) -> None:
    for risk in risks:
        _indented(console, text(risk.text, risk.severity), "- ")
        _indented(console, text(risk.remedy), "  ")


def _indented(console: Console, words: Text, first: str) -> None:
    for number, line in enumerate(words.wrap(console, max(console.width - len(first), 8), overflow="fold")):
        line.rstrip()
        console.print(Text(" " * len(first) if number else first).append_text(line))
