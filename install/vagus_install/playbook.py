"""The entry point that Ansible tasks run on a host. It installs or removes one role and prints the changes as JSON."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

from vagus_install import apparmor, leftovers, node, plans, remove, repair, survey
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    CONTROLLER,
    CONTROLLER_TOML,
    BrokerSpec,
    ControllerSpec,
    HostFacts,
    InstallError,
    NodeSpec,
)
from vagus_install.system import LocalSystem


def main(task: Mapping[str, Any]) -> int:
    run = InstallRun(LocalSystem(), check=task["check"], force=True)
    result: dict[str, object]
    try:
        result = {"notes": run_task(run, task)}
    except (InstallError, OSError) as error:
        result = {"failed": True, "msg": str(error)}
    json.dump({**result, "changes": run.changes}, sys.stdout)
    return 0


def run_task(run: InstallRun, task: Mapping[str, Any]) -> list[str]:
    """Install or remove the task's role, and return any manual steps for the user."""
    role = task["role"]
    if task["state"] == "absent":
        # Leave Tailscale's routes alone here. The Ansible roles change them, with the user's consent.
        notes = remove.remove(
            run, remove.ROLES if role == "all" else [role], remove_shared=role == "all", withdraw=False
        )
        return notes + [f"left on this machine: {item}" for item in leftovers.backups(run.system) if role == "all"]
    description, shipped = task["description"], task["shipped"]
    if role == "node":
        spec = NodeSpec(**description)
        node.apply(run, spec, shipped, restart=task["restart"])
        if task["has_repair_choice"] and not spec.repairs_tailscale:
            repair.record_answer(run)
        return node.discovery_notes(run.system, spec)
    if role == "controller":
        run.validate(CONTROLLER, CONTROLLER_TOML, description["settings"])
        plan = plans.controller_plan(
            ControllerSpec(**description), shipped, HostFacts(survey.supports_backoff(run.system))
        )
        run.apply(plan, restart=[CONTROLLER] * task["restart"])
        return []
    notes = apparmor.allow_broker(run)
    run.apply(plans.broker_plan(BrokerSpec(**description)))
    return notes
