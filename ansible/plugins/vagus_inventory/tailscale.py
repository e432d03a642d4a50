"""What Tailscale must do for a node (its service addresses carried, those of others accepted), and does not."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final

from vagus_agent.core.tailscale import Own, is_tailscales, not_given, unadvertised, unapproved

# tailscale's preftype.NetfilterMode.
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
    """`prefs`: of `tailscale debug prefs`; `status`: of `tailscale status --json`. `set`: arguments of `tailscale set`
    that put right what this machine can; `missing`: the same in words; `person`: what only a person can do;
    `wrong`, if any: addresses that must not go onto this machine. `others`: the other nodes' addresses and prefixes."""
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
    # Whether the node attribute is set shows in the node's capabilities.
    lifted = admits_backup or _LIFTED in ((status.get("Self") or {}).get("CapMap") or {})
    dropping = not lifted and prefs.get("NetfilterMode", _NETFILTER_ON) == _NETFILTER_ON
    if dropping and any(network.version == 4 and is_tailscales(network) for network in wanted):
        person.append(
            "Tailscale's firewall drops 100.64.0.0/10 on the backup: set vagus_cluster_manage: true, or the node "
            f"attribute {_LIFTED} in the tailnet policy (Tailscale 1.98)"
        )
    if waiting := unapproved(own, wanted):
        # headscale takes the list as the whole: without those that are approved, it would withdraw them.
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
    """The argument of `tailscale set` that no longer advertises what is the fleet's; "" when it does not."""
    gone = {ip_network(text) for text in (*addresses, *prefixes)}
    advertised = [ip_network(text) for text in prefs.get("AdvertiseRoutes") or ()]
    if not gone & set(advertised):
        return ""
    return f"--advertise-routes={','.join(str(network) for network in advertised if network not in gone)}"


def _listed(networks: Sequence[Any]) -> str:
    return ", ".join(map(str, networks))
