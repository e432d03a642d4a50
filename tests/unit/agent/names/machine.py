"""Test helper: a machine in a folder, with a fake tailscaled, a fake LAN name server and a fake /proc."""

from __future__ import annotations

import json
import socket
import sys
from ipaddress import ip_address

from support.access_samples import VPS as VPS_ADDRESSES
from support.access_samples import settings
from vagus_agent.config import TailscaleConfig
from vagus_agent.failover.unprotected import tailnet
from vagus_agent.names import hosts_file, magicdns
from vagus_agent.names.updater import HostsUpdater
from vagus_agent.overlay.checks import TailscaleServices
from vagus_agent.overlay.devices import ListedDevice

DOMAIN, VPS = "tail0000.ts.net", VPS_ADDRESSES[4]
FULL = f"vps.{DOMAIN}"
BOTH = [FULL, "vps"]
USER_LINES = b"127.0.0.1 localhost\r\n127.0.1.1\tpi # K\xfcche \x85\n"
HOST_MOUNTS = {"/": ("8:2", "/")}


def device(name, address):
    return {"DNSName": f"{name}.", "TailscaleIPs": ["fd7a:115c:a1e0::9", address], "Online": True}


class Machine:
    def __init__(self, root, monkeypatch):
        self.root, self.now = root, 100.0
        for folder in ("etc", "proc/sys/kernel/random"):
            (root / folder).mkdir(parents=True)
        self.file = root / "etc/hosts"
        self.file.write_bytes(USER_LINES)
        self._reader = hosts_file.CachedReader(self.file, lambda: self.now)
        self.boot("first")
        self.search(DOMAIN, "lan")
        self.add_process("self")
        self.prefs = {"CorpDNS": True}
        self.status = {
            "BackendState": "Running",
            "CurrentTailnet": {"MagicDNSSuffix": DOMAIN, "MagicDNSEnabled": True},
            "Self": device(f"pi.{DOMAIN}", "100.64.0.2"),
            "Peer": {"1": device(FULL, VPS), "2": device(f"laptop.{DOMAIN}", "100.64.0.7")},
        }
        # The LAN's records, or None while its name server does not answer.
        self.lan, self.lookups = {}, []
        monkeypatch.setattr(magicdns, "_get", self._ask_tailscaled)
        monkeypatch.setattr(socket, "getaddrinfo", self._look_up)
        monkeypatch.setattr(socket, "gethostname", lambda: "pi")

    def _ask_tailscaled(self, _config, resource):
        if self.status is None:
            raise TimeoutError
        return json.dumps(getattr(self, resource)).encode()

    def _look_up(self, name, *_, **__):
        self.lookups.append(name)
        if name.decode() not in (self.lan or {}):
            raise socket.gaierror(socket.EAI_AGAIN if self.lan is None else socket.EAI_NONAME, "")
        return [(0, 0, 0, "", (self.lan[name.decode()], 0))]

    def boot(self, boot_id):
        (self.root / "proc/sys/kernel/random/boot_id").write_text(boot_id)

    def search(self, *domains):
        (self.root / "etc/resolv.conf").write_text(f"nameserver 127.0.0.53\nsearch {' '.join(domains) or '.'}\n")

    def add_process(self, pid, name="python", mounts=HOST_MOUNTS, *, own_network=False):
        folder = self.root / "proc" / str(pid)
        folder.mkdir()
        (folder / "comm").write_text(f"{name}\n")
        lines = (f"1 1 {disk} {source} {target} rw - ext4 disk rw\n" for target, (disk, source) in mounts.items())
        (folder / "mountinfo").write_text("".join(lines))
        if own_network or pid == "self":
            (folder / "net").mkdir()
            self.listen(pid)
        else:
            (folder / "net").symlink_to("../self/net")

    def listen(self, pid, *addresses):
        """Make `addresses` the ones with a socket on port 53 in the process's network."""
        tables = {4: "header\n 7: 00000000:14E9 00000000:0000 07 0:0 00:0 0 0 0 1\n", 6: "header\n"}
        for address in map(ip_address, addresses):
            words = (address.packed[start : start + 4] for start in range(0, len(address.packed), 4))
            text = "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words)
            tables[address.version] += f" 9: {text}:0035 00000000:0000 07 0:0 00:0 0 0 0 1\n"
        for name, version in (("udp", 4), ("udp6", 6)):
            (self.root / f"proc/{pid}/net/{name}").write_text(tables[version])

    def names_of_vps(self, routed=(VPS,), **options):
        """Run the updater once, and return the names that lead to the VPS."""
        HostsUpdater(TailscaleConfig(), self.root, self.root).update(routed, self.now, **options)
        lines = [line.partition("#")[0].split() for line in self.file.read_text("latin-1").split("\n")]
        return [name for line in lines if line[:1] == [VPS] for name in line[1:]]

    def names_at_boot(self):
        """Reboot. Neither the network nor tailscaled is up when the updater first runs."""
        self.file.write_bytes(USER_LINES)
        self.boot("second")
        self.search()
        self.status, self.lan = None, {}
        return self.names_of_vps(routed=(), at_start=True)

    def findings(self):
        """Return the agent's findings for the forecast, by code."""
        devices = (ListedDevice(id="vps", addresses=(VPS,), dns_name=FULL),)
        found = tailnet.findings(settings(), TailscaleServices(accepts_dns=True), devices, (), self._reader.read)
        return {finding.code: finding for finding in found}
