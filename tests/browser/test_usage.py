"""Browser tests of a node's workloads, drives and updates."""

from __future__ import annotations

from msgspec.structs import replace
from playwright.sync_api import expect

from browser.axe import serious_violations
from browser.samples import AT, BERLIN
from vagus_controller.models.survival import RebootReason, RebootView
from vagus_controller.views.usage import stretch_of
from vagus_protocol.messages import Drive, Updates, Upkeep, Usage, UsageRow

MIB = 1 << 20


def usage(minutes_ago):
    """A container leaks until ten minutes ago, and a service was busy for the first half of the hour."""
    rows = [
        UsageRow("container:<b>leaky", 0.01, (70 - minutes_ago) * 10 * MIB if minutes_ago > 10 else 20 * MIB, 0),
        UsageRow("pod:media/jellyfin", 0.05, 200 * MIB, 100),
        UsageRow("systemd-journald.service", 0.002, 30 * MIB, 23_148),
        *[UsageRow("backup.service", 0.8, 50 * MIB, 0)] * (minutes_ago > 30),
    ]
    return Usage(span_s=60, total=UsageRow("", 1.0, 1000 * MIB, 30_000), workloads=tuple(rows))


def test_an_hour_later_a_phone_finds_the_leak_and_the_busy_service(page, site):
    for minutes_ago in range(60):
        site.charts.usage.add(BERLIN, stretch_of(usage(minutes_ago), AT - 60 * minutes_ago))
    site.operator.usages[BERLIN] = usage(0)
    page.set_viewport_size({"width": 375, "height": 700})
    site.open(page, f"/nodes/{BERLIN}?range=1h")
    card = page.get_by_role("region", name="Workloads", exact=True)
    first = card.get_by_role("rowheader").first
    expect(first).to_have_text("the rest")
    expect(card).to_contain_text("Choose a time in a chart")
    card.get_by_role("button", name="Writes a day").click()
    expect(card.get_by_role("row").nth(1)).to_contain_text("systemd-journald.service")
    expect(card.get_by_role("row").nth(1)).to_contain_text("2.00 GB")
    for _ in range(2):
        card.get_by_role("button", name="Writes a day").click()

    for title, share, name in (("CPU cores", 0.25, "backup.service"), ("Memory", 0.7, "<b>leaky container")):
        plot = page.get_by_role("region", name=f"{title} by workload").locator(".u-over")
        plot.click(position={"x": share * plot.bounding_box()["width"], "y": 20})
        expect(first).to_have_text(name)
        expect(card.get_by_role("heading")).to_contain_text("Workloads from")
    assert page.evaluate("document.documentElement.scrollWidth") <= 375
    assert serious_violations(page) == []
    card.get_by_role("button", name="Back to now").click()
    expect(card.get_by_role("heading")).to_have_text("Workloads now")


def test_page_shows_drives_updates_and_a_reboot_that_would_end_the_quorum(page, site):
    drives = (
        Drive(device="/dev/nvme0n1", model="SN570", is_healthy=True, life_used=0.03, written_bytes=4_200_000_000_000),
        Drive(device="/dev/sda", gap="unknown-bridge"),
    )
    upkeep = Upkeep(drives=drives, updates=Updates(pending=12, security=3, lists_at=int(AT), reboot_s=0.0))
    fleet = site.operator.view
    nodes = [replace(n, report=replace(n.report, upkeep=upkeep)) if n.name == BERLIN else n for n in fleet.nodes]
    site.operator.view = replace(fleet, nodes=tuple(nodes))
    reason = RebootReason(code="quorum-lost", text="Without it, etcd would have no quorum.")
    site.operator.reboot = RebootView(node=BERLIN, answer="no", reasons=(reason,), notes=(), not_ready="")

    site.open(page, "/")
    expect(page.get_by_role("table", name="Nodes").get_by_role("row").filter(has_text=BERLIN)).to_contain_text(
        "123 securityneeded"
    )
    site.open(page, f"/nodes/{BERLIN}")
    expect(page.locator("#standing")).to_contain_text("It must not reboot now. Without it, etcd would have no quorum.")
    expect(page.locator("#upkeep")).to_contain_text("12 updates are pending, 3 for security.An update needs a reboot.")
    expect(page.locator("#drives")).to_contain_text("Life used3 %Written4.2 TB")
    expect(page.locator("#drives")).to_contain_text("smartctl does not know its USB bridge")
