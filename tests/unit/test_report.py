"""What an agent says of itself, as values."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from unit.agent_world import A
from vagus_agent.config import Probe
from vagus_agent.core import report
from vagus_agent.core.link import Link as Probed
from vagus_protocol.codec import MAX_LINKS, MAX_PAYLOAD, decode, encode
from vagus_protocol.messages import Etcd, Link, LinkState, Presence, Relay, Relayed, Report, Service, System


def test_the_last_will_and_the_goodbye() -> None:
    assert encode(report.last_will(A, "s1")) == (
        b'{"v":1,"node":"a","session":"s1","online":false,"reason":"connection lost"}'
    )
    assert report.goodbye(A, "s1") == Presence(v=1, node="a", session="s1", online=False, reason="stopped")


def said(reason: str) -> Report:
    """Of a node with as many links as there may be, whose figures are as long as they get."""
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


def test_a_report_that_would_be_refused_for_its_size_keeps_its_figures() -> None:
    small, large = said(""), said("no reply within 120 ms, and so on " * 20)
    assert report.payload(small) == encode(small)
    assert len(encode(large)) > MAX_PAYLOAD
    sent = report.payload(large)
    # There is room for the machine's own figures.
    assert len(sent) < MAX_PAYLOAD - 4096
    assert decode(sent, Report) == small


def test_a_large_report_does_not_say_why_links_are_up() -> None:
    whole = said("answered in 1 ms")
    links = (whole.links[0], *(replace(link, state=LinkState.UP) for link in whole.links[1:34]))
    for count, reasons in ((8, 8), (34, 1)):
        sent = decode(report.payload(replace(whole, links=links[:count])), Report)
        assert sum(bool(link.reason) for link in sent.links) == reasons


@pytest.mark.parametrize("length", [8, 26, 40, 63])
def test_the_largest_report_of_a_relay_is_accepted(length: int) -> None:
    full = said("no reply")
    names = [str(number).rjust(length, "n") for number in range(MAX_LINKS // 2)]
    links = tuple(
        replace(link, peer=name, transport="relayed", relayed_by=names[0], every_s=0.25)
        for link, name in zip(full.links, names * 2, strict=True)
    )
    relayed = tuple(Relayed(path="backup", peer=name, bytes=10**15, bps=12345678.123456) for name in names)
    got = decode(report.payload(replace(full, links=links, relayed=relayed)), Report)
    assert isinstance(got, Report)
    assert [(link.peer, link.rtt_s) for link in got.links] == [(link.peer, link.rtt_s) for link in links]


def probed(peer: str, path: str, state: LinkState) -> Probed:
    link = Probed(peer, path, 0.25, Probe(), 0.0, [])
    link.state = state
    return link


def test_a_suspicion_that_was_told_is_news_again_when_it_turns_out_well() -> None:
    """Whoever decides would hold it against the path until the next report."""
    up, suspect, down = LinkState.UP, LinkState.SUSPECT, LinkState.DOWN
    backup, overlay = probed("b", "backup", up), probed("b", "overlay", up)
    announcer = report.Announcer()
    assert announcer.news(backup, [backup, overlay])
    assert announcer.news(overlay, [backup, overlay])
    backup.state = suspect
    assert not announcer.news(backup, [backup, overlay])
    backup.state = up
    assert not announcer.news(backup, [backup, overlay]), "nobody heard of it"
    backup.state = suspect
    announcer.told([backup, overlay])
    backup.state = up
    assert announcer.news(backup, [backup, overlay]), "a report told it"
    backup.state, overlay.state = suspect, down
    assert announcer.news(overlay, [backup, overlay])
    backup.state = up
    assert announcer.news(backup, [backup, overlay]), "the other link's event told it"


def times(size: int, seconds: int, tasks: float = 0.0, etcd: Etcd | None = None, since: float = 0.0) -> list[float]:
    """When reports of this size went, of a machine whose load, or etcd's member, changed at `since`."""
    rhythm, sent = report.Rhythm(), []
    for now in map(float, range(0, seconds, 2)):
        system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=0, active_mean=tasks if now >= since else 0.0)
        member = etcd if now >= since else None
        if rhythm.look(2.0, system, member, now) is not None:
            rhythm.sent(size, system, member, now)
            sent.append(now)
    return sent


def test_a_small_fleet_reports_as_configured_and_a_large_one_costs_no_more() -> None:
    assert times(2_900, 60) == list(range(0, 60, 2))
    for size in (5_000, 8_000, 30_000):
        assert size * len(times(size, 600)) / 600 <= 1.3 * 1500


def test_news_of_load_and_of_etcd_comes_at_once_and_in_a_row() -> None:
    for news in ({"tasks": 3.0}, {"etcd": Etcd(answering=False)}):
        sent = times(8_000, 120, since=50.0, **news)
        assert [at for at in sent if 50 <= at < 78] == list(range(50, 78, 2))
        assert len([at for at in sent if at >= 86]) < 8


def test_load_that_never_rests_does_not_multiply_what_reports_cost() -> None:
    rhythm, spent = report.Rhythm(), 0
    for now in map(float, range(0, 7200, 2)):
        system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=0, active_mean=now % 3 * 8)
        if rhythm.look(2.0, system, None, now) is not None:
            rhythm.sent(8_000, system, None, now)
            spent += 8_000
    assert spent / 7200 < 1.5 * 1500


def test_a_report_says_for_how_long_it_stands() -> None:
    rhythm, system = report.Rhythm(), System(cores=4, load1=0, load5=0, load15=0, uptime_s=0)
    assert rhythm.look(2.0, system, None, 0.0) == 2.0
    rhythm.sent(9_000, system, None, 0.0)
    assert rhythm.look(2.0, system, None, 2.0) == 6.0
    rhythm.sent(9_000, system, None, 2.0)
    assert rhythm.look(2.0, system, None, 4.0) is None
    assert rhythm.look(2.0, system, None, 8.0) == 6.0


@pytest.mark.parametrize("size", [8_000, 40_000])
@pytest.mark.parametrize("changes_every_s", [2, 100])
def test_no_report_is_later_than_the_one_before_said(size: int, changes_every_s: int) -> None:
    """When news ends, or has used up its bytes, the controller would take the pause for silence."""
    rhythm, due = report.Rhythm(), 0.0
    for now in map(float, range(0, 1000, 2)):
        system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=0, active_mean=now // changes_every_s % 2 * 8)
        if (interval := rhythm.look(2.0, system, None, now)) is not None:
            assert now <= due + 1.0
            rhythm.sent(size, system, None, now)
            due = now + interval
