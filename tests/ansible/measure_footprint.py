"""Runs the fleets of `bench/footprint` on booted hosts. bench/footprint.py describes the measurement."""

from __future__ import annotations

import json
import os
import re
import secrets
import subprocess
import sys
import tempfile
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import fmean
from typing import Any, Final

import etcd_cluster
import footprint
import local_clients
import table
from footprint import AGENT, CONTROLLER, EXPORTER, HostRecord, Sample
from hosts import BootedHost, HostPlacement, Hosts, LabError, booted, cgroup_roots
from page_visit import visit_page
from playbook_fleet import REPOSITORY, all_proven, build_release
from sleeping import is_asleep
from usage import Usage, count_traffic, read_cgroup_usage, read_traffic
from vagus_install import discovery_inputs
from vagus_lab.harness.hosts import HERE
from vagus_lab.harness.namespaces import set_cpu_weight
from vagus_lab.harness.services import require_program
from vagus_lab.polling import PollTimeout, until
from vagus_lab.tailscale.reference import HOMES, K3S_TIMERS

_VPS, _BARE, _ETCD = "vps", "bare", "a1"
# A unit's cgroup vanishes when its process ends, but a slice keeps the CPU time. This gives each unit its own slice.
_SLICES: Final = ("/etc/systemd/system/vagus-.service.d/slice.conf", "[Service]\nSlice=system-%p.slice\n")
_OTHER_CGROUPS: Final = {
    "tailscaled": "system.slice/tailscaled.service",
    "systemd": "init.scope",
    "dbus": "system.slice/dbus.service",
    EXPORTER: "system.slice/node-exporter.service",
}
_APT: Final = "DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends"
_SET_UP: Final = f"""
{_APT} mosquitto openssl curl
tar -xf release.tar && cd vagus-*/
./install-release --release . --parts agent,etcd,controller --activate
vagus-controller setup --auto --yes
printf '\\n[load]\\nenter_per_core = 1000\\n' >>/etc/vagus/controller.toml
systemctl restart vagus-controller
"""
# The CPU, memory and disks that a container sees belong to the machine that runs the benchmark.
_IGNORE_SHARED: Final = "for name in cpu io memory oom '/dev/md*' /; do vagusctl health ignore \"$name\"; done"
_DISCOVER, _NAMES = "vagus-discover", "vagus-names"
_START_S, _INSTALL_S = 240.0, 900.0
# Seconds between the last query and the window. Tailscale pings a peer for 45 s after its pair has fallen asleep.
_QUIET_S: Final = 50.0
_STARTED_AT: Final = time.monotonic()


def _echo(text: str) -> None:
    minutes, seconds = divmod(round(time.monotonic() - _STARTED_AT), 60)
    sys.stderr.write(f"  {minutes:2}:{seconds:02} {text} (load {os.getloadavg()[0]:.1f})\n")


def _sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))


def _run(host: BootedHost, script: str) -> str:
    result = host.ssh(f"set -e\n{script}", check=False, input="", timeout_s=_INSTALL_S)
    if result.returncode:
        raise LabError(f"{host.name}: {script}\n{result.stdout[-3000:]}{result.stderr[-3000:]}")
    return result.stdout


def _read_period(file: str, pattern: str) -> float:
    """Return the number that `pattern` finds in one of the agent's files."""
    [number] = re.findall(pattern, (REPOSITORY / "agent/vagus_agent" / file).read_text(), re.MULTILINE)
    return float(number)


def _boot(stack: ExitStack, size: int) -> Hosts:
    """Boot a VPS, `size - 1` nodes that take turns in the homes, and the host without vagus."""
    sites = list(HOMES)
    names = [f"{sites[number % len(sites)]}{number // len(sites) + 1}" for number in range(size - 1)]
    homes = {name: name[0] for name in names} | {_BARE: sites[0]}
    placements = {name: HostPlacement("", "", home=home) for name, home in homes.items()}
    routers = {site: HOMES[site] for site in sites if site in homes.values()}
    hosts = stack.enter_context(booted(_VPS, *homes, placements=placements, homes=routers, real_tailscale=True))
    # With the usual weight, installations would starve the simulated internet. The agents would answer the late packets
    # with more probes, and keep the machine overloaded.
    for root in cgroup_roots():
        set_cpu_weight(root / hosts.dir.name, 1)
    return hosts


class MeasuredFleet:
    def __init__(self, hosts: Hosts, *, etcd: bool) -> None:
        self.hosts, self.vps = hosts, hosts[_VPS]
        self.members = [host for host in hosts.values() if host.name not in (_VPS, _BARE)]
        self.nodes = [host for host in self.members if not (etcd and host.name == _ETCD)]
        self.records = {_VPS: HostRecord("controller"), _BARE: HostRecord("bare")}
        self.records |= {host.name: HostRecord("etcd") for host in self.members if host not in self.nodes}
        # The nodes of a home differ in their busy half.
        for number, host in enumerate(sorted(self.nodes, key=lambda node: node.name)):
            self.records[host.name] = HostRecord("node", busy_half=number % 2)
        self.states: list[dict[str, Any]] = []
        self._discover_s = 60 * _read_period("examples/vagus-discover.timer", r"^OnUnitActiveSec=(\d+)min$")
        self._names_s = _read_period("names/wait.sh", r"^with_agent_s=(\d+)$")
        self._cgroups = {name: self._find_cgroup(name) for name in hosts}

    def _find_cgroup(self, name: str) -> Path:
        found = (file for root in cgroup_roots() for file in (root / self.hosts.dir.name / name).rglob("cgroup.events"))
        return next(file.parents[1] for file in found if file.parent.name == "system.slice")

    def _ask(self, command: str) -> Any:
        return json.loads(_run(self.vps, f"vagusctl {command} --json"))

    # --- installation ------------------------------------------------------------------------------------------------

    def set_up_controller(self, release: Path) -> None:
        """Set the VPS up, with a channel that has delivered a notification. That loads the notification library."""
        archive = self.hosts.dir / "release.tar"
        subprocess.run(["tar", "-C", release.parent, "-cf", archive, release.name], check=True)
        self.vps.copy(archive, "/root/release.tar")
        self.vps.write(*_SLICES)
        self.vps.python(HERE / "webhook.py", 8300, self.hosts.dir / "webhook.jsonl", name="webhook")
        _run(self.vps, _SET_UP)
        until(lambda: self._ask("nodes"), "the controller knows its own node", every_s=2, ignoring=(LabError,))
        _run(self.vps, _IGNORE_SHARED)
        _run(self.vps, "echo json://127.0.0.1:8300 | vagusctl notify add phone; vagusctl notify test phone")

    def join(self, host: BootedHost, lines: ThreadPoolExecutor) -> Future[str]:
        """Start the host's join line, and return once its agent runs. The line then only waits for the paths."""
        host.write(*_SLICES)
        line = _run(self.vps, f"vagusctl nodes add {host.name} --site {host.name[0]}").strip()
        joined = lines.submit(_run, host, f"renice -n 19 $$\n{_APT} curl\n{line}")
        until(lambda: joined.done() or AGENT in self._read_units(host.name), host.logs, _INSTALL_S, every_s=1)
        return joined

    def start_counting(self) -> None:
        """Count the traffic, and start node_exporter in each home. Stop the timer that `time_discovery` covers."""
        program = Path(require_program(local_clients.EXPORTER_COMMAND[0], "prometheus-node-exporter"))
        for host in {node.router: node for node in self.nodes}.values():
            host.copy(program, "/usr/bin")
            host.ssh(["systemd-run", "--unit=node-exporter", *local_clients.EXPORTER_COMMAND])
            host.python(local_clients.__file__, "scrape", name="scraper")
        for host in self.hosts.values():
            count_traffic(host)
        for host in (self.vps, *self.members):
            _run(host, f"systemctl stop {_DISCOVER}.timer")

    def count_unproven(self) -> int:
        size = len(self.members) + 1
        return size * (size - 1) // 2 - sum(all_proven([pair]) for pair in self._ask("links"))

    def count_asleep(self) -> int:
        return sum(map(is_asleep, self._ask("links")))

    # --- measuring ---------------------------------------------------------------------------------------------------

    def _read_units(self, name: str) -> dict[str, Usage]:
        root = self._cgroups[name]
        slices = root.glob("system.slice/system-vagus.slice/*.slice")
        cgroups = {path.stem.removeprefix("system-"): path for path in slices}
        cgroups |= {unit: root / path for unit, path in _OTHER_CGROUPS.items()}
        return {unit: read_cgroup_usage(path) for unit, path in cgroups.items() if path.exists()}

    def take_samples(self) -> None:
        """Read every host's totals from outside, because ssh would add to its traffic and wake its agent."""
        for name, host in self.hosts.items():
            self.records[name].samples.append(Sample(time.monotonic(), self._read_units(name), read_traffic(host)))

    def connect_locally(self, half: int | None) -> None:
        """Make local connections on the nodes whose busy half this is, and on no others."""
        for host in self.nodes:
            if (running := host.processes.pop("connections", None)) is not None:
                if not running.alive:
                    raise LabError(f"{host.name}: the local connections have stopped:\n{running.tail()}")
                running.kill()
            if self.records[host.name].busy_half == half:
                host.python(local_clients.__file__, "connect", name="connections")

    def note_state(self) -> None:
        """Record what shows whether the fleet is idle."""
        statuses = [json.loads(_run(host, "tailscale status --json")) for host in self.nodes]
        incidents = [incident["title"] for incident in self._ask("incidents")]
        for title in incidents:
            _echo(f"open incident among {len(self.members) + 1} nodes: {title}")
        active = fmean(sum(peer["Active"] for peer in status["Peer"].values()) for status in statuses)
        counts = {"asleep": self.count_asleep(), "unproven": self.count_unproven()}
        self.states.append({"active_peers": active, "incidents": incidents, **counts})

    def count_events(self, since: float) -> int:
        """Print and count the events after the Unix time `since`. They explain a fleet that was not idle."""
        events = [event for event in self._ask("events --limit 200") if event["at"] >= since]
        for event in reversed(events):
            _echo(f"event among {len(self.members) + 1} nodes: {event['subject']}: {event['text']}")
        return len(events)

    def _cpu_s(self, host: BootedHost, unit: str) -> float:
        usage = self._read_units(host.name).get(unit)
        return usage.cpu_s if usage else 0.0

    def time_names(self) -> None:
        """Time the rare periodic run of vagus-names. This also restarts its period, so the window holds no such run.

        A change of the hosts file causes one run within 5 s, and another, like the periodic one, 15 s later.
        """
        changed_at, before = {}, {}
        for host in self.members:
            _run(host, "touch /etc/hosts")
            changed_at[host] = time.monotonic()
        for host in self.members:
            _sleep_until(changed_at[host] + 12)
            before[host] = self._cpu_s(host, _NAMES)
        for host in self.members:
            _sleep_until(changed_at[host] + 28)
            cpu_s = self._cpu_s(host, _NAMES) - before[host]
            self.records[host.name].rare_percent[_NAMES] = 100 * cpu_s / self._names_s

    def time_discovery(self) -> None:
        """Time discovery's periodic check and its rare full run, on one node of each role."""

        def run(host: BootedHost) -> float:
            before = self._cpu_s(host, _DISCOVER)
            _run(host, f"systemctl reset-failed; systemctl start {_DISCOVER}")
            return self._cpu_s(host, _DISCOVER) - before

        for role, host in {self.records[host.name].role: host for host in self.members}.items():
            # The first run may still change something, and only a run without changes records its inputs.
            run(host)
            _run(host, f"rm -f {discovery_inputs.FILE}")
            full_s, check_s = run(host), fmean(run(host) for _ in range(3))
            percent = 100 * (full_s / discovery_inputs.MAX_AGE_S + check_s / self._discover_s)
            for record in self.records.values():
                if record.role == role:
                    record.rare_percent[_DISCOVER] = percent

    def use_controller(self) -> dict[str, float]:
        """Return the controller's resident MB after each of two features that load code on demand."""
        password = secrets.token_hex(12)
        _run(self.vps, f"echo {password} | vagus-controller users set-password operator")
        visit_page("http://127.0.0.1:8118", password, self._ask("links")[0]["name"], network_of=self.vps.pid)
        after_page = self._read_units(_VPS)[CONTROLLER].resident_mb
        _run(self.vps, "echo http://127.0.0.1:8118/healthz | vagusctl heartbeat set; vagusctl heartbeat test")
        after_heartbeat = self._read_units(_VPS)[CONTROLLER].resident_mb
        return {"after the page has been used": after_page, "with a heartbeat too": after_heartbeat}


def _install(stack: ExitStack, release: Path, size: int, *, etcd: bool) -> MeasuredFleet:
    _echo(f"booting {size + 1} hosts")
    fleet = MeasuredFleet(_boot(stack, size), etcd=etcd)
    if etcd:
        member = fleet.hosts[_ETCD]
        member.service = member.ssh("tailscale ip -4").stdout.strip()
        stack.enter_context(etcd_cluster.running_cluster(member, options=(*K3S_TIMERS, "--unsafe-no-fsync")))
    _echo("setting up the controller")
    fleet.set_up_controller(release)
    _echo("joining the nodes")
    # An installation spends part of its time on its download, so two for each core keep the machine busy.
    with ThreadPoolExecutor(size) as lines, ThreadPoolExecutor(2 * (os.cpu_count() or 1)) as pool:
        for joined in list(pool.map(lambda host: fleet.join(host, lines), fleet.members)):
            joined.result()
    return fleet


def _wait_for_sleep(fleets: list[MeasuredFleet], longest_s: float) -> None:
    """Wait until each fleet of more than five nodes has sleeping pairs, and their number no longer grows."""
    deadline, large = time.monotonic() + longest_s, [fleet for fleet in fleets if len(fleet.members) >= 5]
    before = [0] * len(large)
    while time.monotonic() < deadline:
        counts = [fleet.count_asleep() for fleet in large]
        if all(0 < count <= earlier for count, earlier in zip(counts, before, strict=True)):
            return
        _echo(f"sleeping pairs: {', '.join(map(str, counts))}")
        before = counts
        time.sleep(15)


def _measure(fleets: list[MeasuredFleet], settle_s: float, seconds: float) -> None:
    _echo("waiting until both paths of every pair are proven")
    for fleet in fleets:
        fleet.start_counting()
    # The output counts the pairs that stay unproven, so the run can go on.
    with suppress(PollTimeout):
        until(lambda: not any(fleet.count_unproven() for fleet in fleets), "proven paths", _START_S, every_s=5)
    _echo(f"settling for {settle_s:.0f} s")
    settled_at = time.monotonic() + settle_s
    with ThreadPoolExecutor() as pool:
        list(pool.map(MeasuredFleet.time_names, fleets))
    _sleep_until(settled_at - _QUIET_S - 15)
    _wait_for_sleep(fleets, settle_s / 2)
    for fleet in fleets:
        fleet.note_state()
    time.sleep(min(_QUIET_S, settle_s))
    _echo(f"measuring for {seconds:.0f} s")
    started_at = time.monotonic()
    for number, half in enumerate((0, 1, None)):
        _sleep_until(started_at + number * seconds / 2)
        for fleet in fleets:
            fleet.take_samples()
        for fleet in fleets:
            fleet.connect_locally(half)


def main() -> None:
    options = footprint.parse_options()
    with ExitStack() as stack:
        _echo("building a release")
        release = build_release(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        # Installing 18 nodes overloads two cores for some minutes, so no other installation runs beside or after it.
        by_size = sorted(options.sizes.items(), key=lambda item: item[1])
        fleets = {part: _install(stack, release, size, etcd=part == "large") for part, size in by_size}
        _measure(list(fleets.values()), options.settle, options.seconds)
        conditions = {"seconds": options.seconds, "load": os.getloadavg()[0]}
        since = time.time() - options.seconds
        _echo("timing discovery")
        figures = {}
        for part, fleet in fleets.items():
            fleet.note_state()
            conditions["events"] = fleet.count_events(since)
            fleet.time_discovery()
            figures[part] = footprint.summarize(list(fleet.records.values())) | conditions | {"states": fleet.states}
        footprint.show(figures.values())
        sys.stdout.flush()
        table.write(options.json, figures)
        largest = max(options.sizes, key=options.sizes.get)
        in_use = figures[largest]["controller_mb_in_use"] = fleets[largest].use_controller()
        rows = [[when, f"{mb:.1f}"] for when, mb in in_use.items()]
        table.show(f"The controller of {options.sizes[largest]} nodes", ["", "resident MB"], rows)
        table.write(options.json, figures)
    _echo("done")


if __name__ == "__main__":
    main()
