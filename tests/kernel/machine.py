"""Boots Debian with its own kernel and systemd in QEMU, with this tree's programs in /opt/vagus/current.

The machine has no network card. Commands reach it over a virtio port (guest.py), and disk changes are discarded.
"""

from __future__ import annotations

import hashlib
import json
import platform
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib import metadata
from pathlib import Path
from typing import Final, TextIO

from packaging.requirements import Requirement

from base_root import _UNSHARE, local_suite, run_checked
from build_cache import cached, user_cache
from support.sources import PACKAGES
from vagus_lab.harness.namespaces import LabError
from vagus_lab.harness.services import require_program

AGENT: Final = "/opt/vagus/current/bin/vagus-agent"
PYTHON: Final = "/opt/vagus/current/bin/python"
# Timeout in seconds. The emulated machine is about twenty times slower than the host.
VM_TIMEOUT_S: Final = 600.0

_PACKAGES: Final = (
    *("linux-image-cloud-amd64", "systemd-sysv", "udev", "python3"),
    *("iproute2", "procps", "nftables", "conntrack", "wireguard-tools", "wireguard-go", "iputils-ping"),
    *("dbus", "mosquitto", "mdadm", "e2fsprogs", "btrfs-progs", "mergerfs", "openssl", "sudo", "apparmor"),
    *("smartmontools", "apt"),
)
_SET_UP: Final = """\
useradd --system vagus-agent
useradd --system vagus-controller
mkdir -p /opt/vagus/current /etc/vagus
echo '/dev/vdb /opt/vagus/current ext4 defaults' >/etc/fstab
printf '[Service]\\nExecStart=python3 /opt/vagus/current/guest.py\\nRestart=always' >/etc/systemd/system/guest.service
"""
_KERNEL: Final = "root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off systemd.unit=guest.service"


class VirtualMachine:
    def __init__(self, port: TextIO, console: Path) -> None:
        self._port = port
        self._console = console

    def run(self, script: str, *, check: bool = True) -> str:
        """Run a shell script as root and return its combined output."""
        self._port.write(json.dumps(script) + "\n")
        self._port.flush()
        status, output = self.read_response()
        if check and status:
            raise LabError(f"{script}\nended with {status}:\n{output}")
        return output

    def write(self, file: str, text: str) -> None:
        self.run(f"mkdir -p {Path(file).parent}; cat >{file} <<'END-OF-FILE'\n{text}\nEND-OF-FILE")

    def read_response(self) -> tuple[int, str]:
        try:
            status, output = json.loads(self._port.readline())
        except (OSError, ValueError) as error:
            raise LabError(f"the machine does not answer:\n{self._console.read_text(errors='replace')}") from error
        return status, output


@contextmanager
def booted(
    folder: Path, *, controller: bool = False, kernel_options: str = "", devices: Sequence[str] = ()
) -> Iterator[VirtualMachine]:
    """Boot the machine. With `controller`, it also has the controller's libraries. `devices` are options for QEMU."""
    if platform.machine() != "x86_64":
        raise LabError("this tier runs the libraries of .venv in an amd64 machine: run it on amd64")
    system, console = _system_image(), folder / "console.log"
    host_end, guest_end = socket.socketpair()
    host_end.settimeout(VM_TIMEOUT_S)
    argv = ["setpriv", "--pdeathsig", "KILL", require_program("qemu-system-x86_64", "qemu-system-x86")]
    # Emulate only one CPU. With two, QEMU may run an outdated copy of code that the kernel has just patched, and the
    # kernel crashes with "Oops: int3".
    argv += ["-accel", "tcg", "-smp", "1", "-m", "1024", "-nodefaults", "-display", "none", "-no-reboot"]
    # The guest's clock advances by 1 ns per instruction, and skips idle time. On the host's clock, the agents' timers
    # alone would use up the emulated CPU, and the agents would then miss each other's probes.
    argv += ["-icount", "shift=0,sleep=off"]
    argv += ["-kernel", f"{system}/vmlinuz", "-initrd", f"{system}/initrd.img", "-serial", "stdio"]
    argv += ["-append", f"{_KERNEL} systemd.default_timeout_start_sec={VM_TIMEOUT_S:.0f} {kernel_options}"]
    argv += ["-device", "virtio-rng", *devices]
    for disk in (system / "root.img", _program_disk(folder, "controller" if controller else "")):
        argv += ["-drive", f"file={disk},format=raw,if=virtio,snapshot=on"]
    argv += ["-chardev", f"socket,id=port,fd={guest_end.fileno()}", "-device", "virtio-serial"]
    argv += ["-device", "virtserialport,chardev=port,name=commands"]
    with guest_end, console.open("w") as log:
        qemu = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[guest_end.fileno()])
    with qemu, host_end, host_end.makefile("rw") as port:
        try:
            machine = VirtualMachine(port, console)
            machine.read_response()
            yield machine
        finally:
            qemu.kill()


def _system_image() -> Path:
    """Return the folder with the kernel, initrd and root disk, building and caching it on first use."""
    key = hashlib.sha256(repr((_PACKAGES, _SET_UP)).encode()).hexdigest()[:12]
    return cached(user_cache("vagus-tests") / f"kernel-{local_suite()}-{key}", _build_system_image)


def _build_system_image(folder: Path) -> None:
    root = folder.with_name("root")
    options = ("--mode=root", "--variant=minbase", f"--include={','.join(_PACKAGES)}")
    run_checked([*_UNSHARE, require_program("mmdebstrap", "mmdebstrap"), *options, local_suite(), root], "mmdebstrap")
    run_checked(["chroot", root, "sh", "-ec", _SET_UP], "setting up the root")
    folder.mkdir()
    for file in ("vmlinuz", "initrd.img"):
        shutil.copy(root / file, folder)
    _pack(root, folder / "root.img")


def _libraries(name: str, extra: str) -> set[str]:
    """Return the installed distributions that `name[extra]` needs, directly or indirectly."""
    found = set()
    for needed in map(Requirement, metadata.requires(name) or ()):
        if needed.marker is None or needed.marker.evaluate({"extra": extra}):
            found |= {needed.name}.union(*(_libraries(needed.name, each) for each in needed.extras or [""]))
    return found


def _program_disk(folder: Path, extra: str) -> Path:
    tree = folder / "current"
    for name, package in PACKAGES.items():
        shutil.copytree(package, tree / "bin" / name)
    for file in {file for name in _libraries("vagus", extra) for file in metadata.files(name) or ()}:
        if ".." not in file.parts and file.suffix != ".pyc":
            (tree / "bin" / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file.locate(), tree / "bin" / file)
    for name in ("agent", "controller"):
        program = tree / f"bin/vagus-{name}"
        program.write_text(f"#!{PYTHON}\nfrom vagus_{name}.__main__ import main\nraise SystemExit(main())\n")
        program.chmod(0o755)
    shutil.copy(Path(__file__).with_name("guest.py"), tree)
    run_checked([sys.executable, "-m", "compileall", "-q", tree], "compiling the programs")
    _add_python(tree)
    run_checked(["chmod", "-R", "a+rX", tree], "chmod")
    return _pack(tree, folder / "programs.img")


def _add_python(tree: Path) -> None:
    """Make `tree` a virtual environment of the tests' own Python, because the libraries are built for that version."""
    name, home = "python{}.{}".format(*sys.version_info), Path("/usr")
    if sys.base_prefix != str(home):
        unused = shutil.ignore_patterns("site-packages", "test", "include", "share", "*.a")
        shutil.copytree(sys.base_prefix, tree / "python", symlinks=True, ignore=unused)
        run_checked([sys.executable, "-m", "compileall", "-q", tree / "python/lib" / name], "compiling Python")
        home = Path("/opt/vagus/current/python")
    for link in ("python", "python3"):
        (tree / "bin" / link).symlink_to(home / "bin" / name)
    (tree / "pyvenv.cfg").write_text(f"home = {home}/bin\ninclude-system-site-packages = false\n")
    (tree / "lib" / name).mkdir(parents=True)
    (tree / "lib" / name / "site-packages").symlink_to("../../bin")


def _pack(tree: Path, disk: Path) -> Path:
    run_checked([require_program("mkfs.ext4", "e2fsprogs"), "-q", "-d", tree, disk, "1G"], f"making {disk.name}")
    return disk
