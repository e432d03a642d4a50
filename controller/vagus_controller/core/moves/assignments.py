"""Builds each node's signed `Desired` message, and tracks when it must be resent and whether it was answered."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import asdict

from vagus_controller.config import Report
from vagus_controller.core.failover.policy import Failover
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.pair import ordered
from vagus_protocol.messages import Assignment, Desired, Observed, Origin, ReportSettings
from vagus_protocol.signing import node_key, seal

Term = tuple[int, int]


class Told(NamedTuple):
    """The latest `Desired` message sent to a node.

    `words` maps each peer to (path, origin, trial, permit). `term` is the message's (epoch, generation).
    """

    payload: bytes
    words: dict[str, tuple[str, Origin, bool, bool]]
    term: Term
    report: ReportSettings | None = None


class Assignments:
    def __init__(self, fleet_name: str, controller: str, fleet_key: bytes, session: str = "") -> None:
        self._fleet_name = fleet_name
        self._controller = controller
        self._session = session
        self._fleet_key = fleet_key
        self._keys: dict[str, bytes] = {}
        self._generation = 0
        self.told: dict[str, Told] = {}
        self._report: ReportSettings | None = None
        # The nodes that were sent report settings. They need a message when those are removed, even if they have no
        # peers.
        self.reporting: set[str] = set()

    def set_report(self, report: Report) -> bool:
        """Store the fleet's report settings and return whether they changed."""
        before, self._report = self._report, None if report == Report() else ReportSettings(**asdict(report))
        return self._report != before

    def begin_epoch(self) -> None:
        """Start a new epoch, in which every node must be sent its assignments again."""
        self._generation = 0
        self.told.clear()

    def renew(
        self, node: str, fleet: Fleet, failover: Failover, epoch: int, orders: int = 0, *, anew: bool = False
    ) -> tuple[Told, bool] | None:
        """Build the node's `Desired` message from the intents of its pairs.

        Return the message and whether it is new, or None if there is nothing to send. `orders` is the generation of the
        standing orders. `anew` forces a new message even if nothing changed.
        """
        state = fleet.nodes.get(node)
        if state is None or state.presence is None:
            return None
        if self._report is not None:
            self.reporting.add(node)
        if not state.presence.peers and node not in self.reporting:
            return None
        assignments = {}
        for peer in state.presence.peers:
            if not peer.paths:
                # Agents never offer a peer without paths, but a malformed presence must not crash the controller.
                continue
            pair = ordered(node, peer.name)
            intent = failover.intent(fleet, pair)
            path = intent.path if intent.path in peer.paths else peer.paths[0]
            trial = intent.trial_from != "" and path == intent.path
            drill = trial and intent.drill
            permit = not trial and failover.permits.cover(pair)
            assignments[peer.name] = Assignment(
                path=path, reason=intent.reason, origin=intent.origin, trial=trial, drill=drill, permit=permit
            )
        words = {peer: (word.path, word.origin, word.trial, word.permit) for peer, word in assignments.items()}
        known = self.told.get(node)
        if known is not None and known.words == words and known.report == self._report and not anew:
            return known, False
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
        )
        told = self.told[node] = Told(seal(desired, self.key(node)), words, (epoch, self._generation), self._report)
        return told, True

    def answered(self, observed: Observed) -> bool:
        """Return whether the node has accepted or refused its latest `Desired` message."""
        told = self.told.get(observed.node)
        taken, refused = (observed.epoch, observed.generation), (observed.refused_epoch, observed.refused_generation)
        return told is None or taken >= told.term or refused == told.term

    def contested(self, observed: Observed, epoch: int) -> bool:
        """Return whether the node follows another controller under the same `epoch`, and so ignores this one.

        An epoch can be used twice if both the controller and the broker forgot it, or if the controller was cut off.
        """
        told = self.told.get(observed.node)
        if told is None or not observed.epoch == told.term[0] == epoch:
            return False
        refused = (observed.refused_epoch, observed.refused_generation)
        return observed.generation > told.term[1] or refused == told.term

    def key(self, node: str) -> bytes:
        key = self._keys.get(node)
        if key is None:
            key = self._keys[node] = node_key(self._fleet_key, node)
        return key
