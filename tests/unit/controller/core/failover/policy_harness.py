"""Test helper: the failover policy for one pair of nodes with scripted reports, in virtual time."""

from __future__ import annotations

import msgspec

from vagus_controller import config
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.decision import PlanSummary
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.policy import Decision, FailoverPolicy, Situation
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.models.records import Severity
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Link, LinkState, PathOffer, PeerOffer, Presence, Report

PAIR = ("a", "b")
UP, DOWN, DEGRADED, SUSPECT = LinkState.UP, LinkState.DOWN, LinkState.DEGRADED, LinkState.SUSPECT
CONNECTED = Verdict("controller", "fleet", "connected", Severity.OK, "hears everybody", (), 0.0)
BLIND = Verdict("controller", "fleet", "blind", Severity.WARNING, "hears nobody", (), 0.0)
HEALTHY = Verdict("quorum", "etcd", "healthy", Severity.OK, "3 of 3", (), 0.0)


def make_policy(settings: config.FailoverConfig) -> FailoverPolicy:
    return FailoverPolicy(settings, LinkDetector(build.config(failover=settings)))


class PolicyHarness:
    """A pair a–b with an overlay and a backup path. `report` delivers one report from one end."""

    def __init__(self, **failover: object) -> None:
        cfg = config.Config(fleet="t", name="c", mqtt=config.MqttConfig(brokers=()), fleet_key_file="")
        self.now = 1000.0
        self.fleet = Fleet(cfg)
        self.failover = make_policy(config.FailoverConfig(**failover))
        self.fleet.on_session(True, self.now, "")
        self.seq = 0
        self.controller = CONNECTED
        self.paused = ""
        self.quorum_lost_since: float | None = None
        self.busy = False
        self.planned: frozenset[tuple[str, str]] = frozenset()
        self.members: frozenset[str] = frozenset()
        self.wall: float | None = None
        # Maps a path to the `Link` fields that both ends report for it.
        self.link_fields: dict[str, dict[str, object]] = {}
        for node in PAIR:
            self.announce(node)

    def announce(self, node: str, *, automatic: bool = True) -> None:
        """Deliver the `Presence` message with which the node says that it is online."""
        peer = "b" if node == "a" else "a"
        presence = Presence(
            v=1,
            node=node,
            session="s",
            online=True,
            boot_id="1",
            site=f"site-{node}",
            automatic=automatic,
            paths=(PathOffer(name="overlay"), PathOffer(name="backup")),
            peers=(PeerOffer(name=peer, addresses=(), paths=("overlay", "backup")),),
        )
        self.fleet.on_presence(presence, self.now)

    def report(
        self,
        node: str,
        overlay: LinkState = UP,
        backup: LinkState = UP,
        *,
        peer_overlay: LinkState | None = None,
        proven_s: float = 0.1,
    ) -> None:
        self.seq += 1
        peer = "b" if node == "a" else "a"
        links = tuple(
            msgspec.structs.replace(
                Link(
                    peer=peer,
                    path=path,
                    state=state,
                    proven_s=age,
                    peer_state=peer_state,
                    reason="said so",
                    since_s=0.5,
                ),
                **self.link_fields.get(path, {}),
            )
            for path, state, age, peer_state in (
                ("overlay", overlay, 0.1 if overlay is not DOWN else 3.0, peer_overlay),
                ("backup", backup, proven_s, UP),
            )
        )
        report = Report(v=1, node=node, session="s", seq=self.seq, boot_id="1", interval_s=2.0, links=links)
        self.fleet.on_report(report, self.now)

    def report_both(self, overlay: LinkState = UP, backup: LinkState = UP) -> None:
        self.report("a", overlay, backup)
        self.report("b", overlay, backup)

    def decide(self) -> list[Decision]:
        """Return the policy's current decisions, and confirm every move immediately."""
        decisions = self.proposals()
        for decision in decisions:
            if decision.moves:
                self.failover.record(decision, self.now)
                self.failover.confirm(decision.pair, self.now)
        return decisions

    def proposals(self) -> list[Decision]:
        """Return the policy's current decisions without carrying them out."""
        self.failover.links.members = self.situation.members
        self.failover.links.evaluate(self.fleet, self.now, PAIR)
        return self.failover.evaluate(self.fleet, self.situation, self.now, [PAIR])

    @property
    def situation(self) -> Situation:
        return Situation(
            controller=self.controller,
            quorum=HEALTHY,
            quorum_lost_since=self.quorum_lost_since,
            members=self.members if self.quorum_lost_since is None else frozenset(PAIR),
            paused=lambda node: Pause(1, "fleet", "", self.paused, "ann", self.now + 60) if self.paused else None,
            busy=PlanSummary(frozenset({"failback"}), frozenset({"overlay"}), PAIR, 12) if self.busy else None,
            planned=self.planned,
            wall=self.wall,
        )

    def run(self, seconds: float, overlay: LinkState = UP, backup: LinkState = UP) -> list[Decision]:
        """Let both ends report the same states every second for `seconds`, and return the decisions made."""
        decisions = []
        for _ in range(round(seconds)):
            self.now += 1.0
            self.report_both(overlay, backup)
            decisions += self.decide()
        return decisions

    @property
    def path(self) -> str:
        return self.failover.intent(self.fleet, PAIR).path

    def decision_kinds(self) -> list[str]:
        return [decision.kind for decision in self.decide()]
