"""Lists how often the agent does each periodic job, in seconds.

The agent mostly waits for events. A job is periodic only if no event announces the change that it looks for, or as a
safety net for lost events.

Keep the periods of a calm agent multiples of 2 s. They then add no wake-up to the sampling of the machine's load.

The settings hold the other periods: `steering.recheck_s`, and `interval_s` in `report`, `etcd`, `tailscale`,
`kubernetes` and `checks`. Probes and discovery pings keep their own time, because they must be spread out.
"""

from math import inf
from typing import Final, NamedTuple


class Period(NamedTuple):
    """A job's period after an event that concerns it, and its period at other times."""

    active_s: float
    calm_s: float


NEVER: Final = Period(inf, inf)
UNLIMITED: Final = Period(0.0, 0.0)
# A job returns to its calm period this long after the last event.
CALM_AFTER_S: Final = 30.0
# Return free memory to the system.
RELEASE_MEMORY_S: Final = 60.0

# --- reports ---------------------------------------------------------------------------------------------------------

# Read all of the machine's metrics and report them. The controller's charts have one point in this period.
CALM_REPORT_S: Final = 10.0
# Read this node's addresses and WireGuard keys although neither netlink nor `TUNNEL_READ` has shown a change.
OWN_CARD_S: Final = 120.0
# Check, without writing, that the disk still accepts writes.
DISK_CHECK_S: Final = 14.0
# Ask systemd about its units, and repeat the list of active services although it has not changed.
UNITS_S: Final = 30.0
SERVICE_LIST_S: Final = 600.0
# Ask a runtime although none of its workloads has started or ended. This finds a failing health check and a hang.
# Podman has no daemon, so its answers cost more.
DOCKER_S: Final = 240.0
PODMAN_S: Final = 480.0
USER_SERVICES_S: Final = 600.0
# The same, while the runtime or one of its workloads has a problem.
UNSETTLED_RUNTIME_S: Final = 60.0
# The same, for a runtime that has never had a workload. Its first one may die before the agent sees its process.
UNUSED_RUNTIME_S: Final = 1800.0
# Measure what the workloads use. A sudden change of the machine's memory is measured sooner, after the shorter gap.
USAGE_S: Final = 60.0
MIN_USAGE_GAP_S: Final = 8.0
# See whether a drive should be queried, whether apt's files have changed, and whether a reboot is needed.
UPKEEP_S: Final = 30.0
# Query a drive that is awake. Each query starts two processes.
DRIVE_S: Final = 900.0
# Check whether the steps that an upgrade has left are done. Without such steps, nothing is checked.
UPGRADE_STEPS_S: Final = 30.0
# List the endpoints of the Kubernetes Services, at the next poll of the Nodes.
KUBERNETES_SERVICES_S: Final = 30.0
# Look up a public name.
DNS_LOOKUP: Final = Period(10.0, 60.0)

# --- frugal nodes ----------------------------------------------------------------------------------------------------

# Report. The active period applies after a change.
FRUGAL_REPORT: Final = Period(10.0, 30.0)
FRUGAL_DNS_LOOKUP: Final = Period(30.0, 120.0)
FRUGAL_USAGE_S: Final = 600.0
# The shortest period of the jobs that only serve peers.
WITHOUT_PEERS: Final = Period(300.0, 300.0)

# --- traffic and tunnels ---------------------------------------------------------------------------------------------

# Look at the kernel's totals for signs of new traffic.
TRAFFIC_GLANCE: Final = Period(1.0, 2.0)
# Adapt the probe intervals and check the conditions for copies. While anything happens, each glance does so.
CALM_PACE_S: Final = 30.0
# Find the peers with traffic although there was no such sign. The active period applies while any peer has traffic.
TRAFFIC_POLL: Final = Period(5.0, 30.0)
# Read the counters of packet copies, and update the delays in their rules.
COPIES: Final = Period(2.0, 60.0)
# Read a WireGuard device. WireGuard announces no changes. A relay also checks its table each time.
TUNNEL_READ: Final = Period(1.0, 10.0)
RELAY_READ: Final = Period(1.0, 4.0)
UNMANAGED_TUNNEL_READ: Final = Period(30.0, 30.0)
# Check this machine's addresses and the peers' configured endpoints.
TUNNEL_SURVEY: Final = Period(15.0, 120.0)
FAILING_TUNNEL_SURVEY_S: Final = 5.0
# Save the endpoints if they have changed. The period is long to limit SD card wear.
TUNNEL_SAVE_S: Final = 30.0

# --- Tailscale -------------------------------------------------------------------------------------------------------

# Read the status while tailscaled sends events and no peer has traffic. No event announces a change to or from DERP.
CALM_TAILSCALE_S: Final = 30.0
# Compare Tailscale's status with the kernel at most this often. Every poll of a calm node does so.
TAILSCALE_GAPS_S: Final = 20.0
# Look up a MagicDNS name without /etc/hosts.
MAGIC_DNS_S: Final = 60.0
# Read the access rules. A changed rule must apply within 30 s, and tailscaled announces no change. While the root
# helper shows that its last map is current, only the preferences are read.
ACCESS_RULES_S: Final = 15.0
# See whether Tailscale's interface lacks its addresses.
LENT_ADDRESS: Final = Period(4.0, 120.0)
# See whether another device has this node's addresses.
CLONE_CHECK: Final = Period(10.0, 120.0)
# Ask the root program whether it would restart tailscaled. Each request starts a process, so the pause doubles from the
# first value to the second. While tailscaled works and no attempt is used, the much longer period applies.
REPAIR_CHECK: Final = Period(30.0, 240.0)
REPAIR_STATUS_S: Final = 6 * 3600.0
# Find out why Tailscale reaches no peer.
TAILSCALE_SILENCE: Final = Period(3.0, 30.0)

# --- routes, firewalls and ports -------------------------------------------------------------------------------------

# Subscribe again to events that are unavailable.
RESUBSCRIBE_S: Final = 10.0
# Check all routes and rules while the kernel announces no change and no peer has traffic.
CALM_RECHECK_S: Final = 180.0
# Check the service addresses and the tunnels' interfaces, and retry the repairs that failed.
RESTORE: Final = Period(10.0, 120.0)
# See whether a route check, or a search for a link's obstacles, is due.
ROUTE_CHECKS: Final = Period(2.0, 30.0)
OBSTACLES: Final = Period(2.0, 30.0)
# List the ports in use. The kernel shows a closed connection for a minute.
PORT_SCAN: Final = Period(5.0, 50.0)
# See whether a port test is due, and save the results if they have changed.
PORT_TESTS: Final = Period(1.0, 4.0)
PORT_SAVE_S: Final = 10.0
# Look for traffic that a move would cut: in the firewall's rules, and among the services and open connections.
UNPROTECTED_FIREWALL: Final = Period(5.0, 30.0)
UNPROTECTED_SERVICES_S: Final = 30.0
# Check vagus's rule in Tailscale's firewall.
TAILSCALE_FIREWALL: Final = Period(10.0, 120.0)
# Read flannel's subnet file and neighbour entries, whose changes nothing announces.
POD_SURVEY_S: Final = 10.0
# See whether a ping to a peer's pods is due.
POD_PINGS: Final = Period(1.0, 10.0)
