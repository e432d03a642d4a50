"""Text about which controller leads, and what happened to the previous leader's pauses and plans."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.pauses_text import scope_name
from vagus_controller.core.leader.facts import RoleCause, RoleReason
from vagus_protocol.durations import seconds

PLAN_TOO_LARGE: Final = "it had too many pairs to hand over"

_GROUNDS: Final = {
    RoleCause.STARTING: "it is still starting",
    RoleCause.OTHER_LEADS: "{who} is the leader in epoch {theirs}",
    RoleCause.OUTRANKED: "{who} is the leader in epoch {theirs}; this controller had epoch {ours}",
    RoleCause.FENCED: "agents follow epoch {theirs}; this controller had epoch {ours}",
    RoleCause.VACANT: "there is no other leader",
    RoleCause.LEADER_SILENT: "{who} was the leader in epoch {theirs}, and is not responding",
    RoleCause.COLLISION: "{who} also became leader in epoch {theirs}",
    RoleCause.ORPHANED_EPOCH: "agents had accepted epoch {theirs}, which has no leader",
    RoleCause.SHARED_EPOCH: "{who} follows a different decision in epoch {theirs}",
}


def describe(grounds: RoleReason) -> str:
    return _GROUNDS[grounds.why].format_map(grounds._asdict())


def wrong_author(author: str, topic_owner: str) -> str:
    return f"Orders: issued by {author}, not by {topic_owner}"


def unsigned_orders(controller: str, reason: str) -> str:
    return f"orders from {controller} were not signed by a controller of this fleet: {reason}"


def outdated(author: str, epoch: int) -> str:
    return f"{author} set it in epoch {epoch}, and nodes have received newer orders since"


def pause_kept(pause: Pause, now: float) -> str:
    return f"{_pause(pause)} continues for another {seconds(pause.until - now)}: {pause.reason or 'no reason given'}"


def pause_overruled(pause: Pause, leader: str, *, same_name: bool) -> str:
    return (
        f"{_pause(pause)} no longer applies: the leader, {'another ' if same_name else ''}{leader}, has no such pause"
    )


def pause_outdated(pause: Pause, author: str, epoch: int) -> str:
    return f"{_pause(pause)} was not adopted: {outdated(author, epoch)}"


def _pause(pause: Pause) -> str:
    return f"pause {pause.id} of {scope_name(pause)} by {pause.who}"
