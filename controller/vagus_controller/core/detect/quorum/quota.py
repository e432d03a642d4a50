"""Warns before etcd's database reaches its quota, at which etcd refuses all writes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from vagus_controller.core.detect.quorum.facts import NearQuota
from vagus_protocol.messages import Etcd

_DEFAULT_QUOTA_BYTES: Final = 2 * 2**30
# Fractions of etcd's quota at which the warning starts and clears.
_WARN: Final = 0.8
_CLEAR: Final = 0.75
# etcd exceeds its quota only slightly, so a database above this multiple of the default proves that the quota was
# raised.
_OVERSHOOT: Final = 1.05


class QuotaWatch:
    def __init__(self) -> None:
        self._full: dict[str, NearQuota] = {}

    def check(self, members: Mapping[str, Etcd | None]) -> list[NearQuota]:
        """Return a finding for the fullest member, if it is close to its quota. A silent member keeps its finding."""
        before, self._full = self._full, {}
        for node, etcd in members.items():
            if etcd is None or etcd.db_bytes is None:
                if node in before:
                    self._full[node] = before[node]
                continue
            found = NearQuota(node, etcd.db_bytes, etcd.quota_bytes or _DEFAULT_QUOTA_BYTES, not etcd.quota_bytes)
            if found.used >= (_CLEAR if node in before else _WARN) and not (found.assumed and found.used > _OVERSHOOT):
                self._full[node] = found
        return sorted(self._full.values(), key=lambda each: (-each.used, each.node))[:1]
