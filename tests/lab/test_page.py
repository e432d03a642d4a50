"""Tests the web page in Chromium against a real fleet: it shows what happens, and its buttons take effect."""

from __future__ import annotations

import http.server
import json
import re
import threading
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, BrowserContext, Locator, Page, ViewportSize, expect

from vagus_lab.chromium import chromium
from vagus_lab.fleet import (
    DEFAULT_TIMEOUT_S,
    HistorySince,
    assert_holds,
    both_ends_use,
    describe_state,
    pair,
    pair_name,
    pairs,
    until,
    until_settled,
)
from vagus_lab.harness import Lab, TcpStream, UdpStream
from vagus_lab.harness.hosts import INTERFACE, PathName
from vagus_lab.harness.services import HTTP_PORT

PAIR = ("pi1", "pi2")
PATH_NAMES = {"overlay": "Tailscale", "backup": "the backup"}
NAME = pair_name(*PAIR)
DESKTOP = ViewportSize(width=1280, height=900)
TIMEOUT_MS = DEFAULT_TIMEOUT_S * 1000
expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def url(lab: Lab) -> Iterator[str]:
    """Yield the URL of the web page, through a forwarded port that a test can close."""
    url = lab.publish(lab.host_with_role("controller"), HTTP_PORT)
    yield url
    lab.unpublish(url)


@pytest.fixture
def context(browser: Browser, url: str) -> Iterator[BrowserContext]:
    """Yield a signed-out browser context. Fail the test on any script error or request to an external host."""
    context = browser.new_context(viewport=DESKTOP, reduced_motion="reduce")
    context.set_default_timeout(TIMEOUT_MS)
    errors: list[str] = []
    context.on("weberror", lambda error: errors.append(str(error.error)))
    context.on(
        "request", lambda request: None if request.url.startswith("http://127.0.0.1:") else errors.append(request.url)
    )
    yield context
    context.close()
    assert errors == []


@pytest.fixture
def page(context: BrowserContext, lab: Lab, url: str) -> Page:
    """Return a page that is signed in as the operator."""
    page = context.new_page()
    page.goto(url + "/login")
    sign_in(page, "operator", lab.password)
    wait_for_content(page)
    return page


def sign_in(page: Page, user: str, password: str) -> None:
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Sign in").click()


def wait_for_content(page: Page) -> None:
    page.wait_for_selector("#content:not([hidden])")


def visit(page: Page, address: str) -> None:
    page.goto(address)
    wait_for_content(page)


def confirm(dialog: Locator, label: str) -> None:
    """Click the dialog's button labelled `label` until the dialog closes.

    The controller may refuse a click, because on a busy machine a standby path now and then fails its tests for a
    moment.
    """

    def done() -> bool:
        if dialog.is_visible():
            dialog.get_by_role("button", name=label, exact=True).click()
            dialog.page.wait_for_function(
                "() => !document.querySelector('dialog[open]') || !document.querySelector('dialog .trouble').hidden"
            )
        return not dialog.is_visible()

    until(done, lambda: f"{label}: {dialog.inner_text()}")


def cell(page: Page, path: PathName) -> Locator:
    """Return the fleet page's table cell for `PAIR` and `path`."""
    return page.locator(f'#links-pairs tr[data-key="{NAME}"] td[data-path="{path}"]')


def alert(page: Page) -> Locator:
    """Return the banner that warns about stale data."""
    return page.locator("#banners").get_by_role("alert")


# --- the page shows what happens in the fleet ------------------------------------------------------------------------

# This script records when the page first shows each pair's overlay as down. It uses the wall clock, which the browser
# shares with the controller.
WATCH = """() => {
  window.seen = {};
  const look = () => {
    for (const cell of document.querySelectorAll('#links-pairs td[data-path="overlay"]')) {
      const down = cell.querySelector('.path-state')?.textContent === 'Down';
      if (down) window.seen[cell.closest('tr').dataset.key] ??= Date.now() / 1000;
    }
  };
  const every = { subtree: true, childList: true, characterData: true, attributes: true };
  new MutationObserver(look).observe(document.getElementById('links-pairs'), every);
}"""


def test_page_shows_dead_overlay_and_the_failover(lab: Lab, page: Page, capsys: pytest.CaptureFixture[str]) -> None:
    since = HistorySince(lab)
    names = {pair_name(*entry) for entry in pairs(lab)}
    expect(cell(page, "overlay")).to_have_attribute("data-carries", "yes")
    page.evaluate(WATCH)
    cut = lab.cut("overlay")
    cut_at = time.time() - (time.monotonic() - cut)
    seen = until(
        lambda: seen_so_far if set(seen_so_far := page.evaluate("seen")) == names else None,
        lambda: f"seen: {describe_state(lab)}",
    )
    verdicts = {name: since.events("link", "down:", f"{name}/overlay")[0]["at"] for name in names}
    after_verdict_s = max(seen[name] - verdicts[name] for name in names)
    after_cut_s = max(seen.values()) - cut_at
    with capsys.disabled():
        print(f"\na dead overlay is seen {after_verdict_s:.2f} s after its verdict, {after_cut_s:.2f} s after the cut")
    expect(cell(page, "backup")).to_have_attribute("data-carries", "yes")
    expect(page.locator("#headline a[href^='/incidents/']").first).to_be_visible()
    expect(page.locator("#ledger")).to_contain_text("failover")


def test_page_warns_while_disconnected_and_updates_itself_after_reconnecting(lab: Lab, page: Page, url: str) -> None:
    visit(page, url + "/events")
    fleet = page.context.new_page()
    visit(fleet, url + "/")
    tabs = (page, fleet)
    for tab in tabs:
        tab.evaluate("window.stays = true")
    since = HistorySince(lab)
    lab.unpublish(url)
    lab.cut("overlay", *PAIR)
    until_settled(lab, "backup", [PAIR])
    lost = re.compile(r"No connection to the controller for \d+ s: this data is old\.")
    for tab in tabs:
        expect(alert(tab)).to_contain_text(lost)
        expect(tab).to_have_title(re.compile(r"^\(old\) "))
    expect(cell(fleet, "overlay")).to_have_attribute("data-carries", "yes")
    assert lab.publish(lab.host_with_role("controller"), HTTP_PORT, port=int(url.rpartition(":")[2])) == url
    for tab in tabs:
        expect(alert(tab)).to_have_count(0)
    expect(cell(fleet, "backup")).to_have_attribute("data-carries", "yes")

    def shown_keys(list_id: str) -> list[str]:
        keys = f"[...document.querySelectorAll('#{list_id} > ol > li')].map(line => line.dataset.key)"
        result: list[str] = page.evaluate(keys)
        assert len(result) == len(set(result)), f"duplicate line: {result}"
        return result

    # Check only the newest 40 entries, because older ones do not fit on the first page.
    def missing() -> set[str]:
        events = {str(entry["id"]) for entry in since.events()[-40:]} - set(shown_keys("events"))
        return events | {str(entry["id"]) for entry in since.ledger()[-40:]} - set(shown_keys("ledger"))

    assert ("failover", NAME) in since.moves()
    until(lambda: not missing(), lambda: f"not shown: {missing()}")
    assert all(tab.evaluate("window.stays") for tab in tabs), "a tab reloaded the page"


def test_page_shows_how_long_ago_the_controller_lost_its_broker(lab: Lab, page: Page) -> None:
    banner = alert(page)
    lost = re.compile(r"Controller lost its MQTT broker (\d+) s ago\. It cannot move traffic\.")

    def age() -> int:
        match = lost.search(banner.inner_text())
        return int(match[1]) if match else 0

    lab.cut_controller()
    try:
        expect(banner).to_contain_text(lost)
        expect(page.locator("#vitals")).to_contain_text("Lost its MQTT broker")
        first = age()
        until(lambda: age() > first, "the displayed age increases")
    finally:
        lab.cut_controller(False)
    expect(banner).to_have_count(0)
    expect(page.locator("#vitals")).to_contain_text("3 of 3 nodes reporting")


# --- buttons on the page take effect in the fleet --------------------------------------------------------------------


def packets(lab: Lab, path: PathName) -> int:
    file = f"/sys/class/net/{INTERFACE[path]}/statistics/tx_packets"
    return int(lab[PAIR[0]].run(["cat", file]).stdout)


def until_traffic_flows(lab: Lab, path: PathName, tcp: TcpStream, udp: UdpStream) -> None:
    """Wait until both streams deliver new data and the interface of `path` carries it."""
    moved, before = time.monotonic(), packets(lab, path)
    until(lambda: tcp.receipts()[-1].sent > moved, "the TCP stream continues")
    until(lambda: udp.arrivals()[-1].sent > moved, "the UDP stream continues")
    until(lambda: packets(lab, path) > before + 200, f"{path} carries the streams")


def test_switchover_and_failback_buttons_move_traffic_and_keep_connections(lab: Lab, page: Page, url: str) -> None:
    since = HistorySince(lab)
    visit(page, f"{url}/pairs/{NAME}")
    moves: list[tuple[PathName, PathName, str, str, str]] = [
        ("overlay", "backup", "Switch over to backup", "Switch over", "until an operator fails it back to Tailscale"),
        ("backup", "overlay", "Fail back to Tailscale", "Fail back", "Automatic failover then covers this pair again"),
    ]
    with TcpStream(lab, *PAIR) as tcp, UdpStream(lab, *PAIR, interval_s=0.02) as udp:
        for old_path, new_path, label, action, explanation in moves:
            page.get_by_role("button", name=label).click()
            old, new = PATH_NAMES[old_path], PATH_NAMES[new_path]
            dialog = page.get_by_role("dialog", name=f"{action} pi1 ↔ pi2 to {new.removeprefix('the ')}")
            expect(dialog).to_contain_text(f"Traffic between pi1 and pi2 moves from {old} to {new}")
            expect(dialog).to_contain_text(explanation)
            assert both_ends_use(lab, old_path, [PAIR]), "the pair moved before the dialog was confirmed"
            dialog.get_by_label("Reason").fill(f"trying {new_path}")
            confirm(dialog, action)
            until_settled(lab, new_path, [PAIR])
            until_traffic_flows(lab, new_path, tcp, udp)
            expect(page.locator("#standing")).to_contain_text(f"Traffic between pi1 and pi2 is on {new}")
            expect(page.locator("#routing")).to_contain_text(f"Both nodes use {new}.")
        assert tcp.alive, tcp.ended()
        assert tcp.connections() == 1
    commands = [
        (entry["action"], entry["reason"]) for entry in since.ledger(subject=NAME) if entry["who"] == "operator"
    ]
    assert commands == [("switchover", "trying backup"), ("failback", "trying overlay")]


def test_pause_button_blocks_failover_until_resume_is_clicked(lab: Lab, page: Page, url: str) -> None:
    since = HistorySince(lab)
    pi1_pairs = [entry for entry in pairs(lab) if "pi1" in entry]
    visit(page, f"{url}/nodes/pi1")
    page.get_by_text("Manage", exact=True).click()
    page.get_by_role("button", name="Pause").click()
    dialog = page.get_by_role("dialog", name="Pause node pi1")
    expect(dialog).to_contain_text("automatic failover is off for node pi1, even if a path goes down.")
    dialog.get_by_label("For").select_option("15 minutes")
    dialog.get_by_label("Reason").fill("new cabling")
    confirm(dialog, "Pause")
    pauses = page.locator("#pauses li")
    expect(pauses).to_contain_text(
        "paused for node pi1. Reason: new cabling. The pause was set by operator and ends in 1"
    )
    lab.cut("overlay", "pi1")
    until(
        lambda: all(pair(lab, *entry)["status"] == "waiting" for entry in pi1_pairs),
        lambda: f"the pairs wait: {describe_state(lab)}",
    )
    assert_holds(lambda: both_ends_use(lab, "overlay", pi1_pairs), 2.0, "a paused pair moved")
    expect(page.locator("#standing")).to_contain_text("Critical")
    expect(page.locator("#past")).to_contain_text("new cabling")
    pauses.get_by_role("button", name="Resume").click()
    confirm(page.get_by_role("dialog", name="Resume"), "Resume")
    until_settled(lab, "backup", pi1_pairs)
    expect(pauses).to_have_count(0)
    expect(page.locator("#standing")).to_contain_text("Traffic to both peers is on the backup.")
    commands = [(entry["action"], entry["subject"]) for entry in since.ledger() if entry["who"] == "operator"]
    assert commands == [("pause", "node pi1"), ("resume", "node pi1")]


# --- authentication and authorization --------------------------------------------------------------------------------


SWITCHOVER = {"pair": NAME, "path": "backup", "reason": "mischief"}


class OtherOriginHandler(http.server.BaseHTTPRequestHandler):
    """Serves an empty page from another origin.

    Only the port differs, so browsers treat it as the same site and send the vagus cookies with its requests.
    """

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture
def other_origin() -> Iterator[str]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), OtherOriginHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


# This script forges a JSON request with a text/plain form. The form puts "=" between name and value, so the JSON body
# must contain one equals sign.
FORGE = """([action, body]) => {
  const form = Object.assign(document.createElement('form'), { action, method: 'post', enctype: 'text/plain' });
  const [name, value] = body.split('=');
  form.append(Object.assign(document.createElement('input'), { name, value }));
  document.body.append(form);
  form.submit();
}"""
# This script sends a request with the same headers as the vagus page. From another origin, the browser sends a CORS
# preflight first.
FETCH = """([address, body]) => {
  const headers = { 'Content-Type': 'application/json', 'X-Vagus-Request': 'page' };
  const how = { method: 'POST', credentials: 'include', headers, body };
  return fetch(address, how).then(answer => answer.status, error => error.name);
}"""


def test_cross_origin_page_cannot_act_with_the_session_cookie(
    lab: Lab, page: Page, url: str, other_origin: str
) -> None:
    since = HistorySince(lab)
    order = json.dumps(SWITCHOVER | {"reason": "a=b"})
    for path, body in (("/api/v1/switchover", order), ("/logout", "a=b")):
        forger = page.context.new_page()
        forger.goto(other_origin)
        with forger.expect_response(url + path) as forged:
            forger.evaluate(FORGE, [url + path, body])
        assert "vagus_session=" in forged.value.request.all_headers()["cookie"], (
            "the request has no session cookie, so this test proves nothing"
        )
        assert forged.value.status == 403
    forger = page.context.new_page()
    forger.goto(other_origin)
    assert forger.evaluate(FETCH, [url + "/api/v1/switchover", order]) == "TypeError"
    assert not since.moves(PAIR)
    assert both_ends_use(lab, "overlay", [PAIR])
    visit(page, url + "/events")  # The user is still signed in, so the forged logout had no effect.


def test_user_whose_session_expired_returns_to_the_same_page_after_signing_in(lab: Lab, page: Page, url: str) -> None:
    visit(page, f"{url}/pairs/{NAME}")
    host = lab.host_with_role("controller")
    lab.process(host.name, "controller").stop()
    file = host.directory / "controller" / "sessions.json"
    notes = json.loads(file.read_text())
    for session in notes["sessions"].values():
        session["used_at"] -= 2 * 86_400  # An idle session expires after one day.
    file.write_text(json.dumps(notes))
    lab.start_controller()
    expect(page).to_have_url(f"{url}/login?next=%2Fpairs%2F{NAME}&over=1")
    expect(page.get_by_role("status")).to_have_text("Your session has expired. Sign in again to continue.")
    sign_in(page, "operator", lab.password)
    expect(page).to_have_url(f"{url}/pairs/{NAME}")
    expect(page.locator("#routing")).to_contain_text("Both nodes use Tailscale.")
