"""A lab with real Tailscale as its overlay: tailscaled on every host, and its servers in the simulated internet.

No packet leaves the namespaces: the internet has no uplink, and log uploads are off. Each host has its own copy of
/etc, in which tailscaled manages resolv.conf as it does on Raspberry Pi OS.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from vagus_lab.fleet import until
from vagus_lab.harness import Lab, hosts
from vagus_lab.harness.hosts import LabHost, PathName
from vagus_lab.tailscale.programs import programs

HERE: Final = Path(__file__).parent
# The simulated internet uses addresses that look public (RFC 5737), like those of real homes. This matters because
# Tailscale prefers private addresses, such as the backup's, to public ones.
_INTERNET: Final = "198.51.100.254"
_RESOLVER: Final = "198.51.100.253"
DOMAIN: Final = "tail0000.ts.net"
_OWN_ETC: Final = f"""cp -a /etc /run/own-etc
cd /run/own-etc
rm -rf resolv.conf hosts dnsmasq.conf pihole
echo nameserver {_RESOLVER} > resolv.conf
echo 127.0.0.1 localhost > hosts
mount --bind /run/own-etc /etc"""


class TailscaleLab(Lab):
    """A `Lab` whose overlay is real Tailscale. Its backup, broker, agents and controller are unchanged."""

    # One-way delay from each host to the internet, in seconds. The delay is needed because Tailscale stops looking for
    # a better route once its current route takes less than 5 ms.
    distance_s = 0.01

    def _set_up(self, new_hosts: Sequence[LabHost]) -> None:
        self._prepare_tailnet(new_hosts)
        for host in new_hosts:
            host.underlay = f"198.51.100.{host.number}"
        self.internet.connect(new_hosts)
        for host in new_hosts:
            self._add_delay(host)
            host.start_tunnel("backup")
        self._shell((host, f"{_network(host)}\n{self._tunnel(host, 'backup')}") for host in new_hosts)
        for host in new_hosts:
            self._join(host)

    def _prepare_tailnet(self, new_hosts: Sequence[LabHost]) -> None:
        """Give the hosts their own /etc, and start Tailscale's servers and a name server unless they are running."""
        self._programs = programs()
        for host in new_hosts:
            host.run(["sh", "-ec", _OWN_ETC])
        if "control" not in self.internet.processes:
            for address in (_INTERNET, _RESOLVER):
                self.internet.run(["ip", "addr", "add", f"{address}/24", "dev", "inet0"])
            self.internet.python(hosts.HERE / "dns_server.py", _RESOLVER, name="resolver")
            self.internet.spawn([str(self._programs / "control"), _INTERNET, str(self.dir)], name="control")

    def _add_delay(self, host: LabHost) -> None:
        if self.distance_s:
            self.internet.delay(host, self.distance_s)

    def _join(self, host: LabHost) -> None:
        self.start_tailscaled(host)
        self._log_in(host, "--accept-routes", f"--advertise-routes={host.service}/32,{host.service6}/128")

    def _firewall_mode(self, host: LabHost) -> str:
        return "iptables"

    def start_tailscaled(self, host: LabHost) -> None:
        argv = [str(self._programs / "tailscaled"), f"--statedir={host.directory}/tailscale", "--no-logs-no-support"]
        env = {"TS_NO_LOGS_NO_SUPPORT": "true", "TS_DISABLE_PORTMAPPER": "1", "TS_PANIC_IF_HIT_MAIN_CONTROL": "1"}
        env["TS_DEBUG_FIREWALL_MODE"] = self._firewall_mode(host)
        socket = "--socket=/run/tailscale/tailscaled.sock"
        host.spawn([*argv, socket, "--port=41641", "--tun=tailscale0"], name="tailscaled", env=env)
        until(lambda: not self.tailscale(host, "status", "--json", check=False).returncode, host.name)

    def _log_in(self, host: LabHost, *options: str) -> None:
        self.log_in_as(host, host.name, *options)

    def log_in_as(self, host: LabHost, host_name: str, *options: str) -> None:
        server = f"--login-server=http://{_INTERNET}:8080"
        self.tailscale(host, "up", server, f"--hostname={host_name}", *options)
        host.overlay, host.overlay6 = self.tailscale(host, "ip").stdout.split()

    def tailscale(self, host: LabHost, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        argv = [str(self._programs / "tailscale"), "--socket=/run/tailscale/tailscaled.sock", *arguments]
        return host.run(argv, check=check, timeout_s=60)

    def start_names(self, host: LabHost) -> None:
        """Run the program of vagus-names.service, unless it is running or the host shares this machine's /etc."""
        is_running = "names" in host.processes and host.processes["names"].alive
        if not is_running and not host.run(["test", "-d", "/run/own-etc"], check=False).returncode:
            arguments = str(host.directory / "agent.toml"), str(host.directory)
            host.spawn([sys.executable, "-I", "-m", "vagus_agent.names.updater", *arguments], name="names")

    def refuse_ports(self, host: LabHost, *ports: int) -> None:
        """Give the host an ACL that allows everything except `ports`, and wait until its Tailscale applies it.

        The host gets no more news about its peers afterwards, so call this only once the tailnet is complete.
        """
        bounds = pairwise((-1, *sorted(ports), 65536))
        ranges = [{"First": low + 1, "Last": high - 1} for low, high in bounds if high - low > 1]
        rules = [{"SrcIPs": ["*"], "DstPorts": [{"IP": "*", "Ports": allowed} for allowed in ranges]}]
        staging = self.dir / f"{host.name}.new"
        staging.write_text(json.dumps(rules))
        staging.rename(staging.with_suffix(".acl"))

        def applied_ranges() -> list[object]:
            applied = json.loads(self.tailscale(host, "debug", "netmap").stdout)["PacketFilterRules"]
            return [target["Ports"] for rule in applied for target in rule.get("DstPorts") or ()]

        until(lambda: applied_ranges() == ranges, applied_ranges)

    def hide(self, host: LabHost, *peers: LabHost) -> None:
        """Leave `peers` out of the host's network map, as Tailscale does if no rule connects two nodes.

        The change takes up to a second. A call without peers shows all of them again.
        """
        staging = self.dir / f"{host.name}.new"
        staging.write_text(" ".join(peer.name for peer in peers))
        staging.rename(staging.with_suffix(".hidden"))

    def let_keys_expire(self, *hosts: LabHost) -> None:
        """Give the hosts' keys a date that their peers learn in advance, and wait until the keys have expired."""
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 20))
        for host in hosts:
            (self.dir / f"{host.name}.expiry").write_text(date)

        def has_expired(host: LabHost) -> bool:
            return bool(json.loads(self.tailscale(host, "status", "--json").stdout)["BackendState"] == "NeedsLogin")

        until(lambda: all(map(has_expired, hosts)), "the keys expire", every_s=0.5)

    def delete_node(self, host: LabHost) -> None:
        """Delete the host from the tailnet. Its peers drop it, and it keeps running without the control server."""
        (self.dir / f"{host.name}.deleted").touch()
        self.tailscale(host, "debug", "break-tcp-conns")
        for peer in self.others(host):
            self.hide(peer, host)

    def undelete_node(self, host: LabHost) -> None:
        (self.dir / f"{host.name}.deleted").unlink()
        # `break-tcp-conns` has closed descriptors that tailscaled would use again for its next request.
        host.processes["tailscaled"].stop()
        self.start_tailscaled(host)
        for peer in self.others(host):
            self.hide(peer)

    def direct_addresses(self) -> dict[tuple[str, str], str]:
        """Map each (host, peer) to the direct address that the host's Tailscale uses, or "" while it is relayed."""
        addresses = {}
        for host in self.hosts.values():
            status = json.loads(self.tailscale(host, "status", "--json").stdout)
            addresses |= {(host.name, peer["HostName"]): peer["CurAddr"] for peer in (status["Peer"] or {}).values()}
        return addresses

    def cut(self, path: PathName, a: str | None = None, b: str | None = None, *, one_way: bool = False) -> float:
        """Cut a path. A fleet-wide overlay cut also freezes the DERP relay, which Tailscale would otherwise use."""
        if path == "overlay" and a is None:
            self.internet.processes["control"].freeze()
        return super().cut(path, a, b, one_way=one_way)

    def restore(self, path: PathName = "overlay", a: str | None = None, b: str | None = None) -> float:
        self.internet.processes["control"].thaw()
        return super().restore(path, a, b)


def proven(lab: Lab) -> bool:
    """Return whether the controller shows both paths as working for each of the three pairs of nodes."""
    paths = [path for pair in lab.api("/api/v1/fleet")["pairs"] for path in pair["paths"]]
    return len(paths) == 6 and all(path["proven"] for path in paths)


def _network(host: LabHost) -> str:
    """Return the script that sets up a host's network before Tailscale starts."""
    batch = [
        f"addr add {host.underlay}/24 dev wan0",
        "link set wan0 up",
        f"route add default via {_INTERNET} dev wan0",
        f"addr add {host.service}/32 dev lo",
        f"-6 addr add {host.service6}/128 dev lo nodad",
    ]
    sysctls = "net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0 net.ipv6.conf.default.accept_ra=0"
    return f"sysctl -qw {sysctls}\nnft -f - <<'END'\n{hosts.BROKER_FILTER}\nEND\n{hosts.ip_batch(batch)}"
