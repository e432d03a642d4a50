"""Names the services in a notification that is about several checks."""

from __future__ import annotations

from collections.abc import Sequence

from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.incidents.report import IncidentReport
from vagus_protocol.machine.check_names import CHECK_PREFIX, check_name
from vagus_protocol.machine.check_results import FAILING_CHECK, FailingCheck
from vagus_protocol.messages import CheckFailure
from vagus_protocol.phrases import join_names, printable


def name_of(subject: str) -> str:
    """Return the present name of the check that a fault is about, or "" for any other fault."""
    return printable(check_name(subject.removeprefix(CHECK_PREFIX))) if subject.startswith(CHECK_PREFIX) else ""


def likewise(views: Sequence[IncidentReport]) -> str:
    """Continue the title "X is down" or "X is up again" of the first incident. Return "" if not all say just that."""
    if not all(map(_is_down_or_up, views)):
        return ""
    is_over = not views[0].faults
    names = [name_of(each.name) for view in views[1:] for each in view.troubles if is_over or not each.over]
    return f", and so {'is' if len(names) == 1 else 'are'} {join_names(sorted(names, key=str.casefold))}"


def _is_down_or_up(view: IncidentReport) -> bool:
    if view.recurring or view.state == "resolved" or not view.recovered:
        return False
    checks = (each.facts.facts for each in view.faults.values() if isinstance(each.facts, MachineFault))
    has_other_title = any(
        check.failure == CheckFailure.CHANGED_CERTIFICATE or check.note.passes_second
        for check in checks
        if isinstance(check, FailingCheck)
    )
    return not has_other_title and all(each.state == FAILING_CHECK for each in view.troubles)
