"""Finds the firewall rules that drop packets with addresses in Tailscale's range (CGNAT, 100.64.0.0/10).

The input is the text that iptables-save or nft prints.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from vagus_agent.overlay.ranges import CGNAT

# Matches a rule's input interface, as in iptables ("! -i tailscale0", "-i eth0", "-i wg+") or nft (iifname !=
# "tailscale0*", iifname "eth0").
_INCOMING: Final = re.compile(r'(?P<not>! )?-i (?P<legacy>\S+)|iifname (?P<unlike>!= )?"?(?P<name>[^\s"]+)"?')
# Matches a rule's output interface. A rule with an output interface affects only forwarded or outgoing packets, and
# never packets addressed to this node. The drop rule in Tailscale's chain ts-forward is such a rule.
_OUTGOING: Final = re.compile(r"(^|\s)(-o|oifname)\s")
_CHAIN: Final = "ts-input"
PASSING_VERDICT: Final = re.compile(r"\b(return|accept)\b", re.IGNORECASE)


def is_cgnat_relevant(line: str) -> bool:
    """Return whether `active_drop_rules` needs this line of iptables-save or nft output. Few lines qualify."""
    return str(CGNAT) in line or _CHAIN in line or line.lstrip().startswith("chain ")


def active_drop_rules(lines: Iterable[str]) -> tuple[str, ...]:
    """Return the rules in the output of iptables-save or nft that drop the CGNAT range.

    Tailscale's chain ts-input may let part of the range pass before its drop rule. The result includes those earlier
    rules too. The rules in ts-input are returned only if some rule jumps to that chain. With --netfilter-mode=nodivert,
    no rule does.
    """
    in_chain: list[str] = []
    others: list[str] = []
    passing: list[str] = []
    chain_is_used, chain = False, ""
    for line in lines:
        tokens = line.split()
        if len(tokens) > 1 and tokens[0] in ("chain", "-A"):  # nft names the chain per block, iptables-save per line
            chain = tokens[1]
        if any(verb in tokens and _CHAIN in tokens[tokens.index(verb) :] for verb in ("-j", "-g", "jump", "goto")):
            chain_is_used = True
        elif str(CGNAT) in line and "drop" in line.lower() and not _OUTGOING.search(line):
            in_chain += passing if chain == _CHAIN else ()
            (in_chain if chain == _CHAIN else others).append(line)
        elif str(CGNAT) in line and chain == _CHAIN and PASSING_VERDICT.search(line):
            passing.append(line)
    return (*others, *(in_chain if chain_is_used else ()))


def applies_to_device(line: str, device: str) -> bool:
    """Return whether the firewall rule in `line` applies to packets that arrive on `device`."""
    match = _INCOMING.search(line)
    if match is None:
        return True
    name = match["legacy"] or match["name"]
    matches = device.startswith(name[:-1]) if name[-1] in "*+" else name == device
    return not matches if match["not"] or match["unlike"] else matches
