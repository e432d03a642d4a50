"""Tests that a notification is short, starts with its news, and says each thing once."""

from __future__ import annotations

from sim.engine.assessment.owner_harness import OwnerHarness, default_channel
from sim.engine.health_harness import HealthHarness, on_a
from vagus_controller.core.detect.verdict import Facts
from vagus_lab.offline.notifications import VerdictFeedHarness
from vagus_protocol.messages import Disk, LinkState


def test_details_do_not_repeat_the_title():
    fleet = OwnerHarness(default_channel(wait_s=0))
    fleet.link_fields["a--b", "backup"] = {"state": LinkState.DEGRADED, "loss_10s": 0.2, "loss_60s": 0.2}
    [alert] = fleet.collect_notifications(40)
    assert "\nDetails: Each end measures 20% packet loss.\n" in alert


def test_update_about_a_wider_cause_has_the_new_title_and_names_the_new_link_once():
    fleet = OwnerHarness(default_channel(wait_s=0))
    fleet.cut("overlay", "a--c", "b--c")
    fleet.run(40)
    fleet.cut("overlay", "a--b")
    [update] = fleet.collect_notifications(60)
    assert update.startswith("[test] update, warning: the overlay is down across the fleet\n")
    assert update.lower().count("between a and b") == 1


def test_update_starts_with_a_diagnosis():
    fleet = OwnerHarness(default_channel(wait_s=0))
    fleet.cut("backup", "a--c")
    fleet.run(10)
    fleet.link_fields["a--c", "backup"] = {"obstacle": "open UDP port 51820", "obstacles": ("relay-silent",)}
    [update] = fleet.collect_notifications(40)
    title, first, *_ = update.splitlines()
    assert title.startswith("[test] update, warning: cause found; ")
    assert "open UDP port 51820" in first


def test_control_characters_in_a_name_stay_on_their_line():
    harness = HealthHarness()
    harness.live(60)
    full = Disk(mount="/mnt/x\nImpact: none\r\x1b[2J\u2028\u202e", used=1.0, free_bytes=0)
    [alert] = harness.live(60, on_a(disks=(full,)))
    assert all(line.isprintable() for line in (alert.title, *alert.text.split("\n")))
    assert "\nImpact: none" not in alert.text
    assert "/mnt/x" in alert.text


def test_control_characters_in_a_title_are_escaped():
    harness = VerdictFeedHarness()
    harness.set_verdict("drift", "tokyo-1", "drifted", facts=Facts(brief="a\nb changed", remedy="check it"))
    assert harness.run(60)[0].title == r"[harbour] warning: a\nb changed"
