"""Test helpers: a leading controller core, an in-memory outbox, and three scripted nodes in virtual time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from vagus_controller.config import Failover
from vagus_controller.core.commands import Commands
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S, Brain
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.models.records import LedgerEntry, PlanAsk, PlanView, Severity
from vagus_controller.models.views import PairView
from vagus_controller.views.snapshot import Snapshot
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
def _opened(payload: bytes, node: str) -> Desired:
    found = open_sealed(payload, node_key(KEY, node), "test", node)
    assert isinstance(found, Desired)
    return found


class Outbox:
    def __init__(self) -> None:
        self.retained: dict[str, bytes] = {}
        self.published: list[str] = []
        self.ledger: dict[int, LedgerEntry] = {}
        self.events: list[str] = []
        self.severities: dict[str, Severity] = {}
        self.saves = 0

    def publish(self, topic: str, payload: bytes) -> None:
        self.retained[topic] = payload
        self.published.append(topic)

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        self.events.append(f"{kind} {subject}: {text}")
        self.severities[self.events[-1]] = severity

    def notices(self, notices: Iterable[Notice]) -> None: ...
    def complain(self, who: str, text: str) -> None: ...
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


class Floor:
    """A leading controller core with the nodes a, b and c.

    `dead` holds each (pair, path) that is down. `manner` sets how each node answers a trial.
    """

    def __init__(self, outbox: Outbox | None = None, name: str = "brain", **failover: Any) -> None:
        settings = {"failback_hold_s": HOLD_S} | failover
        self.config = build.config(name=name, failover=Failover(**settings))
        self.outbox = outbox or Outbox()
        self.now = 1000.0
        self.seq = 0
        self.dead: set[tuple[str, str]] = set()
        self.manner: dict[str, str] = dict.fromkeys(NODES, "verified")
        self.start()
        # Wait, because a controller that has just connected does not yet trust its view of the fleet.
        self.run(10)

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.brain = Brain(self.config, KEY, session, self.outbox, self.now)
        self.commands = Commands(self.brain)
        if saved:
            assert self.brain.restore(saved, self.now) == ""
        self.connect()

    def connect(self) -> None:
        self.brain.on_session(True, "", self.now)
        for node in NODES:
            self.say(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))
        for topic, payload in list(self.outbox.retained.items()):
            self.brain.on_message(topic, payload, self.now)
        self.report()
        self.brain.settled(self.now)

    def say(self, node: str, leaf: Any, message: Any) -> None:
        self.brain.on_message(topics.node("test", node, leaf), encode(message), self.now)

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
            self.say(node, "report", build.report(node, self.seq, links=self.links(node), event_seq=self.seq))

    def event(self, node: str, peer: str) -> None:
        self.seq += 1
        told = tuple(link for link in self.links(node) if link.peer == peer)
        self.say(node, "event", build.event(node, peer, *told, seq=self.seq))

    def desired(self, node: str, outbox: Outbox | None = None) -> Desired:
        payload = (outbox or self.outbox).retained[topics.node("test", node, "desired")]
        return _opened(payload, node)

    def word(self, node: str, peer: str) -> Assignment:
        return self.desired(node).assignments[peer]

    def answer(self, *nodes: str) -> None:
        """Let each node apply its retained `Desired` message and answer according to its `manner`."""
        for node in nodes or NODES:
            desired, manner = self.desired(node), self.manner[node]
            if manner == "silent":
                continue
            verifications = {
                peer: Verification(
                    path=word.path,
                    epoch=desired.epoch,
                    generation=desired.generation,
                    state=manner,  # type: ignore[arg-type]
                    reason="no packet came back" if manner == "failed" else "",
                )
                for peer, word in desired.assignments.items()
                if word.trial and manner != "old"
            }
            self.say(
                node,
                "observed",
                Observed(
                    v=1,
                    node=node,
                    session=f"{node}-s1",
                    epoch=desired.epoch,
                    generation=desired.generation,
                    state=ObservedState.APPLIED,
                    paths={peer: word.path for peer, word in desired.assignments.items()},
                    verifications=verifications,
                ),
            )

    def run(self, seconds: float, *, answering: bool = True) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += TICK_S
            self.report()
            self.brain.tick(self.now)
            if answering:
                self.answer()

    def plan(self, who: str, **ask: Any) -> PlanView:
        return self.commands.plan(PlanAsk(**ask), self.now, who=who)

    def pair(self, name: str) -> PairView:
        return next(each for each in Snapshot(self.brain, self.now).whole().pairs if each.name == name)

    def entries(self, action: str, subject: str = "") -> list[LedgerEntry]:
        found = self.outbox.ledger.values()
        return [each for each in found if each.action == action and subject in ("", each.subject)]

    def steps(self, pair: str) -> list[tuple[str, str]]:
        """Return the (path, state) of every plan step for the pair, oldest first."""
        plans = sorted(self.brain.plans.views(self.now), key=lambda plan: plan.id)
        steps = (step for plan in plans for stage in plan.stages for step in stage.steps)
        return [(step.path, step.state) for step in steps if step.pair == pair]

    def kill(self, path: str = "overlay", *pairs: str) -> None:
        self.dead |= {(pair, path) for pair in pairs or ("a--b", "a--c", "b--c")}

    def mend(self) -> None:
        self.dead.clear()
