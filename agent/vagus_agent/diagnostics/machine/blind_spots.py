"""Lists what the agent cannot watch, and what the doctor could not check.

Blind spots come only from the running agent. The doctor runs as root and outside the agent's sandbox, so it can read
things that the agent cannot.
"""

from __future__ import annotations

from collections.abc import Iterator

from vagus_agent.diagnostics.checks.remedies import RESTART_AGENT
from vagus_agent.diagnostics.finding import BLIND_SPOT, UNCHECKED, Finding
from vagus_agent.diagnostics.model import MachineFacts, MachineState
from vagus_protocol import health
from vagus_protocol.phrases import count


def find(facts: MachineFacts) -> Iterator[Finding]:
    if facts.own is None:
        text = "the doctor could not read the machine's disks, memory and services"
        if facts.agent is not None and facts.agent.system is not None:
            text += ", and shows the agent's last reading instead"
        yield _unchecked(text, "run `top` and `sudo dmesg` to see whether the machine is overloaded, or a disk hangs")
    if facts.agent is not None and facts.agent.system is not None:
        for what, reason, remedy in _unreadable(facts.agent):
            yield Finding("note", BLIND_SPOT, f"vagus cannot watch {what}, because {reason}", remedy, "blind-spot")
        return
    yield _unchecked(
        "blind spots and restart loops are unknown, because the agent has not reported them", RESTART_AGENT
    )
    if facts.own is not None:
        for what, _, remedy in _unreadable(facts.own):
            yield _unchecked(f"the doctor could not read {what}", remedy)


def _unchecked(text: str, remedy: str) -> Finding:
    return Finding("note", UNCHECKED, text, remedy, "not-checked")


def _unreadable(state: MachineState) -> Iterator[tuple[str, str, str]]:
    """Yield each thing that is missing from a reading, with the reason and the remedy."""
    if (system := state.system) is not None:
        for entry in filter(health.is_blind_spot, system.unread):
            yield entry.what, *health.explain_blind_spot(entry)
        for program in system.unwatched:
            yield program, "the agent has no settings for it", health.UNWATCHED_REMEDY
        if system.omitted_mounts:
            yield (
                count(system.omitted_mounts, "file system"),
                "a report has no room for them",
                "run `sudo df -h`, and free space or unmount those that you do not need",
            )
    if (units := state.units) is not None:
        if units.error:
            yield "the services", f"systemd does not answer ({units.error})", health.SYSTEMD_REMEDY
        if units.omitted:
            yield (
                "all units",
                "too many have failed",
                "run `systemctl --failed`, and clear the old failures with `sudo systemctl reset-failed`",
            )
