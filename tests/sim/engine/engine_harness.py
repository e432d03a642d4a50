"""Test helpers: the core of a controller that is the leader, an in-memory outbox, and three scripted nodes.

Everything runs in virtual time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from vagus_controller.config import FailoverConfig
from vagus_controller.core.commands import Commands
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S, Engine
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import IncidentView, LedgerEntry, PlanRequest, PlanView, Severity
from vagus_controller.models.row_facts import EventFacts
from vagus_controller.models.views import PairView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import (
    Assignment,
    Desired,
    Observed,
    ObservedState,
    Verification,
)
from vagus_protocol.signing import node_key, open_sealed

KEY = b"k" * 32
NODES = ("a", "b", "c")
HOLD_S = 5.0


@lru_cache
def _open_desired(payload: bytes, node: str) -> Desired:
    desired = open_sealed(payload, node_key(KEY, node), "test", node)
    assert isinstance(desired, Desired)
    return desired


class MemoryOutbox:
    def __init__(self) -> None:
        self.retained: dict[str, bytes] = {}
        self.published: list[str] = []
        self.ledger: dict[int, LedgerEntry] = {}
        self.events: list[str] = []
        self.severities: dict[str, Severity] = {}
        self.saves = 0
        self.incident_views: dict[int, IncidentView] = {}
        self.notifications: list[Notification] = []
        self.incident_state = b""

    def publish(self, topic: str, payload: bytes) -> None:
        self.retained[topic] = payload
        self.published.append(topic)

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        self.events.append(f"{kind} {subject}: {text}")
        self.severities[self.events[-1]] = severity

    def event_with_facts(
        self, source: str, kind: str, subject: str, text: str, severity: Severity, facts: EventFacts
    ) -> None:
        self.event(source, kind, subject, text, severity)

    def notices(self, notices: Iterable[Notice]) -> None: ...
    def warn(self, who: str, text: str) -> None: ...
    def verdicts(self, verdicts: Iterable[Verdict]) -> None: ...
    def changed(self) -> None: ...

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = ""
    ) -> LedgerEntry:
        entry = LedgerEntry(
            id=len(self.ledger) + 1,
            at=0.0,
            who=who,
            action=action,
            subject=subject,
            reason=reason,
            evidence=tuple(evidence),
            outcome=outcome,
        )
        self.ledger[entry.id] = entry
        return entry

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        self.ledger[entry.id] = LedgerEntry(
            **{name: getattr(entry, name) for name in entry.__struct_fields__ if name != "outcome"}, outcome=outcome
        )

    def save(self) -> None:
        self.saves += 1

    def new_incident_id(self, above: int) -> int:
        return above + 1

    def incident(self, incident: IncidentView) -> None:
        self.incident_views[incident.id] = incident

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        """Record the notifications as delivered. Return an empty list, which means that none was dropped."""
        self.notifications += notifications
        return []

    def unsent(self) -> list[Notification]:
        return []

    def save_incidents(self, state: bytes) -> None:
        self.incident_state = state


class ControllerHarness:
    """The core of a controller that is the leader, with the nodes a, b and c.

    `dead` holds each (pair, path) that is down. `trial_response` sets how each node answers a trial, in which both ends
    test a new path before the move is confirmed.
    """

    def __init__(self, outbox: MemoryOutbox | None = None, name: str = "brain", **failover: Any) -> None:
        settings = {"failback_hold_s": HOLD_S} | failover
        self.config = build.config(name=name, failover=FailoverConfig(**settings))
        self.outbox = outbox or MemoryOutbox()
        self.now = 1000.0
        self.seq = 0
        self.dead: set[tuple[str, str]] = set()
        self.trial_response: dict[str, str] = dict.fromkeys(NODES, "verified")
        self.start()
        # A controller that has just connected waits before it trusts the nodes' reports. Let that time pass.
        self.run(10)

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.engine = Engine(self.config, KEY, session, self.outbox, self.now)
        self.commands = Commands(self.engine)
        if saved:
            assert self.engine.restore(saved, self.now) == ""
        self.connect()

    def connect(self) -> None:
        self.engine.on_session(True, "", self.now)
        for node in NODES:
            self.receive(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))
        for topic, payload in list(self.outbox.retained.items()):
            self.engine.on_message(topic, payload, self.now)
        self.report()
        self.engine.on_settled(self.now)

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        self.engine.on_message(topics.node("test", node, leaf), encode(message), self.now)

    def links(self, node: str) -> tuple[Any, ...]:
        peers = [peer for peer in NODES if peer != node]
        return tuple(
            build.link(peer, path, "down" if ("--".join(sorted((node, peer))), path) in self.dead else "up")
            for peer in peers
            for path in build.PATHS
        )

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            self.seq += 1
            self.receive(node, "report", build.report(node, self.seq, links=self.links(node), event_seq=self.seq))

    def event(self, node: str, peer: str) -> None:
        self.seq += 1
        links = tuple(link for link in self.links(node) if link.peer == peer)
        self.receive(node, "event", build.event(node, peer, *links, seq=self.seq))

    def desired(self, node: str, outbox: MemoryOutbox | None = None) -> Desired:
        payload = (outbox or self.outbox).retained[topics.node("test", node, "desired")]
        return _open_desired(payload, node)

    def assignment(self, node: str, peer: str) -> Assignment:
        return self.desired(node).assignments[peer]

    def answer(self, *nodes: str) -> None:
        """Let each node apply the paths that the controller assigned to it, and reply as set in `trial_response`."""
        for node in nodes or NODES:
            desired, response = self.desired(node), self.trial_response[node]
            if response == "silent":
                continue
            verifications = {
                peer: Verification(
                    path=assignment.path,
                    epoch=desired.epoch,
                    generation=desired.generation,
                    state=response,  # type: ignore[arg-type]
                    reason="no packet came back" if response == "failed" else "",
                )
                for peer, assignment in desired.assignments.items()
                if assignment.trial and response != "old"
            }
            self.receive(
                node,
                "observed",
                Observed(
                    v=1,
                    node=node,
                    session=f"{node}-s1",
                    epoch=desired.epoch,
                    generation=desired.generation,
                    state=ObservedState.APPLIED,
                    paths={peer: assignment.path for peer, assignment in desired.assignments.items()},
                    verifications=verifications,
                ),
            )

    def run(self, seconds: float, *, answering: bool = True) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += TICK_S
            self.report()
            self.engine.tick(self.now)
            if answering:
                self.answer()

    def plan(self, who: str, **request: Any) -> PlanView:
        return self.commands.plan(PlanRequest(**request), self.now, who=who)

    def pair(self, name: str) -> PairView:
        return next(pair for pair in EngineSnapshot(self.engine, self.now).full_view().pairs if pair.name == name)

    def entries(self, action: str, subject: str = "") -> list[LedgerEntry]:
        entries = self.outbox.ledger.values()
        return [entry for entry in entries if entry.action == action and subject in ("", entry.subject)]

    def steps(self, pair: str) -> list[tuple[str, str]]:
        """Return the (path, state) of every move that the controller planned for the pair, oldest first."""
        plans = sorted(self.engine.plans.views(self.now), key=lambda plan: plan.id)
        steps = (step for plan in plans for stage in plan.stages for step in stage.steps)
        return [(step.path, step.state) for step in steps if step.pair == pair]

    def cut(self, path: str = "overlay", *pairs: str) -> None:
        self.dead |= {(pair, path) for pair in pairs or ("a--b", "a--c", "b--c")}

    def restore_links(self) -> None:
        self.dead.clear()
