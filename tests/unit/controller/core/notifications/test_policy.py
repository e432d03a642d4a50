"""Tests that each event is notified once, to the right channels and at the right time.

Covers restarts, leader changes, quiet hours and maintenance windows.
"""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from support import wording
from support.seed_share import examples
from vagus_controller.config import Window
from vagus_controller.core.failover.windows import Windows
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import CITIES, IncidentHarness
from vagus_lab.offline.notifications import NOON, NotificationHarness, channel, notification_kinds
from vagus_protocol.messages import Unprotected

pytestmark = pytest.mark.slow

HOUR = 3600.0


def test_fixture_clock_starts_at_noon_on_a_sunday() -> None:
    assert Windows((Window(at="sun 12:00-12:01", reason="x"),)).covering("", "", NOON)


def test_dead_node_and_its_recovery_are_each_notified_once() -> None:
    harness = NotificationHarness()
    harness.incident_harness.down = {"tokyo-1"}
    [notification] = harness.run(120)
    assert notification.title == "[harbour] critical: tokyo-1 is unreachable"
    assert notification.severity is Severity.CRITICAL
    lines = notification.text.splitlines()
    assert lines[:2] == [
        "Impact: tokyo-1 cannot be reached on any path.",
        "To do: Check the power and network of tokyo-1. If tokyo-1 is up, run `systemctl status vagus-agent` there.",
    ]
    assert lines[2:] == [f"https://v.example/incidents/{notification.incident}"]
    harness.incident_harness.heal()
    [recovery] = harness.run(120)
    assert recovery.what == "over"
    assert recovery.title.startswith("[harbour] resolved after ")
    assert recovery.title.endswith(": tokyo-1 is back")
    assert "Reported as: tokyo-1 is unreachable." in recovery.text
    assert recovery.severity is Severity.OK


@pytest.mark.parametrize("unprotected", [(Unprotected(code="masqueraded"),), None], ids=["containers", "not-checked"])
@pytest.mark.parametrize(("path", "claims_no_loss"), [("overlay", False), ("backup", True)])
def test_notification_claims_no_traffic_is_lost_only_if_all_traffic_can_fail_over(unprotected, path, claims_no_loss):
    harness = NotificationHarness(incident_harness=IncidentHarness(CITIES))
    harness.incident_harness.unprotected["tokyo-1"] = unprotected
    harness.incident_harness.cut(path, "tokyo-1")
    [notification] = harness.run(60)
    impact = notification.text.splitlines()[0]
    assert ("No traffic is lost" in impact, "tokyo-1" in impact) == (claims_no_loss, not claims_no_loss)


def test_notification_of_a_successful_failover_waits_for_quiet_hours_to_end() -> None:
    harness = NotificationHarness(
        channel(quiet=("* 11:00-12:05",)), channel("day"), incident_harness=IncidentHarness(CITIES)
    )
    harness.incident_harness.cut("overlay", "tokyo-1")
    harness.incident_harness.dead.add((("austin-1", "berlin-1"), "backup"))
    notifications = harness.run(60)
    assert {(notification.channel, notification.severity) for notification in notifications} == {
        ("day", Severity.WARNING)
    }
    impact = "Impact: No traffic is lost, but only one working path is left."
    assert [notification.text.splitlines()[0] for notification in notifications] == [impact] * 2
    harness.incident_harness.cut("backup", "tokyo-1")
    lost = [notification for notification in harness.run(60) if notification.channel == "ops"]
    assert [notification.severity for notification in lost] == [Severity.CRITICAL]
    assert lost[0].text.startswith("Impact: No traffic gets through for austin-1 ↔ tokyo-1, austin-2 ↔ tokyo-1, ")


def test_stopped_agent_is_not_critical_unless_quorum_is_lost() -> None:
    harness = NotificationHarness(
        channel(severities=("critical",)), incident_harness=IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    )
    harness.incident_harness.stop("a")
    assert harness.run(60) == []
    lose_quorum(harness.incident_harness)
    [lost] = harness.run(60)
    assert (lost.what, lost.severity, lost.quorum_lost) == ("began", Severity.CRITICAL, True)
    assert lost.text.startswith("Impact: etcd accepts no writes")


@pytest.mark.parametrize(
    ("path", "nodes", "location"),
    [
        ("overlay", (), "austin-1"),
        ("overlay", ("tokyo-1",), "tokyo-1"),
        ("backup", ("tokyo-1", "tokyo-2"), "tokyo-1"),
    ],
)
def test_notification_names_the_node_on_which_to_run_the_doctor_command(
    path: str, nodes: tuple[str, ...], location: str
) -> None:
    harness = NotificationHarness()
    harness.incident_harness.cut(path, *nodes)
    [notification] = harness.run(30)
    assert f"On {location}, run " in notification.text
    assert "`sudo vagus-agent doctor`" in notification.text


@pytest.mark.parametrize("recovery", [True, False])
def test_each_outage_that_ends_before_it_is_reported_sends_one_notification(recovery: bool) -> None:
    harness = NotificationHarness(channel(recovery=recovery))
    for length in ("3.5 s", "97 s on and off"):
        harness.incident_harness.cut("overlay")
        harness.run(3.5)
        harness.incident_harness.heal()
        [notification] = harness.run(90)
        assert notification.title == f"[harbour] resolved after {length}: the overlay has {wording.RECOVERED}"
        assert "This problem is over.\nProblem: The overlay was down" in notification.text


def test_outage_that_returns_before_its_incident_closes_is_reported_as_new() -> None:
    harness = NotificationHarness()
    harness.incident_harness.cut("overlay")
    harness.run(3.5)
    harness.incident_harness.heal()
    assert harness.run(10) == []
    harness.incident_harness.cut("overlay")
    assert notification_kinds(harness.run(10)) == ["began"]


def test_recovery_notification_states_the_whole_length_and_that_of_the_latest_outage() -> None:
    harness = NotificationHarness()
    for duration_s in (100, 50):
        harness.incident_harness.down = {"tokyo-1"}
        harness.run(duration_s)
        harness.incident_harness.heal()
        recovery = harness.run(200)[-1]
        assert recovery.what == "over"
    assert recovery.title == "[harbour] resolved after 6 min on and off: tokyo-1 is back"
    # The outage counts from the node's last report.
    assert "Last occurrence: 52 s" in recovery.text


def test_incident_is_notified_again_when_it_gets_worse_but_not_when_it_improves() -> None:
    harness = NotificationHarness()
    pair = ("austin-1", "tokyo-1")
    harness.incident_harness.link_states = {(pair, "overlay"): "degraded"}
    assert notification_kinds(harness.run(20)) == ["began"]
    harness.incident_harness.link_states = {(pair, path): "down" for path in ("overlay", "backup")}
    [worse] = harness.run(20)
    assert worse.title.startswith("[harbour] worse, now critical: ")
    harness.incident_harness.link_states = {(pair, "overlay"): "degraded"}
    assert harness.run(20) == []
    harness.incident_harness.link_states = {(pair, path): "down" for path in ("overlay", "backup")}
    assert harness.run(20) == [], "the critical state has already been notified"


def test_recurring_incident_is_notified_as_happening_again() -> None:
    harness = NotificationHarness()
    harness.incident_harness.cut("overlay")
    harness.run(20)
    harness.incident_harness.heal()
    harness.run(60)
    harness.incident_harness.cut("overlay")
    harness.run(20)
    assert notification_kinds(harness.sent) == ["began", "over", "back"]
    assert harness.sent[-1].title.startswith("[harbour] again, ")
    assert len({notification.incident for notification in harness.sent}) == 1


def test_outages_of_a_flapping_node_are_notified_until_it_is_recurring() -> None:
    harness = NotificationHarness()

    def flap(count: int) -> list[str]:
        summaries = []
        for _ in range(count):
            harness.incident_harness.down = {"tokyo-1"}
            summaries += harness.collect_codes(20)
            harness.incident_harness.down = set()
            summaries += harness.collect_codes(40)
        return [summary.partition(":")[0] for summary in summaries]

    assert flap(4) == ["began", "back", "back", "update"]


def test_reminders_of_an_open_incident_repeat_until_it_is_acknowledged() -> None:
    harness = NotificationHarness(channel(repeat_s=60.0), channel("never", repeat_s=0.0))
    harness.incident_harness.down = {"tokyo-1"}
    harness.run(30)
    reminders = harness.run(130)
    assert [(notification.channel, notification.what) for notification in reminders] == [("ops", "lasts")] * 2
    harness.incident_harness.incidents.acknowledge(reminders[0].incident, "ines", harness.incident_harness.now, 0.0)
    assert harness.run(300) == []


@pytest.mark.parametrize(
    ("routing", "expected"),
    [
        ({"severities": ("critical",)}, ["began: liveness tokyo-1 node down"]),
        ({"severities": ("warning",)}, ["began: load berlin-1 spike"]),
        ({"kinds": ("load", "quorum")}, ["began: load berlin-1 spike"]),
        ({"sites": ("tokyo",)}, ["began: liveness tokyo-1 node down"]),
        ({"sites": ("austin",)}, []),
    ],
)
def test_channel_filters_notifications_by_severity_kind_and_site(routing: dict[str, Any], expected: list[str]) -> None:
    harness = NotificationHarness(channel(**routing))
    harness.incident_harness.down, harness.incident_harness.busy = {"tokyo-1"}, {"berlin-1"}
    assert harness.collect_codes(60) == expected


def test_fleet_wide_incident_is_sent_to_the_channel_of_every_site() -> None:
    harness = NotificationHarness(channel(sites=(" Tokyo",)), channel("a", sites=("austin",)))
    harness.incident_harness.cut("overlay")
    assert sorted(notification.channel for notification in harness.run(60)) == ["a", "ops"]


def test_only_critical_notifications_are_sent_during_quiet_hours() -> None:
    harness = NotificationHarness(channel(quiet=("* 11:00-12:05",)))
    harness.incident_harness.busy = {"berlin-1"}
    harness.incident_harness.link_states = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    assert harness.run(60) == []
    harness.incident_harness.down = {"tokyo-2"}
    assert harness.collect_codes(60) == ["began: liveness tokyo-2 node down"]
    harness.incident_harness.link_states.clear()
    assert harness.run(90) == []
    assert harness.collect_codes(180) == ["began: load berlin-1 spike"]


def test_maintenance_window_delays_notifications_until_it_ends() -> None:
    windows = (Window(at="sun 12:00-12:03", reason="new power", scope="site", target="tokyo"),)
    harness = NotificationHarness(windows=windows)
    harness.incident_harness.down = {"tokyo-1"}
    harness.incident_harness.busy = {"berlin-1"}
    assert harness.collect_codes(60) == ["began: load berlin-1 spike"]
    assert notification_kinds(harness.run(150)) == ["began"]


def test_incident_entirely_within_maintenance_window_is_never_notified() -> None:
    harness = NotificationHarness(
        windows=(Window(at="sun 12:00-12:05", reason="new power", scope="node", target="tokyo-1"),)
    )
    harness.incident_harness.down = {"tokyo-1"}
    harness.run(60)
    harness.incident_harness.heal()
    assert harness.run(600) == []


def test_channel_can_turn_off_recovery_notifications() -> None:
    harness = NotificationHarness(channel(recovery=False))
    harness.incident_harness.down = {"tokyo-1"}
    harness.run(30)
    harness.incident_harness.heal()
    harness.run(90)
    assert notification_kinds(harness.sent) == ["began"]


def test_resolved_incident_is_notified_with_the_operator_note() -> None:
    harness = NotificationHarness()
    harness.incident_harness.down = {"tokyo-1"}
    [opening] = harness.run(30)
    harness.incident_harness.incidents.resolve(
        opening.incident, "it is sold", "ines", harness.incident_harness.now, 0.0
    )
    [recovery] = harness.run(30)
    assert recovery.title.startswith("[harbour] resolved by ines after ")
    assert "Note: it is sold" in recovery.text
    assert harness.run(300) == []


# --- Recurring, simultaneous and nested faults -----------------------------------------------------------------------

# Each step has a duration in seconds, the active faults, and the expected notifications. A fault is a node name (the
# node is down), "path" or "a--b/path" (the path is dead), or "+node" (the node is under load).
SCENARIOS: dict[str, list[tuple[int, str, list[str]]]] = {
    "a node, three times": [
        (60, "tokyo-1", ["began: liveness tokyo-1 node down"]),
        (100, "", []),
        (60, "tokyo-1", ["back: liveness tokyo-1 node down"]),
        (100, "", []),
        (60, "tokyo-1", ["back: liveness tokyo-1 node down"]),
    ],
    "two nodes at once, and one again while the incident of the other lasts": [
        (60, "tokyo-1 berlin-1", ["began: liveness berlin-1 node down", "began: liveness tokyo-1 node down"]),
        (60, "tokyo-1", []),
        (60, "tokyo-1 berlin-1", ["back: liveness berlin-1 node down"]),
    ],
    "a node of the same site, later": [
        (60, "tokyo-1", ["began: liveness tokyo-1 node down"]),
        (60, "tokyo-1 tokyo-2", ["worse: liveness tokyo node down"]),
        (60, "tokyo-2", []),
        # The last notification still says that both are down.
        (60, "tokyo-1 tokyo-2", []),
    ],
    "a node while the overlay is dead": [
        (60, "overlay", ["began: link */overlay down"]),
        (60, "overlay tokyo-1", ["began: liveness tokyo-1 node down"]),
        (60, "overlay", []),
        (60, "overlay tokyo-1", ["back: liveness tokyo-1 node down"]),
    ],
    "a pair without any path while the overlay is dead, twice": [
        (60, "overlay", ["began: link */overlay down"]),
        (60, "overlay austin-1--berlin-1/backup", ["began: link austin-1--berlin-1/backup down + 1 stuck"]),
        (60, "overlay", []),
        (60, "overlay austin-1--berlin-1/backup", ["back: link austin-1--berlin-1/backup down + 1 stuck"]),
    ],
    "both networks, one after the other, twice": [
        (60, "overlay", ["began: link */overlay down"]),
        (60, "overlay backup", ["worse: link * down + 15 stuck"]),
        (150, "overlay", ["update: link * down"]),
        (60, "overlay backup", ["worse: link * down + 15 stuck"]),
    ],
    "two of three sites": [
        (
            90,
            "tokyo-1 tokyo-2 berlin-1 berlin-2",
            ["began: liveness berlin node down", "began: liveness tokyo node down"],
        )
    ],
    "a member, then another, and that one again; a load spike beside it": [
        (60, "austin-1", ["began: liveness austin-1 node down + quorum at-risk"]),
        (
            60,
            "austin-1 tokyo-1 +austin-2",
            ["began: liveness tokyo-1 node down + quorum lost", "began: load austin-2 spike"],
        ),
        (60, "austin-1", []),
        (
            60,
            "austin-1 tokyo-1 +austin-2",
            ["back: liveness tokyo-1 node down + quorum lost", "back: load austin-2 spike"],
        ),
    ],
}


@pytest.mark.sampled
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_each_occurrence_of_a_fault_is_notified_exactly_once(scenario: str) -> None:
    members = ("austin-1", "berlin-1", "tokyo-1") if "member" in scenario else ()
    harness = NotificationHarness(incident_harness=IncidentHarness(CITIES, members=members))
    incident_harness = harness.incident_harness
    for duration_s, fault_spec, expected in SCENARIOS[scenario]:
        faults = fault_spec.split()
        incident_harness.down = set(faults) & set(incident_harness.names)
        incident_harness.busy = {fault[1:] for fault in faults if fault.startswith("+")}
        incident_harness.dead = {
            (pair, path) for path in {"overlay", "backup"} & set(faults) for pair in incident_harness.pairs
        }
        incident_harness.dead |= {
            ((*fault.split("/")[0].split("--"),), fault.split("/")[1]) for fault in faults if "/" in fault
        }
        alive = [name for name in members if name not in incident_harness.down]
        incident_harness.etcd = dict.fromkeys(alive, "fails") if members and len(alive) < 2 else {}
        assert sorted(harness.collect_codes(duration_s)) == expected
    incident_harness.heal()
    notified_ids = {notification.incident for notification in harness.sent}
    while any(not each.over for incident in incident_harness.open for each in incident.troubles):
        harness.run(10)
    harness.skip(1000)
    assert {notification.incident for notification in harness.sent if notification.what == "over"} == notified_ids


# --- Lost quorum -----------------------------------------------------------------------------------------------------

THREE_NODES = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
FIVE_NODES = {"austin": ("a", "d"), "berlin": ("b", "e"), "tokyo": ("c",)}


def lose_quorum(harness: IncidentHarness, *dead: str) -> None:
    """Break the quorum: the `dead` members go down, and etcd stops making progress on all other members."""
    harness.down = set(dead)
    harness.etcd = {name: "stuck" for name in harness.members if name not in dead}


@pytest.mark.sampled
@pytest.mark.parametrize(("sites", "busy"), list(product((THREE_NODES, FIVE_NODES), ("", "abc", "c"))))
def test_each_quorum_loss_is_blamed_on_dead_members_not_load(sites: dict[str, tuple[str, ...]], busy: str) -> None:
    harness = NotificationHarness(incident_harness=IncidentHarness(sites, members=("a", "b", "c")))
    harness.incident_harness.busy = set(busy)
    harness.run(40)
    for _ in range(3):
        lose_quorum(harness.incident_harness, "a", "b")
        summaries = [summary.partition(": ")[2] for summary in harness.collect_codes(60)]
        assert [each for each in summaries if each != "liveness b node down"] == ["liveness a node down + quorum lost"]
        last_about_b = [code for code in harness.sent_codes if " liveness b " in code][-1]
        assert last_about_b in [f"{kind}: liveness b node down" for kind in ("began", "back", "worse")]
        harness.incident_harness.down, harness.incident_harness.etcd = set(), {}
        assert all(each.recovered and not each.faults for each in harness.run(60))


def test_quorum_loss_is_notified_even_if_its_incident_is_already_critical() -> None:
    harness = NotificationHarness(incident_harness=IncidentHarness(THREE_NODES, members=("a", "b", "c")))
    harness.incident_harness.down = {"a"}
    [first] = harness.run(60)
    harness.incident_harness.incidents.acknowledge(first.incident, "ines", harness.incident_harness.now, 0.0)
    for expected in ("worse", "back", "back"):
        lose_quorum(harness.incident_harness, "a")
        assert notification_kinds(harness.run(60)) == [expected]
        harness.incident_harness.etcd = {}
        assert harness.run(60) == []
    lose_quorum(harness.incident_harness, "a")
    assert notification_kinds(harness.run(20)) == ["back"]
    for _ in range(5):
        harness.incident_harness.etcd = {}
        harness.run(10)
        lose_quorum(harness.incident_harness, "a")
        harness.run(10)
    assert len(harness.sent) == 5, "what comes back for seconds was not back"


def test_new_quorum_loss_is_notified_even_after_an_operator_resolved_the_incident() -> None:
    harness = NotificationHarness(incident_harness=IncidentHarness(THREE_NODES, members=("a", "b", "c")))
    lose_quorum(harness.incident_harness, "a")
    [first] = harness.run(60)
    harness.incident_harness.etcd = {}
    harness.run(60)
    harness.incident_harness.incidents.resolve(first.incident, "known", "ines", harness.incident_harness.now, 0.0)
    assert notification_kinds(harness.run(60)) == ["over"]
    lose_quorum(harness.incident_harness, "a")
    assert harness.collect_codes(60) == ["back: liveness a node down + quorum lost"]


def test_quorum_loss_is_notified_even_during_a_maintenance_window() -> None:
    harness = NotificationHarness(
        channel("quorum", kinds=("quorum",)),
        channel("tokyo", sites=("tokyo",)),
        channel("load", kinds=("load",)),
        windows=(Window(at="sun 12:00-12:30", reason="new power", scope="node", target="a"),),
        incident_harness=IncidentHarness(FIVE_NODES, members=("a", "b", "c")),
    )
    harness.incident_harness.down = {"a"}
    assert harness.run(60) == []
    lose_quorum(harness.incident_harness, "a")
    assert sorted(notification.channel for notification in harness.run(60)) == ["quorum", "tokyo"]


@pytest.mark.parametrize(("lost_s", "expected"), [(120, []), (15, ["worse"])])
def test_new_leader_notifies_a_quorum_loss_only_if_the_loss_is_recent(lost_s: float, expected: list[str]) -> None:
    harness = NotificationHarness(incident_harness=IncidentHarness(THREE_NODES, members=("a", "b", "c")))
    harness.leads = False
    harness.incident_harness.down = {"a"}
    harness.run(120)
    lose_quorum(harness.incident_harness, "a")
    harness.run(lost_s)
    harness.leads = True
    assert notification_kinds(harness.run(60)) == expected
    harness.restart()
    assert harness.run(60) == []


# --- Leader changes --------------------------------------------------------------------------------------------------


def test_standby_controller_does_not_notify_old_incidents_when_it_takes_over() -> None:
    harness = NotificationHarness()
    harness.leads = False
    harness.incident_harness.down = {"tokyo-1"}
    assert harness.run(120) == []
    harness.leads = True
    assert harness.run(120) == []
    harness.incident_harness.heal()
    assert notification_kinds(harness.run(120)) == ["over"]


def test_incident_starting_during_takeover_is_notified_by_new_leader() -> None:
    harness = NotificationHarness()
    harness.leads = False
    harness.incident_harness.down = {"tokyo-1"}
    harness.run(25)
    assert harness.incident_harness.open
    harness.leads = True
    assert notification_kinds(harness.run(60)) == ["began"]


# --- Restarts --------------------------------------------------------------------------------------------------------


@settings(max_examples=examples(30), suppress_health_check=[HealthCheck.too_slow])
@given(
    st.sampled_from(("down", "overlay", "node overlay", "busy")),
    st.lists(st.floats(0.5, 90.0), min_size=1, max_size=4),
    st.booleans(),
)
def test_restart_at_any_moment_sends_no_duplicate_notification(kind: str, moments: list[float], heals: bool) -> None:
    harness = NotificationHarness()
    incident_harness = harness.incident_harness
    if kind == "down":
        incident_harness.down = {"tokyo-1"}
    elif kind == "busy":
        incident_harness.busy = {"tokyo-1"}
    else:
        incident_harness.cut("overlay", *(("tokyo-1",) if kind == "node overlay" else ()))
    for moment in moments:
        harness.run(moment)
        harness.restart()
    harness.run(60)
    assert notification_kinds(harness.sent) == ["began"]
    if heals:
        incident_harness.heal()
        harness.run(10)
        harness.restart()
        harness.run(10)
        harness.restart()
        harness.run(90)
        assert notification_kinds(harness.sent) == ["began", "over"]


def test_notification_held_for_quiet_hours_is_sent_after_restart() -> None:
    harness = NotificationHarness(channel(quiet=("* 11:00-12:05",)))
    harness.incident_harness.busy = {"berlin-1"}
    harness.run(60)
    harness.restart()
    assert harness.run(60) == []
    harness.restart()
    assert notification_kinds(harness.run(240)) == ["began"]


def test_an_incident_that_spreads_link_by_link_sends_one_update() -> None:
    harness = NotificationHarness(incident_harness=IncidentHarness(CITIES))
    for peer in ("austin-1", "austin-2", "berlin-1", "berlin-2", "tokyo-1"):
        harness.incident_harness.dead.add(((min(peer, "tokyo-2"), "tokyo-2"), "overlay"))
        harness.run(20)
    incident_id = harness.sent[0].incident
    harness.run(60)
    assert harness.sent_codes == ["began: link austin-1--tokyo-2/overlay down", "update: link tokyo-2/overlay down"]
    assert harness.incident_harness.only_incident().id == incident_id
    harness.incident_harness.heal()
    assert [(notification.what, notification.incident) for notification in harness.run(60)] == [("over", incident_id)]
