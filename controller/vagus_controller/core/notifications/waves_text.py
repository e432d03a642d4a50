"""Text for one notification about the same fault on several nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.incidents.remedy_text import remedy
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.incidents.shared import SharedFault, WaveMember
from vagus_controller.core.incidents.shared_text import describe_shared
from vagus_controller.core.incidents.tense_text import in_the_past
from vagus_controller.core.notifications import repeats_text, text
from vagus_controller.core.notifications.machine_text import check_label
from vagus_controller.core.notifications.waves import SharedMessage
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import count, join_limited
from vagus_protocol.durations import seconds

_MAX_NAMES: Final = 4
_LIST_COMMAND: Final = "On the controller, `sudo vagusctl incidents --all -v` lists them."


def describe(
    message: SharedMessage,
    recovered: Sequence[str],
    earlier: Sequence[IncidentReport],
    still_open: Sequence[IncidentReport],
    site_of: Callable[[str], str],
    url: str,
) -> tuple[str, str]:
    """Return the title and body. `recovered` holds the nodes that an update reports as back.

    `earlier` holds the incidents of `message.others`.
    """
    first = message.due[0]
    fault, views = first.member.fault, [each.view for each in message.due]
    due, others = _nodes(each.member for each in message.due), _nodes(message.others.values())
    if message.phase in ("alert", "reminder"):
        nodes = sorted({*due, *others})
        kinds = {each.kind for each in message.due}
        label = text.LABEL.get(first.kind if len(kinds) == 1 and not others else "update", "")
        title = f"{label}{fault.severity.value}: {_headline(fault, nodes)}"
        title += repeats_text.MORE_FREQUENT * (fault.recurring and "worse" in kinds)
        new = _nodes(each.member for each in message.due if each.kind != "update")
        parts = {
            "New": f"{count(len(new), 'node')}: {_names(new)}" if new and new != nodes else "",
            "Recovered": _names(recovered),
            "Nodes": _names(nodes),
            "Sites": _sites(nodes, site_of),
            **_advice(views, first.member.nodes[0], earlier),
            "Note": repeats_text.ONLY_IF_WORSE * any(view.recurring for view in views),
        }
    elif others:
        ended = "recovered" if message.phase == "recovered" else "no longer reported"
        title = f"update, {fault.severity.value}: {count(len(due), 'node')} {ended}; {_headline(fault, others)}"
        parts = {"Still affected": _names(others), ended.capitalize(): _names(due)}
    else:
        outcome = {"recovered": "resolved", "resolved": f"resolved by {join_limited({v.resolved_by for v in views})}"}
        is_back = (fault.kind, message.phase) == ("liveness", "recovered")
        problem = in_the_past(_headline(fault, due), (*node_labels(due), check_label(fault.subject)))
        what = f"{len(due)} nodes are back" if is_back else problem
        lasted = text.length(max(views, key=lambda view: view.duration_s))
        if all(view.recurring and view.state == "over" for view in views):
            lasted = f"{seconds(min(view.idle_s for view in views))} of quiet"
        title = f"{outcome.get(message.phase, 'closed')} after {lasted}: {what}"
        parts = {
            "Problem": problem if is_back else "",
            "Recovered" if message.phase == "recovered" else "Nodes": _names(due),
            "Rebooted unexpectedly": _names(sorted({node for view in views for node in view.crashed})),
            "Note": text.not_recovered(min(views, key=lambda each: each.idle_s)) * (message.phase == "closed"),
            "Still open": text.list_open(still_open),
        }
    example = next(iter(message.others), first.view.id)
    return text.as_message(title, [*text.labelled(parts), f"{url}/incidents?like={example}" if url else _LIST_COMMAND])


def _nodes(members: Iterable[WaveMember]) -> list[str]:
    return sorted({node for each in members for node in each.nodes})


def _names(nodes: Iterable[str]) -> str:
    return join_limited(node_labels(nodes), _MAX_NAMES)


def _sites(nodes: Sequence[str], site_of: Callable[[str], str]) -> str:
    sizes = Counter(filter(None, map(site_of, nodes)))
    return join_limited(f"{site} ({number})" for site, number in sizes.most_common())


def _headline(fault: SharedFault, nodes: Sequence[str]) -> str:
    if not (fault.recurring and fault.kind == "liveness"):
        return describe_shared(fault, nodes) + (", again and again" if fault.recurring else "")
    who = f"{node_label(nodes[0])} keeps" if len(nodes) == 1 else f"{len(nodes)} nodes keep"
    return f"{who} {'rebooting unexpectedly' if fault.state == LivenessState.REBOOTED else 'dropping out'}"


def _advice(views: Sequence[IncidentReport], node: str, earlier: Sequence[IncidentReport]) -> dict[str, str]:
    """Return the details of the first incident, which serves as the example, and the advice."""
    if (facts := _machine_fault(views[0])) is None:
        return {"To do": views[0].advice if views[0].is_between_occurrences else remedy(views[0])}
    effects = (each.title for view in views for each in view.troubles if not (each.is_cause or each.over))
    return {
        f"On {node_label(node)}": fault_text.detail(facts),
        "Probably as a result": join_limited(filter(None, effects)),
        "To do": fault_text.shared_advice(list(filter(None, map(_machine_fault, (*views, *earlier))))),
        "If this is expected": fault_text.how_to_ignore(facts, everywhere=True),
    }


def _machine_fault(view: IncidentReport) -> MachineFault | None:
    facts = next((each.facts for each in view.faults.values() if each.is_cause), None)
    return facts if isinstance(facts, MachineFault) else None
