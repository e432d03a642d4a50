"""Tests labels and replacements on the page and with vagusctl, against the real engine."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from playwright.sync_api import BrowserContext, expect

from browser.gallery import capture
from browser.gallery.site import TOKEN, GallerySite, run_vagusctl
from browser.gallery.situations import SITUATIONS, Situation
from browser.reference_fleet import THREE
from support.partial_app import create_app
from support.profiles_under_test import ProfileParts
from vagus_controller.api import operator
from vagus_lab.chromium import bounding_box

LABELS = {"austin-1": "Küche", "berlin-1": "<i>St. Mary</i>", "tokyo-1": "Front door"}


@contextmanager
def labelled(situation: Situation, folder: Path) -> Iterator[tuple[GallerySite, ProfileParts]]:
    """Label the nodes with vagusctl, and then play the situation."""
    parts: list[ProfileParts] = []

    def with_profiles(live: Any, *arguments: Any, **options: Any) -> Any:
        parts.append(ProfileParts(folder, live._commands._engine, options["settings"], operator.monotonic))
        return create_app(live, *arguments, **options, enrolment=parts[0], profiles=parts[0].editor)

    def story(site: GallerySite) -> None:
        for name, label in LABELS.items():
            assert label in run_vagusctl(f"nodes label {name} '{label}'", site.url)
        situation.story(site)

    with (
        mock.patch("browser.gallery.site.create_app", with_profiles),
        capture.play(situation._replace(story=story, sites=THREE)) as site,
    ):
        yield site, parts[0]


def lines_with_names(text: str) -> list[str]:
    return [line for line in re.sub(r"`.*?`|http\S+", "", text).splitlines() if re.search("|".join(LABELS), line)]


@pytest.mark.parametrize("name", ["three-nodes", "lossy", "quorum-lost"])
def test_only_commands_and_links_have_names(name: str, tmp_path: Path) -> None:
    with labelled(SITUATIONS[name], tmp_path) as (site, _):
        texts = [f"{fault.text}\n{fault.advice}" for fault in site.operator.fleet().faults]
    texts += [f"{sent.title}\n{sent.text}" for sent in site.fleet.controller.notifications]
    text = "\n".join(texts)
    assert LABELS["tokyo-1"] in text
    assert lines_with_names(text) == []
    assert not re.search("|".join(LABELS.values()), " ".join(re.findall("`.*?`", text)))


def test_long_label_fits_a_small_phone_and_finds_its_pairs(context: BrowserContext, tmp_path: Path) -> None:
    label = "Kitchen on the ground floor at the back"

    def story(site: GallerySite) -> None:
        site.type(f"nodes label tokyo-1 '{label}'")
        site.type("thresholds change --node tokyo-1 --memory 5")
        site.type("pause --node tokyo-1 --for 1h --reason cable")
        site.fleet.set_path("overlay", ["tokyo-1"], cut=True)
        site.fleet.run(70)

    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    with labelled(Situation(story), tmp_path) as (site, _), context.new_page() as page:
        site.stream()
        page.set_viewport_size({"width": 320, "height": 600})
        page.goto(site.url)
        expect(page.get_by_role("button", name="Add node")).to_be_visible()
        heading = bounding_box(page.locator("#nodes-title"))
        assert heading["width"] > heading["height"]
        page.goto(f"{site.url}/incidents/1")
        expect(page.locator(".chart-head").first).to_contain_text(label)
        assert page.evaluate("document.documentElement.scrollWidth") <= 320
        page.goto(f"{site.url}/settings/changes")
        expect(page.locator("#versions")).to_contain_text(f"Thresholds for node {label} changed")

        page.goto(f"{site.url}/events")
        expect(page.locator("#timeline")).to_contain_text(f"paused automatic moves for node {label}")
        page.get_by_label("Node, pair or check").fill(f"küche ↔ {label}")
        with page.expect_request(re.compile("subject=austin-1--tokyo-1")):
            page.keyboard.press("Enter")


def test_owner_labels_moves_replaces_and_adds_a_node(context: BrowserContext, tmp_path: Path) -> None:
    def story(site: GallerySite) -> None:
        site.fleet.power_off("tokyo-1")
        site.fleet.run(60)

    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    with labelled(Situation(story), tmp_path) as (site, parts), context.new_page() as page:
        for node in ("tokyo-1", "berlin-1"):
            parts.boards.record(node, "c0ffee")
        parts.tick()
        assert "Front door is unreachable" in run_vagusctl("why 'front door'", site.url)
        assert re.search("tokyo-1 +Front door", run_vagusctl("nodes", site.url))
        site.stream()
        page.goto(site.url)
        expect(page.locator(".node-name")).to_have_text([LABELS[name] for name in ("tokyo-1", "austin-1", "berlin-1")])
        page.get_by_role("button", name="Add node").first.click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Name").fill("Back door")
        dialog.get_by_role("button", name="Create line").click()
        expect(dialog).to_contain_text("the line of back-door")
        assert parts.store.get("back-door").label == "Back door"

        page.goto(f"{site.url}/nodes/tokyo-1")
        page.get_by_text("Manage", exact=True).click()
        page.get_by_role("button", name="Change label or site").click()
        dialog.get_by_label("Label, such").fill("Garage")
        dialog.get_by_label("Site").fill("Osaka")
        dialog.get_by_role("button", name="Save").click()
        expect(dialog).to_be_hidden()
        site.advance(2)
        expect(page.locator("h1")).to_have_text("Garage")
        page.get_by_role("button", name="Replace the old node").click()
        dialog.get_by_role("button", name="Replace node").click()
        page.wait_for_url("**/nodes/berlin-1")
        site.advance(2)
        expect(page.locator("h1")).to_have_text("Garage")
        expect(page.locator("#site")).to_have_text("Osaka")
        assert parts.engine.removed == {"tokyo-1"}
        assert run_vagusctl("nodes site berlin-1 --reset", site.url) == "berlin-1 is now at site berlin\n"
