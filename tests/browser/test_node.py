"""Browser tests of the node page: its status, charts and agent settings."""

from __future__ import annotations

import re
import time
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
from msgspec.structs import replace
from playwright.sync_api import Locator, Page, Route, expect

from browser import node_samples, samples
from browser.samples import BERLIN, LISBON, OSAKA, VPS, Severity
from browser.site_harness import FakeOperator, SiteHarness
from vagus_controller.models.records import PauseView
from vagus_lab.chromium import bounding_box

CHARTS = (
    "Load per core",
    "Pressure (PSI)",
    "CPU by state",
    "Memory",
    "Disks",
    "Temperature",
    "etcd read latency",
    "CPU cores used, by program",
    "Round trip, by link",
    "Loss, by link",
)

# JavaScript that counts a chart's pixels that have the colour of its first series. It looks only at the part of the
# plot between `from` and `until`, where 0 is the left edge and 1 the right edge.
COUNT_SERIES_PIXELS = """(element, [from, until]) => {
  const colour = getComputedStyle(element.querySelector('.swatch')).color.match(/\\d+/g).map(Number);
  const canvas = element.querySelector('canvas');
  const over = element.querySelector('.u-over').getBoundingClientRect();
  const left = over.left - canvas.getBoundingClientRect().left;
  const ratio = canvas.width / canvas.clientWidth;
  const [x, width] = [(left + from * over.width) * ratio, (until - from) * over.width * ratio];
  const copy = new OffscreenCanvas(canvas.width, canvas.height).getContext('2d', { willReadFrequently: true });
  copy.drawImage(canvas, 0, 0);
  const { data } = copy.getImageData(x, 0, width, canvas.height);
  let found = 0;
  for (let at = 0; at < data.length; at += 4) {
    if (data[at + 3] > 200 && colour.every((part, index) => Math.abs(data[at + index] - part) < 40)) found += 1;
  }
  return found;
}"""


@pytest.fixture
def osaka_page(page: Page, site: SiteHarness) -> Page:
    site.publish("fleet", node_samples.detailed_report())
    site.open(page, f"/nodes/{OSAKA}")
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    return page


def chart(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title, exact=True)


def query_params(url: str) -> dict[str, str]:
    return {name: values[0] for name, values in parse_qs(urlsplit(url).query).items()}


def test_node_page_shows_status_and_advice(osaka_page: Page, site: SiteHarness) -> None:
    status = osaka_page.locator("#standing")
    expect(status.locator(".state-line")).to_have_text("Needs attention")
    expect(status).to_contain_text(
        "pi-osaka is running and reports to the controller. Traffic to all 3 peers is on the backup."
    )
    expect(status).to_contain_text("What to do: Not urgent. Check Tailscale on pi-osaka.")
    expect(status).to_contain_text("mmcblk0 is busy 97 %")
    expect(osaka_page.locator("#who")).to_contain_text("10.70.0.1, fd70::1")
    expect(osaka_page.locator("#who")).to_contain_text("3f1c9a52")
    site.publish("fleet", samples.healthy())
    expect(status.locator(".state-line")).to_have_text("This node is healthy")
    expect(status).to_contain_text("Traffic to all 3 peers is on Tailscale.")
    expect(status).not_to_contain_text("What to do")


def test_node_page_reports_read_only_disk_and_undervoltage(osaka_page: Page, site: SiteHarness) -> None:
    site.publish("fleet", node_samples.failing_hardware())
    status = osaka_page.locator("#standing")
    expect(status.locator(".state-line")).to_have_text("Needs attention")
    expect(status).to_contain_text("/var/lib/vagus-agent/state.json cannot be written")
    expect(status).to_contain_text("replace the power supply or its cable")
    machine = osaka_page.locator("#machine")
    expect(machine).to_contain_text("/var/lib/vagus-agent/state.jsonnot writable for 90 s")
    expect(machine).to_contain_text("Undervoltage")


def test_node_charts_are_drawn_and_match_api_values(osaka_page: Page, site: SiteHarness) -> None:
    osaka_page.get_by_text("More charts").click()
    for title in CHARTS:
        expect(chart(osaka_page, title).locator("canvas")).to_be_visible()
    with osaka_page.expect_response(lambda response: f"{OSAKA}/history?" in response.url) as response_info:
        osaka_page.get_by_text("7 d", exact=True).click()
    history = response_info.value.json()
    figures = next(column for column in history["columns"] if column["metric"] == "load")
    highest = max(value for value in figures["high"] if value is not None)
    row = chart(osaka_page, "Load per core").get_by_role("row", name="load, 1 min")
    expect(row.get_by_role("cell").last).to_have_text(f"{highest:.2f}")


def test_charts_load_the_chosen_time_range_and_keep_it_in_the_url(osaka_page: Page) -> None:
    for range_s, text in ((3600, "1 h"), (86_400, "24 h"), (604_800, "7 d"), (2_592_000, "30 d")):
        with osaka_page.expect_request(lambda request: f"{OSAKA}/history?" in request.url) as request_info:
            osaka_page.get_by_text(text, exact=True).click()
        params = query_params(request_info.value.url)
        # The range must be based on the controller's clock, not the browser's.
        assert samples.AT - float(params["since"]) == pytest.approx(range_s, abs=30)
        assert 100 < range_s / int(params["step"]) <= 720
    osaka_page.reload()
    expect(osaka_page.get_by_role("radio", name=text)).to_be_checked()


def test_charts_of_a_new_fleet_show_the_last_hour_by_default(page: Page, site: SiteHarness) -> None:
    site.charts.started_at = time.time() - 1200
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.get_by_role("radio", name="1 h")).to_be_checked()
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    page.get_by_text("24 h", exact=True).click()
    expect(page).to_have_url(re.compile("range=24h"))
    page.reload()
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    expect(page.get_by_role("radio", name="24 h")).to_be_checked()


def test_chart_data_can_be_downloaded_as_csv(osaka_page: Page) -> None:
    with osaka_page.expect_download() as download:
        osaka_page.get_by_role("link", name="CSV").click()
    lines = download.value.path().read_text().splitlines()
    assert lines[0].startswith("time,load,load low,load high,")
    assert len(lines) > 100


def test_missing_data_is_drawn_as_gap_not_as_zero(osaka_page: Page) -> None:
    """The sample history has no data between 1/6 and 2/6 of the chart's width."""
    load = chart(osaka_page, "Load per core")
    assert load.evaluate(COUNT_SERIES_PIXELS, [0.02, 0.15]) > 50
    assert load.evaluate(COUNT_SERIES_PIXELS, [0.19, 0.31]) == 0
    assert load.evaluate(COUNT_SERIES_PIXELS, [0.36, 0.9]) > 50


def test_node_page_explains_why_a_metric_is_missing(page: Page, site: SiteHarness) -> None:
    site.open(page, f"/nodes/{VPS}")
    expect(chart(page, "Memory").locator("canvas")).to_be_visible()
    expect(chart(page, "Temperature")).to_be_hidden()
    expect(page.locator("#machine")).to_contain_text("not reported: no sensor")
    site.open(page, f"/nodes/{LISBON}")
    page.get_by_text("More charts").click()
    expect(chart(page, "Pressure (PSI)")).to_contain_text("psi=1")
    expect(page.locator("#machine")).to_contain_text("not reported by this kernel")


def test_temperature_chart_shows_throttling_and_undervoltage(osaka_page: Page) -> None:
    expect(chart(osaka_page, "Temperature")).to_contain_text(re.compile(r"throttled\s*\d+ % of the recorded time"))
    expect(chart(osaka_page, "Temperature")).to_contain_text(re.compile(r"undervoltage\s*\d+ % of the recorded time"))


def test_keyboard_moves_cursor_in_all_charts_together(osaka_page: Page) -> None:
    load = chart(osaka_page, "Load per core")
    load.get_by_role("group").focus()
    osaka_page.keyboard.press("Home")
    expect(load.get_by_role("status")).to_contain_text(re.compile(r"\d\d:\d\d:\d\d: load, 1 min \d\.\d\d"))
    first = load.locator("thead th").first.inner_text()
    expect(chart(osaka_page, "Memory").locator("thead th").first).to_have_text(first)
    osaka_page.keyboard.press("ArrowRight")
    expect(load.locator("thead th").first).not_to_have_text(first)
    osaka_page.keyboard.press("Escape")
    expect(load.locator("thead th").first).to_have_text("last")


def test_failovers_are_marked_in_charts_and_described_on_hover(osaka_page: Page, site: SiteHarness) -> None:
    expect(osaka_page.locator("#past")).to_contain_text(f"{OSAKA} ↔ 3 peers")
    plot = chart(osaka_page, "Load per core").locator(".u-over")
    box = bounding_box(plot)
    plot.hover(position={"x": box["width"] - 2, "y": box["height"] / 2})
    expect(chart(osaka_page, "Load per core").locator(".chart-told")).to_contain_text("failover: ")
    # A long description must not make the plot wider.
    after = bounding_box(plot)
    assert after["width"] == box["width"]
    entry = samples.ledger_entry(60, "failback", f"{OSAKA}--{VPS}", "the overlay held", "both ends are home")
    site.operator.ledger_entries.insert(0, entry)
    site.publish("ledger", entry)
    expect(osaka_page.locator("#past")).to_contain_text("both ends are home", ignore_case=True)


def test_dragging_across_chart_zooms_into_that_period(osaka_page: Page) -> None:
    plot = chart(osaka_page, "Load per core").locator(".u-over")
    plot.scroll_into_view_if_needed()
    box = bounding_box(plot)
    osaka_page.mouse.move(box["x"] + box["width"] * 0.6, box["y"] + 30)
    osaka_page.mouse.down()
    osaka_page.mouse.move(box["x"] + box["width"] * 0.8, box["y"] + 30, steps=4)
    with osaka_page.expect_request(lambda request: f"{OSAKA}/history?" in request.url) as request_info:
        osaka_page.mouse.up()
    params = query_params(request_info.value.url)
    assert float(params["until"]) - float(params["since"]) == pytest.approx(0.2 * 86_400, rel=0.1)
    assert query_params(osaka_page.url)["since"] == str(int(float(params["since"])))
    osaka_page.get_by_role("button", name="Back to 24 h").click()
    expect(osaka_page.get_by_role("radio", name="24 h")).to_be_checked()


def test_clicking_legend_entry_hides_its_series(osaka_page: Page) -> None:
    name = chart(osaka_page, "Memory").get_by_role("button", name="memory in use")
    expect(name).to_have_attribute("aria-pressed", "true")
    before = chart(osaka_page, "Memory").evaluate(COUNT_SERIES_PIXELS, [0.36, 0.9])
    name.click()
    expect(name).to_have_attribute("aria-pressed", "false")
    assert chart(osaka_page, "Memory").evaluate(COUNT_SERIES_PIXELS, [0.36, 0.9]) < before / 4


def test_charts_are_redrawn_when_color_scheme_changes(osaka_page: Page) -> None:
    osaka_page.emulate_media(color_scheme="light")
    expect(chart(osaka_page, "Load per core").locator("canvas")).to_be_visible()
    osaka_page.emulate_media(color_scheme="dark")
    # Finding pixels in the legend's new colour proves that the line was redrawn.
    osaka_page.wait_for_function(
        f"element => ({COUNT_SERIES_PIXELS})(element, [0.36, 0.9]) > 50",
        arg=chart(osaka_page, "Load per core").element_handle(),
    )


def test_new_chart_data_is_appended_to_existing_data(page: Page, site: SiteHarness) -> None:
    """Tests the function `joined` in overtime.js, which appends newly fetched history to the history already shown.

    A metric may exist in only the old or only the new history. Its missing values are then filled with nulls.
    """
    site.open(page, "/")
    result = page.evaluate(
        """async () => {
          const { joined } = await import('/static/any/overtime.js');
          const column = (mean) => ({ metric: 'x', low: mean, mean, high: mean });
          const plain = ({ at, columns }) => [at, [...columns].map(([name, one]) => [name, one.mean])];
          const history = (at, columns) => ({
            at, step: 10, columns: new Map(Object.entries(columns).map(([name, mean]) => [name, column(mean)])),
          });
          const old = history([10, 20, 30], { a: [1, 2, 3], b: [7, 8, 9] });
          const fresh = history([30, 40], { a: [4, 5], c: [0, 6] });
          const later = history([60], { a: [9] });
          const nothing = history([], {});
          return [
            plain(joined(old, fresh, 0)), plain(joined(old, fresh, 20)), plain(joined(old, later, 0)),
            joined(old, nothing, 0) === old, joined(null, fresh, 0) === fresh,
            joined(old, { ...fresh, step: 60 }, 0).step,
          ];
        }"""
    )
    assert result == [
        [[10, 20, 30, 40], [["a", [1, 2, 4, 5]], ["b", [7, 8, None, None]], ["c", [None, None, 0, 6]]]],
        [[20, 30, 40], [["a", [2, 4, 5]], ["b", [8, None, None]], ["c", [None, 0, 6]]]],
        [[10, 20, 30, 40, 50, 60], [["a", [1, 2, 3, None, None, 9]], ["b", [7, 8, 9, None, None, None]]]],
        *(True, True, 60),
    ]


def test_charts_show_an_error_when_history_cannot_be_loaded_and_recover_later(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    broken = True

    def handle(route: Route) -> None:
        if broken:
            route.fulfill(status=500, json={"status": 500, "title": "x", "detail": "a bug in the controller"})
        else:
            route.continue_()

    page.route("**/nodes/*/history?**", handle)
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#charts-trouble")).to_have_text("A bug in the controller. Retrying in 15 s.")
    expect(page.locator("#standing")).to_contain_text("This node is healthy")
    broken = False
    page.get_by_text("1 h", exact=True).click()
    expect(page.locator("#charts-trouble")).to_be_hidden()
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    assert all("500" in line for line in browser_errors)
    browser_errors.clear()


def test_period_without_history_shows_no_data_message(page: Page, site: SiteHarness) -> None:
    def empty_history(route: Route) -> None:
        route.fulfill(json={"node": OSAKA, "step_s": 60, "at": [], "columns": [], "links": []})

    page.route("**/nodes/*/history?**", empty_history)
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#charts-words")).to_contain_text("There is no data for this period")


def test_node_page_shows_agent_settings_links_and_services(osaka_page: Page) -> None:
    osaka_page.get_by_text("Agent settings").click()
    agent = osaka_page.locator("#agent")
    expect(agent).to_be_visible()
    for text in (
        "If a path goes down, the agent moves traffic to a proven path by itself",
        "Automatic failover is allowed.",
        "It runs an etcd member.",
        "Applied (epoch 3, generation 12).",
        "Routes and rules match the assignments.",
        "probed every 250 ms while in use",
        f"{BERLIN} 10.70.0.2, fd70::2 via Tailscale and backup",
    ):
        expect(agent).to_contain_text(text)
    links = osaka_page.get_by_role("region", name="Links to peers")
    row = links.get_by_role("row", name=re.compile(f"^{VPS}"))
    expect(row).to_contain_text("backup")
    expect(row).to_contain_text("Tailscale down")
    expect(row).to_contain_text("Verified on the backup.")
    expect(row.get_by_role("link", name="Details")).to_have_attribute("href", f"/pairs/{OSAKA}--{VPS}")
    expect(osaka_page.locator("#services")).to_contain_text(
        "Longhorn at pi-berlin: connection refused at 10.70.0.1:9500."
    )
    for text in ("voter", "3.5.16", "112 ms", "2 entries", "Running", "expires in 12 d"):
        expect(osaka_page.locator("#overlay")).to_contain_text(text)


def test_node_page_warns_when_the_kernel_routes_traffic_over_the_wrong_interface(page: Page, site: SiteHarness) -> None:
    healthy = samples.healthy()
    drifted = tuple(
        replace(node, drift=("10.70.0.3 goes by eth0, not by tailscale0",)) if node.name == OSAKA else node
        for node in healthy.nodes
    )
    pairs = tuple(
        replace(pair, observed=("overlay", "")) if pair.name == f"{BERLIN}--{OSAKA}" else pair for pair in healthy.pairs
    )
    site.publish("fleet", replace(healthy, nodes=drifted, pairs=pairs))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#agent")).to_contain_text("10.70.0.3 goes by eth0, not by tailscale0.")
    expect(page.locator("#links")).to_contain_text("no vagus route")


def test_link_charts_show_the_worst_peers_until_the_user_selects_a_peer(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.large(20))
    name = site.operator.view.nodes[3].name
    worst = {site.operator.view.nodes[number].name for number in (17, 18, 19)}
    with page.expect_request("**/nodes/*/history?*") as request:
        site.open(page, f"/nodes/{name}")
    # With many peers, the page fetches history only for the peers that it draws.
    peers = parse_qs(urlsplit(request.value.url).query)["peer"]
    assert len(peers) == 4
    assert worst < set(peers)
    page.get_by_text("More charts").click()
    rows = chart(page, "Round trip, by link").locator("tbody tr")
    expect(rows).to_have_count(8)
    peer = site.operator.view.nodes[7].name
    page.get_by_label("Links to", exact=True).select_option(peer)
    expect(rows).to_have_count(2)
    expect(rows.first).to_contain_text(f"{peer} via Tailscale")


def test_other_nodes_can_be_added_to_charts_for_comparison(osaka_page: Page) -> None:
    load = chart(osaka_page, "Load per core").locator("tbody tr")
    expect(load).to_have_count(1)
    osaka_page.get_by_label("Compare with").select_option(BERLIN)
    expect(load).to_have_count(2)
    expect(load.last).to_contain_text(f"{BERLIN} load, 1 min")
    osaka_page.get_by_label("Compare with").select_option(VPS)
    expect(load).to_have_count(3)
    # The chart has two network interfaces for each of the three nodes.
    expect(chart(osaka_page, "Network traffic per second").locator("tbody tr")).to_have_count(6)
    # The VPS has no temperature sensor, so only two nodes appear.
    expect(chart(osaka_page, "Temperature").locator("tbody tr")).to_have_count(2)
    osaka_page.get_by_role("button", name=f"Stop comparing with {BERLIN}").click()
    expect(load).to_have_count(2)
    osaka_page.get_by_role("button", name=f"Stop comparing with {VPS}").click()
    expect(load).to_have_count(1)
    expect(chart(osaka_page, "CPU by state").locator("tbody tr")).to_have_count(3)


def test_page_of_a_healthy_node_names_the_peer_whose_overlay_is_down(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.troubled())
    site.open(page, f"/nodes/{VPS}")
    expect(page.locator("#standing")).to_contain_text("This node is healthy")
    expect(page.locator("#standing")).to_contain_text("Traffic to 1 of 3 peers is on the backup.")
    expect(page.locator("#standing")).to_contain_text(f"The overlay of {OSAKA} is down")
    expect(page.locator("#standing")).not_to_contain_text("What to do")


def test_pausing_failover_for_a_node_requires_a_reason(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    healthy = samples.healthy()
    site.open(page, f"/nodes/{OSAKA}")
    page.get_by_text("Manage", exact=True).click()
    page.get_by_role("button", name="Pause").click()
    dialog = page.get_by_role("dialog", name=f"Pause node {OSAKA}")
    expect(dialog).to_contain_text(f"automatic failover is off for node {OSAKA}, even if a path goes down.")
    expect(dialog.get_by_label("For")).to_have_value("3600")
    dialog.get_by_role("button", name="Pause").click()
    assert operator.calls == []  # the dialog does not submit without a reason
    dialog.get_by_label("For").select_option("4 hours")
    dialog.get_by_label("Reason").fill("a new disk")
    dialog.get_by_role("button", name="Pause").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("pause", "node", OSAKA, "a new disk", 14_400.0)]
    expect(page.get_by_text(f"Node {OSAKA} is paused for 4 hours.")).to_be_visible()

    node_pause = PauseView(id=9, scope="node", target=OSAKA, reason="a new disk", who="ines", expires_s=14_400)
    sites = replace(node_pause, id=10, scope="site", target="osaka", reason="router swap")
    others = [replace(node_pause, id=11, target=LISBON), replace(node_pause, id=12, scope="site", target="lisbon")]
    site.publish("fleet", replace(healthy, pauses=(node_pause, sites, *others)))
    pauses = page.locator("#pauses li")
    expect(pauses).to_have_count(2)
    expect(pauses.first).to_contain_text(f"paused for node {OSAKA}. Reason: a new disk.")
    expect(pauses.first).to_contain_text(re.compile("set by ines and ends in (4|3) h"))
    expect(pauses.last).to_contain_text("paused for site osaka. Reason: router swap.")
    expect(page.get_by_text("Pause failover")).to_have_count(0)
    pauses.first.get_by_role("button", name="Resume").click()
    page.get_by_role("dialog", name="Resume").get_by_role("button", name="Resume").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert operator.calls[1:] == [("resume", 9)]
    site.publish("fleet", healthy)
    expect(pauses).to_have_count(0)
    page.get_by_text("Manage", exact=True).click()
    expect(page.get_by_role("button", name="Pause")).to_be_visible()


def test_long_peer_list_shows_failing_peers_first(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.large(40, dead=2))
    names = [node.name for node in site.operator.view.nodes]
    site.open(page, f"/nodes/{names[0]}")
    links = page.get_by_role("region", name="Links to peers")
    rows = links.locator("tbody tr:visible")
    expect(rows).to_have_count(20)
    for peer in names[-2:]:
        expect(links.get_by_role("row", name=re.compile(f"^{peer}"))).to_be_visible()
    links.get_by_text("19 more").click()
    expect(rows).to_have_count(39)
    site.publish("fleet", samples.large(40, dead=2))
    expect(rows).to_have_count(39)


def test_unknown_node_shows_not_found_message(page: Page, site: SiteHarness) -> None:
    site.open(page, "/nodes/pi-nowhere")
    expect(page.locator("#missing")).to_contain_text("There is no node pi-nowhere.")
    expect(page.locator("#known")).to_be_hidden()


def test_node_page_warns_when_the_node_has_stopped_reporting(page: Page, site: SiteHarness) -> None:
    healthy = samples.healthy()
    silent: Any = samples.verdict("liveness", OSAKA, "cut off", Severity.WARNING, "no report for 40 s", since_s=40)
    nodes = tuple(
        replace(node, liveness=silent, report=None, report_age_s=None) if node.name == OSAKA else node
        for node in healthy.nodes
    )
    site.publish("fleet", replace(healthy, nodes=nodes))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#standing")).to_contain_text("Needs attention")
    expect(page.locator("#standing")).to_contain_text(f"{OSAKA} is not reporting.")
    expect(page.locator("#machine")).to_contain_text("has not reported on the machine yet")
    expect(page.locator("#who")).to_contain_text("none yet")


def test_html_in_node_details_is_escaped(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.hostile())
    site.open(page, "/nodes/constructor")
    expect(page.locator("#links")).to_contain_text("<script>")
    expect(page.locator("#agent")).to_contain_text("<script>")
    expect(page).to_have_title(re.compile("^constructor"))
    assert page.locator("body img:not(.mark), body script").count() == 0


def test_node_page_names_the_board_the_system_and_the_kernel(page: Page, site: SiteHarness) -> None:
    software = "Debian GNU/Linux 12 (bookworm) · Linux 6.6.51+rpt-rpi-v8"
    for node, expected in ((samples.BERLIN, f"Raspberry Pi 4 Model B Rev 1.4 · {software}"), (samples.VPS, software)):
        site.open(page, f"/nodes/{node}")
        expect(page.locator("#brief .platform")).to_have_text(expected)
