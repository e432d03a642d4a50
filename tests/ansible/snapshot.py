"""Captures a host's state, so that tests can see what an installation left behind."""

from __future__ import annotations

import hashlib
import json
import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

Section = Mapping[str, str]


class HostSnapshot(NamedTuple):
    """A host's state at one moment. Each field maps the names of items, such as users or routes, to descriptions.

    `files` holds only the files that differ from the Debian system that the host first booted from.
    """

    files: Section
    users: Section
    groups: Section
    rules: Section
    routes: Section
    links: Section
    units: Section
    """Unit files with their state, and what of them runs or has failed."""
    run: Section
    """Names in /run."""
    kernel: Section
    """nftables, and the sysctls of the network."""


def differences(before: HostSnapshot, after: HostSnapshot) -> list[str]:
    """Describe each difference between two snapshots in one line. An empty list means that they are equal."""
    lines = []
    for section, old, new in zip(HostSnapshot._fields, before, after, strict=True):
        for name in sorted(old.keys() | new.keys()):
            old_value, new_value = old.get(name), new.get(name)
            if old_value is None:
                lines.append(f"{section}: {name} is new: {new_value}")
            elif new_value is None:
                lines.append(f"{section}: {name} is gone; it was {old_value}")
            elif old_value != new_value:
                lines.append(f"{section}: {name} was {old_value}, is {new_value}")
    return lines


# Files that apt and adduser change whenever anything is installed. Changes to them do not count as leftovers of vagus.
_DEBIAN_BOOKKEEPING = (
    *("files: /var/lib/dpkg/status-old ", "run: adduser ", "files: /etc/passwd ", "files: /etc/shadow "),
    *("files: /etc/group ", "files: /etc/gshadow "),
)


def left_behind(before: HostSnapshot, after: HostSnapshot) -> list[str]:
    """Return what remains of an installation after its removal, ignoring Debian's own bookkeeping."""
    return [line for line in differences(before, after) if not line.startswith(_DEBIAN_BOOKKEEPING)]


# --- files ---------------------------------------------------------------------------------------------------------

# Paths that a running system writes by itself: logs, apt's and systemd's state, and backups of passwd and similar.
_VOLATILE = (
    *("var/log", "var/cache", "var/tmp", "var/lib/apt", "var/lib/systemd", "var/lib/dbus", "root/.ansible", "tmp"),
    *("etc/passwd-", "etc/group-", "etc/shadow-", "etc/gshadow-", "etc/subuid-", "etc/subgid-", "etc/.pwd.lock"),
    *("etc/ld.so.cache", "etc/mtab", "run", "proc", "sys", "dev"),
)


def files(upper: Path, base: Path) -> dict[str, str]:
    """Describe the files in the host's writable overlayfs layer `upper` that differ from those in `base`."""
    changed = {}
    for name, entry in _walk(upper, ""):
        description = describe(entry)
        if description != describe(base / name):
            changed["/" + name] = description
    return changed


def _walk(directory: Path, name: str) -> Iterator[tuple[str, Path]]:
    for entry in sorted(os.scandir(directory), key=lambda item: item.name):
        inner = f"{name}/{entry.name}".lstrip("/")
        if inner in _VOLATILE:
            continue
        yield inner, Path(entry.path)
        if entry.is_dir(follow_symlinks=False):
            yield from _walk(Path(entry.path), inner)


def describe(path: Path) -> str:
    """Return a file's type, mode, owner and content hash, or "" if it does not exist."""
    try:
        status = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return ""
    if stat.S_ISCHR(status.st_mode) and status.st_rdev == 0:
        return "deleted"  # overlayfs marks a deleted file with a 0:0 character device
    ownership = f"{stat.filemode(status.st_mode)} {status.st_uid}:{status.st_gid}"
    if stat.S_ISLNK(status.st_mode):
        return f"link to {path.readlink()}"
    if stat.S_ISREG(status.st_mode):
        with path.open("rb") as file:
            return f"{ownership} {hashlib.file_digest(file, 'sha256').hexdigest()[:16]}"
    return ownership


# --- state collected on the host -------------------------------------------------------------------------------------

# This script runs on the host with its own Python, so that a snapshot needs only one ssh command.
COLLECT_SCRIPT = r"""
import json, os, re, subprocess
def out(*argv):
    return subprocess.run(argv, check=True, capture_output=True, text=True).stdout.splitlines()
def table(lines, sep=None):
    return {name: rest for name, _, rest in (line.strip().partition(sep or " ") for line in lines if line.strip())}
def whole(lines):
    return {re.sub(r" (expires|hoplimit|age) \S+", "", line.strip()): "there" for line in lines}
PASSING = re.compile("(user(-runtime-dir)?@|session-|systemd-|apt-|dpkg-|e2scrub|fstrim|run-|ssh@|logrotate)")
units = {name: rest for name, rest in
    (line.split(None, 1) for line in out("systemctl", "list-unit-files", "--plain", "--no-legend"))
    if not rest.startswith("transient")}
for line in out("systemctl", "list-units", "--all", "--plain", "--no-legend", "--type=service,socket,timer,mount,path"):
    name, load, active, *_ = line.split(None, 4)
    if active in ("active", "failed", "activating", "reloading") and not PASSING.match(name):
        units[name + " (loaded)"] = active
links = {}
for line in out("ip", "-o", "address"):
    _, name, family, address = line.split()[:4]
    if not address.startswith("fe80:"):
        links[name + " " + address] = family
for line in out("ip", "-o", "link"):
    links[line.split(":")[1].strip().partition("@")[0]] = "link"
net = [line for line in out("/sbin/sysctl", "-a", "--pattern", r"^net\.ipv[46]\.(conf\.[^.]+\.)?"
    r"(rp_filter|forwarding|ip_forward|ip_nonlocal_bind|src_valid_mark|accept_local|disable_ipv6|arp_\w+)$")]
print(json.dumps({
    "users": table(out("getent", "passwd"), ":"),
    "groups": table(out("getent", "group"), ":"),
    "rules": whole(out("ip", "-4", "rule") + ["-6 " + line for line in out("ip", "-6", "rule")]),
    "routes": whole(out("ip", "-4", "route", "show", "table", "all")
        + ["-6 " + line for line in out("ip", "-6", "route", "show", "table", "all") if "fe80:" not in line]),
    "links": links,
    "units": units,
    "run": {name: "there" for name in os.listdir("/run") if name not in ("user", "utmp", "initctl")},
    "kernel": table(net, " = ") | {"nftables": "\n".join(re.sub(r"packets \d+ bytes \d+", "packets", line)
        for line in out("/usr/sbin/nft", "list", "ruleset"))},
}))
"""


def parse_snapshot(output: str, upper: Path, base: Path) -> HostSnapshot:
    """Build a snapshot from `output`, the output of the `COLLECT_SCRIPT` script, and from the host's overlay files."""
    return HostSnapshot(files=files(upper, base), **json.loads(output))
