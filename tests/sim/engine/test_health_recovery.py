"""Tests that a machine's fault is not called over merely because it can no longer be seen."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import Fault, HealthHarness, cluster, disk, on_a, on_all
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Certificate, Kubernetes, Service, Stalls, Tailscale, Units, Unread

OFFLINE = on_a(tailscale=Tailscale(backend_state="Running", offline=True))
LOOP = on_a(units=Units(restarting=("k3s.service",)))
EXPIRING = on_a(certificates=(Certificate(where="/etc/vagus/a.pem", role="client", expires_s=5 * 86400),))
REFUSED = (Service(name="web", ok=False, peer="a", reason="refused the connection"),)


def unreadable(cause: str) -> Fault:
    return on_a(disks=(), unread=(Unread(what="/mnt/my-data", cause=cause),))


def check_from_b(node: str, _: float) -> dict[str, object]:
    return {"services": REFUSED} if node == "b" else {}


def check_from_b_without_a_path(node: str, _: float) -> dict[str, object]:
    links = (build.link(peer, path, "down" if peer == "a" else "up") for peer in "ac" for path in build.PATHS)
    return {"services": REFUSED, "links": tuple(links)} if node == "b" else {}


def pressure_read_by_b(node: str, _: float) -> dict[str, object]:
    return {"kubernetes": cluster(pressures=("DiskPressure",)) if node == "b" else None}


def b_is_silent(node: str, _: float) -> dict[str, object] | None:
    return None if node == "b" else {"kubernetes": None}


def a_is_silent(node: str, _: float) -> dict[str, object] | None:
    return None if node == "a" else {}


# Each case is a fault of node a, the seconds until it is notified, and a change that hides the fault.
CASES = {
    "read-only disk drops off": (on_a(disks=disk(0.4, read_only=True)), 180, unreadable("not-mounted")),
    "disk with errors stops answering": (on_a(disks=disk(0.4, errors=3)), 180, unreadable("EIO")),
    "full disk cannot be read": (on_a(disks=disk(1.0)), 30, unreadable("EACCES")),
    "systemd hides a failed mount": (on_a(units=Units(failed=("mnt-nas.mount",))), 180, on_a(units=Units(error="x"))),
    "checking node goes silent": (check_from_b, 180, b_is_silent),
    "checking node loses its path": (check_from_b, 180, check_from_b_without_a_path),
    "reader of Kubernetes goes silent": (pressure_read_by_b, 400, b_is_silent),
    "offline tailscaled hangs": (OFFLINE, 1900, on_a(tailscale=Tailscale(backend_state="", error="no answer"))),
    "offline Tailscale is logged out": (OFFLINE, 1900, on_a(tailscale=Tailscale(backend_state="NeedsLogin"))),
    "node with an expiring certificate goes silent": (EXPIRING, 180, a_is_silent),
}


def kinds_of(sent, incident: int) -> list[str]:
    return [each.what for each in sent if each.incident == incident]


@pytest.mark.sampled
@pytest.mark.parametrize("restarts", [0, 2])
@pytest.mark.parametrize("name", CASES)
def test_hidden_fault_ends_only_after_a_real_recovery(name: str, restarts: int) -> None:
    harness, (fault, seconds, hidden) = HealthHarness(), CASES[name]
    [sent] = harness.live(seconds, fault)
    assert "over" not in kinds_of(harness.live(400, hidden), sent.incident)
    for _ in range(restarts):
        harness.restart()
        assert "over" not in kinds_of(harness.live(400, hidden), sent.incident)
    healthy = on_all(tailscale=Tailscale(backend_state="Running"))
    assert kinds_of(harness.live(400, healthy), sent.incident) == ["over"]


@pytest.mark.parametrize("with_controller", [False, True], ids=["agent", "agent and controller"])
def test_restart_loop_is_not_over_while_a_new_agent_finds_it_again(with_controller: bool) -> None:
    harness = HealthHarness()
    [sent] = harness.live(60, LOOP)
    harness.restart_agent("a")
    if with_controller:
        harness.restart()
    assert "over" not in kinds_of(harness.live(240) + harness.live(200, LOOP), sent.incident)
    assert kinds_of(harness.live(200), sent.incident) == ["over"]


@pytest.mark.parametrize(
    "fault", [on_a(temperature_c=90.0), on_all(kubernetes=Kubernetes(error="no answer"))], ids=["heat", "API server"]
)
def test_fault_is_not_over_after_a_gap_in_all_reports(fault: Fault) -> None:
    harness = HealthHarness()
    [sent] = harness.live(400, fault)
    assert "over" not in kinds_of(harness.live(400, lambda *_: None) + harness.live(400, fault), sent.incident)
    assert kinds_of(harness.live(400), sent.incident) == ["over"]


def test_network_stalls_are_not_over_while_a_new_controller_finds_them_again() -> None:
    harness, stalls = HealthHarness(), on_a(stalls=tuple(Stalls(peer=peer, count=9, longest_s=0.4) for peer in "bc"))
    [sent] = harness.live(400, stalls)
    harness.restart()
    assert "over" not in kinds_of(harness.live(400, stalls), sent.incident)
    assert kinds_of(harness.live(400), sent.incident) == ["over"]


@pytest.mark.parametrize(("fault", "node"), [(check_from_b, "b"), (EXPIRING, "a")], ids=["check", "certificate"])
def test_restored_fault_ends_if_its_reporter_was_removed(fault: Fault, node: str) -> None:
    harness = HealthHarness()
    [sent] = harness.live(180, fault)
    harness.restart(removed=node)
    assert kinds_of(harness.live(400), sent.incident) == ["over"]
