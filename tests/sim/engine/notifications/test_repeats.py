"""Tests what the owner is sent about faults that keep returning."""

from __future__ import annotations

import re
from itertools import product

import pytest
from msgspec.structs import replace

from sim.engine.assessment.owner_harness import default_channel
from sim.engine.health_harness import HealthHarness, on_a
from vagus_controller.config import HealthRule, NotifyConfig
from vagus_controller.core.detect.verdict import LoadFacts, QuorumFacts, Verdict
from vagus_controller.core.incidents.report import IncidentChanges
from vagus_controller.core.notifications.text import describe
from vagus_controller.models.records import Severity
from vagus_lab.offline.days.fleet import play
from vagus_lab.offline.days.scenarios import shops
from vagus_lab.offline.days.schedule import Scenario, parse
from vagus_lab.offline.notifications import VerdictFeedHarness, notification_kinds
from vagus_protocol.messages import ActiveServices, Throttling, Units, Workload, Workloads

HOUR = 3600.0
NODE = "berlin-1"
UNEXPLAINED_LOAD = LoadFacts(load=9.0, kinds=("cpu",))


class Home(VerdictFeedHarness):
    def __init__(self, **channel):
        super().__init__(default_channel(**channel))

    def wait(self, seconds):
        """Let time pass in long steps, after the first minutes."""
        sent = self.run(120)
        for _ in range(int(seconds // 600)):
            self.incident_harness.fleet_harness.advance(590)
            sent += self.run(10)
        return sent

    def unplug(self):
        self.set_verdict("liveness", NODE, "node down", Severity.CRITICAL)

    def outage(self, seconds, gap_s=HOUR):
        self.unplug()
        sent = self.run(seconds)
        self.set_verdict("liveness", NODE, "fresh", Severity.OK)
        return notification_kinds(sent + self.wait(gap_s))

    def spike(self, severity=Severity.WARNING, facts=UNEXPLAINED_LOAD):
        self.set_verdict("load", NODE, "spike", severity, facts)
        sent = self.run(60)
        self.set_verdict("load", NODE, "normal", Severity.OK)
        return notification_kinds(sent + self.wait(HOUR))

    def acknowledge(self):
        self.incident_harness.incidents.acknowledge(1, "owner", self.incident_harness.now, 0.0)

    @property
    def incident(self):
        return self.incident_harness.incidents.find(1, self.incident_harness.now)


def flaky_home(seconds, **channel):
    home = Home(**channel)
    for _ in range(3):
        home.outage(seconds)
    return home


def test_recurring_warning_is_one_incident_that_ends_after_several_gaps():
    home = Home()
    assert [home.spike() for _ in range(5)] == [["began", "over"], ["back", "over"], ["back"], [], []]
    assert home.incident.title.endswith("berlin-1, 5 times in 4 hours")
    assert len(home.incident.occurrences) == 5
    assert home.wait(8 * HOUR) == []
    [end] = home.wait(2 * HOUR)
    assert (end.what, end.times) == ("over", 5)
    assert "closed: quiet for 10 h" in end.title
    assert "has not returned for 10 h" in end.text


def test_blips_add_up_across_restarts():
    home = Home()
    for expected in ([], [], ["began"], [], []):
        assert home.outage(30) == expected
        home.restart()
    assert (home.incident.state, home.incident.severity, home.incident.times) == ("open", Severity.WARNING, 5)
    assert home.sent[0].title == "[harbour] warning: berlin-1 keeps dropping out, 3 times in 2 hours"


def test_quick_reboots_that_first_show_as_dead_links_are_one_incident():
    home = Home()
    pairs = [pair for pair in home.incident_harness.pairs if NODE in pair]
    for _ in range(6):
        for state, severity in (("down", Severity.WARNING), ("up", Severity.OK)):
            home.incident_harness.down = {NODE} if state == "down" else set()
            home.incident_harness._send_reports()
            for pair, path in product(pairs, ("overlay", "backup")):
                home.set_verdict("link", f"{'--'.join(pair)}/{path}", state, severity)
            home.run(10)
        home.set_verdict("liveness", NODE, "rebooted")
        home.run(20)
        home.set_verdict("liveness", NODE, "fresh", Severity.OK)
        home.wait(HOUR)
    assert notification_kinds(home.sent) == ["began", "over", "back"]
    assert "berlin-1 keeps rebooting unexpectedly, 6 times" in home.incident.title


@pytest.mark.parametrize("restarts", [True, False])
def test_lost_contact_adds_up_unless_the_controller_restarts(restarts):
    home = Home()
    home.run(100)
    for _ in range(4):
        if restarts:
            home.restart()
        for state, severity in (("blind", Severity.CRITICAL), ("connected", Severity.OK)):
            home.set_verdict("controller", home.incident_harness.config.name, state, severity)
            home.run(20)
        home.wait(HOUR)
    assert notification_kinds(home.sent) == ([] if restarts else ["began"])
    # Another controller has led in between, so a summary is due.
    home.epoch += 2
    assert notification_kinds(home.run(330))[-1] == "summary"


def test_elections_are_not_declared_over_while_the_quorum_is_lost():
    home = Home()
    harness = home.incident_harness
    for _ in range(3):
        election = Verdict("quorum", harness.config.fleet, "churning", Severity.WARNING, "", (), harness.now)
        harness.incidents.on_brief_event(election, harness.now)
        home.run(180)
    home.set_verdict("quorum", harness.config.fleet, "lost", Severity.CRITICAL, QuorumFacts())
    home.wait(2 * HOUR)
    assert notification_kinds(home.sent) == ["began", "began"]


def test_daily_reconnect_never_adds_up():
    home = Home()
    assert [home.outage(30, gap_s=24 * HOUR) for _ in range(5)] == [[]] * 5


@pytest.mark.parametrize(("usual_s", "reported_after_s"), [(30, 80), (300, 620)])
def test_longer_outage_is_news_and_ends_the_acknowledgement(usual_s, reported_after_s):
    home = flaky_home(usual_s)
    home.acknowledge()
    assert home.outage(usual_s) == []
    assert home.incident.acknowledged_by
    home.unplug()
    [alert] = home.run(reported_after_s)
    assert alert.title == "[harbour] worse, now critical: berlin-1 is unreachable, this time for longer"
    assert notification_kinds(home.wait(5 * HOUR)) == ["lasts"]
    assert home.outage(0) == ["update"]
    assert home.sent[-1].recovered == (f"liveness:{NODE}",)


def test_higher_severity_is_news_once():
    home = Home()
    for _ in range(3):
        home.spike()
    home.acknowledge()
    assert [home.spike(Severity.CRITICAL) for _ in range(2)] == [["worse", "update"], []]
    assert not home.incident.acknowledged_by


def test_another_cause_is_news():
    home = flaky_home(300)
    home.set_verdict("liveness", NODE, "cut off")
    assert notification_kinds(home.run(90)) == ["worse"]


def test_routine_spike_is_news_when_it_is_much_higher():
    home, job = Home(), LoadFacts(load=8.0, kinds=("process",), takers=("restic",))
    sent = [home.spike(facts=replace(job, per_core=per_core)) for per_core in (2.0, 3.0, 5.0)]
    assert list(map(len, sent)) == [2, 0, 2]


def test_recurring_spike_without_a_known_cause_is_news_when_it_is_much_higher():
    home = Home()
    sent = [home.spike(facts=replace(UNEXPLAINED_LOAD, per_core=per_core)) for per_core in (2, 2, 2, 3, 6)]
    assert sent[3:] == [[], ["worse"]]


def test_every_lost_quorum_is_sent_at_once():
    home = Home()
    fleet = home.incident_harness.config.fleet
    for gap_s in (600, 600, 600, 40, 600):
        home.set_verdict("quorum", fleet, "lost", Severity.CRITICAL, QuorumFacts())
        assert [each.quorum_lost for each in home.run(20)] == [True]
        home.acknowledge()
        home.set_verdict("quorum", fleet, "healthy", Severity.OK)
        home.run(gap_s)


def test_recurring_fault_is_not_declared_over_while_its_node_is_silent():
    home = Home()
    for _ in range(3):
        home.spike()
    home.unplug()
    home.wait(20 * HOUR)
    home.outage(0)
    assert home.incident.state == "open"


@pytest.mark.parametrize(("channel", "reminders"), [({}, 1), ({"repeat_s": 8 * HOUR}, 3)])
def test_recurring_fault_has_one_reminder_a_day_unless_the_channel_sets_its_own(channel, reminders):
    home = flaky_home(30, **channel)
    assert [kind for _ in range(13) for kind in home.outage(30, gap_s=2 * HOUR)] == ["lasts"] * reminders


def test_resolved_fault_is_sent_again_when_it_returns():
    home = flaky_home(30)
    home.incident_harness.incidents.resolve(1, "new cable", "owner", home.incident_harness.now, 0.0)
    assert notification_kinds(home.run(10)) == ["over"]
    assert home.outage(30) == ["back"]


def test_recurring_fault_is_not_declared_over_while_its_sensor_is_unreadable():
    harness = HealthHarness(step_s=30.0)
    harness.live(600)
    for _ in range(3):
        harness.live(60, on_a(throttling=Throttling(undervoltage=True)))
        harness.live(420)
    assert harness.live(2 * HOUR, on_a(throttling=Throttling(voltage_known=False))) == []
    assert [(each.what, each.times) for each in harness.live(2 * HOUR)] == [("over", 3)]


def test_chance_cluster_of_drop_outs_is_not_declared_over_before_the_next_one():
    home = Home()
    assert [home.outage(30, gap_s) for gap_s in (HOUR, 1800, 0, 4.5 * HOUR, 0)] == [[], [], ["began"], [], []]


def test_second_voltage_dip_is_recurring_and_a_lasting_one_is_news():
    harness, dip = HealthHarness(step_s=30.0), on_a(throttling=Throttling(undervoltage=True))
    harness.live(600)
    rounds = [notification_kinds(harness.live(60, dip) + harness.live(1200)) for _ in range(3)]
    assert rounds == [["began", "over"], ["back"], []]
    assert notification_kinds(harness.live(900, dip)) == ["worse"]


def test_recovery_mentions_a_recurring_fault_between_its_occurrences():
    home = flaky_home(30)
    assert home.spike() == ["began", "over"]
    assert re.search(r"Still open: berlin-1 keeps dropping out, .* \(last 1 h \d min ago\)", home.sent[-1].text)


def test_recurring_fault_whose_occurrences_are_forgotten_can_be_described():
    home = flaky_home(30)
    [report] = home.incident_harness.incidents.reports(home.incident_harness.now)
    _, body = describe(replace(report, occurrences=()), "lasts", IncidentChanges(), "")
    assert "This keeps happening." in body


def test_reboot_that_first_looks_like_a_stopped_agent_ends_as_a_reboot():
    home = Home()
    for state in ("offline", "rebooted"):
        home.set_verdict("liveness", NODE, state)
        home.run(20)
    home.set_verdict("liveness", NODE, "fresh", Severity.OK)
    [end] = home.run(60)
    assert "rebooted" in end.text


def test_acknowledged_fault_is_news_once_when_it_becomes_much_more_frequent():
    home = Home()
    for _ in range(3):
        home.outage(20, gap_s=2.5 * HOUR)
    home.acknowledge()
    home.restart()
    assert [kind for _ in range(40) for kind in home.outage(20, gap_s=0)] == ["worse"]
    assert home.sent[-1].title.endswith("now far more than usual")
    assert "The last 5 occurrences came within" in home.sent[-1].text
    assert not home.incident.acknowledged_by


def test_reminder_shows_when_the_fault_last_occurred():
    home = flaky_home(30, repeat_s=4 * HOUR)
    home.outage(30)
    [reminder] = home.wait(2.5 * HOUR)
    assert "It last occurred 3 h 4 min ago" in reminder.text


def container(state):
    listed = (Workload(name="container:web", runtime="docker", state=state),)
    return on_a(workloads=Workloads(revision=len(state), listed=listed))


@pytest.mark.parametrize(
    ("name", "fault", "cure", "advice"),
    [
        ("k3s.service", on_a(units=Units(revision=2, active=ActiveServices())), None, "journalctl -eu k3s.service"),
        ("container:web", container("stopped"), container("running"), "docker logs"),
    ],
    ids=["service", "container"],
)
def test_reminder_does_not_advise_starting_what_is_running(name, fault, cure, advice):
    harness = HealthHarness(HealthRule(scope="node", target="a", name=name, action="require"), step_s=60.0)
    channel = replace(harness.config.notify.channel[0], repeat_s=HOUR)
    harness.engine.reconfigure(replace(harness.config, notify=NotifyConfig(channel=(channel,))))
    for _ in range(4):
        harness.live(420, fault)
        harness.live(420, cure)
    [reminder] = harness.live(HOUR, cure)
    assert reminder.what == "lasts"
    assert advice in reminder.text
    assert " start " not in reminder.text


def play_at_home(events, seconds):
    fleet = Scenario({"home": ["pi", "nas"]}, (), seconds)
    return play(fleet._replace(events=parse(events, fleet.nodes)))


@pytest.mark.parametrize(("away_s", "expected"), [(40, ["over"]), (240, ["began", "over"])])
def test_every_crash_is_reported_as_a_reboot(away_s, expected):
    sent = play_at_home(f"watchdog:pi:0:{away_s}", 480)
    assert [each.what for each in sent] == expected
    assert sent[-1].title.endswith("pi is back after an unexpected reboot")
    assert "Check the power supply" in sent[-1].text
    # Raspberry Pi OS keeps no journal across a reboot.
    assert "journalctl" not in sent[-1].text


def test_shared_message_names_the_nodes_that_crashed():
    fleet = Scenario(shops(7), (), 300)
    [message] = play(fleet._replace(events=parse("watchdog:s01-a,s02-a:0:50", fleet.nodes)))
    assert "Rebooted unexpectedly: s01-a, s02-a" in message.text


def test_recovery_quotes_the_alert_that_the_channel_got():
    home = Home()
    home.unplug()
    home.run(20)
    home.set_verdict("liveness", NODE, "rebooted")
    [alert] = home.run(60)
    home.set_verdict("liveness", NODE, "fresh", Severity.OK)
    [end] = home.run(60)
    assert alert.title.endswith("berlin-1 rebooted unexpectedly")
    assert "Reported as: berlin-1 rebooted unexpectedly." in end.text


def test_reboots_stay_open_as_long_as_the_under_voltage_and_end_only_as_quiet():
    crashes = " ".join(f"watchdog:pi:{start}:40" for start in (600, 840, 1080))
    dips = " ".join(f"voltage-dip:pi:{start}:20" for start in range(0, 2 * 3600, 960))
    sent = play_at_home(f"{crashes} {dips}", 5 * 3600)
    voltage, reboots = (each for each in sent if each.what == "over" and each.at > HOUR)
    assert "under-voltage on pi" in voltage.title
    assert re.fullmatch(
        r".* closed: quiet for 3 h \d+ min \(pi kept rebooting unexpectedly, 3 times .*\)", reboots.title
    )


def test_end_of_an_oom_kill_reports_only_the_quiet_time():
    *_, end = play_at_home("oom-kill:pi:0:60", 600)
    assert end.text.startswith("The fault has not returned for 5 min.")
