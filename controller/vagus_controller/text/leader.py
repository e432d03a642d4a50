"""Who leads, and what became of the previous leader's pauses and plans."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.leader.facts import Grounds, Why
from vagus_controller.durations import seconds
from vagus_controller.text.pauses import covers

PLAN_TOO_LARGE: Final = "it had too many pairs to hand over"

_GROUNDS: Final = {
    Why.STARTING: "starting",
    Why.OTHER_LEADS: "{who} leads under epoch {theirs}",
    Why.OUTRANKED: "{who} leads under epoch {theirs}, this one had {ours}",
    Why.FENCED: "agents follow epoch {theirs}, this one had {ours}",
    Why.VACANT: "no other controller leads",
    Why.LEADER_SILENT: "{who} led under epoch {theirs}, and does not answer",
    Why.COLLISION: "{who} took the lead under epoch {theirs} too",
    Why.ORPHANED_EPOCH: "agents had accepted epoch {theirs}, and no controller leads under it",
    Why.SHARED_EPOCH: "{who} follows another decision under epoch {theirs}",
}


def describe(grounds: Grounds) -> str:
    return _GROUNDS[grounds.why].format_map(grounds._asdict())


def wrong_author(author: str, topic_owner: str) -> str:
    return f"Orders: said by {author}, not by {topic_owner}"


def unsigned_orders(controller: str, reason: str) -> str:
    return f"orders of {controller} that no controller of this fleet signed: {reason}"


def outdated(author: str, epoch: int) -> str:
    return f"{author} said so in epoch {epoch}, and nodes were told under newer orders since"


def pause_kept(pause: Pause, now: float) -> str:
    return f"still stands: {pause.reason or 'no reason given'}, for {seconds(pause.until - now)} more"


def pause_overruled(pause: Pause, leader: str, *, same_name: bool) -> str:
    return f"{_pause(pause)} holds no more: {'another ' if same_name else ''}{leader}, which leads, has none such"


def pause_outdated(pause: Pause, author: str, epoch: int) -> str:
    return f"{_pause(pause)} is not taken over: {outdated(author, epoch)}"


def _pause(pause: Pause) -> str:
    return f"pause {pause.id} of {covers(pause)} by {pause.who}"
