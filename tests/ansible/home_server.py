"""A booted host with the packages and modes of a typical home server, and with newer packages for `apt upgrade`."""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from base_root import _UNSHARE, BASE_PACKAGES, run_checked
from build_cache import cached, user_cache
from hosts import BootedHost, Hosts
from vagus_lab.harness.hosts import INTERNET, TunnelKey
from vagus_lab.harness.services import require_program

PACKAGES: Final = (
    *("prometheus-node-exporter", "smartmontools", "docker.io", "samba", "nfs-common", "cloud-init"),
    *("unattended-upgrades", "systemd-resolved", "avahi-daemon", "cron", "logrotate", "mosquitto", "openssl", "curl"),
)
# cloud-init may read only the local seed. With any other data source, it would look for a metadata server.
_LOCAL_SEED_ONLY = """echo 'datasource_list: [ NoCloud, None ]' > "$1/etc/cloud/cloud.cfg.d/99_local_seed.cfg" """
_OPTIONS: Final = (
    *("--mode=root", "--variant=minbase", '--aptopt=APT::Install-Recommends "true"'),
    *(f"--include={','.join(BASE_PACKAGES + PACKAGES)}", f"--customize-hook={_LOCAL_SEED_ONLY}"),
    *("--skip=essential/unlink", "--skip=cleanup/apt/cache"),
)

# The upgrade replaces all packages that are built from these sources.
_UPGRADED_SOURCES: Final = re.compile(
    r"systemd|dbus|glibc|openssl|openssh|python3\.\d+|cron|avahi|mosquitto|docker\.io|containerd|samba|nfs-utils"
    r"|rpcbind|cloud-init|unattended-upgrades|prometheus-node-exporter.*|smartmontools|openipmi|nvme-cli"
)
NEWER: Final = "+rebuilt1"

_FILES: Final = {
    "etc/apt/sources.list": "deb [trusted=yes] file:/srv/upgrades ./\n",
    # These two shorten the upgrade by minutes. A container does not use its initramfs.
    "etc/dpkg/dpkg.cfg.d/no-fsync": "force-unsafe-io\n",
    "etc/initramfs-tools/update-initramfs.conf": "update_initramfs=no\n",
    "var/lib/cloud/seed/nocloud/meta-data": "instance-id: home-server\n",
    # The host has no partition to grow. Unlike a cloud image, it also lacks the locale that cloud-init would select.
    "var/lib/cloud/seed/nocloud/user-data": (
        "#cloud-config\ngrowpart: {mode: 'off'}\nresize_rootfs: false\nlocale: false\n"
    ),
    "var/lib/cloud/seed/nocloud/network-config": "config: disabled\n",
    "etc/systemd/resolved.conf.d/lab.conf": f"[Resolve]\nDNS={INTERNET}\nFallbackDNS=\n",
    # The root file system is an overlay. This is the line that Raspberry Pi OS's overlayroot writes for it.
    "etc/fstab": (
        "/media/root-ro/ / overlay "
        "lowerdir=/media/root-ro/,upperdir=/media/root-rw/overlay/,workdir=/media/root-rw/overlay-workdir/_ 0 1\n"
    ),
    # smartd does not start in a container. On a Pi it starts, and finds no disk with SMART.
    "etc/systemd/system/smartmontools.service.d/pi.conf": "[Unit]\nConditionVirtualization=\n",
}


class HomeServer(BootedHost):
    """The host's name is its Debian suite. It needs `real_tailscale`, whose name server it uses."""

    # It starts many more services than other hosts.
    slowdown = 4

    def __init__(self, name: str, number: int, fleet: Hosts, keys: Sequence[TunnelKey]) -> None:
        super().__init__(name, number, fleet, keys)
        (self.directory / "base").unlink()
        (self.directory / "base").symlink_to(server_root(name))

    def prepare(self) -> None:
        super().prepare()
        disk = self.directory / "up"
        for name, text in _FILES.items():
            self._write_to_disk(name, text)
        # Restore Debian's daily jobs and systemd-resolved's file, which other hosts do without.
        for timer in disk.glob("etc/systemd/system/*.timer"):
            timer.unlink()
        (disk / "etc/resolv.conf").unlink()
        (disk / "etc/resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")
        shutil.copytree(upgrades(self.name), disk / "srv/upgrades")


def server_root(suite: str) -> Path:
    """Return the root directory for `suite`. The first call builds it, which takes minutes and needs the network."""
    argv = [*_UNSHARE, require_program("mmdebstrap", "mmdebstrap"), *_OPTIONS, suite]
    entry = user_cache("vagus-tests") / f"server-{suite}-{hashlib.sha256(repr(_OPTIONS).encode()).hexdigest()[:12]}"
    return cached(entry, lambda root: run_checked([*argv, root], f"mmdebstrap of a {suite} server"))


def upgrades(suite: str) -> Path:
    """Return an apt repository with packages of `server_root` that differ only in their higher version."""
    root = server_root(suite)
    key = hashlib.sha256(repr((_UPGRADED_SOURCES.pattern, NEWER)).encode()).hexdigest()[:12]
    return cached(root.with_name(f"{root.name}-upgrades-{key}"), lambda folder: _rebuild(root, folder))


def _rebuild(root: Path, folder: Path) -> None:
    packages = {}
    for file in (root / "var/cache/apt/archives").glob("*.deb"):
        argv = ["dpkg-deb", "--show", "--showformat=${Package} ${source:Package}", file]
        name, source = subprocess.check_output(argv, text=True).split()
        if _UPGRADED_SOURCES.fullmatch(source):
            packages[name] = file
    # A package's own version, and the exact versions that it requires of other rebuilt packages.
    versions = re.compile(rf"^Version: \S+| ({'|'.join(map(re.escape, packages))})(:any)? \(= [^)]+", re.MULTILINE)
    folder.mkdir()
    index = []
    for name, file in packages.items():
        tree, rebuilt = folder.with_name(f"unpacked-{name}"), folder / f"{name}.deb"
        run_checked(["dpkg-deb", "--raw-extract", file, tree], f"unpacking {name}")
        control = versions.sub(rf"\g<0>{NEWER}", (tree / "DEBIAN/control").read_text())
        (tree / "DEBIAN/control").write_text(control)
        run_checked(["dpkg-deb", "-Znone", "--build", tree, rebuilt], f"rebuilding {name}")
        data = rebuilt.read_bytes()
        index.append(
            f"{control}Filename: ./{name}.deb\nSize: {len(data)}\nSHA256: {hashlib.sha256(data).hexdigest()}\n"
        )
    (folder / "Packages").write_text("\n".join(index))
