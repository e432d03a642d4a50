"""Follows real faults of a node's network and clock to their notifications and recoveries, in about an hour.

By default, vagus reports a lost coordination server after 30 minutes and a wrong clock after 40. To save time, the
fixture starts both faults at once, on different nodes.
"""

from __future__ import annotations

import json
import sys

import pytest

from faketime import faketime_environment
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

    def notifications(self):
        messages = map(json.loads, self.webhook_log.read_text().split("\n")[:-1])
        return [f"{message['title']}\n{message['message']}" for message in messages]

    def wait_for(self, phrase, minutes):
        """Return the only notification that contains `phrase`."""
        [text] = until(
            lambda: [each for each in self.notifications() if phrase in each],
            lambda: f"{phrase!r} in {self.notifications()}",
            timeout_s=60 * minutes,
            every_s=2,
        )
        return text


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
    assert "pi-b" in lab.wait_for("conntrack table is nearly full", minutes=10)
    pi.run(["conntrack", "--flush"])
    lab.wait_for("on pi-b has room again", minutes=10)


def test_lost_coordination_server(lab):
    lab.wait_for("Tailscale on vps cannot reach its coordination server", minutes=45)
    lab["vps"].run(["nft", "delete table ip test"])
    lab.wait_for("vps reaches its coordination server again", minutes=10)


def test_wrong_clock(lab):
    assert "pi-a" in lab.wait_for("10 min behind", minutes=60)
    (lab.dir / "clock").write_text("+0\n")
    lab.wait_for("the clock on pi-a is right again", minutes=10)
