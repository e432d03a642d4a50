"""Orders restarts of tailscaled, and follows each one to its result.

The cluster and the monitored nodes each have a queue, in which one node restarts at a time.

| state | next state | when |
| --- | --- | --- |
| ordered | restarted, failed or refused | The node answers. |
| ordered | unanswered or withdrawn | No answer came in `ANSWER_S`. |
| restarted | helped | Packets pass through Tailscale, and its address, routes and rule are in place. |
| restarted | did not help | That did not happen in `RECOVERY_S`. |

An order is in the node's `Desired` message only while it is unanswered and its reasons still hold. A controller never
repeats an order of an earlier leader or run. A withdrawn order still blocks its queue until it times out, because
the node may already be carrying it out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import Final

from vagus_controller.core.detect.link.tailnet import fresh_report, is_connected
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.failover.decision import Situation
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves.plans import UNDER_WAY
from vagus_controller.core.outbox import Outbox
from vagus_controller.core.repair import text
from vagus_controller.core.repair.attempts import AUTOMATIC, MAX_ATTEMPTS, MAX_KEPT, WINDOW_S, Attempt
from vagus_controller.core.repair.backup import has_proven_backup, may_fail_over
from vagus_controller.core.repair.evidence import (
    FAILED_UNIT,
    LOST_SETUP,
    NO_TRAFFIC,
    Hindrance,
    Objection,
    carries_traffic,
    find_witnesses,
    symptom_of,
)
from vagus_controller.models.records import LedgerEntry, Refused, RestartView
from vagus_faults.observation import RepairNote
from vagus_faults.specs.tailscale import BROKEN_TAILSCALE, TAILSCALE_ROUTING
from vagus_protocol.messages import Report, RestartOutcome, RestartState
from vagus_protocol.tailscale_gaps import justify_restart

# Seconds for which the evidence must hold. An upgrade of Tailscale ends sooner, and the peers need up to two minutes to
# notice that the coordination server is gone.
STUCK_S: Final = 180.0
# Seconds to wait for the node's answer. The node itself gives up on its checks and the restart after 250 s.
ANSWER_S: Final = 270.0
# Seconds in which a new tailscaled must carry packets. It usually needs less than 10 s.
RECOVERY_S: Final = 90.0
# Seconds before a node that has refused an order gets another one.
RETRY_S: Final = 1800.0
# Seconds between two checks of the nodes with a symptom. Each check reads the reports of all their peers.
_REVIEW_S: Final = 2.0
# Seconds in which an agent tells a hanging tailscaled from a stopped one, and all of its peers notice the outage.
_DIAGNOSIS_S: Final = 20.0
# Seconds for which a machine's fault stays open after the restart that has ended it.
_CLEARING_S: Final = 90.0
_STATE_AFTER: Final = {RestartOutcome.RESTARTED: RestartState.RESTARTED, RestartOutcome.FAILED: RestartState.FAILED}


class Restarts:
    """`publish(node, now)` publishes `attempts` for the next leader, and then the node's `Desired` message.

    `on_result` receives each finished restart, and whether vagus plans another attempt.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: FailoverPolicy,
        machines: MachineDetector,
        outbox: Outbox,
        situation: Callable[[float], Situation],
        publish: Callable[[str, float], None],
        on_result: Callable[[RestartView, bool], None],
    ) -> None:
        self._fleet = fleet
        self._failover = failover
        self._machines = machines
        self._outbox = outbox
        self._situation = situation
        self._publish = publish
        self._on_result = on_result
        # Oldest first. The unfinished ones come last.
        self.attempts: tuple[Attempt, ...] = ()
        # The nodes whose tailscaled has a symptom, and since when the evidence for a restart has held.
        self._suspects: dict[str, float | None] = {}
        self._review_at = 0.0
        # The nodes whose last restart did not help, and that have carried no traffic since. This outlasts `attempts`.
        self._uncured: set[str] = set()
        # When each tailscaled stopped answering its agent.
        self._silent_since: dict[str, float] = {}
        # By node: the ID of the order in its `Desired` message, and of the last one that this controller took out.
        self._offered: dict[str, str] = {}
        self._withdrawn: dict[str, str] = {}
        # The ledger entry of each node's unfinished attempt, if this controller ordered it.
        self._entries: dict[str, LedgerEntry] = {}
        self._id_prefix = ""
        self._count = 0

    def on_report(self, report: Report, now: float) -> None:
        node = report.node
        if node in self._uncured and carries_traffic(self._fleet, node, now):
            self._uncured.remove(node)
        if report.tailscale is not None and report.tailscale.error:
            self._silent_since.setdefault(node, now)
        else:
            self._silent_since.pop(node, None)
        if node not in self._suspects and (symptom_of(report) or self._is_undiagnosed(node, now)):
            self._suspects[node], self._review_at = None, now

    def _is_undiagnosed(self, node: str, now: float) -> bool:
        return node in self._silent_since and now - self._silent_since[node] < _DIAGNOSIS_S

    def note_for(self, node: str, now: float) -> RepairNote | None:
        """Return what the node's machine faults should say about a restart. They outlast the symptom."""
        if self._is_restarting(node):
            return self._note(node, None)
        recent = takewhile(lambda each: not each.is_finished or now - each.since < _CLEARING_S, reversed(self.attempts))
        if node not in self._suspects and any(
            (each.node, each.state) == (node, RestartState.HELPED) for each in recent
        ):
            return RepairNote(text.restarted(node), is_planned=True)
        return self._fleet.repair_notes.get(node)

    def start_term(self, session: str, epoch: int) -> None:
        self._id_prefix, self._offered = f"{session}-{epoch}", {}

    def adopt(self, attempts: tuple[Attempt, ...]) -> None:
        """Take over the attempts of another leader or an earlier run."""
        for entry in self._entries.values():
            self._outbox.outcome(entry, text.HANDED_OVER)
        self._offered, self._entries = {}, {}
        self._store(attempts)
        last_states = {each.node: each.state for each in self.attempts if each.counts and each.is_finished}
        self._uncured = {node for node, state in last_states.items() if state is not RestartState.HELPED}

    def order_for(self, node: str) -> str:
        """Return the ID of the order that belongs in the node's `Desired` message, or ""."""
        return self._offered.get(node, "")

    def views(self, now: float) -> tuple[RestartView, ...]:
        return tuple(_view(attempt, now) for attempt in reversed(self.attempts))

    @property
    def _running(self) -> list[Attempt]:
        return list(takewhile(lambda each: not each.is_finished, reversed(self.attempts)))

    def _is_restarting(self, node: str) -> bool:
        return any(each.node == node for each in self._running)

    def _is_peripheral(self, node: str) -> bool:
        return monitoring.is_peripheral(self._fleet, node)

    def _ahead_of(self, node: str) -> Attempt | None:
        """Return the unfinished attempt in the node's queue."""
        is_peripheral = self._is_peripheral(node)
        return next((each for each in self._running if self._is_peripheral(each.node) == is_peripheral), None)

    def _store(self, attempts: Iterable[Attempt]) -> None:
        """Replace `attempts`. If there are too many, forget those of monitored nodes first."""
        kept = sorted(attempts, key=lambda each: not each.is_finished)
        while len(kept) > MAX_KEPT:
            kept.remove(next((each for each in kept if each.is_finished and self._is_peripheral(each.node)), kept[0]))
        self.attempts = tuple(kept)

    # --- ordering ----------------------------------------------------------------------------------------------------

    def tick(self, now: float, *, leads: bool) -> None:
        for attempt in self._running if leads else ():
            self._follow(attempt, now)
        if self.attempts and self.attempts[0].is_finished and now - self.attempts[0].since >= WINDOW_S:
            self.attempts = self.attempts[1:]
        if self._suspects and now >= self._review_at:
            self._review_at = now + _REVIEW_S
            self._review(now, leads=leads)

    def order(self, node: str, who: str, reason: str, now: float) -> RestartView:
        """Order a restart for an operator, who needs no witnesses and is not stopped by a pause."""
        if node not in self._fleet.nodes:
            raise KeyError(node)
        if (ahead := self._ahead_of(node)) is not None:
            raise Refused(text.busy(ahead.node))
        if (hindrance := self._node_hindrance(node, now)) is not None:
            raise Refused(text.cannot_restart(node, hindrance))
        return _view(self._start(node, who, reason.strip() or text.BY_OPERATOR, (), now), now)

    def _review(self, now: float, *, leads: bool) -> None:
        situation, ready = self._situation(now), []
        for node, since in list(self._suspects.items()):
            report = self._fleet.nodes[node].report if node in self._fleet.nodes else None
            if report is not None and self._is_restarting(node):
                # The symptom ends with the old process, and the owner must not be told to restart the new one.
                self._fleet.repair_notes[node], self._suspects[node] = self._note(node, None), None
                continue
            if report is not None and self._may_become_due(report, situation, now):
                self._fleet.repair_notes[node] = RepairNote(text.planned_if_hung(node, STUCK_S), is_planned=True)
                self._suspects[node] = None
                continue
            if report is None or not symptom_of(report):
                self._fleet.repair_notes.pop(node, None)
                del self._suspects[node]
                continue
            hindrance = self._automatic_hindrance(report, situation, now)
            is_due = leads and hindrance is None
            self._suspects[node] = (now if since is None else since) if is_due else None
            self._fleet.repair_notes[node] = self._note(node, hindrance)
            if is_due and since is not None and now - since >= STUCK_S:
                ready.append((since, node, report))
        for since, node, report in sorted(ready, key=lambda each: each[:2]):
            if self._ahead_of(node) is not None:
                continue
            witnesses = find_witnesses(self._fleet, report, now)
            assert not isinstance(witnesses, Objection)
            evidence = text.evidence(node, [peer.node for peer in witnesses])
            self._start(node, AUTOMATIC, text.reason(node, symptom_of(report), now - since), evidence, now)

    def _may_become_due(self, report: Report, situation: Situation, now: float) -> bool:
        """Return whether tailscaled has only just stopped answering, and only evidence is missing for a restart."""
        node, repair = report.node, report.repair
        if not self._is_undiagnosed(node, now) or symptom_of(report) == FAILED_UNIT:
            return False
        if repair is None or not (repair.allowed and repair.attempts_left) or repair.refusal:
            return False
        if self._hold(node, situation) or self._limit(node, now):
            return False
        hindrance = self._automatic_hindrance(report, situation, now)
        is_unnoticed = hindrance in (RestartOutcome.CARRIES_TRAFFIC, Objection.NO_WITNESS)
        return is_unnoticed or (hindrance is None and not repair.symptom)

    def _note(self, node: str, hindrance: Hindrance | None) -> RepairNote:
        """Return what the incident should say about a restart of the node's tailscaled."""
        if self._is_restarting(node):
            return RepairNote(text.restarting(node), is_planned=True)
        if hindrance is None:
            states = [each.state for each in self.attempts if each.node == node]
            is_retry = bool(states) and states[-1] is not RestartState.HELPED
            return RepairNote(text.planned(node, STUCK_S, is_retry=is_retry), is_planned=True)
        is_allowed = hindrance is not RestartOutcome.NOT_ALLOWED
        return RepairNote(text.not_planned(node, hindrance), is_held_back=is_allowed)

    def _start(self, node: str, who: str, reason: str, evidence: tuple[str, ...], now: float) -> Attempt:
        self._count += 1
        attempt = Attempt(f"{self._id_prefix}-{self._count}", node, who, RestartState.ORDERED, now)
        self._offered[node] = attempt.id
        self._store((*self.attempts, attempt))
        self._outbox.save()
        self._publish(node, now)
        self._entries[node] = self._outbox.decision(who, "restart", node, reason, evidence=evidence, outcome=UNDER_WAY)
        return attempt

    # --- reasons not to restart --------------------------------------------------------------------------------------

    def _node_hindrance(self, node: str, now: float) -> Hindrance | None:
        """Return why nobody, not even an operator, can restart the node's tailscaled now."""
        report = fresh_report(self._fleet, node, now)
        if report is None or not self._fleet.connected:
            return Objection.NOT_REPORTING
        if report.repair is None or report.tailscale is None:
            return Objection.OLD_AGENT
        if not report.repair.allowed:
            return RestartOutcome.NOT_ALLOWED
        if risk := self._risk(report, now):
            return risk
        if report.repair.refusal is RestartOutcome.UNIT_STOPPED and symptom_of(report) == FAILED_UNIT:
            return Objection.LEAVES_FAILED_UNIT
        return report.repair.refusal or (None if report.repair.attempts_left else RestartOutcome.LIMIT_REACHED)

    def _risk(self, report: Report, now: float) -> Hindrance | None:
        """Return how a restart could cut traffic that flows now."""
        if symptom_of(report) != LOST_SETUP:
            return RestartOutcome.CARRIES_TRAFFIC if carries_traffic(self._fleet, report.node, now) else None
        if not is_connected(report.tailscale):
            return Objection.NO_COORDINATION
        return None if has_proven_backup(self._fleet, self._failover, report, now) else Objection.NO_BACKUP

    def _automatic_hindrance(self, report: Report, situation: Situation, now: float) -> Hindrance | None:
        node = report.node
        if hindrance := self._node_hindrance(node, now) or self._hold(node, situation) or self._limit(node, now):
            return hindrance
        if symptom_of(report) == NO_TRAFFIC and node in self._uncured:
            return Objection.DID_NOT_HELP
        if symptom_of(report) == LOST_SETUP:
            if self._machines.ignores(node, TAILSCALE_ROUTING, BROKEN_TAILSCALE):
                return Objection.IGNORED
            if not may_fail_over(self._fleet, self._failover, situation, report, now):
                return Objection.NO_FAILOVER
        witnesses = find_witnesses(self._fleet, report, now)
        return witnesses if isinstance(witnesses, Objection) else None

    def _limit(self, node: str, now: float) -> Hindrance | None:
        past = [each for each in self.attempts if each.node == node and each.is_finished]
        if sum(each.counts for each in past) >= MAX_ATTEMPTS:
            return RestartOutcome.LIMIT_REACHED
        if past and past[-1].state is RestartState.REFUSED and now - past[-1].since < RETRY_S:
            return Objection.REFUSED_RECENTLY
        return None

    def _hold(self, node: str, situation: Situation) -> Objection | None:
        state = self._fleet.nodes[node]
        if situation.controller.state != "connected":
            return Objection.NO_CONTACT
        if state.presence is not None and not state.presence.automatic:
            return Objection.OPT_OUT
        if situation.paused(node) is not None:
            return Objection.PAUSE
        return Objection.WINDOW if self._failover.windows.covering(node, state.site, situation.wall) else None

    # --- following an order ------------------------------------------------------------------------------------------

    def _follow(self, attempt: Attempt, now: float) -> None:
        # Without reports, silence proves nothing. Give the node its full time once the controller is connected again.
        waited_s = now - max(attempt.since, self._fleet.session_at or attempt.since)
        report = fresh_report(self._fleet, attempt.node, now)
        answer = report.repair.last if report is not None and report.repair is not None else None
        if attempt.state is RestartState.RESTARTED:
            is_broken = report is not None and report.tailscale is not None and justify_restart(report.tailscale.gaps)
            if not is_broken and carries_traffic(self._fleet, attempt.node, now):
                self._advance(attempt, RestartState.HELPED, now)
            elif waited_s >= RECOVERY_S:
                attempt = attempt._replace(detail=text.STILL_BROKEN * is_broken)
                self._advance(attempt, RestartState.DID_NOT_HELP if report else RestartState.UNANSWERED, now)
        elif answer is not None and answer.id == attempt.id:
            state = _STATE_AFTER.get(answer.outcome, RestartState.REFUSED)
            self._advance(attempt._replace(answer=answer.outcome, detail=answer.detail), state, now)
        elif waited_s >= ANSWER_S:
            is_withdrawn = self._withdrawn.get(attempt.node) == attempt.id and report is not None
            self._advance(attempt, RestartState.WITHDRAWN if is_withdrawn else RestartState.UNANSWERED, now)
        elif attempt.node in self._offered and self._is_obsolete(attempt, report, now):
            self._withdraw(attempt.node, now)

    def withdraw(self, now: float) -> None:
        """Take each unanswered order out of its node's `Desired` message, so that the node cannot act on it later."""
        for node in list(self._offered):
            self._withdraw(node, now)

    def _withdraw(self, node: str, now: float) -> None:
        self._withdrawn[node] = self._offered.pop(node)
        self._publish(node, now)

    def _is_obsolete(self, attempt: Attempt, report: Report | None, now: float) -> bool:
        if report is None or self._risk(report, now):
            return True
        if attempt.who != AUTOMATIC:
            return False
        is_held = self._hold(attempt.node, self._situation(now)) is not None
        return is_held or not symptom_of(report) or isinstance(find_witnesses(self._fleet, report, now), Objection)

    def _advance(self, attempt: Attempt, state: RestartState, now: float) -> None:
        attempt = attempt._replace(state=state, since=now)
        self._store(attempt if each.id == attempt.id and not each.is_finished else each for each in self.attempts)
        self._offered.pop(attempt.node, None)
        self._outbox.save()
        self._publish(attempt.node, now)
        if not attempt.is_finished:
            return
        if attempt.counts and state is not RestartState.HELPED:
            self._uncured.add(attempt.node)
        entry = self._entries.pop(attempt.node, None)
        if entry is None:
            self._outbox.decision(attempt.who, "restart", attempt.node, text.INHERITED, outcome=text.outcome(attempt))
        else:
            self._outbox.outcome(entry, text.outcome(attempt))
        if attempt.node in self._suspects:
            self._suspects[attempt.node], self._review_at = None, now
        report = fresh_report(self._fleet, attempt.node, now)
        self._on_result(_view(attempt, now), report is not None and self._will_retry(report, now))

    def _will_retry(self, report: Report, now: float) -> bool:
        return bool(symptom_of(report)) and self._automatic_hindrance(report, self._situation(now), now) is None


def _view(attempt: Attempt, now: float) -> RestartView:
    return RestartView(
        id=attempt.id,
        node=attempt.node,
        who=attempt.who,
        state=attempt.state.value,
        finished=attempt.is_finished,
        text=text.describe(attempt),
        advice=text.next_step(attempt),
        age_s=max(now - attempt.since, 0.0),
    )
