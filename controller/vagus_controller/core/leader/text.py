"""Text about which controller leads, and what happened to the previous leader's pauses and plans."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.failover.pauses_text import covers
from vagus_controller.core.leader.facts import Grounds, Why
from vagus_controller.models.durations import seconds

PLAN_TOO_LARGE: Final = "it had too many pairs to hand over"

_GROUNDS: Final = {
    Why.STARTING: "starting",
    Why.OTHER_LEADS: "{who} is the leader in epoch {theirs}",
    Why.OUTRANKED: "{who} is the leader in epoch {theirs}; this controller had epoch {ours}",
    Why.FENCED: "agents follow epoch {theirs}; this controller had epoch {ours}",
    Why.VACANT: "there is no other leader",
    Why.LEADER_SILENT: "{who} was the leader in epoch {theirs}, and is not responding",
    Why.COLLISION: "{who} also became leader in epoch {theirs}",
    Why.ORPHANED_EPOCH: "agents had accepted epoch {theirs}, which has no leader",
    Why.SHARED_EPOCH: "{who} follows a different decision in epoch {theirs}",
}


def describe(grounds: Grounds) -> str:
    return _GROUNDS[grounds.why].format_map(grounds._asdict())


def wrong_author(author: str, topic_owner: str) -> str:
    return f"Orders: issued by {author}, not by {topic_owner}"


def unsigned_orders(controller: str, reason: str) -> str:
    return f"orders from {controller} were not signed by a controller of this fleet: {reason}"


def outdated(author: str, epoch: int) -> str:
    return f"{author} set it in epoch {epoch}, and nodes have received newer orders since"


def pause_kept(pause: Pause, now: float) -> str:
    return f"still active: {pause.reason or 'no reason given'}, for another {seconds(pause.until - now)}"


def pause_overruled(pause: Pause, leader: str, *, same_name: bool) -> str:
    return (
        f"{_pause(pause)} no longer applies: the leader, {'another ' if same_name else ''}{leader}, has no such pause"
    )


def pause_outdated(pause: Pause, author: str, epoch: int) -> str:
    return f"{_pause(pause)} was not adopted: {outdated(author, epoch)}"


def _pause(pause: Pause) -> str:
    return f"pause {pause.id} of {covers(pause)} by {pause.who}"
