"""Debian hosts for installation tests, with a real systemd as PID 1 and real ssh access.

    with booted("vps", "tokyo", "austin") as hosts:
        hosts["tokyo"].ssh("systemctl is-system-running")
        hosts.run(["ansible-playbook", "-i", str(inventory(hosts)), "site.yml"])

The hosts use the lab's network. Each has `wan0` on the simulated internet's bridge, where `hosts.run` runs ssh and
Ansible as an operator would. No host can reach the real internet. A host whose `HostPlacement` names a home is behind
that home's router, which forwards ssh and the Tailscale stand-in's port, but no port of vagus.

By default, a stand-in replaces Tailscale: a tailscaled.service with tailscale0 (wireguard-go), Tailscale's rules, table
52, source filter and LocalAPI. Its peers' AllowedIPs include the service addresses 10.118.0.N and fd76::N, but the
installer under test must add those to `lo`. `real_tailscale=True` installs Tailscale itself instead.

Each host is a lab namespace in which systemd-nspawn boots. Its network, mounts and processes belong to a PID namespace
whose PID 1 exits when our end of a pipe closes, so nothing keeps running however the test process dies. Before the next
run, `sweep` removes the files and cgroups that a killed run left behind.
"""

from __future__ import annotations

import atexit
import json
import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from types import FrameType

import yaml

import fake_tailscale
import tailscale_real
from base_root import base_root
from snapshot import COLLECT_SCRIPT, HostSnapshot, parse_snapshot
from vagus_lab.harness import hosts as lab_hosts
from vagus_lab.harness.hosts import INTERNET, INTERNET6, PORT, HostSpec, LabHost, PathName
from vagus_lab.harness.internet import Internet
from vagus_lab.harness.namespaces import LabError, LabProcess, set_cpu_weight, start_time
from vagus_lab.harness.routers import Router, RouterSpec
from vagus_lab.harness.services import require_program
from vagus_lab.polling import DEFAULT_TIMEOUT_S

_PREFIX = "vagus-hosts-"
_SLOW_CORE = max(os.sched_getaffinity(0))

# Unlike in other lab hosts, this script does not mount a new /sys. A new /sys would hide the cgroups that nspawn needs,
# and nspawn mounts the host's /sys itself.
_INIT = """
set -e
read -r pid _ < /proc/self/stat
mount -t proc proc /proc
mount -t tmpfs -o mode=755 tmpfs /run
mount -t overlay overlay -o "lowerdir=$2/base,upperdir=$2/up,workdir=$2/work" "$2/root"
ip link set lo up
echo "$pid"
read -r _ || true
"""

# Move nspawn into the host's own cgroup in every hierarchy, so that the host's systemd can manage the subtree.
_BOOT = 'for cgroup in $1; do echo 0 > "$cgroup/cgroup.procs"; done; shift; exec "$@"'


@dataclass(frozen=True)
class HostPlacement:
    """A host's addresses and home, for tests whose inventory prescribes them. Other hosts get the lab's defaults."""

    service: str
    service6: str
    prefixes: Sequence[str] = ()
    # The home whose router the host is behind, as a key of `homes`, or "" for a host with a public address.
    home: str = ""
    # Replaces `BootedHost`, for example with an emulated machine.
    host_type: type[BootedHost] | None = None


_CUT = "table inet cut {{ chain in {{ type filter hook input priority -20; {packets} drop; }}; }}"

_NETWORK = """
sysctl -qw net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0 net.ipv6.conf.default.accept_ra=0
ip addr add {host.underlay}/16 dev wan0
ip addr add {host.underlay6}/64 dev wan0 nodad
# The same MAC address at every boot, or neighbours would not reach it until their ARP entries expire.
ip link set wan0 address 02:00:00:00:01:{host.number:02x} up
ip route add default via {INTERNET} dev wan0
ip -6 route add default via {INTERNET6} dev wan0
"""


# A script that creates a LAN behind the host, with the host as its router.
_LAN = """
ip link add lan{number} type bridge
ip addr add {address} dev lan{number}
ip link set lan{number} up
"""


class BootedHost(LabHost):
    """A host that boots a shared Debian root file system, with its own writable layer (overlayfs) on top.

    The addresses and `run` come from `LabHost`. `run` uses the host's network namespace, but this machine's files.
    `address` is the address for ssh: the host's own, or the address of the host's router.
    """

    init = _INIT
    # The exit status of `_machine_command` when the host asked for a reboot.
    reboot_status = 133
    # The factor by which all timeouts for this host are longer.
    slowdown = 1
    _cpu_factor = 0

    def __init__(self, name: str, number: int, fleet: Hosts, keys: Sequence[lab_hosts.TunnelKey]) -> None:
        super().__init__(HostSpec(name), number, fleet.dir / name, None, keys)
        self._fleet = fleet
        self._cgroups = [root / fleet.dir.name / name for root in cgroup_roots()]
        self.address = self.underlay
        self.ssh_port = 22
        self.router: Router | None = None
        if (placement := fleet.placements.get(name)) is not None:
            self.service, self.service6 = placement.service, placement.service6
            if placement.service.startswith("100."):
                self.overlay, self.overlay6 = self.service, self.service6
            self.prefixes = placement.prefixes
            if placement.home:
                self.router = fleet.routers[placement.home]
                self.router.lease(self)
                self.address = self.router.public
                self.ssh_port += sum(host.router is self.router for host in fleet.values())
        for part in ("up", "work", "root"):
            (self.directory / part).mkdir(mode=0o755)
        (self.directory / "base").symlink_to(fleet.base)

    # --- booting and power -------------------------------------------------------------------------------------------

    def boot(self) -> None:
        """Power the host on, and wait until systemd has finished booting."""
        self.power_on()
        self.wait_for_boot()

    def power_on(self) -> None:
        if self.alive:
            raise LabError(f"{self.name} is running")
        self.start()
        self.ready()
        if self.router is not None:
            self.router.plug_in(self)
        else:
            self._fleet.internet.connect([self])
            self.run(["sh", "-ec", _NETWORK.format(host=self, INTERNET=INTERNET, INTERNET6=INTERNET6)])
        for number, prefix in enumerate(self.prefixes):
            self.run(["sh", "-ec", _LAN.format(number=number, address=_first_address(prefix))])
        for cgroup in self._cgroups:
            cgroup.mkdir(parents=True, exist_ok=True)
            set_cpu_weight(cgroup.parent, len(self._fleet))
        argv = ["sh", "-c", _BOOT, "sh", " ".join(map(str, self._cgroups)), *self._machine_command()]
        if self._cpu_factor:
            self._limit_cpu()
            argv = ["taskset", "--cpu-list", str(_SLOW_CORE), *argv]
        self.spawn(argv, name="machine", env={"SYSTEMD_NSPAWN_API_VFS_WRITABLE": "network"})

    def _machine_command(self) -> list[str]:
        """Return the command that boots the system and prints its console."""
        return [
            *(
                require_program("systemd-nspawn", "systemd-container"),
                "-q",
                "-D",
                str(self.directory / "root"),
                "-M",
                self.name,
            ),
            *("--boot", "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off", "--timezone=off"),
            *("--network-namespace-path=/proc/self/ns/net", "--capability=CAP_NET_ADMIN,CAP_NET_RAW"),
            *("--console=read-only", "--kill-signal=SIGRTMIN+3"),
        ]

    def wait_for_boot(self) -> None:
        """Wait until ssh answers and systemd has no startup jobs left."""
        machine, deadline = self.processes["machine"], time.monotonic() + DEFAULT_TIMEOUT_S * self.slowdown
        while (result := self.ssh("systemctl is-system-running --wait", check=False)).returncode == 255:
            if not machine.alive or time.monotonic() > deadline:
                raise LabError(f"{self.name} does not boot: {result.stderr.strip()}\n{machine.tail()}")
            time.sleep(0.1)
        if result.stdout.strip() not in ("running", "degraded"):
            raise LabError(f"{self.name} is {result.stdout.strip() or result.stderr.strip()} after its boot")

    def slow_down(self, factor: int) -> None:
        """Limit the host to one part in `factor` of a single core from now on, also after a reboot."""
        self._cpu_factor, self.slowdown = factor, max(factor // 8, 1)
        self._limit_cpu()
        # On several cores, the tasks would race for the quota, whatever their priority.
        tree = self._cgroups[0]
        for listing in (*tree.rglob("tasks"), *tree.rglob("cgroup.threads")):
            with suppress(FileNotFoundError):
                for thread in listing.read_text().split():
                    with suppress(ProcessLookupError):
                        os.sched_setaffinity(int(thread), {_SLOW_CORE})

    def _limit_cpu(self) -> None:
        # Use the kernel's shortest quota. A longer one would freeze the host for longer, which a slow core does not.
        period_us = 1000 * self._cpu_factor
        limits = {"cpu.max": f"1000 {period_us}", "cpu.cfs_period_us": str(period_us), "cpu.cfs_quota_us": "1000"}
        files = [cgroup / name for cgroup in self._cgroups for name in limits if (cgroup / name).exists()]
        if not files:
            raise LabError(f"{self.name} has no cgroup with a CPU controller")
        for file in files:
            file.write_text(limits[file.name])

    def reboot(self) -> None:
        """Reboot with `systemctl reboot`, and return when the host is up again with fresh kernel state."""
        machine = self.processes["machine"]
        self.ssh("systemctl reboot", check=False)
        if (code := machine.wait(DEFAULT_TIMEOUT_S * self.slowdown)) != self.reboot_status:
            raise LabError(f"{self.name} did not reboot: its process ended with {code}\n{machine.tail()}")
        self.power_cut()
        self.boot()

    def power_cut(self) -> None:
        """Kill everything on the host at once, but keep its disk. `boot` powers it on again."""
        self.close()
        for cgroup in self._cgroups:
            remove_cgroups(cgroup)

    # --- commands and files over ssh ---------------------------------------------------------------------------------

    def ssh(
        self,
        command: str | Sequence[str],
        *,
        check: bool = True,
        input: str | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> subprocess.CompletedProcess[str]:
        """Run a shell command or argument list on the host as root."""
        line = command if isinstance(command, str) else shlex.join(command)
        # Reuse one ssh connection per boot of the host, because logging in costs more than most commands.
        multiplexing = (
            "-S",
            f"{self._fleet.dir}/ssh-{self.pid}",
            "-o",
            "ControlMaster=auto",
            "-o",
            "ControlPersist=yes",
        )
        options = ("-o", f"ConnectTimeout={5 * self.slowdown}", *self._fleet.ssh_options, *multiplexing)
        argv = ["ssh", *options, f"-p{self.ssh_port}", f"root@{self.address}", line]
        return self._fleet.internet.run(argv, check=check, input=input, timeout_s=timeout_s * self.slowdown)

    def write(self, path: str, text: str, mode: str = "0644", owner: str = "root:root") -> None:
        """Write a file on the host, creating its parent directories."""
        quoted_path, quoted_owner = shlex.quote(path), shlex.quote(owner)
        self.ssh(f"install -D -m {mode} /dev/stdin {quoted_path} && chown {quoted_owner} {quoted_path}", input=text)

    def copy(self, source: Path, target: str) -> None:
        """Copy a file from this machine to the host."""
        argv = ["scp", f"-qP{self.ssh_port}", *self._fleet.ssh_options, str(source), f"root@{self.address}:{target}"]
        self._fleet.internet.run(argv, timeout_s=DEFAULT_TIMEOUT_S)

    def snapshot(self) -> HostSnapshot:
        """Capture the host's files, users, rules, routes and units, for comparison with `snapshot.differences`."""
        result = self.ssh("python3 -I -", input=COLLECT_SCRIPT)
        return parse_snapshot(result.stdout, self.directory / "up", self._fleet.base)

    def logs(self, lines: int = 60) -> str:
        """Return the last lines of the host's console and journal, for the report of a failed test."""
        console = self.processes["machine"].tail() if "machine" in self.processes else "powered off"
        journal = ""
        if self.alive:
            with suppress(LabError):
                journal = self.ssh(f"journalctl -b -n {lines} -o short-monotonic --no-pager", timeout_s=20).stdout
        return f"--- {self.name}: console\n{console}\n--- {self.name}: journal\n{journal}"

    # --- setup before the first boot ---------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Write the host's identity, ssh key and Tailscale setup to its disk."""
        self._write_to_disk("etc/hostname", self.name + "\n")
        self._write_to_disk("etc/hosts", f"127.0.0.1 localhost\n::1 localhost\n127.0.1.1 {self.name}\n")
        # Leave /etc/machine-id empty, so that systemd generates a unique ID at the first boot.
        self._write_to_disk("etc/machine-id", "")
        self._write_to_disk("root/.ssh/authorized_keys", (self._fleet.dir / "id.pub").read_text())
        (self.directory / "up/root").chmod(0o700)
        # Empty resolv.conf, because the shared root file system was built with this machine's name servers in it.
        self._write_to_disk("etc/resolv.conf", "")
        # Debian's daily jobs would change files during a test that runs at midnight. An empty file masks a unit.
        for timer in ("apt-daily", "apt-daily-upgrade", "dpkg-db-backup"):
            self._write_to_disk(f"etc/systemd/system/{timer}.timer", "")
        if self.router is not None:
            self.router.forward(self.ssh_port, self, 22, "tcp")
        if self._fleet.real_tailscale:
            tailscale_real.install(self.directory / "up")
        else:
            self._prepare_standin()

    def _prepare_standin(self) -> None:
        if self.router is not None:
            if self.ssh_port != 22:
                raise LabError("the stand-in for Tailscale supports one host in a home: use real_tailscale=True")
            self.router.forward(PORT["overlay"], self, PORT["overlay"])
        peers = [host for host in self._fleet.values() if host is not self]
        for name, text in fake_tailscale.files(self, peers, {peer.name: peer.address for peer in peers}).items():
            self._write_to_disk(name, text)
        (self.directory / "up" / fake_tailscale.COMMAND).chmod(0o755)
        for name, target in fake_tailscale.LINKS.items():
            link = self.directory / "up" / name
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)

    def _write_to_disk(self, name: str, text: str) -> None:
        path = self.directory / "up" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


class Hosts(dict[str, BootedHost]):
    """The hosts of one test run, by name, and the simulated internet between them. Create it with `booted`."""

    def __init__(
        self,
        names: Sequence[str],
        suite: str,
        placements: Mapping[str, HostPlacement],
        homes: Mapping[str, RouterSpec],
        *,
        real_tailscale: bool,
    ) -> None:
        super().__init__()
        self.placements = placements
        self.real_tailscale = real_tailscale
        self.base = base_root(suite)
        self.dir = Path(tempfile.gettempdir()) / f"{_PREFIX}{secrets.token_hex(6)}"
        self.dir.mkdir(mode=0o755)
        (self.dir / "owner").write_text(json.dumps({"pid": os.getpid(), "start": start_time(os.getpid())}))
        self.internet = Internet(self.dir / "internet")
        self.routers = {name: Router(name, n, spec, self.internet) for n, (name, spec) in enumerate(homes.items(), 1)}
        self.ssh_options = ["-F", "none", "-i", str(self.dir / "id")]
        for option in ("BatchMode=yes", "ConnectTimeout=5", "LogLevel=ERROR", "StrictHostKeyChecking=no"):
            self.ssh_options += ["-o", option]
        self.ssh_options += ["-o", "UserKnownHostsFile=/dev/null"]
        self._names = names

    def build(self) -> None:
        keygen = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "vagus tests", "-f", str(self.dir / "id")]
        subprocess.run(keygen, check=True, stdin=subprocess.DEVNULL, capture_output=True)
        keys = lab_hosts.tunnel_keys(2 * len(self._names))
        for number, name in enumerate(self._names, 1):
            host_type = (name in self.placements and self.placements[name].host_type) or BootedHost
            self[name] = host_type(name, number, self, keys[2 * number - 2 : 2 * number])
        self.internet.start()
        self.internet.ready()
        self.internet.set_up()
        for router in self.routers.values():
            router.power_on()
        if self.real_tailscale:
            tailscale_real.serve(self.internet)
        for host in self.values():
            host.prepare()
            host.power_on()
        for host in self.values():
            host.wait_for_boot()
            if self.real_tailscale:
                host.ssh(tailscale_real.LOGIN)

    def run(
        self,
        argv: Sequence[str],
        *,
        check: bool = True,
        env: Mapping[str, str] | None = None,
        timeout_s: float = 600.0,
    ) -> subprocess.CompletedProcess[str]:
        """Run a local program on the simulated internet, from where it can reach the hosts.

        Each test run has its own Ansible home and ssh control sockets. Those sockets are named after the host's
        address, so parallel runs would otherwise share them.
        """
        ansible_env = {"ANSIBLE_HOME": str(self.dir / "ansible"), "ANSIBLE_SSH_CONTROL_PATH_DIR": str(self.dir / "cp")}
        return self.internet.run(argv, check=check, env=ansible_env | dict(env or {}), timeout_s=timeout_s)

    def cut(self, path: PathName, a: str, b: str) -> None:
        """Silently drop the packets of the tunnel `path` between two hosts, until `restore_links` or a reboot."""
        for here, there in ((self[a], self[b]), (self[b], self[a])):
            here.run(["nft", _CUT.format(packets=f"ip saddr {there.address} udp dport {PORT[path]}")])

    def kill_overlay(self) -> None:
        """Silently drop all overlay traffic on every host, including traffic from Tailscale's servers."""
        for packets in (f"ip saddr {INTERNET} tcp sport {{ 443, 8080 }}", f"udp dport {PORT['overlay']}"):
            for host in self.values():
                host.run(["nft", _CUT.format(packets=packets)])

    def restore_links(self) -> None:
        for host in self.values():
            host.run(["nft", "add table inet cut; delete table inet cut"])

    def logs(self) -> str:
        return "\n".join(host.logs() for host in self.values())

    def close(self) -> None:
        """Stop all hosts and routers, and delete their files. It is safe to call this more than once."""
        try:
            for host in self.values():
                host.power_cut()
            for router in self.routers.values():
                router.close()
            self.internet.close()
        finally:
            _remove(self.dir)


@contextmanager
def booted(
    *names: str,
    suite: str = "",
    placements: Mapping[str, HostPlacement] | None = None,
    homes: Mapping[str, RouterSpec] | None = None,
    real_tailscale: bool = False,
) -> Iterator[Hosts]:
    """Boot the named hosts and yield them. Everything is removed on exit, including after SIGTERM."""
    if os.geteuid() != 0:
        raise LabError("booting hosts in namespaces needs root")
    require_program("systemd-nspawn", "systemd-container")
    sweep()
    hosts = Hosts(names, suite, placements or {}, homes or {}, real_tailscale=real_tailscale)
    atexit.register(hosts.close)
    handle_sigterm = (
        threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    )
    if handle_sigterm:
        signal.signal(signal.SIGTERM, _exit_on_sigterm)
    try:
        hosts.build()
        yield hosts
    finally:
        hosts.close()
        atexit.unregister(hosts.close)
        if handle_sigterm:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def inventory(
    hosts: Hosts,
    groups: Mapping[str, Sequence[str]] | None = None,
    variables: Mapping[str, object] | None = None,
    host_variables: Mapping[str, Mapping[str, object]] | None = None,
) -> Path:
    """Write an Ansible inventory for `hosts`, with connection settings, groups and variables, and return its path."""
    common = shlex.join(hosts.ssh_options)
    host_vars = {
        name: {
            "ansible_host": host.address,
            "ansible_port": host.ssh_port,
            "ansible_user": "root",
            "ansible_ssh_common_args": common,
            "ansible_python_interpreter": "/usr/bin/python3",
            **(host_variables or {}).get(name, {}),
        }
        for name, host in hosts.items()
    }
    children = {group: {"hosts": {name: {} for name in members}} for group, members in (groups or {}).items()}
    path = hosts.dir / "inventory" / "hosts.yml"
    path.parent.mkdir(exist_ok=True)
    document = {"all": {"hosts": host_vars, "vars": dict(variables or {}), "children": children}}
    path.write_text(yaml.safe_dump(document, sort_keys=False))
    return path


def _first_address(prefix: str) -> str:
    """Return a network's first address with its prefix length, such as 192.168.30.1/24."""
    network = ip_network(prefix)
    return f"{network[1]}/{network.prefixlen}"


# --- cleanup after killed runs ---------------------------------------------------------------------------------------


def sweep() -> list[str]:
    """Remove the files and cgroups that killed test runs left behind, and return the names of those runs.

    No processes need to be stopped, because hosts die with the process that booted them.
    """
    swept = []
    for owner in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*/owner"):
        try:
            process = json.loads(owner.read_text())
        except (OSError, ValueError):
            continue  # another run is writing or has just deleted this file
        if process["start"] != start_time(process["pid"]):
            _remove(owner.parent)
            swept.append(owner.parent.name)
    return swept


def _remove(directory: Path) -> None:
    for root in cgroup_roots():
        remove_cgroups(root / directory.name)
    shutil.rmtree(directory, ignore_errors=True)


def cgroup_roots() -> list[Path]:
    """Return the cgroup hierarchies in which a host needs its own cgroup.

    With cgroup v2 there is only one. With v1, these are the hierarchies that systemd manages.
    """
    top = Path("/sys/fs/cgroup")
    if (top / "cgroup.procs").exists():
        return [top]
    return [top / name for name in ("systemd", "unified", "cpu", "memory", "pids") if (top / name).is_dir()]


def remove_cgroups(cgroup: Path) -> None:
    """Remove a tree of empty cgroups, retrying because the kernel needs a moment after the last process exits."""
    for _ in range(200):
        remaining = [Path(directory) for directory, _, _ in os.walk(cgroup, topdown=False)]
        for child in remaining:
            with suppress(OSError):
                child.rmdir()
        if not cgroup.exists():
            return
        time.sleep(0.01)


def _exit_on_sigterm(number: int, frame: FrameType | None) -> None:
    sys.exit(128 + number)


__all__ = ["BootedHost", "HostPlacement", "Hosts", "LabError", "LabProcess", "booted", "inventory", "sweep"]
