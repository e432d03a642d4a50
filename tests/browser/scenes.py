"""Scenarios for a simulated fleet, used by tests and screenshots. Each ends at about the current time."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache

from browser.reference_fleet import CLUSTER, HUNDRED, ONE_HOME, REFERENCE, THREE, SimulatedFleet, Sites
from vagus_controller.models.service_checks import StoredCheck
from vagus_protocol.messages import Service
from vagus_protocol.path_names import name_overlay

_HOUR_S = 3600
_CHECKS = {
    "Home Assistant": "http://192.168.1.20:8123",
    "Photos": "https://photos.example.org",
    "Pi-hole": "192.168.1.2:53",
    "Router": "https://192.168.1.1",
}
_CLUSTER_CHECKS = {
    "k3s API": "192.168.1.10:6443",
    "k3s ingress": "https://apps.example.org",
    "Photos": _CHECKS["Photos"],
}


def _after_a_day(sites: Sites, remaining_s: float, checks: Mapping[str, str] = _CHECKS) -> SimulatedFleet:
    """Return a fleet with a day of history, in which Berlin lost Tailscale for 40 minutes, nine hours ago.

    The fleet has a few checks, and one of them failed for that time too.

    `remaining_s` is how many seconds the caller will simulate afterwards.
    """
    fleet = SimulatedFleet(sites, history_s=24 * _HOUR_S + 40 * 60 + remaining_s + 180)
    nodes = [node for members in sites.values() for node in members if node != "vps"]
    fleet.load_checks(
        {name: StoredCheck(target=checks[name], node=node) for name, node in zip(checks, nodes, strict=False)}
    )
    fleet.run(10)
    fleet.skip_time(15 * _HOUR_S)
    fleet.set_path("overlay", sites["berlin"], cut=True)
    fleet.controller.failures[_CHECKS["Photos"]] = Service(name="", ok=False)
    fleet.run(10)
    fleet.skip_time(40 * 60)
    fleet.controller.failures.clear()
    fleet.set_path("overlay", sites["berlin"], cut=False)
    fleet.run(140)
    fleet.skip_time(9 * _HOUR_S)
    return fleet


def _quiet_day(sites: Sites, remaining_s: float) -> SimulatedFleet:
    fleet = SimulatedFleet(sites, history_s=24 * _HOUR_S + remaining_s + 20)
    fleet.skip_time(24 * _HOUR_S)
    return fleet


FleetFactory = Callable[[Sites, float], SimulatedFleet]


def healthy(make_fleet: FleetFactory = _quiet_day) -> SimulatedFleet:
    return make_fleet(REFERENCE, 0)


def one_home() -> SimulatedFleet:
    return _quiet_day(ONE_HOME, 0)


def node_cut(make_fleet: FleetFactory = _quiet_day, sites: Sites = REFERENCE) -> SimulatedFleet:
    fleet = make_fleet(sites, 41)
    fleet.set_path("overlay", ["tokyo-1"], cut=True)
    fleet.run(41)
    return fleet


def cluster() -> SimulatedFleet:
    """Simulate a cluster in which an etcd member loses Tailscale, and another node has a load spike."""
    fleet = _after_a_day(CLUSTER, 41, _CLUSTER_CHECKS)
    fleet.set_path("overlay", ["tokyo-1"], cut=True)
    fleet.controller.tasks["berlin-2"] = 25
    fleet.run(41)
    return fleet


def site_offline(make_fleet: FleetFactory = _quiet_day, remaining_s: float = 0) -> SimulatedFleet:
    fleet = make_fleet(REFERENCE, 40 + remaining_s)
    fleet.power_off(*REFERENCE["tokyo"])
    fleet.run(40)
    return fleet


def quorum_lost(make_fleet: FleetFactory = _quiet_day) -> SimulatedFleet:
    """Simulate the loss of quorum: Tokyo is offline, and then etcd stops in Berlin."""
    fleet = site_offline(make_fleet, 20)
    fleet.etcd_stops("berlin-1")
    fleet.run(20)
    return fleet


def bad_day(make_fleet: FleetFactory = _quiet_day) -> SimulatedFleet:
    """Simulate several unrelated faults at the same time."""
    fleet = make_fleet(REFERENCE, 60)
    fleet.power_off("vps")
    fleet.set_path("overlay", ["austin-2"], cut=True)
    fleet.cut("berlin-2", "berlin-3", "overlay")
    fleet.controller.tasks["berlin-4"] = 25
    fleet.run(60)
    return fleet


SCENES: dict[str, Callable[[], SimulatedFleet]] = {
    "well": lambda: healthy(_after_a_day),
    "node-cut": lambda: node_cut(_after_a_day),
    "home-offline": lambda: site_offline(_after_a_day),
    "quorum-lost": lambda: quorum_lost(_after_a_day),
    "bad-day": bad_day,
    "one-home": one_home,
    "cluster": cluster,
    "three": lambda: node_cut(sites=THREE),
    "hundred": lambda: node_cut(sites=HUNDRED),
}


@cache
def _run_once(scene: Callable[[], SimulatedFleet]) -> SimulatedFleet:
    return scene()


def run_scene(scene: Callable[[], SimulatedFleet]) -> SimulatedFleet:
    """Run a scenario once and cache the result. Tests share it, so they must not modify it."""
    name_overlay(tailscale=True)
    return _run_once(scene)
