"""The entry point that Ansible tasks run on a host. It applies one role's description and prints changes as JSON."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

from vagus_install import node, plans, remove, survey
from vagus_install.apply import Run
from vagus_install.machine import CONTROLLER, CONTROLLER_TOML, Broker, Controller, Failed, Found, Node
from vagus_install.system import System


def main(task: Mapping[str, Any]) -> int:
    run = Run(System(), check=task["check"], force=True)
    result: dict[str, object]
    try:
        result = {"notes": carry_out(run, task)}
    except (Failed, OSError) as error:
        result = {"failed": True, "msg": str(error)}
    json.dump({**result, "changes": run.changes}, sys.stdout)
    return 0


def carry_out(run: Run, task: Mapping[str, Any]) -> list[str]:
    """Install or remove the task's role, and return any manual steps for the user."""
    role = task["role"]
    if task["state"] == "absent":
        # Leave Tailscale's routes alone here. The Ansible roles change them, with the user's consent.
        return remove.remove(run, remove.ROLES if role == "all" else [role], rest=role == "all", withdraw=False)
    description, shipped = task["description"], task["shipped"]
    if role == "node":
        described = Node(**description)
        node.apply(run, described, shipped, restart=task["restart"])
        return node.discovery_notes(run.system, described)
    if role == "controller":
        run.validate(CONTROLLER, CONTROLLER_TOML, description["settings"])
        plan = plans.controller(Controller(**description), shipped, Found(survey.backs_off(run.system)))
        run.apply(plan, restart=[CONTROLLER] * task["restart"])
    else:
        run.apply(plans.broker(Broker(**description)))
    return []
