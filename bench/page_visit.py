"""Use a lab's web page as its owner would, in Chromium."""

from __future__ import annotations

from typing import Final

from vagus_lab.chromium import chromium
from vagus_lab.fleet import fleet
from vagus_lab.harness import Lab

_SCREENS: Final = ("/", "/incidents", "/failover", "/survival", "/events", "/settings", "/account")
# A screen never stops loading, because of its live updates. This is the time that it gets for its requests.
_LOOK_MS: Final = 1500


def visit_page(lab: Lab) -> None:
    """Sign in, and open every screen, with the charts of one node and one pair."""
    url, state = lab.urls["controller"], fleet(lab)
    with chromium() as browser:
        page = browser.new_page()
        page.goto(url)
        page.get_by_label("User").fill("operator")
        page.get_by_label("Password").fill(lab.password)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url(f"{url}/")
        for path in (*_SCREENS, f"/nodes/{state['nodes'][0]['name']}", f"/pairs/{state['pairs'][0]['name']}"):
            response = page.goto(url + path)
            if response is None or not response.ok:
                raise SystemExit(f"the page {path} did not load")
            page.wait_for_timeout(_LOOK_MS)
