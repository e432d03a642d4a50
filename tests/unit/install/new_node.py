"""A machine on which to run `vagus-agent setup`."""

from __future__ import annotations

import os
from functools import cache

from unit.ansible.inventory_samples import valid_fleet
from unit.install.system_harness import FakeSystem
from vagus_install import cluster, commands
from vagus_install.machine import AGENT_TOML
from vagus_inventory import plan, secrets


@cache
def host_plan(**variables):
    fleet = valid_fleet({"tokyo": {"vagus_tailscale": True, **variables}})
    names = [item.name for item in fleet.nodes]
    stored, _ = secrets.generate_missing(
        {}, users=["controller", *names], tunnels=names, hosts=["a"], random=os.urandom
    )
    return plan.host_plan(fleet, fleet.hosts["tokyo"], stored, "")


def new_node(tmp_path, monkeypatch):
    """Return a machine that has a node's settings and keys, and on which setup has not run yet."""
    system, planned = FakeSystem(tmp_path / "machine"), host_plan()["node"]
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    monkeypatch.setattr(commands, "LocalSystem", lambda: system)
    system.put(AGENT_TOML, planned["toml"])
    system.put("/etc/vagus/agent/keys.toml", planned["keys"])
    return system


def set_up(*, yes=False, check=False, **options):
    commands.set_up_node(lambda _: None, check=check, yes=yes, **options)
