"""Tests the unit probe in virtual time. `tests/ansible/test_health.py` runs it against a real systemd."""

from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from unit.agent.collectors.scripted_bus import ScriptedBus
from vagus_agent.collectors.systemd_bus import SystemdBus
from vagus_agent.collectors.units import UnitProbe


def looping_at(bus: ScriptedBus, restarts: Callable[[int], int]) -> list[int]:
    probe, times = UnitProbe(bus), []
    for now in range(0, 7200, 30):
        bus.properties["NRestarts"] = restarts(now)
        probe.poll(now)
        times += [now] * len(probe.latest.restarting)
    return times


@pytest.mark.parametrize("period_s", [5, 45, 100, 600])
def test_loop_is_found_without_gaps_although_every_poll_sees_the_service_running(period_s: int) -> None:
    times = looping_at(ScriptedBus(), lambda now: min(now, 3600) // period_s)
    assert times[0] <= 360 + 3 * period_s
    assert times == list(range(times[0], times[-1] + 1, 30))
    assert 3600 <= times[-1] <= 3700 + 3 * period_s


@pytest.mark.parametrize(
    "restarts",
    [lambda _: 500, lambda now: min(now, 90) // 5, lambda now: now // 3000],
    ids=["long ago", "during the boot", "rare"],
)
def test_a_few_restarts_are_no_loop(restarts: Callable[[int], int]) -> None:
    assert looping_at(ScriptedBus(), restarts) == []


def test_loop_is_dated_by_its_first_restart_and_not_by_an_earlier_single_one() -> None:
    bus = ScriptedBus()
    probe = UnitProbe(bus)
    for now in range(0, 2401, 30):
        bus.properties["NRestarts"] = (now >= 300) + max(now - 1800, 0) // 10
        probe.poll(now)
    assert probe.latest.restarting_s == {"k3s.service": 570}


def test_service_that_succeeds_and_starts_again_is_no_loop() -> None:
    bus = ScriptedBus()
    bus.units["k3s.service"], bus.properties["Result"] = ("activating", "auto-restart"), "success"
    assert looping_at(bus, lambda now: now // 60) == []
    # This service has crashed, and started again while the probe was reading it.
    bus.properties["ExecMainCode"] = 0
    assert looping_at(bus, lambda now: now // 60)


def test_failed_job_stays_failed_until_it_succeeds() -> None:
    bus, seen = ScriptedBus(), []
    probe = UnitProbe(bus)
    bus.units |= dict.fromkeys(("session-4.scope", "run-u7.service", "sshd@1-x.service"), ("failed", "failed"))
    for state in ("failed", "activating", "inactive"):
        bus.units["run-backup.service"] = (state, "")
        probe.poll(0)
        seen.append(probe.latest.failed)
    assert seen == [("run-backup.service",), ("run-backup.service",), ()]


def test_list_of_services_is_sent_only_when_a_controller_may_lack_it() -> None:
    bus = ScriptedBus()
    probe = UnitProbe(bus)
    probe.poll(0)
    sent = [probe.for_report(*each).active is not None for each in ((1, 0), (1, 10), (2, 20), (2, 30), (2, 700))]
    assert sent == [True, False, True, False, True]
    bus.units.clear()
    probe.poll(710)
    assert probe.for_report(2, 710).active.running == ()


def test_missing_bus_is_reported_as_an_error(tmp_path: Path) -> None:
    probe = UnitProbe(SystemdBus(f"{tmp_path}/bus"))
    probe.poll(0)
    assert probe.latest.error.startswith(f"{tmp_path}/bus: ")


@pytest.mark.parametrize(("instances", "omitted"), [(40, ()), (5000, ("check@*.service",))])
def test_many_failed_instances_displace_no_other_unit(instances: int, omitted: tuple[str, ...]) -> None:
    bus = ScriptedBus()
    probe = UnitProbe(bus)
    bus.fail("nginx.service")
    probe.poll(0)
    bus.fail(*(f"check@{number}.service" for number in range(instances)))
    probe.poll(30)
    before = probe.latest.failed
    bus.fail("apache.service")
    probe.poll(60)
    # A controller of release 0.6 reads only `failed`, and takes a name that leaves it for a recovery.
    assert ("nginx.service" in before, probe.latest.failed) == (True, before)
    assert ("apache.service" in probe.latest.more_failed, probe.latest.omitted) == (True, omitted)
    assert len(msgspec.json.encode(probe.latest)) < 5000


@pytest.mark.parametrize(
    ("name", "status", "root_type", "is_reported"),
    [
        ("smartmontools.service", 17, "ext4", False),
        ("smartmontools.service", 2, "ext4", True),
        ("systemd-remount-fs.service", 1, "overlay", False),
        ("systemd-remount-fs.service", 1, "ext4", True),
    ],
)
def test_failure_counts_unless_the_service_does_not_apply(tmp_path: Path, name, status, root_type, is_reported) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/mountinfo").write_text(f"1 0 0:20 / / ro - {root_type} root rw\n")
    bus = ScriptedBus()
    bus.properties["ExecMainStatus"] = status
    bus.fail(name)
    probe = UnitProbe(bus, str(tmp_path))
    probe.poll(0)
    assert probe.latest.failed == (name,) * is_reported


def test_aliases_of_running_and_failed_services_are_reported(tmp_path: Path) -> None:
    directory = tmp_path / "etc/systemd/system"
    directory.mkdir(parents=True)
    links = {"sshd": "ssh", "mysql": "mariadb", "vpn@": "openvpn@", "ntp": "stopped", "k3s": "k3s"}
    for alias, name in links.items():
        (directory / f"{alias}.service").symlink_to(f"/lib/systemd/system/{name}.service")
    bus = ScriptedBus()
    bus.units |= dict.fromkeys(("ssh.service", "openvpn@home.service"), ("active", "running"))
    bus.fail("mariadb.service")
    probe = UnitProbe(bus, str(tmp_path))
    probe.poll(0)
    assert probe.latest.active.aliases == {
        "sshd.service": "ssh.service",
        "mysql.service": "mariadb.service",
        "vpn@home.service": "openvpn@home.service",
    }


def test_new_agent_does_not_vouch_for_services_that_have_restarted_or_are_starting() -> None:
    bus = ScriptedBus()
    bus.properties["NRestarts"], bus.units["backup.service"] = 9, ("activating", "start")
    probe = UnitProbe(bus)
    probe.poll(0)
    assert probe.latest.undecided == ("backup.service", "k3s.service")
    bus.units["backup.service"] = ("inactive", "dead")
    probe.poll(30)
    assert probe.latest.undecided == ("k3s.service",)
    probe.poll(3600)
    assert probe.latest.undecided == ()
