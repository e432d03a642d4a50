"""The events that a node sends as they happen."""

from __future__ import annotations

from enum import StrEnum

from vagus_protocol.messages.base import (
    Count,
    Message,
    Name,
    Payload,
    Seconds,
    Text,
)
from vagus_protocol.messages.report import (
    Link,
)


class EventKind(StrEnum):
    LINK = "link"
    STEERING = "steering"
    DRIFT = "drift"
    REFLEX = "reflex"
    REFUSED = "refused"
    TRIAL = "trial"
    ETCD = "etcd"
    SERVICE = "service"
    TAILSCALE = "tailscale"
    UPLINK = "uplink"
    AGENT = "agent"


class EventDetails(Message, frozen=True, kw_only=True):
    """The new state of Tailscale or etcd, which an event's text describes."""

    tailscale_state: Text = ""
    tailscale_error: Text = ""
    etcd_term: Count | None = None
    etcd_leader: Text = ""


class Event(Payload, frozen=True, kw_only=True):
    node: Name
    session: Text
    seq: Count
    kind: EventKind
    text: Text
    # True if the event needs an operator's attention.
    warning: bool = False
    age_s: Seconds = 0.0
    peer: Text = ""
    path: Text = ""
    # A link event includes the current state of every link to the peer, so the controller can decide from one event.
    links: tuple[Link, ...] = ()
    # True if a newer link event about the same peer is queued behind this one. `links` then describes the past.
    superseded: bool = False
    details: EventDetails | None = None
