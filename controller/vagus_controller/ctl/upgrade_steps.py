"""Prints the steps that an upgrade has left for the owner."""

from __future__ import annotations

import time
from typing import Final

from rich.console import Console

from vagus_controller.ctl.client import ApiClient, decode
from vagus_controller.ctl.prose import heading, hint, print_wrapped
from vagus_controller.models.phrases import join_limited
from vagus_controller.models.upgrades import UpgradeStepsView

# Seconds to wait for the nodes' first reports after a restart. A calm node reports every 10 s.
_WAIT_S: Final = 20


def fetch_steps(client: ApiClient, *, wait: bool = False) -> UpgradeStepsView:
    """Return the steps. With `wait`, let starting nodes report first."""
    for remaining_s in range(_WAIT_S if wait else 0, -1, -1):
        view = decode(client.request("GET", "/upgrades/steps"), UpgradeStepsView)
        if view.is_complete or not remaining_s:
            break
        time.sleep(1)
    return view


def print_steps(console: Console, view: UpgradeStepsView | None) -> None:
    """Print the steps, or nothing if there are none."""
    if view is None or not view.steps:
        return
    heading(console, "Left to do after the upgrade")
    for step in view.steps:
        print_wrapped(console, step.text, first="- ", rest="  ")
        # A command stays on one line, so that it can be copied.
        console.print(f"    {step.command}", markup=False, highlight=False, soft_wrap=True)
        if step.alternative:
            print_wrapped(console, step.alternative, first="  ", rest="  ")
    codes = ", ".join(step.code for step in view.steps)
    hint(console, f"To hide a step, run `sudo vagusctl upgrade --dismiss STEP`. STEP is {codes} or all.")


def print_outcome(console: Console, view: UpgradeStepsView) -> None:
    """Print the steps, and say whether the list can be trusted to be complete."""
    print_steps(console, view)
    if view.unchecked:
        print_wrapped(console, f"vagus cannot check {join_limited(view.unchecked)} for steps without a report.")
    elif not view.is_complete:
        print_wrapped(console, "vagus cannot check the nodes for steps, because the controller has no broker.")
    elif not view.steps:
        print_wrapped(console, "No steps are left from an upgrade.")
