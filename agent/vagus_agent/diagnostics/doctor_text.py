"""Formats the doctor's findings: the verdict, the problems, the machine's health, notes and passed checks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile
from typing import Final

from vagus_agent.config import Config
from vagus_agent.diagnostics.access_checks import NOT_ENFORCED
from vagus_agent.diagnostics.finding import BLIND_SPOT, FAULT, UNCHECKED, Finding
from vagus_protocol.messages import UnprotectedCode
from vagus_protocol.phrases import count, join_and
from vagus_runtime.wrapping import wrap

# The number of findings that are printed for one remedy, unless --verbose is given.
_MAX_PER_REMEDY: Final = 3
# The labels of the notes about the machine's health, by subject and in the order in which they are printed.
_HEALTH_LABELS: Final = {FAULT: "Fault", BLIND_SPOT: "Blind spot", UNCHECKED: "Not checked"}
_IGNORED_FAULTS: Final = "Faults that you have ignored on the controller are still listed here."


def render(config: Config, findings: Sequence[Finding], width: int, *, verbose: bool) -> str:
    shown = [finding for finding in findings if verbose or not finding.implied]
    # The faults at the start of the list explain other findings.
    causes = list(takewhile(lambda finding: finding.subject == FAULT, shown))
    notes = [finding for finding in shown[len(causes) :] if finding.state == "note"]
    sections = [
        (_HEALTH_LABELS[FAULT], causes),
        ("Problem", [finding for finding in shown if finding.state == "problem"]),
        *((label, [note for note in notes if note.subject == subject]) for subject, label in _HEALTH_LABELS.items()),
        ("Note", [note for note in notes if note.subject not in _HEALTH_LABELS]),
    ]
    passed = [finding for finding in findings if finding.state == "ok"]
    blocks = [wrap(_verdict(config, findings), width)]
    for label, section in sections:
        blocks += [list(_format_group(label, group, width, verbose)) for group in _group_by_remedy(section)]
    if any(finding.subject in (FAULT, BLIND_SPOT) for finding in shown):
        blocks.append(wrap(_IGNORED_FAULTS, width))
    if verbose and passed:
        blocks.append(["Passed:", *(line for check in passed for line in wrap(check.text, width, "  - ", "    "))])
    if passed and not verbose:
        blocks.append(wrap(f"{count(len(passed), 'check')} passed; --verbose shows the details.", width))
    return "\n\n".join("\n".join(block) for block in blocks if block) + "\n"


def _verdict(config: Config, findings: Sequence[Finding]) -> str:
    subjects = Counter(finding.subject for finding in findings if finding.state == "note")
    health = join_and(
        count(subjects[each], _HEALTH_LABELS[each].lower()) for each in (FAULT, BLIND_SPOT) if subjects[each]
    )
    unchecked = " Some checks could not run." if subjects[UNCHECKED] else ""
    if problems := _group_by_remedy(each for each in findings if each.state == "problem" and not each.implied):
        machine = f" The machine has {health}." if health else ""
        return f"Found {count(len(problems), 'problem')} on {config.node}.{machine}{unchecked}"
    machine = f"The machine has {health}. " if health else ""
    return f"{machine}{_readiness(config, findings, is_healthy=not (health or unchecked))}{unchecked}"


def _readiness(config: Config, findings: Sequence[Finding], *, is_healthy: bool) -> str:
    no_problems = f"Found no problems {'' if is_healthy else 'with vagus '}on {config.node}"
    if not config.steering.enabled:
        return f"{no_problems}, which only monitors and never fails over."
    if not config.peers:
        return f"{no_problems}, which has no peers yet."
    if any(finding.code == NOT_ENFORCED for finding in findings):
        return f"{config.node} is ready to fail over, but its backup bypasses the tailnet's access rules."
    if any(finding.code in set(UnprotectedCode) for finding in findings):
        return f"{config.node} is ready to fail over, except for the traffic in the notes below."
    return f"{config.node} is ready to fail over."


def _group_by_remedy(findings: Iterable[Finding]) -> list[list[Finding]]:
    groups: dict[str, list[Finding]] = {}
    for finding in findings:
        groups.setdefault(finding.remedy or finding.text, []).append(finding)
    return list(groups.values())


def _format_group(label: str, group: Sequence[Finding], width: int, verbose: bool) -> Iterator[str]:
    first, *others = group if verbose else group[:_MAX_PER_REMEDY]
    yield from wrap(_with_full_stop(first.text), width, f"{label}: ", "  ")
    for other in others:
        yield from wrap(_with_full_stop(other.text), width, "  Also: ", "    ")
    if hidden := len(group) - 1 - len(others):
        yield f"  The same fix applies to {count(hidden, 'more finding')}."
    for sentence in dict.fromkeys(sentence for finding in (first, *others) for sentence in finding.evidence):
        yield from wrap(sentence, width, "  - ", "    ")
    yield from wrap(_with_full_stop(first.remedy), width, "  To do: ", "    ")


def _with_full_stop(text: str) -> str:
    return text if not text or text.endswith((".", "?")) else f"{text}."
