"""Stores whether vagus may restart a stuck tailscaled on this node, and installs the root units that do so.

The choice is the existence of `REPAIR_FILE`. A node that does not allow restarts has no root units for them.
"""

from __future__ import annotations

import tomllib
from typing import Final

from vagus_install import consent, monitoring, record, settings, toml_text
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    AGENT,
    AGENT_TOML,
    ETC,
    UNITS,
    InstallError,
    InstallPlan,
    PlannedFile,
    ShippedFiles,
)
from vagus_install.system import LocalSystem

REPAIR_FILE: Final = f"{ETC}/repair-tailscale"
# While neither file exists, an upgraded node reminds its owner of the choice.
ANSWER_FILE: Final = f"{ETC}/repair-answered"
SOCKET: Final = "vagus-repair.socket"
SERVICE: Final = "vagus-repair@.service"
STATE_DIR: Final = "/var/lib/vagus-repair"

_KEY: Final = "repair"
_ON_COMMAND: Final = "sudo vagus-agent setup --repair-tailscale"
_OFF_COMMAND: Final = "sudo vagus-agent setup --no-repair-tailscale"
_FILE_TEXT: Final = f"""\
While this file exists, vagus may restart a stuck tailscaled, unless agent.toml sets tailscale.repair to false.
To turn that off: {_OFF_COMMAND}
"""
_ANSWER_TEXT: Final = "While this file exists, vagus does not suggest restarts of a stuck tailscaled.\n"
_QUESTION: Final = """\
vagus can restart tailscaled when it hangs, crashes or is stuck, at most twice
in six hours, and never after `tailscale down` or a logout.
Let vagus restart a stuck tailscaled on this machine?"""


def is_allowed(system: LocalSystem, config: settings.Table) -> bool:
    """Return whether the node allows restarts. As in the agent's loader, a key in agent.toml overrides the file."""
    return "tailscale" in config and config["tailscale"].get(_KEY, system.path(REPAIR_FILE).exists()) is True


def apply(run: InstallRun, config: settings.Table, shipped: ShippedFiles, choice: bool | None) -> None:
    """Store `choice`, and add or remove the units to match. None keeps the stored choice.

    The agent's reload is left pending, for the caller's next `InstallRun.apply`.
    """
    if choice is None:
        choice = run.system.path(REPAIR_FILE).exists()
    choice = choice and "tailscale" in config
    file = PlannedFile(REPAIR_FILE, _FILE_TEXT, existing="keep", reload=AGENT)
    units = [PlannedFile(f"{UNITS}/{name}", shipped[name], existing="edits") for name in (SOCKET, SERVICE)]
    needs_units = config.get("tailscale", {}).get(_KEY, choice) is True
    if not needs_units and run.system.path(f"{UNITS}/{SOCKET}").exists():
        run.stop(SOCKET)
    wanted = ([file] if choice else []) + (units if needs_units else [])
    obsolete = [item for item in (file, *units) if item not in wanted]
    run.apply(InstallPlan(wanted, units=[SOCKET] if needs_units else [], obsolete=obsolete), wait=AGENT)


def record_answer(run: InstallRun) -> None:
    run.apply(InstallPlan([PlannedFile(ANSWER_FILE, _ANSWER_TEXT, existing="keep")]), wait=AGENT)


def require_tailscale(system: LocalSystem) -> None:
    if "tailscale" not in tomllib.loads(system.read(AGENT_TOML) or ""):
        raise InstallError(
            f"nothing was changed: {AGENT_TOML} has no [tailscale] table, so vagus does not watch tailscaled"
        )


def choose(run: InstallRun, *, allowed: bool) -> None:
    """Turn restarts on or off on an installed node, and reload a running agent. Raises InstallError.

    This function never calls Tailscale, so it also works while tailscaled hangs.
    """
    system, old = run.system, run.system.read(AGENT_TOML) or ""
    # Remove a key that the user has written, because the key would override the choice.
    new = toml_text.set_values(old, "tailscale", {_KEY: None})
    if not allowed:
        record_answer(run)
    apply(run, tomllib.loads(new), system.shipped(), allowed)
    # As in `plans.node_plan`, the mode "replace" keeps an edited file marked as edited.
    existing: Final = "replace" if run.is_edited(AGENT_TOML, record.read(system.path(ETC))) else "edits"
    file = PlannedFile(AGENT_TOML, new, 0o640, AGENT, existing=existing, reload=AGENT)
    run.apply(InstallPlan([file] if new != old else []))


def is_new_node(system: LocalSystem) -> bool:
    return not system.path(f"{UNITS}/{AGENT}.service").exists()


def offer(run: InstallRun, ask: consent.Confirm) -> None:
    """Ask the owner of a newly installed node whether to allow restarts, unless the node only monitors."""
    system = run.system
    config = tomllib.loads(system.read(AGENT_TOML) or "")
    if "tailscale" not in config or monitoring.is_monitor_only(config):
        return
    is_decided = _KEY in config["tailscale"] or is_allowed(system, config)
    if not is_decided and ask(_QUESTION):
        choose(run, allowed=True)
    elif not is_decided:
        record_answer(run)
    run.echo(describe(allowed=is_allowed(system, config)))


def describe(*, allowed: bool) -> str:
    if allowed:
        return f"vagus may restart a stuck tailscaled here. To turn that off:\n  {_OFF_COMMAND}"
    return f"vagus does not restart a stuck tailscaled here. To turn that on:\n  {_ON_COMMAND}"
