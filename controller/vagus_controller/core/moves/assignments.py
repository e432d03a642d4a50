"""Builds the signed `Desired` message that assigns a node its path to each peer.

The module also tracks whether a node needs a new message, and whether the node has answered the last message.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import asdict, replace

from vagus_controller.config import ReportConfig
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node_keys import NodeKeys
from vagus_controller.core.fleet.pair import ordered
from vagus_controller.core.fleet.sleep import SleepPlan
from vagus_protocol.messages import Assignment, CheckOrder, CheckTrial, Desired, Observed, ReportSettings, RestartOrder
from vagus_protocol.signing import seal

Term = tuple[int, int]


class NodeChecks(NamedTuple):
    """A node's checks and trials, as in `Desired`. With `is_needed`, even a node without peers gets a message."""

    orders: tuple[CheckOrder, ...] | None = ()
    trials: tuple[CheckTrial, ...] = ()
    is_needed: bool = False


_NO_CHECKS: Final = NodeChecks()


class SentDesired(NamedTuple):
    """The latest `Desired` message sent to a node.

    `assignments` has no reasons, because a new reason needs no new message. `term` is the message's (epoch,
    generation). `restart` is the ID of the message's order to restart tailscaled, or "".
    """

    payload: bytes
    assignments: dict[str, Assignment]
    term: Term
    report: ReportSettings | None = None
    restart: str = ""
    checks: NodeChecks = _NO_CHECKS


class Assignments:
    def __init__(self, fleet_name: str, controller: str, fleet_key: bytes, session: str = "") -> None:
        self._fleet_name = fleet_name
        self._controller = controller
        self._session = session
        self.keys = NodeKeys(fleet_key)
        self._generation = 0
        self.sent: dict[str, SentDesired] = {}
        self._report: ReportSettings | None = None
        # The nodes that were sent the fleet's report settings. If the operator removes those settings, these nodes need
        # a new message even if they have no peers.
        self.reporting: set[str] = set()

    def set_report(self, report: ReportConfig) -> bool:
        """Store the fleet's report settings and return whether they changed."""
        previous, self._report = self._report, None if report == ReportConfig() else ReportSettings(**asdict(report))
        return self._report != previous

    def start_epoch(self) -> None:
        """Start a new epoch (leadership term), in which every node must be sent its assignments again."""
        self._generation = 0
        self.sent.clear()

    def renew(
        self,
        node: str,
        fleet: Fleet,
        failover: FailoverPolicy,
        epoch: int,
        orders: int = 0,
        *,
        force: bool = False,
        restart: str = "",
        sleep: SleepPlan | None = None,
        checks: NodeChecks = _NO_CHECKS,
    ) -> tuple[SentDesired, bool] | None:
        """Build the node's `Desired` message from the paths assigned to its pairs.

        Return the message and whether the message is new. Return None if there is nothing to send. `orders` is the
        version number of the state published for the next leader (`leader/orders.py`). If `force` is true, a new
        message is built even if nothing has changed.
        """
        state = fleet.nodes.get(node)
        if state is None or state.presence is None:
            return None
        if self._report is not None:
            self.reporting.add(node)
        previous = self.sent.get(node)
        concerns_restart = bool(restart or (previous and previous.restart))
        if not (state.presence.peers or node in self.reporting or concerns_restart or checks.is_needed):
            return None
        assignments = {}
        for peer in state.presence.peers:
            if not peer.paths:
                # A real agent lists at least one path for each peer, but a malformed message must not crash the
                # controller.
                continue
            pair = ordered(node, peer.name)
            intent = failover.intent(fleet, pair)
            path = intent.path if intent.path in peer.paths else peer.paths[0]
            trial = intent.trial_from != "" and path == intent.path
            may_sleep = sleep is not None and pair in sleep.sleeping
            witness = sleep is not None and pair in sleep.witnesses
            assignments[peer.name] = Assignment(
                path=path,
                reason=intent.reason,
                origin=intent.origin,
                trial=trial,
                drill=trial and intent.drill,
                permit=not trial and failover.permits.covers(pair),
                copy=failover.permits.allows_copies(pair),
                may_sleep=may_sleep,
                witness=witness,
                home=sleep.homes[peer.name] if sleep is not None and (may_sleep or witness) else "",
            )
        summary = {peer: replace(assignment, reason="", drill=False) for peer, assignment in assignments.items()}
        sent_before = previous and (previous.assignments, previous.report, previous.restart, previous.checks)
        if previous is not None and sent_before == (summary, self._report, restart, checks) and not force:
            return previous, False
        self._generation += 1
        desired = Desired(
            v=1,
            fleet=self._fleet_name,
            node=node,
            controller=self._controller,
            session=self._session,
            epoch=epoch,
            generation=self._generation,
            assignments=assignments,
            orders=orders,
            report=self._report,
            restart_tailscaled=RestartOrder(id=restart) if restart else None,
            checks=checks.orders,
            check_trials=checks.trials,
        )
        sent = self.sent[node] = SentDesired(
            seal(desired, self.keys.key(node)), summary, (epoch, self._generation), self._report, restart, checks
        )
        return sent, True

    def has_answered(self, observed: Observed) -> bool:
        """Return whether the node has accepted or refused its latest `Desired` message."""
        sent = self.sent.get(observed.node)
        accepted, refused = (observed.epoch, observed.generation), (observed.refused_epoch, observed.refused_generation)
        return sent is None or accepted >= sent.term or refused == sent.term

    def is_contested(self, observed: Observed, epoch: int) -> bool:
        """Return whether the node ignores this controller, because it follows another controller with the same `epoch`.

        Two controllers can end up with the same epoch (leadership term) in two ways. A controller and the broker may
        both have lost their record of the epoch. Or a controller was cut off, and did not see that the epoch was in
        use.
        """
        sent = self.sent.get(observed.node)
        if sent is None or not observed.epoch == sent.term[0] == epoch:
            return False
        refused = (observed.refused_epoch, observed.refused_generation)
        return observed.generation > sent.term[1] or refused == sent.term
