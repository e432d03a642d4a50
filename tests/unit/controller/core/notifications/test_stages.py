"""Tests single decisions of the stages, by passing edited incident reports straight to the policy."""

from __future__ import annotations

from functools import cache

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from vagus_controller.config import NotifyConfig
from vagus_controller.core.detect.subject import parse_key
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents.peripheral import is_peripheral
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.models.records import Severity
from vagus_lab.offline.incidents import IncidentHarness
from vagus_lab.offline.notifications import FOUR_NODES, NOON, VerdictFeedHarness, channel, notification_kinds
from vagus_protocol.messages import Mute

DEAD_NODE = ("liveness", "berlin-1", "node down", Severity.CRITICAL)
DEAD_LINK = ("link", "austin-1--berlin-1/overlay", "down", Severity.WARNING)


@cache
def report_of(verdict):
    harness = VerdictFeedHarness()
    if verdict[0] == "link":
        harness.incident_harness.dead.add(parse_key(*verdict[:2])[1])
        harness.incident_harness.run(20)
    else:
        harness.set_verdict(*verdict)
        harness.run(30)
    [report] = harness.incident_harness.incidents.reports(harness.incident_harness.now)
    return report


def incident(verdict, **fault_changes):
    """Return the report of an incident that begins at time 0."""
    report = report_of(verdict)
    faults = {key: replace(each, began=0.0, rated_at=0.0, **fault_changes) for key, each in report.faults.items()}
    return replace(
        report, faults=faults, severity=fault_changes.get("severity", report.severity), as_of=0.0, critical_at=None
    )


class Inbox:
    def __init__(self, **settings):
        self.policy = NotificationPolicy(NotifyConfig(channel=(channel(**settings),)), Windows(()), str, "home", "")
        self.now, self.epoch, self.sent = 0, 1, []

    def after(self, seconds, *changed):
        """Return the kinds of notification that are sent within `seconds` of the changes."""
        self.sent = []
        for _ in range(0, seconds, 5):
            self.now += 5
            self.sent += self.policy.tick(changed, self.now, NOON + self.now, leads=True, epoch=self.epoch)
            changed = ()
        return notification_kinds(self.sent)


def notified_of(report):
    inbox = Inbox()
    assert inbox.after(5, report) == ["began"]
    return inbox


# --- what is new -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "changes", "expected"),
    [("link", {}, ["began"]), ("quorum", {}, []), ("quorum", {"quorum_lost": True}, ["began"]), ("liveness", {}, [])],
)
def test_channel_gets_only_its_kinds(kind, changes, expected):
    assert Inbox(kinds=(kind,)).after(5, replace(incident(DEAD_LINK), **changes)) == expected


def test_channel_gets_a_critical_consequence_of_its_kind():
    link = incident(DEAD_LINK)
    both = replace(link, faults=link.faults | incident(DEAD_NODE, is_cause=False).faults)
    assert Inbox(kinds=("liveness",)).after(5, both) == ["began"]


@pytest.fixture
def moved():
    """Return the inbox of a channel whose known outage has moved to incident 2, where it waits again."""
    inbox, first = Inbox(wait_s=60.0), incident(DEAD_NODE)
    assert inbox.after(100, first) == ["began"]
    second = replace(incident(DEAD_NODE, measured=False), id=2)
    assert inbox.after(5, replace(first, faults={}), second) == []
    return inbox


def test_outage_that_continues_in_another_incident_ends_only_with_that_incident(moved):
    ended = replace(incident(DEAD_NODE), faults={}, state="over")
    assert moved.after(100, ended, replace(incident(DEAD_NODE), id=2)) == []
    assert moved.after(5, replace(ended, id=2)) == ["over"]


def test_incident_whose_outage_has_moved_is_not_announced_as_new(moved):
    assert moved.after(5, incident(DEAD_LINK)) == ["update"]


def test_incident_that_merges_twice_at_once_is_not_announced_again():
    first = incident(DEAD_NODE)
    merged = [replace(first, id=number, state="merged", merged_into=number + 1) for number in (1, 2)]
    assert notified_of(first).after(60, *merged, replace(first, id=3)) == []


def test_recovery_names_the_cause_that_the_channel_knows():
    inbox = notified_of(incident(DEAD_LINK))
    assert inbox.after(5, replace(incident(DEAD_NODE), faults={}, state="over")) == ["over"]
    assert incident(DEAD_LINK).title in inbox.sent[0].title


@pytest.mark.parametrize(("is_cause", "expected"), [(True, ["update"]), (False, [])])
def test_milder_incident_is_an_update_unless_its_cause_has_ended(is_cause, expected):
    milder = incident(DEAD_NODE, severity=Severity.WARNING, is_cause=is_cause)
    assert notified_of(incident(DEAD_NODE)).after(300, milder) == expected


def test_move_that_needs_approval_is_an_update_even_if_the_cause_has_ended():
    awaiting = replace(incident(DEAD_LINK, is_cause=False), awaiting=("austin-1--berlin-1",))
    assert notified_of(incident(DEAD_LINK)).after(100, awaiting) == ["update"]


@pytest.mark.parametrize(("later_s", "expected"), [(0, []), (300, ["update"])])
def test_further_dead_link_is_news_only_if_it_fails_later(later_s, expected):
    first, second = incident(DEAD_LINK), incident(("link", "austin-1--tokyo-1/overlay", *DEAD_LINK[2:]))
    inbox = notified_of(first)
    inbox.after(later_s)
    assert inbox.after(200, replace(first, faults=first.faults | second.faults)) == expected


# --- the wait --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("verdict", "peripheral", "wait_s", "due_s"),
    [
        (DEAD_NODE, False, UNSET, 75),
        (DEAD_NODE, True, UNSET, 315),
        (DEAD_LINK, True, UNSET, 195),
        (DEAD_NODE, True, 60.0, 75),
        (DEAD_NODE, True, 0.0, 5),
    ],
)
def test_monitored_nodes_get_longer_unless_the_channel_sets_a_wait(verdict, peripheral, wait_s, due_s):
    inbox = Inbox(wait_s=wait_s)
    assert inbox.after(400, replace(incident(verdict), is_peripheral=peripheral)) == ["began"]
    assert inbox.sent[0].at == NOON + due_s


@pytest.mark.parametrize(
    ("scope", "target", "runs_etcd", "expected"),
    [
        ("node", "berlin-1", False, True),
        ("node", "berlin-1", True, False),
        ("node", "austin-1", False, False),
        ("site", "berlin", False, True),
        ("site", "austin", False, False),
        ("pair", "austin-1--berlin-1", False, True),
        ("sites", "austin--berlin", False, False),
        ("fleet", "", False, False),
    ],
)
def test_link_gets_longer_only_if_its_cause_lies_with_the_monitored_end(scope, target, runs_etcd, expected):
    fleet, link = IncidentHarness(FOUR_NODES).fleet, incident(DEAD_LINK)
    berlin = fleet.nodes["berlin-1"]
    berlin.presence = replace(berlin.presence, monitor_only=True, etcd_member=runs_etcd)
    assert is_peripheral(replace(link, cause=replace(link.cause, scope=scope, target=target)), fleet) is expected


def test_node_that_fails_over_does_not_wait_to_share_a_message_with_monitored_nodes():
    inbox, own = Inbox(wait_s=UNSET), incident(DEAD_NODE)
    inbox.policy.shares_messages = True
    others = (
        replace(incident(("liveness", f"tokyo-{number}", *DEAD_NODE[2:])), id=1 + number, is_peripheral=True)
        for number in (1, 2)
    )
    assert inbox.after(75, own, *others) == ["began"]
    assert inbox.sent[0].faults.keys() == own.faults.keys()


@pytest.mark.parametrize(
    ("verdict", "doubt"), [(DEAD_NODE, {"severity": Severity.WARNING}), (DEAD_LINK, {"is_obvious": True})]
)
def test_fault_that_may_have_ended_waits_until_it_is_confirmed(verdict, doubt):
    inbox = Inbox(wait_s=60.0)
    assert inbox.after(100, incident(verdict, **doubt)) == []
    assert inbox.after(5, incident(verdict)) == ["began"]


# --- shared messages -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("disks", "expected"), [(3, [1, 1, 1]), (4, [4])])
def test_many_faults_of_one_kind_on_a_machine_share_a_message(disks, expected):
    verdicts = [("machine", f"berlin-1/full-disk:/mnt/{number}", "full-disk") for number in range(disks)]
    inbox = Inbox()
    inbox.after(5, *(replace(incident(each), id=number) for number, each in enumerate(verdicts, 1)))
    assert [len(each.faults) for each in inbox.sent] == expected


# --- notifications that may have been lost ---------------------------------------------------------------------------


def test_term_of_another_leader_is_followed_by_a_reminder_and_a_summary():
    inbox = notified_of(incident(DEAD_NODE))
    inbox.epoch += 2
    assert inbox.after(400) == ["lasts", "summary"]


def test_dropped_notification_is_made_up_for_once_the_mute_ends():
    inbox = notified_of(incident(DEAD_NODE))
    inbox.policy.on_dropped(inbox.sent[0], inbox.now)
    inbox.policy.silences.mutes = (Mute(scope="fleet", target="", who="ines", since=NOON, until=NOON + 450),)
    assert inbox.after(400) == []
    assert inbox.after(100) == ["lasts", "summary"]


@pytest.mark.parametrize(("is_restored", "expected"), [(False, ["summary"]), (True, [])])
def test_empty_summary_is_left_out_only_after_a_restore(is_restored, expected):
    inbox = Inbox()
    inbox.epoch = 5
    if is_restored:
        inbox.policy.summaries.skip_empty = True
    assert inbox.after(400) == expected
