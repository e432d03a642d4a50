"""Text for history entries about nodes and broker sessions, and for errors in a node's addresses and keys."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.fleet.facts import (
    Arrival,
    CardFault,
    CardFlaw,
    ClaimConflict,
    DroppedEvents,
    FleetEvent,
    IgnoredCardValue,
    InvalidCardValue,
    Offline,
    Reboot,
    ReportGap,
    SessionChange,
    TwoAgents,
)
from vagus_controller.models.phrases import count
from vagus_protocol import claims_text
from vagus_protocol.messages import RefusedClaim

_ARRIVALS: Final = {
    Arrival.JOINED: "{} reported for the first time",
    Arrival.REFUSED: "refused: {} is not in this controller's `nodes`; add it there, or stop its agent",
    Arrival.RESTARTED: "the agent restarted",
}
_FLAWS: Final = {
    CardFlaw.TOO_LARGE: "it is larger than {} bytes",
    CardFlaw.NO_ADDRESS: "{!r} is not an IP address",
    CardFlaw.SCOPED: "{!r} names an interface, which means nothing on another node",
    CardFlaw.UNREACHABLE: "other nodes cannot reach {}",
    CardFlaw.NO_ENDPOINT: "expected HOST:PORT with a port from 1 to 65535, and an IPv6 address in brackets",
    CardFlaw.NO_HOST_NAME: "{!r} is not a host name",
    CardFlaw.BAD_KEY: "its WireGuard key on path {} is not 32 bytes in base64",
}


def describe(subject: str, event: FleetEvent) -> str:
    match event:
        case SessionChange(connected, reason):
            if connected:
                return "the controller connected to the MQTT broker"
            return f"the controller lost its MQTT broker: {reason}"
        case ReportGap(before, after):
            return f"{count(after - before - 1, 'report')} lost in transit (sequence {before} to {after})"
        case DroppedEvents(events):
            return f"the agent dropped {events} events because its backlog was full"
        case Offline(reason):
            return f"the agent disconnected from the MQTT broker: {reason or 'clean shutdown'}"
        case Reboot(clean):
            return "the machine rebooted" if clean else "the machine rebooted unexpectedly"
        case TwoAgents(sessions, two_machines):
            detail = f"sessions {' and '.join(sessions)}; {duplicates(two_machines)}"
            return f"two agents report as {subject} ({detail}): rename one of them"
    return _ARRIVALS[event].format(subject)


def duplicates(two_machines: bool) -> str:
    return "two machines: a cloned SD card, or a copied configuration" if two_machines else "two agents on one machine"


def after_stall(slept_s: float) -> str:
    return f"after stalling for {slept_s:.0f} s"


def invalid(error: InvalidCardValue) -> str:
    return _FLAWS[error.flaw].format(error.value[:64])


def card_fault(fault: CardFault) -> str:
    match fault:
        case RefusedClaim():
            return f"card refused: {claims_text.describe(fault)}; {claims_text.remedy(fault)}"
        case ClaimConflict(owner, claim):
            return f"card refused: {owner} already has {claim}; give each node its own addresses and WireGuard key"
        case IgnoredCardValue(path, error, endpoint):
            if endpoint is None:
                return f"LAN address of path {path} ignored: {invalid(error)}"
            return f"endpoint {endpoint[:80]!r} of path {path} ignored: {invalid(error)}; correct its agent.toml"
    return f"card refused: {invalid(fault)}; correct its agent.toml"
