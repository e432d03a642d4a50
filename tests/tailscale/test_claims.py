"""Tests that a node cannot take over the Tailscale address of a laptop that is not in the fleet."""

from __future__ import annotations

import json

from vagus_controller.joining import settings as joining
from vagus_lab.fleet import SHARED_KERNEL, fleet, node, until, until_healthy
from vagus_lab.harness import HostSpec
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.tailscale.cluster import ClusterLab


class FleetAndLaptop(ClusterLab):
    """Two nodes with the settings of `setup --keep-addresses`, and a laptop. No host has a firewall."""

    def __init__(self):
        specs = (
            HostSpec("vps", "cloud", {"broker", "controller"}),
            HostSpec("pi", "a"),
            HostSpec("laptop", "a", agent=False),
        )
        HomesLab.__init__(self, specs, {"a": RouterSpec()}, {}, controller=SHARED_KERNEL)
        self.kinds, self.tunnel_port, self.without_tailscale = (), joining.TUNNEL_PORT, set()

    def _network(self, host):
        return f"{super()._network(host)}\nnft delete table ip no-loop\nnft delete table inet firewall"

    def restart_agent(self, name, **settings):
        self.process(name, "agent").stop()
        self.start_agents(name, settings=settings)

    def on_backup_of_vps(self):
        """Return the addresses that the VPS accepts through the backup, and its routes."""
        script = "wg show wg-vagus allowed-ips; ip route show table all"
        lines = self["vps"].run(["sh", "-ec", script]).stdout.splitlines()
        return {word.partition("/")[0] for line in lines if "table 52" not in line for word in line.split()}


def is_refused(lab):
    return "refused-address" in [fault["code"] for fault in node(lab, "pi")["health"]]


def test_node_that_claims_the_address_of_a_laptop_is_refused_until_it_gives_up_the_address():
    with FleetAndLaptop() as lab:
        vps, pi, laptop = lab["vps"], lab["pi"], lab["laptop"]
        # The check must not depend on a host name that equals the node's name.
        lab.tailscale(pi, "set", "--hostname=raspberrypi")
        until(lambda: '"raspberrypi"' in lab.tailscale(vps, "status", "--json").stdout, "the VPS sees the new name")
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)
        assert pi.service in lab.on_backup_of_vps()

        pi.run(["ip", "address", "add", f"{laptop.service}/32", "dev", "lo"])
        lab.restart_agent("pi", addresses=[laptop.service, pi.service6])
        until(lambda: is_refused(lab), lambda: fleet(lab)["summary"])
        until(lambda: pi.service not in lab.on_backup_of_vps(), "the VPS has applied the new roster")
        assert laptop.service not in lab.on_backup_of_vps()
        until(lambda: vps.ping(laptop.service, count=1).answered, "the VPS reaches the laptop")
        assert "dev tailscale0 table 52" in vps.run(["ip", "route", "get", laptop.service]).stdout
        assert fleet(lab)["pairs"] == [], "a refused node's probes fail, but that is no outage"
        findings = json.loads(lab.vagus_agent(vps, "doctor", "--json"))["findings"]
        [refusal] = [finding for finding in findings if finding["code"] == "claim-refused"]
        assert laptop.service in refusal["text"]
        assert "laptop" in refusal["text"]
        findings = json.loads(lab.vagus_agent(pi, "doctor", "--json"))["findings"]
        [differs] = [finding for finding in findings if finding["code"] == "tailscale-address-differs"]
        assert differs["state"] == "problem"
        assert "--again" in differs["remedy"]

        # An agent that starts without Tailscale still refuses the false claim, and accepts the corrected one.
        lab.process("vps", "tailscaled").stop()
        lab.restart_agent("vps")
        until(
            lambda: "vps is running: 0 peers" in lab.process("vps", "agent").tail(1000),
            lab.process("vps", "agent").tail,
        )
        assert laptop.service not in lab.on_backup_of_vps()

        pi.run(["ip", "address", "del", f"{laptop.service}/32", "dev", "lo"])
        lab.restart_agent("pi")
        until(lambda: lab.proven("backup"), lambda: fleet(lab)["summary"])
        assert not is_refused(lab)
