"""Leader election: decides which controller is the leader, and in which epoch.

An epoch is the number of a leadership term. The generation numbers the messages within one epoch. An agent accepts a
`Desired` message only if its (epoch, generation) is greater than in the last accepted message. Agents therefore ignore
an old leader: the epoch works as a fencing token.

The election has three inputs: the controllers' retained presence messages (online or offline), the retained `Desired`
messages, and the epochs that the agents report as accepted. The rules are:

  - A new leader chooses an epoch that is greater than every epoch it has seen.
  - A leader that sees another leader with a greater epoch becomes a standby, until the other leader is gone.
  - If two leaders have the same epoch, the leader with the greater session ID wins.

A controller gets a new session ID whenever it starts. After a restart, the controller may find a retained presence
message with its own name and its old session ID. The controller does not wait for that old session.

A live presence message with this controller's name and another session ID comes from a "twin". A twin is a second
controller that was given the same name by mistake. A twin is treated like any other controller.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.core.leader import text
from vagus_controller.core.leader.facts import RoleCause, RoleReason
from vagus_protocol.messages import ControllerPresence

# The epoch grows by one with each change of leader. An epoch above this limit in an unsigned message is therefore an
# error or an attack, and is ignored. Otherwise the next leader would choose an even higher epoch and could run out of
# numbers. The agents would then accept no more assignments.
MAX_PLAUSIBLE_EPOCH = 2**62
# A standby takes over when the leader has been gone for this many seconds. A broker restart takes less time.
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
        # The controllers that have sent a live presence message since this controller connected to the broker. All
        # other controllers are known only from retained messages, which may be out of date.
        self._fresh: set[str] = set()
        self._vacant_since: float | None = None

    @property
    def reason(self) -> str:
        return text.describe(self.grounds)

    @property
    def running(self) -> list[str]:
        """The names of all controllers that are online, starting with this one."""
        return [self.name, *(name for name, other in self._others.items() if other.online and name != self.name)]

    @property
    def highest_epoch(self) -> int:
        return self._max_epoch

    def record_epoch(self, epoch: int) -> None:
        """Record a leader's term number from a trusted source: a signed message or this controller's own disk."""
        self._max_epoch = max(self._max_epoch, epoch)

    def record_untrusted_epoch(self, epoch: int) -> None:
        """Record a leader's term number from an unsigned message, unless the number is implausibly large."""
        if epoch <= MAX_PLAUSIBLE_EPOCH:
            self.record_epoch(epoch)

    def new_session(self) -> None:
        """Stop trusting the presence messages from before a reconnect.

        A restarted broker may still show a dead leader as online.
        """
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
            # Both leaders use the same epoch (term number). Start a new epoch, so that agents can distinguish this
            # leader's messages from the other leader's.
            return self._lead(RoleReason(RoleCause.COLLISION, presence.controller, self.epoch))
        return None

    def demote_twin(self) -> None:
        """If a second controller (a twin) has this controller's name, stop counting the twin as the leader.

        The caller publishes this controller's presence right afterwards. If the twin really is the leader, the twin
        answers with a new presence message, and counts as the leader again.
        """
        twin = self._others.get(self.name)
        if twin is not None:
            self._others[self.name] = replace(twin, leader=False)

    def on_refused(self, refused_epoch: int, accepted_epoch: int) -> RoleChange | None:
        """Handle an agent that refused its path assignments because it has already followed a more recent leader."""
        self.record_untrusted_epoch(accepted_epoch)
        if not self.leads or refused_epoch != self.epoch or not self.epoch < accepted_epoch <= self._max_epoch:
            return None
        if self._leader() is not None:
            return self._stand_by(RoleReason(RoleCause.FENCED, theirs=accepted_epoch, ours=self.epoch))
        return self._lead(RoleReason(RoleCause.ORPHANED_EPOCH, theirs=accepted_epoch))

    def on_shared_epoch(self, node: str) -> RoleChange | None:
        """Start a new epoch (leadership term), because `node` follows another controller with the same epoch."""
        return self._lead(RoleReason(RoleCause.SHARED_EPOCH, node, self.epoch)) if self.leads else None

    def tick(self, now: float, connected: bool) -> RoleChange | None:
        """Become the leader if there is no leader. Call this only after all retained messages have arrived."""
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
        # Two standbys must not take over at the same moment. Each standby therefore waits an extra `TAKEOVER_S` for
        # every online controller that has a higher session ID.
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
