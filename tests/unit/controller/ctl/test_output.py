"""Tests that vagusctl begins with what is happening and what to do, and keeps the evidence for --verbose."""

from __future__ import annotations

import io
import shlex
import subprocess
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace
from rich.console import Console

from browser import samples
from browser.reference_fleet import THREE
from browser.scenes import node_cut, run_scene
from vagus_controller.ctl.moves import print_drills
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.ctl.pairs import print_pairs
from vagus_controller.ctl.prose import NO_ACTION, print_wrapped
from vagus_controller.ctl.quorum import print_quorum
from vagus_controller.ctl.status import print_guide, print_status
from vagus_controller.ctl.timeline import print_timeline
from vagus_controller.ctl.why import print_why
from vagus_controller.models.guide import GuideStep, GuideView
from vagus_controller.models.records import DrillPairView, DrillView, Severity
from vagus_controller.models.views import FleetView, TimelineEntry, WhyView

_CUT_SCENE = partial(node_cut, sites=THREE)


def shown(render: Callable[..., None], *views: Any, width: int = 1000, **options: Any) -> list[str]:
    output = io.StringIO()
    render(Console(file=output, width=width), *views, **options)
    return output.getvalue().splitlines()


def why(fleet: FleetView, subject: str) -> WhyView:
    pairs = tuple(pair for pair in fleet.pairs if subject in (pair.name, *pair.nodes))
    verdicts = tuple(path.verdict for pair in pairs for path in pair.paths)
    return WhyView(subject=subject, verdicts=verdicts, pairs=pairs, ledger=samples.ledger(), events=samples.events())


@pytest.fixture
def cut() -> FleetView:
    """A fleet of three nodes, in which the overlay of tokyo-1 is down."""
    return run_scene(_CUT_SCENE).view()


def test_status_and_why_begin_with_the_fault_and_its_advice(cut: FleetView) -> None:
    fault = cut.faults[0]
    for lines in (shown(print_status, cut), shown(print_why, why(cut, "tokyo-1"), cut)):
        assert lines[0].rstrip(".") == fault.text.rstrip(".")
        assert lines[1] == f"  {fault.advice}"
        assert "Findings" not in lines
    assert "Findings" in shown(print_status, cut, verbose=True)


def test_links_describes_a_problem_once_and_lists_its_pairs_first(cut: FleetView) -> None:
    lines = shown(print_pairs, cut.pairs)
    assert lines[0] == (
        "Of 3 pairs, 2 are on the backup and 1 is on Tailscale. Only austin-1--berlin-1 has more than one working path."
    )
    assert lines[2] == cut.pairs[1].summary.text
    assert "  The same applies to berlin-1--tokyo-1." in lines
    rows = [line.split()[0] for line in lines if " Tailscale  " in line]
    assert rows == ["austin-1--tokyo-1", "berlin-1--tokyo-1", "austin-1--berlin-1"]


@pytest.mark.parametrize("length", [8, 20, 60])
def test_links_shows_whether_the_standby_is_proven_in_80_columns(length: int) -> None:
    pair = replace(samples.healthy().pairs[0], name=f"{'a' * length}--{'b' * length}")
    overlay, backup = pair.paths
    for proven, role in ((True, "ready"), (False, "not proven")):
        lines = shown(print_pairs, [replace(pair, paths=(overlay, replace(backup, proven=proven)))], width=80)
        assert any(line.split()[:1] == ["backup"] and role in line for line in lines)
        assert max(map(len, lines)) <= 80


def test_links_does_not_present_the_reason_for_a_past_move_as_the_current_state() -> None:
    pair = replace(samples.healthy().pairs[0], origin="auto", assigned="backup", reason="overlay is down at both ends")
    assert not any("is down" in line for line in shown(print_pairs, [pair]))
    assert f"Reason for the last move of {pair.name}: {pair.reason}" in shown(print_pairs, [pair], verbose=True)


def test_links_hides_the_last_figures_of_a_link_that_is_down(cut: FleetView) -> None:
    rows = [line.split() for line in shown(print_pairs, cut.pairs) if " Tailscale  down " in line]
    assert [row[-2:] for row in rows] == [["-", "-"]] * 2


def test_quorum_does_not_show_the_last_report_of_a_silent_member() -> None:
    fleet = samples.healthy()
    fleet = replace(fleet, nodes=(replace(fleet.nodes[0], severity=Severity.CRITICAL, stale=True), *fleet.nodes[1:]))
    [row] = [line for line in shown(print_quorum, fleet) if line.startswith(samples.BERLIN)]
    assert row.split()[1] == "unknown"


def test_timeline_entry_is_one_row_that_verbose_expands() -> None:
    rows = {"events": tuple(samples.events()), "ledger": tuple(samples.ledger())}
    entry = TimelineEntry(
        key="1", at=0.0, kind="failover", subject="a", title="2 pairs", text="They moved.", severity=Severity.OK, **rows
    )
    assert shown(print_timeline, [entry])[1:] == ["01-01 00:00:00  2 pairs: They moved."]
    assert len(shown(print_timeline, [entry], verbose=True)) == 2 + len(entry.events) + len(entry.ledger)


def test_drill_passes_only_if_every_pair_passed() -> None:
    passed = DrillPairView(pair="a--b", path="backup", state="ok", reason="", gap_s=0.04, gap_back_s=0.0)
    drill = DrillView(id=1, who="ines", what="", reason="", state="done", outcome="", at=0, age_s=9, pairs=(passed,))
    assert shown(print_drills, [drill])[:2] == [
        "Drill 1 passed for 1 pair.",
        f"  Traffic was interrupted for at most 40 ms. {NO_ACTION}",
    ]
    skipped = replace(passed, pair="a--c", state="skipped")
    lines = shown(print_drills, [replace(drill, pairs=(passed, skipped))])
    assert lines[0] == "Drill 1 passed for only 1 of 2 pairs."
    assert "`sudo vagusctl why a--c`" in lines[1]


def test_guide_shows_the_next_step_until_there_is_none() -> None:
    step = GuideStep(code="drill", title="Drill", text="Run a drill.", command="vagusctl drill --fleet", page="/")
    guide = GuideView(active=True, steps=(replace(step, done=True), step), next=step)
    assert shown(print_guide, guide)[1:4] == ["Next step (1 of 2 steps done)", step.text, f"  {step.command}"]
    assert "once this is fixed" in shown(partial(print_guide, has_fault=True), guide)[1]
    assert shown(print_guide, replace(guide, next=None)) == []


@pytest.mark.slow
@pytest.mark.parametrize("verbose", [False, True])
@pytest.mark.parametrize("width", [40, 80])
def test_output_fits_the_terminal(cut: FleetView, width: int, verbose: bool) -> None:
    for fleet in (cut, samples.rated(samples.hostile()), samples.rated(samples.quorum_at_risk())):
        show = partial(shown, width=width, verbose=verbose)
        lines = [
            *show(print_status, fleet),
            *show(print_pairs, fleet.pairs),
            *show(print_quorum, fleet),
            *show(print_why, why(fleet, fleet.nodes[-1].name), fleet),
            *show(print_why, why(fleet, fleet.pairs[-1].name), fleet),
            *shown(print_nodes, fleet.nodes, width=width),
        ]
        assert [line for line in lines if line != line.rstrip()] == []
        for before, line in pairwise(["", *lines]):
            # An argument of a command stays whole, so that it can be pasted.
            is_one_argument = before.endswith(" \\") and len(line.split()) == 1
            assert len(line) <= width or is_one_argument, line


def test_wrapping_keeps_commands_and_units_on_one_line() -> None:
    assert shown(print_wrapped, "To end it, run `vagusctl resume 4` within the next 42 min.", width=20) == [
        "To end it, run",
        "`vagusctl resume 4`",
        "within the next",
        "42 min.",
    ]


@pytest.mark.parametrize("width", [20, 40, 80])
def test_command_that_is_wider_than_the_terminal_can_be_pasted(width: int) -> None:
    arguments = ["--node", "tokyo-1", "/mnt/Ann's old  photos and videos", "x" * 90, "--reason", "a new disk"]
    message = f"Run `printf %s, {shlex.join(arguments)}`, and wait."
    before, command, after = "\n".join(shown(print_wrapped, message, width=width, first="- ", rest="  ")).split("`")
    assert subprocess.check_output(["sh", "-c", command], text=True).split(",")[:-1] == arguments
    assert (before + after).split() == ["-", "Run", ",", "and", "wait."]
