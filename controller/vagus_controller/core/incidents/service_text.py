"""Text for an incident in which several checks have one cause."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from vagus_controller.core.detect.machine import text as fault_text
from vagus_controller.core.detect.machine.fault import parse_fault
from vagus_controller.core.incidents.scopes import Trouble
from vagus_protocol.machine.check_names import CHECK_PREFIX, check_name
from vagus_protocol.machine.check_results import EXPIRING_CERTIFICATE, FAILING_CHECK, CheckNote
from vagus_protocol.phrases import join_names, printable

_RECOVERIES: Final = {FAILING_CHECK: "{} are up again", EXPIRING_CERTIFICATE: "the certificate of {} has been renewed"}


def recovered(causes: list[Trouble], troubles: Collection[Trouble]) -> str:
    """Name all the services that have recovered, or return "" unless the cause is one of several."""
    if not causes or causes[0].state not in _RECOVERIES or any(each.ending for each in causes):
        return ""
    same = (each for each in troubles if each.state == causes[0].state and each.ended_at is not None)
    names = {check_name(parse_fault(each.key[1])[2].removeprefix(CHECK_PREFIX)) for each in same if not each.ending}
    listed = printable(join_names(sorted(names, key=str.casefold)))
    return _RECOVERIES[causes[0].state].format(listed) if len(names) > 1 else ""


def own_title(trouble: Trouble) -> str:
    """Return a title that names only this check, or "" if the trouble's usual title does so."""
    note = getattr(trouble.fault and trouble.fault.facts, "note", None)
    if not isinstance(note, CheckNote) or not (note.together or note.same_certificate):
        return ""
    node, _, subject = parse_fault(trouble.key[1])
    return fault_text.title_of(trouble.state, node, subject)
