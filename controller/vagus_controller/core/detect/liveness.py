"""Which nodes live, and whether the controller is fit to say so.

| a node's state | its reports | its peers |
| --- | --- | --- |
| fresh, late | in time; overdue by a little | not asked |
| offline | ended by a clean goodbye | not asked |
| cut off | silent | one still gets its probes answered |
| node down | silent | all that probe it say down, on every path |
| unknown | silent | none can tell, or the controller is in doubt about itself |
| rebooted | in time, of another boot than before, and it had not said goodbye | not asked |
| duplicate | of two agents of this name, by turns; or each silent for a while | not asked |
| cloned | in time, of two machines with one machine id | not asked |

A node that stays offline or unknown becomes a warning, unless a pause or a maintenance window covers it.

LocalHealth follows evidence, as in Lifeguard (memberlist): the more sites from which no path reaches a silent node, the
sooner it is down; and a controller that is late with its own work waits longer for others (`Fleet.patience`).

The observer is doubted first: with its broker session gone, just back, or much of the fleet silent at one moment, the
likelier cause is its own uplink, and no node is declared down.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.facts.certificates import Expiring
from vagus_controller.core.detect.facts.liveness import (
    Cloned,
    Contact,
    Detail,
    Duplicate,
    Observer,
    Overdue,
    Rebooted,
    Sighting,
    State,
    Witness,
)
from vagus_controller.core.detect.verdict import UNKNOWN_S, ControllerFacts, Facts, Verdict, follow
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import DEFAULT_INTERVAL_S, LinkSeen, NodeState
from vagus_controller.records import Severity
from vagus_controller.text import certificates
from vagus_controller.text import liveness as text
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE

# A silent node counts as alive when a peer had its reply within this, and two idle probes of a slow (metered) path.
_REACHED_WITHIN_S: Final = 5.0
# Silences that began within so many report intervals of each other began at once.
_AT_ONCE_INTERVALS: Final = 2.0
# From so many sites, patience is the shortest: that of being late.
_MOST_WITNESSES: Final = 3
# For so long, in report intervals, a new boot is not judged, nor after the earlier one has spoken again: two agents of
# one name are told from a reboot by their turns.
_REBOOT_INTERVALS: Final = 3.5
_REBOOTED_S: Final = 20.0
# An upgrade or a reboot brings a stopped agent back within this.
_OFFLINE_S: Final = 120.0
# A new controller runs for minutes before its nodes have an agent.
_INSTALL_S: Final = 900.0

_SEVERITY: Final = {
    State.FRESH: Severity.OK,
    State.LATE: Severity.INFO,
    State.OFFLINE: Severity.INFO,
    State.CUT_OFF: Severity.WARNING,
    State.DOWN: Severity.CRITICAL,
    State.UNKNOWN: Severity.UNKNOWN,
    State.REBOOTED: Severity.WARNING,
    State.CLONED: Severity.WARNING,
    State.DUPLICATE: Severity.CRITICAL,
}
_IN_CONTACT: Final = {Contact.CONNECTED: ("connected", Severity.OK), Contact.SETTLING: ("settling", Severity.INFO)}
_IN_DOUBT: Final = ("blind", "settling")
# Only replies count here: they show that a machine lives, also over a path that is unfit for traffic.
UNANSWERED: Final = (LinkState.DOWN, LinkState.SUSPECT)


def witnesses(fleet: Fleet, node: str, now: float) -> tuple[bool | None, tuple[Witness, ...]]:
    """Whether `node`'s fresh peers reach it (None: they cannot tell), and what each sees."""
    missed_at = _missed_at(fleet.nodes[node])
    found = tuple(
        Witness(peer.name, tuple(_sighting(peer, seen, missed_at, now) for seen in links))
        for peer in fleet.fresh_watchers(node, now)
        if (links := peer.links_to(node))
    )
    current = [each for witness in found for each in witness.paths if not each.stale]
    if any(each.answered_s is not None for each in current):
        return True, found
    states = {each.state for each in current}
    return False if states.isdisjoint(ALIVE) and not states.isdisjoint(UNANSWERED) else None, found


def _sighting(peer: NodeState, seen: LinkSeen, missed_at: float | None, now: float) -> Sighting:
    answered_s = answered(peer, seen, now) if seen.link.state in ALIVE else None
    return Sighting(seen.link.path, seen.link.state, _is_old(peer, seen, missed_at, now), answered_s)


def _missed_at(state: NodeState) -> float | None:
    """When the first report that did not come was due: until then it may have lived."""
    return None if state.report_at is None else state.report_at + state.interval_s


def _is_old(witness: NodeState, seen: LinkSeen, missed_at: float | None, now: float) -> bool:
    """Whether a link that is seldom probed had its last reply before the node's first report was missing: it tells
    nothing of a node that fell silent since."""
    every_s = witness.every_s(seen.link.path, seen.link) or 0.0
    if every_s <= _REACHED_WITHIN_S or seen.link.state not in ALIVE:
        return False
    return missed_at is not None and (seen.link.proven_s is None or seen.at - seen.link.proven_s < missed_at)


def answered(witness: NodeState, seen: LinkSeen, now: float) -> float | None:
    """How long ago the witness had its newest reply over a path; None: it had none, or none that still counts."""
    if seen.link.proven_s is None:
        return None
    age = seen.link.proven_s + (now - seen.at)
    within = _REACHED_WITHIN_S + 2 * (witness.every_s(seen.link.path, seen.link) or 0.0)
    return age if age <= within else None


def _patience(fleet: Fleet, state: NodeState, now: float) -> float:
    """How long a node may be silent: as long as configured while nobody can tell, down to that of being late as
    witnesses at more and more sites reach it on no path."""
    least, most = fleet.late_after(state) * fleet.patience, fleet.silent_after(state) * fleet.patience
    if state.lost_connection:
        # A last will makes late silent at once; alone it proves nothing.
        return least
    sites = set()
    for witness in fleet.fresh_watchers(state.name, now):
        links = [
            seen.link.state
            for seen in witness.links_to(state.name)
            if not _is_old(witness, seen, _missed_at(state), now)
        ]
        if any(link in ALIVE for link in links):
            return most
        if links and all(link in UNANSWERED for link in links):
            # Of one site they share what may be wrong.
            sites.add(witness.site or witness.name)
    share = math.log(len(sites) + 1) / math.log(_MOST_WITNESSES + 1)
    return max(least, most - (most - least) * min(share, 1.0))


class Liveness:
    """`verdicts`: of every node, as of the last `evaluate`; `news`: those that it changed. `expired`: see
    `Certificates`."""

    def __init__(self, config: Config) -> None:
        self._controller_name = config.name
        self._blind_share = config.liveness.blind_share
        self.verdicts: dict[str, Verdict] = {}
        self.news: list[Verdict] = []
        self.expired: Mapping[str | None, Expiring] = {}
        # node → since when it is not fresh
        self._not_fresh: dict[str, float] = {}
        # those whose machine rebooted a moment ago
        self._booted: set[str] = set()
        self._stirs = 0
        self._controller: Verdict | None = None
        self._controller_at: float | None = None

    def reconfigure(self, blind_share: float) -> None:
        self._blind_share = blind_share

    # --- nodes ---------------------------------------------------------------------------------------------------

    def evaluate(
        self, fleet: Fleet, now: float, excused: Callable[[str], bool] = lambda _node: False
    ) -> dict[str, Verdict]:
        """`verdicts`, brought up to date. Work is done only for nodes that are, or may be, not fresh. `excused`:
        whether a pause or a maintenance window covers a node."""
        doubt = self.controller(fleet, now)
        names, self._stirs = fleet.stirred(self._stirs)
        overdue = [state.name for state in fleet.overdue(now)]
        self.news = []
        # A reboot is judged some seconds after it was seen.
        for name in dict.fromkeys((*overdue, *self._not_fresh, *names, *self._booted)):
            before = self.verdicts.get(name)
            verdict = self._judge(fleet, fleet.nodes[name], before, doubt, excused, now)
            if verdict is not before:
                self.verdicts[name] = verdict
                self.news.append(verdict)
            self._wait_for(fleet.nodes[name], now)
            if verdict.state == "fresh":
                self._not_fresh.pop(name, None)
            else:
                self._not_fresh.setdefault(name, now)
        return self.verdicts

    def _wait_for(self, state: NodeState, now: float) -> None:
        until = _REBOOT_INTERVALS * state.interval_s + _REBOOTED_S
        if state.rebooted_at is not None and now - state.rebooted_at <= until:
            self._booted.add(state.name)
        else:
            self._booted.discard(state.name)

    def _judge(
        self,
        fleet: Fleet,
        state: NodeState,
        previous: Verdict | None,
        doubt: Verdict,
        excused: Callable[[str], bool],
        now: float,
    ) -> Verdict:
        name, facts = state.name, Facts()
        detail: Detail
        if state.duplicates is not None and state.duplicates.last(state.interval_s, now):
            # Each is heard seldom, and what the last one says of itself is not what the other's peers see.
            found, detail = State.DUPLICATE, Duplicate(name, state.duplicates.two_machines)
        elif fleet.is_fresh(state, now):
            found, detail = _reporting(fleet, state, now)
            if found is State.FRESH and previous is not None and previous.state == found:
                return previous
        elif state.said_goodbye:
            found, detail = State.OFFLINE, None
        else:
            found, detail = _overdue(fleet, state, doubt, now)
        reason, evidence = text.describe(found, detail, doubt)
        # An agent that restarts with an expired certificate cannot take back its goodbye.
        expired = self.expired.get(name)
        if expired is not None and found in (State.CUT_OFF, State.UNKNOWN, State.OFFLINE):
            reason += f"; {certificates.with_remedy(expired)}"
            facts = Facts(brief=certificates.brief(expired), remedy=certificates.remedy(expired))
        severity = Severity.WARNING if self._lasts(state, found, doubt, now) and not excused(name) else _SEVERITY[found]
        return follow(previous, "liveness", name, found.value, severity, reason, evidence, now, facts)

    def _lasts(self, state: NodeState, found: State, doubt: Verdict, now: float) -> bool:
        """Whether it has been offline or unknown for too long. Starts that bring no report do not count as a return."""
        since = max(self._not_fresh.get(state.name, now), state.report_at or 0.0, state.first_seen or 0.0)
        if found is State.OFFLINE:
            return now - since >= _OFFLINE_S
        if found is not State.UNKNOWN or doubt.state in _IN_DOUBT:
            return False
        limit_s = _INSTALL_S if state.first_seen is None else max(UNKNOWN_S, _AT_ONCE_INTERVALS * state.interval_s)
        return now - max(since, doubt.since) >= limit_s

    # --- the observer --------------------------------------------------------------------------------------------

    def controller(self, fleet: Fleet, now: float) -> Verdict:
        """connected, settling (just connected: too early to miss anyone) or blind."""
        if self._controller is None or self._controller_at != now:
            found = self._observe(fleet, now)
            state, severity = _IN_CONTACT.get(found.contact, ("blind", Severity.CRITICAL))
            reason, evidence = text.describe_observer(found)
            facts = ControllerFacts(
                brief=text.observer_brief(found),
                remedy=certificates.remedy(found.expired) if found.expired is not None else "",
                has_session=found.contact is not Contact.DISCONNECTED,
            )
            self._controller = follow(
                self._controller, "controller", self._controller_name, state, severity, reason, evidence, now, facts
            )
            self._controller_at = now
        return self._controller

    def _observe(self, fleet: Fleet, now: float) -> Observer:
        if fleet.session_at is None:
            return Observer(Contact.NEVER_CONNECTED, session=fleet.session_reason, expired=self.expired.get(None))
        lasted = now - fleet.session_at
        if not fleet.connected:
            return Observer(Contact.DISCONNECTED, lasted, fleet.session_reason, expired=self.expired.get(None))
        if lasted < fleet.most_interval_s and lasted < max(
            (state.interval_s for state in fleet.nodes.values() if _is_online(state)), default=DEFAULT_INTERVAL_S
        ):
            return Observer(Contact.SETTLING, lasted, fleet.session_reason)
        hushed = self._silent_at_once(fleet, now)
        if hushed:
            names, total = hushed
            expired = self.expired[names[0]] if all(name in self.expired for name in names) else None
            return Observer(Contact.MASS_SILENCE, silent=tuple(names), total=total, expired=expired)
        return Observer(Contact.CONNECTED)

    def _silent_at_once(self, fleet: Fleet, now: float) -> tuple[list[str], int] | None:
        """The largest group of nodes whose silence began within one window, and of how many, when it is too large.

        They are counted as soon as they are late, and one of them would be missed: else some would be called down in
        the seconds before the rest is."""
        silent = []
        for state in fleet.overdue(now):
            if _is_online(state) and now - _waited_since(fleet, state) > fleet.late_after(state):
                silent.append((_heard(state), state.name, state.interval_s))
        if len(silent) < 2:
            return None
        silent.sort()
        window = _AT_ONCE_INTERVALS * max(interval for _, _, interval in silent)
        talking = sum(_is_online(state) for state in fleet.nodes.values()) - len(silent)
        first = 0
        best: tuple[int, int] | None = None
        for last, (heard, _, _) in enumerate(silent):
            while heard - silent[first][0] > window:
                first += 1
            # Those that were silent long before are no part of what fell silent at this moment.
            count, of = last - first + 1, talking + len(silent) - first
            if count >= 2 and count >= self._blind_share * of and (best is None or count > best[1] - best[0]):
                best = (first, last + 1)
        if best is None:
            return None
        names = sorted(name for _, name, _ in silent[best[0] : best[1]])
        if not any(_is_missed(fleet, fleet.nodes[name], now) for name in names):
            return None
        if len(names) == 2 and all(witnesses(fleet, name, now)[0] is False for name in names):
            # Two of three may well die at once, and the third says so.
            return None
        return names, talking + len(silent) - best[0]


def _is_missed(fleet: Fleet, state: NodeState, now: float) -> bool:
    """Whether it is silent for as long as is borne of it, or would be called down."""
    waited = now - _waited_since(fleet, state)
    if waited > fleet.silent_after(state):
        return True
    return waited > _patience(fleet, state, now) and witnesses(fleet, state.name, now)[0] is False


def _is_online(state: NodeState) -> bool:
    """Whether its reports are to be expected."""
    if state.first_seen is None or state.said_goodbye:
        return False
    # A last will from before our time is no node that we lost.
    return not (state.lost_connection and state.report_at is None)


def _waited_since(fleet: Fleet, state: NodeState) -> float:
    """From when the node's next report is due: when it was heard, or we connected."""
    return max(_heard(state), fleet.session_at or 0.0)


def _heard(state: NodeState) -> float:
    """When the node last reported; before its first report, when we first heard of it."""
    return (state.report_at if state.report_at is not None else state.presence_at) or 0.0


def _reporting(fleet: Fleet, state: NodeState, now: float) -> tuple[State, Detail]:
    """Of a node that reports in time."""
    if state.rebooted_at is not None:
        told_at = state.rebooted_at + _REBOOT_INTERVALS * state.interval_s
        heard = state.rebooted_at if state.duplicates is None else max(state.rebooted_at, state.duplicates.heard_at)
        if heard + _REBOOT_INTERVALS * state.interval_s <= now <= told_at + _REBOOTED_S:
            return State.REBOOTED, Rebooted(state.away_s)
    clones = fleet.clones.get(state.name)
    return (State.CLONED, Cloned(clones)) if clones else (State.FRESH, None)


def _overdue(fleet: Fleet, state: NodeState, doubt: Verdict, now: float) -> tuple[State, Overdue]:
    """Of a node that is not fresh, and has not said goodbye."""
    silent_s = None if state.report_at is None else now - state.report_at
    found, patience = Overdue(silent_s, state.interval_s), _patience(fleet, state, now)
    if state.started_at is not None and now - state.started_at <= patience:
        return State.LATE, found._replace(waiting="agent")
    if doubt.state in _IN_DOUBT:
        if silent_s is not None and silent_s <= patience:
            return State.LATE, found
        return State.UNKNOWN, found._replace(waiting="controller")
    waited = now - _waited_since(fleet, state)
    if waited <= patience:
        return (State.LATE, found) if waited == silent_s else (State.UNKNOWN, found._replace(waiting="session"))
    reached, seen = witnesses(fleet, state.name, now)
    judged = State.UNKNOWN if reached is None else State.CUT_OFF if reached else State.DOWN
    return judged, found._replace(lost_connection=state.lost_connection, witnesses=seen)
