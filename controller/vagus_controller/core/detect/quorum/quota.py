"""Warns before etcd's database reaches its size quota. At the quota, etcd refuses all writes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from vagus_controller.core.detect.quorum.facts import NearQuota
from vagus_protocol.messages import Etcd

_DEFAULT_QUOTA_BYTES: Final = 2 * 2**30
# The warning starts when the database fills the first fraction of its quota, and ends below the second fraction.
_WARN_RATIO: Final = 0.8
_CLEAR_RATIO: Final = 0.75
# If the agent cannot find the configured quota, the controller assumes etcd's default. A database exceeds its quota
# only slightly. So if the database is larger than this multiple of the default, the real quota must be higher, and no
# warning is given.
_MAX_OVERSHOOT_RATIO: Final = 1.05


class QuotaMonitor:
    def __init__(self) -> None:
        self._near_quota: dict[str, NearQuota] = {}

    def check(self, members: Mapping[str, Etcd | None]) -> list[NearQuota]:
        """Return a finding for the member with the fullest database, if that database is close to its quota.

        If a member reports no database size, the previous finding for that member still applies.
        """
        previous, self._near_quota = self._near_quota, {}
        for node, etcd in members.items():
            if etcd is None or etcd.db_bytes is None:
                if node in previous:
                    self._near_quota[node] = previous[node]
                continue
            finding = NearQuota(node, etcd.db_bytes, etcd.quota_bytes or _DEFAULT_QUOTA_BYTES, not etcd.quota_bytes)
            if finding.used >= (_CLEAR_RATIO if node in previous else _WARN_RATIO) and not (
                finding.assumed and finding.used > _MAX_OVERSHOOT_RATIO
            ):
                self._near_quota[node] = finding
        return sorted(self._near_quota.values(), key=lambda each: (-each.used, each.node))[:1]
