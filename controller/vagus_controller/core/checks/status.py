"""Defines the state of a check."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from vagus_controller.models.service_checks import CheckLogin, PushSchedule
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
    # The node may not run this check, for example because it has not consented to a search for a text.
    NOT_ALLOWED = "not-allowed"
    NO_NODE = "no-node"
    # The check fails, but the node has no internet connection or no DNS, or is a stand-in that may have no route.
    NO_LINE = "no-line"
    NO_DNS = "no-dns"
    OUT_OF_REACH = "out-of-reach"
    # The job of a push check has never pushed, or its latest push may have been lost.
    NO_PUSH = "no-push"
    UNSEEN_PUSH = "unseen-push"


class CheckOptions(NamedTuple):
    """What the controller knows about a check besides its order. `StoredCheck` explains the fields."""

    id: str
    pinned: bool = True
    critical: bool = False
    muted_until: float = 0.0
    push: PushSchedule | None = None
    login: CheckLogin | None = None


class CheckStatus(NamedTuple):
    """`order` is None for a check from agent.toml. `result` is None unless the check is up, down or not allowed."""

    node: str
    name: str
    target: str
    order: CheckOrder | None
    state: CheckState
    result: Service | None
    # For a check that is down: the target's node if it is known, and the second node if the check passes from there.
    host: str = ""
    passes_from: str = ""
    # When the check began to fail, or to pass again.
    since: float | None = None
