"""A lab with real Tailscale as its overlay: tailscaled on every host, and its servers in the simulated internet.

No packet leaves the namespaces: the internet has no uplink, there is no DNS, and log uploads are off.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

from vagus_lab.fleet import until
from vagus_lab.harness import Lab, hosts
from vagus_lab.harness.hosts import LabHost, PathName
from vagus_lab.harness.namespaces import LabError

HERE: Final = Path(__file__).parent
VERSION: Final = "v1.102.5"
GO: Final = "1.26.8"
# Tailscale is built without these features, so that it contacts no cloud metadata service, captive portal check or log
# server.
_OMITTED_FEATURES: Final = ("cloud", "captiveportal", "clientupdate", "portmapper", "logtail", "netlog", "aws", "kube")
# The simulated internet uses addresses that look public (RFC 5737), like those of real homes. This matters because
# Tailscale prefers private addresses, such as the backup's, to public ones.
_INTERNET: Final = "198.51.100.254"


def programs() -> Path:
    """Return the folder with tailscale, tailscaled and control. Building them on first use takes some minutes."""
    return build(HERE / "control", f"tailscale-{VERSION}", "tailscale", "tailscaled")


def build(module: Path, label: str = "", *tailscale_programs: str) -> Path:
    """Build one of our Go modules and the named Tailscale programs if needed, and return their cache folder."""
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sorted(module.iterdir()))).hexdigest()
    caches = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    cache = caches / "vagus-tests" / f"{label or module.name}-{digest[:12]}"
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / "lock").open("w") as lock:
        # Another test process may be building the same programs.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if all((cache / name).exists() for name in (module.name, *tailscale_programs)):
            return cache
        go, tags = _go(), ",".join(f"ts_omit_{part}" for part in _OMITTED_FEATURES)
        commands = [([go, "build", "-buildvcs=false", "-tags", tags, "-o", str(cache / module.name), "."], module)]
        if packages := [f"tailscale.com/cmd/{name}@{VERSION}" for name in tailscale_programs]:
            commands.insert(0, ([go, "install", "-tags", tags, *packages], cache))
        env = {**os.environ, "GOBIN": str(cache)}
        for command, folder in commands:
            # Build at low priority, because other tests may be running.
            result = subprocess.run(
                ["nice", "-n", "19", *command], cwd=folder, env=env, capture_output=True, text=True, check=False
            )
            if result.returncode:
                raise LabError(f"{' '.join(command)}: {result.stderr[-2000:]}")
    return cache


def _go() -> str:
    """Return the path of a Go 1.21 or later, which can download the required toolchain by itself.

    Debian 12's Go is older, so in that case download a toolchain first.
    """
    go = shutil.which("go")
    if go is None:
        raise LabError("this test builds Tailscale from source: apt-get install golang-go")
    go_env = subprocess.run(
        [go, "env", "GOVERSION", "GOARCH"], capture_output=True, text=True, check=True
    ).stdout.split()
    if [int(part) for part in re.findall(r"\d+", go_env[0])[:2]] >= [1, 21]:
        return go
    toolchain = f"golang.org/toolchain@v0.0.1-go{GO}.linux-{go_env[1]}"
    result = subprocess.run([go, "mod", "download", "-json", toolchain], capture_output=True, text=True, check=False)
    if result.returncode:
        raise LabError(f"{toolchain}: {result.stdout[-1000:]}{result.stderr[-1000:]}")
    folder = Path(json.loads(result.stdout)["Dir"])
    # Go's module cache stores files without the executable bit.
    for program in (*folder.glob("bin/*"), *folder.glob("pkg/tool/*/*")):
        program.chmod(0o755)
    return str(folder / "bin/go")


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
        """Disable DNS on the hosts, and start Tailscale's servers unless they are running."""
        self._programs = programs()
        empty_resolv_conf = self.dir / "resolv.conf"
        empty_resolv_conf.touch()
        for host in (self.internet, *new_hosts):
            host.run(["mount", "--bind", str(empty_resolv_conf), "/etc/resolv.conf"])
        if "control" not in self.internet.processes:
            self.internet.run(["ip", "addr", "add", f"{_INTERNET}/24", "dev", "inet0"])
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
        server = f"--login-server=http://{_INTERNET}:8080"
        self.tailscale(host, "up", server, "--accept-dns=false", f"--hostname={host.name}", *options)
        host.overlay, host.overlay6 = self.tailscale(host, "ip").stdout.split()

    def tailscale(self, host: LabHost, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        argv = [str(self._programs / "tailscale"), "--socket=/run/tailscale/tailscaled.sock", *arguments]
        return host.run(argv, check=check, timeout_s=60)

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
