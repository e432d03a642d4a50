"""Tests that the web page displays the sensors defined in the metric registry."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from browser.samples import BERLIN, OSAKA, with_sensors
from browser.site_harness import SiteHarness
from vagus_controller.config import Threshold


def test_node_page_shows_only_the_sensors_the_node_has(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", with_sensors(OSAKA, nvme_temperature=41.85, fan_speed=2940.0))
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#machine")).to_contain_text("NVMe temperature42 °CFan speed2900 rpm")
    fan = page.locator("#charts .chart", has_text="Fan speed")
    expect(fan.locator("canvas")).to_be_visible()
    site.open(page, f"/nodes/{BERLIN}")
    expect(page.locator("#charts canvas").first).to_be_visible()
    expect(fan).to_be_hidden()
    expect(page.locator("#machine")).not_to_contain_text("Fan speed")


def test_sensor_threshold_can_be_set_on_the_settings_page(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings/thresholds")
    field = page.locator("#threshold-form").get_by_label("NVMe temperature")
    expect(field).to_have_attribute("placeholder", "70")
    field.fill("65 °C")
    page.keyboard.press("Enter")
    expect(page.locator("#thresholds tbody")).to_contain_text("65 °C")
    assert site.settings.config.thresholds == (Threshold(nvme_temperature_c=65.0),)
