"""Lists the jobs that each kind of event concerns. `schedule/periods.py` has the jobs' periods."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from vagus_agent.base.schedule.periods import CALM_AFTER_S, TRAFFIC_POLL

# Jobs that an event switches to their active period. The core itself times the first two.
TimedJob = Literal[
    "traffic", "route_checks", "tailscale", "copies", "routes", "ports", "unprotected", "obstacles", "pod_pings",
    "tunnels", "dns", "lent_address",
]  # fmt: skip
# Jobs that an event starts without waiting for their period.
Job = Literal[
    "obstacles", "urgent_obstacles", "access", "dns", "lent_address", "clone", "mtus", "interfaces", "restorer",
    "cluster", "copies", "copy_conditions", "copy_interfaces", "membership", "tunnels", "moves",
]  # fmt: skip


class Wakeups(NamedTuple):
    """The jobs to start, and the jobs to keep at their active period for `seconds`, and for at least one run."""

    start: tuple[Job, ...] = ()
    hurry: tuple[TimedJob, ...] = ()
    seconds: float = CALM_AFTER_S


TRAFFIC: Final = Wakeups(
    hurry=("route_checks", "tailscale", "copies", "routes", "ports", "unprotected"), seconds=TRAFFIC_POLL.active_s
)
CONNECTION_CHANGED: Final = Wakeups(hurry=("ports",), seconds=0.0)
PACE_CHANGED: Final = Wakeups(("copy_conditions",))
SLEEP_DISTURBED: Final = Wakeups(hurry=("tailscale",), seconds=0.0)
PAIR_CHECKED: Final = Wakeups(hurry=("route_checks", "pod_pings"), seconds=0.0)
DECISION_RECEIVED: Final = Wakeups(("copies",))
LINK_CHANGED: Final = Wakeups(("moves", "copies"), (*TRAFFIC.hurry, "traffic", "obstacles", "pod_pings", "tunnels"))
DNS_IN_DOUBT: Final = Wakeups(hurry=("dns",), seconds=0.0)
ROUTES_WRITTEN: Final = Wakeups(("moves", "obstacles", "copies"), LINK_CHANGED.hurry)
ROUTES_FAILED: Final = Wakeups(("moves", "urgent_obstacles", "copies"), LINK_CHANGED.hurry)
ROUTE_LOST: Final = Wakeups(hurry=("obstacles",))
TAILSCALE_CHANGED: Final = Wakeups(("obstacles", "access", "dns", "lent_address", "clone"))
NETWORK_CHANGED: Final = Wakeups(
    ("mtus", "restorer", "cluster", "copy_interfaces", "membership", "obstacles"),
    ("unprotected", "lent_address", "tunnels"),
)
TUNNEL_IDENTITY_CHANGED: Final = Wakeups(("restorer", "membership"))
INTERFACES_RESTORED: Final = Wakeups(("tunnels", "interfaces"))
