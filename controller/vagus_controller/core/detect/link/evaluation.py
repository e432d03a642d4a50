"""Determines a link's condition from the reports of the nodes at its two ends.

Call the two nodes A and B. If A reports the link as down, the condition depends on B:

- If B also reports the link as down, is silent, or has never got a reply, the condition is "down".
- If B has got replies since the outage began, the condition is "one-way".
- If B reports the link as up but has got no reply since the outage began, the condition stays unchanged for
  `confirm_within_s` and then becomes "down". The same applies if B is still verifying a failure.

There are two special cases when both nodes report the link as down:

- If only one node still receives the other's probes, the condition is "one-way".
- If Tailscale keeps reporting a direct connection, the condition is "direct-but-dead".

If neither node reports the link as down:

- If both nodes are silent, the condition is "unknown".
- If one node has never got a reply, the condition is "unproven".
- Otherwise the condition names the link's problem, such as "blocked" or "slow". Without a problem, it is "up".

If the tailnet's access rules hide the two nodes from each other, the condition is "hidden"; see `tailnet.py`.

While a node is verifying a failure, it reports the state `suspect`. The node's previous state is then used instead.

A link that is up still gets a warning if a node reports an obstacle, which is a problem that can stop real traffic. An
example is a problem with the address family (IPv4 or IPv6) that the probes do not use.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_controller import config
from vagus_controller.core.detect.link import ends as reports
from vagus_controller.core.detect.link import tailnet
from vagus_controller.core.detect.link.impairments import Classifier
from vagus_controller.core.detect.link.status import (
    CONFIRMS,
    DEAD,
    UNUSABLE,
    Condition,
    Confirmation,
    Defect,
    Ends,
    LinkStatus,
    Outage,
    Overload,
    States,
)
from vagus_controller.core.fleet.connection import TunnelConnection, current_connection
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.rtt_baseline import RttBaseline
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState, Relay
from vagus_protocol.usability import ALIVE, Usability

# If a link has been dead for this many seconds and Tailscale still reports a direct connection, Tailscale is wrong.
# Before then, the information may just be outdated: Tailscale trusts a connection for 6.5 s after its last packet, and
# the agent polls Tailscale every 5 s and reports every 2 s.
_DIRECT_CLAIM_S: Final = 15.0
# For this many seconds after an outage, a relayed link is normal. Tailscale uses its relay until it finds a direct
# route again.
_RELAY_GRACE_S: Final = 60.0
# A slow or lossy link is blamed on an overloaded node only if that node is overloaded within this many seconds of the
# problem's start. An overload that begins later cannot be the cause.
_EXCUSED_S: Final = 30.0
_EXCUSABLE: Final = (Condition.DEGRADED, Condition.SLOW, Condition.ONE_WAY_LOSS, Condition.OVERLOADED)
# A node still counts as overloaded for this many seconds, because a busy machine passes the limits only now and then.
_OVERLOAD_HOLDS_S: Final = 30.0
# An agent reports a link as down after it loses several probes in a row. On a lossy link, that can happen by chance. So
# if the other end loses at least this share of its own probes, the link counts as lossy rather than down.
_LOSSY_SHARE: Final = 0.1
# If only one end reports a link as down, but still reaches its peer over another path, the link counts as dead after
# this many seconds. The wait avoids a false alarm when that end lost a few probes by chance. The end then needs more
# than a second to report the link as up again.
_ONE_SIDED_S: Final = 3.0
_DEFECT_CONDITIONS: Final = {
    Usability.DIVERTED: Condition.DIVERTED,
    Usability.BLACK_HOLE: Condition.BLACK_HOLE,
    Usability.BLOCKED: Condition.BLOCKED,
}


class LinkEvaluator:
    """Evaluates one link.

    `evaluate` returns a status and has no side effects. `record` remembers a status, so that later evaluations can take
    it into account.
    """

    def __init__(self, pair: Pair, path: str, settings: config.QualityConfig, baseline: RttBaseline) -> None:
        self.baseline = baseline
        self.classifier = Classifier(settings, baseline)
        self._pair, self._path = pair, path
        self._states: States = (None, None)
        self._condition = Condition.UNKNOWN
        self._overload: Overload | None = None
        self._dead_at = -math.inf
        self._impaired_since = math.inf
        self._disagree_since = self._one_sided_since = math.inf

    def evaluate(self, fleet: Fleet, settings: config.FailoverConfig, ends: Ends, now: float) -> LinkStatus:
        pair, path = self._pair, self._path
        states = (_settled_state(ends[0], self._states[0]), _settled_state(ends[1], self._states[1]))
        connected = current_connection(ends)
        missing = reports.missing_proof(fleet, pair, path, ends, now, settings.proven_within_s)
        usability = Usability.UNPROVEN if missing else Usability.PROVEN
        outage: Outage | None = None
        defect: Defect | None = None
        overload: Overload | None = None
        if LinkState.UNKNOWN in states and tailnet.is_hidden(ends):
            condition = Condition.HIDDEN
        elif LinkState.UNKNOWN in states and tailnet.may_be_hidden(ends, now):
            condition = Condition.UNPROVEN
        elif LinkState.DOWN in states:
            confirmed = reports.confirmed_outage(ends, now, settings.confirm_within_s)
            outage = confirmed or self._unconfirmed_outage(ends, states, now, settings.confirm_within_s)
            condition = self._outage_condition(outage, ends, states, now)
            one_sided = now - self._one_sided_since >= _ONE_SIDED_S and condition in DEAD
            if confirmed or (one_sided and self._is_only_path_down(fleet, ends, outage)):
                usability = Usability.DEAD
        elif states == (None, None):
            condition = Condition.UNKNOWN
        elif LinkState.UNKNOWN in states:
            condition = Condition.UNPROVEN
        else:
            condition = self._impairment_condition(ends, states, connected)
            if defect := reports.worst_defect(fleet, pair, ends):
                usability = defect.usability
            if defect and defect.seen.link.path == path:
                condition = _DEFECT_CONDITIONS[usability]
            elif condition in _EXCUSABLE:
                overload = self._find_overload(fleet, now)
                # Packet loss is still reported as loss. Incidents blame it on the node only during a load spike.
                condition = Condition.OVERLOADED if overload and condition is Condition.SLOW else condition
        return LinkStatus(
            pair=pair,
            path=path,
            at=now,
            usability=usability,
            condition=condition,
            severity=self._severity(condition, states, now),
            ends=ends,
            states=states,
            missing=missing,
            outage=outage,
            defect=defect,
            overload=overload,
            connection=connected,
            figures=self.classifier.figures,
        )

    def steady_until(self, fleet: Fleet, settings: config.FailoverConfig, link: LinkStatus) -> float:
        """Return until when `evaluate` gives the status `link` again, apart from ages, if no message arrives.

        Return `link.at` unless the link is in one of the states whose timers are all listed here.
        """
        is_healthy = link.proven and link.severity is Severity.OK and None not in link.ends
        is_down = link.dead and reports.confirmed_outage(link.ends, link.at, settings.confirm_within_s) is not None
        if not (is_healthy or is_down or link.condition is Condition.HIDDEN or link.ends == (None, None)):
            return link.at
        until = reports.valid_until(fleet, link.pair, link.ends, settings.proven_within_s)
        if link.states == (LinkState.DOWN, LinkState.DOWN) and link.condition is Condition.DOWN:
            until = min((until, *(seen.at - seen.link.since_s + _DIRECT_CLAIM_S for seen in _claim_direct(link.ends))))
        return min(until, self.baseline.fell_back_until)

    def record(self, fleet: Fleet, link: LinkStatus) -> None:
        now, outage, dead = link.at, link.outage, link.condition in DEAD
        self._states, self._condition, self._overload = link.states, link.condition, link.overload
        self._impaired_since = min(self._impaired_since, now) if link.condition in _EXCUSABLE else math.inf
        self.record_unchanged(now)
        if outage is None or outage.confirmation in CONFIRMS:
            self._disagree_since = self._one_sided_since = math.inf
            return
        self._disagree_since = min(self._disagree_since, now)
        one_sided = dead and self._is_only_path_down(fleet, link.ends, outage)
        self._one_sided_since = min(self._one_sided_since, now) if one_sided else math.inf

    def record_unchanged(self, now: float) -> None:
        """Remember that the last recorded status still applies."""
        if self._condition in DEAD:
            self._dead_at = now

    def _find_overload(self, fleet: Fleet, now: float) -> Overload | None:
        """Return the overload that may explain why the link is slow or lossy."""
        held = self._overload if self._overload and now - self._overload.at <= _OVERLOAD_HOLDS_S else None
        if held is None and now - self._impaired_since > _EXCUSED_S:
            return None
        return reports.find_overload(fleet, self._pair, now) or held

    def _is_only_path_down(self, fleet: Fleet, ends: Ends, outage: Outage) -> bool:
        """Return whether the node that reported this link as down still does so, but reaches its peer another way."""
        local = ends[outage.end]
        if local is None or local.link.state is not LinkState.DOWN:
            return False
        return any(seen.link.state in ALIVE for seen in fleet.nodes[self._pair[outage.end]].links_to(local.link.peer))

    def _unconfirmed_outage(self, ends: Ends, states: States, now: float, confirm_within_s: float) -> Outage:
        index = states.index(LinkState.DOWN)
        local, remote = ends[index], ends[1 - index]
        assert local is not None
        if states[1 - index] is LinkState.DOWN:
            return Outage(index, Confirmation.AGREES)
        if max(now - self._disagree_since, 0.0) < confirm_within_s:
            return Outage(index, Confirmation.AWAITED)
        # The other end may report the link as up only because it has not probed since the outage began. So ignore its
        # view if its last reply is older than the outage. This is common for idle pairs, which are rarely probed.
        if (
            remote is None
            or remote.at - (remote.link.proven_s or 0.0) <= local.at - local.link.since_s + confirm_within_s
        ):
            return Outage(index, Confirmation.NO_REPLY_SINCE)
        if (remote.link.loss_10s or 0.0) >= _LOSSY_SHARE:
            return Outage(index, Confirmation.SEES_LOSS)
        return Outage(index, Confirmation.GETS_REPLIES if remote.link.state in ALIVE else Confirmation.SUSPECTS)

    def _outage_condition(self, outage: Outage, ends: Ends, states: States, now: float) -> Condition:
        if states == (LinkState.DOWN, LinkState.DOWN):
            if self.classifier.figures.receiving_end is not None:
                return Condition.ONE_WAY
            if any(seen.link.since_s + now - seen.at >= _DIRECT_CLAIM_S for seen in _claim_direct(ends)):
                return Condition.DIRECT_BUT_DEAD
        match outage.confirmation:
            case Confirmation.AWAITED:
                return self._condition
            case Confirmation.SEES_LOSS:
                return self._loss_condition
            case Confirmation.GETS_REPLIES:
                return Condition.ONE_WAY
        return Condition.DOWN

    @property
    def _loss_condition(self) -> Condition:
        return Condition.ONE_WAY_LOSS if self.classifier.figures.one_way_loss else Condition.DEGRADED

    def _impairment_condition(self, ends: Ends, states: States, connected: TunnelConnection) -> Condition:
        figures = self.classifier.figures
        if connected.tailscale_relay and self._is_relay_harmful(states):
            return Condition.RELAYED
        for seen in ends:
            if seen is not None and seen.link.relay is Relay.RIDING_BACKUP:
                return Condition.RIDING_BACKUP
        if LinkState.DEGRADED in states:
            return self._loss_condition
        if figures.step:
            return Condition.SLOW
        if figures.reordering:
            return Condition.REORDERING
        if figures.excess:
            return Condition.OVER_THRESHOLD
        return Condition.RELAYED if connected.tailscale_relay else Condition.UP

    def _is_relay_harmful(self, states: States) -> bool:
        return self.baseline.fell_back and (self.baseline.slowed or LinkState.DEGRADED in states)

    def _severity(self, condition: Condition, states: States, now: float) -> Severity:
        if condition is Condition.UP or (condition is Condition.RELAYED and not self.baseline.fell_back):
            return Severity.OK
        if condition is Condition.RELAYED and (
            now - self._dead_at < _RELAY_GRACE_S or not self._is_relay_harmful(states)
        ):
            return Severity.INFO
        if condition is Condition.HIDDEN:
            return Severity.INFO
        if condition is Condition.UNKNOWN:
            return Severity.UNKNOWN
        return Severity.CRITICAL if condition in UNUSABLE else Severity.WARNING


def _claim_direct(ends: Ends) -> list[LinkSeen]:
    return [seen for seen in ends if seen is not None and seen.link.relay is Relay.DIRECT]


def _settled_state(seen: LinkSeen | None, previous: LinkState | None) -> LinkState | None:
    if seen is None:
        return None
    # `suspect` means that the agent is still verifying a failure, so keep the previous state. If there is no previous
    # state, assume "up", because a link can become suspect only after it has had replies.
    return (previous or LinkState.UP) if seen.link.state is LinkState.SUSPECT else seen.link.state
