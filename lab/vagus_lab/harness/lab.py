"""The lab: hosts, a simulated internet, two real tunnels, the services on top, and fault injection.

    internet: a bridge, 198.18.255.254/16           its nftables table applies cuts and packet loss
      └ wan0      198.18.0.N, 2001:db8::N           underlay, default route to the internet (so that leaks show)
    host N
      ├ lo        10.118.0.N/32, fd76::N/128        service address: both tunnels carry it
      ├ tailscale0  100.64.0.N, fd7a:115c:a1e0::N   overlay: wireguard-go, UDP 41641, peers in table 52
      └ wg0       10.60.0.N/16, fd60::N/64          backup: wireguard-go, UDP 51820

The lab does not route the service addresses unless `static_routes` is set; that is the agent's job.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any, Self

from vagus_demo import forward
from vagus_lab.api_client import call_api
from vagus_lab.harness import hosts, services, tailscale_rules
from vagus_lab.harness.hosts import HERE, INTERFACE, NETWORKS, PORT, HostSpec, LabHost, PathName
from vagus_lab.harness.internet import MAX_HOSTS, Internet, PathFlow, relay_port, relay_script
from vagus_lab.harness.namespaces import LabError, LabProcess, cpu_cgroups, remove_cgroup, set_cpu_weight, start_time
from vagus_lab.harness.services import Settings, merge
from vagus_lab.polling import DEFAULT_TIMEOUT_S, PollTimeout, until

_PREFIX = "vagus-lab-"
_PROGRAMS = {"unshare": "util-linux", "ip": "iproute2", "nft": "nftables", "wireguard-go": "wireguard-go"} | {
    "wg": "wireguard-tools"
}


class Lab:
    """A context manager that builds hosts and tunnels on entry and removes everything on exit.

    - `static_routes` routes the service addresses over the overlay, so that no agent is needed.
    - `agent` and `controller` are settings to merge into the configuration of every agent and of the controller.
    - `tls` makes the agents and the controller connect to the broker with TLS.
    - `fair_cpu` gives each host its own CPU cgroup, if this machine permits that. A busy process then starves only its
      own host.
    - `cgnat` makes the hosts use their overlay addresses, in 100.64.0.0/10, as service addresses.
    """

    interfaces: Mapping[PathName, str] = INTERFACE

    def __init__(
        self,
        specs: Sequence[HostSpec],
        *,
        ipv6: bool = True,
        static_routes: bool = False,
        tls: bool = False,
        fair_cpu: bool = True,
        cgnat: bool = False,
        agent: Settings | None = None,
        controller: Settings | None = None,
    ) -> None:
        names = [spec.name for spec in specs]
        if len(set(names)) != len(names) or not 0 < len(names) <= MAX_HOSTS:
            raise LabError(f"expected 1 to {MAX_HOSTS} hosts with unique names, got {names}")
        self.ipv6 = ipv6
        self.tls = tls
        self.hosts: dict[str, LabHost] = {}
        self.urls: dict[str, str] = {}
        self.token = secrets.token_urlsafe(24)
        # The web page password of the user `operator`.
        self.password = secrets.token_urlsafe(9)
        self.fleet_key = secrets.token_bytes(32)
        self.passwords = {name: secrets.token_urlsafe(12) for name in (*names, "controller")}
        self._specs = tuple(specs)
        self._static_routes = static_routes
        self._agent_settings = agent or {}
        self._controller_settings = controller or {}
        self._cut: set[PathFlow] = set()
        self._loss: dict[PathFlow, float] = {}
        self._narrow: dict[PathFlow, int] = {}
        self._relayed: set[tuple[str, str]] = set()
        self._cut_since: dict[tuple[str, str], float] = {}
        self._overlay_off: set[str] = set()
        # The access rules that the stand-in for Tailscale's API reports, or None for the default policy. The overlay
        # itself does not apply them.
        self.filter_rules: list[object] | None = None
        self._etcd_flags: dict[str, tuple[str, ...]] = {}
        self._cgnat = cgnat
        self._drop_lifted: set[str] = set()
        self._lock = threading.RLock()
        # Maps each published URL to the process that forwards its connections to a host.
        self._forwards: dict[str, subprocess.Popen[bytes]] = {}
        root = cpu_cgroups() if fair_cpu else None
        self.dir = Path(tempfile.gettempdir()) / f"{_PREFIX}{secrets.token_hex(6)}"
        self._cgroup = root / self.dir.name if root is not None else None
        self._old_sigterm: Any = None

    # --- setup and teardown ------------------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        if os.geteuid() != 0:
            raise LabError("the lab needs root to create network namespaces")
        for program, package in _PROGRAMS.items():
            services.require_program(program, package)
        sweep()
        self.dir.mkdir(mode=0o755)
        (self.dir / "owner").write_text(json.dumps({"pid": os.getpid(), "start": start_time(os.getpid())}))
        self.internet = Internet(self.dir / "internet", self._cgroup and self._cgroup / "internet")
        atexit.register(self.close)
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            self._old_sigterm = signal.signal(signal.SIGTERM, _exit_on_sigterm)
        try:
            self._build()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Tear the lab down. This method is idempotent.

        Each host's PID 1 is killed, so no process in a host can survive.
        """
        if not self.dir.exists():
            return
        atexit.unregister(self.close)
        for url in [*self._forwards]:
            self.unpublish(url)
        # The callbacks run in reverse order, and each one runs even if an earlier one fails.
        with contextlib.ExitStack() as stack:
            stack.callback(self._remove_files)
            if self._cgroup is not None:
                stack.callback(remove_cgroup, self._cgroup)
            for host in (self.internet, *reversed(self.hosts.values())):
                stack.callback(host.close)

    def _remove_files(self) -> None:
        if os.environ.get("VAGUS_LAB_KEEP"):
            (self.dir / "owner").unlink()
        else:
            shutil.rmtree(self.dir, ignore_errors=True)
        if self._old_sigterm is not None:
            signal.signal(signal.SIGTERM, self._old_sigterm)
            self._old_sigterm = None

    def _build(self) -> None:
        keys = hosts.tunnel_keys(2 * len(self._specs))
        for number, spec in enumerate(self._specs, 1):
            cgroup = self._cgroup / spec.name if self._cgroup is not None else None
            own = keys[2 * number - 2 : 2 * number]
            self.hosts[spec.name] = LabHost(spec, number, self.dir / spec.name, cgroup, own, cgnat=self._cgnat)
        self.internet.start()
        for host in self.hosts.values():
            host.start()
        if self._cgroup is not None:
            set_cpu_weight(self._cgroup, int(os.environ.get("VAGUS_LAB_WEIGHT", "1")))
        self.internet.ready()
        self.internet.set_up()
        if self._cgnat:
            self.internet.guard(*NETWORKS["overlay"])
        for host in self.hosts.values():
            host.ready()
        self._set_up(tuple(self.hosts.values()))

    def _set_up(self, new_hosts: Sequence[LabHost]) -> None:
        """Connect running hosts to the internet and bring up their tunnels, in parallel."""
        self.internet.connect(new_hosts)
        for host in new_hosts:
            for path in INTERFACE:
                host.start_tunnel(path)
            self._write_localapi(host)
        self._shell(
            (
                host,
                "\n".join((self._network(host), *(self._tunnel(host, path) for path in INTERFACE))),
            )
            for host in new_hosts
        )
        if self._static_routes:
            self.static_routes("overlay", *(host.name for host in new_hosts))
        for host in new_hosts:
            socket_path, state = "/run/tailscale/tailscaled.sock", self._localapi_file(host)
            host.python(HERE / "localapi_standin.py", socket_path, state, name="localapi")

    def _network(self, host: LabHost) -> str:
        return hosts.network_script(host, self.ipv6, cgnat_drop=host.name not in self._drop_lifted)

    def _tunnel(self, host: LabHost, path: PathName) -> str:
        script = hosts.tunnel_script(host, self.others(host), path, self.ipv6, self._endpoint)
        if path == "overlay" and (relay_ports := self._relay_ports(host)):
            return f"{relay_script(relay_ports)}\n{script}"
        return script

    @staticmethod
    def _shell(scripts: Iterable[tuple[LabHost, str]]) -> None:
        """Run a shell script in each host, in parallel."""
        running = [
            (host, host.popen(["sh", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT))
            for host, script in scripts
        ]
        for host, child in running:
            out, _ = child.communicate(timeout=DEFAULT_TIMEOUT_S)
            if child.returncode != 0:
                raise LabError(f"{host.name}: set-up: {out.strip()[:2000]}")

    def logs(self, lines: int = 30) -> str:
        """Return the last lines of every log, for the report of a failed test."""
        parts = []
        for log in sorted(self.dir.glob("*/*.log")):
            if log.stat().st_size:
                tail = "\n".join(log.read_text(errors="replace").splitlines()[-lines:])
                parts.append(f"--- {log.parent.name}/{log.name}\n{tail}")
        return "\n".join(parts)

    # --- hosts by name -----------------------------------------------------------------------------------------------

    def __getitem__(self, name: str) -> LabHost:
        try:
            return self.hosts[name]
        except KeyError:
            raise LabError(f"no host {name!r}; there are {', '.join(self.hosts)}") from None

    def process(self, host: str, name: str) -> LabProcess:
        """Return the host's process called `name`, such as "agent", "mosquitto" or "wireguard-overlay"."""
        process = self[host].processes.get(name)
        if process is None:
            raise LabError(f"{host} runs no {name!r}; it runs {', '.join(self[host].processes)}")
        return process

    def others(self, host: LabHost) -> list[LabHost]:
        return [peer for peer in self.hosts.values() if peer is not host]

    def with_role(self, role: str) -> list[LabHost]:
        return [host for host in self.hosts.values() if role in host.roles]

    def host_with_role(self, role: str) -> LabHost:
        """Return the only host with `role`. Raise `LabError` unless there is exactly one."""
        matching = self.with_role(role)
        if len(matching) != 1:
            raise LabError(f"exactly one host with role {role!r} is needed; there are {len(matching)}")
        return matching[0]

    def _select(self, names: Sequence[str]) -> list[LabHost]:
        return [self[name] for name in names] if names else list(self.hosts.values())

    def _pairs(self, a: str | None, b: str | None) -> list[tuple[str, str]]:
        """Return the pair of `a` and `b`, all pairs of `a` if `b` is None, or every pair if `a` is None."""
        if a is None:
            return [_pair(x, y) for x in self.hosts for y in self.hosts if x < y]
        if b is None:
            return [_pair(a, other.name) for other in self.others(self[a])]
        if self[a] is self[b]:
            raise LabError(f"a pair needs two different hosts, not {a} twice")
        return [_pair(a, b)]

    # --- network faults ----------------------------------------------------------------------------------------------

    def cut(self, path: PathName, a: str | None = None, b: str | None = None, *, one_way: bool = False) -> float:
        """Silently drop all packets of `path` for one pair, for all pairs of `a`, or for every pair.

        With `one_way`, drop only packets from `a` to `b`. All pairs are cut in one transaction. Return the monotonic
        time a few milliseconds before the cut took effect.
        """
        flows = self._flows(path, a, b, one_way)
        return self._change_faults(lambda: self._cut.update(flows))

    def loss(
        self, path: PathName, share: float, a: str | None = None, b: str | None = None, *, one_way: bool = False
    ) -> float:
        """Drop a random fraction `share` (0 to 1) of the packets of `path` in each direction. 0 ends the loss."""
        flows = self._flows(path, a, b, one_way)

        def change() -> None:
            for flow in flows:
                self._loss.pop(flow, None)
                if share > 0:
                    self._loss[flow] = share

        return self._change_faults(change)

    def narrow(
        self, path: PathName, size: int, a: str | None = None, b: str | None = None, *, one_way: bool = False
    ) -> float:
        """Create an MTU black hole: silently drop the packets of `path` that are larger than `size` bytes.

        `size` includes the tunnel's headers.
        """
        flows = self._flows(path, a, b, one_way)
        return self._change_faults(lambda: self._narrow.update(dict.fromkeys(flows, size)))

    def restore(self, path: PathName = "overlay", a: str | None = None, b: str | None = None) -> float:
        """End all cuts, losses, black holes and relaying on `path` for one pair, all pairs of `a`, or every pair."""
        flows = self._flows(path, a, b, False)
        if path == "overlay":
            self._repoint([pair for pair in self._pairs(a, b) if pair in self._relayed], to_relay=False)

        def change() -> None:
            self._cut.difference_update(flows)
            for flow in flows:
                self._loss.pop(flow, None)
                self._narrow.pop(flow, None)

        return self._change_faults(change)

    def degrade(
        self,
        a: str | None = None,
        b: str | None = None,
        *,
        delay_s: float = 0.15,
        jitter_s: float = 0.03,
        loss: float = 0.0,
    ) -> None:
        """Send the selected pairs' overlay traffic through a relay, as Tailscale does with DERP.

        Delay, jitter and loss apply to each direction.
        """
        pairs = self._pairs(a, b)
        for x, y in pairs:
            ends = [self._overlay_endpoint(self[name]) for name in (x, y)]
            self.internet.relay(self[x], self[y], ends, delay_s, jitter_s, loss)
        self._repoint(pairs, to_relay=True)

    def _overlay_endpoint(self, host: LabHost) -> tuple[str, int]:
        """Return the public address and port of the host's overlay tunnel."""
        return host.underlay, PORT["overlay"]

    def _endpoint(self, host: LabHost, peer: LabHost, path: PathName) -> str:
        return f"{peer.underlay}:{PORT[path]}"

    def _relay_ports(self, host: LabHost) -> dict[str, int]:
        """Map the overlay endpoint of each of the host's relayed peers to the relay's port for that peer."""
        relayed = (peer for peer in self.others(host) if _pair(host.name, peer.name) in self._relayed)
        return {self._endpoint(host, peer, "overlay"): relay_port(host, peer) for peer in relayed}

    def _repoint(self, pairs: Sequence[tuple[str, str]], *, to_relay: bool) -> None:
        """Send the overlay packets of `pairs` through the relay, or directly to the peer's current endpoint."""
        with self._lock:
            if to_relay:
                self._relayed.update(pairs)
            else:
                self._relayed.difference_update(pairs)
                # Stop the relay first. Otherwise WireGuard would take a late packet's source for the peer's endpoint.
                for a, b in pairs:
                    self.internet.stop_relay(self[a], self[b])
            scripts: dict[str, list[str]] = {}
            for host, peer in ((self[a], self[b]) for x, y in pairs for a, b in ((x, y), (y, x))):
                if not host.alive:
                    continue
                lines = scripts.setdefault(host.name, [relay_script(self._relay_ports(host))])
                if host.name not in self._overlay_off:
                    key, endpoint = peer.key["overlay"].public, self._endpoint(host, peer, "overlay")
                    lines.append(f"wg set tailscale0 peer {key} endpoint {endpoint}")
            self._shell((self[name], "\n".join(lines)) for name, lines in scripts.items())
            self._write_localapis()

    def _flows(self, path: PathName, a: str | None, b: str | None, one_way: bool) -> list[PathFlow]:
        if path not in INTERFACE:
            raise LabError(f"no path {path!r}; there are {', '.join(INTERFACE)}")
        pairs = self._pairs(a, b)
        if one_way:
            if a is None:
                raise LabError("a one-way fault needs a source host")
            return [PathFlow(path, self[a], self[y if x == a else x]) for x, y in pairs]
        return [PathFlow(path, self[x], self[y]) for pair in pairs for x, y in (pair, pair[::-1])]

    def _change_faults(self, change: Callable[[], None]) -> float:
        with self._lock:
            change()
            timestamp = self._apply_faults()
            cut = {_pair(flow.src.name, flow.dst.name) for flow in self._cut if flow.path == "overlay"}
            self._cut_since = {pair: self._cut_since.get(pair, timestamp) for pair in cut}
            self._write_localapis()
            return timestamp

    def _apply_faults(self) -> float:
        return self.internet.filter(self._cut, self._loss, self._narrow)

    def static_routes(self, path: PathName, *names: str) -> None:
        """Add static routes over `path` to all peers' service addresses, on the hosts `names` (default: all)."""
        self._shell(
            (host, hosts.ip_batch(hosts.service_routes(host, self.others(host), path, self.ipv6)))
            for host in self._select(names)
        )

    def kill_overlay(self, name: str) -> float:
        """Kill the host's overlay daemon, which removes its interface and routes. Return the monotonic time."""
        timestamp = time.monotonic()
        self.process(name, "wireguard-overlay").kill()
        self._overlay_off.add(name)
        self._write_localapi(self[name])
        return timestamp

    def end_tailscale(self, name: str, mode: tailscale_rules.EndMode) -> float:
        """Simulate that Tailscale is stopped, killed or logged out on the host `name`.

        The host is left with the same routes and rules as after the real event. Return the monotonic time.
        `restart_overlay` restores the overlay.
        """
        timestamp, script = time.monotonic(), ""
        if mode == "logged out":
            script = tailscale_rules.log_out_script(self.ipv6)
        else:
            timestamp = self.kill_overlay(name)
        if mode == "stopped":
            script = tailscale_rules.rules_script("del", self.ipv6)
        if mode != "killed":
            script += "\n" + tailscale_rules.no_filter_script()
        self._shell([(self[name], script)])
        self._overlay_off.add(name)
        self._write_localapi(self[name])
        return timestamp

    def set_cgnat_drop(self, drop: bool, *names: str) -> None:
        """Add or remove Tailscale's rule that drops 100.64.0.0/10 on other interfaces, on `names` (default: all)."""
        selected = self._select(names)
        for host in selected:
            (self._drop_lifted.discard if drop else self._drop_lifted.add)(host.name)
        self._shell((host, tailscale_rules.filter_script(drop=drop)) for host in selected)

    def restart_overlay(self, name: str) -> float:
        host = self[name]
        if not self.process(name, "wireguard-overlay").alive:
            host.start_tunnel("overlay")
        rules = tailscale_rules.rules_script("add", self.ipv6)
        chain = tailscale_rules.filter_script(drop=name not in self._drop_lifted)
        self._shell([(host, "\n".join((self._tunnel(host, "overlay"), rules, chain)))])
        if self._static_routes:
            self.static_routes("overlay", name)
        self._overlay_off.discard(name)
        self._write_localapi(host)
        return time.monotonic()

    def leaks(self) -> int:
        """Return how many packets to service addresses have left a host unencrypted since the lab was built."""
        return self.internet.leaks()

    # --- host faults -------------------------------------------------------------------------------------------------

    def kill_host(self, name: str) -> float:
        """Simulate a power cut: kill everything in the host but keep its directory. Return the monotonic time."""
        timestamp = time.monotonic()
        self[name].close()
        return timestamp

    def boot_host(self, name: str) -> None:
        """Boot a killed host with its tunnels, broker and agent. Its etcd member has lost its data and stays down."""
        host = self[name]
        if host.alive:
            raise LabError(f"{name} is running")
        host.start()
        host.ready()
        self._overlay_off.discard(name)
        self._set_up([host])
        if (host.directory / "broker").exists():
            self.start_broker()
        if (host.directory / "agent.toml").exists():
            self._run_agent(host)

    # --- the Tailscale stand-in --------------------------------------------------------------------------------------

    @staticmethod
    def _localapi_file(host: LabHost) -> Path:
        return host.directory / "localapi.json"

    def _write_localapis(self) -> None:
        for host in self.hosts.values():
            self._write_localapi(host)

    def _write_localapi(self, host: LabHost) -> None:
        """Write the overlay's current state to the JSON file from which the host's fake Tailscale API answers."""
        families = 2 if self.ipv6 else 1
        own = [host.overlay, host.overlay6][:families]
        routes = [f"{host.service}/32", f"{host.service6}/128"][:families]
        peers = []
        for peer in self.others(host):
            pair = _pair(host.name, peer.name)
            ips = [peer.overlay, peer.overlay6][:families]
            relayed = pair in self._relayed
            peers.append(
                {
                    "name": peer.name,
                    "ips": ips,
                    "routes": [f"{peer.service}/32", f"{peer.service6}/128"][:families],
                    "key": peer.key["overlay"].public_hex,
                    "path": "relay" if relayed else "cut" if pair in self._cut_since else "direct",
                    "endpoint": "" if relayed else self._endpoint(host, peer, "overlay"),
                    "since": self._cut_since.get(pair, 0.0),
                }
            )
        state = {
            "backend": "Stopped" if host.name in self._overlay_off else "Running",
            "self": {"HostName": host.name, "TailscaleIPs": own, "AllowedIPs": [*own, *routes]},
            "prefs": {"RouteAll": True, "AdvertiseRoutes": routes},
            "peers": peers,
            "rules": self.filter_rules,
        }
        target = self._localapi_file(host)
        staging = target.with_suffix(".new")
        staging.write_text(json.dumps(state))
        staging.rename(target)

    # --- broker ------------------------------------------------------------------------------------------------------

    def start_broker(self) -> LabProcess:
        """Start mosquitto on all addresses of the broker host, and wait until it accepts connections."""
        host = self.host_with_role("broker")
        directory = host.directory / "broker"
        if not directory.exists():
            directory.mkdir()
            addresses = [host.underlay, host.backup, host.overlay, host.service, "127.0.0.1"]
            services.write_broker(directory, self.passwords, addresses, self.tls)
        process = host.spawn(["mosquitto", "-c", str(directory / "mosquitto.conf")], name="mosquitto")
        ports = [services.MQTT_PORT, services.MQTT_TLS_PORT] if self.tls else [services.MQTT_PORT]
        _wait(lambda: all(map(host.is_listening, ports)), DEFAULT_TIMEOUT_S, "mosquitto is not listening", process)
        return process

    def kill_broker(self) -> float:
        """Kill mosquitto with SIGKILL and return the monotonic time. `start_broker` restarts it."""
        timestamp = time.monotonic()
        self.process(self.host_with_role("broker").name, "mosquitto").kill()
        return timestamp

    # --- etcd --------------------------------------------------------------------------------------------------------

    def start_etcd(self, *flags: str, wait_s: float = DEFAULT_TIMEOUT_S) -> float:
        """Start all etcd members and return the seconds until all were healthy.

        The service addresses must already be routed.
        """
        started_at = time.monotonic()
        members = [self.restart_etcd(host.name, *flags) for host in self.with_role("etcd")]
        for host, process in zip(self.with_role("etcd"), members, strict=True):
            self._wait_etcd(host, wait_s, process)
        return time.monotonic() - started_at

    def _wait_etcd(self, host: LabHost, wait_s: float, process: LabProcess) -> None:
        argv = ["etcdctl", "--endpoints", "http://127.0.0.1:2379", "--command-timeout=2s", "endpoint", "health"]

        def healthy() -> bool:
            return host.run(argv, check=False, env={"ETCDCTL_API": "3"}).returncode == 0

        _wait(healthy, wait_s, f"{host.name}: etcd is not healthy", process)

    def restart_etcd(self, name: str, *flags: str) -> LabProcess:
        """Start an etcd member with its existing data, without waiting for it.

        `flags` are extra etcd options, which also apply to later restarts of this member.
        """
        self._etcd_flags[name] = flags or self._etcd_flags.get(name, ())
        members = {member.name: member.service for member in self.with_role("etcd")}
        host = self[name]
        command = services.etcd_command(host.name, host.service, members, "/run/etcd")
        return host.spawn([*command, *self._etcd_flags[name]], name="etcd")

    # --- agents and controller ---------------------------------------------------------------------------------------

    def agent_settings(self, host: LabHost, overrides: Settings | None = None) -> dict[str, Any]:
        """Return the host's agent.toml as a dict: the defaults, merged with the lab's `agent` and then `overrides`."""
        peers = [peer for peer in self.others(host) if peer.agent]
        base = services.agent_settings(host, peers, self.host_with_role("broker"), ipv6=self.ipv6, tls=self.tls)
        return merge(merge(base, self._agent_settings), overrides or {})

    def write_agent(self, host: LabHost, settings: Settings | None = None) -> Path:
        """Write the agent's configuration, keys and password, and return the configuration's path."""
        services.write_keys(host.directory / "keys.toml", self.fleet_key, host.name)
        services.write_private(host.directory / "password", self.passwords[host.name] + "\n")
        (host.directory / "agent-state").mkdir(exist_ok=True)
        config = host.directory / "agent.toml"
        services.write_private(config, services.to_toml(self.agent_settings(host, settings)))
        return config

    def start_agents(self, *names: str, settings: Settings | None = None) -> list[LabProcess]:
        """Configure and start the real agent on `names` (default: all agent hosts), without waiting for it."""
        selected = [host for host in self._select(names) if host.agent]
        for host in selected:
            self.write_agent(host, settings)
        return [self._run_agent(host) for host in selected]

    @staticmethod
    def _run_agent(host: LabHost) -> LabProcess:
        config = str(host.directory / "agent.toml")
        argv = [*services.command("vagus-agent"), "run", "--config", config]
        return host.spawn(argv, name="agent", env=services.unit_environment("agent"))

    def wait_routed(self, timeout_s: float = DEFAULT_TIMEOUT_S) -> float:
        """Wait until every agent has routed all its peers over a tunnel, and return the seconds that took."""
        started_at = time.monotonic()
        for host in (candidate for candidate in self.hosts.values() if candidate.agent):
            peers = [peer for peer in self.others(host) if peer.agent]
            script = "; ".join(f"ip route get {peer.service}" for peer in peers)

            def routed(host: LabHost = host, script: str = script, count: int = len(peers)) -> bool:
                out = host.run(["sh", "-c", script], check=False).stdout
                return (
                    sum(f"dev {device} " in line for line in out.splitlines() for device in self.interfaces.values())
                    == count
                )

            remaining_s = timeout_s - (time.monotonic() - started_at)
            _wait(routed, remaining_s, f"{host.name}: peers are not routed", self.process(host.name, "agent"))
        return time.monotonic() - started_at

    def controller_settings(self, overrides: Settings | None = None) -> dict[str, Any]:
        """Return controller.toml as a dict: the defaults, merged with the lab's `controller` and then `overrides`."""
        nodes = [host.name for host in self.hosts.values() if host.agent]
        base = services.controller_settings(
            self.host_with_role("controller"), nodes, self.host_with_role("broker"), tls=self.tls
        )
        return merge(merge(base, self._controller_settings), overrides or {})

    def write_controller(self, settings: Settings | None = None) -> Path:
        """Write the controller's configuration, fleet key, passwords and token, and return the configuration's path."""
        directory = self.host_with_role("controller").directory / "controller"
        directory.mkdir(exist_ok=True)
        services.write_private(directory / "fleet.key", self.fleet_key.hex() + "\n")
        services.write_private(directory / "password", self.passwords["controller"] + "\n")
        services.write_private(directory / "token", self.token + "\n")
        services.write_private(directory / "operator-password", self.password + "\n")
        config = directory / "controller.toml"
        services.write_private(config, services.to_toml(self.controller_settings(settings)))
        return config

    def start_controller(
        self, *, settings: Settings | None = None, port: int = 0, wait_s: float = DEFAULT_TIMEOUT_S
    ) -> str:
        """Start the real controller and return the URL of its web page, reachable from outside the lab.

        `port` is the outside port on 127.0.0.1; 0 picks a free one. A second call restarts a killed controller at the
        same URL.
        """
        host = self.host_with_role("controller")
        config = self.write_controller(settings)
        argv = [*services.command("vagus-controller"), "run", "--config", str(config)]
        process = host.spawn(argv, name="controller", env=services.unit_environment("controller"))
        if "controller" not in self.urls:
            self.urls["controller"] = self.publish(host, services.HTTP_PORT, port=port)
        _wait(lambda: host.is_listening(services.HTTP_PORT), wait_s, "the controller is not listening", process)
        return self.urls["controller"]

    def kill_controller(self) -> float:
        """Kill the controller with SIGKILL and return the monotonic time. `start_controller` restarts it."""
        timestamp = time.monotonic()
        self.process(self.host_with_role("controller").name, "controller").kill()
        return timestamp

    def cut_controller(self, cut: bool = True) -> float:
        """Silently drop the controller's MQTT traffic, or let it pass again. Return the monotonic time.

        On the broker's host the controller connects over 127.0.0.1, so no agent is affected. On any other host, that
        host's agent loses the broker too.
        """
        host = self.host_with_role("controller")
        match = "ip saddr 127.0.0.1 ip daddr 127.0.0.1" if host is self.host_with_role("broker") else "meta l4proto tcp"
        ports = f"{{ {services.MQTT_PORT}, {services.MQTT_TLS_PORT} }}"
        lines = ["flush chain inet lab broker-in"]
        if cut:
            lines += [f"add rule inet lab broker-in {match} tcp {side} {ports} drop" for side in ("sport", "dport")]
        timestamp = time.monotonic()
        host.run(["nft", "-f", "-"], input="\n".join(lines) + "\n")
        return timestamp

    def publish(self, host: LabHost, inner_port: int, *, port: int = 0) -> str:
        """Make a host's `inner_port` reachable from outside the lab, through a local port. Return the URL."""
        try:
            server = socket.create_server(("127.0.0.1", port))
        except OSError as error:
            raise LabError(f"127.0.0.1:{port}: {error.strerror}; choose another port") from None
        with server:
            program = [sys.executable, "-I", "-S", forward.__file__, str(server.fileno()), "127.0.0.1"]
            # The forwarder enters only the host's network namespace. It stays outside the host's PID namespace, so
            # freezing or killing the host does not affect the forwarder.
            child = subprocess.Popen(
                ["nsenter", f"--net=/proc/{host.pid}/ns/net", "--", *program, str(inner_port)],
                pass_fds=[server.fileno()],
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
            url = f"http://127.0.0.1:{server.getsockname()[1]}"
            self._forwards[url] = child
            return url

    def unpublish(self, url: str) -> None:
        """Close a published URL and all its connections. This method is idempotent.

        Call `publish` with the same port to reopen the URL.
        """
        if child := self._forwards.pop(url, None):
            child.kill()
            child.wait(5)

    def api(self, path: str, *, method: str = "GET", body: object = None, timeout_s: float = 30.0) -> Any:
        """Call the controller's REST API with the operator's token, and return the decoded JSON."""
        url = f"{self.urls['controller']}/{path.lstrip('/')}"
        return call_api(url, self.token, method=method, body=body, timeout_s=timeout_s)


def sweep() -> list[str]:
    """Remove the directories and cgroups that killed runs left behind, and return their names.

    Hosts need no cleanup, because they die with the process that created them.
    """
    swept = []
    for owner in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*/owner"):
        try:
            owner_info: Mapping[str, Any] = json.loads(owner.read_text())
        except (OSError, ValueError):
            continue  # Another lab is writing the file or has just removed it.
        if owner_info["start"] == start_time(owner_info["pid"]):
            continue
        if (root := cpu_cgroups()) is not None:
            cgroup = root / owner.parent.name
            with contextlib.suppress(FileNotFoundError):  # The cgroup never existed, or another run removed it first.
                for child in os.listdir(cgroup):
                    if (cgroup / child).is_dir():
                        remove_cgroup(cgroup / child)
            remove_cgroup(cgroup)
        shutil.rmtree(owner.parent, ignore_errors=True)
        swept.append(owner.parent.name)
    return swept


def _pair(a: str, b: str) -> tuple[str, str]:
    return (a, b) if a < b else (b, a)


def _exit_on_sigterm(number: int, frame: FrameType | None) -> None:
    sys.exit(128 + number)


def _wait(ready: Callable[[], bool], timeout_s: float, problem: str, process: LabProcess) -> None:
    """Poll until `ready` is true. Raise `LabError` if `process` exits or the time runs out."""

    def poll() -> bool:
        if ready():
            return True
        if not process.alive:
            raise LabError(f"{process.name} ended with {process.returncode}:\n{process.tail()}")
        return False

    try:
        until(poll, problem, timeout_s, every_s=0.05)
    except PollTimeout:
        raise LabError(f"{problem} after {timeout_s} s:\n{process.tail()}") from None
