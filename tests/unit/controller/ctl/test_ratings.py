"""Tests that vagusctl shows the severities that the controller sends, and works with a controller that sends none."""

from __future__ import annotations

import io

from msgspec.structs import replace
from rich.console import Console

from browser import samples
from browser.samples import BERLIN, OSAKA, VPS
from browser.terminal import nodes_rows, watch_link_rows, watch_node_rows
from unit.controller.ctl.old_controller import from_release_0_3
from vagus_controller.ctl.ratings import member_severity, pair_severity, quorum_severity
from vagus_controller.ctl.tables import print_links
from vagus_controller.models.records import Severity


def test_watch_and_links_show_the_severity_that_the_controller_sent() -> None:
    fleet = samples.rated(samples.healthy())
    overlay, backup = fleet.pairs[-1].paths
    pair = replace(
        fleet.pairs[-1], severity=Severity.CRITICAL, paths=(replace(overlay, severity=Severity.INFO), backup)
    )
    _, (name, row), *_ = watch_link_rows(replace(fleet, pairs=(*fleet.pairs[:-1], pair))).items()
    assert name == pair.name
    assert "» direct" in row
    output = io.StringIO()
    print_links(Console(file=output, width=200, force_terminal=True, color_system="standard", _environ={}), [pair])
    assert "\x1b[34mup" in output.getvalue()


def test_pair_on_backup_is_not_critical_when_controller_sends_no_severity() -> None:
    fleet = from_release_0_3(samples.troubled())
    assert fleet.pairs[1].severity is None
    assert [pair_severity(pair) for pair in fleet.pairs[:2]] == [Severity.OK, Severity.WARNING]
    assert "! down" in watch_link_rows(fleet)[f"{BERLIN}--{OSAKA}"]
    assert "! spike" in watch_node_rows(fleet)[OSAKA]


def test_dead_node_is_shown_as_down_even_if_the_controller_sends_no_severity() -> None:
    fleet = from_release_0_3(samples.silent_node())
    assert "✗ unreachable" in watch_node_rows(fleet)[VPS]
    assert "✗ down" in watch_link_rows(fleet)[f"{BERLIN}--{VPS}"]
    for rows in (nodes_rows(fleet), watch_node_rows(fleet)):
        assert "%" in rows[BERLIN]
        assert "%" not in rows[VPS]


def test_failed_etcd_member_is_critical_even_if_the_controller_sends_no_severity() -> None:
    quorum = from_release_0_3(samples.quorum_at_risk()).quorum
    assert (quorum.severity, quorum.members[-1].severity) == (None, None)
    assert quorum_severity(quorum) is Severity.WARNING
    assert [member_severity(member) for member in quorum.members] == [Severity.OK, Severity.OK, Severity.CRITICAL]
