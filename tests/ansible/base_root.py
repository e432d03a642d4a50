"""The Debian root file system that test hosts boot from. mmdebstrap builds it once per machine, and it is never
changed.

It is cached under ${XDG_CACHE_HOME:-~/.cache}/vagus-tests, keyed by a hash of its build options. The packages in
`DOWNLOAD_ONLY` are only downloaded into apt's cache, so that the code under test can `apt-get install` them without a
network.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from build_cache import cached, user_cache
from vagus_lab.harness.namespaces import LabError
from vagus_lab.harness.services import require_program

# The packages of a minimal Debian or Raspberry Pi OS installation, with wireguard-go instead of kernel WireGuard.
BASE_PACKAGES: Final = (
    *("systemd", "systemd-sysv", "dbus", "libpam-systemd", "openssh-server", "sudo", "ca-certificates"),
    *("python3", "python3-venv", "python3-apt", "iproute2", "procps", "nftables", "wireguard-go", "wireguard-tools"),
)
DOWNLOAD_ONLY: Final = ("mosquitto", "mosquitto-clients", "openssl", "acl", "rsync", "curl", "systemd-resolved")
SUITES: Final = ("bookworm", "trixie")

# This hook downloads the `DOWNLOAD_ONLY` packages. Its stdin is /dev/null, so that apt cannot prompt.
_DOWNLOAD_HOOK = (
    'chroot "$1" apt-get clean </dev/null && '
    f'chroot "$1" apt-get install --download-only --no-install-recommends -qq -y {" ".join(DOWNLOAD_ONLY)} </dev/null'
)
_OPTIONS: Final = (
    *("--mode=root", "--variant=minbase", f"--include={','.join(BASE_PACKAGES)}", f"--customize-hook={_DOWNLOAD_HOOK}"),
    *("--skip=cleanup/apt/lists", "--skip=cleanup/apt/cache"),
)

# Run mmdebstrap in its own namespaces, so that its /proc and /sys mounts vanish however it ends. Otherwise, deleting a
# half-built root could descend into this machine's own /proc and /sys.
_UNSHARE: Final = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")


def local_suite() -> str:
    """Return this machine's Debian suite, so that the hosts get the same Python, or else the oldest supported suite."""
    lines = Path("/etc/os-release").read_text().splitlines()
    name = next((line.partition("=")[2].strip('"') for line in lines if line.startswith("VERSION_CODENAME=")), "")
    return name if name in SUITES else SUITES[0]


def base_root(suite: str = "") -> Path:
    """Return the root directory for `suite`, which defaults to this machine's.

    The first call builds it, which takes a minute and needs the network.
    """
    suite = suite or local_suite()
    key = hashlib.sha256(repr(_OPTIONS).encode()).hexdigest()[:12]
    return cached(user_cache("vagus-tests") / f"{suite}-{key}", lambda root: _build(suite, root))


def _build(suite: str, root: Path) -> None:
    sys.stderr.write(f"building {root.name}, from which hosts boot: once on this machine, a minute\n")
    # Build at low priority, because other tests may be running.
    run_checked(
        ["nice", "-n", "10", *_UNSHARE, require_program("mmdebstrap", "mmdebstrap"), *_OPTIONS, suite, root],
        f"mmdebstrap of a {suite} root",
    )


def unpacked(suite: str, *packages: str) -> Path:
    """Return a directory with the files of these Debian packages and their dependencies. No package script is run."""
    options = ("--mode=root", "--variant=extract", f"--include={','.join(packages)}")
    argv = [*_UNSHARE, require_program("mmdebstrap", "mmdebstrap"), *options, suite]
    entry = user_cache("vagus-tests") / f"unpacked-{suite}-{hashlib.sha256(repr(options).encode()).hexdigest()[:12]}"
    return cached(entry, lambda root: run_checked([*argv, root], f"unpacking packages of {suite}"))


def run_checked(argv: Sequence[str | Path], description: str) -> None:
    """Run a local program to completion. If it fails, raise `LabError` with the end of its output."""
    result = subprocess.run(argv, check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if result.returncode != 0:
        raise LabError(f"{description} failed:\n{result.stdout[-2000:]}{result.stderr.strip()[-3000:]}")
