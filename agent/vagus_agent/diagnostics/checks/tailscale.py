"""Checks Tailscale's login, key and routes. Also checks whether Tailscale interferes with another path."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from vagus_agent.base.kernel.entries import KEEP_OUT_PRIORITY
from vagus_agent.config import Address, Config, PathConfig, Peer
from vagus_agent.diagnostics.checks.remedies import (
    CHECK_COORDINATION,
    RESTART_TAILSCALED,
    TAILSCALE_LOGIN,
    interface_remedy,
)
from vagus_agent.diagnostics.model import HostFacts
from vagus_agent.links.obstacle import Obstacle, enable_cluster_setting
from vagus_agent.links.routes.lookup import destinations, format_destination
from vagus_agent.overlay.checks import TailscaleSelf, unadvertised, unapproved, unassigned
from vagus_agent.overlay.firewall_text import PASSING_VERDICT, applies_to_device
from vagus_agent.overlay.ranges import CGNAT, in_tailscale_range

# When its Tailscale key expires, a node drops out of the overlay. The warning starts this number of seconds earlier, so
# that an operator has time to act.
_EXPIRES_SOON_S: Final = 14 * 86_400.0
_DAY_S: Final = 86_400.0
# The values of Tailscale's ipn.State that need action from an operator.
_STOPPED_STATES: Final = {
    "NeedsLogin": (
        "tailscale-logged-out",
        "Tailscale is logged out",
        TAILSCALE_LOGIN,
    ),
    "NeedsMachineAuth": (
        "tailscale-not-approved",
        "Tailscale is waiting for an admin to approve this machine",
        "approve it in Tailscale's admin console",
    ),
    "Stopped": ("tailscale-stopped", "Tailscale was stopped (tailscale down)", "run `sudo tailscale up`"),
    "NoState": (
        "tailscale-no-coordination",
        "Tailscale has not reached its coordination server since it started",
        CHECK_COORDINATION,
    ),
}


def check_tailscale(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle for each problem with this node's Tailscale setup.

    Tailscale may be stopped, may not carry this node's service addresses, or may ignore the routes of other nodes.
    """
    status = _tailscale_status(config, path, facts)
    if status is None:
        return
    if status.state != "Running":
        unknown = (
            "tailscale-stopped",
            f"Tailscale is not running: its state is {status.state}",
            f"{RESTART_TAILSCALED}. If that does not help, read `sudo journalctl -u tailscaled -n 50`",
        )
        code, text, remedy = _STOPPED_STATES.get(status.state, unknown)
        if status.state == "NeedsLogin" and status.key_left_s is not None and status.key_left_s <= 0:
            code, text = "tailscale-key-expired", "Tailscale's key has expired"
        yield Obstacle(code, "tailscale", text, remedy)
        return
    networks = [ip_network(address) for address in config.addresses]
    if missing := unadvertised(status, networks):
        routes = ",".join(map(str, (*status.advertised, *missing)))
        text = f"Tailscale does not advertise {' and '.join(map(str, missing))}"
        remedy = (
            f"run `sudo tailscale set --advertise-routes={routes}`, and approve the routes in Tailscale's "
            "admin console. Note that k3s withdraws advertised routes in k3s-killall.sh, as older releases do "
            "at each start with --vpn-auth"
        )
        yield Obstacle("route-not-advertised", "tailscale", text, remedy)
    if pending := unapproved(status, networks):
        text = f"Tailscale's route to {' and '.join(map(str, pending))} is advertised, but not approved"
        yield Obstacle(
            "route-not-approved",
            "tailscale",
            text,
            "approve it in the admin console (Edit route settings) or in headscale",
        )
    if foreign := unassigned(status, networks):
        addresses = " and ".join(map(format_destination, foreign))
        text = f"{addresses} is not this node's address in Tailscale"
        remedy = (
            f"on the controller, run `sudo vagusctl nodes add {config.node} --again`, and run the line that it prints "
            "here. If you did not add this node with such a line, put the addresses from `tailscale ip` into its "
            "settings"
        )
        yield Obstacle("tailscale-address-differs", "tailscale", text, remedy)
    # Tailscale always routes the addresses in its own range. `--accept-routes` is needed only if a service address or a
    # peer's prefix lies outside this range.
    routed = [*networks, *(destination for peer in config.peers for destination in destinations(peer))]
    if not status.accepts_routes and not all(map(in_tailscale_range, routed)):
        text = "Tailscale ignores the routes to other nodes' service addresses"
        yield Obstacle("routes-not-accepted", "tailscale", text, "run `sudo tailscale set --accept-routes`")


def key_expiry_note(config: Config, path: PathConfig, facts: HostFacts) -> Obstacle | None:
    """Return a note for the doctor. The key blocks no link yet, and the controller warns of it by itself."""
    status = _tailscale_status(config, path, facts)
    if (
        status is not None
        and status.state == "Running"
        and status.key_left_s is not None
        and status.key_left_s < _EXPIRES_SOON_S
    ):
        # Use whole days, so that the text changes only once a day.
        days = int(status.key_left_s / _DAY_S)
        when = "in less than a day" if days < 1 else f"in {days} day{'s' if days > 1 else ''}"
        remedy = (
            "disable key expiry in Tailscale's admin console, or log in again with `sudo tailscale up --force-reauth`"
        )
        return Obstacle("tailscale-key-expires", "tailscale", f"Tailscale's key expires {when}", remedy)
    return None


def _tailscale_status(config: Config, path: PathConfig, facts: HostFacts) -> TailscaleSelf | None:
    return facts.tailscale if config.tailscale is not None and path.name == config.tailscale.path else None


def any_in_cgnat(peers: Iterable[Peer]) -> bool:
    """Return whether any peer has a service address in 100.64.0.0/10 (CGNAT), which Tailscale's firewall may drop."""
    return any(_cgnat_address(peer) is not None for peer in peers)


def _cgnat_address(peer: Peer) -> Address | None:
    return next((candidate for candidate in peer.addresses if candidate.version == 4 and candidate in CGNAT), None)


def check_cgnat(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    peer_address = _cgnat_address(peer)
    first_rule = next((line for line in facts.firewall or () if applies_to_device(line, path.interface)), None)
    if peer_address is not None and first_rule is not None and not PASSING_VERDICT.search(first_rule):
        attribute = (
            "give this node the attribute disable-linux-cgnat-drop-rule in your tailnet (Tailscale 1.98 or later)"
        )
        remedy = f"{enable_cluster_setting('admit_backup')}. Alternatively, {attribute}"
        if config.cluster.admit_backup:
            remedy = f"check that the agent is running. If this node uses iptables-legacy, {attribute}"
        yield Obstacle(
            "cgnat-dropped",
            "cgnat",
            f"Tailscale's firewall drops {peer_address} (and all of {CGNAT}) on every interface but its own",
            remedy,
        )


def check_shared_path(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if Tailscale may send its own packets through another path's tunnel.

    Tailscale tries every address of a peer, and prefers private addresses. It may therefore choose the peer's address
    inside the backup's tunnel. Both paths would then fail together.
    """
    if config.tailscale is None or path.name != config.tailscale.path:
        return
    for other in config.paths_to(peer):
        inside = [
            next((network for network in other.networks if address in network), ip_network(address))
            for address in peer.via.get(other.name, ())
            if other is not path and facts.tailscale_exits.get(str(address)) == other.interface
        ]
        if inside:
            mark = f"{config.steering.mark:#x}/{config.steering.mask:#x}"
            commands = [
                f"sudo ip {'-6 ' if network.version == 6 else ''}rule add priority {KEEP_OUT_PRIORITY} fwmark {mark}"
                f" to {network} prohibit"
                for network in inside
            ]
            yield Obstacle(
                "shared-path",
                f"path {other.name}",
                f"Tailscale may send its own packets through {other.interface}, so both paths would fail together",
                interface_remedy(" && ".join(commands), "PostUp", other, facts),
            )
