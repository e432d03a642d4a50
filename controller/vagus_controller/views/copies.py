"""Builds the view of a pair's packet copies: whether they protect the pair, and how many packets they have carried."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.sight import Sight
from vagus_controller.core.state import ControllerState
from vagus_controller.models.views import CopiesView, CopyEnd
from vagus_controller.views import copies_text as text
from vagus_protocol.messages import CopyState, CopySupport

# The states of one end. The pair gets the first state that either end has, so a cause comes before its consequences.
# For example, if one end has turned copies off, the other end reports "peer-unsupported".
STATES: Final = (
    "stopped",
    "silent",
    CopySupport.OFF.value,
    CopySupport.UNAVAILABLE.value,
    CopyState.NOT_ALLOWED.value,
    CopyState.NO_STANDBY.value,
    CopyState.METERED.value,
    CopyState.PEER_UNSUPPORTED.value,
    "unknown",
    CopyState.READY.value,
)
_PEER_STATES: Final = frozenset(state.value for state in CopyState)


def copies_view(engine: ControllerState, pair: Pair, now: float, wall: float) -> CopiesView:
    """Return the view of the pair's copies. `wall` is the Unix time, which is needed to find maintenance windows."""
    a, b = pair
    ends = (_end(engine.fleet, a, b, now), _end(engine.fleet, b, a, now))
    worse, better = sorted(ends, key=lambda end: STATES.index(end.state))
    if worse.state == CopyState.READY:
        sentence = text.PROTECTED
    elif monitoring.covers_pair(engine.fleet, pair):
        sentence = text.MONITORED
    elif worse.state == CopyState.NOT_ALLOWED:
        sentence = text.unprotected(_why_not_allowed(engine, pair, wall))
    else:
        node = engine.fleet.nodes.get(worse.node)
        copies = node.copies.latest if node is not None else None
        sentence = text.describe(worse, better, copies.error if copies is not None else "")
    return CopiesView(state=worse.state, text=sentence, rescued=sum(end.rescued or 0 for end in ends), ends=ends)


def _end(fleet: Fleet, name: str, peer: str, now: float) -> CopyEnd:
    node = fleet.nodes.get(name)
    if node is None:
        return CopyEnd(node=name, state="silent")
    copies, entry = node.copies.latest, node.copies.peers.get(peer)
    if (sight := fleet.sight(node, now)) is Sight.STOPPED:
        state = "stopped"
    elif not sight.has_evidence:
        state = "silent"
    elif copies is None:
        state = "unknown"
    elif copies.support in (CopySupport.OFF, CopySupport.UNAVAILABLE):
        state = copies.support
    elif copies.support == CopySupport.ON and copies.peers and entry is not None and entry.state in _PEER_STATES:
        state = entry.state
    else:
        state = "unknown"
    if entry is None:
        return CopyEnd(node=name, state=state)
    return CopyEnd(node=name, state=state, sent=entry.sent, sent_bytes=entry.sent_bytes, rescued=entry.rescued)


def _why_not_allowed(engine: ControllerState, pair: Pair, wall: float) -> str:
    if engine.config.failover.mode != "auto":
        return text.RECOMMEND_MODE
    fleet = engine.fleet
    for name in pair:
        presence = fleet.nodes[name].presence
        if presence is not None and not presence.automatic:
            return text.opted_out(name)
        if engine.pauses.covering(fleet, name):
            return text.PAUSED
        if engine.failover.windows.covering(name, fleet.site_of(name), wall):
            return text.IN_WINDOW
    return text.NOT_ALLOWED
