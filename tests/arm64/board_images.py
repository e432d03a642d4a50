"""Builds and caches the kernels and root file systems of the emulated boards.

Debian's packages are only unpacked, because their install scripts would take many minutes under emulation.
"""

from __future__ import annotations

import hashlib
import lzma
import shutil
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from base_root import _UNSHARE, base_root, run_checked
from build_cache import cached, user_cache

# Debian 13 has Linux 6.12, as Raspberry Pi OS 12 and 13 do.
_KERNEL_SUITE: Final = "trixie"
_BOARD_PACKAGES: Final = ("udev", "kmod", "curl", "network-manager", "iptables")
_BOOT_MODULES: Final = "crc32c_generic virtio_mmio virtio_blk virtio_net virtio-rng ext4"
_KEPT_DRIVERS: Final = r"virtio|failover|wireguard|/(tun|veth|vxlan)\.ko"
_MERGE_USR: Final = 'for name in bin sbin lib; do mkdir -p "$1/usr/$name"; ln -s "usr/$name" "$1/$name"; done'
_INIT: Final = """\
#!/busybox sh
for module in /*.ko; do /busybox insmod $module; done
/busybox mkdir -p /dev /root
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /root
exec /busybox switch_root /root /lib/systemd/systemd
"""


def shell(folder: Path, script: str, *arguments: str | Path) -> str:
    return subprocess.check_output(["bash", "-ec", script, "bash", *arguments], cwd=folder, text=True)


def root_file_system(suite: str, architecture: str) -> Path:
    """Return the system of the other booted hosts for `architecture`, with NetworkManager as on Raspberry Pi OS."""
    base = base_root(suite)

    def build(root: Path) -> None:
        packages = shell(base, "dpkg-query --admindir=var/lib/dpkg -W -f '${Package} '").split()
        _unpack(root, suite, architecture, (*packages, *_BOARD_PACKAGES))
        # The files that install scripts write are the same on every architecture, except for the linker's cache.
        generated = "find usr/bin usr/sbin usr/lib/python3* -lname '/etc/alternatives/*' -o -name '*.pyc'"
        shell(base, f'{generated} | xargs cp -a --remove-destination --parents -t "$1" etc usr/local', root)
        shell(root, "rm -r etc/ld.so.cache etc/systemd/system/timers.target.wants var/run; ln -s /run var/run")
        shell(root, 'systemctl --quiet --root="$PWD" enable NetworkManager')

    return _cached(f"{architecture}-{base.name}", _BOARD_PACKAGES, build)


def kernel(package: str) -> Path:
    """Return a folder with `vmlinuz`, `modules`, and an `initrd` that only mounts the disk."""

    def build(folder: Path) -> None:
        root, initrd = folder.with_name("root"), folder.with_name("initrd")
        _unpack(root, _KERNEL_SUITE, "arm64", (package, "busybox-static"))
        [modules] = root.glob("usr/lib/modules/*")
        shell(modules / "kernel", 'find drivers sound -type f | grep -vE "$1" | xargs rm', _KEPT_DRIVERS)
        # Raspberry Pi kernels lack this module.
        shell(modules / "kernel", "rm net/ipv4/udp_diag.ko*")
        shell(root, 'depmod -b "$PWD" "$1"', modules.name)
        steps = shell(root, f'modprobe -d "$PWD" -S "$1" --show-depends -a {_BOOT_MODULES}', modules.name)
        files = (line.removeprefix("insmod").strip() for line in steps.splitlines() if line.startswith("insmod"))
        initrd.mkdir()
        for number, file in enumerate(dict.fromkeys(files)):
            (initrd / f"{number:02}.ko").write_bytes(lzma.decompress(Path(file).read_bytes()))
        shutil.copy(root / "usr/bin/busybox", initrd)
        (initrd / "init").write_text(_INIT)
        folder.mkdir()
        shell(initrd, 'chmod +x init; find . | cpio --quiet -o -H newc >"$1/initrd"', folder)
        shell(root, 'cp -L boot/vmlinuz-* "$1/vmlinuz"; mv usr/lib/modules "$1"', folder)

    return _cached(package, (_KERNEL_SUITE, _BOOT_MODULES, _KEPT_DRIVERS, _INIT), build)


def apt_downloads(*packages: str) -> Path:
    """Return a folder whose `var` lets an ordinary booted host install `packages` without a network."""
    base = base_root()

    def build(folder: Path) -> None:
        root = folder.with_name("root")
        run_checked(["cp", "-a", base, root], "copying the root file system")
        shutil.copyfile("/etc/resolv.conf", root / "etc/resolv.conf")
        for command in (("update",), ("install", "--download-only", "--no-install-recommends", *packages)):
            run_checked(["chroot", root, "apt-get", "-qq", *command], f"apt-get {command[0]}")
        folder.mkdir()
        shell(root, 'cp -a --parents var/lib/apt/lists var/cache/apt "$1"', folder)

    return _cached(f"apt-{base.name}", packages, build)


def _cached(name: str, inputs: object, build: Callable[[Path], None]) -> Path:
    key = hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
    return cached(user_cache("vagus-tests") / f"{name}-{key}", build)


def _unpack(root: Path, suite: str, architecture: str, packages: Iterable[str]) -> None:
    options = ("--variant=extract", f"--architectures={architecture}", f"--include={','.join(packages)}")
    run_checked([*_UNSHARE, "mmdebstrap", *options, f"--setup-hook={_MERGE_USR}", suite, root], "mmdebstrap")
