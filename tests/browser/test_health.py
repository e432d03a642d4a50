"""Tests the disks and services on a node's page."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser import samples
from browser.samples import OSAKA
from browser.site_harness import SiteHarness
from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine.text import coverage
from vagus_controller.models.records import Severity
from vagus_controller.models.views import HealthFaultView
from vagus_protocol.messages import ActiveServices, JobRun, Timer, Workload


def publish(site: SiteHarness, **changes: object) -> None:
    fleet = samples.healthy()
    nodes = tuple(replace(node, **changes) if node.name == OSAKA else node for node in fleet.nodes)
    site.publish("fleet", replace(fleet, nodes=nodes))


def test_full_disk_is_red_and_can_be_ignored_until_the_rule_is_removed(page: Page, site: SiteHarness) -> None:
    rule = "full-disk:/boot"
    full = HealthFaultView(
        code="full-disk", subject="/boot", severity=Severity.CRITICAL, text="", title="/boot is full", rule=rule
    )
    publish(site, health=(full,))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#health .bar")).to_have_class(["bar ok", "bar critical"])
    expect(page.locator("#health")).to_contain_text("systemd units is unknown")
    page.get_by_role("button", name="Ignore: /boot").click()
    page.get_by_role("button", name="Undo").click()
    expect(page.locator("#toasts")).to_contain_text("no longer ignored")
    assert site.settings.config.health == ()
    page.reload()
    page.get_by_role("button", name="Ignore: /boot").click()
    expect(page.locator("#toasts")).to_contain_text("“/boot is full” is now ignored")
    assert site.settings.config.health == (HealthRule(scope="node", target=OSAKA, name=rule),)
    publish(site, ignored=(rule,), ignored_faults=(full,), coverage={rule: coverage(rule)})
    expect(page.locator("#standing")).to_contain_text("apart from 1 ignored fault")
    expect(page.locator("#health .bar")).to_have_class(["bar ok", "bar critical"])
    page.get_by_role("button", name="Stop ignoring: /boot").click()
    expect(page.locator("#toasts")).to_contain_text("no longer ignored")
    assert site.settings.config.health == ()


def test_rule_about_a_check_shows_its_name(page: Page, site: SiteHarness) -> None:
    publish(site, ignored=("check:one 12",), coverage={"check:one 12": coverage("check:one 12")})
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.get_by_role("button", name="Stop ignoring: the check “one 12”")).to_be_visible()
    expect(page.get_by_text('Every fault of the check "one 12"')).to_be_visible()


def test_rule_of_the_fleet_is_removed_only_after_a_confirmation(page: Page, site: SiteHarness) -> None:
    publish(site, ignored=("cpu",), coverage={"cpu": coverage("cpu")})
    site.open(page, f"/nodes/{OSAKA}")
    rule = {"scope": "fleet", "target": "", "name": "cpu", "action": "ignore"}
    assert page.request.put(f"{site.url}/api/v1/health-rules", data=rule, headers={"X-Vagus-Request": "page"}).ok
    expect(page.locator("#health li")).to_contain_text(["CPU"])
    page.get_by_role("button", name="Stop ignoring: cpu").click()
    expect(page.get_by_role("dialog")).to_contain_text("fleet")
    assert site.settings.config.health
    page.get_by_role("dialog").get_by_role("button", name="Stop ignoring").click()
    expect(page.locator("#toasts")).to_contain_text("no longer ignored")
    assert site.settings.config.health == ()


def test_running_service_can_be_required(page: Page, site: SiteHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    agent, services = samples.agent, ActiveServices(running=("k3s.service", "<b>.service"))
    monkeypatch.setattr(samples, "agent", lambda *arguments: replace(agent(*arguments), services=services))
    site.open(page, f"/nodes/{OSAKA}")
    page.get_by_text("2 running services").click()
    expect(page.locator("#running")).to_contain_text("<b>.service")
    page.get_by_role("button", name="Require: k3s.service").click()
    expect(page.locator("#toasts")).to_contain_text("must now be running")
    assert [(rule.name, rule.action) for rule in site.settings.config.health] == [("k3s.service", "require")]


def test_service_that_is_required_by_an_alias_is_shown_as_running(
    page: Page, site: SiteHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = samples.agent
    services = ActiveServices(running=("k3s.service", "ssh.service"), aliases={"sshd.service": "ssh.service"})
    monkeypatch.setattr(samples, "agent", lambda *arguments: replace(agent(*arguments), services=services))
    publish(site, required=("sshd.service",))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.get_by_text("1 other running service")).to_be_visible()
    expect(page.locator('#health li[data-key="sshd.service"] svg.ok')).to_be_visible()


def test_timers_are_listed_and_can_be_required(page: Page, site: SiteHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    agent, run = samples.agent, JobRun(at=1_800_000_000, result="succeeded", length_s=240.0)
    timers = (
        Timer(name="backup.timer", unit="backup.service", last=run, next_at=1_800_086_400),
        Timer(name="<b>.timer", unit="sync.service", state="off"),
        Timer(name="man-db.timer", unit="man-db.service", is_packaged=True),
    )
    monkeypatch.setattr(samples, "agent", lambda *arguments: replace(agent(*arguments), timers=timers))
    publish(site, required=("sync.service",))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#timers li")).to_contain_text(["succeeded, took 4 min", "switched off"])
    expect(page.locator("#timers")).to_contain_text("<b>.timer")
    expect(page.get_by_role("button", name="Stop requiring: sync.service")).to_have_count(1)
    expect(page.get_by_text("man-db.timer")).to_be_hidden()
    page.get_by_text("1 timer from packages").click()
    expect(page.get_by_text("man-db.timer")).to_be_visible()
    page.get_by_role("button", name="Require: backup.timer").click()
    expect(page.locator("#toasts")).to_contain_text("must now succeed on its schedule")
    assert [(rule.name, rule.action) for rule in site.settings.config.health] == [("backup.timer", "require")]


def test_containers_are_listed_and_can_be_required(
    page: Page, site: SiteHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent, workloads = (
        samples.agent,
        (
            Workload(name="container:viewer", runtime="docker", state="restarting"),
            Workload(name="container:pihole", runtime="docker", state="running"),
            Workload(name="container:pi/<b>", runtime="podman", state="stopped"),
            Workload(name="user:pi/music.service", runtime="systemd", state="running"),
        ),
    )
    monkeypatch.setattr(samples, "agent", lambda *arguments: replace(agent(*arguments), workloads=workloads))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#containers li")).to_contain_text(["keeps restarting", "running", "pi/<b>"])
    expect(page.locator("#running")).to_contain_text("user:pi/music.service")
    page.get_by_role("button", name="Require: container:pihole").click()
    expect(page.locator("#toasts")).to_contain_text("must now be running")
    assert [(rule.name, rule.action) for rule in site.settings.config.health] == [("container:pihole", "require")]
    publish(site, stale=True)
    expect(page.locator("#containers")).to_contain_text("unknown")
