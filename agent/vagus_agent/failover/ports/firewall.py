"""Identifies the firewall that blocks an interface, from the output of `nft list ruleset` and `iptables-save`.

This module runs only after probes have shown that traffic is blocked, so it just picks the most likely cause. The first
choice is a blocking rule that mentions the interface or the port. The second choice is a firewall that blocks by
default and has no rule to allow the interface.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from vagus_protocol.ports import FORWARD, Firewall

_RELEVANT: Final = re.compile(
    r"^\s*(table |chain |type filter |:)|\b(accept|drop|reject|jump|goto|dnat)\b| -[jg] ", re.I
)
_DNAT: Final = re.compile(r"\bdnat\b", re.I)
# Matches the rules of Kubernetes, Calico and Tailscale, which this module skips. A cluster has thousands of these
# rules. Tailscale's drop rule is reported by a separate check.
_FOREIGN: Final = re.compile(r"KUBE-|cali-|\bts-")
_NOISE: Final = re.compile(
    r'(-m comment --)?comment ("[^"]*"|\S+)|\bcounter\b|(--reject-)?\bwith\b.*|\blog( prefix "[^"]*")?'
    r"|ct state new\b|-m \w+ --(ct)?state NEW\b|-[pm] tcp\b|(meta l4proto|ip protocol) tcp\b"
)
_INTERFACE: Final = re.compile(r"(! )?(?:(?<!\S)-[io]|\b[io]if(?:name)?) (!= )?(\{[^}]*\}|\S+)")
_PORTS: Final = re.compile(r"(?:(?:-m multiport )?--dports?|(?:tcp|th) dport) (\{[^}]*\}|[\d,:-]+)")
_VERDICT: Final = re.compile(r"(?:-[jg]|jump|goto) (\S+)|\b(accept|drop|reject)\b")
_MAX_DEPTH: Final = 8


@dataclass(slots=True)
class _Chain:
    hook: str = ""
    drops: bool = False
    rules: list[str] = field(default_factory=list)


_ChainsByName = dict[str, _Chain]


def is_relevant(line: str) -> bool:
    return bool(_RELEVANT.search(line)) and (not _FOREIGN.search(line) or line.lstrip().startswith("chain "))


def identify(
    nft: Iterable[str], iptables: Iterable[str], interface: str, ports: Collection[int], hook: str, *, ipv6: bool
) -> Firewall:
    """Return the firewall that most likely blocks `ports` on `interface`. `hook` is "input" or "output".

    A container's published port is forwarded, so ufw filters it with its `route` rules instead of its input rules.
    """
    nft, iptables = list(nft), list(iptables)
    if hook == "input" and _is_published((*nft, *iptables), ports):
        forwarding = _identify(nft, iptables, interface, ports, FORWARD, ipv6=ipv6)
        if forwarding.kind == "ufw":
            return replace(forwarding, chain=FORWARD)
    return _identify(nft, iptables, interface, ports, hook, ipv6=ipv6)


def _is_published(rules: Iterable[str], ports: Collection[int]) -> bool:
    """Return whether DNAT rules redirect all of `ports`."""
    redirects = (match[1] for rule in rules if _DNAT.search(rule) and (match := _PORTS.search(rule)))
    return {port for ranges in redirects for port in _ports_in_ranges(ports, ranges)} == set(ports)


def _identify(
    nft: Iterable[str], iptables: Iterable[str], interface: str, ports: Collection[int], hook: str, *, ipv6: bool
) -> Firewall:
    candidates = []
    for name, table in (("", _parse_iptables(iptables)), *_parse_nftables(nft).items()):
        if name.startswith("ip " if ipv6 else "ip6 "):
            continue
        for chain in (chain for chain in table if table[chain].hook == hook):
            start, drops = chain, table[chain].drops
            if ufw := next(
                (candidate for candidate in (f"ufw-user-{hook}", f"ufw6-user-{hook}") if candidate in table), ""
            ):
                kind, start = "ufw", ufw
            elif name == "inet firewalld" or "INPUT_ZONES" in table:
                kind, start, drops = "firewalld", "", hook == "input"
            else:
                kind = "nftables" if name else "iptables"
            blocks, explicit = next(_verdicts(table, start, interface, ports), (drops, False))
            if blocks:
                location = f"{name} {chain}" if kind == "nftables" else ""
                candidates.append(Firewall(kind=kind, interface=interface, chain=location, explicit=explicit))
    return max(candidates, key=lambda candidate: candidate.explicit, default=Firewall(interface=interface))


def _verdicts(
    table: _ChainsByName, chain: str, interface: str, ports: Collection[int], depth: int = 0
) -> Iterator[tuple[bool, bool]]:
    """Yield `(blocks, explicit)` for each rule that matches the traffic.

    `blocks` is True if the rule drops or rejects the traffic. `explicit` is True if a blocking rule mentions the
    interface or a port.
    """
    for line in table.get(chain, _Chain()).rules:
        rule = _NOISE.sub("", line)
        interface_match, port_match, verdict = _INTERFACE.search(rule), _PORTS.search(rule), _VERDICT.search(rule)
        matched_ports = _ports_in_ranges(ports, port_match[1]) if port_match else ports
        if (
            not verdict
            or not matched_ports
            or (
                interface_match
                and _matches_interface(interface_match[3], interface) == bool(interface_match[1] or interface_match[2])
            )
            or "udp" in rule
        ):
            continue
        conditional = bool(_VERDICT.sub("", _PORTS.sub("", _INTERFACE.sub("", rule))).strip())
        action = verdict[1] or verdict[2]
        if action.lower() == "accept":
            if not conditional and len(matched_ports) == len(ports):
                yield False, False
        elif interface_match or port_match or not conditional:
            if action.lower() in ("drop", "reject"):
                yield True, bool(interface_match or port_match)
            elif depth < _MAX_DEPTH:
                yield from _verdicts(table, action, interface, ports, depth + 1)


def _matches_interface(patterns: str, interface: str) -> bool:
    names = re.findall(r'[^\s{},"]+', patterns)
    return any(interface.startswith(name[:-1]) if name[-1] in "*+" else name == interface for name in names)


def _ports_in_ranges(ports: Collection[int], ranges: str) -> list[int]:
    bounds = re.findall(r"(\d+)(?:[-:](\d+))?", ranges)
    return [port for port in ports if any(int(low) <= port <= int(high or low) for low, high in bounds)]


def _parse_iptables(lines: Iterable[str]) -> _ChainsByName:
    table: _ChainsByName = {}
    for line in lines:
        if declared := re.match(r":(\S+) (\S+)", line):
            table[declared[1]] = _Chain(declared[1].lower(), declared[2] == "DROP")
        elif rule := re.match(r"-A (\S+) (.*)", line):
            table.setdefault(rule[1], _Chain()).rules.append(rule[2])
    return table


def _parse_nftables(lines: Iterable[str]) -> dict[str, _ChainsByName]:
    tables: dict[str, _ChainsByName] = {}
    table: _ChainsByName = {}
    chain = _Chain()
    for line in map(str.strip, lines):
        if match := re.match(r"table (\S+ \S+)", line):
            table, chain = tables.setdefault(match[1], {}), _Chain()
        elif match := re.match(r"chain (\S+)", line):
            chain = table[match[1]] = _Chain()
        elif match := re.match(r"type filter hook (\w+)", line):
            chain.hook, chain.drops = match[1], "policy drop" in line
        else:
            chain.rules.append(line)
    return tables
