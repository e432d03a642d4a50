"""A booted host with Debian's Docker and Podman, an image named "app", and a user "kiosk" whose systemd runs."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from base_root import _UNSHARE, BASE_PACKAGES, local_suite, run_checked
from build_cache import cached, user_cache
from hosts import BootedHost, HostPlacement, Hosts
from vagus_lab.harness.hosts import TunnelKey
from vagus_lab.harness.services import require_program

_PACKAGES: Final = (
    *("docker.io", "podman", "runc", "uidmap", "dbus-user-session", "busybox-static"),
    *("mosquitto", "openssl", "curl"),
)
# The host is itself a container. It cannot give its own containers cgroups, higher limits or a new /sys.
_NESTED_RUNC: Final = """\
#!/usr/bin/python3 -IS
import json, os, sys
for option, bundle in zip(sys.argv, sys.argv[1:]):
    if option == "--bundle":
        with open(f"{bundle}/config.json") as file:
            config = json.load(file)
        config["linux"].update(cgroupsPath="", resources={})
        config["process"].update(rlimits=[], oomScoreAdj=None)
        config["mounts"] = [mount for mount in config["mounts"] if not mount["destination"].startswith("/sys")]
        with open(f"{bundle}/config.json", "w") as file:
            json.dump(config, file)
os.execv("/usr/sbin/runc", ["runc", "--rootless=true", *(word for word in sys.argv[1:] if word != "--systemd-cgroup")])
"""
_RUNC: Final = "usr/local/bin/nested-runc"
_BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
_FILES: Final = {
    _RUNC: _NESTED_RUNC,
    "etc/docker/daemon.json": (
        '{"storage-driver": "vfs", "bridge": "none", "iptables": false, "ip-forward": false, '
        f'"default-runtime": "nested", "runtimes": {{"nested": {{"path": "/{_RUNC}"}}}}}}'
    ),
    "etc/containers/containers.conf": (
        f'[engine]\ncgroup_manager = "cgroupfs"\nruntime = "nested"\n[engine.runtimes]\nnested = ["/{_RUNC}"]\n'
    ),
    "etc/containers/storage.conf": (
        '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n'
    ),
    # The agent's sandbox would hide the host's boot ID behind the kernel's, which no reboot of a container changes.
    "etc/systemd/system/vagus-agent.service.d/nested.conf": (
        f"[Service]\nExecStartPre=+sh -c 'umask 022; cat {_BOOT_ID} > /run/boot_id'\n"
        f"BindReadOnlyPaths=-/run/boot_id:{_BOOT_ID}\n"
    ),
    # PAM cannot set a session's limits in a container.
    "etc/systemd/system/user@.service.d/nested.conf": "[Service]\nPAMName=\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\n",
}
SET_UP: Final = """\
mkdir -p /srv/app/bin; cp /bin/busybox /srv/app/bin/sh; tar -C /srv/app -cf /srv/app.tar .
docker import /srv/app.tar app; podman import -q /srv/app.tar app
useradd --create-home --uid 1500 kiosk; loginctl enable-linger kiosk; systemctl start user@1500
sudo -iu kiosk podman import -q /srv/app.tar app; systemctl --user -M kiosk@ enable --now podman.socket
"""


class ContainerHost(BootedHost):
    slowdown = 3

    def __init__(self, name: str, number: int, fleet: Hosts, keys: Sequence[TunnelKey]) -> None:
        super().__init__(name, number, fleet, keys)
        (self.directory / "base").unlink()
        (self.directory / "base").symlink_to(_root(local_suite()))

    def prepare(self) -> None:
        super().prepare()
        for name, text in _FILES.items():
            self._write_to_disk(name, text)
        (self.directory / "up" / _RUNC).chmod(0o755)

    def _machine_command(self) -> list[str]:
        return [*super()._machine_command(), "--system-call-filter=add_key keyctl bpf"]


PLACEMENTS: Final = {"austin": HostPlacement("10.99.0.1", "fd99::1", host_type=ContainerHost)}


def _root(suite: str) -> Path:
    packages = ",".join(BASE_PACKAGES + _PACKAGES + ("docker-cli",) * (suite != "bookworm"))
    options = ("--mode=root", "--variant=minbase", "--dpkgopt=force-unsafe-io", f"--include={packages}")
    argv = [*_UNSHARE, require_program("mmdebstrap", "mmdebstrap"), *options, suite]
    entry = user_cache("vagus-tests") / f"containers-{suite}-{hashlib.sha256(repr(options).encode()).hexdigest()[:12]}"
    return cached(entry, lambda root: run_checked([*argv, root], f"mmdebstrap of {suite} with Docker and Podman"))
