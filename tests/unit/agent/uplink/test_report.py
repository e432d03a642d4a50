"""Tests the messages that an agent publishes about itself, and how often it sends reports."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.config import ProbeConfig
from vagus_agent.links.link import LinkMonitor
from vagus_agent.uplink import report
from vagus_protocol.codec import MAX_LINKS, MAX_PAYLOAD, decode, encode
from vagus_protocol.messages import Etcd, Link, LinkState, Presence, Relay, Relayed, Report, Service, System


def test_last_will_and_goodbye_messages_have_the_expected_content() -> None:
    assert encode(report.last_will(AGENT_CONFIG, "s1")) == (
        b'{"v":1,"node":"a","session":"s1","online":false,"reason":"connection lost"}'
    )
    assert report.stopped_presence(AGENT_CONFIG, "s1") == Presence(
        v=1, node="a", session="s1", online=False, reason="stopped"
    )


def largest_report(reason: str) -> Report:
    """Return a report with the maximum number of links, the longest possible numbers, and `reason` in every text."""
    links = [
        Link(
            peer=f"a-node-with-a-long-name-{number}",
            path="overlay",
            state=LinkState.DEGRADED,
            since_s=1234567.123456789,
            reason=reason,
            rtt_s=0.12345678901234567,
            jitter_s=0.012345678901234567,
            loss_10s=0.12345678901234567,
            loss_60s=0.12345678901234567,
            proven_s=0.12345678901234567,
            peer_state=LinkState.DEGRADED,
            relay=Relay.RIDING_BACKUP,
            current=True,
            obstacle=reason,
            sent=123456789,
            heard=123456789,
            reordered=1234567,
        )
        for number in range(MAX_LINKS)
    ]
    services = tuple(Service(name=f"check-{number}", ok=False, reason=reason) for number in range(16))
    return Report(
        v=1, node="a", session="s" * 16, seq=1, boot_id="b" * 36, interval_s=2.0, links=tuple(links), services=services
    )


def test_oversized_report_drops_its_texts_but_keeps_measurements() -> None:
    small, large = largest_report(""), largest_report("no reply within 120 ms, and so on " * 20)
    assert report.encode_report(small) == encode(small)
    assert len(encode(large)) > MAX_PAYLOAD
    sent = report.encode_report(large)
    # Leave room for the node's system metrics.
    assert len(sent) < MAX_PAYLOAD - 4096
    assert decode(sent, Report) == small


def test_large_report_omits_reasons_for_healthy_links() -> None:
    full_report = largest_report("answered in 1 ms")
    links = (full_report.links[0], *(replace(link, state=LinkState.UP) for link in full_report.links[1:34]))
    for count, reasons in ((8, 8), (34, 1)):
        sent = decode(report.encode_report(replace(full_report, links=links[:count])), Report)
        assert sum(bool(link.reason) for link in sent.links) == reasons


@pytest.mark.parametrize("length", [8, 26, 40, 63])
def test_largest_possible_report_of_a_relay_node_can_be_decoded(length: int) -> None:
    full = largest_report("no reply")
    names = [str(number).rjust(length, "n") for number in range(MAX_LINKS // 2)]
    links = tuple(
        replace(link, peer=name, transport="relayed", relayed_by=names[0], every_s=0.25)
        for link, name in zip(full.links, names * 2, strict=True)
    )
    relayed = tuple(Relayed(path="backup", peer=name, bytes=10**15, bps=12345678.123456) for name in names)
    decoded = decode(report.encode_report(replace(full, links=links, relayed=relayed)), Report)
    assert isinstance(decoded, Report)
    assert [(link.peer, link.rtt_s) for link in decoded.links] == [(link.peer, link.rtt_s) for link in links]


def probed_link(peer: str, path: str, state: LinkState) -> LinkMonitor:
    link = LinkMonitor(peer, path, 0.25, ProbeConfig(), 0.0, [])
    link.state = state
    return link


def test_recovery_of_a_suspect_link_is_published_only_if_the_suspicion_was_published() -> None:
    """After an event that a link may be failing, the agent must report promptly that the link is fine."""
    up, suspect, down = LinkState.UP, LinkState.SUSPECT, LinkState.DOWN
    backup, overlay = probed_link("b", "backup", up), probed_link("b", "overlay", up)
    event_filter = report.LinkEventFilter()
    assert event_filter.should_publish(backup, [backup, overlay])
    assert event_filter.should_publish(overlay, [backup, overlay])
    backup.state = suspect
    assert not event_filter.should_publish(backup, [backup, overlay])
    backup.state = up
    assert not event_filter.should_publish(backup, [backup, overlay]), "the suspicion was never published"
    backup.state = suspect
    event_filter.mark_published([backup, overlay])
    backup.state = up
    assert event_filter.should_publish(backup, [backup, overlay]), "a report published the suspicion"
    backup.state, overlay.state = suspect, down
    assert event_filter.should_publish(overlay, [backup, overlay])
    backup.state = up
    assert event_filter.should_publish(backup, [backup, overlay]), "the other link's event published the suspicion"


def report_times(
    size: int, seconds: int, tasks: float = 0.0, etcd: Etcd | None = None, since: float = 0.0
) -> list[float]:
    """Return the times at which reports of `size` bytes are sent.

    The machine's load changes to `tasks`, and its etcd status to `etcd`, at the time `since`.
    """
    rhythm, sent = report.ReportSchedule(), []
    for now in map(float, range(0, seconds, 2)):
        system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=0, active_mean=tasks if now >= since else 0.0)
        member = etcd if now >= since else None
        if rhythm.poll(2.0, system, member, now) is not None:
            rhythm.record_sent(size, system, member, now)
            sent.append(now)
    return sent


def test_larger_reports_are_sent_less_often() -> None:
    assert report_times(2_900, 60) == list(range(0, 60, 2))
    for size in (5_000, 8_000, 30_000):
        assert size * len(report_times(size, 600)) / 600 <= 1.3 * 1500


def test_reports_are_sent_more_often_for_a_while_after_load_or_etcd_changes() -> None:
    for change in ({"tasks": 3.0}, {"etcd": Etcd(answering=False)}):
        sent = report_times(8_000, 120, since=50.0, **change)
        assert [sent_at for sent_at in sent if 50 <= sent_at < 78] == list(range(50, 78, 2))
        assert len([sent_at for sent_at in sent if sent_at >= 86]) < 8


def test_constantly_changing_load_keeps_report_bandwidth_bounded() -> None:
    rhythm, spent = report.ReportSchedule(), 0
    for now in map(float, range(0, 7200, 2)):
        system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=0, active_mean=now % 3 * 8)
        if rhythm.poll(2.0, system, None, now) is not None:
            rhythm.record_sent(8_000, system, None, now)
            spent += 8_000
    assert spent / 7200 < 1.5 * 1500


def test_report_announces_the_interval_until_the_next_one() -> None:
    rhythm, system = report.ReportSchedule(), System(cores=4, load1=0, load5=0, load15=0, uptime_s=0)
    assert rhythm.poll(2.0, system, None, 0.0) == 2.0
    rhythm.record_sent(9_000, system, None, 0.0)
    assert rhythm.poll(2.0, system, None, 2.0) == 6.0
    rhythm.record_sent(9_000, system, None, 2.0)
    assert rhythm.poll(2.0, system, None, 4.0) is None
    assert rhythm.poll(2.0, system, None, 8.0) == 6.0


@pytest.mark.parametrize("size", [8_000, 40_000])
@pytest.mark.parametrize("changes_every_s", [2, 100])
def test_each_report_is_sent_by_the_time_that_the_previous_report_promised(size: int, changes_every_s: int) -> None:
    """Otherwise the controller would think that the node is silent when the agent starts to report less often."""
    rhythm, due = report.ReportSchedule(), 0.0
    for now in map(float, range(0, 1000, 2)):
        system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=0, active_mean=now // changes_every_s % 2 * 8)
        if (interval := rhythm.poll(2.0, system, None, now)) is not None:
            assert now <= due + 1.0
            rhythm.record_sent(size, system, None, now)
            due = now + interval
