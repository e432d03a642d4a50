"""Checks that Tailscale advertises a node's service addresses and accepts the routes of the other nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final

from vagus_agent.overlay.checks import TailscaleSelf, unadvertised, unapproved, unassigned
from vagus_agent.overlay.ranges import in_tailscale_range

# The value for "on" in Tailscale's `preftype.NetfilterMode`.
_NETFILTER_ON: Final = 2
_NO_CGNAT_DROP_ATTRIBUTE: Final = "disable-linux-cgnat-drop-rule"


def required_changes(
    prefs: Mapping[str, Any],
    status: Mapping[str, Any],
    addresses: Sequence[str],
    prefixes: Sequence[str],
    others: Sequence[str] = (),
    admits_backup: bool = False,
) -> dict[str, list[str]]:
    """Compare a node's Tailscale state with what the fleet needs, and return the required changes.

    `prefs` is the output of `tailscale debug prefs`, and `status` that of `tailscale status --json`. `others` are the
    other nodes' addresses and prefixes.

    In the result, `set` holds the `tailscale set` arguments that fix what can be fixed on this machine, and `missing`
    describes those fixes. `manual_steps` lists the steps that only an operator can take. `errors`, if present,
    reports addresses that must not be assigned to this machine.
    """
    state = status.get("BackendState", "")
    if state != "Running":
        state_messages = {
            "NeedsLogin": "is not logged in: sudo tailscale up",
            "Stopped": "is stopped: sudo tailscale up",
            "NeedsMachineAuth": "is waiting for an admin to approve this machine in the admin console",
        }
        message = state_messages.get(
            state, f"is not running: its state is {state or 'nothing'}; systemctl status tailscaled"
        )
        return {"set": [], "missing": [], "manual_steps": [f"Tailscale {message}"]}
    wanted = [ip_network(text) for text in (*addresses, *prefixes)]
    advertised = tuple(ip_network(text) for text in prefs.get("AdvertiseRoutes") or ())
    approved = tuple(ip_network(text) for text in (status.get("Self") or {}).get("AllowedIPs") or ())
    own = TailscaleSelf(state, advertised=advertised, allowed=approved)
    arguments, missing, manual_steps = [], [], []
    if lacking := unadvertised(own, wanted):
        routes = ",".join(str(network) for network in (*advertised, *lacking))
        arguments.append(f"--advertise-routes={routes}")
        missing.append(f"it does not advertise {_format_networks(lacking)}")
    if not prefs.get("RouteAll") and not all(in_tailscale_range(ip_network(text)) for text in (*addresses, *others)):
        arguments.append("--accept-routes=true")
        missing.append("it does not accept the routes that other nodes advertise")
    # Tailscale's firewall drops packets from 100.64.0.0/10 that arrive on other interfaces, such as the backup's. A
    # node attribute in the tailnet policy turns that rule off; the status lists it under `CapMap`.
    drop_disabled = admits_backup or _NO_CGNAT_DROP_ATTRIBUTE in ((status.get("Self") or {}).get("CapMap") or {})
    dropping = not drop_disabled and prefs.get("NetfilterMode", _NETFILTER_ON) == _NETFILTER_ON
    if dropping and any(network.version == 4 and in_tailscale_range(network) for network in wanted):
        manual_steps.append(
            "Tailscale's firewall drops 100.64.0.0/10 on the backup: set vagus_cluster_manage: true, or the node "
            f"attribute {_NO_CGNAT_DROP_ATTRIBUTE} in the tailnet policy (Tailscale 1.98)"
        )
    if waiting := unapproved(own, wanted):
        # `headscale nodes approve-routes` replaces the whole list of approved routes. Include those that are already
        # approved, or the suggested command would withdraw them.
        all_routes = [network for network in advertised if network in approved or network in waiting]
        manual_steps.append(
            f"approve {_format_networks(waiting)}: in the admin console under Machines, this machine, "
            "Edit route settings; with headscale, "
            f"`sudo headscale nodes approve-routes --identifier ID --routes {','.join(map(str, all_routes))}`; "
            "or once for all by autoApprovers in the policy"
        )
    elif lacking:
        manual_steps.append(
            f"once it is advertised, approve {_format_networks(lacking)} in the admin console, in headscale, or by "
            "autoApprovers in the policy"
        )
    result = {"set": arguments, "missing": missing, "manual_steps": manual_steps}
    if foreign := unassigned(own, map(ip_network, addresses)):
        assigned = ", ".join(str(network[0]) for network in approved if in_tailscale_range(network))
        result["errors"] = [
            f"vagus_service_addresses: {_format_networks(foreign)} is not this node's Tailscale address, "
            f"which is {assigned}"
        ]
    return result


def withdraw_argument(prefs: Mapping[str, Any], addresses: Sequence[str], prefixes: Sequence[str]) -> str:
    """Return the `tailscale set` argument that stops advertising the fleet's routes, or "" if none is advertised."""
    withdrawn = {ip_network(text) for text in (*addresses, *prefixes)}
    advertised = [ip_network(text) for text in prefs.get("AdvertiseRoutes") or ()]
    if not withdrawn & set(advertised):
        return ""
    return f"--advertise-routes={','.join(str(network) for network in advertised if network not in withdrawn)}"


def _format_networks(networks: Sequence[Any]) -> str:
    return ", ".join(map(str, networks))
