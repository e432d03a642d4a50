"""Finds what has changed among a machine's problems, which all share one `IncidentFault`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from vagus_controller.core.incidents.report import IncidentFault


def new_faults(faults: Mapping[str, IncidentFault], reported: Mapping[str, str]) -> Iterator[IncidentFault]:
    """Yield the faults whose grade differs from the `reported` one. A machine's fault keeps only its new problems."""
    for key, fault in faults.items():
        if reported.get(key) == fault.grade:
            continue
        if fault.kind != "machine" or key not in reported or not fault.facts.problems:
            yield fault
        elif problems := tuple(each for each in fault.facts.problems if not _lists(reported[key], each)):
            yield replace(fault, facts=replace(fault.facts, problems=problems))


def ended_problems(faults: Mapping[str, IncidentFault], reported: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yield the node, code and subject of each reported problem that has ended while the machine has others."""
    for key, fault in faults.items():
        if fault.kind != "machine" or key not in reported:
            continue
        troubled = {each.partition(" ")[2] for each in fault.facts.problems}
        for problem in reported[key].split("+"):
            code, _, subject = problem.partition(" ")
            # Skip a subject that still has another problem, such as a nearly full disk that is now full. Also skip the
            # machine's state, which the grade lists as a code without a subject.
            is_excluded = subject in troubled if subject else f"+{code} " in f"+{reported[key]}"
            if not (is_excluded or _lists(fault.grade, problem)):
                yield fault.subject, code, subject


def _lists(grade: str, problem: str) -> bool:
    return f"+{problem}+" in f"+{grade}+"
