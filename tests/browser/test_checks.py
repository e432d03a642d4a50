"""Tests checks on the page, with vagusctl and through the API, against the real engine."""

from __future__ import annotations

import re

import httpx2
from playwright.sync_api import BrowserContext, expect

from browser.axe import serious_violations
from browser.check_site import REFUSED, ROUTER, api, home, open_fleet
from browser.gallery.site import COLUMNS, GallerySite, run_vagusctl
from support import wording
from support.accounts_under_test import VIEWER, VIEWER_PASSWORD
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.models.views import HistoryQuery
from vagus_protocol.messages import CheckFailure, CheckHint, Service

SECRET_URL = "https://photos.example/s3cret-path?token=s3cret"

__all__ = ["api", "home"]


def test_owner_adds_changes_and_removes_checks_on_a_phone(context: BrowserContext, home: GallerySite) -> None:
    page = open_fleet(context, home)
    page.set_viewport_size({"width": 360, "height": 740})
    dialog, rows = page.get_by_role("dialog"), page.locator(".checks > li")

    def fill(name: str, target: str) -> None:
        dialog.get_by_label("Name", exact=True).fill(name)
        dialog.get_by_label("URL or host:port").fill(target)
        dialog.get_by_role("button", name="Try and add").click()

    expect(page.locator("#checks")).to_be_hidden()
    page.get_by_role("button", name="Add check").click()
    fill("Router", "192.168.1.1")
    expect(dialog.get_by_role("alert")).to_have_text(re.compile(r"^The target must be a URL or host:port.*\.org\.$"))
    expect(dialog.get_by_label("Accept a self-signed")).to_be_hidden()
    fill("Router", ROUTER)
    expect(dialog.get_by_role("status")).to_contain_text("Down from pi-1: self-signed <b>cert</b>. If the device")
    expect(dialog.get_by_label("Run from")).to_have_value("pi-1")
    assert serious_violations(page) == []
    dialog.get_by_label("Accept a self-signed").check()
    dialog.get_by_role("button", name="Try and add").click()
    expect(dialog.get_by_role("status")).to_have_text(re.compile(r"Up: it answered pi-1 in .* ms\. The check is added"))

    dialog.get_by_role("button", name="Add another").click()
    fill("NAS", "http://nas")
    dialog.get_by_label("Expect status 401").check()
    dialog.get_by_role("button", name="Try and add").click()
    dialog.get_by_role("button", name="Add another").click()
    fill("SSH", "nas:22")
    dialog.get_by_role("button", name="Add anyway").click()
    expect(dialog).to_be_hidden()

    home.advance(20)
    page.get_by_role("group", name="Time shown for checks").get_by_text("30 d").click()
    expect(rows.locator(".check-state")).to_have_text(["Down", "Up", "Up"])
    expect(rows.locator(".check-uptime")).to_have_text(
        [re.compile(rf"^{share} %up over \d") for share in (0, 100, 100)]
    )
    expect(rows.first).to_contain_text("refused the connection")
    expect(rows.last.locator(".check-response")).to_contain_text(" ms")
    expect(rows.first.locator(".uptime-bar g")).to_have_count(30)
    expect(rows.first.locator(".uptime-bar .ok")).to_have_count(0)
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    assert serious_violations(page) == []

    page.get_by_role("button", name="Change Router").click()
    expect(dialog.get_by_label("Accept a self-signed")).to_be_checked()
    dialog.get_by_label("Name", exact=True).fill("Küche")
    dialog.get_by_label("public status page").check()
    dialog.get_by_role("button", name="Save").click()
    expect(rows.filter(has_text="Küche")).to_contain_text(re.compile("public.*100 %"))
    page.get_by_role("button", name="Change SSH").click()
    dialog.get_by_role("button", name="Remove").click()
    page.get_by_role("dialog", name="Remove the check SSH").get_by_role("button", name="Remove").click()
    expect(rows.locator("strong")).to_have_text(["Küche", "NAS"])


def test_viewer_sees_every_check_but_no_secret_and_changes_none(
    context: BrowserContext, home: GallerySite, api: httpx2.Client
) -> None:
    own = Service(name="<b>own", ok=True, latency_s=0.1, target="http://nas/s3cret")
    home.fleet.controller.own_checks["pi-2"] = (own,)
    assert httpx2.get(f"{home.url}/status").status_code == 404
    assert api.post("/check-trials", json={"target": SECRET_URL}).json()["ok"]
    assert api.post("/checks", json={"name": "Private", "target": "nas:22"}).status_code == 201
    assert api.post("/checks", json={"name": "Photos", "target": "nas:22", "public": True}).status_code == 201
    home.advance(20)
    public = httpx2.get(f"{home.url}/status").text
    assert re.search("Photos.*0.00 % up.*Down", public)
    assert not re.search("nas|pi-|refused|Private|b&gt;own", public)
    assert api.patch("/checks/photos", json={"target": SECRET_URL}).json()["target"] == SECRET_URL
    assert "set in agent.toml on pi-2" in api.delete("/checks/<b>own").text
    home.advance(10)

    page = open_fleet(context, home, VIEWER, VIEWER_PASSWORD)
    expect(page.locator(".checks strong")).to_have_text(["Private", "<b>own", "Photos"])
    expect(page.locator(".checks > li").nth(1)).to_contain_text("http://nas/… from pi-2, set in agent.toml")
    expect(page.get_by_role("button", name=re.compile("Add check|Change"))).to_have_count(0)
    for path in ("/api/v1/checks", "/api/v1/ledger", "/api/v1/events", "/metrics", "/status"):
        assert "s3cret" not in context.request.get(home.url + path).text(), path
    assert 'vagus_check_state{check="Private",node="pi-2",state="down"} 1' in api.get(f"{home.url}/metrics").text
    for method, path in (
        ("POST", "checks"),
        ("POST", "check-trials"),
        ("PATCH", "checks/Photos"),
        ("DELETE", "checks/Photos"),
    ):
        url = f"{home.url}/api/v1/{path}"
        assert context.request.fetch(url, method=method, data={}, headers={"X-Vagus-Request": "page"}).status == 403


def test_vagusctl_tries_a_check_before_it_saves(home: GallerySite) -> None:
    def ctl(command: str) -> str:
        output = run_vagusctl(f"checks {command}", home.url)
        assert max(map(len, output.splitlines())) <= COLUMNS
        return " ".join(output.split())

    assert "Accept the certificate with --self-signed" in ctl(f"add Router {ROUTER}")
    assert "--status 401" in ctl("add NAS http://nas")
    assert "choose the node" in ctl("add Local localhost:80")
    assert f"{wording.SUGGESTION} pi-" in ctl("add NAS nas:80 --node pi-9")
    assert "There are no checks" in ctl("")
    assert ctl(f"add Router {ROUTER} --self-signed --node pi-3").endswith("ms Router added; it runs on pi-3")
    assert ctl("add SSH nas:22 --force") == "SSH added; it runs on pi-1"
    assert "already a check named" in ctl("add ssh nas:80")
    assert "not saved" in ctl("change router --no-self-signed")
    assert ctl("change router --name 'Main router' --public") == "Main router changed"
    home.advance(20)
    assert re.search(
        r"Main router up \S+ ms 100 % over \d+ s pi-3 https://192.168.1.1 public SSH down .* refused", ctl("")
    )

    home.fleet.power_off("pi-3")
    home.advance(60)
    assert "Main router unseen - 100 %" in ctl("")
    assert re.search("pi-3 is not reporting.*another node", ctl("add NAS nas:80 --node pi-3"))
    assert ctl("remove ssh") == "ssh removed"
    assert "no check 'SSH'" in ctl("remove SSH")
    entries = [entry for entry in home.fleet.store.ledger(HistoryQuery(100)) if 'check "' in entry.reason]
    assert [entry.reason for entry in entries[:2]] == [
        'check "SSH" removed',
        'check "Router" changed: renamed to "Main router", put on the public status page',
    ]
    assert all(entry.who for entry in entries)


def test_check_has_a_page_and_commands_with_its_outages_and_its_mute(
    context: BrowserContext, home: GallerySite, api: httpx2.Client
) -> None:
    def ctl(command: str) -> str:
        return " ".join(run_vagusctl(command, home.url).split())

    for name, target in (("Files", "nas:445"), ("Mail", "nas:25"), ("Router", "192.168.1.1:53")):
        assert api.post("/checks", json={"name": name, "target": target}).status_code == 201
    home.advance(20)
    home.fleet.controller.failures["nas:445"] = REFUSED
    home.advance(30)
    page = open_fleet(context, home)
    expect(page.locator("#headline")).to_contain_text("Files is down")
    expect(page.locator(".overview + #checks h3")).to_have_text(["nas", "Other hosts"])
    page.get_by_role("link", name="Files").click()
    expect(page.locator(".outages li")).to_have_text([re.compile("so far.*refused the connection")])
    expect(page.locator("#charts")).to_contain_text("20")
    page.get_by_role("button", name="Silence…").click()
    page.get_by_role("dialog").get_by_role("button", name="Silence").click()
    expect(page.locator("#state")).to_contain_text("muted until")
    # This is the second click of a slow double click. It must not end the mute.
    page.get_by_role("button", name="Unmute").dispatch_event("click", {"detail": 2})
    page.get_by_role("button", name="Make it critical").click()
    expect(page.locator("#state")).to_contain_text("critical")
    assert serious_violations(page) == []

    assert re.search("Files is down.*refused.*critical.*muted until.*so far", ctl("why files"))
    assert ctl("checks unmute Files") == "Files is not muted"
    del home.fleet.controller.failures["nas:445"]
    home.advance(10)
    assert ctl("checks change Files --name Shares --no-critical") == "Shares changed"
    expect(page.get_by_role("heading", level=1)).to_have_text("Shares", timeout=20_000)
    events = ctl("events Shares")
    assert re.search("Files is up again.*Files is down", events)
    assert "Mail" not in events
    [outage] = api.get("/checks/Files").json()["outages"]
    assert (outage["ongoing"], 25 <= outage["lasted_s"] <= 40) == (False, True)


def test_check_page_shows_one_outage_across_a_gap(
    context: BrowserContext, home: GallerySite, api: httpx2.Client
) -> None:
    assert api.post("/checks", json={"name": "Files", "target": "nas:445"}).status_code == 201
    home.advance(20)
    failures = home.fleet.controller.failures
    failures["nas:445"] = REFUSED
    home.advance(30)
    page = open_fleet(context, home)
    page.get_by_role("link", name="Files").click()
    for is_still_down, expected in (
        (True, r"\d+ (s|min) so far \(\d+ s unseen\)"),
        (False, r"at least \d+ (s|min) \(\d+ s unseen\); its end was not seen"),
    ):
        home.fleet.broker_stops()
        home.advance(40)
        if not is_still_down:
            failures.clear()
        home.fleet.broker_starts("kept")
        home.advance(30)
        page.reload()
        expect(page.locator(".outages li strong")).to_have_text([re.compile(expected)])


def test_search_finds_the_incidents_and_events_of_a_check(
    context: BrowserContext, home: GallerySite, api: httpx2.Client
) -> None:
    for name, target in (("Büro 100%", "nas:445"), ("Mail", "mail:25")):
        assert api.post("/checks", json={"name": name, "target": target}).status_code == 201
    home.advance(20)
    home.fleet.controller.failures["nas:445"] = REFUSED
    home.advance(200)
    assert api.patch("/checks/Büro 100%25", json={"name": "Files"}).status_code == 200
    page = open_fleet(context, home)
    page.goto(f"{home.url}/incidents")
    search = page.get_by_label("Node, pair or check")
    for typed, shown in (("Mail", "No open incidents about Mail"), ("files", " is down")):
        search.fill(typed)
        search.press("Enter")
        expect(page.locator("#open")).to_contain_text(shown)
    page.goto(f"{home.url}/events?subject=files")
    expect(page.locator("#timeline")).to_contain_text("refused the connection")


def test_form_warns_about_a_portal_and_saves_only_what_was_changed(
    context: BrowserContext, home: GallerySite, api: httpx2.Client
) -> None:
    home.fleet.controller.failures["http://sonarr"] = Service(name="", ok=True, hint=CheckHint.OTHER_SERVER)
    page = open_fleet(context, home)
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add check").click()
    dialog.get_by_label("Name", exact=True).fill("Mum's TV (Sonarr)")
    dialog.get_by_label("URL or host:port").fill("http://sonarr")
    dialog.get_by_role("button", name="Try and add").click()
    expect(dialog.get_by_role("status")).to_contain_text("stays up when the service dies")
    expect(dialog.get_by_role("button", name="Add anyway")).to_be_visible()
    dialog.get_by_label("Text that the page must contain").fill("Séries #1")
    assert serious_violations(page) == []
    dialog.get_by_role("button", name="Try and add").click()
    dialog.get_by_role("button", name="Done").click()

    page.get_by_role("button", name="Change Mum's TV").click()
    expect(dialog.get_by_label("Text that the page must contain")).to_have_value("Séries #1")
    assert api.patch("/checks/Mum's TV (Sonarr)", json={"public": True, "target": "http://tv"}).is_success
    dialog.get_by_label("Timeout in seconds").fill("20")
    with page.expect_request("**/check-trials") as trial:
        dialog.get_by_role("button", name="Save").click()
    # The trial tests the colleague's target, because that one will be saved.
    assert (trial.value.post_data_json["target"], trial.value.post_data_json["timeout_s"]) == ("http://tv", 20)
    expect(dialog.get_by_label("URL or host:port")).to_have_value("http://tv")
    expect(dialog.get_by_role("status")).to_contain_text("The check is saved")
    [saved] = api.get("/checks").json()
    fields = ("target", "text", "timeout_s", "public", "pinned")
    assert [saved[field] for field in fields] == ["http://tv", "Séries #1", 20, True, False]


def test_owner_accepts_a_changed_certificate(context: BrowserContext, home: GallerySite, api: httpx2.Client) -> None:
    def change_certificate(digit: str) -> None:
        home.fleet.controller.certificate = digit * 64
        home.advance(20)
        assert api.get("/checks/Router").json()["state"] == "down"

    def pinned() -> str:
        home.advance(20)
        check = api.get("/checks/Router").json()
        assert check["state"] == "up"
        return check["certificate"][:1]

    assert api.post("/checks", json={"name": "Router", "target": ROUTER, "accept_self_signed": True}).is_success
    assert pinned() == "a"
    change_certificate("b")
    refusal = " ".join(run_vagusctl("checks change Router --timeout 20", home.url).split())
    assert "accept its new certificate with --self-signed" in refusal
    assert "Router changed" in run_vagusctl("checks change Router --self-signed", home.url)
    assert pinned() == "b"
    change_certificate("c")
    page = open_fleet(context, home)
    page.get_by_role("button", name="Change Router").click()
    page.get_by_label("Accept a changed certificate").check()
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_role("dialog").get_by_role("status")).to_contain_text("The check is saved")
    assert pinned() == "c"


def test_check_from_the_settings_file_offers_only_a_mute_and_a_new_certificate(
    context: BrowserContext, home: GallerySite
) -> None:
    def ctl(command: str) -> str:
        return " ".join(run_vagusctl(f"checks {command}", home.url).split())

    check = StoredCheck(target=ROUTER, node="pi-1", accept_self_signed=True, certificate="b" * 64, declared_by="brain")
    home.fleet.checks.store.update({"Router": check})
    home.advance(20)
    page = open_fleet(context, home)
    expect(page.locator("#checks")).to_contain_text("set in controller.toml")
    expect(page.get_by_role("button", name="Change Router")).to_have_count(0)
    page.get_by_role("link", name="Router").click()
    expect(page.locator("#actions button")).to_have_text(["Silence…"])
    assert "in controller.toml" in ctl("")
    assert "is set in controller.toml on brain: change it there" in ctl("change Router --timeout 20")
    assert ctl("change Router --self-signed").endswith("Router changed")
    assert ctl("mute Router").startswith("Router is muted until")


def test_vagusctl_adds_each_kind_and_keeps_a_text_from_viewers(
    context: BrowserContext, home: GallerySite, api: httpx2.Client
) -> None:
    for arguments in ("'Pi-hole (DNS)' dns://nas/küche.lan", "प्रिंटर ping://nas", "Photos http://photos --text s3cret"):
        assert "added" in run_vagusctl(f"checks add {arguments}", home.url)
    assert "warning: If a proxy sends this 401" in run_vagusctl("checks add NAS http://nas --status 401", home.url)
    home.fleet.controller.failures["http://moved"] = Service(name="", ok=False, failure=CheckFailure.STATUS, status=200)
    assert "--status 0" in " ".join(run_vagusctl("checks change NAS --target http://moved", home.url).split())
    assert "between 1 and 30" in run_vagusctl("checks change NAS --timeout 60", home.url)
    home.advance(20)
    assert {each["state"] for each in api.get("/checks").json()} == {"up"}
    assert api.get("/checks/Photos").json()["text"] == "s3cret"
    context.request.post(f"{home.url}/login", form={"user": VIEWER, "password": VIEWER_PASSWORD})
    for path in ("checks", "checks/Photos", "ledger", "events"):
        response = context.request.get(f"{home.url}/api/v1/{path}")
        assert (response.ok, "s3cret" in response.text()) == (True, False), path


def test_node_that_only_confirms_an_outage_is_not_marked(context: BrowserContext, home: GallerySite) -> None:
    run_vagusctl("checks add SSH nas:22 --force", home.url)
    home.advance(200)
    assert "also fails from pi-2" in " ".join(run_vagusctl("incident 1", home.url).split())
    assert "is failing" not in run_vagusctl("nodes", home.url)
    row = open_fleet(context, home).get_by_role("row").filter(has_text="berlin").filter(has_text="pi-2")
    expect(row.locator(".status-line")).to_have_text("Up")
