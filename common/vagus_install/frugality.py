"""Stores the choice that a node is frugal."""

from __future__ import annotations

from typing import Final

from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT, ETC, InstallPlan, PlannedFile

FRUGAL_FILE: Final = f"{ETC}/frugal"
_TEXT: Final = "While this file exists, this node asks its controller to make it frugal, which saves data.\n"


def apply(run: InstallRun, choice: bool | None) -> None:
    """None keeps the stored choice. A running agent notices a change by itself."""
    if choice not in (None, run.system.path(FRUGAL_FILE).exists()):
        file = PlannedFile(FRUGAL_FILE, _TEXT, existing="keep")
        run.apply(InstallPlan([file]) if choice else InstallPlan([], obsolete=[file]), wait=AGENT)
