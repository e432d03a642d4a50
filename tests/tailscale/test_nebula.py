"""Tests Nebula 1.9 as the backup of a fleet that keeps its Tailscale addresses, set up as the recipe says."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from support import nebula_recipe
from vagus_lab.fleet import describe_state, fleet, route, until, until_healthy, until_settled
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.harness.services import Settings
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.small import SmallLab


class NebulaLab(SmallLab):
    """The VPS lists its peer in agent.toml. a1 learns its peer from the controller, as after a join line."""

    interfaces = {"overlay": "tailscale0", "backup": "nebula1"}  # noqa: RUF012

    def agent_settings(self, host: LabHost, overrides: Settings | None = None) -> dict[str, Any]:
        settings, a1 = super().agent_settings(host, overrides), self["a1"]
        settings["paths"][1] = {"name": "backup", "interface": "nebula1", "networks": [nebula_recipe.NETWORK]}
        if host is not a1:
            settings["peers"] = [{"name": "a1", "addresses": [a1.service, a1.service6], "via": {"backup": [a1.backup]}}]
        return settings

    def _run_agent(self, host: LabHost) -> LabProcess:
        """Run the agent without vagus' own tunnel."""
        for address in (host.service, host.service6):
            host.run(["ip", "address", "replace", address, "dev", "lo"])
        self.start_names(host)
        return Lab._run_agent(host)

    def set_up_nebula(self, host: LabHost) -> None:
        [peer], host.backup = self.others(host), nebula_recipe.address(host)
        (host.directory / "nebula.yml").write_text(nebula_recipe.config(host, peer, lighthouse=self["vps"]))
        host.run(["nft", f"add rule inet firewall input udp dport {nebula_recipe.PORT} accept"])
        for line in nebula_recipe.UNIT_LINES:
            host.run(["sh", "-ec", line.partition("+")[2]])
        self.start_nebula(host)

    def start_nebula(self, host: LabHost) -> None:
        program = nebula_recipe.package_files() / "usr/bin/nebula"
        nebula = host.spawn([str(program), "-config", str(host.directory / "nebula.yml")], name="nebula")
        until(lambda: host.backup in host.run(["ip", "address"]).stdout, nebula.tail)

    def until_ipv4_uses_nebula(self) -> None:
        ends = ("a1", "vps"), ("vps", "a1")
        until(lambda: all(route(self, *end)[0] == "nebula1" for end in ends), lambda: describe_state(self))


@pytest.fixture
def lab() -> Iterator[NebulaLab]:
    with NebulaLab("a1") as lab:
        for host in lab.hosts.values():
            lab.set_up_nebula(host)
        lab["vps"].python(HERE / "flows.py", "serve", name="serve")
        until(lambda: lab["vps"].is_listening(PORT), "the echo server")
        yield lab


def test_ipv4_survives_an_outage_and_a_restart_of_nebula(lab: NebulaLab) -> None:
    lab.install()
    flows, connections = TcpFlows(lab), [TcpFlow("a1", "IPv4", "", lab["vps"].service)]
    flows.open(connections, "on Tailscale: ")
    flows.assert_all_pass()
    for host in lab.hosts.values():
        assert [finding for finding in lab.findings(host).values() if finding["state"] == "problem"] == []
    lab.until_forecast("yes")

    lab.cut_tailscale()
    lab.until_ipv4_uses_nebula()
    flows.open(connections, "on Nebula: ")
    flows.assert_all_pass()
    lab.process("a1", "nebula").stop()
    lab.start_nebula(lab["a1"])
    flows.assert_all_pass()
    lab.restore_tailscale()
    until_healthy(lab)
    flows.assert_all_pass()


def test_ipv6_connection_is_reported_and_does_not_keep_ipv4_from_failing_over(lab: NebulaLab) -> None:
    lab.install()
    ipv4, ipv6 = TcpFlows(lab), TcpFlows(lab)
    ipv4.open([TcpFlow("a1", "IPv4", "", lab["vps"].service)])
    ipv6.open([TcpFlow("a1", "IPv6", "", lab["vps"].service6)])
    ipv6.assert_all_pass()
    finding = lab.until_finding(lab["a1"], "ports-blocked")
    assert "IPv6" in finding["text"]
    assert "firewall" not in finding["text"] + finding["remedy"]

    lab.cut_tailscale()
    lab.until_ipv4_uses_nebula()
    ipv4.assert_all_pass()
    until(lambda: "Partly cut off" in [fault["label"] for fault in fleet(lab)["faults"]], lambda: describe_state(lab))
    lab.restore_tailscale()
    until_settled(lab, "overlay")
    ipv4.assert_all_pass()
    ipv6.assert_all_pass()
