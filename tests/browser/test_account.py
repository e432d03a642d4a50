"""Browser tests of the account page: passwords, API tokens and user management."""

from __future__ import annotations

import re
from pathlib import Path

import httpx2
from playwright.sync_api import BrowserContext, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.site_harness import FakeOperator, SiteHarness
from contract.fake_oidc import FakeOidcProvider, oidc_settings
from support.accounts_under_test import PASSWORD, VIEWER, VIEWER_PASSWORD
from vagus_lab.polling import DEFAULT_TIMEOUT_S


def test_api_token_is_shown_once_and_works_until_revoked(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings/tokens")
    expect(page.locator("#token-list")).to_contain_text("None yet")
    tokens = page.locator("#tokens")
    tokens.get_by_label("Name").fill("prometheus")
    tokens.get_by_role("button", name="Create token").click()
    secret = tokens.locator(".secret").inner_text()
    bearer = {"Authorization": f"Bearer {secret}"}
    assert httpx2.get(f"{site.url}/metrics", headers=bearer, timeout=DEFAULT_TIMEOUT_S).status_code == 200
    page.reload()
    expect(tokens.locator("tbody tr")).to_contain_text("prometheus")
    expect(page.locator("body")).not_to_contain_text(secret)
    page.get_by_role("button", name="Revoke: prometheus").click()
    dialog = page.get_by_role("dialog", name="Revoke the token prometheus")
    expect(dialog).to_contain_text("created by operator, and last used on")
    dialog.get_by_role("button", name="Revoke").click()
    expect(page.locator("#token-list")).to_contain_text("None yet")
    assert httpx2.get(f"{site.url}/metrics", headers=bearer, timeout=DEFAULT_TIMEOUT_S).status_code == 401


def test_operator_can_add_promote_and_remove_users(page: Page, site: SiteHarness, browser_errors: list[str]) -> None:
    site.open(page, "/settings/users")
    users = page.locator("#users")
    users.get_by_label("Name").fill("bob")
    users.get_by_label("Initial password").fill("short")
    users.get_by_role("button", name="Add user").click()
    expect(users.locator("tbody tr")).to_have_count(2)
    users.get_by_label("Initial password").fill("bobs own password")
    users.get_by_role("button", name="Add user").click()
    expect(users.get_by_role("status")).to_have_text("bob can sign in now.")
    page.get_by_role("button", name="Make operator: bob").click()
    page.get_by_role("dialog").get_by_role("button", name="Make operator").click()
    expect(users.get_by_role("row", name=re.compile("^bob"))).to_contain_text("operator")
    page.get_by_role("button", name="Remove: operator").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    expect(page).to_have_url(re.compile("/login"))
    # Ignore the console errors from the requests that were rejected on purpose.
    browser_errors.clear()


def test_expired_token_is_marked_and_operator_can_become_a_viewer(page: Page, site: SiteHarness) -> None:
    for path, body in (
        ("tokens", {"name": "old", "role": "viewer", "expires_in_s": 60}),
        ("tokens", {"name": "deploy", "role": "operator"}),
        ("users", {"name": "bob", "role": "operator", "password": "bobs own password"}),
    ):
        assert page.request.post(f"{site.url}/api/v1/{path}", data=body, headers={"X-Vagus-Request": "page"}).ok
    site.clock_ahead_s = 61
    assert page.request.post(f"{site.url}/api/v1/tokens", data={"name": "new"}, headers={"X-Vagus-Request": "page"}).ok
    site.open(page, "/settings/users")
    expect(page.locator("#token-list")).to_contain_text("Expired on")
    page.get_by_role("button", name="Make viewer: operator").click()
    page.get_by_role("dialog").get_by_role("button", name="Make viewer").click()
    expect(page.locator("#who")).to_have_text("Account of operator viewer")
    expect(page.locator("#token-list tr").filter(has_text="deploy")).to_contain_text("viewer")
    expect(page.locator("#users")).to_be_hidden()


def test_lists_show_a_change_made_elsewhere(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings/users")
    expect(page.locator("#user-list tbody tr")).to_have_count(2)
    bob = {"name": "bob", "role": "viewer", "password": "bobs own password"}
    assert page.request.post(f"{site.url}/api/v1/users", data=bob, headers={"X-Vagus-Request": "page"}).ok
    site.publish("ledger", samples.ledger_entry(78, "accounts", "user bob", "added as viewer", "done"))
    expect(page.locator("#user-list")).to_contain_text("bob")


def test_viewer_can_change_password_but_not_manage_users(context: BrowserContext, site: SiteHarness) -> None:
    page = context.new_page()
    page.goto(site.url + "/account")
    expect(page).to_have_url(re.compile(r"/login\?next=%2Faccount$"))
    page.get_by_label("User").fill(VIEWER)
    page.get_by_label("Password").fill(VIEWER_PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("#who")).to_have_text(f"Account of {VIEWER} viewer")
    password = page.locator("#password")
    password.get_by_label("Current password").fill("not it")
    password.get_by_label("New password").fill("something else")
    password.get_by_role("button").click()
    expect(password.get_by_role("status")).to_have_text("Wrong password.")
    password.get_by_label("Current password").fill(VIEWER_PASSWORD)
    password.get_by_role("button").click()
    expect(password.get_by_role("status")).to_contain_text("Changed")
    page.get_by_role("link", name="API tokens").click()
    expect(page.get_by_role("option", name="operator: read and change")).to_be_disabled()
    expect(page.get_by_role("link", name="Users")).to_be_hidden()
    page.goto(site.url + "/settings/users")
    expect(page.get_by_text("Only operators can see the users.")).to_be_visible()
    expect(page.locator("#users")).to_be_hidden()


def test_user_stays_signed_in_after_the_redirect_from_the_identity_provider(
    context: BrowserContext, operator: FakeOperator, tmp_path: Path
) -> None:
    """This needs a real browser, because only a browser enforces a cookie's SameSite attribute."""
    site = SiteHarness(operator, tmp_path)
    with FakeOidcProvider() as provider:
        site.url = f"http://vagus.test:{site.port}"
        site.http = oidc_settings(provider, tmp_path, passwords=False) | {"url": site.url}
        site.start()
        try:
            page = context.new_page()
            page.goto(site.url + "/events")
            expect(page.get_by_label("Password")).to_have_count(0)
            page.get_by_role("link", name="Sign in with 127.0.0.1").click()
            expect(page).to_have_url(site.url + "/events")
            page.get_by_label("Account and appearance").click()
            page.get_by_role("link", name="Your account").click()
            expect(page.locator("#who")).to_have_text("Account of ines@example.org operator")
            expect(page.locator("#password")).to_be_hidden()
            page.get_by_role("link", name="Users").click()
            expect(page.get_by_text("these users cannot sign in")).to_be_visible()
            expect(page.get_by_role("button", name=re.compile("Add user|New password"))).to_have_count(0)
            # A user who follows a link from another site, such as a chat, must still be signed in.
            page.goto(provider.issuer + "/a-chat")
            page.evaluate("url => location.assign(url)", site.url + "/events")
            expect(page.get_by_role("heading", level=1)).to_have_text("Events and decisions")
        finally:
            site.stop()


def test_account_and_login_pages_have_no_serious_accessibility_violations(page: Page, site: SiteHarness) -> None:
    site.open(page, "/account")
    expect(page.locator("#user-list tbody tr")).to_have_count(2)
    for section in ("Your account", "API tokens", "Users"):
        page.get_by_role("link", name=section).click()
        assert serious_violations(page) == []
    page.goto(site.url + "/login")
    page.get_by_text("No password?").click()
    assert serious_violations(page) == []


def test_device_stays_signed_in_until_it_is_signed_out(page: Page, context: BrowserContext, site: SiteHarness) -> None:
    phone = context.new_page()
    phone.goto(f"{site.url}/login")
    phone.get_by_label("User").fill("operator")
    phone.get_by_label("Password").fill(PASSWORD)
    phone.get_by_label("Stay signed in").check()
    phone.get_by_role("button", name="Sign in").click()
    phone.wait_for_url(f"{site.url}/")
    phone.goto(f"data:text/html,<a href='{site.url}/incidents'>An alert in another app</a>")
    phone.get_by_role("link").click()
    expect(phone.get_by_role("heading", level=1)).to_have_text("Incidents")

    site.open(page, "/account")
    row = page.get_by_role("row").filter(has_text="stays signed in")
    row.get_by_role("button", name="Sign out: Chrome on Linux").click()
    dialog = page.get_by_role("dialog", name="Sign out Chrome on Linux of operator")
    expect(dialog).to_contain_text("from 127.0.0.1")
    dialog.get_by_role("button", name="Sign out").click()
    expect(row).to_have_count(0)
    assert context.request.get(f"{site.url}/api/v1/me").status == 401


def test_invalid_field_shows_its_format_and_can_be_corrected(page: Page, site: SiteHarness) -> None:
    for path in ("/settings", "/settings/users"):
        site.open(page, path)
        expect(page.locator("[pattern]:not([data-format])")).to_have_count(0)
    form = page.locator("#user-form")
    name = form.get_by_label("Name")
    form.get_by_label("Initial password").fill(PASSWORD)
    name.fill("Ana B")
    name.press("Enter")
    assert "lower-case" in name.evaluate("field => field.validationMessage")
    name.fill("ana.b")
    name.press("Enter")
    expect(form).to_contain_text("ana.b can sign in now")
