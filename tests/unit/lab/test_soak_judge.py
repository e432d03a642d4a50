"""Tests the judge of notifications with written-out states and texts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from vagus_lab.soak.judge import PATHS, RunRecord, SentNotification, TrueState, judge

SITES = {"pi-a": "austin", "pi-b": "berlin", "pi-c": "cairo"}
AB, AC, BC = ("pi-a", "pi-b"), ("pi-a", "pi-c"), ("pi-b", "pi-c")


def state(overlay=(), cut=(), down=(), silent=(), **flags) -> TrueState:
    """Return a state in which the pairs in `overlay` have lost that path, and those in `cut` both paths."""
    cut = frozenset((*cut, *(pair for pair in (AB, AC, BC) if set(pair) & set(down))))
    dead = frozenset({(pair, "overlay") for pair in overlay} | {(pair, path) for pair in cut for path in PATHS})
    nodes = {"unreachable": frozenset(down), "silent": frozenset((*down, *silent))}
    return TrueState(at=0, faults=("fault",), dead_links=dead, interrupted=cut, **nodes, **flags)


def warning(title: str, text: str = "", at: float = 70, incident: int = 1) -> SentNotification:
    return SentNotification(at, incident, False, title, text)


def critical(title: str, text: str = "", **options) -> SentNotification:
    return warning(title, text, **options)._replace(critical=True)


def resolved(title: str, problem: str = "", **options) -> SentNotification:
    return warning(title, f"This problem is over.\nProblem: {problem}", **options)


def failed(phases: list[tuple[int, TrueState]], *sent: SentNotification) -> list[str]:
    seconds = [truth for length, truth in phases for _ in range(length)]
    states = [replace(truth, at=at) for at, truth in enumerate(seconds)]
    return [failure.check for failure in judge(RunRecord(SITES, states, sent, tuple(SITES)))]


HEALTHY, A_DOWN, A_ON_BACKUP = TrueState(at=0), state(down=["pi-a"]), state(overlay=[AB, AC])
NO_LOSS, INTERRUPTED = "Impact: No traffic is lost.", "Impact: Traffic that uses this path is interrupted."


@pytest.mark.parametrize(
    ("check", "sent", "true_in", "false_in"),
    [
        ("reassurance", warning("Tailscale on pi-a is down", NO_LOSS), state([AB], [BC]), state(cut=[AB])),
        ("reassurance", warning("Tailscale on pi-a is down", NO_LOSS), state(down=["pi-b"]), A_DOWN),
        ("reassurance", warning("Tailscale at site austin is down", "not urgent"), state([AB], [BC]), A_DOWN),
        ("reassurance", warning("Tailscale is down across the fleet", NO_LOSS), A_ON_BACKUP, state(cut=[BC])),
        ("reassurance", warning("Tailscale between pi-a and pi-b is down", NO_LOSS), state([AB], [AC]), A_DOWN),
        ("recovery", resolved("pi-a is back", "pi-a is unreachable"), state(silent=["pi-a"]), A_DOWN),
        ("recovery", resolved("pi-a is back", "pi-a has a stopped agent"), A_ON_BACKUP, state(silent=["pi-a"])),
        ("recovery", resolved("Tailscale on pi-a has recovered"), state(overlay=[BC]), state(overlay=[AB])),
        ("recovery", resolved("the backup path of pi-a has recovered"), A_ON_BACKUP, A_DOWN),
        ("failure", warning("the backup path of pi-a is down"), state(cut=[AB]), A_ON_BACKUP),
        ("recovery", warning("[home] resolved after 9 s: pi-a is back"), A_ON_BACKUP, A_DOWN),
        ("recovery", resolved("etcd has recovered"), A_DOWN, state(quorum_lost=True)),
        ("recovery", warning("update", "Recovered: Tailscale between pi-a and pi-b, pi-c"), state(), A_ON_BACKUP),
        ("critical", critical("pi-a is unreachable"), A_DOWN, state(silent=["pi-a"], cut=[BC])),
        ("critical", critical("pi-a is unreachable"), A_DOWN, state(down=["pi-b"])),
        ("quorum-loss", critical("etcd has lost quorum, and pi-a is away"), replace(A_DOWN, quorum_lost=True), A_DOWN),
        ("self-doubt", warning("the controller lost its MQTT broker"), state(broker_down=True), A_DOWN),
        ("self-doubt", warning("the controller lost contact with the fleet"), state(controller_offline=True), A_DOWN),
        ("self-doubt", warning("x", "To do: Check that the MQTT broker is running."), state(broker_down=True), A_DOWN),
        ("failure", warning("pi-c is away, and the backup is down for pi-a ↔ pi-b"), A_DOWN, state(cut=[AC])),
        ("interruption", warning("Tailscale on pi-a is down", INTERRUPTED), state(cut=[AB]), A_ON_BACKUP),
        ("interruption", critical("pi-a", "Impact: No traffic gets through for pi-a ↔ pi-b."), A_DOWN, state(cut=[AC])),
    ],
)
def test_statement_is_compared_with_the_true_state(check, sent, true_in, false_in):
    assert failed([(100, true_in)], sent) == []
    assert failed([(100, false_in)], sent) == [f"false-{check}"]


def test_statement_may_lag_behind_a_change():
    phases = [(70, A_DOWN), (100, HEALTHY)]
    assert failed(phases, critical("pi-a is unreachable", at=90)) == []
    assert failed(phases, critical("pi-a is unreachable", at=100)) == ["false-critical"]


def test_recovery_may_leave_a_link_that_has_its_own_incident():
    other = warning("Tailscale between pi-a and pi-b is down", incident=2)
    recovery = resolved("Tailscale on pi-a has recovered")
    assert failed([(100, state(overlay=[AB]))], other, recovery) == []


@pytest.mark.parametrize(
    ("truth", "title"),
    [
        (A_DOWN, "pi-a is unreachable"),
        (state(cut=[AB], silent=["pi-a"]), "every path between pi-a and pi-b is down"),
        (state(quorum_lost=True), "etcd has lost quorum"),
        (state(broker_down=True), "the controller lost its MQTT broker"),
    ],
)
def test_lasting_outage_needs_an_open_critical_alert(truth, title):
    assert failed([(149, truth)]) == []
    assert failed([(300, truth)], critical(title)) == []
    for sent in ([], [warning(title)], [critical(title, at=155)], [critical(title), warning(title, at=100)]):
        assert failed([(300, truth)], *sent) == ["missed-outage"]


def test_only_a_usual_repeat_of_an_announced_outage_needs_no_alert():
    text = "The fault is gone for now.\nNote: Repeats are reported only if they are worse or last much longer."
    earlier, sent = [(100, A_DOWN), (50, HEALTHY)] * 3, warning("pi-a is unreachable, 3 times", text, at=440)
    assert failed([*earlier, (200, A_DOWN)], sent) == []
    assert failed([*earlier, (200, A_DOWN)]) == ["missed-outage"]
    assert failed([*earlier, (260, A_DOWN)], sent) == ["missed-outage"]
    assert failed([*earlier, (160, state(down=["pi-b"]))], sent) == ["missed-outage"]
    assert failed([*earlier, (160, state(cut=[AB]))], sent) == ["missed-outage"]
    assert failed(earlier, sent._replace(at=390)) == ["false-recovery"]


def test_alert_about_one_node_does_not_cover_another():
    assert failed([(200, state(down=["pi-a", "pi-b"]))], critical("pi-a is unreachable")) == ["missed-outage"]


@pytest.mark.parametrize(
    "truth", [replace(A_DOWN, controller_down=True), state(cut=[AB], silent=AB), state(quorum_lost=True, silent=AB)]
)
def test_outage_that_no_controller_could_know_needs_no_alert(truth):
    assert failed([(200, truth)]) == []


def test_only_a_single_blip_must_send_nothing():
    blip, sent = [(10, A_DOWN), (100, HEALTHY)], warning("pi-a was away")
    assert failed(blip, sent) == failed([(100, HEALTHY)], sent) == ["noisy-blip"]
    assert failed(blip * 2, sent._replace(at=130)) == []
    assert failed([(10, state(quorum_lost=True))], critical("etcd has lost quorum", at=5)) == []
