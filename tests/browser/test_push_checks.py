"""Tests push checks and checks that log in on the page, with vagusctl and through the API, against the real engine."""

import re

import httpx2
import pytest
from playwright.sync_api import expect

from browser.axe import serious_violations
from browser.check_site import api, home, open_fleet
from browser.gallery.site import run_vagusctl
from support.accounts_under_test import VIEWER, VIEWER_PASSWORD
from vagus_controller.checks.push_inbox import BURST

__all__ = ["api", "home"]


def own_url(home, check):
    return home.url + httpx2.URL(check["push"]["url"]).path


def test_form_shows_the_line_and_turns_green_at_the_first_push(context, home):
    page = open_fleet(context, home)
    page.set_viewport_size({"width": 360, "height": 740})
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add check").click()
    dialog.get_by_label("Name", exact=True).fill("Backup")
    dialog.get_by_text("Job that pushes").click()
    dialog.get_by_label("Unit").first.select_option(label="minutes")
    dialog.get_by_label("At least every").fill("2")
    expect(dialog.get_by_label("Grace time")).to_have_value("2")
    dialog.get_by_label("The job runs").select_option("cron")
    expect(dialog.get_by_label("Unit").last).to_have_value("3600")
    dialog.get_by_label("Cron expression").fill("61 3 * * *")
    dialog.get_by_label("Time zone").fill("Europe/Berlin")
    dialog.get_by_role("button", name="Add", exact=True).click()
    expect(dialog.get_by_role("alert")).to_contain_text("bad minute")
    assert serious_violations(page) == []
    dialog.get_by_label("Cron expression").fill("30 3 * * *")
    dialog.get_by_role("button", name="Add", exact=True).click()
    line = dialog.locator("[data-key=push-line]")
    expect(dialog.locator(".note.unknown")).to_contain_text("waits for its first push")
    url = home.url + re.search(r"/push/[\w-]+", line.inner_text())[0]
    assert httpx2.get(f"{url}/0").text == "OK"
    expect(dialog.locator(".note.ok")).to_contain_text("The first push has arrived")
    assert page.evaluate("document.documentElement.scrollWidth") == 360

    httpx2.post(f"{url}/fail", content="<img src=x> `sudo reboot`")
    page.goto(f"{home.url}/checks/Backup")
    expect(page.locator("#push q")).to_have_text("<img src=x> sudo reboot")
    expect(page.locator(".check-state")).to_have_text("Down")
    assert serious_violations(page) == []
    page.get_by_role("button", name="Replace URL").click()
    dialog.get_by_role("button", name="Replace").click()
    expect(page.locator("[data-key=push-line]")).not_to_contain_text(url[-36:])
    assert httpx2.get(url).status_code == 404
    page.get_by_role("button", name="Change").click()
    dialog.get_by_label("The job runs").select_option("")
    dialog.get_by_role("button", name="Save").click()
    expect(page.locator("#state")).to_contain_text("a push every 1 d")


def test_push_url_takes_any_body_limits_its_rate_and_is_hidden_from_viewers(context, home, api):
    check = api.post("/checks", json={"name": "Backup", "interval_s": 3600, "public": True}).json()
    url, token = own_url(home, check), check["push"]["url"].rpartition("/")[2]
    assert httpx2.head(url).status_code == 200
    assert httpx2.post(f"{url}/", content=b"\xff" * 150_000).status_code == 200
    assert httpx2.get(f"{url}?status=up&msg=OK%FF&ping=7200000").json() == {"ok": True}
    home.advance(20)
    [seen] = api.get("/checks").json()
    assert (seen["state"], seen["uptime"], seen["response_s"]) == ("up", 1, 7200)
    assert httpx2.post(f"{url}/2", content=f"+ curl {url}/start").status_code == 200
    home.advance(20)
    answers = [api.get(f"{url}/log").status_code for _ in range(BURST + 1)]
    assert answers == [200] * BURST + [429]
    assert api.get("/checks", headers={"Authorization": f"Bearer {token}"}).status_code == 401

    context.request.post(f"{home.url}/login", form={"user": VIEWER, "password": VIEWER_PASSWORD})
    paths = ("checks", "checks/Backup", "ledger", "events", "incidents", "fleet", "settings/toml")
    texts = [context.request.get(f"{home.url}/api/v1/{path}").text() for path in paths]
    metrics, exported = api.get(f"{home.url}/metrics").text, api.get("/settings/toml").json()["toml"]
    assert "exited with status 2" in texts[0]
    assert 'vagus_check_last_push_timestamp_seconds{check="Backup"}' in metrics
    assert "interval_s = 3600" in exported
    assert token not in "".join((*texts, metrics, exported))


@pytest.mark.parametrize("method", ["PATCH", "DELETE"])
def test_open_form_and_page_do_not_act_on_a_new_check_of_the_same_name(context, home, api, method):
    api.post("/checks", json={"name": "NAS", "target": "nas:80"})
    page, dialog = (page := open_fleet(context, home)), page.get_by_role("dialog")
    page.goto(f"{home.url}/checks/NAS")
    page.get_by_role("button", name="Change").click()
    api.delete("/checks/NAS")
    api.post("/checks", json={"name": "NAS", "target": "nas:443"})
    if method == "PATCH":
        dialog.get_by_label("public status page").check()
        dialog.get_by_role("button", name="Save").click()
    else:
        dialog.get_by_role("button", name="Remove").click()
        page.get_by_role("dialog", name="Remove the check").get_by_role("button", name="Remove").click()
    expect(dialog.get_by_role("alert")).to_contain_text("no longer exists")
    assert [(each["target"], each["public"]) for each in api.get("/checks").json()] == [("nas:443", False)]
    if method == "PATCH":
        home.stream()
        expect(page.locator("#trouble")).to_have_text("This check has been removed.", timeout=30_000)
        expect(page.locator("#known")).to_be_hidden()


def test_login_is_never_shown_again_and_another_host_asks_for_it(context, home, api):
    page = open_fleet(context, home)
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add check").click()
    dialog.get_by_label("Name", exact=True).fill("Wiki")
    dialog.get_by_label("URL or host:port").fill("https://ann:s3cret@wiki.example/health")
    dialog.get_by_text("Login", exact=True).click()
    dialog.get_by_label("Headers").fill("X-Api-Key: s3cret")
    dialog.get_by_role("button", name="Try and add").click()
    dialog.get_by_role("button", name="Done").click()
    login = home.fleet.checks.store.get("Wiki").login
    assert login.headers == ("Authorization: Basic YW5uOnMzY3JldA==", "X-Api-Key: s3cret")

    page.get_by_role("button", name="Change Wiki").click()
    expect(dialog.get_by_label("URL or host:port")).to_have_value("https://wiki.example/health")
    dialog.get_by_label("URL or host:port").fill("https://other.example/health")
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Enter it again")
    for target in ("https://other.example/", "http://wiki.example/", "https://wiki.example:8443/", "wiki.example:443"):
        assert api.patch("/checks/Wiki", json={"target": target}).status_code == 400
    dialog.get_by_label("URL or host:port").fill("https://wiki.example/ready")
    dialog.get_by_role("button", name="Save").click()
    expect(dialog.get_by_role("status")).to_contain_text("The check is saved")
    assert home.fleet.checks.store.get("Wiki").login == login
    shown = "".join(api.get(path).text for path in ("/checks", "/ledger", "/events", "/settings/toml"))
    assert "keep_login = true" in shown
    assert not re.search("s3cret|YW5u", shown)


def test_vagusctl_adds_a_push_check_and_a_login(home):
    def run(command):
        return " ".join(run_vagusctl(command, home.url).split())

    assert "time zone" in run("checks add Backup --cron '0 3 * * *'")
    first = re.search(r"/push/[\w-]+", run("checks add Backup --cron '0 3 * * *' --timezone UTC --grace 2h"))[0]
    second = re.search(r"/push/[\w-]+", run("checks change Backup --new-token --every 1d"))[0]
    assert [httpx2.get(home.url + path).status_code for path in (first, second)] == [404, 200]
    assert re.search(f"Backup is up.*every 1 d, with a grace time of 2 h.*{second}", run("why Backup"))
    assert "either a target" in run("checks change Backup --target nas:80")

    store = home.fleet.checks.store
    assert "Wiki added" in run("checks add Wiki https://wiki.example --header 'X-Key: 1' --header 'X-User: 2'")
    assert "Wiki changed" in run("checks change Wiki --timeout 20")
    assert store.get("Wiki").login.headers == ("X-Key: 1", "X-User: 2")
    assert "Enter it again" in run("checks change Wiki --target https://other.example")
    assert "Name: value" in run("checks change Wiki --header s3cret")
    assert "Wiki changed" in run("checks change Wiki --target https://other.example --header ''")
    assert store.get("Wiki").login is None
