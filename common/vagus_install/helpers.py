"""Installs the read-only root helpers that the owner has allowed: one for containers, and one for the drives' health.

As in `repair.py`, each choice is a file and not a key in agent.toml, which earlier releases would reject.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from vagus_install import consent
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import AGENT, ETC, UNITS, InstallPlan, PlannedFile, ShippedFiles
from vagus_install.system import LocalSystem

# This repeats the list in `vagus_protocol.workloads`, which the join line's script cannot import.
RUNTIME_PROGRAMS: Final = (
    *("/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd", "/snap/bin/docker"),
    *("/usr/bin/podman", "/usr/local/bin/podman"),
)
_SMARTCTL: Final = "/usr/sbin/smartctl"
_SMARTD: Final = "smartmontools.service"


class RootHelper(NamedTuple):
    """`subject` completes the option --watch-SUBJECT and the names of the files. `unit` has no suffix."""

    subject: str
    unit: str
    watched: str
    question: str
    # Whether the machine has anything to watch.
    is_useful: Callable[[LocalSystem], bool]
    prepare: Callable[[InstallRun], None] = lambda _: None
    # A program without which the helper watches nothing.
    program: str | None = None

    @property
    def watch_file(self) -> str:
        return f"{ETC}/watch-{self.subject}"

    @property
    def answer_file(self) -> str:
        """While neither file exists, an upgraded node reminds its owner of the choice."""
        return f"{ETC}/{self.subject}-answered"

    def command(self, *, allowed: bool) -> str:
        option = f"--watch-{self.subject}" if allowed else f"--no-watch-{self.subject}"
        return " ".join(("sudo vagus-agent setup", option))

    def apply(self, run: InstallRun, shipped: ShippedFiles, choice: bool | None) -> None:
        """Store `choice`, and add or remove the units to match. None keeps the stored choice."""
        socket, path = f"{self.unit}.socket", run.system.path
        if socket not in shipped:
            return
        is_allowed = path(self.watch_file).exists() if choice is None else choice
        text = f"vagus may watch {self.watched}. To turn that off: {self.command(allowed=False)}\n"
        file = PlannedFile(self.watch_file, text, existing="keep")
        text = f"While this file exists, no upgrade step suggests that vagus watches {self.subject}.\n"
        answer = PlannedFile(self.answer_file, text, existing="keep")
        names = (socket, f"{self.unit}@.service")
        units = [PlannedFile(f"{UNITS}/{name}", shipped[name], existing="edits") for name in names]
        if not is_allowed and path(f"{UNITS}/{socket}").exists():
            run.stop(socket)
        if choice:
            self.prepare(run)
        wanted = ([file, *units] if is_allowed else []) + ([answer] if choice is False else [])
        obsolete = [item for item in (file, *units) if item not in wanted and path(item.path).exists()]
        if wanted or obsolete:
            run.apply(InstallPlan(wanted, units=[socket] if is_allowed else [], obsolete=obsolete), wait=AGENT)

    def choose(self, run: InstallRun, *, allowed: bool) -> None:
        """Turn the helper on or off. A running agent notices that by itself."""
        self.apply(run, run.system.shipped(), allowed)
        if run.check or (allowed and self.program and not run.system.path(self.program).exists()):
            return
        state = f"watches {self.watched}" if allowed else f"does not watch {self.subject}"
        run.echo(
            f"vagus {state} here. To turn that {'off' if allowed else 'on'}:\n  {self.command(allowed=not allowed)}"
        )

    def offer(self, run: InstallRun, ask: consent.Confirm) -> None:
        """Ask the owner of a newly installed node, but only if it has something to watch."""
        is_decided = any(run.system.path(file).exists() for file in (self.watch_file, self.answer_file))
        if self.is_useful(run.system) and not is_decided:
            self.choose(run, allowed=ask(self.question))


def _has_drive(system: LocalSystem) -> bool:
    """A container sees its host's drives in /sys, but not in /dev."""
    drives = (path.name for pattern in ("nvme*", "sd*") for path in system.glob(f"/sys/block/{pattern}"))
    return any(
        system.path(f"/dev/{name}").exists() and (system.read(f"/sys/block/{name}/removable") or "").strip() != "1"
        for name in drives
    )


def _install_smartctl(run: InstallRun) -> None:
    """Install smartmontools without ever starting smartd, which would wake the disks and send its own mail."""
    system, install = run.system, ("apt-get", "install", "--yes", "--no-install-recommends", "smartmontools")
    if system.path(_SMARTCTL).exists() or not run.record_change(InstallChange("run", " ".join(install))):
        return
    system.call("systemctl", "mask", "--runtime", _SMARTD)
    try:
        result = system.call("env", "DEBIAN_FRONTEND=noninteractive", *install, "-o", "DPkg::Lock::Timeout=120")
    finally:
        system.call("systemctl", "unmask", "--runtime", _SMARTD)
    if result.returncode != 0:
        error = result.stderr.strip().rpartition("\n")[2]
        again = DISKS.command(allowed=True)
        run.echo(f"To do: smartmontools is not installed ({error}): run `sudo apt-get update && {again}`")
        return
    system.call("systemctl", "disable", "--quiet", _SMARTD)
    with system.path(f"{ETC}/packages").open("a") as installed:
        installed.write("smartmontools\n")


CONTAINERS: Final = RootHelper(
    "containers",
    "vagus-workloads",
    "containers and user services",
    """\
vagus can report containers and user services that crash. A read-only helper
runs as root for this, and gives the agent only their names and states.
Let vagus watch the containers on this machine?""",
    lambda system: any(system.path(file).exists() for file in RUNTIME_PROGRAMS),
)
DISKS: Final = RootHelper(
    "disks",
    "vagus-disks",
    "the health of the disks",
    """\
vagus can report a disk that fails or wears out. A read-only helper runs
smartctl as root for this. Setup installs smartmontools, and leaves smartd off.
Let vagus watch the disks of this machine?""",
    _has_drive,
    _install_smartctl,
    _SMARTCTL,
)
