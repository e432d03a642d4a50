"""Tests that stored events and decisions are shown without codes, and that every code has a label."""

from __future__ import annotations

import pytest

from vagus_controller.config import Channel
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.views import EventEntry
from vagus_controller.views.severity import LIVENESS_LABELS
from vagus_controller.views.timeline import build_timeline
from vagus_controller.views.timeline_rows import CHANNEL_FIELDS, decision_view, event_view, settings_change
from vagus_protocol.metrics import LIMITS


def warning(source: str, kind: str, text: str) -> EventEntry:
    return EventEntry(id=1, at=100, source=source, kind=kind, subject="pi", text=text, severity=Severity.WARNING)


def test_every_code_has_a_label() -> None:
    assert set(LIVENESS_LABELS) == set(LivenessState)
    assert set(CHANNEL_FIELDS) == set(Channel.__struct_fields__) - {"name", "url_file"}
    for limit in LIMITS:
        assert "_" not in settings_change(f"thresholds for the fleet set: {limit.key} 1")


@pytest.mark.parametrize(
    ("source", "kind", "text", "summary"),
    [
        ("controller", "machine", "dns-failure: DNS fails on pi", "DNS fails on pi"),
        ("controller", "drift", "routes-changed: routes were changed on pi", "routes were changed on pi"),
        ("controller", "liveness", "rebooted: the machine rebooted", "the machine rebooted"),
        ("controller", "load", "normal: 0.2 tasks per core", "the load is normal again: 0.2 tasks per core"),
        ("controller", "quorum", "the leader changed: a to b", "the leader changed: a to b"),
        ("controller", "controller", "connected: DNS fails", "the internet connection is down: DNS fails"),
        ("pi", "etcd", "etcd: term 4, leader none", "etcd has no leader in term 4"),
        ("pi", "tailscale", "tailscale: backend is NeedsLogin (3 s ago)", "Tailscale is logged out (3 s ago)"),
        ("pi", "tailscale", "tailscale: backend is Future", "Tailscale reports the state `Future`"),
        ("pi", "service", "web: refused", "web: refused"),
    ],
)
def test_event_keeps_its_text_and_gets_a_summary_without_codes(source: str, kind: str, text: str, summary: str) -> None:
    view = event_view(warning(source, kind, text))
    assert (view.text, view.summary, view.severity) == (text, summary, Severity.WARNING)


def test_recovery_of_tailscale_is_not_shown_as_a_warning() -> None:
    row = warning("pi", "tailscale", "tailscale: backend is Running")
    [entry] = build_timeline([row], [])
    assert (entry.text, entry.severity) == ("Tailscale is running.", Severity.OK)
    assert event_view(row).severity is Severity.OK


@pytest.mark.parametrize(
    ("reason", "summary"),
    [
        (
            "thresholds for node pi set: disk_used 0.8, link_rtt_s 0.15, nvme_temperature_c 60",
            "thresholds for node pi set: disk 80 %, round trip 150 ms, NVMe temperature 60 °C",
        ),
        ("thresholds for site a: 1 changed: disk_used removed", "thresholds for site a: 1 changed: disk removed"),
        ("cpu ignored for node pi", "CPU use is now ignored for node pi"),
        ("my_job.service required for the fleet", "`my_job.service` is now required for the fleet"),
        ("rule about dns removed for the fleet", "the rule about DNS was removed for the fleet"),
        ("notification channel a changed: url, repeat_s", "notification channel a changed: URL, reminders"),
        ("heartbeat removed", "heartbeat removed"),
    ],
)
def test_change_of_settings_keeps_its_reason_and_gets_a_summary_without_keys(reason: str, summary: str) -> None:
    row = LedgerEntry(id=1, at=1, who="ana", action="settings", subject="pi", reason=reason, evidence=(), outcome="")
    assert (decision_view(row).reason, decision_view(row).summary) == (reason, summary)
    assert build_timeline([], [row])[0].text.lower() == f"{summary.lower()}."
