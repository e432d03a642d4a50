"""What the controller asks of a node, and what the node has done about it."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from msgspec import Meta

from vagus_protocol.messages.base import (
    Count,
    Message,
    Name,
    Number,
    Payload,
    Seconds,
    Text,
)

Origin = Literal["default", "auto", "operator", "reflex"]


class Assignment(Message, frozen=True, kw_only=True):
    """The path that the controller assigns for traffic to one peer.

    If `trial` is True, the move is provisional. The agent switches to the path and verifies it. To confirm the move,
    the controller must send the same path without `trial` within `Desired.confirm_within_s`. Otherwise the agent
    returns to the last confirmed path. If `drill` is also True, the move is a rehearsal, and the agent measures how
    long traffic is interrupted.

    If `permit` is True, the agent may leave a dead path without waiting for the controller. The agent may move only to
    a path that is known to work.

    If `copy` is True, the agent may send copies of packets over a standby path. Unlike `permit`, this stays True
    during a trial.

    If `may_sleep` is True, the agent may check the primary path only rarely while the pair is idle. If `witness` is
    True, the pair is one of the few that stay awake to find faults of the node or its site. In both cases, `home` has
    the same value for all peers that share a site.

    `origin` records what caused the assignment. A standby controller needs this information when it takes over.
    """

    path: Name
    reason: Text = ""
    origin: Origin = "default"
    trial: bool = False
    drill: bool = False
    permit: bool = False
    copy: bool = False
    may_sleep: bool = False
    witness: bool = False
    home: Text = ""


class ReportSettings(Message, frozen=True, kw_only=True):
    """Report settings for the whole fleet.

    A value in a node's own settings file overrides the value given here. None selects the agent's default.
    """

    interval_s: Annotated[float, Meta(ge=0.5, le=3600)] | None = None
    processes: Annotated[tuple[Text, ...], Meta(max_length=32)] | None = None
    mounts: Annotated[tuple[Text, ...], Meta(max_length=32)] | None = None


class RestartOrder(Message, frozen=True, kw_only=True):
    """An order to restart the node's tailscaled. A node carries out each `id` at most once, and may refuse it."""

    id: Text


class CheckOrder(Message, frozen=True, kw_only=True):
    """A check that the owner has added on the controller. `checks.py` has the rules that it must meet.

    `checks.parse_target` describes the `target`. Without an expected `status`, redirects are followed, and any status
    below 400 passes. With `accept_self_signed`, the one or two certificates that `certificate` pins pass too, or any
    if that is "". The first one's expiry is still reported.
    """

    name: str
    target: str
    accept_self_signed: bool = False
    status: int | None = None
    certificate: str = ""
    timeout_s: float | None = None
    # The secret headers, encrypted for this node by `check_login.py`, and an ID that changes with them.
    login_id: str = ""
    login: str = ""


class CheckTrial(Message, frozen=True, kw_only=True):
    """An order to run a check once. It is valid only for the agent process with this `session`."""

    id: Text
    session: Text
    check: CheckOrder


class Desired(Payload, frozen=True, kw_only=True):
    """The controller's path assignments for one node. The controller signs this message.

    `assignments` is keyed by the peer's name. A peer that is not listed uses its primary path. `session` is an ID that
    changes when the controller restarts.

    `orders` is the generation of the newest `Orders` message when this message was sent. A standby controller that
    takes over compares this number with the `Orders` on the broker, to see whether they are out of date.
    """

    fleet: Name
    node: Name
    controller: Name
    session: Text = ""
    epoch: Count
    generation: Count
    assignments: dict[Name, Assignment]
    orders: Count = 0
    confirm_within_s: Seconds = 10.0
    report: ReportSettings | None = None
    restart_tailscaled: RestartOrder | None = None
    # None while the controller has not read its list of checks. The node then keeps the checks that it has.
    checks: tuple[CheckOrder, ...] | None = ()
    check_trials: tuple[CheckTrial, ...] = ()


class ObservedState(StrEnum):
    APPLIED = "applied"
    REFUSED = "refused"
    FAILED = "failed"


class Verification(Message, frozen=True, kw_only=True):
    """The result of a trial (a provisional move). `epoch` and `generation` identify the message that started the trial.

    The state "verified" means that packets sent over the kernel's own route were answered on `path`. The state
    "reverted" means that the controller did not confirm the trial in time. The traffic is then back on the last
    confirmed path. `failed_checks` lists the checks of this peer's services that passed before the move but fail on the
    new path.

    `gap_s` is how long traffic was interrupted during a drill. To measure this, the agent sends a packet over the
    kernel's route every 20 ms. `gap_s` is the longest wait for an answer, minus the usual round-trip time. 0 means less
    than 20 ms, and None means that the result is not known yet.
    """

    path: Name
    epoch: Count
    generation: Count
    state: Literal["pending", "verified", "failed", "reverted"]
    reason: Text = ""
    failed_checks: tuple[Text, ...] = ()
    gap_s: Seconds | None = None


class Observed(Payload, frozen=True, kw_only=True):
    """The paths that the node's kernel currently uses, and the last epoch and generation that the agent accepted."""

    node: Name
    session: Text
    epoch: Count
    generation: Count
    state: ObservedState
    # Maps each peer to the path that the kernel's route to the peer uses. The value is "" if the route uses none of
    # vagus's paths.
    paths: dict[Name, str] = {}
    # The moves that the agent made by itself, without waiting for the controller. Maps each peer to the chosen path.
    reflex: dict[Name, str] = {}
    # The peers whose entry in `paths` is a backup only until the primary path answers. Nobody has decided on that move.
    provisional: tuple[Name, ...] = ()
    # Maps each peer to the result of its last trial. An entry is removed when a newer decision replaces the move.
    verifications: dict[Name, Verification] = {}
    reason: Text = ""
    drift: tuple[Text, ...] = ()
    # If `state` is "refused": the epoch and generation of the controller's message that the agent refused.
    refused_epoch: Count = 0
    refused_generation: Count = 0


class ControllerPresence(Payload, frozen=True, kw_only=True):
    controller: Name
    session: Text
    online: bool
    leader: bool = False
    epoch: Count = 0
    version: Text = ""
    mode: Text = ""
    # Up to this load in tasks per core, nodes may hold their reports back (`Report.hold_s`). None if the controller
    # needs every report.
    calm_load: Number | None = None
    # A node may send one `LateBatch` in this many seconds. None if the controller takes none.
    late_interval_s: Seconds | None = None
