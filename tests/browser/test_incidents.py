"""Browser tests of the incident list, the incident page, and an operator's actions on an incident."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import Browser, Page, expect

from browser import incident_samples, samples
from browser.incident_samples import brief, osaka_overlay_incident, past_spike_incident
from browser.samples import BERLIN, HOSTILE, OSAKA, VPS
from browser.site_harness import SiteHarness
from vagus_controller.models.records import NoteView, OccurrenceView, PhaseView, Severity
from vagus_lab.chromium import bounding_box


def test_incident_list_separates_open_and_past_incidents(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    open_now = osaka_overlay_incident()
    site.publish("fleet", replace(samples.troubled(), incidents=(brief(open_now),)))
    page.get_by_role("navigation", name="Pages").get_by_role("link", name="Incidents 1").click()
    expect(page).to_have_url(site.url + "/incidents")
    now = page.get_by_role("region", name="Open")
    expect(now.get_by_role("listitem")).to_have_count(1)
    expect(now).to_contain_text("Overlay of pi-osaka is dead.")
    expect(now).to_contain_text("Moved 3 pairs to backup.")
    past = page.get_by_role("region", name="Past")
    expect(past.get_by_role("listitem")).to_have_count(1)
    expect(past).to_contain_text("Load spike on pi-berlin.")
    expect(past).to_contain_text("ended after 5 min")


def test_incident_list_updates_without_reload(page: Page, site: SiteHarness) -> None:
    site.operator.incident_views = []
    site.open(page, "/incidents")
    expect(page.locator("#open")).to_contain_text("No open incidents.")
    opened = osaka_overlay_incident()
    site.operator.incident_views = [opened]
    site.publish("incident", opened)
    expect(page.locator("#open")).to_contain_text("Overlay of pi-osaka is dead.")
    ended = replace(opened, state="over", ended_at=samples.AT)
    site.operator.incident_views = [ended]
    site.publish("incident", ended)
    expect(page.locator("#open")).to_contain_text("No open incidents.")
    expect(page.locator("#past")).to_contain_text("Overlay of pi-osaka is dead.")


def test_incident_list_can_be_filtered_and_read_page_by_page(page: Page, site: SiteHarness) -> None:
    old = [replace(past_spike_incident(number), title=f"load spike {number}") for number in range(70, 0, -1)]
    site.operator.incident_views = [osaka_overlay_incident(100), *old]
    site.open(page, "/incidents")
    entries = page.locator("#past li")
    expect(entries).to_have_count(29)
    page.get_by_role("button", name="Older incidents").click()
    expect(entries).to_have_count(59)
    page.get_by_role("button", name="Older incidents").click()
    expect(entries).to_have_count(70)
    expect(page.get_by_role("button", name="Older incidents")).to_be_hidden()
    page.get_by_label("Node, pair or check").fill(OSAKA)
    page.get_by_label("Node, pair or check").press("Enter")
    expect(page.locator("#past")).to_contain_text(f"No past incidents about {OSAKA}.")
    expect(page.locator("#open li")).to_have_count(1)
    expect(page).to_have_url(f"{site.url}/incidents?subject={OSAKA}")


def test_incident_page_shows_the_cause_and_collapses_the_list_of_consequences(page: Page, site: SiteHarness) -> None:
    site.open(page, "/incidents")
    page.get_by_role("link", name="Overlay of pi-osaka is dead.").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Overlay of pi-osaka is dead")
    expect(page.locator("#standing")).to_contain_text("Critical, open for 4")
    expect(page.locator("#standing")).to_contain_text("Moved 3 pairs to backup.")
    cause = page.get_by_role("region", name="Cause")
    expect(cause.get_by_role("link", name=f"{OSAKA} ↔ {VPS} (Tailscale)")).to_have_attribute(
        "href", f"/pairs/{OSAKA}--{VPS}"
    )
    expect(cause.get_by_text("Before that, vagus reported “one more failure loses it”.")).to_be_hidden()
    cause.get_by_text("Show 1 resulting problem").click()
    expect(cause.get_by_text("Before that, vagus reported “one more failure loses it”.")).to_be_visible()
    # The expanded list must stay open when the incident is updated.
    site.publish("incident", replace(osaka_overlay_incident(), did="moved 3 pairs to backup and home again"))
    expect(page.locator("#standing")).to_contain_text("home again")
    expect(cause.get_by_text("Before that, vagus reported “one more failure loses it”.")).to_be_visible()
    expect(page.get_by_role("region", name="What happened").get_by_role("listitem").first).to_contain_text("Failover")


def test_incident_page_shows_how_many_packets_the_copies_carried(page: Page, site: SiteHarness) -> None:
    site.open(page, "/incidents/12")
    expect(page.locator("#standing")).to_contain_text("Moved 3 pairs to backup.")
    expect(page.locator("#standing")).not_to_contain_text("Copies")
    site.publish("incident", replace(osaka_overlay_incident(), rescued=46))
    expect(page.locator("#standing")).to_contain_text("Copies carried 46 packets that would have been lost.")


def test_incident_says_that_its_notification_failed_until_it_is_delivered(page: Page, site: SiteHarness) -> None:
    working = site.operator.channel_views[0]
    site.operator.channel_views = (replace(working, failure="connection refused", undelivered=(12,)),)
    site.open(page, "/incidents/12")
    expect(page.locator("#standing")).to_contain_text(f'channel "{working.name}" failed: connection refused.')
    site.operator.channel_views = (working,)
    expect(page.locator("#standing")).not_to_contain_text("connection refused")


def test_search_ignores_case_and_lists_only_what_matches(page: Page, site: SiteHarness) -> None:
    spike = past_spike_incident()
    site.operator.incident_views = [spike, replace(spike, id=3, subject="", troubles=(), troubles_total=0)]
    site.open(page, "/incidents")
    past = page.locator("#past").get_by_role("listitem")
    expect(past).to_have_count(2)
    for typed, found in ((BERLIN.title(), 1), ("nowhere", 0)):
        page.get_by_label("Node, pair or check").fill(typed)
        page.keyboard.press("Enter")
        expect(past).to_have_count(found)
        expect(page.locator("#search-hint")).to_be_hidden()
    page.get_by_label("Node, pair or check").fill("Berl")
    page.keyboard.press("Enter")
    expect(page.locator("#search-hint")).to_contain_text(f"what happened on {BERLIN}")
    assert page.request.get(f"{site.url}/api/v1/incidents?show=all&subject=nowhere").json() == []


def test_operator_can_acknowledge_annotate_and_resolve_incident(page: Page, site: SiteHarness) -> None:
    site.open(page, "/incidents/12")
    page.get_by_role("button", name="Acknowledge").click()
    expect(page.get_by_role("dialog")).to_contain_text("Others see that you are on it")
    page.get_by_role("dialog").get_by_role("button", name="Acknowledge").click()
    expect(page.locator("#standing")).to_contain_text("operator is on it")
    expect(page.get_by_role("button", name="Acknowledge")).to_have_count(0)

    page.get_by_label("Write a note").fill("the provider fixes it at noon")
    page.get_by_role("button", name="Add").evaluate("button => { button.click(); button.click(); }")
    expect(page.get_by_role("region", name="Notes")).to_contain_text("the provider fixes it at noon")
    expect(page.get_by_label("Write a note")).to_have_value("")
    page.get_by_label("Write a note").fill("it was the modem")

    page.get_by_role("button", name="Resolve").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Resolve").click()
    expect(dialog).to_be_visible()  # the dialog stays open because a reason is required
    dialog.get_by_label("Reason").fill("known work on the line")
    dialog.get_by_role("button", name="Resolve").click()
    expect(page.locator("#standing")).to_contain_text("Resolved: Known work on the line.")
    expect(page.get_by_role("button", name="Resolve")).to_have_count(0)
    page.get_by_role("button", name="Add").click()
    expect(page.locator("#notes")).to_contain_text("it was the modem")
    assert site.operator.calls == [
        ("acknowledge", 12),
        ("note", 12, "the provider fixes it at noon"),
        ("resolve", 12, "known work on the line"),
        ("note", 12, "it was the modem"),
    ]


def test_dialog_shows_why_the_controller_refused_to_acknowledge_an_incident(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    site.operator.refusal = "this controller stands by; ask brain-2, which leads"
    site.open(page, "/incidents/12")
    page.get_by_role("button", name="Acknowledge").click()
    page.get_by_role("dialog").get_by_role("button", name="Acknowledge").click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("ask brain-2")
    browser_errors.clear()


def test_viewer_can_read_incident_but_not_act_on_it(page: Page, site: SiteHarness) -> None:
    page.route("**/api/v1/me", lambda route: route.fulfill(json={"name": "vera", "role": "viewer"}))
    site.open(page, "/incidents/12")
    expect(page.locator("body")).to_have_attribute("data-role", "viewer")
    expect(page.locator("#standing")).to_contain_text("Critical")
    for name in ("Acknowledge", "Resolve", "Add"):
        expect(page.get_by_role("button", name=name)).to_be_hidden()
    expect(page.get_by_role("button", name="Copy the link")).to_be_visible()


def test_unknown_incident_shows_not_found_message(page: Page, site: SiteHarness, browser_errors: list[str]) -> None:
    site.operator.incident_views = []
    site.open(page, "/incidents/4711")
    expect(page.get_by_role("alert")).to_contain_text("No open or recent incident 4711")
    browser_errors.clear()


def test_html_in_incident_text_is_escaped(page: Page, site: SiteHarness) -> None:
    bad = osaka_overlay_incident()
    troubles = tuple(replace(entry, subject=HOSTILE, reason=HOSTILE, state="constructor") for entry in bad.troubles)
    steps = tuple(replace(entry, subject=HOSTILE, text=HOSTILE) for entry in bad.timeline)
    notes = (NoteView(at=samples.AT, who=HOSTILE, text=HOSTILE),)
    site.operator.incident_views = [
        replace(bad, title=HOSTILE, did=HOSTILE, troubles=troubles, timeline=steps, notes=notes, subject=HOSTILE)
    ]
    for path in ("/incidents", "/incidents/12"):
        site.open(page, path)
        expect(page.locator("#content")).to_contain_text("<script>")
        assert page.locator("body img:not(.mark), body script").count() == 0


# The topmost row of a canvas with the colour of a warning or a critical incident, or 0 if there is none.
FIRST_RED_ROW = """(canvas) => {
    const { data } = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
    const index = data.findIndex((red, at) => at % 4 === 0 && data[at + 3] > 20 && red > data[at + 2] + 100);
    return Math.ceil(index / 4 / canvas.width);
}"""


def test_incidents_are_marked_in_the_charts_of_the_affected_node(page: Page, site: SiteHarness) -> None:
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#incidents")).to_contain_text("Overlay of pi-osaka is dead.")
    plot = page.get_by_role("region", name="Load per core", exact=True).locator(".u-over")
    box = bounding_box(plot)
    canvas = page.get_by_role("region", name="Load per core", exact=True).locator("canvas")
    assert canvas.evaluate(FIRST_RED_ROW) > box["y"] + box["height"] - bounding_box(canvas)["y"]
    plot.hover(position={"x": box["width"] - 2, "y": box["height"] / 2})
    expect(page.get_by_role("region", name="Load per core", exact=True).locator(".chart-told")).to_contain_text(
        "overlay of pi-osaka is dead"
    )
    site.operator.incident_views = [incident_samples.past_spike_incident()]
    site.open(page, f"/nodes/{BERLIN}?range=24h")
    expect(page.locator("#charts canvas").first).to_be_visible()
    expect(page.locator("#incidents")).to_be_hidden()
    page.get_by_text("30 d", exact=True).click()
    expect(page.locator("#incidents")).to_contain_text("Load spike on pi-berlin.")


def test_recurring_incident_shows_when_it_last_occurred(page: Page, site: SiteHarness) -> None:
    starts = (samples.AT - 900, samples.AT - 41)
    occurrences = tuple(OccurrenceView(at=at, lasted_s=41.0, severity=Severity.WARNING, ongoing=False) for at in starts)
    site.operator.incident_views = [replace(osaka_overlay_incident(), recurring=True, occurrences=occurrences, times=2)]
    site.open(page, "/incidents/12")
    expect(page.locator("#standing")).to_contain_text(re.compile(r"last occurred at [^[]*\d\d:\d\d:\d\d"))
    expect(page.locator("main")).not_to_contain_text("[object")


def test_phases_come_first_and_earlier_occurrences_keep_their_story(page: Page, site: SiteHarness) -> None:
    parts = (("at risk", 75, Severity.WARNING), ("lost", 50, Severity.CRITICAL), ("at risk", 30, Severity.WARNING))
    phases = tuple(PhaseView(label=label, lasted_s=lasted_s, severity=severity) for label, lasted_s, severity in parts)
    latest = OccurrenceView(at=samples.AT - 155, lasted_s=155, severity=Severity.CRITICAL, phases=phases)
    earlier = replace(latest, at=samples.AT - 900, phases=(), title=HOSTILE, did="2 pairs moved", acknowledged_by="ann")
    site.operator.incident_views = [replace(past_spike_incident(), occurrences=(earlier, latest), times=2)]
    site.open(page, "/incidents/7")
    line = page.locator("#standing > p").nth(1)
    expect(line).to_have_text("Phases of the latest occurrence: at risk 75 s, lost 50 s, at risk 30 s.")
    expect(line.locator("strong")).to_have_text("lost 50 s")
    row = page.get_by_role("region", name="2 occurrences").get_by_role("listitem").last
    expect(row).to_contain_text(HOSTILE, ignore_case=True)
    expect(row).to_contain_text("2 pairs moved. Acknowledged by ann.")


def test_explanation_is_in_the_viewers_time_zone(browser: Browser, site: SiteHarness) -> None:
    why = "The controller stopped at about 03:00 UTC. This began at 03:00:20 UTC."
    site.operator.incident_views = [replace(past_spike_incident(), why=why)]
    with browser.new_context(timezone_id="Asia/Tokyo") as context:
        site.authenticate(context)
        site.open(page := context.new_page(), "/incidents/7")
        expect(page.locator("#standing")).to_contain_text("at about 12:00. This began at 12:00:20.")


@pytest.mark.parametrize("state", ["over", "resolved", "merged"])
def test_closed_incident_shows_its_title_and_summary(page: Page, site: SiteHarness, state: str) -> None:
    why, title = "The backup was down for 2 pairs.", "2 pairs were cut off"
    closed = replace(osaka_overlay_incident(), state=state, title=title, why=why, ended_at=samples.AT, merged_into=7)
    site.operator.incident_views = [closed]
    site.open(page, "/incidents/12")
    expect(page.get_by_role("heading", level=1)).to_have_text(title)
    expect(page).to_have_title(re.compile(title))
    expect(page.locator("#standing")).to_contain_text(why)
    expect(page.locator(".state-line .icon.ok")).to_have_count(0 if state == "merged" else 1)


def test_list_shows_which_past_incidents_were_critical(page: Page, site: SiteHarness) -> None:
    outage = replace(osaka_overlay_incident(), state="over", ended_at=samples.AT)
    site.operator.incident_views = [outage, past_spike_incident()]
    site.open(page, "/incidents")
    severe, mild = (page.locator("#past li").nth(index) for index in range(2))
    expect(severe).to_contain_text("was critical")
    expect(severe.locator(".icon.critical")).to_be_visible()
    expect(mild.locator(".icon.ok")).to_be_visible()


def test_list_folds_merged_incidents_into_the_one_that_took_them(page: Page, site: SiteHarness) -> None:
    # Incident 15 was merged twice, and the one that took 13 is too old to be listed.
    merges = {15: 14, 14: 12, 13: 2}
    parts = [replace(past_spike_incident(part), state="merged", merged_into=into) for part, into in merges.items()]
    site.operator.incident_views = [*parts, osaka_overlay_incident(12)]
    site.open(page, "/incidents")
    expect(page.locator("#past li")).to_have_text([re.compile("#13")])
    expect(page.locator("#open").get_by_text("#15")).to_be_hidden()
    page.locator("#open").get_by_text("Includes 2 merged incidents").click()
    expect(page.locator("#open").get_by_text("#15")).to_be_visible()
