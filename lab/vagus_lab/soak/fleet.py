"""The fleet of `scripts/soak` and its faults: a VPS and three Pis in three homes or in one, on real Tailscale.

The nodes keep their Tailscale addresses and have no firewall. There is no systemd, so the faults start what its units
would start.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Final

import msgspec

from vagus_controller.config import JoinConfig
from vagus_controller.joining.settings import TAILSCALE_NETWORKS
from vagus_lab.fleet import SHARED_KERNEL, until_healthy
from vagus_lab.harness import services
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.hosts import HERE, PORT, HostSpec, LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.soak import traffic
from vagus_lab.soak.schedule import LINE_DOWN, SHORT, FaultChoice, TimedFault, network_faults, nodes_with
from vagus_lab.tailscale.fleet import _INTERNET as TAILSCALE_SERVERS
from vagus_lab.tailscale.fleet import TailscaleLab

VPS: Final = "vps"
NODES: Final = ("pi-a", "pi-b", "pi-c", VPS)
THREE_HOMES, ONE_HOME = "three-homes", "one-home"
# The site of each node, by layout.
LAYOUTS: Final = {
    THREE_HOMES: dict(zip(NODES, ("austin", "berlin", "cairo", "frankfurt"), strict=True)),
    ONE_HOME: dict(zip(NODES, ("austin", "austin", "austin", "frankfurt"), strict=True)),
}
_ROUTERS: Final = {"austin": RouterSpec(), "berlin": RouterSpec(), "cairo": CARRIER_GRADE}
_DELAY_S: Final = 0.01
_WEBHOOK_PORT: Final = 8300
_CONTROLLER: Final = {
    **SHARED_KERNEL,
    # Return to Tailscale quickly after a repair. Otherwise the next cut would find the pair still on the backup.
    "failover": {
        "failback_hold_s": 10.0,
        "max_moves": 100_000,
        "damping": {"half_life_s": 30.0, "longest_hold_s": 10.0},
    },
    # With a URL, each notification links to its incident, which tells the judge the incident's number.
    "http": {"url": f"http://127.0.0.1:{services.HTTP_PORT}"},
    "notify": {"channel": [{"name": "owner", "url": f"json://127.0.0.1:{_WEBHOOK_PORT}/hook"}]},
}


def fault_choices(seconds: float, layout: str = THREE_HOMES) -> list[FaultChoice]:
    """Return the faults for a run of `seconds`.

    Restarts would hide memory growth. So pi-b's agent and the controller restart only in the first quarter.
    """
    anywhere = [(node,) for node in NODES]
    pis, restartable, vps = anywhere[:-1], [("pi-a",), ("pi-c",)], [(VPS,)]
    choices = [
        *network_faults(NODES),
        FaultChoice("overlay-relayed", 1, anywhere),
        FaultChoice("uplink-new-address", 1, pis, (2, 10)),
        FaultChoice("tailscaled-stop", 2, anywhere, SHORT),
        FaultChoice("tailscaled-freeze", 1, anywhere),
        FaultChoice("agent-stop", 3, restartable + vps, SHORT),
        FaultChoice("agent-kill", 2, restartable + vps, SHORT),
        # After 20 s, systemd's watchdog would restart the agent.
        FaultChoice("agent-freeze", 1, anywhere, (3, 15)),
        FaultChoice("power-cut", 1, restartable),
        FaultChoice("power-shutdown", 2, restartable),
        FaultChoice("broker-kill", 1, vps, SHORT),
        FaultChoice("controller-kill", 2, vps, SHORT, latest_start=seconds / 4),
    ]
    if layout == THREE_HOMES:
        return choices
    # The Pis share their uplink, which is the home's line.
    return [
        *(choice for choice in choices if not choice.kind.startswith("uplink-")),
        FaultChoice("uplink-down", 1, vps),
        FaultChoice(LINE_DOWN, 6, [NODES[:-1]]),
        FaultChoice("power-cut", 3, [NODES[:-1]], latest_start=seconds / 4),
    ]


class SoakLab(HomesLab, TailscaleLab):
    def __init__(self, layout: str = THREE_HOMES) -> None:
        self.site_by_node = sites = LAYOUTS[layout]
        specs = [
            HostSpec(node, site, {"broker", "controller"} if node == VPS else set()) for node, site in sites.items()
        ]
        routers = {
            site: replace(router, delay_s=_DELAY_S) for site, router in _ROUTERS.items() if site in sites.values()
        }
        super().__init__(specs, routers, controller=_CONTROLLER)
        self.webhook_log = self.dir / "webhook.jsonl"
        # Maps each active fault to the rest of its `_run_fault`.
        self.active: dict[TimedFault, Iterator[None]] = {}

    def start(self) -> None:
        # The webhook is on the controller's machine, so that no fault delays a notification after it was sent.
        self.webhook_log.touch()
        self[VPS].python(HERE / "webhook.py", _WEBHOOK_PORT, self.webhook_log, name="webhook")
        self.start_broker()
        self.start_controller()
        self.start_agents()
        until_healthy(self)
        for host in self.hosts.values():
            self._start_traffic(host)

    def _start_traffic(self, host: LabHost) -> None:
        addresses = json.dumps({name: peer.service for name, peer in self.hosts.items()})
        arguments = host.name, host.directory / "arrivals", addresses, json.dumps(self.interfaces)
        host.python(traffic.__file__, *arguments, name="traffic")

    # --- booting -----------------------------------------------------------------------------------------------------

    def _network(self, host: LabHost) -> str:
        lines = [line for line in super()._network(host).splitlines() if " dev lo" not in line]
        # Raspberry Pi OS has no pressure stall information, and a lab host would report that of the whole machine.
        hide_pressure = "[ ! -d /proc/pressure ] || mount -t tmpfs none /proc/pressure"
        return "\n".join((*lines, "nft delete table inet firewall", hide_pressure))

    def _start_overlay(self, new_hosts: Sequence[LabHost]) -> None:
        self._prepare_tailnet(new_hosts)
        for host in new_hosts:
            self.start_tailscaled(host)
            if host.service != host.overlay:
                self._log_in(host)
                host.service, host.service6 = host.overlay, host.overlay6

    def _join_settings(self) -> JoinConfig:
        networks = tuple(map(ip_network, TAILSCALE_NETWORKS))
        return msgspec.structs.replace(super()._join_settings(), service_networks=networks, keep_addresses=True)

    def _run_agent(self, host: LabHost) -> LabProcess:
        for address in (host.service, host.service6):
            host.run(["ip", "address", "replace", address, "dev", "lo"])
        self.start_names(host)
        return super()._run_agent(host)

    # --- faults ------------------------------------------------------------------------------------------------------

    def inject(self, fault: TimedFault) -> None:
        self.active[fault] = self._run_fault(fault.kind, [self[node] for node in fault.nodes])
        next(self.active[fault])

    def repair(self, fault: TimedFault) -> None:
        next(self.active.pop(fault), None)

    def _run_fault(self, kind: str, hosts: Sequence[LabHost]) -> Iterator[None]:
        """Inject a fault, yield, and repair it."""
        host = hosts[0]
        match kind.split("-", 1):
            case program, "freeze":
                host.processes[program].freeze()
                yield
                host.processes[program].thaw()
            case "tailscaled", _:
                host.processes["tailscaled"].stop()
                yield
                self.start_tailscaled(host)
            case "agent", how:
                (LabProcess.stop if how == "stop" else LabProcess.kill)(host.processes["agent"])
                _start_unit(host, "fallback", "fall-back")
                yield
                _start_unit(host, "agent", "run")
            case "power", how:
                self._power_off(hosts, cleanly=how == "shutdown")
                yield
                for each in hosts:
                    self.boot_host(each.name)
                    self._start_traffic(each)
            case "controller", _:
                self.kill_controller()
                yield
                self.start_controller()
            case "broker", _:
                self.kill_broker()
                yield
                self.start_broker()
            case "uplink" | "line", how if host.name != VPS:
                self.router(host.site).fail()
                yield
                self.router(host.site).reboot(new_address=how == "new-address")
            case _:
                self._apply_faults()
                yield
                self._apply_faults()

    def _power_off(self, hosts: Sequence[LabHost], *, cleanly: bool) -> None:
        for host in hosts:
            for program in ("agent", "tailscaled") if cleanly else ():
                host.processes[program].stop()
            # Unplug the host first. Otherwise the kernel would close its connections, which a dead machine cannot do.
            host.run(["ip", "link", "set", "wan0", "down"])
        for host in hosts:
            self.kill_host(host.name)

    def _apply_faults(self) -> float:
        """Drop packets at their receiver, before vagus' own rules see them. A sender would get an error."""
        scripts = {}
        for host in self.hosts.values():
            rules = "".join(f"{match} drop\n" for match in self._dropped_packets(host))
            chain = f"chain faults {{ type filter hook prerouting priority -1000;\n{rules}}}"
            scripts[host] = f"table inet soak\ndelete table inet soak\ntable inet soak {{\n{chain}\n}}\n"
        return self._nft(scripts)

    def _dropped_packets(self, host: LabHost) -> Iterator[str]:
        if VPS in nodes_with(self.active, "uplink-down"):
            yield "iifname wan0" if host.name == VPS else f"ip saddr {self[VPS].underlay}"
        if host.name in nodes_with(self.active, ("overlay-cut", "overlay-relayed")):
            yield f"udp dport {PORT['overlay']}"
        if host.name in nodes_with(self.active, "overlay-cut"):
            yield f"ip saddr {TAILSCALE_SERVERS}"
        for peer in self.others(host):
            for path, interface in self.interfaces.items():
                if any(fault.drops(peer.name, host.name, path) for fault in self.active):
                    yield f"iifname {interface} ip saddr {{ {peer.service}, {peer.backup} }}"
                    yield f"iifname {interface} ip6 saddr {{ {peer.service6}, {peer.backup6} }}"


def _start_unit(host: LabHost, name: str, command: str) -> None:
    """Start a command of vagus-agent unless it is running. Like systemd, this does not repair the tunnel."""
    if name not in host.processes or not host.processes[name].alive:
        argv = [*services.command("vagus-agent"), command, "--config", str(host.directory / "agent.toml")]
        host.spawn(argv, name=name, env=services.unit_environment("agent") if command == "run" else None)
