"""Installs a monitored host beside a cluster that fails over, and changes that choice in both directions.

The tests share one fleet and must run in order.
"""

from __future__ import annotations

import tomllib
from collections.abc import Callable
from itertools import permutations

import pytest

from alarms import past_incidents
from hosts import HostPlacement, Hosts
from playbook_fleet import PlaybookFleet, all_proven, build_release, changed_tasks
from vagus_lab.polling import until
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.flows import PORT

BOTH = ["overlay", "backup"]
FAILOVER_UNITS = "vagus-tunnel vagus-names"


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> PlaybookFleet:
    release = build_release(tmp_path_factory.mktemp("dist"))
    names = ("vps", "tokyo", "kiosk")
    placements = {name: HostPlacement(f"100.64.0.{n}", f"fd7a:115c:a1e0::{n}") for n, name in enumerate(names, 1)}
    return PlaybookFleet(booted(*names, placements=placements), release, vps_is_node=True)


@pytest.fixture(scope="module")
def flows(fleet: PlaybookFleet) -> TcpFlows:
    for host in fleet.nodes:
        host.python(HERE / "flows.py", "serve", name="serve")
    until(lambda: all(host.is_listening(PORT) for host in fleet.nodes), "the echo servers")
    flows = TcpFlows(fleet.hosts)
    flows.open([TcpFlow(a.name, f"{a.name}>{b.name}", "", b.service) for a, b in permutations(fleet.nodes, 2)])
    return flows


def network(fleet: PlaybookFleet, name: str) -> list[object]:
    state = fleet.hosts[name].snapshot()
    return [state.rules, state.routes, state.links]


@pytest.fixture(scope="module")
def without_vagus(fleet: PlaybookFleet) -> list[object]:
    return network(fleet, "kiosk")


def install(fleet: PlaybookFleet, *, monitored: bool) -> None:
    """Run site.yml, and wait until the kiosk's pairs have exactly the paths that its choice allows."""
    kiosk = {"vagus_monitor_only": True, "vagus_backup_addresses": None} if monitored else {}
    fleet.write_inventory({"vagus_cluster_manage": True}, {"kiosk": kiosk})
    fleet.play("site.yml")
    own = BOTH[:1] if monitored else BOTH
    wanted = {"kiosk--tokyo": own, "kiosk--vps": own, "tokyo--vps": BOTH}
    fleet.until(
        "/links",
        lambda pairs: all_proven(pairs) and {p["name"]: [q["path"] for q in p["paths"]] for p in pairs} == wanted,
    )


def tunnel_index(fleet: PlaybookFleet) -> str:
    return fleet.hosts["tokyo"].ssh("cat /sys/class/net/wg-vagus/ifindex").stdout


def assert_only_monitored(fleet: PlaybookFleet, without_vagus: list[object]) -> None:
    kiosk = fleet.hosts["kiosk"]
    assert "peers" not in tomllib.loads(kiosk.ssh("cat /etc/vagus/agent.toml").stdout)
    assert "active" not in kiosk.ssh(f"systemctl is-active {FAILOVER_UNITS}", check=False).stdout.split()
    assert "vagus-address@" not in kiosk.ssh("systemctl show -p Wants vagus-addresses").stdout
    assert "vagus" not in kiosk.run(["nft", "list", "tables"]).stdout
    until(lambda: network(fleet, "kiosk") == without_vagus, lambda: f"{without_vagus}, not {network(fleet, 'kiosk')}")


def test_monitored_host_is_probed_and_its_network_is_left_alone(
    fleet: PlaybookFleet, without_vagus: list[object], flows: TcpFlows
) -> None:
    install(fleet, monitored=True)
    assert_only_monitored(fleet, without_vagus)
    flows.assert_all_pass()


def test_monitored_host_gains_failover_without_a_broken_connection(fleet: PlaybookFleet, flows: TcpFlows) -> None:
    before = tunnel_index(fleet)
    install(fleet, monitored=False)
    flows.assert_all_pass()
    assert (tunnel_index(fleet), past_incidents(fleet.vps)) == (before, [])


def test_host_returns_to_monitoring_without_a_broken_connection(
    fleet: PlaybookFleet, without_vagus: list[object], flows: TcpFlows
) -> None:
    before = tunnel_index(fleet)
    install(fleet, monitored=True)
    assert_only_monitored(fleet, without_vagus)
    flows.assert_all_pass()
    assert (tunnel_index(fleet), past_incidents(fleet.vps)) == (before, [])
    assert set(changed_tasks(fleet.play("site.yml")).values()) == {0}


def test_frugal_host_has_no_peers_until_the_owner_undoes_the_choice(fleet: PlaybookFleet) -> None:
    kiosk = {"vagus_frugal": True, "vagus_backup_addresses": None}
    fleet.write_inventory({"vagus_cluster_manage": True}, {"kiosk": kiosk})
    fleet.play("site.yml")
    # The manual says that a running agent notices the choice within two minutes.
    fleet.until("/links", lambda pairs: [pair["name"] for pair in pairs] == ["tokyo--vps"], timeout_s=150)
    fleet.vps.ssh("vagusctl nodes frugal off kiosk")
    fleet.until("/links", lambda pairs: len(pairs) == 3 and all_proven(pairs))
    assert past_incidents(fleet.vps) == []


def test_cluster_fails_over_while_the_monitored_host_keeps_reporting(fleet: PlaybookFleet) -> None:
    tokyo = fleet.hosts["tokyo"]
    fleet.hosts.kill_overlay()
    fleet.until("/links", lambda pairs: [p["observed"] for p in pairs if p["name"] == "tokyo--vps"] == [["backup"] * 2])
    assert tokyo.ping(fleet.vps.service, source=tokyo.service).answered == 3
    fleet.until("/nodes", lambda nodes: [node["liveness"]["state"] for node in nodes] == ["fresh"] * 3)
