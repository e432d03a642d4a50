"""The input to the table of faults."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from vagus_faults.check_results import CheckContext
from vagus_faults.fleet_findings import FleetFindings
from vagus_faults.rules import NodeRules
from vagus_faults.trends import Trends
from vagus_protocol.messages import Disk, RefusedClaim, Report, System, Unread, UnreadyService


class ClaimRefusal(NamedTuple):
    """A claim that the agent on `node` refuses. `node` is "" if the controller refused the claim.

    `excludes` is True if the claimant does not work as a peer at all until the claim is corrected.
    """

    claim: RefusedClaim
    node: str
    excludes: bool


class RepairNote(NamedTuple):
    """What vagus does about a node's stuck tailscaled.

    `text` is a sentence without the full stop. `is_held_back` is true if the node allows restarts, but none is planned.
    """

    text: str
    is_held_back: bool = False
    # Whether vagus is about to restart it, or is restarting it now.
    is_planned: bool = False


class Surroundings(NamedTuple):
    """What other detectors know about a node.

    `pressures` are the conditions of its Kubernetes Node, or None if they are unknown. `api_error` is why the node
    cannot read the API server. `wall_offset` is the controller's wall clock minus its monotonic time. `stalls`
    holds the length in seconds of each kind of stall, or 0 if it is unconfirmed or a load spike reports it.
    """

    pressures: tuple[str, ...] | None = None
    api_error: str = ""
    # Also true for a spike that was accepted as the usual load, for as long as that load continues.
    has_load_spike: bool = False
    wall_offset: float | None = None
    agent_version: str = ""
    stalls: Mapping[str, float] = {}
    spike_reports_thrashing: bool = False
    is_kubernetes_node: bool = False
    # Whether the node should fail over, but the fleet has no room for it.
    is_left_out: bool = False
    # The cluster's Services without a ready pod, or None if they are unknown. Their `lost_nodes` are agents' names.
    unready_services: tuple[UnreadyService, ...] | None = None
    services_error: str = ""
    # The fields `serving` and `undecided` of the message `Kubernetes`.
    serving_services: tuple[int, ...] | None = None
    undecided_services: tuple[int, ...] = ()
    reads_kubernetes: bool = False
    # What vagus does about the node's tailscaled, if that is at fault.
    repair: RepairNote | None = None
    # The release that the node had installed, and has lost at a boot.
    lost_upgrade: str = ""
    # The release that the controller has given up installing on the node.
    failed_upgrade: str = ""
    # A frugal node has no links that would show a fault of its Tailscale.
    is_frugal: bool = False
    # Whether the line of the node's home is down or has only just come back, which explains any failure to reach the
    # internet. While the line is in doubt, the controller needs up to three minutes more to find out.
    is_line_down: bool = False
    is_line_in_doubt: bool = False
    checks: CheckContext = CheckContext()


class Observation(Struct, frozen=True, kw_only=True):
    """A node's latest report, and everything else that is known about the node at that moment.

    `limits` are the owner's thresholds. `faults` holds the facts of the node's open faults, by code and subject.
    """

    report: Report
    now: float
    around: Surroundings
    limits: Mapping[str, float]
    rules: NodeRules
    trends: Trends
    fleet: FleetFindings
    refusals: Sequence[ClaimRefusal]
    faults: Mapping[tuple[str, str], object]

    @property
    def node(self) -> str:
        return self.report.node

    @property
    def system(self) -> System | None:
        return self.report.system

    @property
    def disks(self) -> tuple[Disk, ...]:
        return self.report.system.disks if self.report.system is not None else ()

    @property
    def unread(self) -> tuple[Unread, ...]:
        return self.report.system.unread if self.report.system is not None else ()

    def is_open(self, code: str, subject: str) -> bool:
        """Return whether the fault exists already. A condition uses this to end at a lower limit than it begins."""
        return (code, subject) in self.faults
