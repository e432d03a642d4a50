"""Runs the real flannel on booted hosts, with vxlan bound to tailscale0 as under k3s, and gives each host one pod."""

from __future__ import annotations

import json
from typing import Final

from hosts import BootedHost
from vagus_lab.polling import until
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.programs import build

# The name of the pod's network namespace.
POD: Final = "vxlan"
_CONFIG: Final = {"Network": "10.42.0.0/16", "Backend": {"Type": "vxlan"}}
# Until vagus is installed, the table `no-loop` keeps Tailscale's own packets out of the pod network, which runs over
# Tailscale.
_NETWORK: Final = """
sysctl -qw net.ipv4.ip_forward=1
nft 'table ip no-loop {{ chain out {{ type filter hook output priority 0; }}; }}'
nft add rule ip no-loop out ip daddr 10.42.0.0/16 udp sport 41641 drop
ip netns add {pod}
ip link add cni0 mtu 1230 up type bridge
ip address add {subnet}.1/24 dev cni0
ip link add veth0 mtu 1230 master cni0 up type veth peer name eth0 mtu 1230 netns {pod}
ip -n {pod} address add {subnet}.2/24 dev eth0
ip -n {pod} link set eth0 up
ip -n {pod} route add default via {subnet}.1
"""


def start(host: BootedHost) -> None:
    """Start flannel and the pod, and an echo server in both the host and the pod."""
    subnet, leases, file = f"10.42.{host.number}", host.directory.parent / "leases", host.directory / "subnet.env"
    leases.mkdir(exist_ok=True)
    host.run(["sh", "-ec", _NETWORK.format(pod=POD, subnet=subnet)])
    argv = [build(HERE / "flannel") / "flannel", json.dumps(_CONFIG), f"{subnet}.0/24", "tailscale0", leases, file]
    flannel = host.spawn([str(argument) for argument in argv], name="flannel")
    until(file.exists, flannel.tail)
    # flannel runs in the host's network, but does not see the host's files.
    host.write("/run/flannel/subnet.env", file.read_text())
    host.python(HERE / "flows.py", "serve", POD, name="serve")
    until(lambda: host.is_listening(PORT), f"the echo server of {host.name}")


def hand_over_to_vagus(host: BootedHost) -> None:
    """Wait until the agent protects the pods, and then remove the rule that stood in for it."""
    until(lambda: "10.42." in host.run(["ip", "rule"]).stdout, f"the pods' rule on {host.name}", every_s=1)
    host.run(["nft", "delete table ip no-loop"])
