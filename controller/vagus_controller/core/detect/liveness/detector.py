"""Decides which nodes are alive, and whether the controller is in a position to judge that.

| node state | its reports | its peers |
| --- | --- | --- |
| fresh, late | on time; slightly overdue | not consulted |
| offline | ended with a clean goodbye | not consulted |
| cut off | silent | at least one still gets replies to its probes |
| node down | silent | all that probe it report it down, on every path |
| unknown | silent | none has evidence, or the controller distrusts its own connection |
| rebooted | on time, from a new boot that followed no goodbye | not consulted |
| duplicate | alternate between two agents with this name, each silent at times | not consulted |
| cloned | on time, from two machines with the same machine ID | not consulted |

A node that stays offline or unknown becomes a warning, unless a pause or a maintenance window covers it.

Timeouts adapt to the evidence, as in memberlist's Lifeguard. The more sites fail to reach a silent node on any path,
the sooner it is declared down. A controller that is behind with its own work waits longer (`Fleet.patience`).

The controller suspects itself first. If its broker session is down or has only just returned, or much of the fleet went
silent at once, its own uplink is the likelier cause, and no node is declared down.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.certificates import text as certificates
from vagus_controller.core.detect.certificates.facts import Expiring
from vagus_controller.core.detect.liveness import text
from vagus_controller.core.detect.liveness.facts import (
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
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE

# A silent node counts as alive if a peer got a reply from it within this many seconds plus two probe intervals, which
# are long on a metered path.
_REACHED_WITHIN_S: Final = 5.0
# Nodes that went silent within this many report intervals of each other count as going silent together.
_AT_ONCE_INTERVALS: Final = 2.0
# Once this many sites cannot reach a silent node, its timeout is at the minimum: the time after which a node is late.
_MOST_WITNESSES: Final = 3
# Report intervals to wait after a new boot, or after a report from the previous boot, before reporting a reboot. Two
# agents with the same name reveal themselves in that time by reporting alternately.
_REBOOT_INTERVALS: Final = 3.5
_REBOOTED_S: Final = 20.0
# Seconds before an offline node becomes a warning. An upgrade or a reboot brings an agent back within this time.
_OFFLINE_S: Final = 120.0
# Seconds before a node that was never seen becomes a warning. A new controller runs for minutes before its nodes have
# agents.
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
# Link states without probe replies. Only replies matter for liveness: they prove that a machine is alive, even over a
# path that is unfit for traffic.
UNANSWERED: Final = (LinkState.DOWN, LinkState.SUSPECT)


def witnesses(fleet: Fleet, node: str, now: float) -> tuple[bool | None, tuple[Witness, ...]]:
    """Return whether the reporting peers of `node` reach it (None if they cannot tell), and what each peer sees."""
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
    """Return when the node's first missing report was due. The node may have been alive until then."""
    return None if state.report_at is None else state.report_at + state.interval_s


def _is_old(witness: NodeState, seen: LinkSeen, missed_at: float | None, now: float) -> bool:
    """Return whether a rarely probed link's last reply predates the node's first missing report.

    Such a reply is no evidence that the silent node is still alive.
    """
    every_s = witness.every_s(seen.link.path, seen.link) or 0.0
    if every_s <= _REACHED_WITHIN_S or seen.link.state not in ALIVE:
        return False
    return missed_at is not None and (seen.link.proven_s is None or seen.at - seen.link.proven_s < missed_at)


def answered(witness: NodeState, seen: LinkSeen, now: float) -> float | None:
    """Return the age in seconds of the witness's newest reply on a link, or None if there is no recent one."""
    if seen.link.proven_s is None:
        return None
    age = seen.link.proven_s + (now - seen.at)
    within = _REACHED_WITHIN_S + 2 * (witness.every_s(seen.link.path, seen.link) or 0.0)
    return age if age <= within else None


def _patience(fleet: Fleet, state: NodeState, now: float) -> float:
    """Return how many seconds a node may be silent before its peers' evidence decides its state.

    Without evidence, this is the configured silence timeout. It shrinks towards the "late" timeout as more sites fail
    to reach the node on any path.
    """
    least, most = fleet.late_after(state) * fleet.patience, fleet.silent_after(state) * fleet.patience
    if state.lost_connection:
        # After a last will, a late node counts as silent at once. The last will alone does not prove that it is down.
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
            # Count each site only once, because witnesses at the same site may share a fault.
            sites.add(witness.site or witness.name)
    share = math.log(len(sites) + 1) / math.log(_MOST_WITNESSES + 1)
    return max(least, most - (most - least) * min(share, 1.0))


class Liveness:
    """Tracks the liveness of every node, and the controller's own contact with the fleet.

    `verdicts` holds each node's verdict from the last `evaluate`, and `news` those that changed. `expired` is set from
    `Certificates.expired`.
    """

    def __init__(self, config: Config) -> None:
        self._controller_name = config.name
        self._blind_share = config.liveness.blind_share
        self.verdicts: dict[str, Verdict] = {}
        self.news: list[Verdict] = []
        self.expired: Mapping[str | None, Expiring] = {}
        # The time since which each node has not been fresh.
        self._not_fresh: dict[str, float] = {}
        # Nodes whose machine has just rebooted.
        self._booted: set[str] = set()
        self._stirs = 0
        self._controller: Verdict | None = None
        self._controller_at: float | None = None

    def reconfigure(self, blind_share: float) -> None:
        self._blind_share = blind_share

    # --- Node liveness -----------------------------------------------------------------------------------------------

    def evaluate(
        self, fleet: Fleet, now: float, excused: Callable[[str], bool] = lambda _node: False
    ) -> dict[str, Verdict]:
        """Update and return the nodes' verdicts. Only nodes that changed or may not be fresh are checked.

        `excused(node)` returns whether a pause or a maintenance window covers the node.
        """
        doubt = self.controller(fleet, now)
        names, self._stirs = fleet.stirred(self._stirs)
        overdue = [state.name for state in fleet.overdue(now)]
        self.news = []
        # Include recently booted nodes, because a reboot is reported only several seconds after it was seen.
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
            # Check for duplicates first: each of the two agents is heard only rarely, and the latest report may not be
            # from the machine that the peers see.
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
        # Include offline nodes: an agent that restarts with an expired certificate cannot reconnect to withdraw its
        # goodbye.
        expired = self.expired.get(name)
        if expired is not None and found in (State.CUT_OFF, State.UNKNOWN, State.OFFLINE):
            reason += f"; {certificates.with_remedy(expired)}"
            facts = Facts(brief=certificates.brief(expired), remedy=certificates.remedy(expired))
        severity = Severity.WARNING if self._lasts(state, found, doubt, now) and not excused(name) else _SEVERITY[found]
        return follow(previous, "liveness", name, found.value, severity, reason, evidence, now, facts)

    def _lasts(self, state: NodeState, found: State, doubt: Verdict, now: float) -> bool:
        """Return whether the node has been offline or unknown for long enough to warn.

        An agent restart that produces no report does not reset the time.
        """
        since = max(self._not_fresh.get(state.name, now), state.report_at or 0.0, state.first_seen or 0.0)
        if found is State.OFFLINE:
            return now - since >= _OFFLINE_S
        if found is not State.UNKNOWN or doubt.state in _IN_DOUBT:
            return False
        limit_s = _INSTALL_S if state.first_seen is None else max(UNKNOWN_S, _AT_ONCE_INTERVALS * state.interval_s)
        return now - max(since, doubt.since) >= limit_s

    # --- The controller's contact with the fleet ---------------------------------------------------------------------

    def controller(self, fleet: Fleet, now: float) -> Verdict:
        """Return the verdict on the controller's own contact with the fleet.

        Its state is "connected", "settling" (connected too recently to miss any node) or "blind".
        """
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
        """Detect that too many nodes went silent together, which points to the controller's own connection.

        Return the largest such group and the number of nodes that were reporting before, or None. Nodes count as soon
        as they are late, provided that one of them has timed out. Otherwise the first ones would be declared down
        seconds before the rest went silent.
        """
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
            # Nodes that went silent long before this group count towards neither the group nor the total.
            count, of = last - first + 1, talking + len(silent) - first
            if count >= 2 and count >= self._blind_share * of and (best is None or count > best[1] - best[0]):
                best = (first, last + 1)
        if best is None:
            return None
        names = sorted(name for _, name, _ in silent[best[0] : best[1]])
        if not any(_is_missed(fleet, fleet.nodes[name], now) for name in names):
            return None
        if len(names) == 2 and all(witnesses(fleet, name, now)[0] is False for name in names):
            # Two of three nodes can really fail together, so believe a remaining peer that confirms it.
            return None
        return names, talking + len(silent) - best[0]


def _is_missed(fleet: Fleet, state: NodeState, now: float) -> bool:
    """Return whether the node has exceeded its silence timeout, or would already be declared down."""
    waited = now - _waited_since(fleet, state)
    if waited > fleet.silent_after(state):
        return True
    return waited > _patience(fleet, state, now) and witnesses(fleet, state.name, now)[0] is False


def _is_online(state: NodeState) -> bool:
    """Return whether the node is expected to send reports."""
    if state.first_seen is None or state.said_goodbye:
        return False
    # A node known only from a last will that predates this controller was never online during this run.
    return not (state.lost_connection and state.report_at is None)


def _waited_since(fleet: Fleet, state: NodeState) -> float:
    """Return when the wait for the node's next report began: at its last message, or at the broker connect."""
    return max(_heard(state), fleet.session_at or 0.0)


def _heard(state: NodeState) -> float:
    """Return the time of the node's last report or, if there is none yet, of its presence message."""
    return (state.report_at if state.report_at is not None else state.presence_at) or 0.0


def _reporting(fleet: Fleet, state: NodeState, now: float) -> tuple[State, Detail]:
    """Return the state of a node that reports on time: rebooted, cloned or fresh."""
    if state.rebooted_at is not None:
        told_at = state.rebooted_at + _REBOOT_INTERVALS * state.interval_s
        heard = state.rebooted_at if state.duplicates is None else max(state.rebooted_at, state.duplicates.heard_at)
        if heard + _REBOOT_INTERVALS * state.interval_s <= now <= told_at + _REBOOTED_S:
            return State.REBOOTED, Rebooted(state.away_s)
    clones = fleet.clones.get(state.name)
    return (State.CLONED, Cloned(clones)) if clones else (State.FRESH, None)


def _overdue(fleet: Fleet, state: NodeState, doubt: Verdict, now: float) -> tuple[State, Overdue]:
    """Return the state of a node whose report is overdue and that has not sent a goodbye."""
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
