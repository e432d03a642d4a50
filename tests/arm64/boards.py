"""Booted hosts that resemble Raspberry Pis: Debian's ARM kernel, systemd and NetworkManager in QEMU."""

from __future__ import annotations

import secrets
from typing import Final

from arm64.board_images import kernel, root_file_system, shell
from hosts import BootedHost
from vagus_lab.harness.hosts import PORT
from vagus_lab.harness.services import require_program

_KERNEL_OPTIONS: Final = (
    "console=ttyAMA0 quiet panic=-1 net.ifnames=0 systemd.firstboot=off systemd.getty_auto=0",
    # Raspberry Pi OS has neither the memory cgroup nor PSI.
    "cgroup_disable=memory psi=0",
    # With fixed addresses, QEMU can reuse the code that it translated for an earlier process.
    "norandmaps nokaslr mitigations=off",
    # These units take long under emulation, and nothing needs them.
    "systemd.mask=systemd-hwdb-update.service systemd.mask=user@0.service",
    # Starting Python can take over a minute on a busy test machine.
    "systemd.default_timeout_start_sec=600",
)
_CONNECTION_FILE: Final = "etc/NetworkManager/system-connections/home.nmconnection"
_CONNECTION: Final = """\
[connection]
id=home
type=ethernet
[ipv4]
method=manual
address1={address}/24,192.168.1.1
[ipv6]
method=link-local
"""
_MAKE_DISK: Final = """
cp -a "$1" tree
cp -a "$2/modules" tree/usr/lib
cp -a --remove-destination up/. tree
mkfs.ext4 -q -d tree disk.img 2G
rm -r tree
"""
# Turns the host's namespace into a bridge between its router and QEMU, and then starts QEMU.
_BRIDGE: Final = """
ip address flush dev wan0
ip link add cable up type bridge forward_delay 0 mcast_snooping 0
ip tuntap add tap0 mode tap
for port in wan0 tap0; do ip link set $port master cable up; done
exec "$@"
"""


class Board(BootedHost):
    """An emulated ARM machine behind a home router. Use `ssh`, because `run` enters only the namespace around QEMU."""

    reboot_status = 0
    slowdown = 8

    cpu: str
    kernel_package: str
    suite: str
    architecture: str
    bits: int
    page_size: int

    def prepare(self) -> None:
        super().prepare()
        self._write_to_disk("etc/machine-id", secrets.token_hex(16) + "\n")
        self._write_to_disk(_CONNECTION_FILE, _CONNECTION.format(address=self.underlay))
        (self.directory / "up" / _CONNECTION_FILE).chmod(0o600)
        shell(self.directory, _MAKE_DISK, root_file_system(self.suite, self.architecture), kernel(self.kernel_package))

    def _machine_command(self) -> list[str]:
        boot = kernel(self.kernel_package)
        return [
            *("sh", "-ec", _BRIDGE, "sh", require_program("qemu-system-aarch64", "qemu-system-arm")),
            *("-machine", "virt,highmem=off", "-cpu", self.cpu, "-smp", "1", "-m", "1024", "-accel", "tcg"),
            *("-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"),
            *("-kernel", f"{boot}/vmlinuz", "-initrd", f"{boot}/initrd", "-append", " ".join(_KERNEL_OPTIONS)),
            *("-drive", f"file={self.directory}/disk.img,format=raw,if=none,id=disk,cache=unsafe"),
            *("-netdev", "tap,id=net,ifname=tap0,script=no,downscript=no"),
            *("-device", "virtio-blk-device,drive=disk", "-device", "virtio-net-device,netdev=net"),
            *("-device", "virtio-rng-device"),
        ]

    def cut_overlay(self) -> None:
        """Silently drop the overlay's packets in the board's router, so that the cut outlasts a reboot."""
        assert self.router is not None
        chain = f"chain cut {{ type filter hook forward priority 0; udp dport {PORT['overlay']} drop; }}"
        self.router.run(["nft", f"table inet cut {{ {chain}; }}"])

    def restore_overlay(self) -> None:
        assert self.router is not None
        self.router.run(["nft", "delete table inet cut"])


class Pi5(Board):
    """A Pi 5 with a 64-bit system and Python 3.11. Its large pages break libraries that were built for 4 kB."""

    cpu, kernel_package, page_size = "cortex-a76", "linux-image-arm64-16k", 16384
    suite, architecture, bits = "bookworm", "arm64", 64


class Pi4(Board):
    """A Pi 4 with a 32-bit system and Python 3.13. Raspberry Pi OS gives this board a 64-bit kernel all the same."""

    cpu, kernel_package, page_size = "cortex-a72", "linux-image-arm64", 4096
    suite, architecture, bits = "trixie", "armhf", 32
