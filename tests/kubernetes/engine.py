"""Runs containers with Debian's Docker or Podman in a lab host."""

from __future__ import annotations

from typing import Final

from kubernetes.container_root import ContainerRoot
from kubernetes.image import IMAGE, NAME_VARIABLE, SERVE, name_network, write_image
from vagus_lab.polling import until

_SOCKET: Final = "unix:///run/docker.sock"
_COMMANDS: Final = {
    "docker": f"docker --host {_SOCKET}",
    "podman": "podman --cgroup-manager=cgroupfs --events-backend=none --runtime=runc --network-backend=netavark",
}
# A test machine may forbid even root to raise its limits to the engines' defaults.
_LIMITS: Final = "--ulimit nofile=1024:1024 --ulimit nproc=4096:4096"


class ContainerEngine:
    def __init__(self, root: ContainerRoot, name: str) -> None:
        self.root = root
        self.name = name
        if name == "docker":
            # Docker sets the policy of FORWARD to DROP only if it has to turn forwarding on, as on a new machine.
            root.host.run(["sysctl", "-qw", "net.ipv4.ip_forward=0"])
            daemon = root.spawn("dockerd", f"dockerd --host {_SOCKET}")
            until(lambda: not daemon.alive or "API listen on" in daemon.log.read_text(), daemon.tail)
        self.command(f"load --input {write_image(root)}")

    def command(self, arguments: str) -> str:
        return self.root.run(f"{_COMMANDS[self.name]} {arguments}")

    def start(self, container: str, options: str = "") -> None:
        """Start a container with the image's servers."""
        options += f" --detach --pull=never --name {container} --env {NAME_VARIABLE}={container} {_LIMITS}"
        self.command(f"run {options} {IMAGE} sh -c '{SERVE}'")
        name_network(self.root.host, container)
