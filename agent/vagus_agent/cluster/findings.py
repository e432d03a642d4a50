"""Builds the problems and notes that `vagus-agent doctor` prints about a node's pod networks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_agent.config import Config
from vagus_agent.links.obstacle import Obstacle
from vagus_protocol.messages import PodNetwork

# For each risk code: what goes wrong, and the `[cluster]` setting that prevents the problem.
_RISKS: Final = {
    "vxlan-bound": ("flannel's device and its routes are deleted when tailscaled stops", "rebind_vxlan"),
    "pods-masqueraded": ("every move resets connections from pods to other nodes", "snat_pods"),
    "pods-not-routed": ("only Tailscale routes the other nodes' pods", "route_pods"),
    "tailscale-in-pods": (
        "Tailscale may run through the pod network, and pairs then stay on backup",
        "keep_tailscale_out",
    ),
}
_RESTART: Final = "restart k3s (or flannel) on this node"


def find_problems(config: Config, network: PodNetwork) -> Iterator[Obstacle]:
    subject = f"pods {network.network}"
    for code in network.risks:
        if code in _RISKS:
            text, setting = _RISKS[code]
            remedy = f"set {setting} = true under [cluster], then systemctl reload vagus-agent"
            if getattr(config.cluster, setting):
                remedy = f"cluster.{setting} is on but not applied: see journalctl -u vagus-agent"
            yield Obstacle(code, subject, text, remedy)
        else:
            text = "flannel sends between addresses that vagus does not move"
            yield Obstacle(code, subject, text, "make them the nodes' `addresses`: docs/k3s.md")
    for link in network.links:
        if link.state == "no-route":
            remedy = "check tailscale status, and --accept-routes" if network.backend == "tailscale" else _RESTART
            yield Obstacle("pods-no-route", subject, f"no route to {link.subnet} on {link.peer}", remedy)
        elif link.state == "down":
            remedy = f"if {link.peer} is up, run vagus-agent doctor there"
            yield Obstacle("pods-down", subject, f"{link.subnet} on {link.peer} no longer answers", remedy)


def find_notes(network: PodNetwork) -> Iterator[Obstacle]:
    subject = f"pods {network.network}"
    if network.backend == "unknown":
        text = "no flannel device, and no peer's subnet is routed by Tailscale: pod traffic is not protected"
        yield Obstacle("pods-unknown", subject, text, "vagus knows vxlan, wireguard-native and --vpn-auth")
    elif not network.links:
        yield Obstacle(
            "pods-unknown", subject, "flannel has no route to any peer", f"if it should have one: {_RESTART}"
        )
    if silent := [link.peer for link in network.links if link.state == "unknown"]:
        remedy = f"allow ICMP from {network.network} there; with --vpn-auth both nodes need a pod"
        yield Obstacle("pods-unproven", subject, f"no reply yet from {', '.join(silent)}", remedy)
