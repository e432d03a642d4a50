"""Decides when a fault has become worse than the one that its owner acknowledged."""

from __future__ import annotations

from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.occurrences import BLIP_S
from vagus_controller.models.records import rank


def is_outgrown(incident: Incident, now: float) -> bool:
    """Return whether the incident is more severe than when it was acknowledged, or has returned for much longer."""
    record = incident.record
    if not record.acknowledged_by:
        return False
    measured = (each for each in incident.active_troubles() if each.measured and not each.rated.is_masked)
    lasting = [each for each in measured if not each.can_be_blip or now - each.rated_at >= BLIP_S]
    if any(rank(each.rated.severity) > rank(record.acknowledged_as or record.worst) for each in lasting):
        return True
    repeat = incident.repeat()
    return bool(lasting) and repeat is not None and not record.accepts_length and now - repeat.began >= repeat.limit_s
