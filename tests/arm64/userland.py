"""Runs a Debian userland for another CPU architecture under qemu-user.

This needs root, mmdebstrap and a static qemu-user. Only a cached tar file remains afterwards: programs run in temporary
namespaces, and the machine-wide binfmt_misc registration is removed again.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from build_cache import cached, user_cache
from install_release import Refused, this_node
from wheelhouse import run


class Processor(NamedTuple):
    """qemu's name for an architecture, and the oldest CPU core that the release supports.

    Emulating the oldest core reveals code that a Pi cannot run. qemu's default core would hide such code, because it
    has every CPU feature. Debian 13 also runs ten times slower on the default core.
    """

    name: str
    core: str


# The CPUs of a Pi 4, a Pi 2 and a Pi Zero, by Debian architecture name.
PROCESSORS: Final = {
    "arm64": Processor("aarch64", "cortex-a72"),
    "armhf": Processor("arm", "cortex-a7"),
    "armel": Processor("arm", "arm1176"),
}
# The binfmt_misc rule for 32-bit ARM programs, which matches their ELF header. Debian leaves it out on ARM machines,
# although some of them cannot run such programs.
_ARM_RULE: Final = ":".join(
    (
        ":qemu-arm:M:",
        r"\x7fELF\x01\x01\x01" + r"\x00" * 9 + r"\x02\x00\x28\x00",
        r"\xff" * 7 + r"\x00" + r"\xff" * 8 + r"\xfe\xff\xff\xff",
        "{program}:F",
    )
)
_RULES: Final = Path("/usr/lib/binfmt.d")
_BINFMT: Final = Path("/proc/sys/fs/binfmt_misc")
# Use only Debian's main package repository, without the update repositories. This system is used only for tests, and
# each extra repository is one more download that can fail.
_MIRROR: Final = "http://deb.debian.org/debian"
# On Debian 13, base-files provides the top-level symlinks such as /lib.
_BASE_PACKAGES: Final = ("base-files",)


def qemu_program(processor: str, folder: Path = Path("/usr/bin")) -> Path:
    """Return the statically linked qemu, which may be missing. Since qemu 9.1, its name needs no suffix."""
    plain, suffixed = folder / f"qemu-{processor}", folder / f"qemu-{processor}-static"
    if suffixed.exists() or not plain.exists():
        return suffixed
    with plain.open("rb") as program:
        # A dynamically linked program names its loader right after the ELF headers.
        return suffixed if b"/ld-linux" in program.read(4096) else plain


def check_machine() -> None:
    if os.geteuid() != 0:
        raise Refused("emulating another processor requires root")
    missing = [name for name in ("mmdebstrap",) if shutil.which(name) is None]
    missing += [] if qemu_program("arm").exists() else ["qemu-user-static"]
    if missing:
        other = " (use qemu-user where apt has no qemu-user-static)" if "qemu-user-static" in missing else ""
        raise Refused(f"missing packages{other}: sudo apt-get install --no-install-recommends {' '.join(missing)}")


def unpack(arch: str, suite: str, packages: Sequence[str], folder: Path) -> None:
    """Extract a Debian root file system with `packages` into `folder`.

    The packages are unpacked but not configured, so there are no services and no linker cache.
    """
    names = sorted({*packages, *_BASE_PACKAGES})
    key = hashlib.sha256(" ".join(names).encode()).hexdigest()[:16]
    options = (
        "--quiet",
        "--variant=extract",
        f"--architectures={arch}",
        "--format=tar",
        f"--include={','.join(names)}",
    )
    description = f"creating a Debian {suite} root file system for {arch}"
    # mmdebstrap builds the tree in TMPDIR. Keep it out of /tmp, which is a small RAM disk on Debian 13.
    tar = cached(
        user_cache("vagus-tests") / f"userland-{arch}-{suite}-{key}.tar",
        lambda file: run(["mmdebstrap", *options, suite, file, _MIRROR], description, TMPDIR=str(file.parent)),
    )
    run(["tar", "-xf", tar, "-C", folder], f"unpacking {tar.name}")
    for name in ("proc", "sys", "dev", "run", "tmp", "root"):
        (folder / name).mkdir(exist_ok=True)


@contextmanager
def emulated(arch: str) -> Iterator[None]:
    """Make the kernel run `arch` binaries through qemu-user for the duration of the block.

    Only one caller can do this at a time. A registration that the system already has is left in place.
    """
    processor = PROCESSORS[arch].name
    name = f"vagus-{processor}"
    with qemu_program(processor).open("rb") as qemu:
        fcntl.flock(qemu, fcntl.LOCK_EX)
        mounted = not (_BINFMT / "register").exists()
        if mounted:
            run(["mount", "-t", "binfmt_misc", "binfmt_misc", _BINFMT], "mounting binfmt_misc")
        try:
            _unregister(name)
            needs_registration = not (_BINFMT / f"qemu-{processor}").exists()
            if needs_registration:
                _register(name, processor)
            try:
                yield
            finally:
                if needs_registration:
                    _unregister(name)
        finally:
            if mounted:
                run(["umount", _BINFMT], "unmounting binfmt_misc")


def binfmt_rule(processor: str, own_platform: str, folder: Path = _RULES) -> str:
    """Return the binfmt_misc rule that hands the programs of `processor` to qemu."""
    if (processor, own_platform) in (("arm", "armv7l"), ("aarch64", "aarch64")):
        # The rule would match every program of this machine, including qemu.
        raise Refused(f"cannot emulate {own_platform} on an {own_platform} machine: run these tests on another one")
    file = folder / f"qemu-{processor}.conf"
    rules = [row for row in file.read_text().splitlines() if row.startswith(":")] if file.exists() else []
    if not rules and processor != "arm":
        raise Refused(f"{file} is missing: sudo apt-get install --reinstall qemu-user-static")
    return rules[0] if rules else _ARM_RULE.format(program=qemu_program("arm"))


def _register(name: str, processor: str) -> None:
    """Register qemu with binfmt_misc. The F flag makes the kernel open qemu now, so that it works in a chroot."""
    _, _, rest = binfmt_rule(processor, this_node().platform)[1:].partition(":")
    try:
        (_BINFMT / "register").write_text(f":{name}:{rest}")
    except OSError as error:
        raise Refused(f"cannot register qemu-{processor} with binfmt_misc: {error.strerror}") from None


def _unregister(name: str) -> None:
    """Remove our binfmt_misc registration, including one left by an earlier run that was killed."""
    if (_BINFMT / name).exists():
        (_BINFMT / name).write_text("-1")


def run_in(root: Path, arch: str, command: Sequence[object], description: str) -> str:
    """Run `command` in a chroot at `root` and return its output."""
    return run([*chroot(root, arch), *command], description)


def chroot(root: Path, arch: str) -> list[str]:
    """Return the prefix that runs a command in `root`. /proc, /sys and /dev are mounted temporarily."""
    core = f"QEMU_CPU={PROCESSORS[arch].core}"
    script = (
        'mount -t proc proc "$0/proc" && mount --rbind /sys "$0/sys" && mount --rbind /dev "$0/dev" && '
        'exec chroot "$0" /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 HOME=/root TMPDIR=/tmp "$@"'
    )
    return ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", script, str(root), core]
