"""Tests that a check is a service which the whole fleet watches, down to the delivered notification."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from sim.engine.service_harness import LAN, ServiceFleet
from support.checks_under_test import CheckParts
from vagus_controller.core.fleet.line import LineTest
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import StoredCheck
from vagus_protocol.messages import CheckFailure, Mute

NAS = {"Nextcloud": "http://192.168.1.20/"}
APPS = NAS | {"Photos": "http://192.168.1.20:2283/", "Proxmox": "https://192.168.1.20:8006/"}
DAY_S = 86_400


def titles(sent: list[Notification]) -> list[str]:
    return [each.title.partition("] ")[2] for each in sent if each.what != "summary"]


def failing(targets: dict[str, str] = NAS, **options: object) -> tuple[ServiceFleet, Notification]:
    fleet = ServiceFleet(targets, **options)
    fleet.failures = dict.fromkeys(targets, CheckFailure.TIMEOUT)
    [alert] = fleet.wait(300)
    return fleet, alert


def recover(fleet: ServiceFleet) -> list[Notification]:
    fleet.failures = {}
    return fleet.wait(400)


def remove_a(fleet: ServiceFleet) -> None:
    fleet.engine.remove("a")
    fleet.off = {"a"}
    fleet.restart(removed="a")


# --- identity --------------------------------------------------------------------------------------------------------


def test_alert_and_page_name_the_service_and_blame_no_healthy_node() -> None:
    fleet = ServiceFleet(NAS)
    fleet.failures = {"Nextcloud": CheckFailure.REFUSED}
    assert fleet.wait(20) == []
    assert fleet.page.head.summary == "Nextcloud is down"
    assert titles(fleet.wait(200)) == ["warning: Nextcloud is down"]
    assert (fleet.page.head.summary, fleet.page.head.severity) == ("Nextcloud is down", Severity.WARNING)
    assert fleet.page.node("a").severity is Severity.OK


def test_renamed_check_keeps_its_incident() -> None:
    fleet, alert = failing()
    fleet.orders = {"Cloud": replace(fleet.orders["Nextcloud"], name="Cloud")}
    fleet.options, fleet.failures = {"Cloud": fleet.options["Nextcloud"]}, {"Cloud": CheckFailure.TIMEOUT}
    fleet.save()
    assert fleet.wait(400) == []
    assert fleet.page.head.summary == "Cloud is down"
    [over] = recover(fleet)
    assert (over.incident, over.title.endswith("Cloud is up again")) == (alert.incident, True)


def test_second_node_that_notices_the_recovery_first_after_a_restart_does_not_change_the_cause() -> None:
    fleet, _ = failing()
    fleet.restart()
    fleet.failures = {("a", "Nextcloud"): CheckFailure.TIMEOUT}
    for _ in range(9):
        fleet.wait(10)
        assert fleet.page.head.summary == "Nextcloud is down"


def test_new_second_node_that_notices_the_recovery_first_does_not_change_the_cause() -> None:
    fleet, _ = failing()
    fleet.switch_off("a")
    for _ in range(30):
        fleet.wait(10)
        if fleet.states[0] in (("b", "down"), ("c", "down")):
            break
    fleet.wait(30)
    fleet.failures = {(fleet.states[0][0], "Nextcloud"): CheckFailure.TIMEOUT}
    for _ in range(6):
        fleet.wait(10)
        assert "Nextcloud is down" in fleet.page.head.summary


def test_check_that_fails_from_one_node_only_keeps_that_cause_across_a_restart() -> None:
    fleet = ServiceFleet(NAS)
    fleet.failures = {("a", "Nextcloud"): CheckFailure.TIMEOUT}
    fleet.wait(300)
    fleet.restart()
    for _ in range(20):
        fleet.wait(10)
        assert fleet.page.head.summary == "Nextcloud cannot be reached from a"


def test_critical_check_alerts_as_critical_and_stays_so_across_a_restart() -> None:
    fleet, alert = failing(critical=True)
    assert titles([alert]) == ["critical: Nextcloud is down"]
    fleet.restart()
    assert titles(fleet.wait(400)) == []


def test_muted_check_alerts_when_the_mute_ends_and_hides_no_other() -> None:
    fleet = ServiceFleet(NAS | {"Router": "http://192.168.1.1/"})
    fleet.options["Nextcloud"] = fleet.options["Nextcloud"]._replace(muted_until=fleet.wall + 900)
    fleet.save()
    fleet.failures = dict.fromkeys(fleet.orders, CheckFailure.REFUSED)
    assert titles(fleet.wait(880)) == ["warning: Router is down"]
    assert titles(fleet.wait(60)) == ["warning: Nextcloud is down"]


def test_muted_node_does_not_silence_the_device_that_it_checks() -> None:
    fleet = ServiceFleet(NAS | {"Wiki": f"http://{LAN['a']}/"})
    fleet.engine.set_mutes((Mute(scope="node", target="a", since=fleet.wall, until=fleet.wall + DAY_S, who="ann"),))
    fleet.failures = dict.fromkeys(fleet.orders, CheckFailure.REFUSED)
    assert titles(fleet.wait(400)) == ["warning: Nextcloud is down"]


# --- the fleet runs it -----------------------------------------------------------------------------------------------


def test_neighbour_takes_over_alerts_once_and_hands_back() -> None:
    fleet = ServiceFleet(NAS, elsewhere="b")
    fleet.switch_off("a")
    fleet.wait(400)
    assert fleet.states == [("c", "up")]
    fleet.failures = {"Nextcloud": CheckFailure.TIMEOUT}
    assert titles(fleet.wait(300)) == ["warning: Nextcloud is down"]
    fleet.switch_off()
    assert not any("Nextcloud" in title for title in titles(fleet.wait(600)))
    [over] = recover(fleet)
    assert "Nextcloud is up again" in over.title
    assert fleet.states == [("a", "up")]
    assert fleet.desired("c").checks == ()


def test_open_incident_outlasts_a_takeover_and_ends_while_its_node_is_still_off() -> None:
    fleet, alert = failing()
    fleet.switch_off("a")
    assert not any("Nextcloud" in title for title in titles(fleet.wait(600)))
    [over] = recover(fleet)
    assert (over.incident, "Nextcloud is up again" in over.title) == (alert.incident, True)


@pytest.mark.parametrize(
    ("target", "options", "runner"),
    [
        ("http://192.168.1.20/", {"pinned": True}, "a"),
        ("http://localhost/", {}, "a"),
        ("http://192.168.1.20/", {"elsewhere": "bc"}, "a"),
        ("http://nas.lan/", {"elsewhere": "bc"}, "a"),
        ("https://example.org/", {"elsewhere": "bc"}, "b"),
    ],
)
def test_check_moves_only_to_where_its_target_is_the_same(target: str, options: dict[str, object], runner: str) -> None:
    fleet = ServiceFleet({"Site": target}, **options)
    fleet.switch_off("a")
    assert [each.what for each in fleet.wait(900)] == ["began"]
    assert fleet.states == [(runner, "unseen" if runner == "a" else "up")]
    assert ("nobody runs the checks of a" in fleet.page.head.summary.lower()) == (runner == "a")


def test_check_that_nobody_can_run_after_a_removal_is_a_blind_spot() -> None:
    fleet = ServiceFleet(NAS, pinned=True)
    remove_a(fleet)
    [alert] = (each for each in fleet.wait(400) if each.what != "summary")
    assert (titles([alert]), "Nextcloud" in alert.text) == (["warning: nobody runs the checks of a"], True)
    fleet.orders = {}
    fleet.save()
    assert [each.what for each in fleet.wait(200)] == ["over"]


def test_stand_in_without_a_route_does_not_call_the_service_down() -> None:
    fleet = ServiceFleet({"Database": "http://172.17.0.2/"})
    fleet.failures = {(node, "Database"): CheckFailure.TIMEOUT for node in "bc"}
    fleet.switch_off("a")
    assert not any("Database" in title for title in titles(fleet.wait(900)))
    assert fleet.states == [("b", "out-of-reach")]


def test_second_node_tries_before_the_alert() -> None:
    fleet, alert = failing(pinned=True)
    assert "It also fails from b" in alert.text
    recover(fleet)
    assert fleet.desired("b").checks == ()
    fleet = ServiceFleet(NAS)
    fleet.failures = {("a", "Nextcloud"): CheckFailure.TIMEOUT}
    [alert] = fleet.wait(300)
    assert titles([alert]) == ["warning: Nextcloud cannot be reached from a"]
    assert "It works from b" in alert.text


# --- one cause, one alert --------------------------------------------------------------------------------------------


def test_dead_device_is_one_incident_and_a_service_that_stays_down_gets_its_own() -> None:
    fleet, alert = failing(APPS)
    assert titles([alert]) == ["warning: Nextcloud, Photos and Proxmox are down"]
    assert len(fleet.engine.incidents.tracker.briefs(fleet.now)) == len(fleet.page.head.faults) == 1
    assert [each.what for each in recover(fleet)] == ["over"]
    fleet, _ = failing(APPS)
    fleet.failures = {"Photos": CheckFailure.REFUSED}
    assert "warning: Photos is down" in titles(fleet.wait(900))


def test_later_failure_on_the_same_device_gets_its_own_alert() -> None:
    fleet = ServiceFleet(APPS)
    fleet.failures = {"Photos": CheckFailure.TIMEOUT}
    assert titles(fleet.wait(600)) == ["warning: Photos is down"]
    fleet.failures["Proxmox"] = CheckFailure.TIMEOUT
    assert titles(fleet.wait(300)) == ["warning: Proxmox is down"]


def test_failing_dns_is_one_alert_and_leaves_the_sites_unseen() -> None:
    sites = {name: f"https://{name}.example/" for name in ("blog", "shop")}
    fleet = ServiceFleet(sites | {"Pi-hole": "http://192.168.1.9:53/"})
    fleet.failures = dict.fromkeys(sites, CheckFailure.NO_ADDRESS) | {"Pi-hole": CheckFailure.TIMEOUT}
    fleet.reports = {"dns": False}
    assert titles(fleet.wait(900)) == ["warning: Pi-hole is down"]
    assert [state for _, state in fleet.states] == ["no-dns", "no-dns", "down"]
    fleet.reports = {"dns": True}
    assert [each.what for each in recover(fleet)] == ["over"]


def test_failing_line_blames_no_site_and_costs_no_uptime(tmp_path: Path) -> None:
    sites = {f"Site {number}": f"https://203.0.113.{number}/" for number in (1, 2, 3)}
    fleet = ServiceFleet(sites)
    checks = CheckParts(tmp_path, fleet.engine, lambda: fleet.now, lambda: fleet.wall)
    asyncio.run(checks.store.commit(lambda: {name: StoredCheck(target=url, node="a") for name, url in sites.items()}))
    sent = []
    # The controller notices the failure of its line a minute after the checks.
    for is_failing, is_online, steps in ((False, True, 30), (True, True, 6), (True, False, 60), (False, True, 40)):
        fleet.failures = dict.fromkeys(sites, CheckFailure.TIMEOUT) if is_failing else {}
        for _ in range(steps):
            fleet.engine.fleet.line.on_test(LineTest(is_online, fleet.now, servers=2))
            sent += fleet.wait(10)
            checks.listing.tick()
    assert not any("Site" in each.title for each in sent)
    assert [each.uptime for each in checks.listing.with_history("24h", shows_targets=False)] == [1.0] * 3


def test_shared_certificate_is_one_warning_and_one_recovery() -> None:
    fleet = ServiceFleet(APPS)

    def serve(left_days: float) -> list[Notification]:
        sent = []
        for name in APPS:
            fleet.fields[name] = {"certificate_expires_s": left_days * DAY_S, "certificate_lifetime_s": 90.0 * DAY_S}
            sent += fleet.wait(14)
        return sent + fleet.wait(600)

    [warning] = titles(serve(13))
    assert warning.startswith("warning: the certificate of Nextcloud")
    assert fleet.page.head.summary == "The certificate of Nextcloud, Photos and Proxmox needs renewal"
    fleet.switch_off("a")
    assert not any("certificate" in title for title in titles(fleet.wait(600)))
    assert [each.what for each in serve(89)] == ["over"]
