"""Tests node upgrades from the settings page, whose button runs the real `vagusctl`."""

import time

from playwright.sync_api import expect

from browser.axe import serious_violations
from browser.site_harness import TOKEN
from vagus_controller.upgrade.orders import Upgrades
from vagus_protocol import upgrades
from vagus_protocol.signing import node_key

KEY = b"k" * 32


def offer_release(site, folder, version, *followers, started=-60.0):
    (folder / "release.json").write_text(f'{{"version": "{version}"}}')
    (folder / "SHA256SUMS").write_text("")
    (folder / "token").write_text(TOKEN)
    (folder / "token").chmod(0o600)
    site.stop()
    site.upgrades = Upgrades(folder, KEY, lambda: followers, now=started)
    for name in followers:
        status = upgrades.Status(nonce="1", state=upgrades.State(active="0.0.1"))
        site.upgrades.receive_status(name, upgrades.seal(status, node_key(KEY, name)), time.monotonic())
    site.start()


def start_upgrade(page):
    page.get_by_role("button", name="Upgrade nodes").click()
    page.get_by_role("dialog").get_by_role("button", name="Upgrade").click()


def test_upgrade_section_is_hidden_when_there_is_no_release_to_install(page, site):
    site.open(page, "/settings/upgrades")
    expect(page.locator("#heartbeat")).to_contain_text("Not set")
    expect(page.locator("#upgrades-card")).to_be_hidden()


def test_page_shows_why_an_upgrade_was_refused(page, site, tmp_path):
    offer_release(site, tmp_path, "99.0", "pi-osaka")
    site.open(page, "/settings/upgrades")
    card = page.locator("#upgrades-card")
    expect(card).to_contain_text("Not on release 99.0")
    expect(card.locator("p", has_text="--allow-remote")).not_to_contain_text("pi-osaka")
    start_upgrade(page)
    expect(card).to_contain_text("The last rollout is incomplete")
    expect(page.locator("#rollout")).to_contain_text("offers 99.0. Upgrade it first")
    assert serious_violations(page) == []


def test_operator_can_stop_a_running_upgrade(page, site, tmp_path):
    offer_release(site, tmp_path, "99.0", "pi-osaka", started=time.monotonic() + 600)
    site.open(page, "/settings/upgrades")
    start_upgrade(page)
    expect(page.locator("#rollout")).to_contain_text("waiting")
    expect(page.get_by_role("button", name="Upgrade nodes")).to_be_hidden()
    page.get_by_role("button", name="Stop rollout").click()
    expect(page.locator("#rollout")).to_contain_text("Interrupted")
    expect(page.get_by_role("button", name="Upgrade nodes")).to_be_visible()


def test_page_shows_the_progress_and_cancels_waiting_upgrades(page, site, tmp_path):
    offer_release(site, tmp_path, "99.0", "pi-osaka")
    site.upgrades.wait_for(["pi-osaka"], "99.0", "owner")
    site.open(page, "/settings/upgrades")
    expect(page.locator("#upgrades-card")).to_contain_text("Upgrading on return: pi-osaka")
    expect(page.get_by_role("progressbar", name="Upgraded nodes")).to_be_visible()
    page.get_by_role("button", name="Cancel waiting").click()
    expect(page.get_by_role("button", name="Cancel waiting")).to_be_hidden()
    assert site.upgrades.backlog.waiting("99.0") == []
