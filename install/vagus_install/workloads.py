"""Stores whether vagus may list this node's containers and user services, and installs the root helper that does so.

As in `repair.py`, the choice is a file and not a key in agent.toml, which earlier releases would reject.
"""

from __future__ import annotations

from typing import Final

from vagus_install import consent
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT, ETC, UNITS, InstallPlan, PlannedFile, ShippedFiles

WATCH_FILE: Final = f"{ETC}/watch-containers"
# While neither file exists, an upgraded node with Docker or Podman reminds its owner of the choice.
ANSWER_FILE: Final = f"{ETC}/containers-answered"
SOCKET: Final = "vagus-workloads.socket"
SERVICE: Final = "vagus-workloads@.service"
# This repeats the list in `vagus_protocol.workloads`, which the join line's script cannot import.
RUNTIME_PROGRAMS: Final = (
    *("/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd", "/snap/bin/docker"),
    *("/usr/bin/podman", "/usr/local/bin/podman"),
)

_ON_COMMAND: Final = "sudo vagus-agent setup --watch-containers"
_OFF_COMMAND: Final = "sudo vagus-agent setup --no-watch-containers"
_FILE_TEXT: Final = f"vagus may list containers and user services. To turn that off: {_OFF_COMMAND}\n"
_ANSWER_TEXT: Final = "While this file exists, no upgrade step suggests that vagus watches containers.\n"
_QUESTION: Final = """\
vagus can report containers and user services that crash. A read-only helper
runs as root for this, and gives the agent only their names and states.
Let vagus watch the containers on this machine?"""


def apply(run: InstallRun, shipped: ShippedFiles, choice: bool | None) -> None:
    """Store `choice`, and add or remove the units to match. None keeps the stored choice."""
    is_allowed = run.system.path(WATCH_FILE).exists() if choice is None else choice
    file = PlannedFile(WATCH_FILE, _FILE_TEXT, existing="keep")
    answer = PlannedFile(ANSWER_FILE, _ANSWER_TEXT, existing="keep")
    units = [PlannedFile(f"{UNITS}/{name}", shipped[name], existing="edits") for name in (SOCKET, SERVICE)]
    if not is_allowed and run.system.path(f"{UNITS}/{SOCKET}").exists():
        run.stop(SOCKET)
    wanted = [file] * is_allowed + units * is_allowed + [answer] * (choice is False)
    obsolete = [item for item in (file, *units) if item not in wanted and run.system.path(item.path).exists()]
    if wanted or obsolete:
        run.apply(InstallPlan(wanted, units=[SOCKET] * is_allowed, obsolete=obsolete), wait=AGENT)


def choose(run: InstallRun, *, allowed: bool) -> None:
    """Turn the helper on or off. A running agent notices that by itself."""
    apply(run, run.system.shipped(), allowed)
    if run.check:
        return
    if allowed:
        run.echo(f"vagus watches containers and user services here. To turn that off:\n  {_OFF_COMMAND}")
    else:
        run.echo(f"vagus does not watch containers here. To turn that on:\n  {_ON_COMMAND}")


def offer(run: InstallRun, ask: consent.Confirm) -> None:
    """Ask the owner of a newly installed node, but only if it has Docker or Podman."""
    system = run.system
    has_runtime = any(system.path(file).exists() for file in RUNTIME_PROGRAMS)
    is_decided = any(system.path(file).exists() for file in (WATCH_FILE, ANSWER_FILE))
    if has_runtime and not is_decided:
        choose(run, allowed=ask(_QUESTION))
