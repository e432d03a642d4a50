"""Maintains the judgements and verdicts of all links.

Most links are up at both ends most of the time. Such a pair is re-evaluated when an end reports a change or goes
silent, and otherwise only sampled. All other pairs are checked on every evaluation, or in turns if there are many.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from vagus_controller.config import Config, Failover
from vagus_controller.core.detect.link import ends, text
from vagus_controller.core.detect.link.evaluation import LinkJudge
from vagus_controller.core.detect.link.status import ANSWERING, DEAD, Condition, Ends, Judgement
from vagus_controller.core.detect.quorum.members import timers
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import LinkFacts, Verdict, follow
from vagus_controller.core.fleet.connection import UNKNOWN, Connection, claimed, connection
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.fleet.rtt_baseline import Trip
from vagus_controller.core.fleet.unprotected import unproven_ends
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState

_HINDERED: Final = (Condition.UNPROVEN, Condition.RIDING_BACKUP)
# Seconds within which an agent reports a new link as up or down.
_STARTUP_S: Final = 60.0
# Maximum number of changed pairs, and of unhealthy pairs, checked per evaluation; each takes about 20 µs. Thousands of
# nodes may change at once, and that must not block the event loop.
_MOST: Final = 1000
# Maximum number and share of unchanged pairs sampled per evaluation. A small fleet is fully covered every 5 s.
_MOST_SAMPLED: Final = 100
_SAMPLED_SHARE: Final = 0.1

Key = tuple[Pair, str]


class _Memory:
    """The cached state of one link.

    `well` is True if both ends last saw the link up, with no obstacle. `measured` holds the arrival times of the last
    classified reports.
    """

    __slots__ = ("connection", "hindered", "judge", "measured", "verdict", "well")

    def __init__(self, judge: LinkJudge) -> None:
        self.judge = judge
        self.connection = UNKNOWN
        self.measured: list[float] = []
        self.verdict: Verdict | None = None
        self.well = self.hindered = False


class Links:
    """Evaluates all links of the fleet.

    `verdicts` has one entry per pair and path. `judged` lists the pairs that the last `evaluate` checked, and `news`
    the verdicts that changed. The owner must keep etcd's `members` and `timers` up to date.
    """

    def __init__(self, config: Config, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self._thresholds = thresholds
        self.verdicts: dict[Key, Verdict] = {}
        self.judged: list[Pair] = []
        self.news: list[Verdict] = []
        self.members: frozenset[str] = frozenset()
        self.timers = timers(config.failover.quality)
        self._settings = config.failover
        self._quality = config.failover.quality
        self._memory: dict[Key, _Memory] = {}
        # Ordered queues of pairs to check: those with a reported change, and those that were unhealthy last time.
        self._changed: dict[Pair, None] = {}
        self._again: dict[Pair, None] = {}
        self._dead: set[Pair] = set()
        self._hindered: set[Pair] = set()
        self._silent: set[str] = set()
        self._by_relay: dict[str, set[Key]] = {}
        # The pairs that are still to be sampled in the current round.
        self._turn: list[Pair] = []
        self._stirs = 0
        self._topology = 0

    def reconfigure(self, settings: Failover) -> None:
        self._settings = settings

    def judge(self, fleet: Fleet, pair: Pair, path: str, now: float) -> Judgement:
        """Return the link's judgement from the newest reports, without changing any state."""
        memory = self._memory.get((pair, path))
        judge = LinkJudge(pair, path, self._quality, Trip()) if memory is None else memory.judge
        return judge.judge(fleet, self._settings, now)

    def measure(self, fleet: Fleet, pair: Pair, path: str, now: float) -> Ends:
        """Classify the link's newest measurements now, out of turn, and return both ends' reports."""
        memory = self._memory.get((pair, path))
        if memory is None:
            memory = self._memory[pair, path] = _Memory(LinkJudge(pair, path, self._quality, fleet.trip(pair, path)))
        both = ends.of(fleet, pair, path, now)
        memory.judge.trip.connect(connection(both), now)
        heard = [seen for seen in both if seen is not None]
        if (times := [seen.at for seen in heard]) != memory.measured:
            memory.measured = times
            every_s = max(fleet.every_s(pair, path) or 0.2, 0.01)
            etcd_limit_s = self.timers.round_trip_s if self.members.issuperset(pair) else None
            memory.judge.classifier.measure(heard, every_s, self._thresholds.between(*pair), etcd_limit_s)
        return both

    def dead(self) -> list[Pair]:
        """Return the pairs that have a dead path, sorted."""
        return sorted(self._dead)

    def hindered(self) -> list[Pair]:
        """Return the pairs that have a hindered path, sorted.

        A path is hindered if it is unproven, runs over the backup, or has a defect or an obstacle.
        """
        return sorted(self._hindered)

    def relayed_by(self, relay: str) -> list[Key]:
        """Return the working links that go through `relay`, sorted."""
        return sorted(self._by_relay.get(relay, ()))

    def evaluate(self, fleet: Fleet, now: float, pair: Pair | None = None) -> dict[Key, Verdict]:
        """Update and return the link verdicts. If `pair` is given, update and return only that pair's."""
        if pair is not None:
            return self._look_at(fleet, pair, now)
        if self._topology != fleet.topology:
            self._topology = fleet.topology
            self._forget_gone(fleet)
        names, self._stirs = fleet.stirred(self._stirs)
        silent = {state.name for state in fleet.overdue(now) if _is_silent(fleet, state, now)}
        names += sorted(silent ^ self._silent)
        self._silent = silent
        self._changed.update((pair, None) for name in names for pair in fleet.pairs_of(name))
        self.judged = list(dict.fromkeys((*islice(self._changed, _MOST), *islice(self._again, _MOST))))
        self.news = []
        for each in self.judged:
            self._changed.pop(each, None)
            self._again.pop(each, None)
            self._look_at(fleet, each, now)
        self._sample(fleet, now)
        return self.verdicts

    def _sample(self, fleet: Fleet, now: float) -> None:
        """Check the measurements of the next few unchanged pairs, in round-robin order."""
        if not self._turn:
            self._turn = fleet.pairs()[::-1]
        share = min(_MOST_SAMPLED, int(_SAMPLED_SHARE * len(fleet.pairs())) + 1)
        looked = set(self.judged)
        for _ in range(min(share, len(self._turn))):
            pair = self._turn.pop()
            if not (pair in looked or pair in self._changed or pair in self._again) and fleet.has(pair):
                self._look_at(fleet, pair, now)

    def _look_at(self, fleet: Fleet, pair: Pair, now: float) -> dict[Key, Verdict]:
        found: dict[Key, Verdict] = {}
        well = True
        for path in fleet.paths_of(pair):
            key = (pair, path)
            both = self.measure(fleet, pair, path, now)
            memory = self._memory[key]
            memory.judge.classifier.count(both)
            link = memory.judge.judge(fleet, self._settings, now)
            memory.judge.remember(fleet, link)
            if link.connection != memory.connection:
                self._connect(key, link.connection)
            verdict = _verdict(fleet, link, memory)
            if verdict is not memory.verdict:
                self.verdicts[key] = memory.verdict = verdict
                self.news.append(verdict)
            found[key] = verdict
            well = well and memory.well
        if any(verdict.state in DEAD for verdict in found.values()):
            self._dead.add(pair)
        else:
            self._dead.discard(pair)
        if any(self._memory[key].hindered for key in found):
            self._hindered.add(pair)
        else:
            self._hindered.discard(pair)
        # Keep checking a pair with a silent end: a late event can keep that end's state valid for a while longer.
        if not well or not self._silent.isdisjoint(pair):
            self._again[pair] = None
        else:
            self._again.pop(pair, None)
        return found

    def _forget_gone(self, fleet: Fleet) -> None:
        gone = [key for key in self._memory if not fleet.has(key[0]) or key[1] not in fleet.paths_of(key[0])]
        for key in gone:
            self._connect(key, UNKNOWN)
            del self._memory[key]
            fleet.forget_trip(*key)
            self.verdicts.pop(key, None)
            self._again.pop(key[0], None)
            self._dead.discard(key[0])
            self._hindered.discard(key[0])
            self._changed.pop(key[0], None)

    def _connect(self, key: Key, connected: Connection) -> None:
        memory = self._memory[key]
        for relay in memory.connection.relays:
            self._by_relay[relay].remove(key)
            if not self._by_relay[relay]:
                del self._by_relay[relay]
        for relay in connected.relays:
            self._by_relay.setdefault(relay, set()).add(key)
        memory.connection, memory.well = connected, False


def _verdict(fleet: Fleet, link: Judgement, memory: _Memory) -> Verdict:
    healthy, obstructed, was_well = link.severity is Severity.OK, link.has_obstacle, memory.well
    # Keep checking a link that loses large probes. It can become a black hole through measurements alone, which do not
    # mark the pair as changed.
    doubt = obstructed or any(end is not None and end.link.large_lost_s is not None for end in link.ends)
    memory.well = healthy and link.states == (LinkState.UP, LinkState.UP) and not doubt
    memory.hindered = link.condition in _HINDERED or link.defect is not None or (healthy and obstructed)
    if memory.well and was_well and memory.verdict is not None:
        return memory.verdict
    last = memory.judge.trip.connection
    if not last.transport:
        # The link has not worked since this controller started, so use the connection that the ends report.
        last = claimed([seen.link for seen in link.ends if seen is not None])
    reason, brief = text.describe(link)
    facts = LinkFacts(
        brief=brief,
        remedy=text.obstacles(link) if link.defect else "",
        problems=link.defect.seen.link.obstacles if link.defect else (),
        relay=link.connection.tailscale_relay if link.condition not in DEAD else None,
        relays=() if last.tailscale_relay else last.relays,
        step=link.figures.step if link.condition in ANSWERING else None,
        starting=link.condition is Condition.UNPROVEN and _is_starting(link.ends, link.at),
        unproven_ends=() if healthy or link.path != fleet.paths_of(link.pair)[0] else unproven_ends(fleet, link.pair),
    )
    severity = Severity.WARNING if healthy and obstructed else link.severity
    subject, evidence = f"{'--'.join(link.pair)}/{link.path}", () if healthy else text.evidence(link)
    return follow(memory.verdict, "link", subject, link.condition.value, severity, reason, evidence, link.at, facts)


def _is_starting(ends: Ends, now: float) -> bool:
    waiting = (end for end in ends if end is not None and end.link.state is LinkState.UNKNOWN)
    return all(end.link.since_s + now - end.at < _STARTUP_S for end in waiting)


def _is_silent(fleet: Fleet, state: NodeState, now: float) -> bool:
    return state.report_at is None or now - state.report_at > fleet.silent_after(state)
