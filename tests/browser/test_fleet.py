"""Browser tests of the fleet page."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from browser import samples
from browser.incident_samples import brief, osaka_overlay_incident
from browser.samples import BERLIN, HOSTILE, LISBON, OSAKA, VPS
from browser.site_harness import SET_TAB_HIDDEN, FakeOperator, SiteHarness
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView, WindowView

BERLIN_OSAKA = f"{BERLIN}--{OSAKA}"


@pytest.fixture
def page(page: Page, site: SiteHarness) -> Page:
    """Provide a signed-in page that shows the fleet page."""
    site.open(page, "/")
    return page


def cell(page: Page, pair: str, path: str) -> Locator:
    return page.locator(f'#links tr[data-key="{pair}"] td[data-path="{path}"]')


def test_fleet_page_shows_the_nodes_their_links_and_recent_decisions(page: Page) -> None:
    expect(page.get_by_role("heading", level=1)).to_have_text(samples.healthy().summary)
    vitals = page.locator("#vitals")
    expect(vitals).to_contain_text("4 of 4 nodes reporting")
    expect(vitals).to_contain_text("6 pairs connected")
    expect(vitals).to_contain_text("Survives the loss of 1 member.")
    quorum = page.get_by_role("region", name="Quorum")
    for expected in ("Healthy", "Survives the loss of 1 member.", "3 of 3", "0 in the last hour"):
        expect(quorum).to_contain_text(expected)
    expect(page.locator("#links tbody tr")).to_have_count(6)
    for path in ("Tailscale", "backup"):
        expect(page.get_by_role("columnheader", name=path)).to_be_visible()
    nodes = page.get_by_role("table", name="Nodes")
    for name in (BERLIN, LISBON, OSAKA, VPS):
        expect(nodes.get_by_role("rowheader", name=name)).to_be_visible()
    expect(page.locator("#ledger > .history > li")).to_contain_text(
        [f"{OSAKA} ↔ 3 peers", "blocked", "Reason: router swap"]
    )
    for landmark in ("banner", "main"):
        expect(page.get_by_role(landmark)).to_be_visible()  # type: ignore[arg-type]


def test_missing_metric_is_shown_as_dash_not_zero(page: Page) -> None:
    page.get_by_label("All columns").check()
    row = page.locator("tr", has=page.get_by_role("rowheader", name=VPS))
    expect(row.locator('[data-label="Temperature"]')).to_have_text("—")
    expect(row.locator('[data-label="Power"]')).to_have_text("—")
    lisbon = page.locator("tr", has=page.get_by_role("rowheader", name=LISBON))
    expect(lisbon.locator('[data-label="Pressure"]')).to_have_text("—")
    expect(lisbon.locator('[data-label="Power"]')).to_have_text("Fine")


def test_fleet_changes_appear_without_page_reload(page: Page, site: SiteHarness) -> None:
    page.evaluate("window.sameDocument = true")
    site.publish("fleet", samples.troubled())
    expect(page.get_by_role("heading", level=1)).to_have_text(samples.troubled().summary)
    backup = cell(page, BERLIN_OSAKA, "backup")
    expect(backup).to_have_attribute("data-carries", "yes")
    expect(backup).to_contain_text("in use")
    overlay = cell(page, BERLIN_OSAKA, "overlay")
    expect(overlay).to_contain_text("Down")
    expect(overlay).to_contain_text("not ready for traffic")
    expect(cell(page, f"{LISBON}--{VPS}", "overlay")).to_contain_text("DERP")
    expect(cell(page, f"{LISBON}--{VPS}", "backup")).to_contain_text("✓ ready for traffic")
    page.get_by_label("All columns").check()
    expect(page.locator("#nodes")).to_contain_text("they wait for the disk")
    expect(page).to_have_title(re.compile("^Needs attention"))
    site.publish("ledger", samples.ledger_entry(78, "failback", BERLIN_OSAKA, "proven for 60 s", "both ends applied"))
    expect(page.locator("#ledger .history > li").first).to_contain_text("failback")
    expect(page.locator("#vitals")).to_contain_text("Last failback")
    assert page.evaluate("window.sameDocument") is True


def test_fleet_status_and_advice_fit_a_phone_screen_without_scrolling(page: Page, site: SiteHarness) -> None:
    page.set_viewport_size({"width": 390, "height": 844})
    expect(page.locator("#headline")).not_to_contain_text("What to do")
    site.publish("fleet", samples.troubled())
    advice = page.locator("#headline .advice").first
    expect(advice).to_contain_text(f"Not urgent. Check Tailscale on {OSAKA}.")
    for expected in ("4 of 4 nodes reporting", "3 pairs are on the backup", "Survives the loss of 1", "Last failover"):
        expect(page.locator("#vitals").get_by_text(expected)).to_be_in_viewport()
    site.publish("fleet", samples.broker_lost())
    expect(page.locator("#vitals")).to_contain_text("Lost its MQTT broker")
    expect(page.locator("#vitals")).to_contain_text("Last known: 6 pairs connected.")
    expect(page.locator('#nodes [data-label="State"]')).to_have_text(["Unknown"] * 4)


def test_quorum_panel_shows_how_many_etcd_members_may_fail(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.quorum_at_risk())
    quorum = page.get_by_role("region", name="Quorum")
    expect(quorum).to_contain_text("One more failure loses quorum.")
    expect(quorum).to_contain_text(f"etcd on {LISBON} is waiting for its disk mmcblk0, which is busy 97 %")


def test_page_of_standby_controller_names_the_leader(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    operator.ledger_entries = []
    site.publish("fleet", samples.standby())
    expect(page.locator("#vitals")).to_contain_text("On standby")
    expect(page.locator("#vitals")).to_contain_text("brain-1 is the leader in epoch 3.")
    expect(page.locator("#vitals")).not_to_contain_text("No traffic has moved")


def test_empty_fleet_page_explains_how_to_get_started(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.empty())
    expect(page.get_by_role("heading", level=1)).to_have_text("No node has reported yet.")
    expect(page.locator("#headline")).to_contain_text("Set up an agent on a node")
    expect(page.locator("#links")).to_be_hidden()
    expect(page.locator("#nodes")).to_contain_text("No node has reported yet.")
    expect(page.get_by_role("region", name="Quorum")).to_be_hidden()
    site.publish("fleet", samples.healthy())
    expect(page.locator("#nodes tbody")).to_have_count(4)


def test_fleet_page_lists_open_incidents(page: Page, site: SiteHarness) -> None:
    incident = brief(osaka_overlay_incident())
    expect(page.get_by_role("region", name="Open incidents")).to_be_hidden()
    site.publish("fleet", replace(samples.troubled(), incidents=(incident,)))
    incidents = page.get_by_role("region", name="Open incidents")
    expect(incidents.get_by_role("link", name=incident.title)).to_have_attribute("href", f"/incidents/{incident.id}")
    expect(incidents).to_contain_text(incident.did, ignore_case=True)


def test_node_table_shows_load_as_a_sparkline(page: Page) -> None:
    page.get_by_label("All columns").check()
    line = page.locator("#nodes tbody", has_text=BERLIN).locator("svg.spark path")
    expect(line).to_have_attribute("d", re.compile(r"^M[\d.]+ [\d.]+(L[\d.]+ [\d.]+){10,}$"))


def test_node_table_can_be_sorted_by_column(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.troubled())
    nodes = page.get_by_role("table", name="Nodes")
    names = nodes.locator("tbody .node-name")
    load = nodes.get_by_role("button", name="Load per core")
    load.focus()
    page.keyboard.press("Enter")
    expect(names).to_have_text([OSAKA, BERLIN, LISBON, VPS])
    expect(nodes.get_by_role("columnheader", name="Load per core")).to_have_attribute("aria-sort", "descending")
    page.keyboard.press("Enter")
    expect(names).to_have_text([VPS, LISBON, BERLIN, OSAKA])
    temperature = nodes.get_by_role("button", name="Temperature")
    temperature.click()
    expect(names.last).to_have_text(VPS)  # a node without a temperature sorts last in both directions
    temperature.click()
    expect(names.last).to_have_text(VPS)
    page.get_by_label("All columns").check()
    for column in ("Pressure", "Power"):
        nodes.get_by_role("button", name=column).click()
        expect(names.first).to_have_text(OSAKA)


def test_node_row_keeps_the_keyboard_focus_when_the_table_is_reordered(page: Page, site: SiteHarness) -> None:
    healthy = samples.ring(30)
    site.publish("fleet", healthy)
    names = page.locator("#nodes tbody .node-name")
    link = page.locator("#nodes").get_by_role("link", name="node-0007", exact=True)
    link.focus()
    spike = samples.verdict("load", "node-0007", "spike", Severity.WARNING, "5 tasks per core")
    nodes = tuple(replace(node, load=spike) if node.name == "node-0007" else node for node in healthy.nodes)
    site.publish("fleet", replace(healthy, nodes=nodes))
    expect(names.first).to_have_text("node-0007")
    expect(link).to_be_focused()


def test_table_of_a_thousand_nodes_renders_more_rows_on_request(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.ring())
    expect(page.get_by_role("heading", level=1)).to_contain_text("1000 nodes")
    rows = page.locator("#nodes tbody")
    expect(rows).to_have_count(12)
    page.get_by_role("button", name="Show more (988 left)").click()
    expect(rows).to_have_count(52)
    page.get_by_label("Find a node or site").fill("node-0777")
    expect(rows).to_have_count(1)


def test_resuming_automatic_failover_asks_for_confirmation(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    site.publish("fleet", samples.troubled())
    expect(page.locator("#pauses")).to_contain_text(
        "paused for site lisbon. Reason: router swap. The pause was set by ines"
    )
    page.get_by_role("button", name="Resume").click()
    page.get_by_role("dialog").get_by_role("button", name="Resume").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert operator.calls == [("resume", 4)]


def test_fleet_summary_shows_how_many_pairs_have_no_working_backup(page: Page, site: SiteHarness) -> None:
    network = page.locator("#vitals li[data-key=network]")
    expect(network).to_contain_text("Each one has a working backup.")
    site.publish("fleet", samples.stuck())
    expect(network).to_contain_text("cut off")
    expect(network).to_contain_text("on a path that is down")
    expect(network).not_to_contain_text("working backup")
    healthy = samples.healthy()
    site.publish("fleet", replace(healthy, pairs=tuple(replace(pair, paths=pair.paths[:1]) for pair in healthy.pairs)))
    expect(network).to_contain_text(f"{len(healthy.pairs)} pairs have no backup path")
    site.publish("fleet", samples.backup_dead())
    expect(network).to_contain_text("3 pairs have no working backup")


def test_fleet_page_shows_a_blocked_failover_with_a_button_to_move_the_traffic(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    blocked = page.locator("#pauses li")
    stuck = samples.stuck()
    backup = samples.path_view(BERLIN, OSAKA, "backup", 0.244)
    pairs = tuple(
        replace(pair, paths=(pair.paths[0], backup)) if pair.name == BERLIN_OSAKA else pair for pair in stuck.pairs
    )
    site.publish("fleet", replace(stuck, pairs=pairs))
    expect(blocked).to_contain_text(f"Failover blocked: {BERLIN} ↔ {OSAKA}. The overlay is down")
    expect(blocked.get_by_role("button", name="Switch over to backup")).to_be_visible()
    site.publish("fleet", samples.recommended())
    expect(blocked).to_contain_text(f"Needs approval: {LISBON} ↔ {VPS}.")
    blocked.get_by_role("button", name="Approve the move").click()
    page.get_by_role("dialog").get_by_role("button", name="Approve").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert operator.calls == [("approve", f"{LISBON}--{VPS}", "requested on the page")]


@pytest.mark.parametrize("path", ["/", "/failover", f"/pairs/{BERLIN_OSAKA}"])
def test_no_move_is_offered_for_a_pair_whose_paths_are_all_down(page: Page, site: SiteHarness, path: str) -> None:
    site.publish("fleet", samples.stuck())
    site.open(page, path)
    expect(page.locator("main")).to_contain_text("Cut off")
    expect(page.locator(f'button[data-pair="{BERLIN_OSAKA}"]')).to_have_count(0)


def test_open_maintenance_window_is_shown_at_top_of_page(page: Page, site: SiteHarness) -> None:
    expect(page.locator("#pauses")).to_be_hidden()
    expect(page.get_by_role("banner")).to_contain_text("automatic")
    window = WindowView(scope="fleet", target="", at="sun 02:00-04:00", reason="router firmware")
    site.publish("fleet", replace(samples.healthy(), windows=(window,)))
    expect(page.locator("#pauses")).to_contain_text("The whole fleet is in a maintenance window. Router firmware.")
    expect(page.get_by_role("banner")).to_contain_text("paused")
    expect(page.locator("#vitals li[data-key=deeds]")).to_contain_text("Paused")


def test_background_tab_shows_the_fleets_health_in_its_icon_and_title(page: Page, site: SiteHarness) -> None:
    icon = page.locator("link[rel=icon]")
    expect(icon).to_have_attribute("href", re.compile(r"/mark\.svg$"))
    page.evaluate(SET_TAB_HIDDEN, True)
    site.publish("fleet", samples.stuck())
    expect(icon).to_have_attribute("href", re.compile(r"/mark-critical\.svg$"))
    expect(page).to_have_title(re.compile("^Critical: "))
    site.publish("fleet", samples.healthy())
    expect(icon).to_have_attribute("href", re.compile(r"/mark\.svg$"))
    expect(page).to_have_title(re.compile("^Fleet"))


def test_html_in_node_names_and_reasons_is_escaped(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.hostile())
    site.publish("ledger", samples.ledger_entry(91, HOSTILE, HOSTILE, HOSTILE, HOSTILE, who=HOSTILE))
    expect(page.get_by_role("heading", level=1)).to_contain_text("<img src=x")
    expect(page.locator("#ledger li").first).to_contain_text("<script>")
    expect(page.locator("#links")).to_contain_text("<script>")
    assert page.locator("body img:not(.mark), body script").count() == 0
    assert "owned" not in page.title() or "<img" in page.title()


@pytest.mark.parametrize("view", [samples.hostile, samples.large, samples.ring])
def test_long_names_and_large_fleets_fit_phone_width(
    page: Page, site: SiteHarness, view: Callable[[], FleetView]
) -> None:
    fleet = view()
    page.set_viewport_size({"width": 360, "height": 740})
    site.publish("fleet", fleet)
    expect(page.get_by_role("heading", level=1)).to_contain_text(fleet.summary[:20])
    assert page.evaluate("document.documentElement.scrollWidth") <= 360


def matrix(page: Page, name: str) -> Locator:
    """Locate a matrix by CSS, because `get_by_role` would compute the roles of 15,000 elements on every call."""
    return page.locator(f'[role="region"][aria-label="{name}"]')


@pytest.mark.parametrize("operator", [samples.one_site], indirect=True)
def test_links_of_a_hundred_nodes_without_sites_are_shown_as_a_matrix_of_nodes(page: Page, site: SiteHarness) -> None:
    expect(page.locator("#links .count")).to_contain_text("4950 pairs · 99 need attention")
    nodes = matrix(page, "Nodes by nodes")
    expect(nodes.locator("a.cell")).to_have_count(4950)
    link = nodes.locator('a[href="/pairs/austin-00--austin-99"]')
    expect(link).to_have_attribute("aria-label", "austin-00 ↔ austin-99: Tailscale down; backup up, direct, traffic")
    expect(matrix(page, "Sites by sites")).to_have_count(0)
    expect(page.locator("#links")).to_contain_text("69 more pairs not shown. Filter by node or site.")
    # A changed measurement must not rebuild the matrix, so this element has to stay in the document.
    link.evaluate("link => { window.stays = link; }")
    slower = samples.one_site()
    [first, *others] = slower.pairs
    overlay = samples.path_view(*first.nodes, "overlay", 0.077)
    first = replace(first, paths=(overlay, first.paths[1]))
    site.publish("fleet", replace(slower, summary="Another sentence", pairs=(first, *others)))
    expect(page.locator("h1")).to_have_text("Another sentence.")
    assert page.evaluate("window.stays.isConnected")
    page.get_by_label("Find a node or site").fill("austin-07")
    expect(nodes).to_have_count(0)
    expect(page.locator("#links .count")).to_contain_text("99 selected")


@pytest.mark.parametrize("operator", [samples.site_per_node], indirect=True)
def test_links_of_a_hundred_sites_with_one_node_each_are_shown_as_a_matrix_of_sites(
    page: Page, site: SiteHarness
) -> None:
    sites = matrix(page, "Sites by sites")
    expect(sites.locator("button.cell")).to_have_count(4950)
    sites.locator('[data-a="home of austin-00"][data-b="home of austin-99"]').click()
    expect(matrix(page, "Nodes by nodes").get_by_role("link")).to_have_count(1)
    expect(page.get_by_role("table", name="Pairs and their paths").locator("tbody tr")).to_have_count(1)


@pytest.mark.parametrize("operator", [samples.large], indirect=True)
def test_clicking_a_cell_of_the_site_matrix_shows_the_links_between_the_two_sites(
    page: Page, site: SiteHarness
) -> None:
    expect(page.locator("#links .count")).to_contain_text("4950 pairs · 294 need attention")
    rows = page.get_by_role("table", name="Pairs and their paths").locator("tbody tr")
    expect(rows).to_have_count(30)
    expect(page.locator("#links")).to_contain_text("264 more pairs not shown")
    page.get_by_label("Find a node or site").fill("quito-03")
    expect(page.locator("#links .count")).to_contain_text("99 selected")
    expect(page.locator("#nodes tbody")).to_have_count(1)
    page.get_by_label("Find a node or site").fill("")
    page.get_by_role("button", name=re.compile("^austin and berlin: needs attention, 17 of 289 pairs")).click()
    inner = matrix(page, "Nodes by nodes")
    expect(inner.get_by_role("link")).to_have_count(289)
    link = inner.get_by_role("link", name="austin-00 ↔ berlin-16: Tailscale down; backup up, direct, traffic")
    expect(link).to_have_attribute("href", "/pairs/austin-00--berlin-16")
    page.get_by_role("button", name="Show all sites").click()
    expect(inner).to_have_count(0)
