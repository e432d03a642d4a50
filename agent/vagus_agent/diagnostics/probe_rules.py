"""Tells the user which access rule to add if the tailnet's rules refuse vagus' probes. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from vagus_agent.config import Address, Config, Peer
from vagus_agent.diagnostics.finding import Finding
from vagus_agent.diagnostics.model import AgentStatus
from vagus_protocol.grants import probe_grant
from vagus_protocol.phrases import join_names


def find(config: Config, agent: AgentStatus) -> Iterator[Finding]:
    hidden_names = {link.peer for link in agent.links if link.hidden}
    if hidden := [peer for peer in config.peers if peer.name in hidden_names]:
        text = f"Tailscale's access rules do not connect this node with {_names(hidden)}, which is not an outage"
        # One grant for all of them would also connect the peers with each other.
        own, theirs = config.addresses, _addresses(hidden)
        grants = f"{probe_grant(own, theirs, config.probe.port)}, {probe_grant(theirs, own, config.probe.port)}"
        remedy = f'if they should be connected, add `{grants}` to "grants" in the tailnet\'s policy file'
        yield Finding("note", "access rules", text, remedy, "peer-hidden")
    refused_names = {link.peer for link in agent.links if link.refuses_probes and not link.unlisted}
    refused = [peer for peer in config.peers if peer.name in refused_names]
    # No rule helps while the shields are up.
    if refused and not (agent.access is not None and agent.access.shields_up):
        text = (
            f"Tailscale's access rules admit probes from {_names(refused)} only as replies. Failover works, but vagus "
            "may miss packet loss on idle links"
        )
        grant = probe_grant(_addresses(refused), config.addresses, config.probe.port)
        remedy = f'add `{grant}` to "grants" in the tailnet\'s policy file'
        yield Finding("note", "access rules", text, remedy, "probes-refused")


def _addresses(peers: Sequence[Peer]) -> list[Address]:
    return [address for peer in peers for address in peer.addresses]


def _names(peers: Sequence[Peer]) -> str:
    return join_names([peer.name for peer in peers])
