"""Defines what `vagus-agent bug-report` collects on a node."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

from vagus_agent.config import Config
from vagus_runtime import bug_report

_NETWORK_COMMANDS = (
    "ip -brief address",
    "ip rule",
    "ip -6 rule",
    "ip route show table all",
    "wg show",
    # Leave out the elements of sets. The sets of the table vagus-copies list every recent connection of this node.
    "nft --terse list ruleset",
    "tailscale version",
)


def collect(settings: Path, target: Path, echo: Callable[[str], None]) -> None:
    """Write the bug report to `target`. This works even if the settings are invalid or the agent is down."""
    agent = str(Path(sys.executable).with_name("vagus-agent"))
    agent_commands = (
        [agent, *subcommand.split(), "--config", str(settings)]
        for subcommand in ("check-config", "doctor --verbose", "routes show")
    )
    commands = [[agent, "--version"], *agent_commands, *(command.split() for command in _NETWORK_COMMANDS)]
    secrets = (settings.parent / "agent").glob("*")
    bug_report.write(target, settings, Config, commands, ("vagus-agent", "vagus-tunnel"), secrets, echo)
