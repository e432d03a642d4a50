"""Turns the problems with the controller's own disk and files into one verdict."""

from __future__ import annotations

from collections.abc import Sequence

from vagus_controller.core.detect.store import text
from vagus_controller.core.detect.store.facts import TOKEN_FAULTS, FileFault, FileFaultKind, StoreFacts
from vagus_controller.core.detect.verdict import Facts, Verdict, next_verdict
from vagus_controller.models.records import Severity


def token_fault(token_id: str, works: bool, is_renewable: bool) -> FileFault:
    kind = FileFaultKind.ENDING_TOKEN if works else FileFaultKind.ENDED_TOKEN
    return FileFault(token_id, kind, text.ending_token(token_id, works=works, is_renewable=is_renewable))


def store_verdict(
    previous: Verdict | None, controller: str, problems: Sequence[str], now: float, files: Sequence[FileFault] = ()
) -> Verdict:
    """Return the verdict. `problems` explains why data could not be saved, and how to fix that."""
    if not problems and not files:
        return next_verdict(previous, "store", controller, "saved", Severity.OK, text.SAVED, (), now)
    files = sorted(files, key=lambda file: list(FileFaultKind).index(file.kind))
    details = [file.detail for file in files]
    codes = (*(f"{file.kind}:{file.name}" for file in files), *(["unsaved"] if problems and files else []))
    if problems and all(file.kind.is_usable for file in files):
        state, reasons, facts = "unsaved", (*problems, *details), Facts(problems=codes)
    else:
        state, reasons = files[0].kind.value, (*details, *problems)
        names = sorted({file.name for file in files if file.kind == state})
        remedy = text.REPLACE_TOKEN if state in TOKEN_FAULTS else text.CHECK_DISK
        facts = StoreFacts(files=tuple(names), remedy=remedy, problems=codes)
    return next_verdict(previous, "store", controller, state, Severity.WARNING, reasons[0], reasons[1:], now, facts)
