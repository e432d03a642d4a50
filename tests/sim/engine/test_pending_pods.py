"""Follows a Service whose pods have no address, from the API server's lists through the agent to the notifications."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from sim.engine.health_harness import HealthHarness, cluster
from vagus_agent.collectors.endpoint_slices import ApiPod, ApiService, EndpointSlice, ServiceWatch, match_pending
from vagus_controller.core.notifications.notification import Notification

TITLE = "Kubernetes Service home/photos has no ready pod"
READY = {"ready": True, "serving": True}
FAILING = {"ready": False, "serving": False}
STOPPING = {**FAILING, "terminating": True}
NEW_POD = {"name": "photos-1", "namespace": "home", "labels": {"app": "photos", "revision": "2"}}


class ServiceFleet(HealthHarness):
    def __init__(self, *, may_list_pods: bool = True) -> None:
        super().__init__(step_s=20)
        self.watch, self._may_list_pods = ServiceWatch(), may_list_pods

    def play(
        self, seconds: int, *states: dict[str, bool], pending: dict[str, Any] | None = None, **slice_options: Any
    ) -> list[Notification]:
        """`states` has the conditions of each pod with an address. `pending` is the metadata of a Pending pod."""
        service = {"metadata": {"namespace": "home", "name": "photos"}, "spec": {"selector": {"app": "photos"}}}
        pods = msgspec.convert([{"metadata": pending}] if pending else [], list[ApiPod])
        matched = match_pending([msgspec.convert(service, ApiService)], pods) if self._may_list_pods else None
        sent = []
        for _ in range(seconds // 20):
            status = replace(self.watch.update(slices(states, **slice_options), (), matched), nodes=cluster().nodes)
            sent += self.live(20, lambda _node, _at, status=status: {"kubernetes": status})
        return sent


def slices(
    states: tuple[dict[str, bool], ...], *, exists: bool = True, manager: str = "endpointslice-controller.k8s.io"
) -> list[EndpointSlice]:
    labels = {"kubernetes.io/service-name": "photos", "endpointslice.kubernetes.io/managed-by": manager}
    endpoints = [{"conditions": each, "targetRef": {"kind": "Pod", "name": "photos-0"}} for each in states]
    item = {"metadata": {"namespace": "home", "labels": labels}, "endpoints": endpoints or None}
    return msgspec.convert([item] * exists, list[EndpointSlice])


@pytest.mark.parametrize("may_list_pods", [True, False])
def test_pending_pod_is_reported_and_only_a_ready_one_resolves_it(may_list_pods: bool) -> None:
    fleet = ServiceFleet(may_list_pods=may_list_pods)
    assert fleet.play(400, READY) == []
    [alert] = fleet.play(400, pending=NEW_POD)
    assert TITLE in alert.title
    fleet.watch = ServiceWatch()
    assert fleet.play(400, pending=NEW_POD) == []
    fleet.restart()
    assert {each.what for each in fleet.play(600, pending=NEW_POD)} <= {"summary"}
    [end] = fleet.play(300, READY)
    assert "resolved" in end.title


@pytest.mark.parametrize("may_list_pods", [True, False])
def test_replacing_a_failing_pod_with_a_pending_one_does_not_end_the_fault(may_list_pods: bool) -> None:
    fleet = ServiceFleet(may_list_pods=may_list_pods)
    fleet.play(400, READY)
    assert len(fleet.play(400, FAILING)) == 1
    assert fleet.play(200, STOPPING) + fleet.play(20) + fleet.play(600, pending=NEW_POD) == []


@pytest.mark.parametrize("exists", [True, False], ids=["scaled to zero", "deleted"])
def test_failing_service_that_the_owner_stops_is_not_called_resolved(exists: bool) -> None:
    fleet = ServiceFleet()
    fleet.play(400, READY)
    fleet.play(400, FAILING)
    [end] = fleet.play(300, exists=exists)
    assert "home/photos was deleted or scaled to zero" in end.title
    assert "resolved" not in end.title


def test_updates_and_scaling_to_zero_are_silent() -> None:
    fleet = ServiceFleet()
    rolling = fleet.play(600, READY, pending=NEW_POD)
    recreate = fleet.play(40, STOPPING) + fleet.play(120, pending=NEW_POD) + fleet.play(300, READY)
    assert rolling + recreate + fleet.play(600) + fleet.play(400, exists=False) == []


@pytest.mark.parametrize(
    "change", [{"namespace": "other"}, {"labels": {"app": "other"}}, {"deletionTimestamp": "2026-01-01T00:00:00Z"}]
)
def test_pending_pod_that_would_never_serve_does_not_count(change: dict[str, Any]) -> None:
    assert ServiceFleet().play(800, pending=NEW_POD | change) == []


def test_without_the_pods_a_service_that_expects_none_is_silent() -> None:
    fleet = ServiceFleet(may_list_pods=False)
    never_had_pods = fleet.play(800)
    mirrored = "endpointslicemirroring-controller.k8s.io"
    assert never_had_pods + fleet.play(100, READY, manager=mirrored) + fleet.play(600, manager=mirrored) == []
