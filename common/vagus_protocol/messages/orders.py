"""The state that the leading controller shares with its standbys."""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

from msgspec import Struct

from vagus_protocol.messages.base import (
    Count,
    Message,
    Name,
    Payload,
    Seconds,
    Text,
)
from vagus_protocol.messages.desired import (
    Origin,
)
from vagus_protocol.messages.report import (
    RestartOutcome,
)
from vagus_protocol.messages.roster import (
    Member,
)


class PauseOrder(Message, frozen=True, kw_only=True):
    """A pause of automatic moves. `left_s` is the time that was left when the `Orders` message was published."""

    id: Count
    scope: Literal["fleet", "site", "node"]
    left_s: Seconds
    target: Text = ""
    reason: Text = ""
    who: Text = ""


class WindowOrder(Message, frozen=True, kw_only=True):
    """A maintenance window that an operator set outside the settings file. `at` gives its days and hours."""

    id: Count
    at: Text
    reason: Text = ""
    scope: Literal["fleet", "site", "node"] = "fleet"
    target: Text = ""


class Mute(Message, frozen=True, kw_only=True):
    """A period without notifications about the fleet, a site or a node. `since` and `until` are Unix times."""

    scope: Literal["fleet", "site", "node"]
    target: Text
    who: Text
    since: Count
    until: Count


class StepOrder(Struct, frozen=True, array_like=True, gc=False):
    """One step of a `PlanOrder`: a pair, and the path that the pair must move to.

    A step is encoded as an array to save space, because a plan may have thousands of steps.
    """

    a: Name
    b: Name
    path: Name
    origin: Origin


class PlanOrder(Message, frozen=True, kw_only=True):
    """A running plan that moves many pairs.

    `steps` lists the moves that have not started or are still being verified. The list is empty if it would be too long
    to publish. `count` is the number of pairs in the plan, and `done` is the number that have moved. `what` describes
    the plan for operators.
    """

    who: Text
    what: Text
    reason: Text = ""
    automatic: bool = False
    force: bool = False
    count: Count
    done: Count = 0
    steps: tuple[StepOrder, ...] = ()


class DrillOrder(Message, frozen=True, kw_only=True):
    """A running drill (a failover rehearsal).

    `pair` is the pair that is being tested. It is "" when one pair has finished and the next has not started.
    """

    who: Text
    what: Text
    reason: Text = ""
    pair: Text = ""
    count: Count
    done: Count = 0


class RestartState(StrEnum):
    """How far an order to restart tailscaled has got. All values but the first two are final."""

    ORDERED = "ordered"
    RESTARTED = "restarted"
    HELPED = "helped"
    DID_NOT_HELP = "did not help"
    FAILED = "failed"
    REFUSED = "refused"
    UNANSWERED = "unanswered"
    WITHDRAWN = "withdrawn"


class OrderedRestart(Message, frozen=True, kw_only=True):
    """A recent `RestartOrder`. `age_s` is how long it had been in `state` when the `Orders` message was published."""

    id: Text
    node: Name
    who: Text
    state: RestartState
    age_s: Seconds
    answer: RestartOutcome | None = None


class PeeringEntry(Message, frozen=True, kw_only=True):
    """One member's place among its peers.

    `rank` is the member's seniority for the mesh, in which every node is a peer of every other. The lowest rank comes
    first, and 0 means that the member does not need the mesh. `steers` and `runs_etcd` are remembered for the time in
    which the node is offline. `witnesses` lists its peers outside the mesh; only one end of a pair lists the other.
    """

    name: Name
    rank: Count = 0
    in_mesh: bool = False
    steers: bool = False
    runs_etcd: bool = False
    witnesses: tuple[Name, ...] = ()
    # A frugal node has no peers at all.
    frugal: bool = False


class Peering(Message, frozen=True, kw_only=True):
    """The choice of peers. With `every_pair`, monitored nodes belong to the mesh even in a large fleet."""

    every_pair: bool = False
    nodes: tuple[PeeringEntry, ...] = ()


class Orders(Payload, frozen=True, kw_only=True):
    """The state that a standby controller needs in order to take over.

    This state is the pauses, the running plan, the running drill, the fleet's members and the maintenance windows. The
    leader signs the message and publishes it as a retained MQTT message. `Orders` messages are ordered by (epoch,
    generation). They have their own generation counter, which is independent of `Desired` messages.
    """

    fleet: Name
    controller: Name
    session: Text = ""
    epoch: Count
    generation: Count
    pauses: tuple[PauseOrder, ...] = ()
    plan: PlanOrder | None = None
    drill: DrillOrder | None = None
    members: tuple[Member, ...] = ()
    # Only release 0.10 sets this. Controllers share their maintenance windows with the other settings.
    windows: tuple[WindowOrder, ...] | None = None
    peering: Peering | None = None
    mutes: tuple[Mute, ...] = ()
    restarts: tuple[OrderedRestart, ...] = ()
    # The salt of each node's key, if it has one. The members' cards were verified with these keys.
    key_salts: dict[Name, Text] = {}
