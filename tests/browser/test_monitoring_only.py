"""Tests that a fleet that only monitors is shown as healthy, with the way to turn failover on."""

from __future__ import annotations

import re

from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser.reference_fleet import ONE_HOME, SimulatedFleet
from browser.site_harness import SiteHarness
from vagus_agent.base.kernel.entries import Route
from vagus_agent.config import Config, SteeringConfig
from vagus_agent.links.routes.rules import MAIN_TABLE
from vagus_controller.core.survival.forecast import Forecast
from vagus_controller.models.views import HeartbeatView


class MonitoredFleet(SimulatedFleet):
    def _agent_config(self, node: str) -> Config:
        return replace(super()._agent_config(node), steering=SteeringConfig(enabled=False))

    def _start_agents(self) -> None:
        # Without vagus' routes, the traffic follows Tailscale's.
        route = Route(family=4, destination="10.99.0.0/24", metric=0, device="tailscale0")
        for agent in self.agents.values():
            agent.kernel.put_route(route, protocol=0, table=MAIN_TABLE)
        super()._start_agents()


def test_missing_backup_is_no_fault(page: Page, site: SiteHarness) -> None:
    fleet = MonitoredFleet(ONE_HOME)
    engine = fleet.controller.engine
    assert fleet.view().faults == ()
    assert {(pair.severity, pair.network_severity) for pair in fleet.view().pairs} == {("ok", "ok")}
    [risk] = Forecast(engine, fleet.controller.process.now).view().scenarios[0].risks
    assert "--enable-failover" in risk.remedy

    site.load_fleet(fleet)
    site.guide.restore(None, first_start=True)
    site.guide.observe(engine, [], HeartbeatView())
    site.open(page, "/")
    expect(page.locator("#identity .chip")).to_have_text("monitoring only")
    expect(page.locator("#guide li")).to_have_count(3)
    expect(page.locator("#vitals .icon.ok")).to_have_count(3)
    expect(page.locator("main")).not_to_contain_text("backup", use_inner_text=True)

    for path in ("/nodes/pi-1", "/pairs/pi-1--pi-2", "/failover"):
        site.open(page, path)
        expect(page.get_by_role("button", name=re.compile("pause|drill|switch|dry run", re.IGNORECASE))).to_have_count(
            0
        )
        expect(page.get_by_role("link", name="Failover")).to_have_count(0)
        expect(page.locator("main")).not_to_contain_text("drill", use_inner_text=True)


def test_column_appears_only_when_a_node_has_a_value(page: Page, site: SiteHarness) -> None:
    fleet = site.operator.view
    bare = tuple(
        replace(node, site="", report=replace(node.report, system=replace(node.report.system, temperature_c=None)))
        for node in fleet.nodes
    )
    site.publish("fleet", replace(fleet, nodes=bare))
    site.open(page, "/")
    expect(page.locator("#nodes thead th")).to_have_text(["Node", "State", "Load per core", "Memory", "Disk"])
    site.publish("fleet", fleet)
    expect(page.locator("#nodes thead th")).to_contain_text(["Site", "Temperature"])
