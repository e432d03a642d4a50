"""Tests that a fault which continues is not reported as over when the evidence for it is interrupted or moves."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import Fault, HealthHarness, on_a, on_all
from vagus_controller.core.notifications.notification import Notification
from vagus_protocol.messages import Service, Tailscale, Throttling, Units


def recovered(notifications: list[Notification]) -> list[str]:
    return [key for each in notifications for key in each.recovered if key.startswith("machine:")]


def silent(name: str, fault: Fault) -> Fault:
    return lambda node, seconds: None if node == name else fault(node, seconds)


@pytest.mark.parametrize("gap", [on_a(oom_kills=None), silent("a", on_a())], ids=["unreadable", "silent"])
def test_out_of_memory_ends_only_after_five_minutes_of_counted_kills(gap: Fault) -> None:
    harness = HealthHarness()
    [began] = harness.live(60, on_a(oom_kills=1))
    assert not recovered(harness.live(1200, gap))
    assert not recovered(harness.live(280, on_a(oom_kills=9)))
    assert recovered(harness.live(120, on_a(oom_kills=9))) == list(began.faults)


def test_busy_cpu_continues_after_a_crash_that_lost_the_last_minutes_of_its_history() -> None:
    harness, busy = HealthHarness(), on_a(cpu_user=0.97)
    harness.live(3300, busy)
    saved = harness.engine.machines.dump_state(harness.now)
    [began] = harness.live(400, busy)
    harness.restart()
    assert harness.engine.machines.restore(saved, harness.now) == ""
    assert not recovered(harness.live(600, busy))
    assert recovered(harness.live(300)) == list(began.faults)


def test_failing_check_of_a_silent_peer_does_not_pass_when_the_peer_reports_again() -> None:
    harness, failing = HealthHarness(), on_a(services=(Service(name="web", peer="b", ok=False),))
    sent = harness.live(400, silent("b", failing))
    assert any("machine:a/failing-check:check:web" in each.faults for each in sent)
    assert not recovered(harness.live(600, failing))
    assert len(recovered(harness.live(200, on_a(services=(Service(name="web", peer="b", ok=True),))))) == 1


def test_node_that_still_lacks_a_shared_server_is_notified_soon_after_the_first_node_recovers() -> None:
    harness, offline = HealthHarness(), {"tailscale": Tailscale(backend_state="Running", offline=True)}
    online = {"tailscale": Tailscale(backend_state="Running")}
    [began] = harness.live(1900, on_all(**offline))
    over, still = harness.live(180, lambda node, _: offline if node == "b" else online)
    assert over.recovered == tuple(began.faults) == ("machine:a/no-coordination-server:tailscale",)
    assert list(still.faults) == ["machine:b/no-coordination-server:tailscale"]


def test_faults_are_not_lost_when_a_recovery_replaces_their_shared_message_in_a_channel_queue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness, units = HealthHarness(), tuple(f"{name}.service" for name in "wxyz")
    [shared] = harness.live(400, on_a(units=Units(failed=units)))
    monkeypatch.setattr(harness.outbox, "unsent", lambda: [shared])
    first, *others = shared.faults
    over, summary = harness.live(120, on_a(units=Units(failed=tuple(key.rpartition(":")[2] for key in others))))
    assert (over.incident, over.recovered) == (shared.incident, (first,))
    assert set(summary.faults) == set(others)


def test_restart_loop_ends_only_when_the_agent_has_had_time_to_find_it_after_a_reboot() -> None:
    def rebooted(node: str, seconds: float) -> dict[str, object]:
        return {"uptime_s": seconds, "session": "new", "boot_id": "new"} if node == "a" else {}

    harness = HealthHarness()
    [began] = harness.live(60, on_a(units=Units(restarting=("web.service",))))
    assert not recovered(harness.live(2000, rebooted))
    assert recovered(harness.live(300, rebooted)) == list(began.faults)


def test_missing_reports_do_not_end_an_under_voltage_that_comes_and_goes() -> None:
    harness, dip = HealthHarness(), on_a(throttling=Throttling(undervoltage=True))
    assert harness.live(60, dip)
    sent = harness.live(20) + harness.live(40, silent("a", on_a())) + harness.live(10)
    [fault] = next(node.health for node in harness.view.nodes if node.name == "a")
    assert fault.code == "undervoltage"
    assert not recovered(sent + harness.live(60, dip))
