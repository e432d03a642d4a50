"""Tests when a job that pushes counts as missed, failed or unseen, and which notifications are sent."""

import msgspec
import pytest
from msgspec.structs import replace

from sim.engine.check_harness import LAN, CheckFleet, about_checks, results
from vagus_controller.checks.push_sharing import PushSharing
from vagus_controller.config import HealthRule
from vagus_controller.core.checks.push_runs import Push
from vagus_controller.core.checks.pushes import SavedPushes
from vagus_controller.core.checks.status import CheckOptions, CheckState
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import PushSchedule
from vagus_controller.storage.tables import Mailbox
from vagus_lab.offline.notifications import NOON

INTERVAL = PushSchedule(interval_s=600, grace_s=120)
CRON = PushSchedule(schedule="*/10 * * * *", timezone="UTC", grace_s=120)
UP, DOWN, UNSEEN = [CheckState.UP], [CheckState.DOWN], [CheckState.UNSEEN_PUSH]
both = pytest.mark.parametrize("schedule", [INTERVAL, CRON], ids=["interval", "cron"])


class JobFleet(CheckFleet):
    """The clock stands at a multiple of ten minutes."""

    def __init__(self, schedule=INTERVAL, **options):
        self.jobs = {"Backup": CheckOptions("Backup", push=schedule, **options)}
        super().__init__()
        self.live(-(NOON + self.now) % 600)

    def connect(self):
        super().connect()
        self.engine.checks.set({}, self.jobs)

    def push(self, signal="success", address="192.168.1.99", **fields):
        self.engine.checks.pushes.receive("Backup", Push(signal, **fields), address, self.now, NOON + self.now)

    def switch_off(self, seconds):
        saved = msgspec.json.encode(self.engine.checks.pushes.snapshot())
        self.now += seconds
        self.restart()
        self.engine.checks.pushes.restore(msgspec.json.decode(saved, type=SavedPushes))


@both
def test_job_that_stops_gets_one_alert_and_one_recovery(schedule):
    fleet = JobFleet(schedule)
    assert fleet.states == [CheckState.NO_PUSH]
    for _ in range(2):
        fleet.push()
        assert (fleet.live(600), fleet.states) == ([], UP)
    assert (fleet.live(110), fleet.states) == ([], UP)
    [alert] = fleet.live(1200)
    assert "Backup is down" in alert.title
    [fault] = fleet.view.faults
    assert (fleet.states, fault.scope, fault.nodes) == (DOWN, "fleet", ())
    fleet.push()
    [recovery] = fleet.live(300)
    assert "Backup is up again" in recovery.title


def test_reported_failure_alerts_at_once_and_a_new_start_does_not_end_it():
    fleet = JobFleet(critical=True)
    fleet.push("failure", exit_status=3, message="disk full")
    [alert] = fleet.live(60)
    assert alert.severity is Severity.CRITICAL
    assert "status 3" in alert.text
    assert "disk full" in alert.text
    fleet.push("start")
    assert (fleet.live(200), fleet.states) == ([], DOWN)


def test_run_that_never_ends_alerts_after_the_grace_time():
    fleet = JobFleet()
    fleet.push("start")
    fleet.live(50)
    fleet.push()
    assert fleet.engine.checks.pushes.runs("Backup").lasted_s == 50
    fleet.push("start")
    [alert] = fleet.live(200)
    assert "did not finish" in alert.text


@both
@pytest.mark.parametrize("off_s", [5, 3000])
def test_run_that_is_due_while_the_controller_is_off_is_unseen_and_the_next_one_decides(schedule, off_s):
    fleet = JobFleet(schedule)
    fleet.push()
    fleet.live(600)
    fleet.switch_off(off_s)
    assert (about_checks(fleet.live(400)), fleet.states) == ([], UNSEEN)
    assert (len(about_checks(fleet.live(1100))), fleet.states) == (1, DOWN)


@both
def test_restart_between_two_runs_does_not_put_off_the_alert(schedule):
    fleet = JobFleet(schedule)
    fleet.push()
    fleet.live(200)
    fleet.switch_off(10)
    assert (fleet.live(500), fleet.states) == ([], UP)
    assert len(fleet.live(60)) == 1


def test_open_alert_outlasts_a_restart_and_ends_without_a_recovery_when_the_check_is_removed():
    fleet = JobFleet()
    fleet.push("failure")
    assert len(fleet.live(60)) == 1
    fleet.switch_off(100)
    assert ([each for each in fleet.live(300) if each.what != "summary"], fleet.states) == ([], DOWN)
    fleet.jobs = {}
    fleet.switch_off(10)
    [ending] = [each for each in fleet.live(300) if each.what != "summary"]
    assert "was removed" in ending.title + ending.text


def test_job_on_a_silent_node_is_unseen():
    fleet = JobFleet()
    fleet.push(address=LAN["b"])
    sent = fleet.live(1500, results(silent="b"))
    assert (about_checks(sent), fleet.states) == ([], UNSEEN)
    assert len(about_checks(fleet.live(900))) == 1


def test_job_is_unseen_while_the_controller_has_no_contact():
    fleet = JobFleet()
    fleet.push()
    fleet.engine.on_session(False, "timed out", fleet.now)
    assert (about_checks(fleet.live(1000, lambda *_: None)), fleet.states) == ([], UNSEEN)


@pytest.mark.parametrize("jump_s", [86_400, -86_400])
def test_jump_of_the_clock_neither_invents_a_missed_run_nor_hides_the_later_ones(jump_s):
    fleet = JobFleet()
    fleet.push()
    pushes, states = fleet.engine.checks.pushes, []
    for step in range(1, 150):
        now = fleet.now + 10 * step
        pushes.tick(now, NOON + now + jump_s, fleet.engine.machines, is_connected=True)
        states.append(fleet.states)
    assert DOWN not in states[:60]
    assert states[-1] == DOWN


def test_job_that_stays_unseen_for_a_day_is_reported():
    fleet = JobFleet()
    pushes, verdicts = fleet.engine.checks.pushes, []
    for step in range(1, 9000):
        now = fleet.now + 10 * step
        verdicts += [(step, each) for each in pushes.tick(now, NOON + now, fleet.engine.machines, is_connected=True)]
    [(step, verdict)] = verdicts
    assert 10 * step > 80_000
    assert verdict.facts.brief == "vagus cannot see whether Backup is running"


def test_longer_interval_ends_the_alert_without_a_recovery():
    fleet = JobFleet()
    fleet.push()
    assert len(fleet.live(900)) == 1
    fleet.engine.checks.set({}, {"Backup": CheckOptions("Backup", push=PushSchedule(interval_s=86_400))})
    [ending] = fleet.live(300)
    assert "removed or changed" in ending.title + ending.text


def test_mute_and_rule_hold_back_the_alert():
    muted, ignored = JobFleet(muted_until=NOON + 10**7), JobFleet()
    ignored.set_rules(HealthRule(action="ignore", name="check:Backup"))
    for fleet in (muted, ignored):
        fleet.push("failure")
        assert (fleet.live(300), fleet.states) == ([], DOWN)


def test_channel_of_one_site_hears_of_a_job():
    fleet = JobFleet()
    [channel] = fleet.config.notify.channel
    notify = replace(fleet.config.notify, channel=(replace(channel, sites=("home",)),))
    fleet.engine.reconfigure(replace(fleet.config, notify=notify))
    fleet.push("failure")
    assert len(fleet.live(60)) == 1


def test_other_controller_copies_the_findings_and_finds_no_missed_run_itself():
    receiver, leader = JobFleet(), JobFleet()
    receiver.engine.fleet.config = replace(receiver.config, name="other")
    outgoing, incoming = Mailbox("pushes", is_shared=True), Mailbox("pushes")
    sides = PushSharing(receiver.engine.checks.pushes, outgoing), PushSharing(leader.engine.checks.pushes, incoming)

    def share():
        sides[0].tick(receiver.now)
        incoming.received["other"] = outgoing.content
        sides[1].tick(leader.now)

    receiver.push()
    share()
    assert leader.states == UP
    # The receiver is away, and with it the URL.
    assert (leader.live(2000), leader.states) == ([], UNSEEN)
    receiver.live(2000)
    share()
    assert (len(leader.live(60)), leader.states) == (1, DOWN)
    leader.push()
    share()
    assert (len(leader.live(300)), leader.states) == (1, UP)
