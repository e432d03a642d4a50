"""What the agent says of itself: presence, report and events, from its state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Final, overload

import msgspec
from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_agent.core.link import Link
from vagus_agent.core.obstacles import Obstacle, told
from vagus_agent.core.tailscale import Connection
from vagus_agent.wireguard import peers
from vagus_protocol import messages
from vagus_protocol.codec import MAX_PAYLOAD, encode
from vagus_protocol.messages import (
    LAST_WILL,
    Etcd,
    Event,
    EventKind,
    LinkState,
    PathOffer,
    PeerOffer,
    Presence,
    Report,
    System,
)

# Reports grow with the fleet: from some 3 kB on they are rarer, so that they cost no more a day.
_BYTES_PER_S: Final = 1500
# With more, reports are brief, and travel compressed.
FEW_LINKS: Final = 8
# Load that changes by so many tasks is news for so long, as what etcd says: whoever judges them gets a row of reports.
# A spike begins at half as many again (4.5 tasks, 1.4 a core); one or two more or less is how machines idle.
_NEWS_TASKS, _NEWS_PER_CORE, _NEWS_SHARE = 3.0, 0.75, 0.5
_NEWS_S: Final = 30.0
# Where load is always news, it may cost so many bytes more, and in the long run so many a second.
_NEWS_BYTES, _NEWS_BYTES_PER_S = 100_000.0, 500.0


def birth(config: Config, session: str, boot_id: str, version: str, machine: str = "", card: str = "") -> Presence:
    return Presence(
        v=1,
        node=config.node,
        session=session,
        online=True,
        boot_id=boot_id,
        version=version,
        site=config.site,
        addresses=tuple(str(address) for address in config.addresses),
        paths=tuple(
            PathOffer(
                name=path.name, metered=path.metered, idle_interval_s=path.idle_interval_s, relay=peers.relays(path)
            )
            for path in config.paths
        ),
        peers=tuple(
            PeerOffer(
                name=peer.name,
                addresses=tuple(str(address) for address in peer.addresses),
                paths=tuple(path.name for path in config.paths_to(peer)),
                prefixes=tuple(str(prefix) for prefix in peer.prefixes),
            )
            for peer in config.peers
        ),
        reflex=config.reflex,
        automatic=config.automatic,
        etcd_member=config.etcd is not None,
        machine=machine,
        card=card,
        broker_peer=next((broker.peer for broker in config.mqtt.brokers if broker.peer), ""),
    )


def last_will(config: Config, session: str) -> Presence:
    """What the broker says for us when we are gone without a word: a hint, not a proof."""
    return Presence(v=1, node=config.node, session=session, online=False, reason=LAST_WILL)


def goodbye(config: Config, session: str) -> Presence:
    return Presence(v=1, node=config.node, session=session, online=False, reason="stopped")


def describe(
    link: Link, now: float, current: str, relays: Mapping[tuple[str, str], Connection], found: Sequence[Obstacle] = ()
) -> messages.Link:
    """The wire form of a link. `current`: the path that carries the peer now; `found`: what is in the way."""
    connection = relays.get((link.peer, link.path)) or Connection()
    diverted_to = next((each.diverted_to for each in found if each.diverted_to), "")
    since_s = max(now - link.since, 0.0)
    return messages.Link(
        peer=link.peer,
        path=link.path,
        state=link.state,
        since_s=_short(since_s, 3 if since_s < 100 else 0),
        reason=link.reason,
        rtt_s=_short(link.rtt, 6),
        jitter_s=_short(link.rttvar, 6) if link.rtt is not None else None,
        loss_10s=_short(link.loss(now, 10)),
        loss_60s=_short(link.loss(now, 60)),
        proven_s=_short(max(now - link.last_reply, 0.0)) if link.last_reply is not None else None,
        peer_state=link.peer_state,
        relay=connection.relay,
        transport=connection.transport,
        relayed_by=connection.relayed_by,
        current=link.path == current or bool(diverted_to),
        diverted_to=diverted_to,
        obstacle=told(found),
        obstacles=tuple(each.code for each in found),
        sent=link.sent,
        heard=link.heard,
        reordered=link.reordered,
        large_lost_s=_short(link.large_lost_s(now)),
        every_s=link.idle_interval,
        blocked_ports=link.blocked_ports,
    )


@overload
def _short(value: float, digits: int = 3) -> float: ...
@overload
def _short(value: float | None, digits: int = 3) -> float | None: ...
def _short(value: float | None, digits: int = 3) -> float | None:
    """Digits that mean nothing were a fifth of a report."""
    return None if value is None else round(value, digits)


def payload(report: Report) -> bytes:
    """As it is sent: with as much detail as the controller accepts."""
    if len(report.links) > FEW_LINKS:
        report = replace(report, links=tuple(map(_brief, report.links)))
    for each in _shortened(report):
        if len(encoded := encode(each)) <= MAX_PAYLOAD:
            break
    return encoded


def with_nodes(payload: bytes, nodes: messages.Kubernetes) -> bytes:
    """A report's `payload` with the cluster's Nodes, if there is room for them."""
    longer = b'%b,"kubernetes":%b}' % (payload[:-1], msgspec.json.encode(nodes))
    return longer if len(longer) <= MAX_PAYLOAD else payload


def _brief(link: messages.Link) -> messages.Link:
    """Why a link is up says nothing that its figures do not."""
    return replace(link, reason="") if link.state is LinkState.UP else link


def _shortened(report: Report) -> Iterator[Report]:
    """The report, then ever shorter versions. What decisions need least goes first."""
    yield report
    report = replace(report, services=tuple(replace(service, reason="") for service in report.services))
    yield (report := _with_links(report, reason="", obstacle=""))
    yield (report := replace(report, relayed=()))
    yield (report := replace(report, pods=tuple(replace(each, links=()) for each in report.pods)))
    yield (report := _with_links(report, relayed_by=""))
    yield (report := _with_links(report, transport=""))
    yield _with_links(report, sent=0, heard=0, reordered=0, obstacles=())


def _with_links(report: Report, **changes: object) -> Report:
    return replace(report, links=tuple(replace(link, **changes) for link in report.links))


def link_event(config: Config, session: str, seq: int, link: Link, links: Sequence[messages.Link]) -> Event:
    """`links`: every link to that peer, so that the controller can decide on this message alone."""
    return Event(
        v=1,
        node=config.node,
        session=session,
        seq=seq,
        kind=EventKind.LINK,
        text=f"{link.path} to {link.peer} is {link.state}: {link.reason}",
        peer=link.peer,
        path=link.path,
        links=tuple(links),
    )


def interval(usual: float, size: int) -> float:
    """Seconds between reports of so many bytes when there is no news."""
    return max(usual, size / _BYTES_PER_S)


class Rhythm:
    """When a report is due. Each says how long it may be until the next, so nobody takes a pause for silence."""

    def __init__(self) -> None:
        self._sent_at = -inf
        # what the last report said about the next
        self._promised_s = inf
        self._bytes = 0
        # As the last report told: tasks that ran or waited, and what etcd's member said.
        self._active = 0.0
        self._etcd: Etcd | None = None
        self._load_news_until = self._etcd_news_until = -inf
        # bytes that load's news may cost now
        self._left = _NEWS_BYTES

    def look(self, usual: float, system: System, etcd: Etcd | None, now: float) -> float | None:
        """Called every `usual` seconds. Seconds until the next report at most, if one is due now."""
        change = abs((system.active_mean or 0.0) - self._active)
        notable = max(_NEWS_TASKS, _NEWS_PER_CORE * system.cores, _NEWS_SHARE * self._active)
        if change >= notable:
            self._load_news_until = now + _NEWS_S
        if _word(etcd) != _word(self._etcd):
            self._etcd_news_until = now + _NEWS_S
        # A report that is early promises another one.
        is_news = now < self._etcd_news_until or (now < self._load_news_until and self._left >= 2 * self._bytes)
        until_next = usual if is_news else interval(usual, self._bytes)
        # The next look would be later than this one is early.
        if now + usual / 2 < self._sent_at + min(until_next, self._promised_s):
            return None
        self._promised_s = until_next
        return until_next

    def sent(self, size: int, system: System, etcd: Etcd | None, now: float) -> None:
        earned = (now - self._sent_at) * (_BYTES_PER_S + _NEWS_BYTES_PER_S)
        self._left = min(max(self._left + earned - size, 0.0), _NEWS_BYTES)
        self._sent_at, self._bytes, self._active, self._etcd = now, size, system.active_mean or 0.0, etcd


def _word(etcd: Etcd | None) -> tuple[object, ...] | None:
    """What quorum is judged by."""
    if etcd is None:
        return None
    return etcd.answering, etcd.leader_id, etcd.term, etcd.read_error, etcd.alarms, len(etcd.members)


class Announcer:
    """Which changes of a link's state are worth an event: a suspicion that came to nothing is not."""

    def __init__(self) -> None:
        self._told: dict[tuple[str, str], LinkState] = {}

    def news(self, link: Link, siblings: Sequence[Link]) -> bool:
        """Whether `link` deserves an event. `siblings`: all links to its peer, which the event tells too."""
        key = (link.peer, link.path)
        known = self._told.get(key)
        if link.state is LinkState.SUSPECT or known is link.state:
            return False
        self._told[key] = link.state
        self.told(siblings)
        return True

    def told(self, links: Iterable[Link]) -> None:
        """These were told, in an event or a report: what was told as suspect is news again when it turns out well."""
        for link in links:
            if link.state is LinkState.SUSPECT:
                self._told[link.peer, link.path] = LinkState.SUSPECT
