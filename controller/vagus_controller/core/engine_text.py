"""Text for the controller's events about itself, and for its warnings about rejected messages."""

from __future__ import annotations

from vagus_controller.core.moves.assignments import Term
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import Event


def broker(reason: str, *, connected: bool) -> str:
    return f"connected: {reason}" if connected else f"broker session lost: {reason}"


def stalled(for_s: float) -> str:
    return f"stalled for {for_s:.0f} s (suspended, or short of CPU): waiting for new reports before making decisions"


def agent_event(event: Event) -> str:
    return event.text + (f" ({event.age_s:.0f} s ago)" if event.age_s >= 1 else "")


def state_regressed(old_term: Term, new_term: Term) -> str:
    lost = "lost" if new_term == (0, 0) else "older than its last accepted state, as after restoring an old disk image"
    return (
        f"its saved state is {lost}: it went back from epoch {old_term[0]} generation {old_term[1]} to "
        f"epoch {new_term[0]} generation {new_term[1]}; resending the latest assignments"
    )


def restricted(node: str) -> str:
    return (
        f"{node} joined with a shared line, so vagus ignores its etcd and its failover settings. To use them, give it "
        f"a line of its own: sudo vagusctl nodes add {node} --again"
    )


def too_many_events(node: str, per_s: float) -> str:
    return (
        f"{node} sends too many events, so only {per_s * 60:g} a minute are recorded. On {node}, "
        "`sudo journalctl -u vagus-agent` shows the cause"
    )


def rejected(sender: str, kind: str, message: object) -> str:
    reason = message.reason if isinstance(message, Rejected) else "its sender does not match its topic"
    return f"{kind} from {sender} was rejected: {reason}"
