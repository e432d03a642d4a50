"""Holds the notifications and the output of vagusctl in the gallery's situations to the rules for readable text."""

from __future__ import annotations

import re

import pytest

from browser.gallery import capture
from browser.gallery.site import COLUMNS, GallerySite
from browser.gallery.situations import SITUATIONS
from browser.reference_fleet import THREE, MetricsController
from support.sources import OLD_NETWORK_NAME
from vagus_protocol.path_names import name_overlay

# The situations run on three nodes, to be quick. "bad-day" needs more, and "node-cut" would repeat "three-nodes".
NAMES = [name for name in SITUATIONS if name not in ("bad-day", "node-cut")]
FLAWS = {
    "nested parentheses": r"\([^()]*\(",
    "an empty slot": r"\(\)|: ?[.,;]|\w ?, ?[,.]|\bNone\b|\{\w*\}",
    "a doubled stop": r"(?<!\.)\.\.(?!\.)",
    "a capitalised name": r"\b(Austin|Berlin|Tokyo)-\d|\bEtcd\b",
    '"dead" instead of "down"': r"\b(is|are|was) dead\b",
    "an old name of a network": OLD_NETWORK_NAME,
}
PROBE_INTERNALS = re.compile(r"burst|overdue|epoch|adopt|reflex|permit|probes lost", re.IGNORECASE)


def flaws(text: str) -> list[str]:
    unwrapped = " ".join(text.split())
    return [
        f"{name}: {unwrapped[max(found.start() - 40, 0) : found.end() + 40]}"
        for name, pattern in FLAWS.items()
        if (found := re.search(pattern, unwrapped))
    ]


@pytest.mark.parametrize(
    "text", ["up (reflex: down (5 lost))", "goes via backup ()", "would block a move:.", "Tokyo-1 is up", "it is dead"]
)
def test_each_kind_of_flaw_is_found(text: str) -> None:
    assert len(flaws(text)) == 1


def test_move_off_a_lossy_link_is_one_fault() -> None:
    with capture.play(SITUATIONS["lossy"]._replace(sites=THREE)) as site:
        [fault] = site.operator.fleet().faults
    assert fault.text.startswith("Tailscale between berlin-1 and tokyo-1 loses packets; 1 pair moved to the backup.")


def test_fleet_without_tailscale_is_not_told_about_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MetricsController, "_complete", lambda _self, report: report)
    situation = SITUATIONS["three-nodes"]

    def story(site: GallerySite) -> None:
        name_overlay(tailscale=site.fleet.controller.engine.fleet.overlay_is_tailscale())
        situation.story(site)

    with capture.play(situation._replace(story=story)) as site:
        for command in ("status", "links", "incidents", "survival"):
            site.type(command)
    messages = [f"{sent.title} {sent.text}" for sent in site.fleet.controller.notifications]
    assert "the overlay" in messages[0]
    assert not [text for text in (*messages, *dict(site.transcript).values()) if "tailscale" in text.lower()]


@pytest.mark.parametrize("name", NAMES)
def test_output_is_readable(name: str) -> None:
    situation = SITUATIONS[name]._replace(sites=THREE)
    with capture.play(situation) as site:
        for command in capture.commands(site, situation):
            site.type(command)
        faults = site.operator.fleet().faults
    problems = []
    messages = [f"{sent.title}\n{sent.text}" for sent in site.fleet.controller.notifications]
    for message in (*messages, *(f"{fault.text}. {fault.advice}" for fault in faults)):
        problems += flaws(message) + [f"{word} in: {message}" for word in PROBE_INTERNALS.findall(message)]
    for command, output in site.transcript:
        lines = output.splitlines()
        found = flaws(output) + [f"too wide: {line}" for line in lines if len(line) > COLUMNS]
        if PROBE_INTERNALS.search(lines[0]) or lines[0].startswith("vagusctl:"):
            found.append(f"first line: {lines[0]}")
        problems += [f"vagusctl {command}: {flaw}" for flaw in found]
    assert not problems, "\n".join(problems)
