"""Renders a machine's fault from the texts in its row of the table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from shlex import quote
from typing import Any, Final

from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.machine.label_text import SUBJECT_LABELS
from vagus_controller.core.detect.machine.variants import MILDER_STAGES, parse_rule, rule_name
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import join_limited, printable, sentence
from vagus_faults.check_names import CHECK_PREFIX, named
from vagus_faults.observation import RepairNote
from vagus_faults.spec import FaultSpec
from vagus_faults.specs import BY_CODE
from vagus_faults.specs.kubernetes_services import SERVICE_PREFIX
from vagus_faults.specs.service_checks import ALL_CHECKS
from vagus_faults.specs.unwatched_cluster import UNWATCHED_PROGRAMS
from vagus_faults.text import fill
from vagus_protocol import workloads
from vagus_protocol.phrases import join_names

_HIDDEN: Final = "vagus cannot check this at the moment"
# A notification about several nodes gives at most this many different remedies.
_MAX_STEPS: Final = 2
_OTHER_STEPS: Final = "For the other nodes, see their incidents."


def title(spec: FaultSpec[Any], node: str, subject: str, facts: object = None) -> str:
    exact = spec.exact_title(facts) if spec.exact_title is not None and facts is not None else ""
    return printable(exact) or fill(spec.title, node, subject)


def title_of(code: str, node: str, subject: str) -> str:
    """Return the title of a fault whose facts are not known, for example after a restart."""
    return (
        title(BY_CODE[code], node, subject)
        if code in BY_CODE
        else f"{code.replace('-', ' ') or 'fault'} on {node_label(node)}"
    )


def shared_title(template: str, code: str, nodes: Sequence[str], subject: str) -> str:
    """Return the title of a fault that all of `nodes` have. `template` is the spec's title, or "" if it is unknown."""
    template = template or title_of(code, "{node}", "{subject}")
    if len(nodes) == 1:
        return fill(template, nodes[0], subject)
    if "on {node}" in template:
        return fill(template, f"{len(nodes)} nodes", subject)
    return f"{len(nodes)} nodes have the same fault: {fill(template, nodes[0], subject)}"


def short_names(subjects: Iterable[str]) -> str:
    """Return the end of a title that names further containers, user services or checks, or else ""."""
    names = list(map(named, subjects))
    if not all(workloads.is_workload(name) or name.startswith(CHECK_PREFIX) for name in names):
        return ""
    return printable(f" ({join_limited([name.partition(':')[2] for name in names])})")


def recovery(code: str, node: str, subject: str) -> str:
    return (
        fill(BY_CODE[code].recovery, node, subject) if code in BY_CODE else f"the fault on {node_label(node)} has ended"
    )


def removed(node: str, code: str, subject: str) -> str:
    """Return the ending of a fault whose subject is gone, or "" if only its node can be gone."""
    if code == "kubernetes-pressure":
        return fill("{node} is no longer a Kubernetes Node", node, subject)
    if subject.startswith("/"):
        return fill("vagus no longer sees disk {subject} on {node}", node, subject)
    if program := UNWATCHED_PROGRAMS.get(subject):
        return f"{program} on {node_label(node)} has stopped, or you have chosen not to watch it"
    if subject.startswith(SERVICE_PREFIX):
        return fill("{subject} was deleted or scaled to zero", node, subject)
    template = (
        "{node} has no checks any more" if subject == ALL_CHECKS else "the check {subject} was removed or changed"
    )
    return fill(template, node, subject) if subject.startswith(CHECK_PREFIX) else ""


def forgotten(node: str, _code: str, subject: str) -> str:
    return fill("{subject} is no longer marked as failed after a reboot of {node}, but may fail again", node, subject)


def eased(fault_title: str) -> str:
    return f'"{fault_title}" has eased to the level that is ignored'


def remedy(spec: FaultSpec[Any], node: str, facts: object, repair: RepairNote | None = None, more: str = "") -> str:
    return _remedy_on(node_label(node), spec, facts, repair, more)


def _remedy_on(place: str, spec: FaultSpec[Any], facts: object, repair: RepairNote | None, more: str) -> str:
    if repair is not None and repair.is_planned:
        return repair.text
    if facts is None:
        return ""
    return printable(
        (f"on {place}, " if spec.is_remedy_local else "")
        + spec.remedy(facts)
        + (f". {more}" if more else "")
        + (f". {repair.text}" if repair else "")
    )


def detail(fault: MachineFault) -> str:
    """Return whole sentences with the fault's measurements and its effect, or "" if the title says it all."""
    spec = fault.spec
    measured = spec.detail(fault.facts) if spec.detail is not None and fault.facts is not None else ""
    if fault.risen_from is not None:
        measured += f", up from {fault.risen_from} when this fault was ignored"
    clauses = (_HIDDEN, spec.impact) if fault.is_hidden else (measured, spec.impact)
    names = (fault.node, node_label(getattr(fault.facts, "source", "")))
    return printable(" ".join(sentence(clause, names) for clause in clauses if clause))


def advice(fault: MachineFault) -> str:
    return sentence(fault.remedy)


def shared_advice(faults: Sequence[MachineFault]) -> str:
    """Return the advice for one fault on several nodes. Nodes that need the same step share a sentence."""
    if not faults[0].spec.is_remedy_local:
        return advice(faults[0])
    by_step: dict[str, list[MachineFault]] = {}
    for fault in faults:
        if step := _remedy_on("", fault.spec, fault.facts, fault.repair, fault.more_remedy):
            by_step.setdefault(step, []).append(fault)
    lines = []
    for same in by_step.values():
        first, place = same[0], join_names(node_labels(sorted(each.node for each in same)))
        lines.append(sentence(_remedy_on(place, first.spec, first.facts, first.repair, first.more_remedy)))
    return " ".join(lines[:_MAX_STEPS] + ([_OTHER_STEPS] if len(lines) > _MAX_STEPS else []))


def how_to_ignore(fault: MachineFault, *, everywhere: bool = False) -> str:
    """Return the command that ignores just this fault, or "" if a notification should not suggest that."""
    rule = rule_name(fault.variant, fault.subject)
    if not (rule and fault.spec.can_be_harmless):
        return ""
    command = f"sudo vagusctl health ignore {quote(rule)}"
    return printable(f"`{command}` ignores it on all nodes." if everywhere else f"`{command} --node {fault.node}`")


def subject_label(subject: str) -> str:
    """Return the words for a rule's subject, or "" if it is the name of a unit, a mount or a device."""
    if not subject.startswith(CHECK_PREFIX):
        return SUBJECT_LABELS.get(subject, "")
    name = subject.removeprefix(CHECK_PREFIX)
    return "any check" if name == "*" else f'the check "{name}"'


def coverage(rule: str) -> str:
    """Say which faults are ignored by the rule with this name."""
    variant, subject = parse_rule(rule)
    label = printable(subject_label(subject) or subject)
    if not variant:
        return f"every fault of {label}"
    return f'only the fault "{variant}" of {label}' + (", and its milder stages" if variant in MILDER_STAGES else "")


def describe(fault: MachineFault) -> str:
    """Return the fault's title, followed by its details and its remedy."""
    return " ".join(filter(None, (f"{fault.brief}.", detail(fault), advice(fault))))
