"""Leader election: decides which controller leads, and under which epoch.

An epoch is a leadership term and also the fencing token: an agent accepts a `Desired` message only if its (epoch,
generation) is greater than the last one that it accepted. The election uses the controllers' retained presence (online
or offline) messages, the retained `Desired` messages, and the epochs that agents report as accepted.

A controller leads under an epoch greater than any that it has seen. If it sees another leader with a greater epoch, it
stands by until that leader is gone. If two leaders have the same epoch, the greater session ID wins.

A retained presence message with this controller's name but another session ID is left over from before a restart, so
the controller does not wait for that session. A live one with the same name comes from a "twin": a second controller
that was given that name by mistake. A twin is treated like any other controller.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.core.leader import text
from vagus_controller.core.leader.facts import RoleCause, RoleReason
from vagus_protocol.messages import ControllerPresence

# Epochs grow by one per change of leader, so a larger value in an unsigned message is an error or an attack. Choosing
# an epoch above it could exhaust the number range, after which agents would accept no more assignments.
MAX_PLAUSIBLE_EPOCH = 2**62
# Seconds that a leader must be gone before a standby takes over. This is longer than a broker takes to restart.
TAKEOVER_S = 5.0


class RoleChange(Struct, frozen=True):
    """A change of this controller's role or epoch, with the reason."""

    leads: bool
    epoch: int
    grounds: RoleReason

    @property
    def reason(self) -> str:
        return text.describe(self.grounds)


class Leadership:
    def __init__(self, name: str, session: str) -> None:
        self.name = name
        self.session = session
        self.leads = False
        self.epoch = 0
        self.grounds = RoleReason(RoleCause.STARTING)
        self._max_epoch = 0
        self._others: dict[str, ControllerPresence] = {}
        # The controllers that have announced themselves since this one connected to the broker. The others are known
        # only from retained messages, which may be out of date.
        self._fresh: set[str] = set()
        self._vacant_since: float | None = None

    @property
    def reason(self) -> str:
        return text.describe(self.grounds)

    @property
    def running(self) -> list[str]:
        """The names of all controllers that are online, starting with this one."""
        return [self.name, *(name for name, other in self._others.items() if other.online and name != self.name)]

    def record_epoch(self, epoch: int) -> None:
        """Record an epoch from a trusted source: a signed message or this controller's own disk."""
        self._max_epoch = max(self._max_epoch, epoch)

    def record_untrusted_epoch(self, epoch: int) -> None:
        """Record an epoch from an unsigned `Observed` or presence message, unless it is implausibly large."""
        if epoch <= MAX_PLAUSIBLE_EPOCH:
            self.record_epoch(epoch)

    def new_session(self) -> None:
        """Distrust earlier presence messages after a reconnect: a restarted broker may show a dead leader as online."""
        self._fresh.clear()

    def on_presence(self, presence: ControllerPresence, *, fresh: bool = True) -> RoleChange | None:
        """Handle an online or offline message from another controller, or from an earlier run of this one.

        `fresh` is true for a live message and false for a retained one.
        """
        if presence.session == self.session:
            return None
        if fresh:
            self._fresh.add(presence.controller)
        self.record_untrusted_epoch(presence.epoch)
        self._others[presence.controller] = presence
        if not (self.leads and presence.online and presence.leader):
            return None
        if (presence.epoch, presence.session) > (self.epoch, self.session):
            return self._stand_by(RoleReason(RoleCause.OUTRANKED, presence.controller, presence.epoch, self.epoch))
        if presence.epoch == self.epoch:
            # Start a new epoch, so that the other leader's assignments cannot be confused with this one's.
            return self._lead(RoleReason(RoleCause.COLLISION, presence.controller, self.epoch))
        return None

    def demote_twin(self) -> None:
        """If a second controller has the same name as this one, assume that it does not lead until it says so again.

        That controller has just been told that this one is running, and will answer if it leads.
        """
        twin = self._others.get(self.name)
        if twin is not None:
            self._others[self.name] = replace(twin, leader=False)

    def on_refused(self, refused_epoch: int, accepted_epoch: int) -> RoleChange | None:
        """Handle an agent that refused a `Desired` message because it has accepted a newer epoch."""
        self.record_untrusted_epoch(accepted_epoch)
        if not self.leads or refused_epoch != self.epoch or not self.epoch < accepted_epoch <= self._max_epoch:
            return None
        if self._leader() is not None:
            return self._stand_by(RoleReason(RoleCause.FENCED, theirs=accepted_epoch, ours=self.epoch))
        return self._lead(RoleReason(RoleCause.ORPHANED_EPOCH, theirs=accepted_epoch))

    def on_shared_epoch(self, node: str) -> RoleChange | None:
        """Start a new epoch (leadership term), because `node` obeys another controller process in the current one."""
        return self._lead(RoleReason(RoleCause.SHARED_EPOCH, node, self.epoch)) if self.leads else None

    def tick(self, now: float, connected: bool) -> RoleChange | None:
        """Take the lead if no controller has it. Call this only after all retained messages have arrived."""
        if self.leads or not connected:
            self._vacant_since = None
            return None
        leader = self._leader()
        if leader is not None and leader.controller in self._fresh:
            self._vacant_since = None
            self.grounds = RoleReason(RoleCause.OTHER_LEADS, leader.controller, leader.epoch)
            return None
        if self._vacant_since is None:
            self._vacant_since = now
        others = [other for name, other in self._others.items() if name != self.name or self._has_twin()]
        # Each standby waits longer the more controllers have a higher session ID. Otherwise two standbys would take
        # over at the same moment.
        ahead = sum(other.online and other.session > self.session for other in others)
        if others and now - self._vacant_since < TAKEOVER_S * (1 + ahead):
            return None
        if leader is not None:
            return self._lead(RoleReason(RoleCause.LEADER_SILENT, leader.controller, leader.epoch))
        return self._lead(RoleReason(RoleCause.VACANT))

    def _leader(self) -> ControllerPresence | None:
        """Return the presence of another controller that claims to lead, or None."""
        others = [
            other
            for other in self._others.values()
            if other.online and other.leader and (other.controller != self.name or self._has_twin())
        ]
        return max(others, key=lambda presence: presence.epoch, default=None)

    def _has_twin(self) -> bool:
        """Return whether another running controller uses this controller's name."""
        return self.name in self._fresh and self._others[self.name].online

    def _lead(self, grounds: RoleReason) -> RoleChange:
        self.leads, self.epoch, self.grounds = True, self._max_epoch + 1, grounds
        self._max_epoch = self.epoch
        return RoleChange(True, self.epoch, grounds)

    def _stand_by(self, grounds: RoleReason) -> RoleChange:
        self.leads, self.grounds, self._vacant_since = False, grounds, None
        return RoleChange(False, self.epoch, grounds)
