"""Restores, lists and removes the backup's access rules, for commands that run outside the daemon. All calls block."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final, Literal

from vagus_agent.base.kernel import interfaces
from vagus_agent.base.settings.paths import managed_paths
from vagus_agent.config import Config, Network
from vagus_agent.diagnostics import status
from vagus_agent.failover.access import table
from vagus_agent.failover.access.lockout_watch import saved_lockouts
from vagus_agent.failover.access.plan import AccessPlan, Grant, plan_access
from vagus_agent.links.routes.lookup import format_destination
from vagus_agent.overlay.access_state import access_state
from vagus_agent.overlay.policy import ALL_PORTS, ICMP, ICMPV6, SCTP, TCP, UDP, TailnetPolicy
from vagus_agent.overlay.saved_policy import PolicyFile
from vagus_protocol.messages import AccessState
from vagus_protocol.phrases import join_names
from vagus_runtime.wrapping import wrap

_PROTOCOL_NAMES: Final = {ICMP: "icmp", ICMPV6: "icmp", TCP: "tcp", UDP: "udp", SCTP: "sctp"}
_EXPLANATIONS: Final = {
    AccessState.NOT_ENFORCED: "The backup does not apply the tailnet's rules. `sudo vagus-agent enforce-access` turns "
    "them on.",
    AccessState.UNMANAGED: "The backup does not apply the tailnet's rules, because vagus does not manage it.",
    AccessState.NO_RULES: "This node has no rules from Tailscale yet.",
}


@dataclass(frozen=True, slots=True)
class AccessLine:
    """What `sources` may reach at `destinations`. `peer` is "" for vagus' own ports, which every peer may reach."""

    peer: str
    sources: tuple[str, ...]
    destinations: tuple[str, ...]
    # Entries such as "tcp 22", "udp 5000-5010" or "icmp". An entry without ports allows all of them.
    allows: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AccessListing:
    """The access rules, as `routes show` lists them. `table` is "none" if no table is needed and none exists."""

    state: AccessState
    table: Literal["ok", "missing", "left-over", "none"]
    interfaces: tuple[str, ...] = ()
    rules: tuple[AccessLine, ...] = ()
    # The peers that the tailnet has locked out.
    locked_out: tuple[str, ...] = ()


def restore(config: Config) -> str:
    """Make the kernel's table match the saved rules, and return a sentence about the result. Raises OSError."""
    # A running agent may have newer rules than the file.
    if status.query(config) is not None:
        return "The agent is running, and maintains the access rules itself."
    if (plan := plan_access(config, PolicyFile(config.state_dir).load(), saved_lockouts(config))) is None:
        table.remove()
        return "The backup needs no access rules."
    table.install(plan)
    return f"Installed the access rules for {join_names(plan.tunnels)}."


def clear(config: Config) -> tuple[list[str], list[str]]:
    """Remove the table, unless a tunnel depends on it. Return what was removed and what was kept. Raises OSError."""
    if not table.fingerprint():
        return [], []
    description = [f"nftables table {table.TABLE}"]
    if any(interfaces.read_link(path.interface) is not None for path in managed_paths(config)):
        return [], description
    table.remove()
    return description, []


def read_listing(config: Config) -> AccessListing | None:
    """Return the saved rules and the state of their table, or None if there is nothing to list. Raises OSError."""
    is_installed = bool(table.fingerprint())
    policy = PolicyFile(config.state_dir).load()
    return build_listing(config, policy, saved_lockouts(config), is_installed=is_installed)


def build_listing(
    config: Config, policy: TailnetPolicy | None, locked_out: Collection[str] = (), *, is_installed: bool
) -> AccessListing | None:
    state, plan = access_state(config, policy), plan_access(config, policy, locked_out)
    if plan is not None:
        lines = tuple(_lines(config, plan)) if plan.has_rules else ()
        return AccessListing(state, "ok" if is_installed else "missing", plan.tunnels, lines, tuple(locked_out))
    if is_installed or state in _EXPLANATIONS:
        return AccessListing(state, "left-over" if is_installed else "none")
    return None


def format_listing(listing: AccessListing, width: int) -> Iterator[str]:
    where = f" on {join_names(listing.interfaces)}" if listing.interfaces else ""
    note = {"missing": ": MISSING", "left-over": ": left over"}.get(listing.table, "")
    yield f"Access rules{where}" + ("" if listing.table == "none" else f", in nftables table {table.TABLE}{note}")
    yield from wrap(_EXPLANATIONS.get(listing.state, ""), width, "  ", "  ")
    if listing.locked_out:
        text = f"Tailscale has locked out {join_names(listing.locked_out)}. Only vagus' own traffic passes, both ways."
        yield from wrap(text, width, "  ", "  ")
    heading = ""
    for line in listing.rules:
        source = f"{line.peer} ({', '.join(line.sources)})" if line.peer else "every peer, for vagus itself"
        if source != heading:
            yield from wrap(f"from {(heading := source)}", width, "  ", "      ")
        # Backticks keep a protocol and its ports on one line.
        allows = ", ".join(f"`{entry}`" for entry in line.allows)
        rows = wrap(f"to {', '.join(line.destinations)}: {allows}", width, "    ", "      ")
        yield from (row.replace("`", "") for row in rows)
    if listing.rules:
        yield "  Replies pass too. Everything else is dropped."


def _lines(config: Config, plan: AccessPlan) -> Iterator[AccessLine]:
    for peer in config.peers:
        aliases = (address for addresses in peer.via.values() for address in addresses)
        networks = [*map(ip_network, (*peer.addresses, *aliases)), *peer.prefixes]
        sources: defaultdict[tuple[Grant, ...], list[Network]] = defaultdict(list)
        for source, grants in plan.sources:
            if any(source.overlaps(network) for network in networks if network.version == source.version):
                sources[grants].append(source)
        for grants, same in sources.items():
            yield from _lines_by_destination(peer.name, same, grants)
    yield from _lines_by_destination("", (), plan.own_ports)


def _lines_by_destination(peer: str, sources: Sequence[Network], grants: Iterable[Grant]) -> Iterator[AccessLine]:
    """Yield one line for each group of destinations at which the same ports are open."""
    allowed: defaultdict[Network, list[str]] = defaultdict(list)
    for grant in grants:
        allowed[grant.destination] += _describe(grant)
    destinations: defaultdict[tuple[str, ...], list[str]] = defaultdict(list)
    for destination, allows in allowed.items():
        destinations[tuple(allows)].append(format_destination(destination))
    for entries, same in destinations.items():
        yield AccessLine(peer, tuple(map(format_destination, sources)), tuple(same), entries)


def _describe(grant: Grant) -> Iterator[str]:
    name = _PROTOCOL_NAMES.get(grant.protocol, f"protocol-{grant.protocol}")
    for first, last in grant.ports:
        yield name if (first, last) == ALL_PORTS else f"{name} {first}" if first == last else f"{name} {first}-{last}"
