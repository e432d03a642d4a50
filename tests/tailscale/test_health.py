"""Follows real faults of a node's network and clock to their notifications and recoveries, in about an hour.

By default, vagus reports a lost coordination server after 30 minutes and a wrong clock after 40. To save time, the
fixture starts both faults at once, on different nodes.
"""

from __future__ import annotations

import sys

import pytest

from support.faketime import faketime_environment
from support.notified import alerts, mention, recoveries
from vagus_lab.fleet import node
from vagus_lab.harness.services import command
from vagus_lab.polling import until
from vagus_lab.soak.fleet import TAILSCALE_SERVERS, SoakLab

FILL_CONNTRACK = """
import ipaddress, pathlib, socket
limit = int(pathlib.Path("/proc/sys/net/netfilter/nf_conntrack_max").read_text())
with socket.socket(type=socket.SOCK_DGRAM) as sock:
    sock.bind(("", 9))
    for number in range(int(0.93 * limit)):
        sock.sendto(b"", (str(ipaddress.ip_address("127.1.0.0") + number), 9))
"""


class IdleLab(SoakLab):
    def _start_traffic(self, host):
        pass

    def wait_for_alert(self, name, code, minutes):
        """Wait until the node has the fault, and exactly one notification has the fault's title."""

        def titles():
            return [fault["title"] for fault in node(self, name)["health"] if fault["code"] == code]

        def reports():
            return [text for text in alerts(self.webhook_log.read_text()) if title in text]

        [title] = until(titles, f"{code} on {name}", timeout_s=60 * minutes, every_s=5)
        assert len(until(reports, self.webhook_log.read_text, timeout_s=60 * minutes, every_s=2)) == 1

    def wait_for_recovery(self, name):
        read = self.webhook_log.read_text
        until(lambda: mention(recoveries(read()), f" {name} "), read, timeout_s=600, every_s=2)


def add_input_rule(host, rule):
    host.run(["nft", f"table ip test {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"])


@pytest.fixture(scope="module")
def lab():
    with IdleLab() as lab:
        lab.start()
        add_input_rule(lab["vps"], f"ip saddr {TAILSCALE_SERVERS} ip protocol tcp drop")
        pi = lab["pi-a"]
        # This agent connects only after ten minutes, when the lab's new certificate has become valid on its clock.
        (lab.dir / "clock").write_text("-10m\n")
        pi.processes["agent"].stop()
        agent = [*command("vagus-agent"), "run", "--config", str(pi.directory / "agent.toml")]
        pi.spawn(agent, name="agent", env=faketime_environment(lab.dir / "clock"))
        yield lab


def test_full_conntrack_table(lab):
    pi = lab["pi-b"]
    add_input_rule(pi, "ct state established accept")
    pi.run(["sysctl", "net.netfilter.nf_conntrack_udp_timeout=900"])
    pi.run([sys.executable, "-c", FILL_CONNTRACK])
    lab.wait_for_alert("pi-b", "full-conntrack-table", minutes=10)
    pi.run(["conntrack", "--flush"])
    lab.wait_for_recovery("pi-b")


def test_lost_coordination_server(lab):
    lab.wait_for_alert("vps", "no-coordination-server", minutes=45)
    lab["vps"].run(["nft", "delete table ip test"])
    lab.wait_for_recovery("vps")


def test_wrong_clock(lab):
    lab.wait_for_alert("pi-a", "wrong-clock", minutes=60)
    (lab.dir / "clock").write_text("+0\n")
    lab.wait_for_recovery("pi-a")
