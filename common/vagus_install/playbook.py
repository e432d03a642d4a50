"""The entry point that Ansible tasks run on a host. It installs or removes one role and prints the changes as JSON."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

from vagus_install import apparmor, consent, helpers, leftovers, node, plans, private_pages, remove, repair, survey
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    CONTROLLER,
    CONTROLLER_TOML,
    BrokerSpec,
    ControllerSpec,
    HostFacts,
    InstallError,
    NodeSpec,
    ShippedFiles,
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
        return _install_node(run, NodeSpec(**description), shipped, restart=task["restart"])
    if role == "controller":
        run.validate(CONTROLLER, CONTROLLER_TOML, description["settings"])
        plan = plans.controller_plan(
            ControllerSpec(**description), shipped, HostFacts(survey.supports_backoff(run.system))
        )
        run.apply(plan, restart=[CONTROLLER] if task["restart"] else [])
        return []
    notes = apparmor.allow_broker(run)
    run.apply(plans.broker_plan(BrokerSpec(**description)))
    return notes


def _install_node(run: InstallRun, spec: NodeSpec, shipped: ShippedFiles, *, restart: bool) -> list[str]:
    """Install a node. Where the inventory makes no choice, a new node gets what `setup --yes` would give it."""
    is_offered, agree = repair.is_new_node(run.system) and not run.check, consent.make_offer(yes=True)
    node.apply(run, spec, shipped, restart=restart)
    if spec.repairs_tailscale is False:
        repair.record_answer(run)
    if is_offered and spec.repairs_tailscale is None:
        repair.offer(run, agree)
    if is_offered and spec.watches_containers is None:
        helpers.CONTAINERS.offer(run, agree)
    if is_offered and spec.watches_disks is None:
        helpers.DISKS.offer(run, agree)
    if is_offered and spec.reads_private_pages is None:
        private_pages.offer(run, agree)
    return node.discovery_notes(run.system, spec)
