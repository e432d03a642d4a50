"""Finds members that etcd still counts, although their server may be gone for good.

Uninstalling a server leaves its member in the cluster. Only the owner can remove it, and only while there is a quorum.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from vagus_controller.core.detect.quorum.facts import Leftover, Voter, VoterStatus
from vagus_protocol.messages import EtcdMember

# An agent keeps querying an etcd that was configured by hand, so an uninstalled one only looks stopped. After this many
# seconds, a restart or an upgrade no longer explains that.
_STOPPED_S: Final = 3600.0


class LeftoverWatch:
    def __init__(self) -> None:
        self._stopped_since: dict[str, float] = {}

    def find(self, voters: Sequence[Voter], members: Mapping[str, EtcdMember], now: float) -> list[Leftover]:
        """Return the leftovers, unless etcd lacks any other member too. `members` is keyed by the voters' names."""
        stopped = (voter.name for voter in voters if voter.absence == "stopped" and not voter.oom_killed)
        self._stopped_since = {name: self._stopped_since.get(name, now) for name in stopped}
        missing = [voter for voter in voters if voter.condition != "reads"]
        if 2 * len(missing) >= len(voters) or not all(
            each.name in members and self._is_left(each, now) for each in missing
        ):
            return []
        return [Leftover(voter, members[voter.name]) for voter in missing]

    def _is_left(self, voter: Voter, now: float) -> bool:
        if voter.status in (VoterStatus.NO_AGENT, VoterStatus.NOT_INSTALLED):
            return True
        return now - self._stopped_since.get(voter.name, now) >= _STOPPED_S
