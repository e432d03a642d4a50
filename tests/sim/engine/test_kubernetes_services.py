"""Tests what the owner learns about a Kubernetes Service without a ready pod. All three nodes read the API server."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.health_harness import Fault, HealthHarness, cluster
from vagus_controller.config import HealthRule
from vagus_protocol.messages import UnreadyService

WEB = UnreadyService(name="shop/web", pods=2)
TITLE = "Kubernetes Service shop/web has no ready pod"


def services(*unready: UnreadyService, silent: str = "", a_is_ready: bool = True, **fields: Any) -> Fault:
    status = replace(cluster(ready=a_is_ready), **{"unready": unready, **fields})
    return lambda node, _: None if node == silent else {"kubernetes": status}


@pytest.fixture
def fleet() -> HealthHarness:
    fleet = HealthHarness(step_s=20)
    assert fleet.live(400, services()) == []
    return fleet


def test_service_is_reported_once_and_recovers_only_on_evidence(fleet: HealthHarness) -> None:
    [alert] = fleet.live(400, services(WEB))
    assert TITLE in alert.title
    fleet.restart()
    assert {each.what for each in fleet.live(400, services(WEB))} <= {"summary"}
    [blind] = fleet.live(400, services(unready=None, services_error="forbidden"))
    assert list(blind.faults.values()) == ["blind-spot"]
    assert {(each.what, each.incident) for each in fleet.live(300, services())} == {
        ("over", alert.incident),
        ("over", blind.incident),
    }


def test_slow_start_is_silent(fleet: HealthHarness) -> None:
    assert fleet.live(240, services(WEB)) + fleet.live(300, services()) == []


def test_pod_that_is_ready_only_between_crashes_is_reported(fleet: HealthHarness) -> None:
    [alert] = fleet.live(900, lambda node, at: services(*[WEB] * (at % 120 >= 20))(node, at))
    assert TITLE in alert.title


def test_one_agent_that_can_read_the_services_is_enough(fleet: HealthHarness) -> None:
    refused = services(unready=None, services_error="forbidden")
    assert fleet.live(400, lambda node, at: (services() if node == "c" else refused)(node, at)) == []


def test_service_that_is_ignored_on_its_node_is_not_reported_by_another(fleet: HealthHarness) -> None:
    [alert] = fleet.live(400, services(WEB))
    fleet.set_rules(HealthRule(scope="node", target=alert.cause.target, name="unready-service:k8s:shop/web"))
    assert [each.what for each in fleet.live(400, services(WEB))] == ["over"]
    sent = fleet.live(600, services(WEB, replace(WEB, name="shop/db"), silent=alert.cause.target))
    assert {key.rpartition(":")[2] for each in sent for key in each.faults if "k8s:" in key} == {"shop/db"}


@pytest.mark.parametrize("silent", ["a", ""], ids=["dead", "not ready"])
@pytest.mark.parametrize("pods_start_s", [180, 700])
def test_service_belongs_to_the_incident_of_its_node_until_that_is_back(
    fleet: HealthHarness, silent: str, pods_start_s: int
) -> None:
    fleet.dead = {(pair, path) for pair in ("a--b", "a--c") for path in ("overlay", "backup") if silent}
    sent = fleet.live(700, services(replace(WEB, lost_nodes=("a",)), silent=silent, a_is_ready=False))
    [incident] = fleet.view.incidents
    assert [each.incident for each in sent if TITLE in each.title + each.text] == [incident.id]
    fleet.dead = set()
    sent = fleet.live(pods_start_s, services(WEB)) + fleet.live(400, services())
    assert any(TITLE in each.title and each.incident != incident.id for each in sent) == (pods_start_s == 700)
    assert not fleet.view.incidents
