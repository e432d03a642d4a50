"""Explains why a node cannot be frugal."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.fleet.frugality import FrugalObstacle

_REASONS: Final = {
    FrugalObstacle.NO_ROSTER: (
        "it does not get its peers from the controller. If it is still joining, wait until it reports. With Ansible, "
        "set `vagus_frugal: true`"
    ),
    FrugalObstacle.FAILS_OVER: (
        "it fails over, and so must probe its peers. First run `sudo vagusctl nodes failover off {node}`, or set "
        "`vagus_frugal: true` with Ansible"
    ),
    FrugalObstacle.RUNS_ETCD: "it runs etcd, and vagus must probe the links between etcd's members",
}


def refusal(node: str, obstacle: FrugalObstacle) -> str:
    return f"{node} cannot be frugal, because {_REASONS[obstacle].format(node=node)}"
