"""Every pair of nodes over every path, judged from what both ends say.

| one end | the other | verdict |
| --- | --- | --- |
| down | down; or silent, or never had a reply | down |
| down | up, and has said so since | one-way |
| down | up, but said so before; or suspect | as before, until `confirm_within_s` is over; then down |
| no reply ever | anything but down | unproven |
| down, and hears the other's probes | down, and hears none | one-way |
| down, and its Tailscale says direct | down | direct-but-dead |
| up or degraded | up, degraded or silent | the first of the following that holds, else up |
| silent | silent | unknown |

A link that carries is: black-hole (large packets get lost one way); relayed (Tailscale just fell back to a relay, and
it hurts); riding-backup (the overlay goes over the backup network); overloaded (bad, and an end's own report says that
its machine is); one-way-loss; degraded; slow (its round trip made a step); reordering; over-threshold. `traits.py` has
how these are told apart. With none of these, a link on Tailscale's relay is `relayed` too, but healthy.

`suspect` is an end that is still finding out: its last settled word stands. An end that knows what is in the way of
traffic says so; the reason tells it, with the remedy. A path that is up and yet has such an obstacle (for the address
family that is not probed, for larger packets) is a warning.

Most links are up at both ends, most of the time, and stay so until an end says otherwise or falls silent: such a pair
is judged again only then. Every other pair is looked at each time; where they are many, in turn.
"""

from __future__ import annotations

import math
from itertools import islice
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.ends import ALIVE, Ends, down, obstacles
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.traits import Traits
from vagus_controller.core.detect.verdict import LinkFacts, Verdict, follow
from vagus_controller.core.fleet.connection import UNKNOWN, Connection, claimed, connection
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen, NodeState
from vagus_controller.core.fleet.trip import Trip
from vagus_controller.durations import seconds
from vagus_controller.records import Severity
from vagus_protocol.messages import Link, LinkState, Relay

# Every state, from good to bad.
_SEVERITY: Final = {
    "unknown": Severity.UNKNOWN,
    "up": Severity.OK,
    "over-threshold": Severity.WARNING,
    "unproven": Severity.WARNING,
    "riding-backup": Severity.WARNING,
    "relayed": Severity.WARNING,
    "overloaded": Severity.WARNING,
    "reordering": Severity.WARNING,
    "slow": Severity.WARNING,
    "degraded": Severity.WARNING,
    "one-way-loss": Severity.WARNING,
    "black-hole": Severity.CRITICAL,
    "one-way": Severity.CRITICAL,
    "direct-but-dead": Severity.CRITICAL,
    "down": Severity.CRITICAL,
}
_BADNESS: Final = {state: index for index, state in enumerate(_SEVERITY)}
DEAD: Final = ("one-way", "direct-but-dead", "down")
_CARRIES: Final = frozenset(_SEVERITY) - {*DEAD, "unproven", "unknown"}
_HINDERED: Final = ("unproven", "riding-backup")
_BOTH_UP: Final = (LinkState.UP, LinkState.UP)
_THROUGH: Final = {
    Relay.DERP: "through a DERP relay",
    Relay.PEER_RELAY: "through a peer relay",
}
_RIDING: Final = "riding the backup network, so it is not independent of it"
# Tailscale trusts a path for 6.5 s after its last packet; an agent asks it every 5 s and reports every 2 s. Who says
# direct after that is wrong.
_TRUSTED_S: Final = 15.0
# After an outage Tailscale begins with its relay, until it has found a direct way again.
_RECOVERS_S: Final = 60.0
# Within this time an agent calls a new link up or down by itself.
_STARTUP_S: Final = 60.0
# An end that is so late with its own work, or where so many tasks wait for each core, is slow to answer.
_LATE_S: Final = 0.1
# What was bad for longer before its end was busy is not bad for that.
_FAULTS: Final = ("degraded", "slow", "one-way-loss")
_EXCUSED_S: Final = 30.0
_TASKS_PER_CORE: Final = 3.0
# Where this much of an end's own probes is lost, the other end's burst may all be, too.
_LOSES_NOW: Final = 0.1
_STARVED: Final = 0.6
# Pairs that one evaluation looks at since their ends' words changed, and as many of those that are not well; some 20 µs
# each. A fleet of thousands of nodes may change at one moment, and the event loop must not wait for all of it.
_MOST: Final = 1000
# Pairs whose figures one evaluation looks at though nothing changed: all of a small fleet's within 5 s.
_MOST_SAMPLED: Final = 100
_SAMPLED_SHARE: Final = 0.1

Key = tuple[Pair, str]
States = tuple[LinkState | None, LinkState | None]
# state, reason, and that in brief
Found = tuple[str, str, str]


def badness(state: str) -> int:
    """How bad a link in that state is for traffic; 0: not at all, or no link's state."""
    return max(_BADNESS.get(state, 0) - _BADNESS["unproven"], 0)


class _Memory:
    """What one (pair, path) was: its verdict, whether both ends saw it up and nothing in its way, their last settled
    states, since when they disagree, and when it was last dead."""

    __slots__ = ("connection", "dead_at", "disagree_since", "hindered", "settled", "traits", "trip", "verdict", "well")

    def __init__(self, traits: Traits, trip: Trip) -> None:
        self.trip = trip
        self.connection = UNKNOWN
        self.hindered = False
        self.traits = traits
        self.verdict: Verdict | None = None
        self.settled: list[LinkState | None] = [None, None]
        self.disagree_since: float | None = None
        self.dead_at = -math.inf
        self.well = False


class Links:
    """`verdicts`: of every pair and path. `judged`: the pairs that the last `evaluate` looked at; `news`: those of
    their verdicts that are not as they were."""

    def __init__(self, config: Config, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self._thresholds = thresholds
        self.verdicts: dict[Key, Verdict] = {}
        self.judged: list[Pair] = []
        self.news: list[Verdict] = []
        self._confirm_within_s = config.failover.confirm_within_s
        self._quality = config.failover.quality
        self._memory: dict[Key, _Memory] = {}
        # Pairs to look at, in this order: since something changed, and since they were not well.
        self._changed: dict[Pair, None] = {}
        self._again: dict[Pair, None] = {}
        self._dead: set[Pair] = set()
        self._hindered: set[Pair] = set()
        self._silent: set[str] = set()
        self._by_relay: dict[str, set[Key]] = {}
        # those whose figures are looked at next
        self._turn: list[Pair] = []
        self._stirs = 0
        self._topology = 0

    def reconfigure(self, confirm_within_s: float) -> None:
        self._confirm_within_s = confirm_within_s

    def dead(self) -> list[Pair]:
        """The pairs with a path that is dead; sorted."""
        return sorted(self._dead)

    def hindered(self) -> list[Pair]:
        """The pairs with a path that is unproven, rides the backup, or that an end knows an obstacle of; sorted."""
        return sorted(self._hindered)

    def relayed_by(self, relay: str) -> list[Key]:
        """The working links that go through the relay; sorted."""
        return sorted(self._by_relay.get(relay, ()))

    def evaluate(self, fleet: Fleet, now: float, pair: Pair | None = None) -> dict[Key, Verdict]:
        """`verdicts`, brought up to date; with a pair only that one, and only its own are returned."""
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
        """The figures of some pairs of which nobody said anything new, in turn."""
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
            memory = self._memory.get(key)
            if memory is None:
                trip = fleet.trip(pair, path)
                memory = self._memory[key] = _Memory(Traits(self._quality, trip), trip)
            verdict = self._judge(fleet, pair, path, memory, now)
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
        # A silent end may still be believed for a while, by a late event.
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

    def _judge(self, fleet: Fleet, pair: Pair, path: str, memory: _Memory, now: float) -> Verdict:
        a, b = pair
        ends = (fleet.believed(a, b, path, now), fleet.believed(b, a, path, now))
        states = (_settle(ends[0], memory, 0), _settle(ends[1], memory, 1))
        connected = connection(ends)
        if connected != memory.connection:
            self._connect((pair, path), connected)
        memory.trip.connect(connected, now)
        memory.traits.observe(ends, self._thresholds.between(a, b))
        if (
            memory.verdict is not None
            and memory.well
            and states == _BOTH_UP
            and not any(
                end is not None
                and (end.link.relay is Relay.RIDING_BACKUP or end.link.obstacle or end.link.large_lost_s is not None)
                for end in ends
            )
            and not memory.traits.slow()
            and not memory.traits.reordering(pair)
            and not memory.traits.beyond()
        ):
            return memory.verdict  # most links, most of the time
        said_down = (states[0] is LinkState.DOWN, states[1] is LinkState.DOWN)
        if said_down[0] != said_down[1]:
            index = 0 if said_down[0] else 1
            dead = down(fleet, pair, path, now, self._confirm_within_s)
            state, reason, brief = self._disagreement(pair, ends, index, dead[-1] if dead else "", memory, now)
        else:
            memory.disagree_since = None
            state, reason, brief = _agreement(fleet, pair, ends, states, memory, now)
        severity, known = _SEVERITY[state], obstacles(pair, ends)
        if state in DEAD:
            memory.dead_at = now
        elif state == "relayed":
            severity = _relay_severity(memory, states, now)
        healthy = severity is Severity.OK
        memory.well = healthy and states == _BOTH_UP and not known
        memory.hindered = state in _HINDERED or (healthy and bool(known))
        if known and state in _CARRIES and state != "riding-backup":
            severity = Severity.WARNING if severity is Severity.OK else severity
            reason = f"{reason}, but {known}"
        elif known:
            reason = f"{reason}, because {known}"
        evidence = () if healthy else tuple(_tell(node, seen, now) for node, seen in zip(pair, ends, strict=True))
        subject = f"{a}--{b}/{path}" if memory.verdict is None else memory.verdict.subject
        last = memory.trip.connection
        if not last.transport:
            # It has not worked since this controller started.
            last = claimed([seen.link for seen in ends if seen is not None])
        facts = LinkFacts(
            brief=known or brief,
            relay=connected.tailscale_relay if state not in DEAD else None,
            relays=() if last.tailscale_relay else last.relays,
            step=memory.traits.step() if state in _CARRIES else None,
            starting=state == "unproven" and _is_starting(ends, now),
        )
        return follow(memory.verdict, "link", subject, state, severity, reason, evidence, now, facts)

    def _disagreement(self, pair: Pair, ends: Ends, index: int, dead: str, memory: _Memory, now: float) -> Found:
        """End `index` says down and the other does not; `dead`: why the path is all the same."""
        here, there = ends[index], ends[1 - index]
        node, other = pair[index], pair[1 - index]
        assert here is not None
        began = here.at - here.link.since_s
        seen, brief = _says_down(node, here, now), f"{node} sees it down{_because(here.link)}"
        if dead:
            memory.disagree_since = None
            return "down", f"{seen}; {dead}", brief
        if memory.disagree_since is None:
            memory.disagree_since = now
        if now - memory.disagree_since < self._confirm_within_s:
            # Not yet known to be more than the moment between two ends' words: the verdict stays.
            before = "unknown" if memory.verdict is None else memory.verdict.state
            return before, f"{seen}; waiting for {other}'s word", brief
        # A pair without traffic is seldom probed: that the other end had replies before says nothing.
        replied = there is not None and there.at - (there.link.proven_s or 0.0) > began + self._confirm_within_s
        if there is None or not replied:
            return "down", f"{seen}; {other} had no reply since", brief
        if (there.link.loss_10s or 0.0) >= _LOSES_NOW:
            # It carries, and loses so much that one end lost all of a burst. (An end is called degraded by the loss of
            # a minute: that may be over.)
            lossy = f"{seen}, {other} sees it {there.link.state.value}{_because(there.link)}"
            direction = memory.traits.one_way_loss(pair)
            return ("one-way-loss", f"{direction}; {lossy}", direction) if direction else ("degraded", lossy, brief)
        if there.link.state in ALIVE:
            words = (
                f"{seen}, {other} sees it {there.link.state.value}: {node}'s probes or their replies get lost, "
                f"{other}'s do not; look for a filter on one side"
            )
            return "one-way", words, brief
        return "down", f"{seen}; {other} suspects it", brief


def _is_starting(ends: Ends, now: float) -> bool:
    waiting = (end for end in ends if end is not None and end.link.state is LinkState.UNKNOWN)
    return all(end.link.since_s + now - end.at < _STARTUP_S for end in waiting)


def _relay_hurts(trip: Trip, states: States) -> bool:
    return trip.fell_back and (trip.slowed or LinkState.DEGRADED in states)


def _relay_severity(memory: _Memory, states: States, now: float) -> Severity:
    if not memory.trip.fell_back:
        return Severity.OK
    recovering = now - memory.dead_at < _RECOVERS_S
    return Severity.WARNING if _relay_hurts(memory.trip, states) and not recovering else Severity.INFO


def _is_silent(fleet: Fleet, state: NodeState, now: float) -> bool:
    return state.report_at is None or now - state.report_at > fleet.silent_after(state)


def _settle(seen: LinkSeen | None, memory: _Memory, index: int) -> LinkState | None:
    """The end's state, with `suspect` replaced by what it was before; None while silent."""
    if seen is None:
        memory.settled[index] = None
        return None
    if seen.link.state is LinkState.SUSPECT:
        # A suspect link had replies before: suspicion starts from up or degraded.
        return memory.settled[index] or LinkState.UP
    memory.settled[index] = seen.link.state
    return seen.link.state


def _agreement(fleet: Fleet, pair: Pair, ends: Ends, states: States, memory: _Memory, now: float) -> Found:
    """Both ends say down, or none does."""
    if states[0] is LinkState.DOWN:
        assert ends[0] is not None
        assert ends[1] is not None
        # The end that has known it longer tells it.
        first = 0 if ends[0].at - ends[0].link.since_s <= ends[1].at - ends[1].link.since_s else 1
        told = ends[first]
        assert told is not None
        words = f"{_says_down(pair[first], told, now)}; {pair[1 - first]} agrees"
        brief = f"{pair[first]} sees it down{_because(told.link)}"
        passes = memory.traits.passes(pair)
        if passes:
            return "one-way", f"{words}; {passes}", passes
        direct = _direct_but_dead(pair, ends, now)
        return ("direct-but-dead", f"{words}; {direct}", direct) if direct else ("down", words, brief)
    silent = [node for node, state in zip(pair, states, strict=True) if state is None]
    if len(silent) == 2:
        return "unknown", "neither end reports", ""
    without = [node for node, state in zip(pair, states, strict=True) if state is LinkState.UNKNOWN]
    if without:
        words = f"{' and '.join(without)} never had a reply over it"
        return "unproven", words, words
    tail = f"; {silent[0]} is silent" if silent else ""
    found = _impaired(fleet, pair, ends, states, memory, now)
    if found is not None:
        return found[0], found[1] + tail, found[2]
    if kind := memory.connection.tailscale_relay:
        words = f"it works {_THROUGH[kind]}"
        return "relayed", words + tail, words
    if silent:
        return "up", f"{pair[0] if silent[0] == pair[1] else pair[1]} sees it up{tail}", ""
    return "up", "both ends see it up", ""


def _impaired(fleet: Fleet, pair: Pair, ends: Ends, states: States, memory: _Memory, now: float) -> Found | None:
    """How a link that carries does it badly; None: it does not."""
    traits, was = memory.traits, memory.verdict
    slow = traits.slow()
    step = f"; {slow}" if slow else ""
    worse = "; ".join(
        f"{node} sees it degraded{_because(seen.link)}"
        for node, seen, state in zip(pair, ends, states, strict=True)
        if seen is not None and state is LinkState.DEGRADED
    )
    if hole := traits.black_hole(pair, ends, now):
        return "black-hole", hole, "packets as large as traffic's get lost"
    if _relay_hurts(memory.trip, states) and (relayed := _reached(pair, ends, _THROUGH)):
        return "relayed", "; ".join([*relayed, worse] if worse else relayed) + step, relayed[0]
    if riding := _reached(pair, ends, {Relay.RIDING_BACKUP: _RIDING}):
        return "riding-backup", "; ".join([*riding, worse] if worse else riding) + step, riding[0]
    excusable = was is None or was.state not in _FAULTS or now - was.since <= _EXCUSED_S
    if excusable and (worse or slow):
        for node in pair:
            if overload := _overload(fleet, node, now):
                what = "; ".join(each for each in (worse, slow) if each)
                busy = f"{node} is slow to answer, since it is overloaded: {overload}"
                return "overloaded", f"{busy}; {what}", busy
    if worse:
        direction = traits.one_way_loss(pair)
        return (
            ("one-way-loss", f"{direction}; {worse}{step}", direction)
            if direction
            else ("degraded", worse + step, worse)
        )
    if slow:
        return "slow", f"{slow}, though nothing is lost: another route, or a queue that fills", slow
    if reordering := traits.reordering(pair):
        return "reordering", reordering, reordering
    if beyond := traits.beyond():
        return "over-threshold", beyond, beyond
    return None


def _reached(pair: Pair, ends: Ends, ways: dict[Relay, str]) -> list[str]:
    return [
        f"{node} reaches {peer} {ways[seen.link.relay]}"
        for (node, peer), seen in zip((pair, pair[::-1]), ends, strict=True)
        if seen is not None and seen.link.relay in ways
    ]


def _overload(fleet: Fleet, node: str, now: float) -> str:
    """That the node's machine is too busy to answer in time, as its own newest report has it; "" when it is not."""
    state = fleet.nodes.get(node)
    if state is None or state.report_at is None or now - state.report_at > fleet.silent_after(state):
        return ""
    report = state.report
    if report is None or report.system is None:
        return ""
    system = report.system
    tasks = (system.runnable or 0) / system.cores
    starved = system.psi_cpu is not None and system.psi_cpu.some >= _STARVED
    if not (report.lag_s >= _LATE_S or tasks >= _TASKS_PER_CORE or starved):
        return ""
    words = [f"its own report says load {system.load1:.0f} on {system.cores} cores"]
    words += [f"its agent is {report.lag_s:.1f} s late"] if report.lag_s >= _LATE_S else []
    return ", ".join(words)


def _direct_but_dead(pair: Pair, ends: Ends, now: float) -> str:
    for (node, peer), seen in zip((pair, pair[::-1]), ends, strict=True):
        if seen is not None and seen.link.relay is Relay.DIRECT and seen.link.since_s + now - seen.at >= _TRUSTED_S:
            return f"direct but dead: {node}'s Tailscale calls {peer} direct, and no packet of ours passes"
    return ""


def _says_down(node: str, seen: LinkSeen, now: float) -> str:
    return f"{node} sees it down for {seconds(seen.link.since_s + now - seen.at)}{_because(seen.link)}"


def _because(link: Link) -> str:
    return f": {link.reason}" if link.reason else ""


def _tell(node: str, seen: LinkSeen | None, now: float) -> str:
    """One end's own words, as evidence."""
    if seen is None:
        return f"{node}: silent, or does not report it"
    link = seen.link
    words = [f"{node}: {link.state.value} for {seconds(link.since_s + now - seen.at)}"]
    if link.reason:
        words.append(link.reason)
    if link.relay is not None:
        words.append(link.relay.value)
    if link.rtt_s is not None:
        words.append(f"round trip {link.rtt_s * 1000:.0f} ms")
    if link.loss_60s is not None:
        words.append(f"{link.loss_60s:.0%} lost in 60 s")
    if link.proven_s is not None:
        words.append(f"last reply {seconds(link.proven_s + now - seen.at)} ago")
    return ", ".join(words)
