"""Computes vagus' lines in /etc/hosts. All other lines are the user's, and their names take precedence.

An entry in that file overrides DNS, so a name is left out if it may have an answer that works without Tailscale. A
note, which is a comment line, then gives the reason. The agent reads the notes for the forecast.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from vagus_agent.overlay.ranges import in_tailscale_range

HOSTS_FILE: Final = "/etc/hosts"
# Each of vagus' lines ends with this comment. vagus-names.service deletes these lines when it stops.
MARK: Final = "# managed by vagus-names"
# The codes of the notes. The last two are followed by a short name.
DNS_SERVER, SEARCH_DOMAIN, ON_LAN = "dns-server", "search-domain", "on-lan"
DNS_PORT: Final = 53
_LABEL: Final = r"[a-z0-9][a-z0-9-]{0,62}"
_FULL_NAME: Final = re.compile(rf"{_LABEL}(\.{_LABEL})+")


class LocalResolver(NamedTuple):
    """How this machine resolves names without vagus."""

    host_name: str
    # A DNS server such as Pi-hole passes the entries of /etc/hosts on to its clients.
    serves_dns: bool
    # While Tailscale works, its search domain comes first, so that a short name means a Tailscale address.
    tailnet_is_first: bool
    # Short lookups go to tailscaled right now, and would not reach the LAN's DNS even if tailscaled hung.
    asks_tailscale: bool
    # The short names for which the LAN's DNS has an address.
    lan_names: frozenset[str]


class HostsContent(NamedTuple):
    """The parts of a hosts file that concern vagus."""

    # vagus' lines, without the mark.
    own: tuple[str, ...] = ()
    # The names that the user has listed, among those that the reader asked for.
    taken: frozenset[str] = frozenset()
    # vagus-names has entries in the file, and may not have got to the newest names yet.
    is_catching_up: bool = False

    def has_note(self, code: str) -> bool:
        return f"# {code}" in self.own

    def noted_names(self, code: str) -> tuple[str, ...]:
        notes = (line.split() for line in self.own)
        return tuple(words[-1] for words in notes if words[:-1] == ["#", code] and re.fullmatch(_LABEL, words[-1]))

    def lists(self, names: Iterable[str]) -> bool:
        return self.taken.union(*map(defined_names, self.own)).issuperset(names)


def search_domains(resolv_conf: str) -> tuple[str, ...]:
    """Return the search domains in order. If several lines list some, the last one counts."""
    lines = [words for words in map(str.split, resolv_conf.splitlines()) if words[:1] in (["search"], ["domain"])]
    return tuple(filter(None, (word.rstrip(".").lower() for word in lines[-1][1:]))) if lines else ()


def short_name(name: str) -> str:
    return name.partition(".")[0]


def defined_names(line: str) -> set[str]:
    return {name.rstrip(".").lower() for name in line.partition("#")[0].split()[1:]}


def own_lines(names: Mapping[str, str], taken: Collection[str], resolver: LocalResolver) -> Iterator[str]:
    """Yield vagus' lines without the mark. `names` maps full MagicDNS names to addresses."""
    if resolver.serves_dns:
        # Even a full name can have another answer for the server's clients: Tailscale Funnel gives it a public address.
        yield from [f"# {DNS_SERVER}"] if names else []
        return
    for name, address in sorted(names.items()):
        short = short_name(name)
        listed = [] if name in taken else [name]
        if short not in taken and short not in ("localhost", resolver.host_name):
            is_on_lan = short in resolver.lan_names
            if resolver.tailnet_is_first and (resolver.asks_tailscale or not is_on_lan):
                listed.append(short)
            if resolver.tailnet_is_first and is_on_lan:
                yield f"# {ON_LAN} {short}"
            elif not (resolver.tailnet_is_first or is_on_lan):
                yield f"# {SEARCH_DOMAIN} {short}"
        if listed:
            yield f"{address} {' '.join(listed)}"


def is_valid(name: str, address: str) -> bool:
    return is_tailscale_address(address) and _FULL_NAME.fullmatch(name) is not None


def is_tailscale_address(address: str) -> bool:
    try:
        return "%" not in address and in_tailscale_range(ip_network(ip_address(address)))
    except ValueError:
        return False
