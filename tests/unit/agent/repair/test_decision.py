"""Tests when a restart of tailscaled is safe, how often it is allowed, and when tailscaled counts as stuck."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_agent.overlay.peer_list import Listing
from vagus_agent.repair.attempts import GAP_S, WINDOW_S, RestartAttempts
from vagus_agent.repair.decision import DaemonFacts, SavedLogin, TrafficSample, check_daemon, check_network
from vagus_agent.repair.symptom import HUNG_AFTER_S, PeerEvidence, find_symptom
from vagus_protocol.messages import LinkState, RestartOutcome

LOGIN = SavedLogin(is_logged_in=True, wants_running=True)
HUNG = DaemonFacts(is_unit_running=True, login=LOGIN, has_routes=True)
RUNNING = replace(HUNG, backend_state="Running")
SILENT = TrafficSample(from_devices=False)


@pytest.mark.parametrize("daemon", [HUNG, RUNNING, replace(RUNNING, has_routes=False)])
def test_stuck_tailscaled_without_traffic_may_be_restarted(daemon: DaemonFacts) -> None:
    assert check_daemon(daemon) is None
    assert check_network(daemon, SILENT, "") is None


@pytest.mark.parametrize(
    ("daemon", "outcome"),
    [
        (replace(HUNG, is_unit_running=False), RestartOutcome.UNIT_STOPPED),
        (replace(HUNG, backend_state="Stopped"), RestartOutcome.SWITCHED_OFF),
        (replace(HUNG, login=replace(LOGIN, wants_running=False)), RestartOutcome.SWITCHED_OFF),
        (replace(HUNG, backend_state="NeedsLogin"), RestartOutcome.LOGGED_OUT),
        (replace(HUNG, backend_state="NeedsMachineAuth"), RestartOutcome.LOGGED_OUT),
        (replace(HUNG, login=SavedLogin(is_logged_in=False)), RestartOutcome.LOGGED_OUT),
        (replace(RUNNING, is_key_expired=True), RestartOutcome.LOGGED_OUT),
        (replace(HUNG, has_routes=False), RestartOutcome.UNCHECKED),
        (replace(RUNNING, login=None), RestartOutcome.UNCHECKED),
        (replace(HUNG, backend_state="Starting"), RestartOutcome.UNCHECKED),
    ],
)
def test_owners_choices_and_missing_evidence_forbid_a_restart(daemon: DaemonFacts, outcome: RestartOutcome) -> None:
    refusal = check_daemon(daemon)
    assert refusal is not None
    assert refusal.outcome is outcome


@pytest.mark.parametrize(
    ("daemon", "traffic", "line_error", "outcome"),
    [
        (HUNG, TrafficSample(from_devices=True), "", RestartOutcome.CARRIES_TRAFFIC),
        (HUNG, SILENT, "no answer", RestartOutcome.LINE_DOWN),
        (HUNG, replace(SILENT, from_itself=True), "", None),
        (replace(HUNG, login=replace(LOGIN, has_own_servers=True)), SILENT, "", None),
        (
            replace(HUNG, login=replace(LOGIN, has_own_servers=True)),
            replace(SILENT, from_itself=True),
            "",
            RestartOutcome.UNCHECKED,
        ),
    ],
)
def test_traffic_or_a_dead_line_forbids_a_restart(
    daemon: DaemonFacts, traffic: TrafficSample, line_error: str, outcome: RestartOutcome | None
) -> None:
    refusal = check_network(daemon, traffic, line_error)
    assert (refusal and refusal.outcome) is outcome


def test_attempts_need_a_gap_and_come_back_after_six_hours() -> None:
    first = RestartAttempts("boot", 0.0, ()).with_another()
    assert not first.at("boot", GAP_S - 1).allows_another
    assert first.at("boot", GAP_S).allows_another
    second = first.at("boot", GAP_S).with_another()
    assert [second.at("boot", time).left for time in (WINDOW_S - 1, WINDOW_S, WINDOW_S + GAP_S)] == [0, 1, 2]


@given(st.lists(st.tuples(st.integers(0, 4 * 3600), st.none() | st.integers(0, 10**6)), max_size=30))
def test_no_sequence_of_reboots_allows_a_third_attempt_in_six_hours(steps: list[tuple[int, int | None]]) -> None:
    attempts, true_time, uptime, boot = RestartAttempts("0", 0.0, ()), 0, 0, 0
    restarts = []
    for pause, uptime_after_reboot in steps:
        true_time, uptime = true_time + pause, uptime + pause
        if uptime_after_reboot is not None:
            boot, uptime = boot + 1, uptime_after_reboot
        attempts = attempts.at(str(boot), uptime)
        if attempts.allows_another:
            attempts = attempts.with_another()
            restarts.append(true_time)
    assert all(third - first >= WINDOW_S for first, third in zip(restarts, restarts[2:], strict=False))


WITNESS = PeerEvidence(Listing.MISSING, LinkState.DOWN)
HIDDEN = PeerEvidence(Listing.MISSING, LinkState.UNKNOWN)
UNREACHABLE = PeerEvidence(Listing.MISSING, None)


@pytest.mark.parametrize(
    ("peers", "lists_devices", "symptom"),
    [
        pytest.param([WITNESS, HIDDEN], False, "no-peers", id="a peer still lists this node"),
        pytest.param([WITNESS, WITNESS], True, "no-peers", id="only the fleet is lost"),
        pytest.param([UNREACHABLE], False, "no-peers", id="no backup"),
        pytest.param([UNREACHABLE], True, "", id="no backup, and other devices remain"),
        pytest.param([HIDDEN, HIDDEN], False, "", id="the access rules isolate this node"),
        pytest.param([WITNESS], True, "", id="the only peer was removed"),
        pytest.param([WITNESS, PeerEvidence(Listing.LISTED, LinkState.UP)], True, "", id="one peer was removed"),
        pytest.param([WITNESS._replace(listing=Listing.JUST_MISSING)], False, "", id="new rules are spreading"),
        pytest.param([WITNESS._replace(listing=Listing.SELF_OUTSIDE)], False, "", id="this node was removed"),
        pytest.param([], False, "", id="a fleet of one"),
    ],
)
def test_lost_peers_are_distinguished_from_changes_in_the_tailnet(
    peers: list[PeerEvidence], lists_devices: bool, symptom: str
) -> None:
    assert find_symptom(0.0, "Running", peers, lists_devices=lists_devices, has_listed_devices=True) == symptom


@pytest.mark.parametrize(("hung_s", "symptom"), [(HUNG_AFTER_S - 1, ""), (HUNG_AFTER_S, "hung")])
def test_only_a_lasting_silence_is_a_hang(hung_s: float, symptom: str) -> None:
    assert find_symptom(hung_s, "", [WITNESS], lists_devices=False, has_listed_devices=True) == symptom
