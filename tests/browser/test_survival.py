"""Tests the page that predicts which failures the fleet would survive."""

from __future__ import annotations

import json
import re
from itertools import combinations

from playwright.sync_api import Browser, Page, expect

from browser.axe import serious_violations
from browser.gallery import capture
from browser.gallery.site import TOKEN, run_vagusctl
from browser.gallery.situations import SITUATIONS
from browser.reference_fleet import ONE_HOME
from browser.samples import HOSTILE
from browser.site_harness import SET_TAB_HIDDEN, FakeOperator, SiteHarness
from sim.engine.survival.survival_harness import SITES, SurvivalHarness
from vagus_controller.models.survival import CLUSTER_NOTES
from vagus_protocol.messages import KubernetesNode


def test_survival_page_lists_possible_failures_and_what_to_do_about_them(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    site.open(page, "/survival")
    expect(page.locator("#answer")).to_contain_text("Some traffic would stop")
    tailscale = page.get_by_role("region", name="Tailscale fails")
    expect(tailscale.locator("dd")).to_have_text(["9 of 10", "4 of 10", "kept, 3 of 3 left"])
    expect(tailscale.locator("code").first).to_have_text("sudo vagus-agent doctor")
    expect(page.locator("#cluster tbody", has_text="nas")).to_contain_text("no agent")
    assert serious_violations(page) == []
    page.set_viewport_size({"width": 360, "height": 740})
    page.emulate_media(color_scheme="dark")
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert serious_violations(page, "color-contrast") == []

    homes = SurvivalHarness()
    homes.nodes["odd"] = KubernetesNode(name=HOSTILE)
    operator.homes = homes.run()
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(page.locator("#answer")).to_contain_text("the remaining nodes would keep working")
    expect(page.locator("#cluster")).to_contain_text("<script>")
    assert page.locator("body img:not(.mark), body script").count() == 0

    homes.cut("overlay", *map("--".join, combinations(sorted(SITES), 2)))
    homes.run()
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(page.locator("#answer .warning").first).to_contain_text("Tailscale is not working for any pair right now")


def test_fleet_without_etcd_and_kubernetes_is_not_shown_either(browser: Browser) -> None:
    cluster_words = re.compile(r"etcd|quorum|kubernetes|pod|k3s", re.IGNORECASE)
    with (
        capture.play(SITUATIONS["well"]._replace(sites=ONE_HOME)) as site,
        browser.new_context(extra_http_headers={"Authorization": f"Bearer {TOKEN}"}) as context,
    ):
        assert not cluster_words.search(run_vagusctl("survival", site.url))
        assert set(CLUSTER_NOTES) <= set(json.loads(run_vagusctl("survival --json", site.url))["notes"])
        site.stream()
        page = context.new_page()
        page.goto(f"{site.url}/survival")
        expect(page.get_by_role("region", name="Tailscale fails")).to_be_visible()
        assert not cluster_words.search(page.inner_text("main"))
