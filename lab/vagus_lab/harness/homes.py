"""A lab whose sites are homes behind routers. Agents get the same settings as from the one-line join command.

If a site has no router, its hosts have public addresses. Every host has a firewall that denies by default. The agents
create the backup network themselves.

The overlay is the lab's stand-in for Tailscale. Its packets get through the routers because the lab forwards a port to
each host. lab/vagus_lab/tailscale/reference.py replaces the stand-in with real Tailscale.
"""

from __future__ import annotations

import contextlib
import subprocess
import time
import tomllib
from collections.abc import Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Any

from vagus_controller.config import JoinConfig
from vagus_controller.joining import settings as joining
from vagus_controller.joining.registry import RegistryEntry
from vagus_lab.harness import hosts, services, tailscale_rules
from vagus_lab.harness.hosts import HERE, INTERFACE, NETWORKS, PORT, HostSpec, LabHost, PathName
from vagus_lab.harness.lab import Lab
from vagus_lab.harness.namespaces import LabError, LabProcess, set_cpu_weight
from vagus_lab.harness.routers import Router, RouterSpec, uplink_script
from vagus_lab.polling import DEFAULT_TIMEOUT_S

_SERVICE_NETWORKS = ("10.118.0.0/24", "fd76::/64")
_RELAY_ALIASES = ip_network("240.0.0.0/4")
# Bytes that the IPv4, UDP and WireGuard headers add to a tunnelled packet.
_TUNNEL_OVERHEAD = 60


class HomesLab(Lab):
    """A lab with NAT routers in front of some sites.

    `homes` maps a site to its router. `delays` is for sites without a router, and maps each to its one-way delay to the
    internet, in seconds.
    """

    interfaces = {**INTERFACE, "backup": joining.INTERFACE}  # noqa: RUF012
    tunnel_port = joining.TUNNEL_PORT

    def __init__(
        self,
        specs: Sequence[HostSpec],
        homes: Mapping[str, RouterSpec],
        delays: Mapping[str, float] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(specs, tls=True, **options)
        self._homes = homes
        self._delays = delays or {}
        self.routers: dict[str, Router] = {}

    def close(self) -> None:
        with contextlib.ExitStack() as stack:
            stack.callback(super().close)
            for router in self.routers.values():
                stack.callback(router.close)

    def router(self, site: str) -> Router:
        if site not in self.routers:
            raise LabError(f"no home {site!r}; there are {', '.join(self.routers)}")
        return self.routers[site]

    def renumber(self, site: str) -> None:
        """Give the home a new public address, and point the overlay tunnels to that address.

        Real Tailscale would distribute the new address by itself, but the lab's imitation cannot.
        """
        self.router(site).reboot(new_address=True)
        pairs = [pair for pair in self._pairs(None, None) if site in (self[name].site for name in pair)]
        self._repoint(pairs, to_relay=False)

    # --- network -----------------------------------------------------------------------------------------------------

    def _set_up(self, new_hosts: Sequence[LabHost]) -> None:
        if self._cgroup is not None:
            # Give more CPU to the simulated internet and to the hosts with public addresses. They forward packets for
            # the whole fleet. With only the CPU share of a single Pi, they would delay all traffic.
            for name in ("internet", *(host.name for host in new_hosts if host.site not in self._homes)):
                set_cpu_weight(self._cgroup / name, len(self.hosts))
        for index, (site, spec) in enumerate(self._homes.items(), 1):
            if site not in self.routers:
                self.routers[site] = Router(site, index, spec, self.internet)
                self.routers[site].power_on()
        for host in new_hosts:
            self._connect(host)
        self._shell((host, self._network(host)) for host in new_hosts)
        self._apply_faults()
        self._start_overlay(new_hosts)

    def _connect(self, host: LabHost) -> None:
        if host.site in self.routers:
            self.routers[host.site].plug_in(host)
            return
        self.internet.connect([host])
        if delay_s := self._delays.get(host.site):
            self.internet.delay(host, delay_s)
        self._shell([(host, uplink_script(host.underlay, host.underlay6))])

    def _network(self, host: LabHost) -> str:
        """Return the script that sets up the host's service addresses and firewall.

        The firewall admits Tailscale and the ports listed in docs/networks.md.
        """
        backup = self.interfaces["backup"]
        return f"""sysctl -qw net.ipv4.ip_forward=0 net.ipv4.conf.all.rp_filter=2
ip addr add {host.service}/32 dev lo
ip addr add {host.service6}/128 dev lo nodad
nft -f - <<'END'
{hosts.BROKER_FILTER}
table inet lab {{
  chain faults {{ type filter hook input priority -20; }}
}}
table inet firewall {{
  chain forward {{ type filter hook forward priority 0; policy drop; }}
  chain input {{
    type filter hook input priority 0; policy drop;
    ct state established,related accept
    meta l4proto {{ icmp, icmpv6 }} accept
    iifname {{ lo, tailscale0, {backup} }} accept
    udp dport {PORT["overlay"]} accept
    {f"tcp dport {services.MQTT_TLS_PORT} accept" if "broker" in host.roles else ""}
    {"" if host.site in self.routers else f"udp dport {self.tunnel_port} accept"}
  }}
}}
END"""

    def _start_overlay(self, new_hosts: Sequence[LabHost]) -> None:
        for host in new_hosts:
            if host.site in self.routers:
                self.routers[host.site].map_port(self._overlay_endpoint(host)[1], host, PORT["overlay"])
            host.start_tunnel("overlay")
            self._write_localapi(host)
            state = self._localapi_file(host)
            host.python(HERE / "localapi_standin.py", "/run/tailscale/tailscaled.sock", state, name="localapi")
        rules = f"{tailscale_rules.rules_script('add', self.ipv6)}\n{tailscale_rules.filter_script(drop=True)}"
        self._shell((host, f"{self._tunnel(host, 'overlay')}\n{rules}") for host in new_hosts)

    def _overlay_endpoint(self, host: LabHost) -> tuple[str, int]:
        if host.site in self.routers:
            return self.routers[host.site].public, PORT["overlay"] + host.number
        return super()._overlay_endpoint(host)

    def _endpoint(self, host: LabHost, peer: LabHost, path: PathName) -> str:
        if host.site == peer.site:
            return super()._endpoint(host, peer, path)
        return "{}:{}".format(*self._overlay_endpoint(peer))

    def _apply_faults(self) -> float:
        """Install the faults as drop rules in each receiving host, and return the time of the change.

        The rules cannot go into the simulated internet. It never sees LAN traffic, and it cannot distinguish the hosts
        behind a NAT.
        """
        faults = [(flow, "") for flow in self._cut]
        faults += [(flow, f"numgen random mod 10000 < {round(share * 10000)}") for flow, share in self._loss.items()]
        faults += [(flow, f"meta length > {size - _TUNNEL_OVERHEAD}") for flow, size in self._narrow.items()]
        scripts = dict.fromkeys(self.hosts.values(), "flush chain inet lab faults\n")
        for (path, sender, receiver), condition in faults:
            ipv4, ipv6 = sender.tunnel_addresses(path)
            for source in (f"ip saddr {{ {ipv4}, {sender.service} }}", f"ip6 saddr {{ {ipv6}, {sender.service6} }}"):
                rule = f"iifname {self.interfaces[path]} {source} {condition} drop"
                scripts[receiver] += f"add rule inet lab faults {rule}\n"
        return self._nft(scripts)

    @staticmethod
    def _nft(scripts: Mapping[LabHost, str]) -> float:
        """Apply each running host's nftables script, all at almost the same moment.

        Return the monotonic time just before the scripts are applied.
        """
        processes = {host: host.popen(["nft", "-f", "-"], stdin=subprocess.PIPE) for host in scripts if host.alive}
        applied_at = time.monotonic()
        for host, nft in processes.items():
            assert nft.stdin is not None
            with nft.stdin:
                nft.stdin.write(scripts[host])
        for host, nft in processes.items():
            if nft.wait(DEFAULT_TIMEOUT_S):
                raise LabError(f"{host.name}: nft refused:\n{scripts[host]}")
        return applied_at

    # --- agents ------------------------------------------------------------------------------------------------------

    def _entry(self, host: LabHost) -> RegistryEntry:
        return RegistryEntry(
            name=host.name,
            site=host.site,
            addresses=(host.service, host.service6),
            inner=(host.backup, host.backup6),
            endpoint="" if host.site in self.routers else f"{host.underlay}:{self.tunnel_port}",
            here="broker" in host.roles,
        )

    def _join_settings(self) -> JoinConfig:
        return JoinConfig(
            address=self.host_with_role("broker").underlay,
            service_networks=tuple(map(ip_network, _SERVICE_NETWORKS)),
            backup_networks=tuple(map(ip_network, NETWORKS["backup"])),
        )

    def agent_settings(self, host: LabHost, overrides: services.Settings | None = None) -> dict[str, Any]:
        """Return the agent settings that the controller generates for a joining node.

        File names are changed to point into the host's directory.
        """
        broker = self.host_with_role("broker")
        entries = self._entry(host), self._entry(broker)
        text = joining.agent_toml(
            services.FLEET, self._join_settings(), *entries, tailscale=True, port=self.tunnel_port
        )
        settings = tomllib.loads(text.replace("/etc/vagus/agent", str(host.directory)))
        settings["state_dir"] = str(host.directory / "agent-state")
        settings["mqtt"]["ca_file"] = str(broker.directory / "broker/ca.pem")
        settings["mqtt"]["password_file"] = str(host.directory / "password")
        if "etcd" in host.roles:
            settings["etcd"] = {"endpoint": "127.0.0.1:2379"}
        return services.merge(services.merge(settings, self._agent_settings), overrides or {})

    def controller_settings(self, overrides: services.Settings | None = None) -> dict[str, Any]:
        """Return controller settings without a list of nodes, so that nodes become known by joining."""
        return super().controller_settings({"nodes": None, **(overrides or {})})

    @staticmethod
    def _run_agent(host: LabHost) -> LabProcess:
        """Bring the tunnel up and then run the agent, as the units vagus-tunnel and vagus-agent do."""
        services.write_private(host.directory / "wireguard.key", host.key["backup"].private + "\n")
        # `tunnel up` runs in its own session, so that wireguard-go survives a signal sent to the agent.
        script = 'GOMAXPROCS=1 setsid -w "$0" tunnel up --config "$1" && exec "$0" run --config "$1"'
        argv = ["sh", "-c", script, *services.command("vagus-agent"), str(host.directory / "agent.toml")]
        return host.spawn(argv, name="agent", env=services.unit_environment("agent"))

    def transports(self) -> dict[tuple[str, str], str]:
        """Map each (host, peer) to "lan", "direct" or "relayed", based on the host's WireGuard endpoint for the peer.

        The value is "" if the endpoint is missing or unknown.
        """
        result = {}
        for host in (candidate for candidate in self.hosts.values() if candidate.alive):
            output = host.run(["wg", "show", self.interfaces["backup"], "endpoints"], check=False).stdout
            endpoints = dict(line.split() for line in output.splitlines())
            for peer in self.others(host):
                address = endpoints.get(peer.key["backup"].public, "").rpartition(":")[0].strip("[]")
                result[host.name, peer.name] = self._transport(host, peer, address)
        return result

    def _transport(self, host: LabHost, peer: LabHost, address: str) -> str:
        if host.site == peer.site and address in (peer.underlay, peer.underlay6):
            return "lan"
        if address in (self._overlay_endpoint(peer)[0], peer.underlay6):
            return "direct"
        return "relayed" if address and ip_address(address) in _RELAY_ALIASES else ""
