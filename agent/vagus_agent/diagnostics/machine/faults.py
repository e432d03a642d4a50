"""Runs the table of faults once on the machine's readings, and turns the results into findings.

Blind spots come only from the running agent. The doctor runs as root and outside the agent's sandbox, so it can read
things that the agent cannot.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from vagus_agent.config import Config
from vagus_agent.diagnostics.checks.remedies import RESTART_AGENT
from vagus_agent.diagnostics.finding import BLIND_SPOT, FAULT, STOPS_PROGRAMS, UNCHECKED, Finding
from vagus_agent.diagnostics.machine.snapshot import merge, observe
from vagus_agent.diagnostics.model import MachineFacts
from vagus_faults.etcd_disk import SlowEtcdDisk
from vagus_faults.eviction import mount_of
from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec
from vagus_faults.specs import BY_CODE, SPECS
from vagus_faults.specs.memory import OUT_OF_MEMORY, OutOfMemory, SlowDisk
from vagus_faults.specs.network import FullConntrack
from vagus_faults.specs.services import FailedUnit
from vagus_faults.specs.tailscale import BROKEN_TAILSCALE
from vagus_faults.text import fill
from vagus_protocol.phrases import count, printable

# The kernel drops new connections only once its table is full. The count of entries varies a little below the limit.
_CONNTRACK_DROPS: Final = 0.98
# If more units than this have failed, they share one remedy, so that the output lists only the first few.
_MAX_SEPARATE_UNITS: Final = 3
_NETWORK: Final = ("full-conntrack-table",)
_DISKS: Final = ("full-disk", "read-only-disk")
# The faults that the doctor prints before a fault with each code, as its possible causes.
_CAUSES: Final = {
    **dict.fromkeys(("dns-failure", "failing-check"), _NETWORK),
    **dict.fromkeys(("failed-service", "unwritable-disk"), _DISKS),
    "expired-certificate": ("wrong-clock",),
    "kubernetes-api-failure": (*_NETWORK, "expired-certificate", *STOPS_PROGRAMS),
    "no-coordination-server": (*_NETWORK, "dns-failure"),
}


class _Match(NamedTuple):
    spec: FaultSpec[Any]
    subject: str
    facts: Any


def find(config: Config, facts: MachineFacts) -> Iterator[Finding]:
    """Yield the faults, with causes before their effects, then the blind spots and what could not be checked."""
    seen = observe(config, merge(config.node, facts))
    faults = _matches(seen, blind_spots=False)
    has_many_units = sum(each.spec.code == "failed-service" for each in faults) > _MAX_SEPARATE_UNITS
    for each in faults:
        finding = replace(_finding(FAULT, each, seen), is_cause=_is_cause(each, config, seen))
        if has_many_units and each.spec.code == "failed-service":
            finding = replace(finding, remedy=each.spec.remedy(FailedUnit("UNIT")))
        yield finding
    yield from _hints(seen, facts)
    yield from _blind_spots(config, facts)


def _matches(seen: Observation, *, blind_spots: bool) -> list[_Match]:
    """Return only the worst stage of each fault, as the controller does. The table lists that stage first."""
    found: dict[tuple[str, str], _Match] = {}
    for spec in SPECS:
        # The doctor's checks of Tailscale read its routing afresh, and report that fault as a problem.
        if (spec.code == "blind-spot") == blind_spots and spec.code != BROKEN_TAILSCALE:
            for subject, facts in spec.find(seen):
                if not seen.rules.is_harmless(subject):
                    found.setdefault((spec.family, subject), _Match(spec, subject, facts))
    return list(found.values())


def _finding(label: str, match: _Match, seen: Observation) -> Finding:
    spec, subject, facts = match
    details = "; ".join(filter(None, (spec.detail(facts) if spec.detail else "", spec.impact)))
    text = ": ".join(filter(None, (fill(spec.title, seen.node, subject), details)))
    more = spec.more_remedy(seen, subject) if spec.more_remedy else ""
    remedy = ". ".join(filter(None, (spec.remedy(facts), more)))
    evidence = ("This is normal during a large copy or an upgrade.",) if isinstance(facts, SlowDisk) else ()
    causes = _CAUSES.get(spec.code, ())
    return Finding("note", label, printable(text), printable(remedy), spec.code, evidence, explained_by=causes)


def _is_cause(match: _Match, config: Config, seen: Observation) -> bool:
    if isinstance(match.facts, FullConntrack):
        return match.facts.used >= _CONNTRACK_DROPS
    if match.spec.code in _DISKS and seen.system is not None:
        # Other disks, such as one for backups, do not explain why a service stops.
        mounts = [each.mount for each in seen.system.disks + seen.system.damaged_mounts]
        return match.subject in {mount_of(directory, mounts) for directory in (config.state_dir, "/var/lib", "/run")}
    return True


def _hints(seen: Observation, facts: MachineFacts) -> Iterator[Finding]:
    """Yield weaker signs of three faults whose conditions need a history, or the clocks of other nodes."""
    if seen.system is not None and (kills := seen.system.oom_kills):
        text = f"the kernel has run out of memory {count(kills, 'time')} since boot, and killed a process"
        yield Finding("note", "memory", text, BY_CODE[OUT_OF_MEMORY].remedy(OutOfMemory(kills, ())), OUT_OF_MEMORY)
    for device, stall_s in facts.stalling_disks.items():
        text = f"disk {device} keeps stalling for up to {stall_s:.1f} s, which is too slow if it holds etcd's data"
        spec = BY_CODE["slow-etcd-disk"]
        yield Finding("note", FAULT, text, spec.remedy(SlowEtcdDisk(device, stall_s)), spec.code)
    if not facts.is_clock_synchronized:
        # A virtual machine may get its time from its host.
        text = "the clock is not synchronized, and may be wrong"
        remedy = "compare `date` with the real time, and run `sudo timedatectl set-ntp true`"
        yield Finding("note", "clock", text, remedy, "wrong-clock", is_cause=True)


def _blind_spots(config: Config, facts: MachineFacts) -> Iterator[Finding]:
    agent = facts.agent if facts.agent is not None and facts.agent.system is not None else None
    if facts.own is None:
        text = "the doctor could not read the machine's disks, memory and services"
        yield _unchecked(
            text if agent is None else f"{text}, and shows the agent's last reading instead",
            "run `top` and `sudo dmesg` to see whether the machine is overloaded, or a disk hangs",
        )
    if agent is None:
        text = "blind spots and restart loops are unknown, because the agent has not reported them"
        yield _unchecked(text, RESTART_AGENT)
    seen = observe(config, agent or merge(config.node, facts))
    for each in _matches(seen, blind_spots=True):
        finding = _finding(BLIND_SPOT, each, seen)
        yield finding if agent else _unchecked(f"the doctor could not check {printable(each.subject)}", finding.remedy)


def _unchecked(text: str, remedy: str) -> Finding:
    return Finding("note", UNCHECKED, text, remedy, "not-checked")
