"""Tests the advice about an etcd member whose server c may be gone, up to the delivered notification."""

from __future__ import annotations

import pytest

from sim.engine.engine_harness import NODES
from sim.engine.health_harness import HealthHarness
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd, EtcdMember

STOPPED = Etcd(answering=False, absence="gone", fault="refused")
KINDS = pytest.mark.parametrize(
    ("suffix", "command"),
    [("-3f2a91bc", "`sudo kubectl delete node c`"), ("", "`etcdctl member remove id-c`")],
    ids=["k3s", "plain etcd"],
)


def cluster(suffix="", **others):
    """Return the reports of a cluster of all nodes. `others` replaces a node's report about its member."""
    members = tuple(EtcdMember(id=f"id-{name}", name=name + suffix) for name in NODES)
    return lambda node, _: {"etcd": others.get(node, build.member(node, members=members, leader_id="id-a"))}


@KINDS
def test_uninstalled_server_is_named_with_the_command(suffix, command):
    fleet = HealthHarness()
    fleet.live(60, cluster(suffix))
    [sent] = fleet.live(180, cluster(suffix, c=None))
    assert command in sent.text
    assert "Start etcd" not in sent.text
    assert "Start k3s" not in sent.text
    assert command in fleet.view.faults[0].advice


@KINDS
def test_advice_to_start_etcd_is_corrected_once_it_is_found_uninstalled(suffix, command):
    fleet = HealthHarness()
    fleet.live(60, cluster(suffix))
    [alert] = fleet.live(240, cluster(suffix, c=STOPPED))
    advice = fleet.view.faults[0].advice
    [update] = fleet.live(600, cluster(suffix, c=None))
    start = "Start k3s on c, " if suffix else "Start etcd on c "
    assert start in alert.text
    assert start in advice
    assert command in update.text


@KINDS
def test_server_that_was_removed_from_vagus_is_named_with_the_command(suffix, command):
    fleet = HealthHarness()
    fleet.live(60, cluster(suffix))
    fleet.restart(removed="c")
    assert any(command in sent.text for sent in fleet.live(1200, cluster(suffix)))


@KINDS
def test_stopped_member_gets_the_command_only_in_a_reminder(suffix, command):
    fleet = HealthHarness(step_s=60)
    fleet.live(120, cluster(suffix))
    first, reminder = fleet.live(5 * 3600, cluster(suffix, c=STOPPED))
    assert command not in first.text
    assert command in reminder.text


def test_no_removal_is_advised_while_another_member_is_missing():
    fleet = HealthHarness()
    fleet.live(60, cluster())
    sent = fleet.live(180, cluster(b=STOPPED, c=None))
    assert sent
    assert not any("member remove" in each.text for each in sent)
