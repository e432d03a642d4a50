"""Maintains the status and the verdict of every link.

To save CPU time, `evaluate` does not check every pair on every call:

- A pair whose links are all up is checked when one of its nodes reports a change or goes silent. Apart from that,
  `_sample` checks the pair's measurements now and then. Most pairs are in this group most of the time.
- A pair without traffic is probed rarely, so most reports repeat its measurements. It is sampled once for each probe.
- Every other pair is checked on every call. If there are very many such pairs, they take turns.

A check is skipped if the pair's links are steady, and neither a message has arrived nor a timer is due since the last
check (see `core/skipping.py`).
"""

from __future__ import annotations

import math
from itertools import islice
from typing import Final

from vagus_controller.config import Config, FailoverConfig
from vagus_controller.core.detect.link import ends, sight, tailnet, tailnet_text, text
from vagus_controller.core.detect.link.evaluation import LinkEvaluator
from vagus_controller.core.detect.link.impairments import Impairment
from vagus_controller.core.detect.link.status import DEAD, LOSSY, Condition, Ends, LinkStatus
from vagus_controller.core.detect.quorum.members import effective_timers
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import LinkFacts, Verdict, next_verdict
from vagus_controller.core.fleet.connection import UNKNOWN, TunnelConnection, reported_connection
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import AgentGap, NodeState
from vagus_controller.core.fleet.rtt_baseline import RttBaseline
from vagus_controller.core.fleet.unprotected import lost_in_a_move, unproven_ends
from vagus_controller.core.skipping import Results
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState

_HINDERED: Final = (Condition.UNPROVEN, Condition.RIDING_BACKUP, Condition.HIDDEN)
# A new link counts as starting for this many seconds, while its agents have not yet reported it as up or down.
_STARTUP_S: Final = 60.0
# One evaluation checks at most this many changed pairs, and at most this many unhealthy pairs. A pair takes about 20
# µs. The limit keeps the event loop responsive when thousands of nodes change at once.
_MAX_PAIRS_PER_TICK: Final = 1000
# Each evaluation also checks the measurements of some pairs that reported no change. It takes `_SAMPLED_SHARE` of all
# pairs, but at most `_MAX_SAMPLED`. In a small fleet, every pair gets its turn once in 5 s.
_MAX_SAMPLED: Final = 100
_SAMPLED_SHARE: Final = 0.1
# A healthy pair counts as quiet if all its probe intervals are at least `_QUIET_FROM_S` seconds. A quiet pair is
# sampled once per probe interval, and at least every `_MAX_QUIET_S` seconds. Two etcd members are never quiet.
_QUIET_FROM_S, _MAX_QUIET_S = 6.0, 40.0
# Seconds between the samples of a sleeping pair, and of an idle pair that stays awake as a witness (see
# `core/fleet/sleep.py`). A witness is probed every 6 s to find cuts, but needs no more samples than other quiet pairs.
_ASLEEP_S, _WITNESS_S = 180.0, 18.0

Key = tuple[Pair, str]


class _LinkCache:
    """The cached state of one link.

    `healthy` is True if both ends last saw the link up and reported no problem that keeps the path from carrying
    traffic. `measured_at` holds the arrival times of the last reports that `measure` processed, so that no report is
    processed twice.
    """

    __slots__ = ("connection", "evaluator", "healthy", "hindered", "measured_at", "verdict")

    def __init__(self, evaluator: LinkEvaluator) -> None:
        self.evaluator = evaluator
        self.connection = UNKNOWN
        self.measured_at: list[float] = []
        self.verdict: Verdict | None = None
        self.healthy = self.hindered = False


class LinkDetector:
    """Evaluates all links of the fleet.

    `verdicts` has one entry for each pair and path. After a call to `evaluate`, `checked` lists the pairs that were
    checked, `sampled` the quiet pairs whose turn it was, and `updates` the verdicts that changed. `unseen` holds the
    links whose state nobody can see.

    The attributes `members` and `timers` describe the etcd cluster, and `witnesses` comes from the `SleepPlan`. The
    caller must keep them up to date.
    """

    def __init__(self, config: Config, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self._thresholds = thresholds
        self.verdicts: dict[Key, Verdict] = {}
        self.unseen: set[Key] = set()
        self.checked: list[Pair] = []
        self.sampled: list[Pair] = []
        self.updates: list[Verdict] = []
        self.members: frozenset[str] = frozenset()
        self.witnesses: frozenset[Pair] = frozenset()
        self.timers = effective_timers(config.failover.quality)
        self._settings = config.failover
        self._quality = config.failover.quality
        self._cache: dict[Key, _LinkCache] = {}
        # Two queues of pairs to check. `_changed` holds the pairs that reported a change, and `_unhealthy` holds the
        # pairs that were unhealthy at their last check.
        self._changed: dict[Pair, None] = {}
        self._unhealthy: dict[Pair, None] = {}
        # Whether all of a pair's links were healthy at its last check.
        self._results: Results[Pair, bool] = Results()
        # The statuses of the working links that the current tick has checked. The failover policy asks for them next.
        self._checked_links: Results[Key, LinkStatus] = Results()
        self._dead: set[Pair] = set()
        self._hindered: set[Pair] = set()
        self._silent: set[str] = set()
        self._by_relay: dict[str, set[Key]] = {}
        # The pairs that are still to be sampled in the current round.
        self._sample_queue: list[Pair] = []
        # Maps each quiet pair to the time of its next sample.
        self._quiet: dict[Pair, float] = {}
        self._change_cursor = 0
        self._topology = 0

    def reconfigure(self, settings: FailoverConfig) -> None:
        self._settings = settings

    def status(self, fleet: Fleet, pair: Pair, path: str, now: float) -> LinkStatus:
        """Return the link's status from the newest reports, without changing any state."""
        cache = self._cache.get((pair, path))
        evaluator = LinkEvaluator(pair, path, self._quality, RttBaseline()) if cache is None else cache.evaluator
        return evaluator.evaluate(fleet, self._settings, ends.current_ends(fleet, pair, path, now), now)

    def measured_status(self, fleet: Fleet, pair: Pair, path: str, now: float) -> LinkStatus:
        """Call `measure`, and return the link's status."""
        if (link := self._checked_links.get((pair, path), (now, *fleet.inputs_of(pair)), now)) is not None:
            return link
        link_ends = self.measure(fleet, pair, path, now)
        return self._cache[pair, path].evaluator.evaluate(fleet, self._settings, link_ends, now)

    def steady_until(self, fleet: Fleet, link: LinkStatus) -> float:
        """Return until when a measured link keeps the status `link` if no message arrives."""
        return self._cache[link.pair, link.path].evaluator.steady_until(fleet, self._settings, link)

    def measure(self, fleet: Fleet, pair: Pair, path: str, now: float) -> Ends:
        """Check the link's newest measurements for loss or delay right away, and return both ends' reports."""
        cache = self._cache.get((pair, path))
        if cache is None:
            cache = self._cache[pair, path] = _LinkCache(
                LinkEvaluator(pair, path, self._quality, fleet.rtt_baseline(pair, path))
            )
        link_ends = ends.current_ends(fleet, pair, path, now)
        cache.evaluator.baseline.set_connection(link_ends, now)
        reports = [seen for seen in link_ends if seen is not None]
        if (times := [seen.at for seen in reports]) != cache.measured_at:
            cache.measured_at = times
            every_s = max(fleet.probe_interval_s(pair, path) or 0.2, 0.01)
            etcd_limit_s = self.timers.max_rtt_s if self.members.issuperset(pair) else None
            cache.evaluator.classifier.measure(reports, every_s, self._thresholds.for_pair(*pair), etcd_limit_s)
        return link_ends

    def has_poor_reading(self, pair: Pair, path: str) -> bool:
        """Return whether the link's last measurement shows loss, delay or jitter, however briefly."""
        cache = self._cache.get((pair, path))
        impairments = () if cache is None else cache.evaluator.classifier.figures.impairments
        return any(kind in (Impairment.LOSS, Impairment.SLOW, Impairment.JITTER) for kind in impairments)

    def is_quiet(self, pair: Pair) -> bool:
        return pair in self._quiet

    def dead(self) -> list[Pair]:
        """Return the pairs that have a dead path, sorted."""
        return sorted(self._dead)

    def hindered(self) -> list[Pair]:
        """Return the sorted pairs that have a doubtful path: a path that is not dead, but may fail to carry traffic.

        A path is doubtful in three cases:

        - The path has not been shown to work, or the tailnet's access rules close it.
        - The path's packets actually travel through the backup network.
        - An agent reports a problem on the path that affects real traffic.
        """
        return sorted(self._hindered)

    def is_hidden(self, fleet: Fleet, pair: Pair) -> bool:
        """Return whether the tailnet's access rules hide the pair's nodes from each other."""
        verdicts = (self.verdicts.get((pair, path)) for path in fleet.paths_of(pair))
        return any(verdict is not None and verdict.state == Condition.HIDDEN for verdict in verdicts)

    def relayed_by(self, relay: str) -> list[Key]:
        """Return the working links whose traffic is forwarded by `relay`, sorted."""
        return sorted(self._by_relay.get(relay, ()))

    def evaluate(self, fleet: Fleet, now: float, pair: Pair | None = None) -> dict[Key, Verdict]:
        """Update and return the link verdicts. If `pair` is given, update and return only that pair's."""
        if pair is not None:
            self._check(fleet, pair, now)
            return {(pair, path): self.verdicts[pair, path] for path in fleet.paths_of(pair)}
        if self._topology != fleet.topology:
            self._topology = fleet.topology
            self._prune_removed(fleet)
        names, self._change_cursor = fleet.changed_since(self._change_cursor)
        silent = {state.name for state in fleet.overdue(now) if not fleet.sight(state, now).has_evidence}
        names += sorted(silent ^ self._silent)
        self._silent = silent
        self._changed.update((pair, None) for name in names for pair in fleet.pairs_of(name))
        self.checked = list(
            dict.fromkeys((*islice(self._changed, _MAX_PAIRS_PER_TICK), *islice(self._unhealthy, _MAX_PAIRS_PER_TICK)))
        )
        self.updates, self._checked_links = [], Results()
        for queued in self.checked:
            self._changed.pop(queued, None)
            self._unhealthy.pop(queued, None)
            self._check(fleet, queued, now)
        self._sample(fleet, now)
        return self.verdicts

    def _sample(self, fleet: Fleet, now: float) -> None:
        """Check the measurements of the next few unchanged pairs, in round-robin order."""
        if not self._sample_queue:
            self._sample_queue = fleet.pairs()[::-1]
        batch_size = min(_MAX_SAMPLED, int(_SAMPLED_SHARE * len(fleet.pairs())) + 1)
        checked, self.sampled = set(self.checked), []
        for _ in range(min(batch_size, len(self._sample_queue))):
            pair = self._sample_queue.pop()
            if now < self._quiet.get(pair, now) or pair in checked or pair in self._changed or pair in self._unhealthy:
                continue
            if fleet.has(pair):
                self.sampled += [pair] if pair in self._quiet else []
                self._check(fleet, pair, now)

    def _check(self, fleet: Fleet, pair: Pair, now: float) -> None:
        notes = fleet.repair_notes
        inputs = fleet.inputs_of(pair), self._settings, notes.get(pair[0]), notes.get(pair[1])
        healthy = self._results.get(pair, inputs, now)
        if healthy is None:
            healthy, until = self._evaluate_pair(fleet, pair, now)
            self._results.keep(pair, inputs, until, healthy)
        elif pair in self._dead:
            for path in fleet.paths_of(pair):
                self._cache[pair, path].evaluator.record_unchanged(now)
        # Keep checking a pair while one of its nodes is silent. The silent node may have sent a link event after its
        # last report. Such an event expires later than the report, and the link's state can change when it expires.
        if not healthy or not self._silent.isdisjoint(pair):
            self._unhealthy[pair] = None
            self._quiet.pop(pair, None)
        else:
            self._unhealthy.pop(pair, None)
            self._schedule_sample(fleet, pair, now)

    def _schedule_sample(self, fleet: Fleet, pair: Pair, now: float) -> None:
        every_s, sleeping_ends = math.inf, 0
        for seen in (fleet.link(*end, path) for path in fleet.paths_of(pair) for end in (pair, pair[::-1])):
            sleeping_ends += seen is not None and seen.link.asleep
            every_s = min(every_s, 0.0 if seen is None else seen.link.every_s or 0.0)
            if every_s < _QUIET_FROM_S:
                break
        if every_s >= _QUIET_FROM_S and not self.members.issuperset(pair):
            if pair in self.witnesses and len(fleet.paths_of(pair)) > 1:
                every_s = max(every_s, _WITNESS_S)
            self._quiet[pair] = now + (_ASLEEP_S if sleeping_ends == len(pair) else min(every_s, _MAX_QUIET_S))
        else:
            self._quiet.pop(pair, None)

    def _evaluate_pair(self, fleet: Fleet, pair: Pair, now: float) -> tuple[bool, float]:
        """Update the pair's verdicts. Return whether its links are healthy, and until when the verdicts are valid."""
        healthy, dead, hindered, until = True, False, False, math.inf
        for path in fleet.paths_of(pair):
            key = (pair, path)
            link_ends = self.measure(fleet, pair, path, now)
            cache = self._cache[key]
            cache.evaluator.classifier.update_counters(link_ends)
            link = cache.evaluator.evaluate(fleet, self._settings, link_ends, now)
            cache.evaluator.record(fleet, link)
            if link.condition is Condition.UP:
                self._checked_links.keep(key, (now, *fleet.inputs_of(pair)), math.inf, link)
            if link.connection != cache.connection:
                self._set_connection(key, link.connection)
            verdict = _build_verdict(fleet, link, cache)
            if verdict is not cache.verdict:
                self.verdicts[key] = cache.verdict = verdict
                self.updates.append(verdict)
                if verdict.state == Condition.UNKNOWN or _is_coming_up(verdict):
                    self.unseen.add(key)
                else:
                    self.unseen.discard(key)
            healthy, dead, hindered = (
                healthy and cache.healthy,
                dead or verdict.state in DEAD,
                hindered or cache.hindered,
            )
            until = min(until, cache.evaluator.steady_until(fleet, self._settings, link))
            if link.outage is not None:
                until = min(until, tailnet.explanation_valid_until(fleet, link))
        if dead:
            self._dead.add(pair)
        else:
            self._dead.discard(pair)
        if hindered:
            self._hindered.add(pair)
        else:
            self._hindered.discard(pair)
        return healthy, until

    def _prune_removed(self, fleet: Fleet) -> None:
        self._results.retain(fleet.has)
        gone = [key for key in self._cache if not fleet.has(key[0]) or key[1] not in fleet.paths_of(key[0])]
        for key in gone:
            self._set_connection(key, UNKNOWN)
            del self._cache[key]
            fleet.drop_rtt_baseline(*key)
            self.verdicts.pop(key, None)
            self.unseen.discard(key)
            self._unhealthy.pop(key[0], None)
            self._quiet.pop(key[0], None)
            self._dead.discard(key[0])
            self._hindered.discard(key[0])
            self._changed.pop(key[0], None)

    def _set_connection(self, key: Key, connected: TunnelConnection) -> None:
        cache = self._cache[key]
        for relay in cache.connection.relays:
            self._by_relay[relay].remove(key)
            if not self._by_relay[relay]:
                del self._by_relay[relay]
        for relay in connected.relays:
            self._by_relay.setdefault(relay, set()).add(key)
        cache.connection, cache.healthy = connected, False


def _build_verdict(fleet: Fleet, link: LinkStatus, cache: _LinkCache) -> Verdict:
    healthy, obstructed, was_healthy = link.severity is Severity.OK, link.has_obstacle, cache.healthy
    # If a link loses large probes, it may soon drop all large packets. Treat such a link as unhealthy in the cache, so
    # that every evaluation checks it. Otherwise the link would be checked only when its state changes.
    suspicious = obstructed or any(end is not None and end.link.large_lost_s is not None for end in link.ends)
    cache.healthy = healthy and link.states == (LinkState.UP, LinkState.UP) and not suspicious
    cache.hindered = link.condition in _HINDERED or link.defect is not None or (healthy and obstructed)
    if cache.healthy and was_healthy and cache.verdict is not None:
        return cache.verdict
    last_connection = cache.evaluator.baseline.connection
    if not last_connection.transport:
        # We have not seen this link working since the controller started, so we do not know whether it is usually
        # direct or relayed. Use what its ends report now.
        last_connection = reported_connection([seen.link for seen in link.ends if seen is not None])
    relays = () if last_connection.tailscale_relay else last_connection.relays
    if (node := sight.unseen_end(fleet, link)) is not None:
        return _unseen_verdict(link, node, relays, cache.verdict)
    may_move = not healthy and link.path == fleet.paths_of(link.pair)[0]
    lockouts = tailnet.lockouts(fleet, link)
    hung, forgetful = tailnet.hung_ends(fleet, link), tailnet.forgetful_ends(fleet, link)
    own_reports = (seen for node, seen in zip(link.pair, link.ends, strict=True) if seen and node not in hung)
    codes = [code for seen in own_reports for code in seen.link.obstacles]
    trafficless = tailnet.trafficless_ends(fleet, link)
    stuck = (*hung, *forgetful, *trafficless)
    failed_relays = () if stuck or lockouts else tailnet.failed_relays(fleet, link, cache.evaluator.baseline)
    reason, brief = text.describe(link, without=hung)
    remedy = text.obstacles(link, without=hung) if link.defect or link.outage else ""
    notes = {node: note for node in stuck if (note := fleet.repair_notes.get(node))}
    if link.outage and link.path == fleet.paths_of(link.pair)[0]:
        remedy = tailnet_text.unlisted_remedy(fleet, link.pair) or remedy
    if stuck:
        codes += [f"tailscaled-hung:{node}" for node in hung] + [f"tailscaled-no-peers:{node}" for node in forgetful]
        codes += [f"tailscaled-failed:{node}" for node in hung if tailnet.has_failed_unit(fleet.nodes[node].report)]
        codes += [f"tailscaled-no-traffic:{node}" for node in trafficless]
        restart = tailnet_text.restart_tailscaled(fleet, hung, forgetful, trafficless)
        remedy = ". ".join(filter(None, (restart, remedy)))
    facts = LinkFacts(
        brief=brief,
        remedy=tailnet_text.lockout_remedy(fleet, lockouts[0])
        if lockouts
        else remedy or tailnet_text.check_relays(failed_relays),
        problems=link.defect.seen.link.obstacles if link.defect else tuple(each.kind.value for each in lockouts),
        lockouts=lockouts,
        hung_tailscaled=hung,
        forgetful_tailscaled=forgetful,
        trafficless_tailscaled=trafficless,
        failed_relays=failed_relays,
        awaiting_restart=tuple(node for node, note in notes.items() if note.is_planned),
        unrepaired=tuple(node for node, note in notes.items() if note.is_held_back),
        sites=tuple((node, fleet.site_of(node)) for node in link.pair) if link.condition in LOSSY else (),
        has_busy_end=link.overload is not None,
        relays=relays,
        has_adapted=cache.evaluator.baseline.has_adapted,
        starting=link.condition is Condition.UNPROVEN and _is_starting(link.ends, link.at),
        unproven_ends=unproven_ends(fleet, link.pair) if may_move else (),
        lost_in_a_move=lost_in_a_move(fleet, link.pair) if may_move else (),
        obstacles=tuple(codes) if link.outage else (),
        public_ports=_public_ports(fleet, link) if link.outage else (),
    )
    severity = Severity.WARNING if healthy and obstructed else link.severity
    subject, evidence = LinkId(link.pair, link.path), () if healthy else text.evidence(link)
    # A link that has not come up since an agent started has been failing since then.
    at = cache.verdict.since if cache.verdict and _is_coming_up(cache.verdict) and link.condition in DEAD else link.at
    return next_verdict(cache.verdict, "link", subject, link.condition.value, severity, reason, evidence, at, facts)


def _is_coming_up(verdict: Verdict) -> bool:
    return isinstance(verdict.facts, LinkFacts) and verdict.facts.starting


def _unseen_verdict(link: LinkStatus, node: NodeState, relays: tuple[str, ...], previous: Verdict | None) -> Verdict:
    starting = node.agent_gap is AgentGap.STARTING
    state, severity = (Condition.UNPROVEN, Severity.WARNING) if starting else (Condition.UNKNOWN, Severity.UNKNOWN)
    reason, subject = text.unseen(node.name, starting=starting), LinkId(link.pair, link.path)
    facts = LinkFacts(brief=reason, relays=relays, starting=starting, lacks_agent=not starting)
    return next_verdict(previous, "link", subject, state.value, severity, reason, text.evidence(link), link.at, facts)


def _public_ports(fleet: Fleet, link: LinkStatus) -> tuple[tuple[str, int], ...]:
    ends = (fleet.nodes[node] for node in link.pair if node in fleet.nodes)
    return tuple((end.name, end.public_ports[link.path]) for end in ends if link.path in end.public_ports)


def _is_starting(ends: Ends, now: float) -> bool:
    waiting = (end for end in ends if end is not None and end.link.state is LinkState.UNKNOWN)
    return all(end.link.since_s + now - end.at < _STARTUP_S for end in waiting)
