"""Decides what is new to a channel about a recurring incident.

The channel hears once that a fault keeps returning, and then *expects repeats*. A repeat is news only if it has a trait
that no notification has had yet, such as a higher severity or another cause, or if it lasts unusually long. The channel
then follows that occurrence like any other incident, and gets an update when it has ended.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import LoadFacts
from vagus_controller.core.incidents import spikes
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.notifications import wait
from vagus_controller.core.notifications.sent import SentRecord, advice_keys
from vagus_controller.models.records import Severity

_REBOOTS: Final = "reboots"
# A returning node passes through other states for some seconds. These are no news, even on a channel without a wait.
_MIN_WAIT_S: Final = 10.0


def kind_between(view: IncidentReport, sent: SentRecord, wanted: bool) -> NotificationKind | None:
    """Return what is due between two occurrences."""
    if wanted and is_more_frequent(view, sent):
        return "worse"
    is_informed = sent.expects_repeats and sent.traits >= _traits(view, ())
    return "update" if view.is_dormant and not is_informed else None


def kind_during(view: IncidentReport, sent: SentRecord, wait_s: float, now: float) -> NotificationKind | None:
    """Return what is due during an occurrence, for a channel that expects repeats."""
    if view.quorum_lost:
        return "worse"
    faults = view.faults.values()
    measured = (each for each in faults if each.measured and not each.is_obvious)
    lasting = [each for each in measured if wait.has_lasted(each, max(wait_s, _MIN_WAIT_S), now)]
    if not (lasting and any(each.is_cause for each in faults)):
        return None
    if lasts_longer(view, wait_s, now) or is_more_frequent(view, sent) or not sent.traits >= _traits(view, lasting):
        return "worse"
    # A move that only improves a path is offered once. Lost traffic needs its approval every time.
    needs_approval = bool(view.awaiting) and view.severity is Severity.CRITICAL
    return "update" if needs_approval or advice_keys(view) - sent.advice else None


def is_more_frequent(view: IncidentReport, sent: SentRecord) -> bool:
    return view.recurring and bool(view.occurrences) and not sent.over and view.worsenings > sent.worsenings


def lasts_longer(view: IncidentReport, wait_s: float, now: float) -> bool:
    """Return whether the ongoing occurrence of a recurring fault lasts clearly longer than the earlier ones."""
    if not view.recurring or view.repeat is None:
        return False
    # If the earlier ones were only blips, this one is reported as quickly as a first outage.
    were_blips = view.can_be_blip and view.repeat.usual_s < wait.full_wait_s(wait_s)
    return now - view.repeat.began >= (wait.full_wait_s(wait_s) if were_blips else view.repeat.limit_s)


def reported_traits(view: IncidentReport) -> set[str]:
    """Return the traits that a channel learns from a notification."""
    return _traits(view, (each for each in view.faults.values() if not each.is_obvious), load_margin=1)


def _traits(view: IncidentReport, faults: Iterable[IncidentFault], load_margin: int = 0) -> set[str]:
    traits = {_REBOOTS} if view.keeps_rebooting else set()
    for fault in faults:
        # It makes no difference which of a node's links notice its fault, unless they lose traffic.
        is_any_link = fault.kind == "link" and fault.severity is not Severity.CRITICAL
        subject = fault.link.path if is_any_link else fault.subject
        parts = (*fault.grade.split("+"), *spikes.causes(fault.facts), *_load_steps(fault, load_margin))
        own = {f"{fault.kind}:{subject}:{fault.severity.value}:{part}" for part in parts}
        traits |= {_REBOOTS} if fault.state == LivenessState.REBOOTED else own
    return traits


def _load_steps(fault: IncidentFault, margin: int) -> range:
    """Return the steps that a load has reached, and `margin` further ones. Two steps double the load."""
    if not isinstance(fault.facts, LoadFacts):
        return range(0)
    return range(int(2 * math.log2(max(fault.facts.per_core, 1.0))) + margin)
