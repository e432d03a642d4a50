"""Checks that Tailscale advertises a node's service addresses and accepts the routes of the other nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final

from vagus_agent.overlay.checks import Own, is_tailscales, not_given, unadvertised, unapproved

# The value for "on" in Tailscale's `preftype.NetfilterMode`.
_NETFILTER_ON: Final = 2
_LIFTED: Final = "disable-linux-cgnat-drop-rule"


def judge(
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
    describes those fixes. `person` lists the steps that only an operator can take. `wrong`, if present, reports
    addresses that must not be assigned to this machine.
    """
    state = status.get("BackendState", "")
    if state != "Running":
        words = {
            "NeedsLogin": "is not logged in: tailscale up",
            "Stopped": "is stopped: tailscale up",
            "NeedsMachineAuth": "is waiting for an admin to approve this machine in the admin console",
        }
        what = words.get(state, f"is not running: its state is {state or 'nothing'}; systemctl status tailscaled")
        return {"set": [], "missing": [], "person": [f"Tailscale {what}"]}
    wanted = [ip_network(text) for text in (*addresses, *prefixes)]
    advertised = tuple(ip_network(text) for text in prefs.get("AdvertiseRoutes") or ())
    approved = tuple(ip_network(text) for text in (status.get("Self") or {}).get("AllowedIPs") or ())
    own = Own(state, advertised=advertised, allowed=approved)
    arguments, missing, person = [], [], []
    if lacking := unadvertised(own, wanted):
        routes = ",".join(str(network) for network in (*advertised, *lacking))
        arguments.append(f"--advertise-routes={routes}")
        missing.append(f"it does not advertise {_listed(lacking)}")
    if not prefs.get("RouteAll") and not all(is_tailscales(ip_network(text)) for text in (*addresses, *others)):
        arguments.append("--accept-routes=true")
        missing.append("it does not accept the routes that other nodes advertise")
    # The node's capabilities show whether the attribute that disables Tailscale's CGNAT drop rule is set.
    lifted = admits_backup or _LIFTED in ((status.get("Self") or {}).get("CapMap") or {})
    dropping = not lifted and prefs.get("NetfilterMode", _NETFILTER_ON) == _NETFILTER_ON
    if dropping and any(network.version == 4 and is_tailscales(network) for network in wanted):
        person.append(
            "Tailscale's firewall drops 100.64.0.0/10 on the backup: set vagus_cluster_manage: true, or the node "
            f"attribute {_LIFTED} in the tailnet policy (Tailscale 1.98)"
        )
    if waiting := unapproved(own, wanted):
        # headscale replaces the whole route list, so include the approved routes or it would withdraw them.
        whole = [network for network in advertised if network in approved or network in waiting]
        person.append(
            f"approve {_listed(waiting)}: in the admin console under Machines, this machine, Edit route settings; with "
            f"headscale, `headscale nodes approve-routes --identifier ID --routes {','.join(map(str, whole))}`; or "
            "once for all by autoApprovers in the policy"
        )
    elif lacking:
        person.append(
            f"once it is advertised, approve {_listed(lacking)} in the admin console, in headscale, or by "
            "autoApprovers in the policy"
        )
    found = {"set": arguments, "missing": missing, "person": person}
    if foreign := not_given(own, map(ip_network, addresses)):
        given = ", ".join(str(network[0]) for network in approved if is_tailscales(network))
        found["wrong"] = [
            f"vagus_service_addresses: {_listed(foreign)} is not this node's Tailscale address, which is {given}"
        ]
    return found


def without(prefs: Mapping[str, Any], addresses: Sequence[str], prefixes: Sequence[str]) -> str:
    """Return the `tailscale set` argument that stops advertising the fleet's routes, or "" if none is advertised."""
    gone = {ip_network(text) for text in (*addresses, *prefixes)}
    advertised = [ip_network(text) for text in prefs.get("AdvertiseRoutes") or ()]
    if not gone & set(advertised):
        return ""
    return f"--advertise-routes={','.join(str(network) for network in advertised if network not in gone)}"


def _listed(networks: Sequence[Any]) -> str:
    return ", ".join(map(str, networks))
