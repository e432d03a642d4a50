"""Tests that vagusctl shows the severities that the controller sends."""

from __future__ import annotations

import io

from msgspec.structs import replace
from rich.console import Console

from browser import samples
from browser.terminal import watch_link_rows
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
