"""Converts the state that earlier releases saved to today's shape, once, when it is loaded.

The rest of the controller knows only today's shape. Each conversion leaves that shape as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from vagus_controller.core.detect.machine.fault import CODE_ONLY
from vagus_controller.core.incidents.occurrences import Occurrence, Occurrences
from vagus_controller.core.incidents.saved import SavedTrouble, escape, unescape
from vagus_controller.core.incidents.spikes import RECURS_S, spike_key
from vagus_controller.models.records import Severity, rank
from vagus_faults.specs import BY_CODE
from vagus_protocol.schemas import prepared

# A loss that a release before 0.8 had seen within this many seconds of saving was still known to its channel.
_SAVED_LOSS_S: Final = 30.0


def incident_state(saved: bytes) -> bytes:
    return _convert(saved, _incidents, _losses, _spikes, _ended_faults)


def open_faults(saved: bytes) -> bytes:
    return _convert(saved, _fault_lists)


def _convert(saved: bytes, *steps: Callable[[Any], None]) -> bytes:
    """Corrupt state is returned as it is, for its reader to report."""
    try:
        state = msgspec.json.decode(saved)
        for step in steps:
            step(state)
    except (msgspec.MsgspecError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return saved
    return msgspec.json.encode(state)


def _incidents(state: Any) -> None:
    for incident in state["incidents"]:
        cause = incident["kept"]["cause"]
        # Releases 0.7 to 0.9 saved the fault as part of the cause's target.
        if cause[0] == "machine" and "/" in "".join(cause[2:3]):
            cause[2:] = unescape(cause[2]).split("/", 1)
        troubles = msgspec.convert(incident["troubles"], prepared(list[SavedTrouble]))
        incident["troubles"] = []
        for trouble in troubles:
            if trouble.kind == "machine" and ":" in trouble.subject:
                # Releases 0.6 to 0.9 saved five kinds of problem as problems of an unknown machine.
                trouble.kind, _, trouble.subject = trouble.subject.rpartition(":")
            elif trouble.kind == "machine" and trouble.over_s is None and "/" not in trouble.subject:
                faults = list(_machine_faults(trouble))
                _sent_machine_faults(state, incident["kept"].get("id", 0), trouble.subject, faults)
                incident["troubles"] += faults
                continue
            elif trouble.kind in ("link", "stuck") and not trouble.rated_as and incident.get("severity") != "critical":
                # Releases before 0.6 saved only the detector's severity, which is critical for any dead link.
                trouble.rated_as = min(trouble.severity, Severity.WARNING, key=rank)
            incident["troubles"].append(trouble)


def _machine_faults(machine: SavedTrouble) -> Iterator[SavedTrouble]:
    """Yield one trouble for each fault of a machine. Before release 0.7, a machine had only one in all."""
    # Each problem is a code, which in release 0.6 may be followed by a subject.
    faults = [problem.partition(" ")[::2] for problem in machine.problems]
    if all(code != machine.state for code, _ in faults):
        faults.append((machine.state, ""))
    for code, subject in sorted(faults, key=lambda fault: fault[0] != machine.state):
        family = BY_CODE[code].family if code in BY_CODE else code
        name = escape(f"{machine.subject}/{family}:{subject or CODE_ONLY.get(code, '')}")
        severity = machine.severity if code == machine.state else Severity.WARNING
        yield msgspec.structs.replace(
            machine, subject=name, state=code, severity=severity, rated_as=severity, problems=(), limits=None
        )


def _sent_machine_faults(state: Any, incident: int, node: str, faults: list[SavedTrouble]) -> None:
    """Split what the channels were sent. Before release 0.7, one entry had the codes of all of a machine's faults."""
    for _, about, sent in state["notices"].get("told", ()):
        if about == incident and sent.get("faults"):
            listed = sent["faults"].pop(f"machine:{node}", "").split("+")
            for fault in faults:
                name, code = unescape(fault.subject), fault.state
                has_subjects = any(each.startswith(f"{code} ") for each in listed)
                if (f"{code} {name.partition(':')[2]}" if has_subjects else code) in listed:
                    sent["faults"][f"machine:{name}"] = code


def _losses(state: Any) -> None:
    """Releases before 0.8 saved the reported losses apart from the channels' records, each with its age."""
    for key, age_s in state["notices"].pop("quorum", {}).items():
        channel, _, loss = key.partition("\n")
        for name, _, sent in state["notices"].get("told", ()):
            if name == channel and age_s <= _SAVED_LOSS_S and not (sent.get("over") or sent.get("times")):
                sent.setdefault("losses", []).append(loss)


def _spikes(state: Any) -> None:
    """Releases before 0.8 saved the reported load spikes apart from the occurrences."""
    known = Occurrences()
    for channel, node, cause, age_s, longest_s in state["notices"].pop("spikes", ()):
        known.add(spike_key(channel, node, cause), Occurrence(-age_s - longest_s, -age_s), RECURS_S)
    state.setdefault("occurrences", []).extend(known.snapshot(0.0))


def _ended_faults(state: Any) -> None:
    """Older releases saved the faults of an incident that has ended, which nothing reads."""
    for report in state["notices"].get("ended", ()):
        report["faults"] = {}


def _fault_lists(state: Any) -> None:
    """Releases 0.7 to 0.9 continued the list of faults in a second field, and 0.9 also each fault's facts."""
    state["machines"] += state.pop("more_machines", [])
    for fault in (*state["machines"], *state.get("ignored", ())):
        if more := fault.pop("more_facts", None):
            fault["problem"] += more
