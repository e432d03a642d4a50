"""Use a lab's web page as its owner would, in Chromium."""

from __future__ import annotations

from typing import Final

from vagus_lab.chromium import chromium

_SCREENS: Final = ("/", "/incidents", "/failover", "/survival", "/events", "/settings", "/account")
# A screen never stops loading, because of its live updates. This is the time that it gets for its requests.
_LOOK_MS: Final = 1500


def visit_page(url: str, password: str, pair: str, *, network_of: int = 0) -> None:
    """Sign in as "operator", and open every screen, with the charts of the pair and of its first node."""
    with chromium(network_of=network_of) as browser:
        page = browser.new_page()
        page.goto(url)
        page.get_by_label("User").fill("operator")
        page.get_by_label("Password").fill(password)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url(f"{url}/")
        for path in (*_SCREENS, f"/nodes/{pair.partition('--')[0]}", f"/pairs/{pair}"):
            response = page.goto(url + path)
            if response is None or not response.ok:
                raise SystemExit(f"the page {path} did not load")
            page.wait_for_timeout(_LOOK_MS)
