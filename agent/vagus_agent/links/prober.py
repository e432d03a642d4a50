"""Schedules the probes for all of a node's links and interprets the replies. The sockets are in `udp.py`.

A failed link is detected in three steps:

  1. One end sends its next probe, which happens within one probe interval.
  2. The probe times out. Its sender starts a burst (a quick series of probes) and notifies the other end over every
     other path. The other end starts its own burst at once.
  3. Neither burst gets a reply, and both ends declare the link down at the same time.

The longest detection time is therefore:

      idle_interval_s + timeout + (burst - 1) × burst_interval_s + confirm_floor_s

With the default settings and a short round trip, the result is 385 ms. With a long round trip, step 3 takes up to
2.5 round trips instead.

A pair that packet copies protect is probed rarely. Step 1 then begins when the kernel reports that traffic gets no
answer; see `Prober.on_doubt` and `early_burst.py`. `budget.py` limits the number of probes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from typing import Final

import msgspec

from vagus_agent.config import Config, PathConfig, Peer
from vagus_agent.links import pace, rationing, sleep
from vagus_agent.links.budget import Priority, ProbeBudget
from vagus_agent.links.in_flight import ProbesInFlight
from vagus_agent.links.intervals import IntervalTuner
from vagus_agent.links.lag import LAG_CAP_S, ORDINARY_LAG_S, LoopLag
from vagus_agent.links.link import DOWN, FIRST_PROBE_WITHIN_S, SUSPECT, UP, LinkChange, LinkMonitor
from vagus_agent.links.move_checks import MoveChecks, SentProbes, TrafficGap, VerificationResult
from vagus_agent.links.packets import PacketWriter
from vagus_agent.links.packets import ProbeDatagram as ProbeDatagram
from vagus_agent.links.probe_schedule import COALESCE_S
from vagus_agent.links.probed_peer import ProbedPeer, is_newer
from vagus_agent.links.route_check import RouteChecks
from vagus_agent.links.sleepers import Sleepers
from vagus_agent.links.stalls import StallLog
from vagus_agent.links.traffic_wait import AFTER_SEARCH_S, HEARD_S, SEARCH_S, TrafficWait, WaitStep
from vagus_agent.overlay.peer_list import Listing
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import LinkState, Stalls
from vagus_protocol.probe import (
    ANSWERS_WIDE,
    ASKS_FOR_BURST,
    MAX_WIDE,
    MOVE_OFFER,
    TAILNET_VIEW,
    Kind,
    Packet,
    accepts_copies,
    enclose,
    make_boot,
    name_hash,
    path_hash,
    unpack,
)
from vagus_protocol.usability import ALIVE

# Peers are probed in groups of this size, this many seconds apart. Probing all at once would fill the queue of a narrow
# line, and probing each by itself would wake the process more often.
_GROUP_PEERS, _GROUP_GAP_S = 6, 1.5
# After a link has lost this many full-size probes, related links get a full-size probe too. The other peers on the same
# path are tested, because they may have the same problem. The other paths to the same peer are tested, because one of
# them may have to take over.
_WIDE_LOSSES_BEFORE_SPREAD: Final = 3
# An IPv4 header is this many bytes shorter than an IPv6 header.
_IPV4_EXTRA_BYTES: Final = 20
# An echo that takes this many seconds longer than the link's shortest round trip has probably waited in a queue.
_QUEUED_S: Final = 0.04
# The echo of a forgotten probe is ignored completely after this many seconds, because it may be a replay.
_OLDEST_ECHO_S: Final = 30.0
# Each link's loss and probe interval are reviewed at most every `_REVIEW_S` seconds. While nothing changes, the review
# waits for the next probe, or for `_CALM_REVIEW_S`, so that it does not wake the process.
_REVIEW_S, _CALM_REVIEW_S = 1.0, 60.0


class Prober:
    """Decides which probes to send, and updates the links from the packets that arrive.

    Call `on_datagram` for every datagram. Call `poll` when the time `due` is reached or when `stale` is True. After
    either call, collect the results from `changes` and `proofs`.
    """

    def __init__(self, config: Config, key: bytes, boot: int, now: float, phase: float) -> None:
        """`boot` is 64 random bits that identify this process.

        `phase` (0 to 1) delays the first probes by that share of an interval, so that nodes do not all probe at once.
        """
        self.changes: list[LinkChange] = []
        self.proofs: list[VerificationResult] = []
        self.gaps: list[TrafficGap] = []
        self.links: list[LinkMonitor] = []
        self.routes = RouteChecks()
        # Set to True when a peer reports a new state for a link, or a link's `listing` or overdue `wait` changes. The
        # caller resets it.
        self.peer_changed = False
        # Set to True when a cold link has answered, so that the pair's other tests may run. The caller resets it.
        self.has_checked = False
        # The cold links whose tunnel should look for a direct way to the peer. The caller then calls `on_searched`.
        self.searches: list[LinkMonitor] = []
        # Returns whether this node would move a peer's traffic provisionally.
        self.offers_move: Callable[[str], bool] = lambda _peer: False
        # The waits that have steps left.
        self._waits: dict[LinkMonitor, TrafficWait] = {}
        self.rejected = 0
        self._stalls = StallLog()
        # Set when an event has changed the schedule, so that `poll` must recompute `due`.
        self.stale = False
        self._key = key
        self._own_hash = name_hash(config.node)
        self._settings = config.probe
        self._peers: dict[str, ProbedPeer] = {}
        self._by_hash: dict[int, ProbedPeer] = {}
        # `wide_bytes` maps each path to the payload size of a full-size probe over IPv6. The peers in `ipv4_peers` are
        # probed over IPv4. Their probes need a larger payload, because the IPv4 header is shorter.
        self.wide_bytes: dict[str, int] = {}
        self.ipv4_peers: Collection[str] = ()
        # All links share one schedule. It differs between nodes, even if they start together, so that a failure of many
        # rarely probed links is noticed by some node soon.
        self._phase = now + phase * pace.QUIET_STANDBY_FACTOR * config.probe.quiet_interval_s
        self._lag = LoopLag(now)
        self._due = now
        self._reviewed_at, self._review_due = now, now + _REVIEW_S
        self.budget = ProbeBudget(len(config.peers))
        self._moves = MoveChecks(self.proofs, self.gaps, self.budget)
        self._packets = PacketWriter(config, key, boot, self._lag)
        self._in_flight = ProbesInFlight(self._peers, self.budget)
        self.sleepers = Sleepers(self._own_hash, self._peers)
        self._intervals = IntervalTuner(config, self._peers, self.budget, self.sleepers)
        self._path_names = {path_hash(path.name): path.name for path in config.paths}
        for peer in config.peers:
            self.add_peer(peer, config.paths_to(peer), now, phase)

    def add_peer(
        self, peer: Peer, paths: Sequence[PathConfig], now: float, phase: float, previous: ProbedPeer | None = None
    ) -> None:
        """Add a peer and its links. `previous` is the peer's previous entry, whose state is carried over."""
        entry = ProbedPeer(peer.name, name_hash(peer.name), {})
        if previous is not None:
            # Keep only these fields, and forget which link states the peer has reported. The peer's next report is then
            # processed in full, even if it is unchanged, so newly added links get their state too.
            entry.boot, entry.last_seq, entry.answers_wide = previous.boot, previous.last_seq, previous.answers_wide
        for path in paths:
            link = previous.links.get(path.name) if previous is not None else None
            if link is None:
                start = now + phase * min(path.idle_interval_s, FIRST_PROBE_WITHIN_S)
                link = LinkMonitor(peer.name, path.name, path.idle_interval_s, self._settings, start, self.changes)
                link.carries = path is paths[0]
                link.schedule.phase = self._phase + len(self._peers) // _GROUP_PEERS * _GROUP_GAP_S
            else:
                link.retune(path.idle_interval_s, self._settings, now)
            entry.links[path.name] = link
            self.links.append(link)
        self._peers[peer.name] = self._by_hash[entry.hash] = entry

    def reconfigure(self, config: Config, now: float, phase: float) -> None:
        """Apply new settings and peers.

        A link that remains keeps its state and its probes in flight. `phase` applies to new links.
        """
        self._settings = config.probe
        self._intervals.reconfigure(config)
        self.budget.resize(len(config.peers))
        previous_peers, old, self._by_hash = dict(self._peers), set(self.links), {}
        self._peers.clear()
        self.links.clear()
        for peer in config.peers:
            self.add_peer(peer, config.paths_to(peer), now, phase, previous_peers.get(peer.name))
        self.mark_new([link for link in self.links if link not in old], now)
        self._apply_lag_allowance()
        self._in_flight.keep_only(self._has_link)
        self._moves.keep_only(self._has_link)
        self._waits = {link: wait for link, wait in self._waits.items() if self._has_link(link)}
        self.changes[:] = [change for change in self.changes if self._has_link(change.link)]
        self.stale = True

    def mark_new(self, links: Sequence[LinkMonitor], now: float) -> None:
        """Give `links` more time for their first handshake, because their peers are new to this node.

        Call this before the first probe on these links. Do not call it for links whose state is unknown only because
        the agent has restarted.
        """
        for link in links:
            link.mark_new(now, second=self._own_hash > self._peers[link.peer].hash)

    def announce_copies(self, accepted: bool) -> None:
        """Announce in every packet whether the peers may send copies of their traffic to this node."""
        self._packets.boot = make_boot(self._packets.boot, accepts_copies=accepted)

    def peer_accepts_copies(self, peer: str) -> bool:
        return accepts_copies(self._peers[peer].boot)

    def set_transports(self, transport_of: Callable[[LinkMonitor], tuple[str, str]], now: float) -> None:
        for link in self.links:
            self.stale |= link.set_transport(transport_of(link), now)

    def set_listings(self, path: str, listings: Mapping[str, Listing], now: float) -> None:
        """Record whether Tailscale, which provides `path`, lists each peer."""
        for link in self.links:
            link.has_listing = link.path == path and link.peer in listings
            if link.path != path or link.listing is (listing := listings.get(link.peer, link.listing)):
                continue
            reported, link.listing = link.reported_state, listing
            self.peer_changed = self.stale = True
            if link.reported_state is not reported:
                # The probes carry the new state to the peer.
                for sibling in self._peers[link.peer].links.values():
                    sibling.probe_soon(now)

    def tailnet_answers(self) -> dict[str, bool]:
        """Return whether each peer's tailscaled is connected and lists this node, if the peer is heard and says so."""
        return {
            name: state is LinkState.UP
            for name, peer in self._peers.items()
            for digest, state in peer.views
            if digest == TAILNET_VIEW and state is not LinkState.UNKNOWN
            if any(link.state in ALIVE for link in peer.links.values())
        }

    def reached_over_tailscale(self, config: Config, since: float) -> dict[str, bool]:
        """Map the peers that have answered a probe sent after `since` to whether that process answers their tunnels."""
        reached, overlay = {}, config.tailscale.path if config.tailscale is not None else ""
        for peer in config.peers:
            echoes = self._peers[peer.name].echoes if peer.name in self._peers else {}
            if overlay in echoes and echoes[overlay][1] > since:
                reached[peer.name] = all(
                    path in echoes and echoes[path][0] == echoes[overlay][0] for path in peer.tunnels
                )
        return reached

    def set_pace(
        self,
        watched: Collection[str],
        carriers: Mapping[str, str],
        now: float,
        busy: Collection[str] = (),
        protected: Collection[str] = (),
    ) -> None:
        """Set the probe interval of each link; see links/pace.py.

        `watched` names the peers to probe at full rate, and `busy` the other peers with traffic. `carriers` maps each
        peer to its current path. `protected` names the peers whose packets are copied while that path does not answer.
        """
        self._intervals.set_groups(watched, carriers, busy, protected)
        for link in self.links:
            if link.peer in carriers and link.carries != (carriers[link.peer] == link.path):
                link.carries = not link.carries
                if link.carries:
                    link.probe_wide_soon(now)
                elif link.wait is not None:
                    link.wait.moved_at = min(link.wait.moved_at, now)
                self.stale = True
            self.stale |= self._intervals.retune(link, now)

    def on_doubt(self, peer: str, path: str, now: float, *, needs_answer: bool = True) -> None:
        """Probe a link ahead of its schedule, because the kernel reports that traffic over it gets no answer.

        The report does not make the link suspect, because one-way traffic gets no answer on a healthy link either.
        If the traffic `needs_answer`, the first report may start an early burst. However many follow, their probes stay
        at least the path's `idle_interval_s` apart.
        """
        if self._has_path(peer, path):
            link = self._peers[peer].links[path]
            if needs_answer and link.burst.early.note_report(now):
                self._start_early_burst(link, now, asked=False)
            link.on_doubt(self._intervals.base[path], now)
            if link.sleep.asleep:
                self._intervals.retune(link, now)
            self._hurry_failover(link, now)
            self.stale = True

    def on_first_packet(self, peer: str, path: str, now: float) -> None:
        """Wake a cold link, because the kernel reports that traffic over it begins."""
        if self._has_path(peer, path) and (link := self._peers[peer].links[path]).sleep.is_cold(now):
            link.sleep.on_slight_traffic(now)
            self.on_doubt(peer, path, now, needs_answer=False)

    def on_searched(self, link: LinkMonitor, now: float) -> None:
        """Start the handshake that the peer has asked for, because the tunnel has found a direct way."""
        if link.sleep.is_cold(now):
            link.schedule.send_by(now + AFTER_SEARCH_S)
            self.stale = True

    def on_tunnel_bytes(self, path: str, totals: Mapping[str, int], now: float) -> None:
        """Wake the sleeping pairs that have any traffic at all. `totals` has the tunnel's bytes for each peer."""
        for link in self.links:
            if link.path == path and link.sleep.on_counters(totals.get(link.peer, 0), link.schedule.last_sent, now):
                self.stale |= self._intervals.retune(link, now)

    def on_retransmissions(self, peers: Collection[str], now: float) -> None:
        """Test the monitored pairs among `peers`, because TCP has retransmitted to these peers."""
        for link in self.links if peers else ():
            if link.peer in peers and link.carries:
                self.stale |= link.on_retransmission(now)

    def _hurry_failover(self, link: LinkMonitor, now: float) -> None:
        rationing.hurry_failover(link, self._peers[link.peer].links.values(), self._intervals.base, now)

    def _start_early_burst(self, link: LinkMonitor, now: float, *, asked: bool) -> None:
        is_affordable = link.carries and self._intervals.is_cheap(link) and self.budget.allows(Priority.NORMAL, now)
        if is_affordable and link.start_early_burst(now, asked=asked):
            self.stale = True
            if link is self._peers[link.peer].primary and not link.sleep.has_slept and link.is_calm(now):
                link.wait = TrafficWait(now, asked, self.offers_move(link.peer))

    def _has_link(self, link: LinkMonitor) -> bool:
        return self._has_path(link.peer, link.path)

    def _has_path(self, peer: str, path: str) -> bool:
        return peer in self._peers and path in self._peers[peer].links

    # --- timers ------------------------------------------------------------------------------------------------------

    @property
    def has_results(self) -> bool:
        return bool(self.changes or self.peer_changed or self.has_checked or self.proofs or self.gaps or self.searches)

    @property
    def awaits_echoes(self) -> bool:
        """Return whether any probe is waiting for its reply.

        If so, read the sockets before calling `poll`. Otherwise a reply that has already arrived could count as lost.
        """
        return bool(self._in_flight.by_seq) or self._moves.running

    @property
    def due(self) -> float:
        """Return the cached value of `deadline`. The value is outdated once a probe is sent or an event arrives."""
        return self._due

    @property
    def deadline(self) -> float:
        """Return the time at which `poll` must be called next.

        This is a linear scan, because a node has only tens of links and a heap proved slower.
        """
        self.stale = False
        earliest = min(self._review_due, self._moves.deadline)
        for link in self.links:
            # This is the agent's hottest loop, so it skips the call of `link.deadline` in the usual case.
            due = link.deadline if link.burst.running else link.schedule.next_send
            if due < earliest:
                earliest = due
        for probe in self._in_flight.by_seq.values():
            if probe.deadline < earliest:
                earliest = probe.deadline
        for wait in self._waits.values():
            earliest = min(earliest, wait.deadline)
        self._due = earliest
        return earliest

    def poll(self, now: float) -> list[ProbeDatagram]:
        """Return the probes that are due.

        Pass all waiting datagrams to `on_datagram` first, because any echo that is still missing counts as late.
        """
        # Skip the measurement of the event loop's lag in the usual case: this call is on time, and there was no recent
        # lag. The cached deadline `_due` is good enough for this test, because a datagram never moves a deadline into
        # the past.
        if self._lag.recent_s or now - self._due > ORDINARY_LAG_S:
            self._track_lag(now)
        sends: list[ProbeDatagram] = []
        if self._lag.recent_s or self.changes:
            self._review_soon(now)
        if self.deadline > now + COALESCE_S:
            return sends
        self._in_flight.expire(now)
        if now >= min(self._reviewed_at + _REVIEW_S, self._review_due):
            self._review(now)
        for link in self.links:
            if link.deadline <= now + COALESCE_S:
                sends += self._poll_link(link, now)
        for link, wait in tuple(self._waits.items()):
            sends += self._poll_wait(link, wait, now)
        sends += [self._unpinned_probe(link.peer, link.path, sent, now) for link, sent in self._moves.poll(now)]
        for change in self.changes:
            self._review_soon(now)
            if change.new is DOWN and change.at == now:
                sends += self._notify_peer(change.link, now)
                self._probe_same_path(change.link, now)
            elif change.at == now and self.sleepers.is_witness(change.link):
                self._wake_after_witnesses(change.link.path, now)
        # The review or the budget may have moved a deadline, although nothing is sent.
        self._due = self._due if sends else self.deadline
        return sends

    def _review(self, now: float) -> None:
        self._reviewed_at, self._review_due = now, now + _CALM_REVIEW_S
        for link in self.links:
            link.evaluate_loss(now)
            # Most links of a large fleet are quiet and up, and only `set_pace` changes their intervals.
            quiet = not link.in_use and link.schedule.plain_interval > max(
                pace.STANDBY_S, self._intervals.base[link.path]
            )
            if not (quiet and link.state is UP):
                self.stale |= self._intervals.retune(link, now)
            if self._lag.recent_s or link.state is SUSPECT:
                self._review_soon(now)

    def _review_soon(self, now: float) -> None:
        self._review_due = min(self._review_due, now + _REVIEW_S)

    def _poll_link(self, link: LinkMonitor, now: float) -> list[ProbeDatagram]:
        if link.sleep.is_connecting and now + COALESCE_S >= self.sleepers.gives_up_at(link):
            waited_s = now - link.sleep.connecting_since
            link.on_connect_timeout(waited_s, now, is_peer_gone=self.sleepers.is_peer_gone(link))
        if link.is_due(now, COALESCE_S):
            rationing.pay_or_postpone(link, self.links, self.budget, now)
        hurried, early_left = link.schedule.hurried, link.burst.early.probes_left
        if not link.poll(now, COALESCE_S):
            return []
        # Only the first probe of an early burst counts as a routine probe.
        starts_early = early_left == self._settings.burst
        sends = [self._probe(link, now, hurried=hurried, routine=starts_early or not early_left)]
        if link.burst_just_started or link.needs_recheck(now):
            sends += self._notify_peer(link, now)
        elif starts_early:
            sends += self._announce_early_burst(link, now)
        if link.sleep.is_connecting:
            if link.in_use and link.wait is None:
                self._start_wait(link, now, is_asked=False)
        elif now >= link.wide.due and link.state in ALIVE:
            sends += self._wide_probe(link, now)
        return sends

    def _start_wait(self, link: LinkMonitor, now: float, *, is_asked: bool) -> None:
        link.wait = self._waits[link] = TrafficWait(now, is_asked, self.offers_move(link.peer))
        link.wait.plan(link.round_trip.smoothed or 0.0)
        self.stale = True

    def _poll_wait(self, link: LinkMonitor, wait: TrafficWait, now: float) -> list[ProbeDatagram]:
        if link.wait is not wait or not link.awaits_first_answer or (link.last_reply or 0.0) >= wait.since:
            wait.cancel_steps()
        sends = []
        for step in wait.pop_due(now + COALESCE_S):
            if step is WaitStep.PROBE_WITNESSES:
                self._probe_witnesses(now)
            elif step is WaitStep.SEARCH:
                self.searches.append(link)
            elif step in (WaitStep.OVERDUE, WaitStep.OVERDUE_IF_UNHEARD):
                if not wait.is_overdue and (step is WaitStep.OVERDUE or now - link.sleep.heard_at > HEARD_S):
                    wait.is_overdue = self.peer_changed = True
            elif step is WaitStep.OVERDUE_WITHOUT_BURST:
                if link.heard_at < wait.burst_from:
                    wait.is_overdue = self.peer_changed = True
            elif step is WaitStep.NOTIFY_PEER or not wait.offered_on:
                sends += self._probe_other_paths(link, ANSWERS_WIDE if wait.is_asked else ASKS_FOR_BURST, now)
        if wait.deadline == inf:
            del self._waits[link]
        return sends

    def _help_peer(self, link: LinkMonitor, now: float) -> None:
        """Wake a cold link, because the peer's traffic waits for it. The first probe follows the tunnel's search."""
        if link.wait is None:
            self._start_wait(link, now, is_asked=True)
            link.doubted_at = now
            self._intervals.retune(link, now)
            link.schedule.send_at(now + SEARCH_S + AFTER_SEARCH_S)

    def _note_move_offer(self, peer: ProbedPeer, path: str, packet: Packet, now: float) -> None:
        link = peer.primary
        if (wait := link.wait) is not None and MOVE_OFFER in packet.views and path not in wait.offered_on:
            if not (wait.offered_on or link.sleep.has_slept):
                wait.expect_burst(*link.burst_window(peer.links[path], now))
                self._waits[link], self.stale = wait, True
            wait.offered_on.add(path)
            self.peer_changed |= wait.is_overdue

    def _probe_witnesses(self, now: float) -> None:
        for witness in self.sleepers.witness_links():
            witness.probe_after(sleep.COLD_PROBE_S / 4, now)
        self.stale = True

    def _wake_after_witnesses(self, path: str, now: float) -> None:
        for link in self.links if self.sleepers.have_witnesses_failed() else ():
            if link.path == path and link.sleep.has_slept:
                link.hurry(0.0, now)
                self.stale = True

    def _track_lag(self, now: float) -> None:
        # Measure how late the event loop is. The timer was set for `_due`, but `deadline` may have become earlier since
        # then because timeouts have shrunk. The event loop is not to blame for that change, so count from the later of
        # the two times.
        late = now - max(self._due, self.deadline)
        self._lag.record(late, now)
        self._apply_lag_allowance()
        if late > ORDINARY_LAG_S:
            self._in_flight.extend(now)
            self._moves.extend(min(late, LAG_CAP_S))

    def set_starved(self, starved: bool) -> None:
        """Record whether this machine is starved of CPU. If it is, both this node and its peers extend timeouts."""
        if starved != self._lag.starved:
            self._lag.starved = starved
            self._apply_lag_allowance()

    def _apply_lag_allowance(self) -> None:
        allowance = self._lag.allowance_s
        for link in self.links:
            link.round_trip.own_lag = allowance

    def pop_worst_lag(self) -> float:
        """Return the longest event loop lag in seconds since the last call, and reset it."""
        return self._lag.pop_worst()

    # --- probes that the kernel routes --------------------------------------------------------------------------------

    def verify(self, peer: str, path: str, now: float) -> None:
        """Start verifying that ordinary traffic to `peer` uses `path` and gets through.

        The result appears in `proofs`. A new verification for the same peer cancels this one.
        """
        self._moves.verify(self._peers[peer].links[path], now)

    def _unpinned_probe(self, peer: str, path: str, sent: SentProbes, now: float) -> ProbeDatagram:
        seq, sent_us = self._packets.next_id(now)
        sent[seq] = now, sent_us
        return msgspec.structs.replace(self._packets.probe(self._peers[peer], path, (seq, sent_us)), pinned=False)

    def measure(self, peer: str, path: str, now: float) -> None:
        """Start measuring how long the move of `peer` to `path` interrupts traffic. The result appears in `gaps`.

        This replaces any earlier measurement for the same peer. Its probes do not affect the link's statistics.
        """
        links = self._peers[peer].links
        self._moves.measure(links[path], tuple(links.values()), now)

    def check_routes(self, carriers: Mapping[str, LinkMonitor], now: float) -> list[ProbeDatagram]:
        """Return the probes that test whether the kernel's routes reach the peers; see route_check.py.

        These probes do not affect the links' statistics.
        """
        sends = []
        checks = list(self.routes.poll(carriers, now))
        # Send all or none, because a pinned probe without its unpinned twin would make the route look broken.
        if not self.budget.allows(Priority.NORMAL, now):
            return []
        self.budget.spend(now, len(checks))
        for check in checks:
            self.routes.record_sent(check, probe_id := self._packets.next_id(now))
            send = self._packets.probe(self._peers[check.link.peer], check.link.path, probe_id, ANSWERS_WIDE)
            sends.append(msgspec.structs.replace(send, pinned=check.pinned, family=check.family))
        return sends

    def on_foreign_datagram(self, data: bytes, source_peer: str | None) -> list[ProbeDatagram]:
        """Process a datagram that arrived on an interface that belongs to no path.

        The datagram is answered only if it is a peer's route check (see route_check.py). The answer shows the peer that
        its traffic reaches this node, although not over a configured path.
        """
        packet, peer = unpack(data, self._key), self._peers.get(source_peer or "")
        if (
            isinstance(packet, Rejected)
            or peer is None
            or (packet.sender, packet.receiver) != (peer.hash, self._own_hash)
            or (packet.kind, packet.interval_ms, packet.hold_us) != (Kind.PROBE, 0, ANSWERS_WIDE)
        ):
            self.rejected += 1
            return []
        return [
            self._packets.echo(peer, path, packet, 0.0) for path, link in peer.links.items() if link.state in ALIVE
        ][:1]

    def on_unroutable(self, peer: str, reason: str) -> None:
        """Record why the kernel refused to route a probe to `peer` like application traffic."""
        self._moves.on_unroutable(peer, reason)

    # --- datagrams ---------------------------------------------------------------------------------------------

    def on_datagram(
        self, data: bytes, source_peer: str | None, path: str, arrived: float, now: float, hold: float
    ) -> list[ProbeDatagram]:
        """Process one datagram and return the packets to send in reply.

        `source_peer` is the peer that owns the source address, and `path` is the path of the receiving interface.
        `arrived` is the kernel's receive time on the monotonic clock, and `hold` is the seconds since then.
        """
        packet = unpack(data, self._key)
        if isinstance(packet, Rejected):
            self.rejected += 1
            return []
        peer = self._by_hash.get(packet.sender)
        if peer is None:
            # The sender has the fleet's key. It is a new node, and has received the roster before this node.
            return []
        if peer.name != source_peer or packet.receiver != self._own_hash or path not in peer.links:
            self.rejected += 1
            return []
        if packet.kind is Kind.WIDE:
            peer.links[path].wide.total_bytes += len(data)
            return [self._packets.echo(peer, path, packet, hold)]
        if packet.kind is Kind.PROBE:
            sends = [self._packets.echo(peer, path, packet, hold)]
            self._on_probe(peer, path, packet, now)
            return sends
        self._on_echo(peer, path, packet, arrived, now)
        # Avoid recomputing the next deadline for every echo. If this echo changed nothing and more echoes are expected,
        # `due` is still correct, because the remaining probes were sent at the same time as this one.
        settled = self._in_flight.by_seq and peer.links[path].state in ALIVE and not (self.changes or self.proofs)
        self.stale |= not settled
        return []

    def _on_probe(self, peer: ProbedPeer, path: str, packet: Packet, now: float) -> None:
        # Probes that test the kernel's route carry no interval, and must not change the link's state.
        if packet.interval_ms:
            self.stale |= peer.on_link_probe(peer.links[path], packet, self._intervals.base[path], now)
        if not peer.answers_wide:
            peer.answers_wide = self.stale = True
            for link in peer.links.values():
                link.probe_soon(now)
        if packet.boot == peer.boot and is_newer(packet.seq, peer.last_seq):
            peer.last_seq = packet.seq
            self._apply_peer_views(peer, packet, now)
            self._on_fresh_probe(peer, peer.links[path], packet, now)
            self._note_move_offer(peer, path, packet, now)

    def _on_fresh_probe(self, peer: ProbedPeer, link: LinkMonitor, packet: Packet, now: float) -> None:
        """Act on a probe from the peer that cannot be a replay."""
        if packet.hold_us == ASKS_FOR_BURST:
            for other in peer.links.values():
                if other is not link and other.sleep.is_cold(now):
                    self._help_peer(other, now)
                elif other is not link:
                    self._start_early_burst(other, now, asked=True)
        elif link.sleep.has_slept:
            link.sleep.on_peer_probe(now, is_awake=0 < packet.interval_ms < 1000 * sleep.JOIN_AFTER_S)
            if packet.interval_ms and now - link.schedule.last_sent >= sleep.JOIN_AFTER_S:
                link.schedule.send_by(now)
                self.stale = True
        elif (
            packet.interval_ms
            and (link.carries or self.sleepers.is_asleep(peer.name))
            and not link.in_use
            and (link.schedule.idle_interval >= pace.LISTENS_FROM_S or self.sleepers.is_idle_witness(link))
            and pace.is_listener(self._own_hash, peer.hash)
        ):
            link.listen(now)
            self.stale = True

    def enclose(self, peer: str, path: str, message: bytes) -> list[ProbeDatagram]:
        """Return a packet that carries `message` to the peer's agent.

        Return an empty list until a probe has arrived from the peer.
        """
        if peer not in self._peers or not self._peers[peer].answers_wide:
            return []
        return [ProbeDatagram(peer, path, enclose(self._own_hash, name_hash(peer), message, self._key))]

    def probe_soon(self, peer: str, path: str, now: float) -> None:
        """Probe this link ahead of its schedule."""
        self._peers[peer].links[path].probe_soon(now)
        self.stale = True

    def on_send_refused(
        self, peer: str, path: str, reason: str, now: float, *, unconfigured: bool = False
    ) -> list[ProbeDatagram]:
        """Record that the kernel refused to send a probe, as in `LinkMonitor.on_send_refused`.

        Return the probes that notify the peer over the other paths.
        """
        link = self._peers[peer].links[path]
        count = len(self.changes)
        link.on_send_refused(reason, now, unconfigured=unconfigured)
        if len(self.changes) == count:
            return []
        self._probe_same_path(link, now)
        return self._notify_peer(link, now)

    def _on_echo(self, peer: ProbedPeer, path: str, packet: Packet, arrived: float, now: float) -> None:
        if self.routes.record_echo(peer.name, (packet.seq, packet.sent_us)):
            return
        if self._moves.on_verification_echo(peer.name, path, packet, arrived):
            self._apply_peer_views(peer, packet, now)
            return
        if self._moves.on_measurement_echo(peer.name, packet, arrived):
            return
        if peer.links[path].wide.in_flight == (packet.seq, packet.sent_us):
            peer.links[path].on_wide_reply(now)
            return
        if (probe := self._in_flight.pop_answered(peer.links[path], packet)) is None:
            # This echo is too late or arrived on another path. Use it only to learn how slowly the agents read packets.
            if packet.boot == peer.boot and 0 < now - packet.sent_us / 1e6 < _OLDEST_ECHO_S:
                peer.delay.record(packet.hold_us / 1e6 + now - arrived, now)
            return
        if packet.boot != peer.boot:
            peer.set_boot(packet.boot)
        peer.echoes[path] = packet.boot, probe.sent
        rtt = max(arrived - probe.sent - packet.hold_us / 1e6, 0.0)
        peer.delay.record(now - probe.sent - rtt, now)
        if probe.is_cold and not self._on_cold_echo(peer, probe.link, rtt, probe.sent, now):
            self._apply_peer_views(peer, packet, now)
            return
        self._note_move_offer(peer, path, packet, now)
        self.peer_changed |= probe.link.wait is not None and probe.link.wait.is_overdue
        self._stalls.on_echo(probe.link, peer.links.values(), rtt, packet.lag_ms / 1000, now)
        probe.link.schedule.peer_wants_s = packet.interval_ms / 1000
        probe.link.on_reply(rtt, probe.sent, now, idle=probe.idle or probe.is_cold)
        late_s = max(rtt - probe.link.round_trip.floor, 0.0)
        if late_s > _QUEUED_S:
            self.budget.on_late_echo(peer.name, now)
        for link in peer.links.values():
            if link is not probe.link:
                self.stale |= link.on_other_path_reply(probe.sent, now, late_s)
        self._apply_peer_views(peer, packet, now)

    def _on_cold_echo(self, peer: ProbedPeer, link: LinkMonitor, rtt: float, sent: float, now: float) -> bool:
        """Return whether the answer counts like that of an ordinary probe."""
        self.stale, is_slow = True, rtt > link.round_trip.timeout
        if link.sleep.on_answer(sent, now, is_slow=is_slow):
            if is_slow:
                link.round_trip.relearn(sent)
            link.schedule.resume(now)
            if now >= link.wide.due:
                link.probe_soon(now)
            self.peer_changed |= link.wait is not None and link.wait.is_overdue
            self.has_checked, link.wait = True, None
            return True
        link.last_reply = now
        if link.sleep.is_connecting:
            link.schedule.send_by(link.schedule.after_gap(sleep.COLD_PROBE_S / 4, now))
        for other in peer.links.values():
            if other is not link:
                other.on_other_path_reply(sent, now)
        return False

    def stalls(self, now: float) -> tuple[Stalls, ...]:
        return self._stalls.recent(now)

    def _apply_peer_views(self, peer: ProbedPeer, packet: Packet, now: float) -> None:
        if peer.apply_views(packet, self._path_names, now):
            self.peer_changed = self.stale = True
            for link in peer.links.values():
                self._hurry_failover(link, now)

    def _probe(
        self,
        link: LinkMonitor,
        now: float,
        *,
        alarm: bool = False,
        hurried: bool = False,
        routine: bool = True,
        flags: int = ANSWERS_WIDE,
    ) -> ProbeDatagram:
        probe_id, idle = self._packets.next_id(now), routine and not link.burst.running
        if link.sleep.is_cold(now):
            self._in_flight.add_cold(link, probe_id[0], now)
            link.sleep.on_cold_probe(now)
            link.schedule.send_by(
                max(min(now + sleep.COLD_PROBE_S, self.sleepers.gives_up_at(link)), now + 2 * COALESCE_S)
            )
        else:
            self._in_flight.add(link, probe_id[0], now, idle=idle, alarm=alarm, hurried=hurried)
        link.sent += 1
        return self._packets.probe(self._peers[link.peer], link.path, probe_id, flags, link.schedule.idle_interval)

    def _wide_probe(self, link: LinkMonitor, now: float) -> list[ProbeDatagram]:
        """Return a full-size probe to send along with an ordinary probe.

        Sending them together avoids an extra wake-up. A lost full-size probe does not count towards the link's loss.
        """
        size, peer = self.wide_bytes.get(link.path, 0), self._peers[link.peer]
        if not size or not peer.answers_wide:
            return []
        size = min(size + (_IPV4_EXTRA_BYTES if link.peer in self.ipv4_peers else 0), MAX_WIDE)
        link.on_wide_sent(now, previous_lost=link.wide.in_flight is not None)
        if link.wide.lost == _WIDE_LOSSES_BEFORE_SPREAD:
            for other in self.links:
                if other.path == link.path or other.peer == link.peer:
                    other.probe_wide_soon(now)
        link.wide.in_flight = self._packets.next_id(now)
        link.wide.total_bytes += size
        self.budget.spend(now)
        return [self._packets.probe(peer, link.path, link.wide.in_flight, 0, link.schedule.idle_interval, size)]

    def _probe_same_path(self, link: LinkMonitor, now: float) -> None:
        """Probe all other links on the path of the failed `link` at once. The path may have failed for every peer.

        Links that have slept are probed only if they lead to the same home, or if all witnesses have failed.
        """
        for other in self.links:
            if other.path == link.path and other.state in ALIVE and not other.sleep.has_slept:
                other.probe_soon(now)
        for other in self.sleepers.links_in_doubt(link, now):
            other.schedule.send_by(now + (sleep.STAGGER_S if self.sleepers.lets_peer_begin(other, now) else 0.0))
            other.schedule.hurried = self.stale = True
        self._wake_after_witnesses(link.path, now)

    def _notify_peer(self, link: LinkMonitor, now: float) -> list[ProbeDatagram]:
        """Return a probe for every other path to the peer, to report this link's state and test those paths."""
        others = [other for other in self._peers[link.peer].links.values() if other is not link]
        self.budget.spend(now, len(others))
        sends = []
        for other in others:
            if self.sleepers.lets_peer_begin(other, now):
                other.schedule.send_by(now + sleep.STAGGER_S)
            else:
                sends.append(self._probe(other, now, alarm=True))
        return sends

    def _announce_early_burst(self, link: LinkMonitor, now: float) -> list[ProbeDatagram]:
        """Return probes that test the other paths, and ask the peer for an early burst unless it has asked first."""
        return self._probe_other_paths(link, ANSWERS_WIDE if link.burst.early.head_start else ASKS_FOR_BURST, now)

    def _probe_other_paths(self, link: LinkMonitor, flags: int, now: float) -> list[ProbeDatagram]:
        siblings = self._peers[link.peer].links.values()
        others = [other for other in siblings if other is not link and self._intervals.is_cheap(other)]
        self.budget.spend(now, len(others))
        return [self._probe(other, now, flags=flags) for other in others]
