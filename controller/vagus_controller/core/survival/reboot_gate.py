"""Decides whether a node may go down now, from the prediction of its failure.

A calm node reports only every 10 s, so a member that has just died still looks healthy. A "yes" therefore counts only
once the nodes on which it rests have reported again after the question.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.failover.policy import Pair, Paths
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.state import ControllerState
from vagus_controller.core.survival import evidence, prediction, reboot_text
from vagus_controller.core.survival.prediction import Evidence, Failure, MemberEvidence, Prediction
from vagus_controller.models.survival import RebootReason, RebootView

# The reasons that mean that vagus cannot tell. Any other reason is a refusal.
_DOUBTS: Final = ("blind", "node-unseen", "quorum-unknown", "relay-unknown", "unconfirmed")


class RebootGate:
    """One question about `node`, asked at the monotonic time `asked_at`. `broker` is as for `evidence.gather`."""

    def __init__(self, engine: ControllerState, node: str, asked_at: float, broker: str = "") -> None:
        self._engine = engine
        self._node = node
        self._asked_at = asked_at
        self._broker = broker
        # Whether the last answer lacks only new reports to become "yes".
        self.is_waiting = False

    def answer(self, now: float, evaluated: Mapping[Pair, Paths] | None = None) -> RebootView:
        """Return the answer so far. Raises KeyError if the fleet is known not to have the node."""
        engine, node = self._engine, self._node
        self.is_waiting = False
        if not engine.fleet.connected or engine.observer.state != "connected":
            return self._view([reboot_text.blind()], reboot_text.BLIND)
        state = engine.fleet.nodes[node]
        fleet = evidence.gather(engine, now, self._broker, evaluated or {})
        fleet = replace(fleet, members=tuple(map(self._without_doubt, fleet.members)))
        outcome = prediction.predict(fleet, Failure("host", node, frozenset({node})))
        reasons = list(self._reasons(fleet, outcome))
        if not reasons and (unconfirmed := self._unconfirmed(fleet)):
            reasons, self.is_waiting = [reboot_text.unconfirmed(unconfirmed)], True
        notes = reboot_text.notes(outcome) if not reasons else ()
        return self._view(reasons, self._not_ready(state, now), notes)

    def _view(self, reasons: list[RebootReason], not_ready: str, notes: tuple[str, ...] = ()) -> RebootView:
        is_refused = any(reason.code not in _DOUBTS for reason in reasons)
        return RebootView(
            node=self._node,
            answer="no" if is_refused else "unknown" if reasons else "yes",
            reasons=tuple(reasons),
            notes=notes,
            not_ready=not_ready,
        )

    def _without_doubt(self, member: MemberEvidence) -> MemberEvidence:
        """The forecast trusts a member during an election. Here, only a member that serves reads counts."""
        voter = next((each for each in self._engine.quorum.findings.voters if each.name == member.name), None)
        if voter is None:
            return member if self._engine.cluster.current else replace(member, works=None)
        return replace(member, works=False) if voter.condition == "electing" or voter.absence else member

    def _reasons(self, fleet: Evidence, outcome: Prediction) -> Iterator[RebootReason]:
        node, quorum = self._node, outcome.quorum
        if quorum is not None and not quorum.survives:
            if quorum.voters - 1 < quorum.needed and any(member.name == node for member in fleet.members):
                yield reboot_text.too_few_members(node, quorum)
            else:
                others = [voter for voter in self._engine.quorum.findings.voters if voter.name != node]
                yield reboot_text.no_quorum(node, quorum, others)
        if outcome.relayed:
            yield reboot_text.relays(node, outcome.relayed)
        if not fleet.nodes[node].reports:
            yield reboot_text.unseen(node)
        elif fleet.nodes[node].relays and (unseen := self._unseen_peers(fleet)):
            yield reboot_text.relay_unknown(node, unseen)

    def _unseen_peers(self, fleet: Evidence) -> list[str]:
        """Return the nodes that may be using the relay unseen: their agent is silent, but they are not down."""
        verdicts, states = self._engine.liveness.verdicts, self._engine.fleet.nodes
        down = {name for name, verdict in verdicts.items() if verdict.state == LivenessState.DOWN}
        ends = {name for pair, connection in fleet.pairs.items() if len(connection.links) > 1 for name in pair}
        return [name for name in sorted(ends - down) if not fleet.nodes[name].reports and states[name].presence]

    def _must_confirm(self, fleet: Evidence) -> Iterator[str]:
        yield from (member.name for member in fleet.members)
        if fleet.nodes[self._node].relays:
            yield from (name for name, each in fleet.nodes.items() if each.relays)
        if not self._engine.fleet.nodes[self._node].reports_rarely:
            yield self._node

    def _unconfirmed(self, fleet: Evidence) -> list[str]:
        trusted = (name for name in sorted(fleet.nodes.keys() & self._must_confirm(fleet)) if fleet.nodes[name].reports)
        return [name for name in trusted if not self._is_new(self._engine.fleet.nodes[name])]

    def _is_new(self, state: NodeState) -> bool:
        """Return whether the node's last report was measured after the question, and has been evaluated."""
        etcd = state.report.etcd if state.report is not None else None
        voters = self._engine.quorum.findings.voters
        if any(voter.node == state.name and voter.report not in (None, etcd) for voter in voters):
            return False
        return state.report_at is not None and state.report_at - (etcd.age_s if etcd else 0.0) > self._asked_at

    def _not_ready(self, state: NodeState, now: float) -> str:
        engine, node = self._engine, self._node
        if not engine.fleet.is_fresh(state, now) or state.report is None or state.report.session != state.session:
            return reboot_text.not_reporting(node)
        if any(voter.node == node and voter.condition != "reads" for voter in engine.quorum.findings.voters):
            return reboot_text.member_not_ready(node)
        listed = engine.cluster.nodes.get(node)
        if listed is not None and not (listed.ready and engine.cluster.current):
            return reboot_text.kubernetes_not_ready(node)
        return ""
