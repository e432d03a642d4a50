"""Checks a path's WireGuard peers: their AllowedIPs, endpoints and relays."""

from __future__ import annotations

from collections.abc import Container, Iterator

from vagus_agent.config import Config, PathConfig, Peer
from vagus_agent.diagnostics.checks.remedies import AGENT_LOG, start_command, with_persistence_hint
from vagus_agent.diagnostics.model import HostFacts, peer_covering, tunnel_peers_of
from vagus_agent.links.obstacle import Obstacle, add_capability
from vagus_agent.links.routes.lookup import destinations, own_address
from vagus_protocol.messages import LinkState, Transport


def check_allowed_ips(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the peer's addresses are missing from its WireGuard AllowedIPs.

    WireGuard uses AllowedIPs in both directions. The list selects the peer for an outgoing packet, and limits the
    source addresses of incoming packets. An IP version is checked only if this node has a service address of that
    version.
    """
    tunnel = facts.tunnels.get(path.interface)
    if tunnel is None:
        return
    tunnel_peers = tunnel_peers_of(peer, path, facts)
    expected = tunnel_peers[0] if path.name in peer.via and len(tunnel_peers) == 1 else None
    unassigned, misassigned = [], []
    for destination in destinations(peer):
        if own_address(config, destination.version) is None:
            continue
        holder = peer_covering(tunnel, destination)
        if holder is None:
            unassigned.append(str(destination))
        elif expected is not None and holder.key != expected.key:
            misassigned.append((str(destination), holder.key))
    if not unassigned and not misassigned:
        return
    problems = [
        f"AllowedIPs on {path.interface} assign {prefix} of {peer.name} to WireGuard peer {key}"
        for prefix, key in misassigned
    ]
    if unassigned:
        verb = "is" if len(unassigned) == 1 else "are"
        problems.append(
            f"{' and '.join(unassigned)} of {peer.name} {verb} in no WireGuard peer's AllowedIPs on {path.interface}"
        )
    remedy = f"add the missing addresses to the AllowedIPs of {peer.name} in the configuration of {path.interface}"
    if path.name in peer.tunnels:
        remedy = (
            f"check that the agent is running. If you added a peer with this key or these addresses to {path.interface}"
            f" yourself, remove it. Otherwise, look for an error in {AGENT_LOG}"
        )
    elif path.tunnel is not None:
        remedy = (
            f"this node has no WireGuard key for {peer.name}. If agent.toml lists that peer, add tunnels.{path.name} to"
            f" its entry. Otherwise, check that {peer.name} has [paths.tunnel] and that its agent reaches the broker"
        )
    elif expected is not None:
        wanted = [*(str(network) for network in expected.allowed), *unassigned, *(prefix for prefix, _ in misassigned)]
        command = f"sudo wg set {path.interface} peer {expected.key} allowed-ips {','.join(wanted)}"
        remedy = with_persistence_hint(command, "AllowedIPs", path, facts)
    yield Obstacle("allowed-ips", f"path {path.name}", ", and ".join(problems), remedy)


def check_endpoint_moved(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a peer answers on another path, but not at its WireGuard endpoint.

    The endpoint's address may have changed, and WireGuard resolves a host name only once. A peer that answers on no
    path is simply down, and gets no obstacle.
    """
    if peer.name not in facts.answering or path.name not in peer.via or path.name in peer.tunnels:
        return
    for tunnel_peer in tunnel_peers_of(peer, path, facts):
        if tunnel_peer.silent:
            update = f"run `sudo wg set {path.interface} peer {tunnel_peer.key} endpoint HOST:PORT`"
            if path.interface in facts.wg_quick:
                update = f"run `sudo systemctl reload wg-quick@{path.interface}` to look up its name again"
            yield Obstacle(
                "endpoint-silent",
                f"path {path.name}",
                f"{peer.name} does not answer at {tunnel_peer.endpoint}, its endpoint on {path.interface}",
                f"if {peer.name} has a new address, {update}. Otherwise, open WireGuard's port in its firewall",
            )


def check_faults(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle for each error that the agent hit while configuring the path's WireGuard tunnel."""
    return _fault_obstacles(path, facts, facts.agent.faults.get(path.name, {}))


def check_link_faults(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle for each error in configuring the WireGuard tunnel that affects the link to `peer`."""
    return _fault_obstacles(
        path, facts, facts.agent.faults.get(path.name, {}).keys() & _needed_parts(config, peer, path, facts)
    )


def _fault_obstacles(path: PathConfig, facts: HostFacts, parts: Container[str]) -> Iterator[Obstacle]:
    errors, subject = facts.agent.faults.get(path.name, {}), f"path {path.name}"
    if "device" in parts:
        text = f"the agent cannot manage the WireGuard peers of {path.interface}: {errors['device']}"
        yield Obstacle(
            "wireguard-refused", subject, text, f"if this node uses wireguard-go, {add_capability('CAP_DAC_OVERRIDE')}"
        )
    if "discovery" in parts:
        text = f"the agent cannot find LAN or direct endpoints without CAP_NET_RAW: {errors['discovery']}"
        yield Obstacle("discovery-refused", subject, text, add_capability("CAP_NET_RAW"))
    if "relay" in parts:
        text = f"this relay cannot write its nftables table: {errors['relay']}"
        remedy = (
            "run `sudo modprobe nft_fwd_netdev`, on the host if this is a container. After a kernel upgrade, reboot. "
            "Alternatively, set relay = false in [paths.tunnel] and let another node relay"
        )
        yield Obstacle("relay-refused", subject, text, remedy)
    if "route" in parts:
        text = f"the agent cannot add the route to a relay on {path.interface}: {errors['route']}"
        yield Obstacle("route-refused", subject, text, start_command(path, facts))


def _needed_parts(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[str]:
    tunnel, link = peer.tunnels.get(path.name), facts.agent.link(peer, path)
    if tunnel is None:
        return
    if link.state is LinkState.DOWN:
        yield "device"
    if tunnel.endpoint or not tunnel.port:
        return
    if sum(not other.tunnels[path.name].endpoint for other in config.peers if path.name in other.tunnels) > 1:
        yield "relay"
    if not path.endpoint and (link.state is LinkState.DOWN or link.transport == Transport.RELAYED):
        yield from ("discovery", "route")


def check_peer_unreachable(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle that explains why WireGuard receives nothing from `peer`.

    The check applies only if the agent configures this WireGuard peer. A peer that answers on no path is simply down,
    and gets no obstacle.
    """
    tunnel, tunnel_peers = peer.tunnels.get(path.name), tunnel_peers_of(peer, path, facts)
    if tunnel is None or facts.agent.link(peer, path).state is not LinkState.DOWN:
        return
    if peer.name not in facts.answering and len(config.paths_to(peer)) > 1:
        return
    if not any(
        tunnel_peer.key == tunnel.key
        and (not tunnel_peer.endpoint or tunnel_peer.silent or tunnel_peer.key in facts.agent.silent)
        for tunnel_peer in tunnel_peers
    ):
        return
    if tunnel.endpoint:
        yield _silent_endpoint(peer, path)
    elif path.endpoint:
        text = f"{peer.name} cannot reach this node at {path.endpoint}"
        remedy = (
            f"{_open_port_remedy(config.node, path.endpoint)}. If it is open, check that the tunnel of "
            f"{peer.name} is up, and that its network allows outgoing UDP"
        )
        yield Obstacle("own-endpoint-unreached", f"path {path.name}", text, remedy)
    else:
        yield from _check_relaying(config, peer, path, facts)


def _check_relaying(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle that explains why no relay reaches `peer`. Both this node and `peer` are behind NAT."""
    subject = f"path {path.name}"
    reachable = [other for other in config.peers if path.name in other.tunnels and other.tunnels[path.name].endpoint]
    relays = [other for other in reachable if other.tunnels[path.name].relay]
    working = [other for other in relays if facts.agent.link(other, path).state is not LinkState.DOWN]
    if not peer.tunnels[path.name].port:
        text = f"{peer.name} cannot be relayed, because it manages no WireGuard peers"
        remedy = f"add [paths.tunnel] on {peer.name}, or give either node an endpoint"
        yield Obstacle("peer-not-relayable", subject, text, remedy)
    elif not reachable:
        remedy = (
            "add a node with a public address, or forward a UDP port to one node and set endpoint in its"
            " agent.toml. With Ansible, set vagus_backup_endpoint"
        )
        yield Obstacle("no-reachable-node", subject, "no node has an endpoint, so none can relay", remedy)
    elif not relays:
        remedy = f"{reachable[0].name} needs [paths.tunnel] with relay = true, and an unmetered path"
        yield Obstacle("no-relay", subject, "no reachable node offers to relay", remedy)
    elif not any(address.version == 4 for address in peer.via.get(path.name, ())):
        text = f"{peer.name} cannot be relayed, because it has no IPv4 address on {path.interface}"
        yield Obstacle("peer-not-relayable", subject, text, "give every node an IPv4 address in this path's networks")
    elif not working:
        yield from (_silent_endpoint(other, path) for other in relays)
    else:
        text = f"relay {working[0].name} answers, but {peer.name} does not answer through it"
        remedy = (
            f"check that the tunnel of {peer.name} is up, and that its network allows outgoing UDP. On {peer.name} and "
            f"{working[0].name}, {AGENT_LOG} shows any cause that their agents found"
        )
        yield Obstacle("relayed-peer-silent", subject, text, remedy)


def _silent_endpoint(peer: Peer, path: PathConfig) -> Obstacle:
    tunnel = peer.tunnels[path.name]
    text = f"{peer.name} does not answer at {tunnel.endpoint}, its endpoint on {path.interface}"
    remedy = _open_port_remedy(peer.name, tunnel.endpoint)
    if tunnel.relay:
        return Obstacle("relay-silent", f"path {path.name}", f"relay {text}", remedy)
    return Obstacle("endpoint-silent", f"path {path.name}", text, remedy)


def _open_port_remedy(node: str, endpoint: str) -> str:
    host, _, port = endpoint.rpartition(":")
    return f"check that {node} is up at {host}, and open UDP port {port} in its firewall and at its provider or router"
