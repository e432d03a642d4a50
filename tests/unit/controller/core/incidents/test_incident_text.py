"""Tests how an incident explains its root cause, the consequences, and what remains unknown."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.subject import parse_key
from vagus_controller.core.detect.verdict import Facts, LinkFacts, LoadFacts, QuorumFacts, Verdict
from vagus_controller.core.incidents.incident_text import cause_chain, describe_cause
from vagus_controller.core.incidents.scopes import IncidentCause, Trouble
from vagus_controller.models.records import Severity
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentHarness
from vagus_protocol.messages import Etcd, Process, Relay

THREE_NODES = {"austin": ("austin",), "tokyo": ("tokyo",), "berlin": ("berlin",)}
PAIR = ("austin", "tokyo")


def trouble(kind: str, subject: str, state: str, facts: Facts, at: float) -> Trouble:
    return Trouble(Verdict(*parse_key(kind, subject), state, Severity.WARNING, "in other words", (), at, facts), at)


def test_incident_explanation_runs_from_cause_to_consequence() -> None:
    relayed = LinkFacts()
    link = trouble("link", "austin--tokyo/overlay", "relayed", relayed, 100.0)
    quorum = trouble("quorum", "test", "churning", QuorumFacts(leader_changes=4), 160.0)
    busy = LoadFacts(load=25.0, kinds=("process",), takers=("etcd", "tailscaled"))
    load = trouble("load", "tokyo", "spike", busy, 170.0)
    cause = IncidentCause("link", "pair", "austin--tokyo", "overlay")
    text = cause_chain(cause, [load, quorum, link], lambda candidate: candidate is link)
    assert text == (
        "The overlay between austin and tokyo goes through a relay. "
        "In other words. "
        "As a result, etcd keeps changing its leader. The load on tokyo is high, with 25 tasks running or waiting. "
        "Likely cause: etcd and tailscaled."
    )


class CausalChainHarness(IncidentHarness):
    """Three etcd members.

    `relayed` holds the pairs that use Tailscale's relay (DERP), and `top_processes` each node's busiest processes.
    """

    def __init__(self, **changes: Any) -> None:
        self.relayed: set[tuple[str, str]] = set()
        self.top_processes: dict[str, tuple[str, ...]] = {}
        super().__init__(THREE_NODES, members=("austin", "berlin", "tokyo"), **changes)

    def _links(self, name: str) -> tuple[Any, ...]:
        links = []
        for link in super()._links(name):
            pair = (min(name, link.peer), max(name, link.peer))
            relay = None if link.path != "overlay" else Relay.DERP if pair in self.relayed else Relay.DIRECT
            rtt_s = 0.21 if relay is Relay.DERP else 0.038
            links.append(
                build.link(link.peer, link.path, link.state.value, relay=relay, rtt_s=rtt_s, reason=link.reason)
            )
        return tuple(links)

    def _send_reports(self) -> None:
        super()._send_reports()
        for name, process_names in self.top_processes.items():
            processes = tuple(
                Process(name=process_name, count=1, cpu=2.0, rss_bytes=1) for process_name in process_names
            )
            self.fleet_harness.seq[name] += 1
            report = build.report(
                name,
                self.fleet_harness.seq[name],
                links=self._links(name),
                system=build.system(runnable=40, load1=25.0, processes=processes),
                etcd=self._etcd(name),
            )
            self.fleet.on_report(report, self.now)
            self.load.on_report(name, report, self.now)

    def elect(self, times: int) -> None:
        for _ in range(times):
            self.term += 1
            self.run(6.0)


def test_relayed_link_and_the_etcd_elections_and_load_it_causes_are_one_incident() -> None:
    harness = CausalChainHarness()
    harness.run(130.0)
    harness.relayed = {PAIR}
    harness.run(20.0)
    harness.elect(4)
    harness.top_processes = {"tokyo": ("etcd", "tailscaled")}
    harness.run(30.0)
    incident = harness.only_incident()
    assert incident.cause.kind == "link"
    assert incident.cause.target == "austin--tokyo"
    explanation = incident.why
    assert explanation.startswith("The overlay between austin and tokyo goes through a relay.")
    assert "from 38 ms to 210 ms" in explanation
    assert (
        explanation.index("relay")
        < explanation.index("leader changes")
        < explanation.index("Likely cause: etcd and tailscaled")
    )


def test_load_from_unrelated_process_is_a_separate_incident() -> None:
    harness = CausalChainHarness()
    harness.relayed = {PAIR}
    harness.run(20.0)
    harness.top_processes = {"tokyo": ("ffmpeg",)}
    harness.run(30.0)
    assert harness.open_codes == ["link austin--tokyo/overlay relayed", "load tokyo spike"]


def test_load_from_process_named_like_etcd_is_a_separate_incident() -> None:
    harness = CausalChainHarness()
    harness.relayed = {PAIR}
    harness.run(20.0)
    harness.top_processes = {"tokyo": ("etcd-backup",)}
    harness.run(30.0)
    assert len(harness.open) == 2


@pytest.mark.slow
def test_incidents_do_not_depend_on_the_wording_of_detected_problems() -> None:
    """Detectors describe a problem both in fields and in text. Incidents must be built from the fields alone."""

    class Reworded(CausalChainHarness):
        def transform_verdict(self, verdict: Verdict) -> Verdict:
            facts = msgspec.structs.replace(verdict.facts, brief="?")
            return msgspec.structs.replace(verdict, reason="?", evidence=(), facts=facts)

    def play(harness: CausalChainHarness) -> list[object]:
        harness.run(130.0)
        harness.relayed = {PAIR}
        harness.run(20.0)
        harness.elect(4)
        harness.top_processes = {"tokyo": ("etcd", "tailscaled"), "berlin": ("ffmpeg",)}
        harness.run(30.0)
        harness.alarms = ("NOSPACE on tokyo",)
        harness.down = {"austin"}
        harness.run(60.0)
        harness.etcd = dict.fromkeys(harness.names, "fails")
        harness.run(60.0)
        # Drop repeated entries: when only its text changes, an incident may be published again with the same data.
        return list(
            dict.fromkeys(
                (view.id, view.state, view.severity, view.cause, view.quorum_lost) for view in harness.published
            )
        )

    assert play(Reworded()) == play(CausalChainHarness())


@pytest.mark.parametrize(("before", "root"), [(5.0, "load"), (60.0, "quorum")])
def test_load_of_unknown_origin_is_the_root_cause_unless_quorum_was_lost_much_earlier(before: float, root: str) -> None:
    harness = CausalChainHarness()
    harness.etcd = dict.fromkeys(harness.names, "fails")
    harness.run(before)
    harness.top_processes = {"tokyo": ()}
    harness.run(40.0)
    assert harness.only_incident().cause.kind == root


def test_cpu_hog_on_etcd_member_is_root_cause_of_later_elections() -> None:
    harness = CausalChainHarness()
    harness.top_processes = {"berlin": ("stress",)}
    harness.run(10.0)
    harness.elect(4)
    incident = harness.only_incident()
    assert incident.cause.kind == "load"
    assert incident.why.startswith("The load on berlin ")
    assert "Likely cause: stress" in incident.why
    assert "leader changes" in incident.why


def test_dead_node_incident_states_what_is_unknown_and_how_to_check() -> None:
    harness = CausalChainHarness()
    harness.down = {"tokyo"}
    harness.run(40.0)
    incident = harness.only_incident()
    assert incident.why.startswith("tokyo is unreachable. ")
    assert "quorum with 2 of 3 members" in incident.why
    assert any("no power" in doubt and "`uptime`" in doubt for doubt in incident.doubts)


def test_dead_link_incident_notes_that_either_end_may_be_at_fault() -> None:
    harness = IncidentHarness({"x": ("a",), "y": ("b",)})
    harness.dead = {(("a", "b"), "overlay")}
    harness.run(20.0)
    assert any("at both ends" in doubt for doubt in harness.only_incident().doubts)


def test_incident_notes_when_order_of_cause_and_effect_is_unclear() -> None:
    harness = CausalChainHarness()
    harness.top_processes = {"berlin": ("stress",)}
    harness.run(4.0)
    harness.etcd = dict.fromkeys(harness.names, "fails")
    harness.run(30.0)
    incident = harness.only_incident()
    assert incident.cause.kind == "load"
    assert any("came first" in doubt for doubt in incident.doubts), incident.doubts


def test_incident_keeps_its_explanation_after_a_controller_restart_and_after_it_ends() -> None:
    harness = CausalChainHarness()
    harness.down = {"tokyo"}
    harness.run(40.0)
    before = harness.only_incident().why
    harness.restart()
    harness.run(1.0)
    assert harness.only_incident().why[:20] == before[:20]
    harness.heal()
    harness.run(120.0)
    assert harness.published[-1].state == "over"
    assert harness.published[-1].why.startswith("tokyo was unreachable")


@pytest.mark.parametrize(
    ("reason", "member"),
    [
        ("127.0.0.1:2379 refused the connection", "etcd is not running on db-3"),
        ("no answer from 127.0.0.1:2379 in 2 s", "etcd on db-3 is frozen, short of CPU or unable to join"),
        (None, "The agent on db-3 is stopped"),
    ],
)
def test_quorum_incident_explains_a_missing_member(reason: str | None, member: str) -> None:
    harness = build.FleetHarness("db-1", "db-2", "db-3")
    quorum = QuorumDetector(harness.config)
    for name in harness.names:
        status = build.member(name, *harness.peers(name))
        silent = Etcd(answering=False, reason=reason or "", fault="late" if "no answer" in str(reason) else "refused")
        harness.report(name, etcd=status if reason is None or name != "db-3" else silent)
    if reason is None:
        harness.deliver(build.goodbye("db-3"))
    quorum_trouble = Trouble(quorum.evaluate(harness.fleet, harness.now), harness.now)
    chain = cause_chain(IncidentCause("quorum", "fleet"), [quorum_trouble], lambda _: True)
    state = "2 of 3 members, and would lose it with one more failure" if reason else "at least 2 of 3 members"
    assert chain == f"etcd has quorum with {state}. {member}."


@pytest.mark.parametrize(
    ("cause", "state", "expected"),
    [
        (IncidentCause("liveness", "node", "a"), "node down", "a is unreachable"),
        (IncidentCause("liveness", "node", "a"), "offline", "a has a stopped agent"),
        (IncidentCause("liveness", "node", "a"), "unknown", "a is not reporting"),
        (IncidentCause("machine", "node", "a"), "network-stalls", "network stalls on a"),
        (IncidentCause("machine", "node", "a"), "out-of-memory", "out of memory on a"),
        (IncidentCause("link", "fleet", path="overlay"), "down", "the overlay is down across the fleet"),
    ],
)
def test_cause_of_an_incident_is_described_in_a_few_words(cause: IncidentCause, state: str, expected: str) -> None:
    assert describe_cause(cause, state, 1, None) == expected
