"""Text for an incident whose cause keeps returning."""

from __future__ import annotations

from shlex import quote
from typing import Final

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.assessment.places_text import node_list
from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.incidents.incident_text import location
from vagus_controller.core.incidents.occurrences import LINE_ONLY, OccurrenceSeries
from vagus_controller.core.incidents.scopes import IncidentCause, Trouble
from vagus_controller.models.labels import node_label, place_label, site_label
from vagus_controller.models.phrases import count, sentence
from vagus_protocol.durations import seconds
from vagus_protocol.health import weak_wifi_advice
from vagus_protocol.workloads import log_remedy

_UNITS: Final = (("day", 86_400), ("hour", 3600), ("minute", 60))
CHECK_THE_LINE: Final = "Check the router, the cables or Wi-Fi, and the power there."


def with_count(title: str, series: OccurrenceSeries) -> str:
    """Add how often the fault has occurred, and the time from its first start to its latest."""
    span_s = series.latest[-1].began - series.first_at
    unit, unit_s = next(each for each in _UNITS if span_s >= 2 * each[1] or each is _UNITS[-1])
    return f"{title}, {count(series.times, 'time')} in {count(max(round(span_s / unit_s), 1), unit)}"


def dropouts(cause: IncidentCause, series: OccurrenceSeries, key: str, state: str) -> str:
    verb = "keeps" if state == "open" else "kept"
    place = site_label(cause.target) if cause.scope == "site" else node_label(cause.target) or "the fleet"
    if cause.neighbours:
        place, verb = node_list(cause.neighbours), verb.removesuffix("s")
    elif cause.kind == "link" and (cause.path or cause.scope not in ("node", "site")):
        place = location(cause)
    elif cause.kind == "controller":
        place = "the internet connection" if key.endswith(LINE_ONLY) else "the controller's contact with the fleet"
    elif cause.kind == "machine":
        place = "the pod network"
    if not (series.keeps_rebooting and _has_reset(series)):
        return f"{place} {verb} dropping out"
    return f"{place} {verb} {'dropping out or ' if series.reboots < series.times else ''}rebooting unexpectedly"


def _has_reset(series: OccurrenceSeries) -> bool:
    """A reboot at the end of a long outage may be the owner's remedy, and not the fault."""
    return any(each.rebooted and each.is_brief for each in series.latest)


def quiet(title: str, quiet_s: float) -> str:
    return f"quiet for {seconds(quiet_s)} ({title})"


def after_crash(cause: IncidentCause, nodes: tuple[str, ...], *, is_brief: bool) -> str:
    which = f" of {node_list(nodes)}" if cause.scope != "node" and list(nodes) != cause.neighbours else ""
    return f" after {'an unexpected' if is_brief else 'a'} reboot{which}" if nodes else ""


def known_remedy(trouble: Trouble) -> str:
    """Return the detector's advice in a form that is also right while the fault is absent."""
    if trouble.state == Condition.RELAYED:
        ends = " and ".join(map(node_label, nodes_of(trouble.key)))
        return f"Run `tailscale netcheck` on {ends} to see why their direct connection keeps failing."
    if (fault := trouble.fault) is None:
        remedy, is_lasting = trouble.facts.remedy, trouble.key[0] == "quorum" and trouble.state == "churning"
    elif log := _read_log(fault):
        return f"On {node_label(fault.node)}, {log}."
    else:
        remedy, is_lasting = fault_text.advice(fault), fault.spec.timing.comes_and_goes
    return remedy if is_lasting or not remedy else f"While it lasts: {sentence(remedy, trouble.nodes)}"


def _read_log(fault: MachineFault) -> str:
    if workload := getattr(fault.facts, "workload", None):
        return log_remedy(workload) if workload.runtime else ""
    return (
        f"run `sudo journalctl -eu {quote(fault.subject)} --no-pager` to see why"
        if fault.spec.code == "failed-service"
        else ""
    )


def advice(
    cause: IncidentCause, series: OccurrenceSeries, remedy: str, *, lacks_power: bool, wifi_dbm: float | None = None
) -> str:
    """Return what to do about the fault. `remedy` is a detector's suggestion, if there is one."""
    if series.keeps_rebooting and cause.scope == "node":
        if lacks_power:
            return (
                f"Replace the power supply of {node_label(cause.target)} or its cable, because it has also had "
                "under-voltage."
            )
        if not _has_reset(series):
            return advice_text.after_long_reboot(node_label(cause.target))
        return advice_text.liveness(LivenessState.REBOOTED, node_label(cause.target), cause.target)
    if cause.neighbours:
        return advice_text.shared(cause.neighbours, power=bool(series.reboots), network=series.reboots < series.times)
    if weak := weak_wifi_advice(wifi_dbm):
        return f"{weak}, or use a cable."
    if wifi_dbm is not None and not remedy:
        return f"Its Wi-Fi signal was good, at {wifi_dbm:.0f} dBm. Check the router, power saving and the power there."
    if remedy:
        return sentence(remedy, cause.parts)
    if cause.kind == "load":
        return advice_text.load(place_label(cause.scope, cause.target) or "the nodes", may_be_intended=False)
    return {"controller": advice_text.CONTROLLER, "quorum": advice_text.QUORUM, "machine": ""}.get(
        cause.kind, CHECK_THE_LINE
    )
