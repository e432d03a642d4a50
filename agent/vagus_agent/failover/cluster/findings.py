"""Builds the problems and notes that `vagus-agent doctor` prints about a node's pod networks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_agent.config import Config
from vagus_agent.links.obstacle import Obstacle, enable_cluster_setting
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
            remedy = enable_cluster_setting(setting)
            if getattr(config.cluster, setting):
                remedy = (
                    f"look in `sudo journalctl -u vagus-agent -n 50` for why the agent cannot apply cluster.{setting}"
                )
            yield Obstacle(code, subject, text, remedy)
        else:
            text = "flannel sends between addresses that vagus does not move"
            yield Obstacle(code, subject, text, "make them the nodes' service addresses, as docs/k3s.md describes")
    for link in network.links:
        if link.state == "no-route":
            remedy = _RESTART
            if network.backend == "tailscale":
                remedy = (
                    "run `sudo tailscale set --accept-routes`, and approve the pod subnets in Tailscale's admin console"
                )
            text = f"this node has no route to the pods on {link.peer} ({link.subnet})"
            yield Obstacle("pods-no-route", subject, text, remedy)
        elif link.state == "down":
            text = f"the pod network on {link.peer} ({link.subnet}) no longer answers"
            remedy = f"if {link.peer} itself answers, restart k3s (or flannel) there to restore its routes"
            yield Obstacle("pods-down", subject, text, remedy)


def find_notes(network: PodNetwork) -> Iterator[Obstacle]:
    subject = f"pods {network.network}"
    if network.backend == "unknown":
        text = "pod traffic is not protected, because there is no flannel device and Tailscale routes no pod subnet"
        remedy = (
            "use flannel's vxlan or wireguard-native backend. With --vpn-auth, approve the pod subnets in Tailscale"
        )
        yield Obstacle("pods-unknown", subject, text, remedy)
    elif not network.links:
        remedy = f"if a peer is in the same cluster, {_RESTART}"
        yield Obstacle("pods-unknown", subject, "flannel has no route to any peer", remedy)
    if silent := [link.peer for link in network.links if link.state == "unknown"]:
        remedy = f"allow ICMP from {network.network} there. With --vpn-auth, both nodes need a running pod"
        yield Obstacle("pods-unproven", subject, f"the pod network on {', '.join(silent)} has not answered yet", remedy)
