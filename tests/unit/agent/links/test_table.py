"""Tests the grouping of links by peer, and the choice of the link that carries each peer's traffic."""

from __future__ import annotations

from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.links.prober import Prober
from vagus_agent.links.table import LinkTable
from vagus_protocol.messages import LinkState


def all_links(table: LinkTable) -> dict[str, list[str]]:
    return {peer: [link.path for link in links] for peer, links in table.by_peer.items()}


def new_prober() -> Prober:
    return Prober(AGENT_CONFIG, bytes(32), 1, 0.0, 0.0)


def test_reload_updates_the_shared_table_of_links_in_place() -> None:
    prober = new_prober()
    table = LinkTable(AGENT_CONFIG, prober.links, dict)
    shared = table.by_peer
    config = replace(AGENT_CONFIG, peers=AGENT_CONFIG.peers[1:])
    prober.reconfigure(config, 1.0, 0.0)
    table.reconfigure(config)
    assert table.by_peer is shared
    assert all_links(table) == {"c": ["overlay", "backup", "lte"]}


def test_peer_uses_the_primary_path_until_the_kernel_reports_another() -> None:
    table = LinkTable(AGENT_CONFIG, new_prober().links, lambda: {"c": "lte"})
    assert table.carriers() == {"b": "overlay", "c": "lte"}


def test_peer_is_reachable_only_if_its_current_path_works() -> None:
    table = LinkTable(AGENT_CONFIG, new_prober().links, lambda: {"b": "overlay", "c": "backup"})
    for link in table.all:
        link.state = LinkState.UP if link.path == "backup" else LinkState.DOWN
    assert table.reachable_peers() == {"c"}
