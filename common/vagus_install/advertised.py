"""Restores the Tailscale routes that vagus advertised.

k3s-killall.sh and k3s-uninstall.sh withdraw every advertised route. When k3s runs with --vpn-auth, it also replaces the
advertised routes with its pod subnet at each start. In both cases, other nodes can no longer reach this node's service
addresses over Tailscale.
"""

from __future__ import annotations

import shlex
from contextlib import suppress

from vagus_install import outside, record, settings, survey
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import AGENT, ETC
from vagus_install.record import InstallRecord


def restore(run: InstallRun, agent_settings: settings.Table) -> list[str]:
    """Advertise vagus's missing routes again, and keep all other routes. Return any manual steps for the user."""
    system = run.system
    routes = _managed_routes(record.read(system.path(ETC)), agent_settings)
    state = survey.tailscale(system) if routes else None
    # Change nothing after `tailscale down` or a logout, because the user's next `tailscale up` would then fail.
    if state is None or not state.up:
        return []
    command = outside.restore_command(state, routes)
    if (
        command
        and run.record_change(InstallChange("run", shlex.join(command)))
        and (result := system.call(*command)).returncode != 0
    ):
        error = (result.stderr or result.stdout).strip()
        remedy = f"`sudo {shlex.join(command)}`"
        return [f"Tailscale has lost this node's routes, and restoring them failed ({error}): {remedy}"]
    return []


def _managed_routes(installed: InstallRecord, agent_settings: settings.Table) -> list[str]:
    # Leave Tailscale alone if the install record is damaged or agent.toml is invalid.
    with suppress(KeyError, TypeError, ValueError):
        if AGENT in installed.ansible:
            return outside.routes(installed.advertised)
        interfaces = [path["interface"] for path in agent_settings["paths"]]
        if survey.TAILSCALE_INTERFACE in interfaces and len(interfaces) > 1:
            current = outside.routes(agent_settings["addresses"])
            # Release 0.3 advertised all of a node's addresses, but did not list them in `installed.advertised`. If that
            # list is empty, use `installed.addresses`.
            return [route for route in outside.routes(installed.advertised or installed.addresses) if route in current]
    return []
