"""Tests that installing, upgrading and restoring are quiet, and that a node that stays away is still reported."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, NODES, MemoryOutbox
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.core.detect.liveness.detector import INSTALL_S
from vagus_controller.core.detect.liveness.evidence import OFFLINE_S
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import Engine
from vagus_controller.core.incidents.grace import ARRIVAL_S, CONNECT_S
from vagus_controller.models.records import Severity
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd, EtcdMember, Link, LinkState

ADDRESSES = {node: f"100.64.0.{number}" for number, node in enumerate(NODES, 1)}
MEMBERS = tuple(
    EtcdMember(id=f"id-{node}", name=node, peer_urls=(f"https://{address}:2380",))
    for node, address in ADDRESSES.items()
)


class WarningOutbox(MemoryOutbox):
    """Collects the verdicts that the event log would record as warnings."""

    def __init__(self) -> None:
        super().__init__()
        self.warnings: set[tuple[str, str]] = set()

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        alerting = (Severity.WARNING, Severity.CRITICAL)
        self.warnings |= {(verdict.kind, verdict.subject) for verdict in verdicts if verdict.severity in alerting}


class Installation(PagingHarness):
    """Three etcd members on Tailscale addresses. The nodes in `absent` have no agent.

    With `static_peers`, as with Ansible, the controller and the agents know all nodes from the start. Otherwise they
    learn of a node when it joins. `reply_age_s` is the age of the last probe reply from an absent node.
    """

    def __init__(self, absent: str = "", *, static_peers: bool = True, reply_age_s: float | None = None) -> None:
        self.absent, self.static_peers, self.reply_age_s = set(absent), static_peers, reply_age_s
        self.log = WarningOutbox()
        self.etcd = {node: build.member(node, *set(NODES) - {node}, members=MEMBERS) for node in NODES}
        super().__init__(outbox=self.log)

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.config = replace(self.config, nodes=NODES if self.static_peers else ())
        super().start(saved, session)

    def peers(self, node: str) -> list[str]:
        return [peer for peer in NODES if peer != node and (self.static_peers or peer not in self.absent)]

    def links(self, node: str) -> tuple[Link, ...]:
        silent = self.absent | self.stopped
        return tuple(
            replace(
                link,
                state=LinkState.DOWN,
                proven_s=self.reply_age_s,
                pinged_s=4.0 if link.peer in self.stopped else None,
            )
            if link.peer in silent
            else link
            for link in super().links(node)
            if link.peer in self.peers(node)
        )

    def receive(self, node: str, leaf: Any, message: Any) -> None:
        if leaf == "presence":
            message = build.presence(node, *self.peers(node), addresses=(ADDRESSES[node],), etcd_member=True)
        elif leaf == "report":
            message = replace(message, etcd=self.etcd[node])
        if node not in self.absent:
            super().receive(node, leaf, message)

    def arrive(self, node: str) -> None:
        """Start the node's agent. Its links take a few seconds to come up."""
        self.absent.discard(node)
        self.revive(node)
        pairs = ["--".join(sorted((node, peer))) for peer in self.peers(node)]
        for path in build.PATHS if pairs else ():
            self.cut(path, *pairs)
        self.run(8)
        self.restore_links()

    def assert_quiet(self) -> None:
        assert (self.log.warnings, self.log.incident_views, self.notifications) == (set(), {}, [])


@pytest.mark.parametrize("static_peers", [False, True])
def test_slow_installation_on_etcd_members_is_quiet(static_peers: bool) -> None:
    fleet = Installation("abc", static_peers=static_peers)
    for node in NODES:
        fleet.run(60 if static_peers else INSTALL_S / 1.5)
        fleet.arrive(node)
    fleet.run(60)
    fleet.assert_quiet()
    assert fleet.summary[1] is Severity.OK


@pytest.mark.parametrize(("static_peers", "cause"), [(False, "quorum"), (True, "liveness")])
def test_node_that_never_arrives_is_reported(static_peers: bool, cause: str) -> None:
    fleet = Installation("c", static_peers=static_peers)
    fleet.run(INSTALL_S - 30)
    fleet.assert_quiet()
    fleet.run(90)
    [notification] = fleet.notifications
    assert notification.cause is not None
    assert notification.cause.kind == cause


def test_new_agent_that_answers_probes_before_it_connects_is_quiet() -> None:
    fleet = Installation("c")
    fleet.run(60)
    fleet.absent, fleet.mute = set(), {"c"}
    fleet.run(ARRIVAL_S - 5)
    fleet.revive("c")
    fleet.run(2)
    fleet.mute.clear()
    fleet.run(60)
    fleet.assert_quiet()


def test_new_agent_that_answers_probes_but_cannot_connect_is_reported_soon() -> None:
    fleet = Installation("c")
    fleet.run(60)
    fleet.absent, fleet.mute = set(), {"c"}
    fleet.run(ARRIVAL_S + 5)
    assert ("liveness", "c") in fleet.log.warnings


def test_node_that_its_peers_once_reached_gets_no_time_for_installation() -> None:
    fleet = Installation("c", reply_age_s=300.0)
    fleet.run(40)
    assert fleet.notifications[0].severity is Severity.CRITICAL


def test_real_faults_are_reported_during_an_installation() -> None:
    fleet = Installation("c")
    fleet.cut("backup", "a--b")
    fleet.etcd["b"] = Etcd(answering=False, absence="gone", fault="refused", reason="connection refused")
    fleet.run(10)
    assert fleet.log.warnings == {("link", "a--b/backup"), ("quorum", "test")}


def test_rolling_upgrade_is_quiet() -> None:
    fleet = Installation(reply_age_s=1.0)
    for node in NODES:
        fleet.stop(node)
        fleet.run(45)
        fleet.arrive(node)
    fleet.run(60)
    fleet.assert_quiet()


def test_peers_that_report_the_links_of_a_stopped_agent_as_down_cause_no_warning() -> None:
    fleet = Installation(reply_age_s=1.0)
    fleet.stop("c")
    fleet.run(4)
    links = [link for link in fleet.links("a") if link.peer == "c"]
    fleet.receive("a", "event", replace(build.event("a", "c", *links, seq=1000), path="overlay"))
    [severity] = [severity for event, severity in fleet.log.severities.items() if event.startswith("link a--c")]
    assert severity is Severity.INFO


def test_controller_that_starts_while_an_agent_is_being_upgraded_is_quiet() -> None:
    fleet = Installation(reply_age_s=1.0)
    fleet.run(30)
    fleet.stop("a")
    fleet.restart()
    fleet.run(5)
    fleet.arrive("a")
    fleet.run(60)
    fleet.assert_quiet()


def test_agent_that_does_not_return_from_an_upgrade_is_reported_with_its_consequences() -> None:
    fleet = Installation(reply_age_s=1.0)
    fleet.stop("c")
    fleet.run(OFFLINE_S + 60)
    [incident] = fleet.incidents.open(fleet.now)
    assert (incident.cause.target, incident.cause.state) == ("c", "offline")
    assert {trouble.kind for trouble in incident.troubles} == {"liveness", "quorum"}
    assert len(fleet.notifications) == 1


@pytest.mark.parametrize("restored", [False, True])
def test_restored_controller_waits_for_its_nodes_and_sends_no_empty_summary(restored: bool) -> None:
    fleet = Installation(reply_age_s=300.0)
    fleet.engine.incidents.save(fleet.now)
    backup, incidents = fleet.engine.dump_state(fleet.now), fleet.log.incident_state
    fleet.absent.add("c")
    fleet.start(backup, "s2")
    assert not fleet.engine.incidents.restore(incidents, fleet.now)
    if restored:
        fleet.engine.on_restored_from_backup()
    fleet.run(120)
    fleet.arrive("c")
    fleet.run(300)
    if restored:
        fleet.assert_quiet()
    else:
        assert (fleet.notifications[0].what, fleet.notifications[-1].what) == ("began", "summary")


def test_starting_controller_warns_only_if_it_cannot_connect() -> None:
    outbox = WarningOutbox()
    engine = Engine(build.config(), KEY, "s1", outbox, 0.0)
    engine.tick(0.5)
    assert outbox.warnings == set()
    engine.tick(CONNECT_S)
    assert outbox.warnings == {("controller", "brain")}
