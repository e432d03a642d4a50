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
from browser.board import Board, Site
from browser.samples import BERLIN, LISBON, OSAKA, VPS, Severity
from vagus_controller.models.records import PauseView
from vagus_lab.chromium import place_of

CHARTS = (
    "Load per core",
    "Pressure (PSI)",
    "CPU by state",
    "Memory",
    "Disks",
    "Temperature",
    "etcd: a linearizable read",
    "Programs, in cores",
    "Round trip, by link",
    "Loss, by link",
)

# JavaScript that counts the pixels in the colour of a chart's first series, between two fractions of the plot's width.
INKED = """(element, [from, until]) => {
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
def osaka(page: Page, site: Site) -> Page:
    site.tell("fleet", node_samples.talkative())
    site.open(page, f"/nodes/{OSAKA}")
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    return page


def chart(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title, exact=True)


def asked(url: str) -> dict[str, str]:
    return {name: values[0] for name, values in parse_qs(urlsplit(url).query).items()}


def test_node_page_shows_status_and_advice(osaka: Page, site: Site) -> None:
    standing = osaka.locator("#standing")
    expect(standing).to_contain_text("Needs attention: load spike, traffic to 3 of 3 peers is on backup.")
    expect(standing).to_contain_text("What to do: Not urgent. Check Tailscale on pi-osaka.")
    expect(standing).to_contain_text("mmcblk0 is busy 97 %")
    expect(osaka.locator("#who")).to_contain_text("10.70.0.1, fd70::1")
    expect(osaka.locator("#who")).to_contain_text("3f1c9a52")
    site.tell("fleet", samples.calm())
    expect(standing).to_contain_text("All well: the agent is reporting, traffic to all 3 peers is on primary.")
    expect(standing).to_contain_text("What to do: nothing.")


def test_node_page_reports_read_only_disk_and_undervoltage(osaka: Page, site: Site) -> None:
    site.tell("fleet", node_samples.worn())
    standing = osaka.locator("#standing")
    expect(standing).to_contain_text("Needs attention: unwritable disk")
    expect(standing).to_contain_text("/var/lib/vagus-agent/state.json cannot be written")
    expect(standing).to_contain_text("replace the power supply or its cable")
    machine = osaka.locator("#machine")
    expect(machine).to_contain_text("/var/lib/vagus-agent/state.jsonnot writable for 90 s")
    expect(machine).to_contain_text("Undervoltage")


def test_node_charts_are_drawn_and_match_api_values(osaka: Page, site: Site) -> None:
    for title in CHARTS:
        expect(chart(osaka, title).locator("canvas")).to_be_visible()
    with osaka.expect_response(lambda answer: "/history?" in answer.url) as found:
        osaka.get_by_text("7 d", exact=True).click()
    told = found.value.json()
    figures = next(each for each in told["columns"] if each["metric"] == "load")
    highest = max(value for value in figures["high"] if value is not None)
    row = chart(osaka, "Load per core").get_by_role("row", name="load, 1 min")
    expect(row.get_by_role("cell").last).to_have_text(f"{highest:.2f}")


def test_chosen_chart_range_is_requested_and_kept_in_url(osaka: Page) -> None:
    for range_s, words in ((3600, "1 h"), (86_400, "24 h"), (604_800, "7 d"), (2_592_000, "30 d")):
        with osaka.expect_request(lambda request: "/history?" in request.url) as found:
            osaka.get_by_text(words, exact=True).click()
        wanted = asked(found.value.url)
        # The range must be based on the controller's clock, not the browser's.
        assert samples.AT - float(wanted["since"]) == pytest.approx(range_s, abs=30)
        assert 100 < range_s / int(wanted["step"]) <= 720
    osaka.reload()
    expect(osaka.get_by_role("radio", name=words)).to_be_checked()


def test_charts_of_new_fleet_default_to_one_hour_range(page: Page, site: Site) -> None:
    site.waves.began = time.time() - 1200
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.get_by_role("radio", name="1 h")).to_be_checked()
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    page.get_by_text("24 h", exact=True).click()
    expect(page).to_have_url(re.compile("range=24h"))
    page.reload()
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    expect(page.get_by_role("radio", name="24 h")).to_be_checked()


def test_chart_data_can_be_downloaded_as_csv(osaka: Page) -> None:
    with osaka.expect_download() as found:
        osaka.get_by_role("link", name="CSV").click()
    lines = found.value.path().read_text().splitlines()
    assert lines[0].startswith("time,load,load low,load high,")
    assert len(lines) > 100


def test_missing_data_is_drawn_as_gap_not_as_zero(osaka: Page) -> None:
    """The sample data has a gap in the second sixth of the time range."""
    load = chart(osaka, "Load per core")
    assert load.evaluate(INKED, [0.02, 0.15]) > 50
    assert load.evaluate(INKED, [0.19, 0.31]) == 0
    assert load.evaluate(INKED, [0.36, 0.9]) > 50


def test_node_page_explains_metrics_that_machine_does_not_report(page: Page, site: Site) -> None:
    site.open(page, f"/nodes/{VPS}")
    expect(chart(page, "Temperature")).to_contain_text("This machine reports no temperature.")
    expect(chart(page, "Temperature").locator("canvas")).to_have_count(0)
    expect(page.locator("#machine")).to_contain_text("not reported: no sensor")
    site.open(page, f"/nodes/{LISBON}")
    expect(chart(page, "Pressure (PSI)")).to_contain_text("psi=1")
    expect(page.locator("#machine")).to_contain_text("not reported: this kernel measures no pressure")


def test_temperature_chart_shows_throttling_and_undervoltage(osaka: Page) -> None:
    expect(chart(osaka, "Temperature")).to_contain_text(re.compile(r"throttled\s*\d+ % of this period"))
    expect(chart(osaka, "Temperature")).to_contain_text(re.compile(r"undervoltage\s*\d+ % of this period"))


def test_keyboard_moves_cursor_in_all_charts_together(osaka: Page) -> None:
    load = chart(osaka, "Load per core")
    load.get_by_role("group").focus()
    osaka.keyboard.press("Home")
    expect(load.get_by_role("status")).to_contain_text(re.compile(r"\d\d:\d\d:\d\d: load, 1 min \d\.\d\d"))
    first = load.locator("thead th").first.inner_text()
    expect(chart(osaka, "Memory").locator("thead th").first).to_have_text(first)
    osaka.keyboard.press("ArrowRight")
    expect(load.locator("thead th").first).not_to_have_text(first)
    osaka.keyboard.press("Escape")
    expect(load.locator("thead th").first).to_have_text("last")


def test_failovers_are_marked_in_charts_and_described_on_hover(osaka: Page, site: Site) -> None:
    expect(osaka.locator("#past")).to_contain_text("failover")
    plot = chart(osaka, "Load per core").locator(".u-over")
    box = place_of(plot)
    plot.hover(position={"x": box["width"] - 2, "y": box["height"] / 2})
    expect(chart(osaka, "Load per core").locator(".chart-told")).to_contain_text("failover: ")
    # A long description must not make the plot wider.
    after = place_of(plot)
    assert after["width"] == box["width"]
    made = samples.entry(60, "failback", f"{OSAKA}--{VPS}", "the overlay held", "both ends are home")
    site.board.ledger_entries.insert(0, made)
    site.tell("ledger", made)
    expect(osaka.locator("#past")).to_contain_text("both ends are home", ignore_case=True)


def test_dragging_across_chart_zooms_into_that_period(osaka: Page) -> None:
    plot = chart(osaka, "Load per core").locator(".u-over")
    plot.scroll_into_view_if_needed()
    box = place_of(plot)
    osaka.mouse.move(box["x"] + box["width"] * 0.6, box["y"] + 30)
    osaka.mouse.down()
    osaka.mouse.move(box["x"] + box["width"] * 0.8, box["y"] + 30, steps=4)
    with osaka.expect_request(lambda request: "/history?" in request.url) as found:
        osaka.mouse.up()
    wanted = asked(found.value.url)
    assert float(wanted["until"]) - float(wanted["since"]) == pytest.approx(0.2 * 86_400, rel=0.1)
    assert asked(osaka.url)["since"] == str(int(float(wanted["since"])))
    osaka.get_by_role("button", name="Back to 24 h").click()
    expect(osaka.get_by_role("radio", name="24 h")).to_be_checked()


def test_clicking_legend_entry_hides_its_series(osaka: Page) -> None:
    name = chart(osaka, "Memory").get_by_role("button", name="memory in use")
    expect(name).to_have_attribute("aria-pressed", "true")
    before = chart(osaka, "Memory").evaluate(INKED, [0.36, 0.9])
    name.click()
    expect(name).to_have_attribute("aria-pressed", "false")
    assert chart(osaka, "Memory").evaluate(INKED, [0.36, 0.9]) < before / 4


def test_charts_are_redrawn_when_color_scheme_changes(osaka: Page) -> None:
    osaka.emulate_media(color_scheme="light")
    expect(chart(osaka, "Load per core").locator("canvas")).to_be_visible()
    osaka.emulate_media(color_scheme="dark")
    # Finding pixels in the legend's new colour proves that the line was redrawn.
    osaka.wait_for_function(
        f"element => ({INKED})(element, [0.36, 0.9]) > 50", arg=chart(osaka, "Load per core").element_handle()
    )


def test_new_chart_data_is_appended_to_existing_data(page: Page, site: Site) -> None:
    """`joined` returns the old time slots followed by the new ones, with nulls where either lacks a column."""
    site.open(page, "/")
    found = page.evaluate(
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
    assert found == [
        [[10, 20, 30, 40], [["a", [1, 2, 4, 5]], ["b", [7, 8, None, None]], ["c", [None, None, 0, 6]]]],
        [[20, 30, 40], [["a", [2, 4, 5]], ["b", [8, None, None]], ["c", [None, 0, 6]]]],
        [[10, 20, 30, 40, 50, 60], [["a", [1, 2, 3, None, None, 9]], ["b", [7, 8, 9, None, None, None]]]],
        *(True, True, 60),
    ]


def test_failed_history_request_shows_error_and_recovers(page: Page, site: Site, complaints: list[str]) -> None:
    broken = True

    def answer(route: Route) -> None:
        if broken:
            route.fulfill(status=500, json={"status": 500, "title": "x", "detail": "a bug in the controller"})
        else:
            route.continue_()

    page.route("**/history?**", answer)
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#charts-trouble")).to_have_text("a bug in the controller. Retrying in 15 s.")
    expect(page.locator("#standing")).to_contain_text("All well")
    broken = False
    page.get_by_text("1 h", exact=True).click()
    expect(page.locator("#charts-trouble")).to_be_hidden()
    expect(chart(page, "Load per core").locator("canvas")).to_be_visible()
    assert all("500" in line for line in complaints)
    complaints.clear()


def test_period_without_history_shows_no_data_message(page: Page, site: Site) -> None:
    def nothing(route: Route) -> None:
        route.fulfill(json={"node": OSAKA, "step_s": 60, "at": [], "columns": [], "links": []})

    page.route("**/history?**", nothing)
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#charts-words")).to_contain_text("No data for this period")


def test_node_page_shows_agent_settings_links_and_services(osaka: Page) -> None:
    agent = osaka.get_by_role("region", name="Agent settings")
    for words in (
        "Reflex orphaned. Without a leading controller, the agent itself moves traffic",
        "Automatic failover is allowed.",
        "It runs an etcd member.",
        "Applied: epoch 3, generation 12.",
        "No drift",
        "probed every 250 ms while in use",
        f"{BERLIN} 10.70.0.2, fd70::2 by overlay, backup",
    ):
        expect(agent).to_contain_text(words)
    links = osaka.get_by_role("region", name="Links to peers")
    row = links.get_by_role("row", name=re.compile(f"^{VPS}"))
    expect(row).to_contain_text("backup")
    expect(row).to_contain_text("6 probes in a row without an answer.")
    expect(row).to_contain_text("Verified on backup")
    expect(row.get_by_role("link", name="Details")).to_have_attribute("href", f"/pairs/{OSAKA}--{VPS}")
    expect(osaka.locator("#services")).to_contain_text("Longhorn at pi-berlin: connection refused at 10.70.0.1:9500.")
    for words in ("voter", "3.5.16", "112 ms", "2 entries", "Running", "expires in 12 d"):
        expect(osaka.locator("#overlay")).to_contain_text(words)


def test_node_page_reports_route_drift_and_missing_route(page: Page, site: Site) -> None:
    calm = samples.calm()
    drifted = tuple(
        replace(each, drift=("10.70.0.3 goes by eth0, not by tailscale0",)) if each.name == OSAKA else each
        for each in calm.nodes
    )
    pairs = tuple(
        replace(pair, observed=("overlay", "")) if pair.name == f"{BERLIN}--{OSAKA}" else pair for pair in calm.pairs
    )
    site.tell("fleet", replace(calm, nodes=drifted, pairs=pairs))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#agent")).to_contain_text("Drift: 10.70.0.3 goes by eth0, not by tailscale0.")
    expect(page.locator("#links")).to_contain_text("no vagus route")


def test_link_charts_show_worst_peers_until_one_is_selected(page: Page, site: Site) -> None:
    site.tell("fleet", samples.large(20))
    name = site.board.view.nodes[3].name
    worst = {site.board.view.nodes[number].name for number in (17, 18, 19)}
    with page.expect_request("**/history?*") as request:
        site.open(page, f"/nodes/{name}")
    # With many peers, the page fetches history only for the peers that it draws.
    peers = parse_qs(urlsplit(request.value.url).query)["peer"]
    assert len(peers) == 4
    assert worst < set(peers)
    rows = chart(page, "Round trip, by link").locator("tbody tr")
    expect(rows).to_have_count(8)
    peer = site.board.view.nodes[7].name
    page.get_by_label("Links to", exact=True).select_option(peer)
    expect(rows).to_have_count(2)
    expect(rows.first).to_contain_text(f"{peer} by overlay")


def test_other_nodes_can_be_added_to_charts_for_comparison(osaka: Page) -> None:
    load = chart(osaka, "Load per core").locator("tbody tr")
    expect(load).to_have_count(1)
    osaka.get_by_label("Compare with").select_option(BERLIN)
    expect(load).to_have_count(2)
    expect(load.last).to_contain_text(f"{BERLIN} load, 1 min")
    osaka.get_by_label("Compare with").select_option(VPS)
    expect(load).to_have_count(3)
    # The chart has two network interfaces for each of the three nodes.
    expect(chart(osaka, "Network traffic per second").locator("tbody tr")).to_have_count(6)
    # The VPS has no temperature sensor, so only two nodes appear.
    expect(chart(osaka, "Temperature").locator("tbody tr")).to_have_count(2)
    osaka.get_by_role("button", name=f"Stop comparing with {BERLIN}").click()
    expect(load).to_have_count(2)
    osaka.get_by_role("button", name=f"Stop comparing with {VPS}").click()
    expect(load).to_have_count(1)
    expect(chart(osaka, "CPU by state").locator("tbody tr")).to_have_count(3)


def test_peer_of_failing_node_is_shown_healthy_with_the_fault_named(page: Page, site: Site) -> None:
    site.tell("fleet", samples.bad_hour())
    site.open(page, f"/nodes/{VPS}")
    expect(page.locator("#standing")).to_contain_text("All well: traffic to 1 of 3 peers is on backup.")
    expect(page.locator("#standing")).to_contain_text(f"The overlay of {OSAKA} is down. Not urgent.")


def test_node_pause_requires_reason_and_is_shown_until_resumed(page: Page, site: Site, board: Board) -> None:
    calm = samples.calm()
    site.open(page, f"/nodes/{OSAKA}")
    page.get_by_role("button", name="Pause").click()
    dialog = page.get_by_role("dialog", name=f"Pause node {OSAKA}")
    expect(dialog).to_contain_text(f"automatic failover is off for node {OSAKA}, even for traffic on a dead path.")
    expect(dialog.get_by_label("For")).to_have_value("3600")
    dialog.get_by_role("button", name="Pause").click()
    assert board.asked == []  # the dialog does not submit without a reason
    dialog.get_by_label("For").select_option("4 hours")
    dialog.get_by_label("Reason").fill("a new disk")
    dialog.get_by_role("button", name="Pause").click()
    expect(dialog).to_be_hidden()
    assert board.asked == [("pause", "node", OSAKA, "a new disk", 14_400.0)]
    expect(page.get_by_text(f"Node {OSAKA} is paused for 4 hours.")).to_be_visible()

    mine = PauseView(id=9, scope="node", target=OSAKA, reason="a new disk", who="ines", expires_s=14_400)
    sites = replace(mine, id=10, scope="site", target="osaka", reason="router swap")
    others = [replace(mine, id=11, target=LISBON), replace(mine, id=12, scope="site", target="lisbon")]
    site.tell("fleet", replace(calm, pauses=(mine, sites, *others)))
    pauses = page.locator("#pauses li")
    expect(pauses).to_have_count(2)
    expect(pauses.first).to_contain_text(re.compile(f"Node {OSAKA} is paused. A new disk. By ines; ends in (4|3) h"))
    expect(pauses.last).to_contain_text("Site osaka is paused. Router swap.")
    expect(page.get_by_role("button", name="Pause")).to_have_count(0)
    pauses.first.get_by_role("button", name="Resume").click()
    page.get_by_role("dialog", name="Resume").get_by_role("button", name="Resume").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert board.asked[1:] == [("resume", 9)]
    site.tell("fleet", calm)
    expect(pauses).to_have_count(0)
    expect(page.get_by_role("button", name="Pause")).to_be_visible()


def test_long_peer_list_shows_failing_peers_first(page: Page, site: Site) -> None:
    site.tell("fleet", samples.large(40, dead=2))
    names = [node.name for node in site.board.view.nodes]
    site.open(page, f"/nodes/{names[0]}")
    links = page.get_by_role("region", name="Links to peers")
    rows = links.locator("tbody tr:visible")
    expect(rows).to_have_count(20)
    for peer in names[-2:]:
        expect(links.get_by_role("row", name=re.compile(f"^{peer}"))).to_be_visible()
    links.get_by_text("19 more").click()
    expect(rows).to_have_count(39)
    site.tell("fleet", samples.large(40, dead=2))
    expect(rows).to_have_count(39)


def test_unknown_node_shows_not_found_message(page: Page, site: Site) -> None:
    site.open(page, "/nodes/pi-nowhere")
    expect(page.locator("#missing")).to_contain_text("There is no node pi-nowhere.")
    expect(page.locator("#known")).to_be_hidden()


def test_silent_node_page_shows_that_it_has_not_reported(page: Page, site: Site) -> None:
    calm = samples.calm()
    silent: Any = samples.verdict("liveness", OSAKA, "silent", Severity.WARNING, "no report for 40 s", since_s=40)
    nodes = tuple(
        replace(each, liveness=silent, report=None, report_age_s=None) if each.name == OSAKA else each
        for each in calm.nodes
    )
    site.tell("fleet", replace(calm, nodes=nodes))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#standing")).to_contain_text("Needs attention: silent")
    expect(page.locator("#machine")).to_contain_text("has not reported on the machine yet")
    expect(page.locator("#who")).to_contain_text("none yet")


def test_html_in_node_details_is_escaped(page: Page, site: Site) -> None:
    site.tell("fleet", samples.hostile())
    site.open(page, "/nodes/constructor")
    expect(page.locator("#links")).to_contain_text("<script>")
    expect(page.locator("#agent")).to_contain_text("<script>")
    expect(page).to_have_title(re.compile("^constructor"))
    assert page.locator("body img:not(.mark), body script").count() == 0
