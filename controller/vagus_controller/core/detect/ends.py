"""What the two ends of a link say of a path, taken together: the one judgement of a path that is dead, proven, or good
enough to go back to. The page, failovers, trials and drills all ask here.

| an end says | the other | the path is |
| --- | --- | --- |
| down | down, by its own word or as the first end hears it over another path | dead |
| down, for `confirm_within_s` | is silent or never had a reply, and the first end does not hear otherwise | dead |
| replies within `proven_within_s` | the same | proven |

Each answer is words: "" or () is no.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.durations import seconds
from vagus_protocol.messages import LinkState, Relay

ALIVE: Final = (LinkState.UP, LinkState.DEGRADED)
RELAYED: Final = (Relay.DERP, Relay.PEER_RELAY)
# A slow (metered) path is proven by a reply as old as this many of its idle probes.
_PROBES: Final = 2.5

Ends = tuple[LinkSeen | None, LinkSeen | None]


def down(fleet: Fleet, pair: Pair, path: str, now: float, confirm_within_s: float) -> tuple[str, ...]:
    """("is down …", evidence …) when the path is dead."""
    ends = (fleet.believed(*pair, path, now), fleet.believed(*pair[::-1], path, now))
    for index, here in enumerate(ends):
        if here is None or here.link.state is not LinkState.DOWN:
            continue
        there, node, other = ends[1 - index], pair[index], pair[1 - index]
        said = f"{node}: {here.link.reason}"
        if there is not None and there.link.state is LinkState.DOWN:
            return "is down at both ends", said, f"{other}: {there.link.reason}"
        if here.link.peer_state is LinkState.DOWN:
            return "is down at both ends", said, f"{node} hears the same from {other}"
        lasted = here.link.since_s + now - here.at
        if lasted >= confirm_within_s and here.link.peer_state not in ALIVE:
            if there is None:
                return f"is down as {node} sees it", said, f"{other} is silent"
            if there.link.state is LinkState.UNKNOWN:
                return f"is down as {node} sees it", said, f"{other} never had a reply"
    return ()


def still_down(fleet: Fleet, pair: Pair, path: str, now: float, confirm_within_s: float) -> bool:
    """Whether a path that was dead is so: until an end says more."""
    if down(fleet, pair, path, now, confirm_within_s):
        return True
    ends = (fleet.believed(*pair, path, now), fleet.believed(*pair[::-1], path, now))
    return not any(end is not None and end.link.state in ALIVE for end in ends)


def first_sign(fleet: Fleet, pair: Pair, path: str, now: float) -> str:
    """Which end is silent, or calls the path down, whatever the other says. A suspicion is none yet: its end tells
    within a moment what comes of it, and on a busy machine most come to nothing."""
    for node, peer in (pair, pair[::-1]):
        seen = fleet.believed(node, peer, path, now)
        if seen is None:
            return f"{node} is silent"
        if seen.link.state is LinkState.DOWN:
            return f"{path} is down at {node} ({seen.link.reason or 'no reason given'})"
    return ""


def proven(fleet: Fleet, pair: Pair, path: str, now: float, within_s: float) -> tuple[bool, str]:
    """Whether both ends had a reply over `path` within `within_s` and call it up or degraded; else (False, why not).

    Packets decide: an obstacle that they passed is none. Where they did not, it is the first that is told.
    """
    seen = (fleet.link(*pair, path), fleet.link(*pair[::-1], path))
    return proven_by(fleet, pair, path, seen, now, within_s)


def proven_by(fleet: Fleet, pair: Pair, path: str, words: Ends, now: float, within_s: float) -> tuple[bool, str]:
    """The same, by what the ends said last."""
    a, b = pair
    missing = [
        why
        for node, peer, seen in ((a, b, words[0]), (b, a, words[1]))
        if (why := _unproven_end(fleet, node, peer, path, seen, now, within_s))
    ]
    if not missing:
        return True, ""
    ends = (fleet.believed(*pair, path, now), fleet.believed(*pair[::-1], path, now))
    known, seen = obstacles(pair, ends), "; ".join(missing)
    return False, f"{known} ({seen})" if known else seen


def obstacles(pair: Pair, ends: Ends) -> str:
    """What the ends know to be in the way, each with its host and remedy; "" when neither knows any."""
    return "; ".join(
        f"{node}: {seen.link.obstacle}"
        for node, seen in zip(pair, ends, strict=True)
        if seen is not None and seen.link.obstacle
    )


def _unproven_end(
    fleet: Fleet, node: str, peer: str, path: str, seen: LinkSeen | None, now: float, within_s: float
) -> str:
    """What is missing at `node`, "" when nothing is."""
    state = fleet.nodes.get(node)
    if state is None or state.first_seen is None:
        return f"{node} never reported"
    if state.said_goodbye:
        return f"{node} is offline"
    if seen is None:
        return f"{node} reports no link to {peer} over {path}"
    if now - seen.at > fleet.silent_after(state):
        return f"{node} is silent for {seconds(now - seen.at)}"
    if seen.link.state in (LinkState.DOWN, LinkState.SUSPECT):
        return f"{node} sees {path} {seen.link.state.value}" + (f" ({seen.link.reason})" if seen.link.reason else "")
    if seen.link.state is LinkState.UNKNOWN or seen.link.proven_s is None:
        return f"{node} never had a reply from {peer} over {path}"
    age = seen.link.proven_s + (now - seen.at)
    if age < within_s:
        return ""
    within_s = max(within_s, _PROBES * (state.every_s(path, seen.link) or 0.0))
    if age < within_s:
        return ""
    return f"{node} had its last reply over {path} {seconds(age)} ago, wanted within {seconds(within_s)}"


def unproven(fleet: Fleet, pair: Pair, path: str, now: float, within_s: float) -> str:
    """Why the path is not proven from both ends: by their own words, or where one of them cannot reach us, as the other
    hears it from that one over this very path. "" when it is."""
    fit, why_not = proven(fleet, pair, path, now, within_s)
    if fit:
        return ""
    for node, other in (pair, pair[::-1]):
        here = fleet.believed(node, other, path, now)
        if here is None or fleet.believed(other, node, path, now) is not None:
            continue
        age = fleet.proven_age(node, other, path, now)
        if here.link.state in ALIVE and here.link.peer_state in ALIVE and age is not None and age < within_s:
            return ""
    return why_not


def unhealthy(fleet: Fleet, pair: Pair, home: str, current: str) -> str:
    """Why going home would be a step down: not up at both ends, and degraded where the current path is not."""
    for node, peer in (pair, pair[::-1]):
        there, here = fleet.link(node, peer, home), fleet.link(node, peer, current)
        if there is None:
            return f"{node} reports no link over {home}"
        if there.link.state is LinkState.UP:
            continue
        if here is None or here.link.state is not LinkState.DEGRADED:
            return f"{node} sees {home} {there.link.state.value}"
    return ""
