"""Lets a lab host run Debian's containerd, Docker and Podman, without installing them on this machine.

The programs run in their own root file system and cgroups. They share the host's network, process IDs and /run.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from base_root import unpacked
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.namespaces import LabError, LabProcess, remove_cgroup

_PACKAGES: Final = (
    *("base-files", "dash", "coreutils", "util-linux", "mount", "busybox-static", "iproute2", "iptables", "nftables"),
    *("conntrack", "containerd", "runc", "containernetworking-plugins", "docker.io", "podman", "netavark"),
    "aardvark-dns",
)
_CGROUPS: Final = Path("/sys/fs/cgroup")


def debian_files(suite: str) -> Path:
    return unpacked(suite, *_PACKAGES, *(() if suite == "bookworm" else ("docker-cli",)))


class ContainerRoot:
    """Runs shell scripts in the root. `pid` is a process in the root, as the host sees it."""

    def __init__(self, host: LabHost, files: Path, pid: str, cgroups: list[Path]) -> None:
        self.host = host
        self.files = files
        self._pid = pid
        # With cgroup v2, a process cannot join a cgroup from inside a namespace that hides its present one. So the
        # scripts join first, through the root's mounts, and then enter the cgroup namespace.
        self._join = "".join(f"echo 0 > /proc/{pid}/root{cgroup}/cgroup.procs; " for cgroup in cgroups)

    def _argv(self, script: str) -> list[str]:
        enter = f"nsenter --target {self._pid} --mount --cgroup --ipc"
        environment = "env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root"
        return ["sh", "-ec", f'{self._join}exec {enter} {environment} sh -ec "$0"', script]

    def run(self, script: str) -> str:
        return self.host.run(self._argv(script)).stdout.strip()

    def spawn(self, name: str, command: str) -> LabProcess:
        return self.host.spawn(self._argv(f"exec {command}"), name=name)

    def write(self, file: str, content: object) -> None:
        """Write a string as it is, and anything else as JSON."""
        text = content if isinstance(content, str) else json.dumps(content)
        self.host.run(self._argv(f"mkdir -p {Path(file).parent}; cat > {file}"), input=text)

    def share_cgroups(self) -> None:
        """Show the root's cgroups to the host's own programs, as those of the whole machine."""
        script = f"mount -t cgroup2 none {_CGROUPS}"
        if not (_CGROUPS / "cgroup.controllers").exists():
            script = f"mount -t tmpfs none {_CGROUPS}; cd {_CGROUPS}; mkdir systemd"
            script += "; mount -t cgroup -o name=systemd none systemd"
        self.host.run(["nsenter", "--target", self._pid, "--cgroup", "sh", "-ec", script])


@contextlib.contextmanager
def container_root(host: LabHost, suite: str, *shared: Path) -> Iterator[ContainerRoot]:
    """Provide a root that can also see the lab's directory and the folders `shared`.

    The host is powered off at the end, because only empty cgroups can be removed.
    """
    files, scratch = debian_files(suite), host.directory / "root"
    scratch.mkdir()
    parents = _parent_cgroups()
    arguments = (Path(__file__).with_suffix(".sh"), files, scratch, " ".join(parents), host.directory.parent, *shared)
    # The process waits until it has been moved to the new cgroups, which then become the top of its cgroup namespace.
    argv = ["sh", "-c", 'echo; read -r _; exec unshare --mount --cgroup --ipc sh "$@"', "sh", *map(str, arguments)]
    holder = host.popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert holder.stdin is not None
    assert holder.stdout is not None
    cgroups = [parent / f"{host.directory.parent.name}-{host.name}" for parent in parents.values()]
    try:
        holder.stdout.readline()
        for cgroup in cgroups:
            _create_cgroup(cgroup, holder.pid)
        print(file=holder.stdin, flush=True)
        pid = holder.stdout.readline().strip()
        if not pid.isdigit():
            raise LabError(f"{host.name}: no root for containers: {pid}")
        yield ContainerRoot(
            host, files, pid, [_CGROUPS / (name.removeprefix("name=") or "daemons") for name in parents]
        )
    finally:
        host.close()
        for cgroup in cgroups:
            for folder, _, _ in os.walk(cgroup, topdown=False):
                remove_cgroup(Path(folder))


def _parent_cgroups() -> dict[str, Path]:
    """Map each cgroup hierarchy to the directory in which to create a cgroup. The name of cgroup v2's is empty."""
    if (_CGROUPS / "cgroup.controllers").exists():
        return {"": _CGROUPS}
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {name: _CGROUPS / name.removeprefix("name=") / own.lstrip("/") for _, name, own in entries if name}


def _create_cgroup(cgroup: Path, pid: int) -> None:
    cgroup.mkdir()
    # A new cpuset of cgroup v1 is empty, and accepts no process.
    for name in ("cpuset.cpus", "cpuset.mems"):
        if (cgroup.parent / name).exists() and (cgroup / name).exists():
            (cgroup / name).write_text((cgroup.parent / name).read_text())
    (cgroup / "cgroup.procs").write_text(str(pid))
