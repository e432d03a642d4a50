"""Judges one link from the reports of both ends.

| one end | the other end | condition |
| --- | --- | --- |
| down | down, silent, or never got a reply | down |
| down | up, with replies since the outage began | one-way |
| down | up, but only before the outage; or suspect | unchanged for `confirm_within_s`, then down |
| never got a reply | anything but down | unproven |
| down, but receives the other's probes | down, and receives none | one-way |
| down, but Tailscale reports a direct connection | down | direct-but-dead |
| up or degraded | up, degraded or silent | its defect or impairment, otherwise up |
| silent | silent | unknown |

An end in the state `suspect` is still verifying a failure, so its last settled state applies. A link that is up gets a
warning if one end reports an obstacle, for example for the address family that is not probed.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_controller import config
from vagus_controller.core.detect.link import ends as reports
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

# Seconds after which Tailscale's claim of a direct connection on a dead link must be wrong. Tailscale trusts a path for
# 6.5 s after its last packet, and an agent polls it every 5 s and reports every 2 s.
_DIRECT_CLAIM_S: Final = 15.0
# Seconds after an outage during which relaying is normal: Tailscale uses its relay until it finds a direct route again.
_RELAY_GRACE_S: Final = 60.0
# A slow or lossy link is blamed on an overloaded node only if that node is overloaded within this many seconds of the
# problem's start. An overload that begins later cannot be the cause.
_EXCUSED_S: Final = 30.0
_EXCUSABLE: Final = (Condition.DEGRADED, Condition.SLOW, Condition.ONE_WAY_LOSS)
# An agent reports a link as down after it loses several probes in quick succession. If the other end is losing at least
# this share of its own probes, the link may just be lossy, and those probes were lost by chance.
_LOSSY_SHARE: Final = 0.1
# Seconds after which one end's report alone makes a link dead, provided that this end reaches the peer over another
# path. The wait lets an end that lost a few probes by chance report the link as up again, which takes over a second.
_ONE_SIDED_S: Final = 3.0
_DEFECT_CONDITIONS: Final = {
    Usability.DIVERTED: Condition.DIVERTED,
    Usability.BLACK_HOLE: Condition.BLACK_HOLE,
    Usability.BLOCKED: Condition.BLOCKED,
}


class LinkEvaluator:
    """Evaluates one link. `evaluate` has no side effects; `record` stores a status as input for later ones."""

    def __init__(self, pair: Pair, path: str, settings: config.QualityConfig, baseline: RttBaseline) -> None:
        self.baseline = baseline
        self.classifier = Classifier(settings, baseline)
        self._pair, self._path = pair, path
        self._states: States = (None, None)
        self._condition = Condition.UNKNOWN
        self._since = self._dead_at = -math.inf
        self._disagree_since = self._one_sided_since = math.inf

    def evaluate(self, fleet: Fleet, settings: config.FailoverConfig, now: float) -> LinkStatus:
        pair, path = self._pair, self._path
        ends = reports.current_ends(fleet, pair, path, now)
        states = (_settled_state(ends[0], self._states[0]), _settled_state(ends[1], self._states[1]))
        connected = current_connection(ends)
        missing = reports.missing_proof(fleet, pair, path, ends, now, settings.proven_within_s)
        usability = Usability.UNPROVEN if missing else Usability.PROVEN
        outage: Outage | None = None
        defect: Defect | None = None
        overload: Overload | None = None
        if LinkState.DOWN in states:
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
            elif condition in _EXCUSABLE and (self._condition not in _EXCUSABLE or now - self._since <= _EXCUSED_S):
                overload = reports.find_overload(fleet, pair, now)
                condition = Condition.OVERLOADED if overload else condition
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

    def record(self, fleet: Fleet, link: LinkStatus) -> None:
        now, outage, dead = link.at, link.outage, link.condition in DEAD
        self._states = link.states
        if link.condition is not self._condition:
            self._condition, self._since = link.condition, now
        if dead:
            self._dead_at = now
        if outage is None or outage.confirmation in CONFIRMS:
            self._disagree_since = self._one_sided_since = math.inf
            return
        self._disagree_since = min(self._disagree_since, now)
        one_sided = dead and self._is_only_path_down(fleet, link.ends, outage)
        self._one_sided_since = min(self._one_sided_since, now) if one_sided else math.inf

    def _is_only_path_down(self, fleet: Fleet, ends: Ends, outage: Outage) -> bool:
        """Return whether the end that saw the outage still reports it, but reaches the peer over another path."""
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
        # If the other end's last reply arrived before the outage began, its "up" means nothing. This is common on idle
        # pairs, which are rarely probed.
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
            direct = (seen for seen in ends if seen is not None and seen.link.relay is Relay.DIRECT)
            if any(seen.link.since_s + now - seen.at >= _DIRECT_CLAIM_S for seen in direct):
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
        if any(seen is not None and seen.link.relay is Relay.RIDING_BACKUP for seen in ends):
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
        if condition is Condition.UNKNOWN:
            return Severity.UNKNOWN
        return Severity.CRITICAL if condition in UNUSABLE else Severity.WARNING


def _settled_state(seen: LinkSeen | None, previous: LinkState | None) -> LinkState | None:
    if seen is None:
        return None
    # `suspect` means that the agent is still verifying a failure, so keep the previous state. If that is unknown,
    # assume "up", because only a link that had replies can become suspect.
    return (previous or LinkState.UP) if seen.link.state is LinkState.SUSPECT else seen.link.state
