"""Formats the doctor's findings: first the verdict, then the problems, the notes and the checks that passed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from vagus_agent.config import Config
from vagus_agent.diagnostics.access_checks import NOT_ENFORCED
from vagus_agent.diagnostics.finding import Finding
from vagus_agent.diagnostics.wrapping import wrap
from vagus_protocol.messages import UnprotectedCode
from vagus_protocol.phrases import count

# The number of findings that are printed for one remedy, unless --verbose is given.
_MAX_PER_REMEDY: Final = 3


def render(config: Config, findings: Sequence[Finding], width: int, *, verbose: bool) -> str:
    shown = [finding for finding in findings if verbose or not finding.implied]
    problems = _group_by_remedy(finding for finding in shown if finding.state == "problem")
    notes = _group_by_remedy(finding for finding in shown if finding.state == "note")
    passed = [finding for finding in findings if finding.state == "ok"]
    blocks = [wrap(_verdict(config, findings), width)]
    blocks += [list(_format_group("Problem", group, width, verbose)) for group in problems]
    blocks += [list(_format_group("Note", group, width, verbose)) for group in notes]
    if verbose and passed:
        blocks.append(["Passed:", *(line for check in passed for line in wrap(check.text, width, "  - ", "    "))])
    if passed and not verbose:
        blocks.append(wrap(f"{count(len(passed), 'check')} passed; --verbose shows the details.", width))
    return "\n\n".join("\n".join(block) for block in blocks if block) + "\n"


def _verdict(config: Config, findings: Sequence[Finding]) -> str:
    if problems := _group_by_remedy(each for each in findings if each.state == "problem" and not each.implied):
        return f"Found {count(len(problems), 'problem')} on {config.node}."
    if not config.steering.enabled:
        return f"Found no problems on {config.node}, which only monitors and never fails over."
    if not config.peers:
        return f"Found no problems on {config.node}, which has no peers yet."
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
