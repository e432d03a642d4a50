"""Computes vagus' lines in /etc/hosts. All other lines are the user's, and their names take precedence."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from vagus_agent.overlay.ranges import in_tailscale_range

HOSTS_FILE: Final = "/etc/hosts"
# Each of vagus' lines ends with this comment. vagus-names.service deletes these lines when it stops.
MARK: Final = "# managed by vagus-names"
_FULL_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}(\.[a-z0-9][a-z0-9-]{0,62})+")


class LocalResolver(NamedTuple):
    """How this machine resolves names without vagus."""

    search_domains: tuple[str, ...]
    host_name: str
    # A DNS server such as Pi-hole passes the entries of /etc/hosts on to its clients.
    serves_dns: bool = False


def search_domains(resolv_conf: str) -> tuple[str, ...]:
    """Return the search domains in order. If several lines list some, the last one counts."""
    lines = [words for words in map(str.split, resolv_conf.splitlines()) if words[:1] in (["search"], ["domain"])]
    return tuple(word.rstrip(".").lower() for word in lines[-1][1:]) if lines else ()


def with_names(text: str, names: Mapping[str, str], resolver: LocalResolver, *, outage: bool) -> str:
    """Return the hosts file `text` with entries for `names`, which maps full MagicDNS names to addresses."""
    others = [line for line in re.findall(r"[^\n]*\n|[^\n]+", text) if not _is_own(line)]
    own = [*_lines(names, _defined_names(others), resolver, outage=outage)]
    separator = "\n" if own and others and not others[-1].endswith("\n") else ""
    return "".join((*others, separator, *own))


def protects(text: str, names: Collection[str]) -> bool:
    """Return whether vagus-names.service maintains the hosts file `text`, or the user has listed all `names` in it."""
    lines = text.split("\n")
    return any(map(_is_own, lines)) or _defined_names(lines).issuperset(names)


def _lines(names: Mapping[str, str], taken: Collection[str], resolver: LocalResolver, *, outage: bool) -> Iterator[str]:
    for name, address in sorted(names.items()):
        if not _is_valid(name, address):
            continue
        short, _, domain = name.partition(".")
        # While Tailscale works, list a name only if DNS gives the same address. For example, if resolv.conf lists
        # the LAN's search domain before the tailnet's, the short name may resolve to a LAN address.
        same_answer = {
            name: domain in resolver.search_domains,
            short: resolver.search_domains[:1] == (domain,) and short != resolver.host_name,
        }
        free = [each for each in same_answer if each not in taken and each != "localhost"]
        if active := [each for each in free if outage or (same_answer[each] and not resolver.serves_dns)]:
            yield f"{address} {' '.join(active)} {MARK}\n"
        elif free:
            yield f"# only while Tailscale is down: {address} {' '.join(free)} {MARK}\n"


def _is_valid(name: str, address: str) -> bool:
    try:
        is_tailscale = "%" not in address and in_tailscale_range(ip_network(ip_address(address)))
    except ValueError:
        return False
    return is_tailscale and _FULL_NAME.fullmatch(name) is not None


def _is_own(line: str) -> bool:
    return line.rstrip().endswith(MARK)


def _defined_names(lines: Iterable[str]) -> set[str]:
    return {name.rstrip(".").lower() for line in lines for name in line.partition("#")[0].split()[1:]}
