"""Defines the state of a check."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from vagus_protocol.messages import CheckOrder, Service


class CheckState(StrEnum):
    UP = "up"
    DOWN = "down"
    # The node has not reported a result for the check's present definition.
    PENDING = "pending"
    # The node is silent, so nobody knows whether the target is up.
    UNSEEN = "unseen"
    # The node has `accept_checks = false`.
    REFUSED = "refused"
    TOO_OLD = "too-old"
    NO_NODE = "no-node"


class CheckCause(StrEnum):
    """Another failure that explains a failing check."""

    HOST_DOWN = "host-down"
    CUT_OFF = "cut-off"
    QUORUM_LOST = "quorum-lost"


class CheckOptions(NamedTuple):
    """What the controller knows about a check besides its order. `StoredCheck` explains the fields."""

    id: str
    pinned: bool = True
    critical: bool = False
    muted_until: float = 0.0


class CheckStatus(NamedTuple):
    """`order` is None for a check from agent.toml. `result` is None unless the check is up or down."""

    node: str
    name: str
    target: str
    order: CheckOrder | None
    state: CheckState
    result: Service | None
    # For a check that is down: the target's node if it is known, and the failure that explains the result.
    host: str = ""
    cause: CheckCause | None = None
