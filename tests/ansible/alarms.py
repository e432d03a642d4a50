"""Finds the warnings and incidents that vagus has raised on booted hosts.

All hosts share one kernel and its CPUs with the other tests. Whatever only reflects that machine's load is ignored.
"""

from __future__ import annotations

import json
import re

from hosts import BootedHost, Hosts

_BUSY_STATES = ("overloaded", "slow", "reordering", "degraded", "one-way-loss")
_BUSY_MACHINE = re.compile(rf"^vagus: \S+ (load:|machine:|link: ({'|'.join(_BUSY_STATES)}):|session: .*stalled)")
# The hint about the first password is logged as a warning, so that it appears at every log level.
_FIRST_PASSWORD = "vagus.accounts: first start:"


def warnings_in_logs(hosts: Hosts) -> list[str]:
    """Return the warnings and errors that the agents and controllers of all `hosts` have logged since they booted."""
    command = (
        "journalctl -b -q -o cat -p warning _SYSTEMD_UNIT=vagus-agent.service _SYSTEMD_UNIT=vagus-controller.service"
    )
    return [
        f"{name}: {line}"
        for name, host in hosts.items()
        for line in host.ssh(command).stdout.splitlines()
        if not (_BUSY_MACHINE.match(line) or line.startswith(_FIRST_PASSWORD))
    ]


def past_incidents(controller: BootedHost) -> list[str]:
    """Return the titles of all incidents, open or closed. Every notification except a summary is about one of them."""
    return [incident["title"] for incident in incident_records(controller)]


def incident_records(controller: BootedHost) -> list[dict]:
    """Return the open and closed incidents as parsed JSON, except those that a busy test machine can cause."""
    incidents = json.loads(controller.ssh("/opt/vagus/current/bin/vagusctl incidents --all --json").stdout)
    return [
        incident
        for incident in incidents
        if incident["cause"]["kind"] not in ("load", "machine") and incident["cause"]["state"] not in _BUSY_STATES
    ]
