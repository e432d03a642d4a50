"""Which nodes get into a mesh that cannot take them all."""

from __future__ import annotations

from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, Mesh, NodeRole, form_mesh
from vagus_protocol.codec import MAX_LINKS
from vagus_protocol.messages import Member, Tunnel


def failing_over(name: str, *, relay: bool = False) -> Member:
    tunnels = {"backup": Tunnel(key=name, relay=relay)}
    return Member(name=name, addresses=(), paths={"overlay": (), "backup": ()}, tunnels=tunnels)


def monitored(name: str) -> Member:
    return Member(name=name, addresses=(), paths={"overlay": ()})


def form(members: list[Member], before: Mesh | None = None, *, every_pair: bool = False, **roles: NodeRole) -> Mesh:
    return form_mesh(members, roles, before.entries if before else {}, every_pair=every_pair)


FULL = [failing_over(f"pi-{number:02}") for number in range(MAX_FAILOVER_NODES)]
NAMES = {member.name for member in FULL}


def test_new_node_waits_for_a_free_place_even_if_it_is_a_relay() -> None:
    new = failing_over("a", relay=True)
    mesh = form([new, *FULL], form(FULL))
    assert mesh.spare_links == dict.fromkeys(NAMES, 0)
    assert "a" in form([new, *FULL[1:]], mesh).spare_links


def test_fleet_that_is_too_large_keeps_its_relay_and_etcd_members() -> None:
    members = [*FULL, failing_over("vps", relay=True), failing_over("zeta"), failing_over("zulu")]
    mesh = form(members, form(members), zeta=NodeRole(steers=True, runs_etcd=True))
    assert len(mesh.spare_links) == MAX_FAILOVER_NODES
    assert mesh.spare_links.keys() - NAMES == {"vps", "zeta"}
    # The member is offline after a restart, so nothing announces its etcd.
    assert form(members, mesh) == mesh


def test_old_monitored_node_that_turns_failover_on_displaces_nobody() -> None:
    mesh = form([monitored("a"), *FULL], form([monitored("a")]))
    assert form([failing_over("a"), *FULL], mesh).spare_links.keys() == NAMES
    assert form([monitored("a"), *FULL], mesh, every_pair=True).spare_links.keys() == NAMES


def test_peers_from_a_settings_file_count_towards_the_limit() -> None:
    assert len(form(FULL, **{"pi-00": NodeRole(own_links=4)}).spare_links) == MAX_FAILOVER_NODES - 2


def test_only_etcd_members_and_steering_nodes_need_the_mesh_of_a_large_fleet() -> None:
    members = [monitored(f"m{number}") for number in range(200)]
    roles = {"m7": NodeRole(steers=False, runs_etcd=True), "m8": NodeRole(steers=True)}
    assert form(members, **roles).spare_links.keys() == {"m7", "m8"}
    assert len(form(members, every_pair=True).spare_links) == MAX_LINKS + 1
