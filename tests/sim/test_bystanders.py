"""Tests that monitored nodes do not change what the cluster gets, and that their own faults still reach the owner."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from sim import bystanders
from vagus_agent.uplink.report import last_will
from vagus_controller.config import Window
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.event_limits import MONITORED_RATE
from vagus_controller.models.records import Severity
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Event, EventKind


@pytest.fixture
def fleet(tmp_path: Path) -> ModelledFleet:
    fleet = ModelledFleet(tmp_path, monitor_only=False)
    fleet.delivers_assignments = True
    for name in ("berlin", "tokyo"):
        fleet.join(name, name, monitor_only=False)
    fleet.join("kiosk", "shop")
    fleet.run(30)
    return fleet


def sent(fleet: ModelledFleet) -> list[tuple[str, str, str]]:
    return [(each.what, each.severity.value, each.cause.target) for _, each in fleet.delivered]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 5])
def test_cluster_gets_the_same_moves_and_alerts_beside_monitored_nodes(seed: int) -> None:
    assert bystanders.differences(seed) == []


@pytest.mark.parametrize(("traffic", "severity"), [("none", "warning"), ("some", "critical"), ("unknown", "critical")])
def test_failover_is_critical_only_if_a_monitored_node_may_lose_traffic(
    fleet: ModelledFleet, monkeypatch: pytest.MonkeyPatch, traffic: str, severity: str
) -> None:
    if traffic == "unknown":
        monkeypatch.setattr(monitoring, "has_traffic", lambda *_: None)
    fleet.agents["kiosk"].talks_to = {"tokyo"} if traffic == "some" else set()
    fleet.agents["tokyo"].has_overlay = False
    fleet.run(90)
    assert sent(fleet) == [("began", severity, "tokyo")]
    assert ("kiosk" in fleet.delivered[0][1].text) == (severity == "critical")
    view = fleet.view()
    assert view.severity == severity
    assert "fail over" not in view.summary


@pytest.mark.parametrize("lost", ["has_overlay", "is_running", "has_power"])
def test_fault_of_a_monitored_node_is_reported_without_a_word_about_failover(fleet: ModelledFleet, lost: str) -> None:
    setattr(fleet.agents["kiosk"], lost, False)
    fleet.run(100)
    assert sent(fleet) == [("began", "warning" if lost == "is_running" else "critical", "kiosk")]
    view = fleet.view()
    shown = [fleet.delivered[0][1].text, view.faults, [pair for pair in view.pairs if "kiosk" in pair.nodes]]
    text = msgspec.json.encode(shown).decode()
    assert [words for words in ("fail over", "backup", "cannot move") if words in text] == []


def test_new_and_returning_witnesses_do_not_repeat_a_known_fault(fleet: ModelledFleet) -> None:
    fleet.agents["kiosk"].has_overlay = False
    fleet.run(20)
    fleet.agents["berlin"].has_power = False
    fleet.run(90)
    fleet.resume("berlin")
    fleet.join("a-witness", "mall")
    fleet.run(150)
    assert sent(fleet) == [("began", "critical", "kiosk"), ("began", "critical", "berlin"), ("over", "ok", "berlin")]


def test_rare_reports_delay_nothing_and_are_no_fault(fleet: ModelledFleet) -> None:
    fleet.agents["kiosk"].report_s = 1800.0
    fleet.run(5)
    assert fleet.engine.fleet.interval("kiosk") == 1800.0
    fleet.restart_broker()
    fleet.run(15)
    fleet.agents["tokyo"].has_power = False
    fleet.run(90)
    assert sent(fleet) == [("began", "critical", "tokyo")]


def disconnect(fleet: ModelledFleet, name: str) -> None:
    agent = fleet.agents[name]
    agent._publish("presence", encode(last_will(agent.config, agent.session)), retain=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lost", "has_will", "title"),
    [
        ("has_power", True, "critical: kiosk is unreachable"),
        ("has_power", False, "critical: kiosk is unreachable"),
        ("is_running", True, "warning: kiosk has a stopped agent"),
        ("has_overlay", False, "critical: the overlay of kiosk"),
    ],
)
def test_fault_of_a_node_that_reports_rarely_gets_its_true_cause_in_time(
    fleet: ModelledFleet, lost: str, has_will: bool, title: str
) -> None:
    kiosk = fleet.agents["kiosk"]
    kiosk.report_s = 1800.0
    fleet.run(100)
    fleet.restart_broker()
    setattr(kiosk, lost, False)
    if has_will:
        fleet.after(18, disconnect, fleet, "kiosk")
    fleet.run(120)
    [(_, alert)] = fleet.delivered
    assert title in alert.title
    kiosk.has_overlay = True
    fleet.resume("kiosk")
    fleet.run(150)
    assert sent(fleet)[1:] == [("over", "ok", "kiosk")]


def test_node_that_reports_rarely_may_reconnect_between_its_reports(fleet: ModelledFleet) -> None:
    fleet.agents["kiosk"].report_s = 1800.0
    fleet.after(10, disconnect, fleet, "kiosk")
    fleet.after(40, fleet.agents["kiosk"]._announce)
    fleet.run(150)
    assert (fleet.engine.liveness.verdicts["kiosk"].state, sent(fleet)) == ("fresh", [])


def test_new_controller_waits_for_a_node_that_reports_rarely(fleet: ModelledFleet) -> None:
    fleet.agents["kiosk"].report_s = 1800.0
    fleet.resume("kiosk")
    fleet.run(5)
    fleet.start_controller(fleet.saved)
    fleet.run(200)
    assert (fleet.engine.observer.state, sent(fleet)) == ("connected", [])


def test_shops_that_close_in_their_window_hide_no_other_fault(tmp_path: Path) -> None:
    fleet = ModelledFleet(tmp_path)
    # The modelled clock starts at 18:00.
    closed = Window(at="18:00-18:03", reason="closed", scope="site", target="shops")
    fleet.engine.reconfigure(replace(fleet.config, failover=replace(fleet.config.failover, windows=(closed,))))
    for agent in [fleet.join("office", "office"), *(fleet.join(f"kiosk-{number}", "shops") for number in range(4))]:
        fleet.after(40, setattr, agent, "has_power", False)
    fleet.run(170)
    assert sent(fleet) == [("began", "critical", "office")]
    fleet.run(100)
    assert sent(fleet)[1:] == [("began", "critical", "shops")]


def test_flood_of_events_is_cut_short_and_noted_once(fleet: ModelledFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = []
    monkeypatch.setattr(fleet.engine.outbox, "event", lambda *row: rows.append(row))

    def recorded(node: str, count: int) -> int:
        before = len(rows)
        event = Event(v=1, node=node, session=node, seq=99, kind=EventKind.UPLINK, text="connected")
        for _ in range(count):
            fleet.engine.on_message(topics.node("home", node, "event"), encode(event), fleet.now)
        return sum(row[0] == node for row in rows[before:])

    assert MONITORED_RATE.burst - 10 <= recorded("kiosk", 5000) <= MONITORED_RATE.burst
    assert recorded("tokyo", 100) == 100
    fleet.run(20)
    assert recorded("kiosk", 100) == 2
    assert [(row[2], row[4]) for row in rows if row[1] == "dropped"] == [("kiosk", Severity.WARNING)]
