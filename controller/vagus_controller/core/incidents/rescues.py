"""Credits the packets that copies have rescued to incidents."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.correlation import Correlation
from vagus_controller.core.incidents.incident import Incident

# Packets that copies rescued wait this many seconds for a link problem that explains them.
_RESCUE_WAITS_S: Final = 10.0
# A rescued packet is counted in one of the node's next three reports.
_RESCUE_LAG_REPORTS: Final = 3
# A lossy link raises the count of rescued packets with every report. To limit disk writes, a change of the count alone
# is published at most once in this many seconds.
_RECOUNT_S: Final = 15.0


class RescueCounter:
    """`settle_s` is the longest time for which a new incident stays hidden."""

    def __init__(self, fleet: Fleet, failover: FailoverPolicy, correlation: Correlation, settle_s: float) -> None:
        self._fleet = fleet
        self._failover = failover
        self._correlation = correlation
        self._settle_s = settle_s
        # The IDs of the incidents whose count of rescued packets has grown, and the earliest time to publish them.
        self._recounted: set[int] = set()
        self._recount_at = -math.inf

    def count(self, now: float) -> None:
        """Add the packets that copies have rescued to the incidents that explain their loss.

        Only announced incidents count packets, because the problems of a hidden incident often move to another one.
        """
        rescues = self._fleet.rescues
        incidents = {pair: self._incident_for_loss(pair, now) for pair in {rescue.pair for rescue in rescues}}
        for _ in range(len(rescues)):
            rescue = rescues.popleft()
            incident = incidents[rescue.pair]
            if incident is not None and incident.record.id:
                incident.record.rescued += rescue.packets
                self._recounted.add(incident.record.id)
            elif now - rescue.at < _RESCUE_WAITS_S + (0.0 if incident is None else self._settle_s):
                rescues.append(rescue)

    def _incident_for_loss(self, pair: Pair, now: float) -> Incident | None:
        """Return the incident that explains why the pair has recently lost packets, or None.

        An old problem of a standby path explains nothing, because that path carried no packets.
        """
        lag_s = _RESCUE_LAG_REPORTS * max(map(self._fleet.interval, pair))
        candidates = []
        for path in self._fleet.paths_of(pair):
            key: Key = ("link", f"{'--'.join(pair)}/{path}")
            incident = self._correlation.incident_for(key)
            if incident is None:
                continue
            trouble = incident.troubles[key]
            in_use = self._carries(pair, path) and (trouble.ended_at is None or now - trouble.ended_at <= lag_s)
            if in_use or pair in incident.moved or now - trouble.detected_at <= lag_s + self._settle_s:
                candidates.append((in_use, trouble.detected_at, incident))
        return max(candidates, key=lambda candidate: candidate[:2])[2] if candidates else None

    def pop_recounted(self, now: float) -> Iterator[Incident]:
        """Yield the incidents that must be published only because their count has grown."""
        if not self._recounted or now < self._recount_at:
            return
        for incident in self._correlation.live.values():
            # The tracker publishes an incident that has other changes, and may be holding it back.
            if incident.record.id in self._recounted and not incident.changed:
                yield incident
        self._recounted.clear()
        self._recount_at = now + _RECOUNT_S

    def _carries(self, pair: Pair, path: str) -> bool:
        return self._failover.intent(self._fleet, pair).path == path
