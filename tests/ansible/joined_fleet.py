"""Two booted hosts set up with the one-line installer: austin, a VPS with the controller, and tokyo, in a home."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from base_root import base_root, run_checked
from hosts import HostPlacement, Hosts, booted
from other_version import copy_source
from playbook_fleet import REPOSITORY
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.polling import until
from vagus_protocol import __version__
from wheelhouse import LOCKS, Wheelhouse, default_cache, read_lock_file

# Use these service addresses, because the fake Tailscale tunnel accepts no others.
PLACEMENTS = {
    "austin": HostPlacement("10.99.0.1", "fd99::1"),
    "tokyo": HostPlacement("10.99.0.2", "fd99::2", home="tokyo"),
}

_BUILDER = "packaging/release/build_release.py"


class JoinedFleet:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts, self.dir, self.logs = hosts, hosts.dir, hosts.logs
        self.controller = "austin"

    def run_on(self, name: str, command: str, *, fails: bool = False) -> str:
        """Run a shell command on the named host, assert its expected success or failure, and return all its output."""
        result = self.hosts[name].ssh(f"exec 2>&1; set -e; {command}", check=False, timeout_s=400)
        print(f"{name}# {command}\n{result.stdout}")  # noqa: T201
        assert (result.returncode != 0) == fails, result.stdout
        assert "Traceback" not in result.stdout
        return result.stdout

    def send(self, folder: Path, *names: str, to: str = "austin") -> None:
        """Copy the named entries of `folder` to /root on the host `to`."""
        subprocess.run(["tar", "-C", folder, "-cf", self.dir / "sent.tar", *names], check=True)
        self.hosts[to].copy(self.dir / "sent.tar", "/root/sent.tar")
        self.run_on(to, "tar -xf sent.tar && rm sent.tar")

    def send_release(self, source: Path, out: Path, *pythons: str) -> None:
        options = [item for python in pythons for item in ("--python", python)]
        # An earlier release has another layout, and so needs its own builder.
        builder = next(file for tree in (source, REPOSITORY) if (file := tree / _BUILDER).exists())
        argv = [sys.executable, "-B", builder, "--platform", "x86_64", "--out", out, "--source", source, *options]
        run_checked(argv, "scripts/build-release")
        self.send(out, *(item.name for item in out.glob("vagus-*")))

    def send_build_cache(self, out: Path, *platforms: str) -> None:
        """Give austin the packages that a build for `platforms` downloads, because the hosts have no internet access.

        A build into `out` first fills this machine's cache.
        """
        options = [item for platform in platforms for item in ("--platform", platform)]
        run_checked([REPOSITORY / "scripts/build-release", "--out", out, *options], "scripts/build-release")
        cache = default_cache()
        locks = [lock for platform in platforms for lock in LOCKS.glob(f"{platform}-*")]
        hashes = {item.sha256 for lock in locks for item in read_lock_file(lock)}
        hashes |= {note.read_text() for note in cache.glob("built/*")}
        files = [
            cache / "built",
            Wheelhouse(cache, print).tools.parents[1],
            *(cache / "files" / item for item in hashes),
        ]
        self.send(cache.parent, *(str(item.relative_to(cache.parent)) for item in files))
        self.run_on("austin", "mkdir -p /opt/vagus && mv vagus-release /opt/vagus/cache")

    def send_clone(self, folder: Path) -> None:
        """Give austin git, a repository `origin` with this source tree, and its clone `vagus`."""
        copy_source(folder / "origin", __version__)
        self.send(Path("/"), "usr/bin/git", "usr/lib/git-core")
        self.send(folder, "origin")
        self.run_on("austin", "cp -a usr/bin/git /usr/bin && cp -a usr/lib/git-core /usr/lib && git init -q origin")
        self.publish_commit()
        self.run_on("austin", "git clone -q origin vagus")

    def publish_commit(self) -> str:
        """Commit everything in `origin`, and return the abbreviated commit ID."""
        commit = "git add -A && git -c user.name=test -c user.email=test@example.org commit -qm Change"
        return self.run_on("austin", f"cd origin && {commit} && git rev-parse --short=7 HEAD").strip()

    def join(self, name: str, *options: str) -> str:
        return self.run_on(name, self.run_on(self.controller, f"vagusctl nodes add {name} {' '.join(options)}").strip())

    def upgrade_debian(self, name: str) -> None:
        """Swap the host's base system from Debian 12 to 13, as if after a dist-upgrade, an autoremove and a reboot."""
        host = self.hosts[name]
        host.ssh("sync")
        host.power_cut()
        (host.directory / "base").unlink()
        (host.directory / "base").symlink_to(base_root("trixie"))
        # Delete the files that apt installed under Debian 12. The packages are installed again from Debian 13 below.
        for folder in ("var/lib/dpkg", "var/lib/apt", "var/cache", "usr/lib/x86_64-linux-gnu", "etc/mosquitto"):
            shutil.rmtree(host.directory / "up" / folder, ignore_errors=True)
        (host.directory / "up/etc/ld.so.cache").unlink()
        host.boot()
        packages = "curl mosquitto openssl" if name == "austin" else "curl"
        options = "-y -qq --no-install-recommends -o Dpkg::Options::=--force-confnew"
        host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install {options} {packages}", timeout_s=300)
        host.reboot()
        assert "3.13" in self.run_on(name, "python3 -V; test ! -e /usr/bin/python3.11")

    def parts(self, name: str) -> list[str]:
        return json.loads(self.hosts[name].ssh("cat /opt/vagus/current/vagus-release.json").stdout)["parts"]

    def ctl_json(self, command: str):
        result = self.hosts[self.controller].ssh(f"vagusctl {command} --json", check=False)
        return json.loads(result.stdout) if result.returncode == 0 else []

    def until(self, ready: Callable[[], object]) -> None:
        until(ready, lambda: self.run_on(self.controller, "vagusctl nodes; vagusctl links"), every_s=2)

    def wait_for_versions(self, **versions: str) -> None:
        """Wait until the controller sees the nodes online with these versions, and shows a working backup path."""

        def ready() -> bool:
            online = {node["name"]: node["version"] for node in self.ctl_json("nodes") if node["online"]}
            paths = (path for pair in self.ctl_json("links") for path in pair["paths"])
            return online == versions and any(path["path"] == "backup" and path["proven"] for path in paths)

        self.until(ready)


@contextmanager
def joined_fleet(suite: str = "") -> Iterator[JoinedFleet]:
    with booted(*PLACEMENTS, suite=suite, placements=PLACEMENTS, homes={"tokyo": RouterSpec()}) as hosts:
        for host in hosts.values():
            host.ssh("cat >> /etc/hosts", input=f"{hosts['austin'].address} austin.example.org\n")
        hosts["tokyo"].ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
        yield JoinedFleet(hosts)
