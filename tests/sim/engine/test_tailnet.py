"""Tests that the controller tells a tailnet's access control apart from an outage."""

from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import HOLD_S, NODES, ControllerHarness
from vagus_controller.config import NotifyConfig
from vagus_controller.core.survival.evidence import gather
from vagus_controller.models.records import Severity
from vagus_controller.views.faults import find_faults
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import channel
from vagus_protocol.messages import Access, LinkState, Tailscale, Unprotected

RUNNING = Tailscale(backend_state="Running")
OFFLINE = Tailscale(backend_state="Running", offline=True)
ADDRESSES = {"a": "100.64.0.1", "b": "100.64.0.2", "c": "100.64.0.3"}
HIDDEN = {"state": LinkState.UNKNOWN, "unlisted": True, "proven_s": None, "since_s": 1.0}


class Tailnet(ControllerHarness):
    """`overlay` maps (node, peer) to the fields that differ in the node's report of that overlay link."""

    def __init__(self, **failover: Any) -> None:
        self.overlay: dict[tuple[str, str], dict[str, Any]] = {}
        self.tailscale = dict.fromkeys(NODES, RUNNING)
        self.access: dict[str, Access] = {}
        super().__init__(**failover)
        for node in NODES:
            peers = (peer for peer in NODES if peer != node)
            self.receive(node, "presence", build.presence(node, *peers, addresses=(ADDRESSES[node],)))

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.config = replace(self.config, notify=NotifyConfig(channel=(channel(),)))
        super().start(saved, session)

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(
            replace(link, **self.overlay.get((node, link.peer), {})) if link.path == "overlay" else link
            for link in super().links(node)
        )

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            self.seq += 1
            fields = {"links": self.links(node), "event_seq": self.seq, "tailscale": self.tailscale[node]}
            if (access := self.access.get(node)) is not None:
                refused = (
                    Unprotected(code="peer-refused", peer=peer) for peer in access.unlisted_peers + access.expired_peers
                )
                fields |= {"access": access, "unprotected": tuple(refused)}
            self.receive(node, "report", build.report(node, self.seq, **fields))

    def hide_a_and_b(self) -> None:
        self.overlay["a", "b"] = self.overlay["b", "a"] = HIDDEN

    def assert_nothing_happened(self) -> None:
        assert (self.steps("a--b"), self.outbox.incident_views, self.outbox.notifications) == ([], {}, [])


def grant_in(advice: str) -> Any:
    return json.loads(advice.split("`")[1])


@pytest.mark.parametrize(
    ("status", "unlisted", "cause"),
    [
        (Tailscale(backend_state="NeedsLogin", key_expires_s=-5.0), False, "the Tailscale key of a has expired"),
        (Tailscale(backend_state="NeedsLogin"), False, "a is logged out of Tailscale"),
        (Tailscale(backend_state="NeedsMachineAuth"), True, "a is not approved in the tailnet"),
        (OFFLINE, True, "a was removed from the tailnet"),
    ],
    ids=["expired", "logged out", "not approved", "removed"],
)
def test_locked_out_node_fails_over_and_is_named(status: Tailscale, unlisted: bool, cause: str) -> None:
    fleet = Tailnet()
    fleet.tailscale["a"] = status
    fleet.overlay["b", "a"] = fleet.overlay["c", "a"] = {"unlisted": unlisted}
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(60)
    assert [fleet.pair(name).assigned for name in ("a--b", "a--c", "b--c")] == ["backup", "backup", "overlay"]
    [notification], [fault] = fleet.outbox.notifications, find_faults(fleet.engine, fleet.now)
    assert cause in notification.title
    assert cause.lower() in fault.text.lower()
    for text in (notification.text, fault.advice, fleet.pair("a--b").summary.advice):
        assert "a still has access" in text
        assert ("approve a" if "approved" in cause else "tailscale up") in text
        assert "`sudo vagusctl nodes remove a`" in text
        assert "site.yml" in text
        assert "not urgent" not in text


DELETED = Access(state="unrestricted", unlisted_peers=("a",))
EXPIRED = Access(state="unrestricted", expired_peers=("a",))


def test_deleted_node_is_named_although_its_successor_is_listed() -> None:
    fleet = Tailnet()
    fleet.tailscale["a"], fleet.access = OFFLINE, dict.fromkeys("bc", DELETED)
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(60)
    [fault] = find_faults(fleet.engine, fleet.now)
    assert "a was removed from the tailnet" in fault.text


def lock_a_out(status: Tailscale, access: Access, by: str = "bc") -> Tailnet:
    fleet = Tailnet()
    fleet.tailscale["a"], fleet.access = status, dict.fromkeys(by, access)
    fleet.overlay["b", "a"] = fleet.overlay["c", "a"] = {"unlisted": bool(access.unlisted_peers)}
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(400)
    return fleet


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("status", "access", "cause"),
    [
        (OFFLINE, DELETED, "a was removed from the tailnet"),
        (Tailscale(backend_state="Stopped"), DELETED, "a was removed from the tailnet"),
        (Tailscale(backend_state="NeedsLogin", key_expires_s=-5.0), EXPIRED, "the Tailscale key of a has expired"),
        (Tailscale(backend_state="", error="connection refused"), EXPIRED, "the Tailscale key of a has expired"),
        (Tailscale(backend_state="NeedsLogin"), EXPIRED, "a is logged out of Tailscale"),
    ],
    ids=["deleted", "deleted and down", "expired", "expired and stopped", "logged out"],
)
def test_node_that_its_peers_lock_out_gets_one_alert_and_counts_as_cut_off(
    status: Tailscale, access: Access, cause: str
) -> None:
    fleet = lock_a_out(status, access)
    [notification], [fault] = fleet.outbox.notifications, find_faults(fleet.engine, fleet.now)
    summary = fleet.pair("a--b").summary
    assert cause in notification.title
    assert (fault.severity, summary.state) == (Severity.CRITICAL, "cut-off")
    assert not fleet.engine.assessment.traffic_flows
    for text in (notification.text, f"{fault.text} {fault.advice}", summary.advice):
        assert all(part in text for part in ("only vagus' own ports", "tailscale up", "`sudo vagusctl nodes remove a`"))
        assert not any(part in text for part in ("still has access", "may still reach", "moved to"))

    fleet.tailscale["a"], fleet.access, fleet.overlay = RUNNING, {}, {}
    fleet.restore_links()
    fleet.run(HOLD_S + 300)
    assert (fleet.pair("a--b").summary.state, find_faults(fleet.engine, fleet.now)) == ("ok", ())


def test_alert_names_the_peers_that_still_admit_a_deleted_node() -> None:
    [notification] = lock_a_out(OFFLINE, DELETED, by="b").outbox.notifications
    assert "It may still reach c over the backup" in notification.text


def test_connected_node_that_one_peer_does_not_list_is_not_called_removed() -> None:
    fleet = Tailnet()
    fleet.access["b"], fleet.overlay["b", "a"] = DELETED, {"unlisted": True}
    fleet.cut("overlay", "a--b")
    fleet.run(60)
    [notification], [fault] = fleet.outbox.notifications, find_faults(fleet.engine, fleet.now)
    for text in (notification.text, fault.advice, fleet.pair("a--b").summary.advice):
        assert "Tailscale on b does not list a" in text
        assert "was removed" not in text


def test_lockout_that_follows_an_outage_is_notified_too() -> None:
    fleet = Tailnet()
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(60)
    fleet.tailscale["a"] = Tailscale(backend_state="NeedsLogin")
    fleet.run(400)
    assert ["nodes remove a" in each.text for each in fleet.outbox.notifications] == [False, True]


def test_new_kind_of_lockout_is_notified_promptly_after_earlier_updates() -> None:
    fleet = Tailnet()
    fleet.overlay["b", "a"] = fleet.overlay["c", "a"] = {"unlisted": True}
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(60)
    for status, cause in (
        (Tailscale(backend_state="NeedsLogin", key_expires_s=-5.0), "has expired"),
        (Tailscale(backend_state="NeedsMachineAuth"), "is not approved"),
        (OFFLINE, "was removed"),
    ):
        fleet.tailscale["a"] = status
        fleet.run(40)
        assert cause in fleet.outbox.notifications[-1].title
    assert len(fleet.outbox.notifications) == 4


def test_lockout_that_comes_and_goes_is_notified_once() -> None:
    fleet = Tailnet()
    fleet.cut("overlay", "a--b", "a--c")
    for status in (RUNNING, Tailscale(backend_state="NeedsLogin")) * 4:
        fleet.tailscale["a"] = status
        fleet.run(60)
    assert ["logged out" in each.title for each in fleet.outbox.notifications] == [False, True]


@pytest.mark.parametrize(
    ("status", "dropped_by"),
    [(OFFLINE, ""), (OFFLINE, "b"), (RUNNING, "bc"), (Tailscale(backend_state="Stopped"), "")],
    ids=["control server lost", "still listed by one peer", "route not approved", "tailscale down"],
)
def test_ordinary_outage_is_not_called_a_lockout(status: Tailscale, dropped_by: str) -> None:
    fleet = Tailnet()
    fleet.tailscale["a"] = status
    fleet.overlay |= {(peer, "a"): {"unlisted": True} for peer in dropped_by}
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(60)
    [notification] = fleet.outbox.notifications
    assert fleet.pair("a--b").assigned == "backup"
    assert "nodes remove" not in notification.text


def test_hidden_pair_neither_moves_nor_opens_an_incident() -> None:
    fleet = Tailnet()
    fleet.access = {"a": replace(DELETED, unlisted_peers=("b",)), "b": DELETED}
    # One end learns of the new rules some seconds before the other.
    fleet.cut("overlay", "a--b")
    fleet.overlay["a", "b"], fleet.overlay["b", "a"] = HIDDEN, {"since_s": 5.0}
    fleet.run(6)
    fleet.overlay["a", "b"] = fleet.overlay["b", "a"] = HIDDEN | {"since_s": 100.0}
    fleet.run(120)
    fleet.assert_nothing_happened()
    [fault], summary = find_faults(fleet.engine, fleet.now), fleet.pair("a--b").summary
    assert (fault.kind, fault.severity, summary.state) == ("single-path", Severity.INFO, "unprotected")
    both = [ADDRESSES["a"], ADDRESSES["b"]]
    assert grant_in(fault.advice) == grant_in(summary.advice) == {"src": both, "dst": both, "ip": ["udp:5180"]}
    assert ("a", "b") not in gather(fleet.engine, fleet.now, "", {}).pairs


def test_link_that_stays_hidden_at_only_one_end_fails_over() -> None:
    fleet = Tailnet()
    fleet.cut("overlay", "a--b")
    fleet.overlay["a", "b"], fleet.overlay["b", "a"] = HIDDEN | {"since_s": 30.0}, {"since_s": 30.0}
    fleet.run(5)
    assert fleet.pair("a--b").assigned == "backup"


def test_pair_that_becomes_hidden_returns_from_the_backup_without_a_trial() -> None:
    fleet = Tailnet()
    fleet.cut("overlay", "a--b")
    fleet.run(30)
    assert fleet.pair("a--b").assigned == "backup"
    fleet.trial_response = dict.fromkeys(NODES, "failed")
    fleet.hide_a_and_b()
    fleet.run(5)
    assignments = fleet.assignment("a", "b"), fleet.assignment("b", "a")
    assert [(each.path, each.trial) for each in assignments] == [("overlay", False)] * 2
    assert len(fleet.entries("failback")) == 1
    assert not any(each.troubles for each in fleet.engine.incidents.tracker.briefs(fleet.now))


def test_hidden_pair_also_returns_after_a_switchover() -> None:
    fleet = Tailnet()
    fleet.plan("ann", path="backup", pairs=("a--b",))
    fleet.run(5)
    assert fleet.pair("a--b").assigned == "backup"
    fleet.hide_a_and_b()
    fleet.run(5)
    assert fleet.pair("a--b").assigned == "overlay"


MISSED_PROBES = {
    "loss": {"loss_10s": 0.5, "loss_60s": 0.33, "every_s": 18.0, "rtt_s": 0.02},
    "down at one end": {"state": LinkState.DOWN, "peer_state": LinkState.UP, "since_s": 5.0, "proven_s": 20.0},
}


@pytest.mark.parametrize("missed", MISSED_PROBES.values(), ids=MISSED_PROBES)
def test_probes_that_the_rules_refuse_cause_no_move_and_no_incident(missed: dict[str, Any]) -> None:
    fleet = Tailnet()
    fleet.overlay["a", "b"], fleet.overlay["b", "a"] = missed, {"refuses_probes": True}
    fleet.run(120)
    fleet.assert_nothing_happened()
    assert not fleet.engine.failover.quality.impairments(("a", "b"), "overlay")
    summary = fleet.pair("a--b").summary
    assert summary.state == "ok"
    assert grant_in(summary.advice) == {"src": [ADDRESSES["a"]], "dst": [ADDRESSES["b"]], "ip": ["udp:5180"]}


def test_pair_with_refused_probes_fails_over_in_an_outage_and_back_afterwards() -> None:
    fleet = Tailnet()
    fleet.overlay["a", "b"] = fleet.overlay["b", "a"] = {"refuses_probes": True}
    fleet.cut("overlay", "a--b")
    fleet.run(2)
    assert fleet.pair("a--b").assigned == "backup"
    fleet.restore_links()
    fleet.overlay["a", "b"] = MISSED_PROBES["down at one end"]
    fleet.run(HOLD_S + 5)
    assert fleet.pair("a--b").assigned == "overlay"


def test_loss_of_frequent_probes_counts_although_the_rules_refuse_them() -> None:
    fleet = Tailnet()
    fleet.overlay["a", "b"], fleet.overlay["b", "a"] = (
        MISSED_PROBES["loss"] | {"every_s": 0.2},
        {"refuses_probes": True},
    )
    fleet.run(10)
    assert fleet.engine.failover.quality.impairments(("a", "b"), "overlay")
