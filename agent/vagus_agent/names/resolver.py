"""Learns what the fleet's short names mean on this machine without vagus.

The facts are saved, because resolv.conf is incomplete at boot and loses the tailnet's domain when Tailscale stops.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Collection, Sequence
from typing import Final

from msgspec import Struct

from vagus_agent.names import hosts
from vagus_agent.names.magicdns import MagicDnsState

# Seconds to wait for all lookups together. A LAN's name server answers in milliseconds.
_LOOKUPS_S: Final = 2.0
# The number of threads for lookups, so that one silent search domain does not hold up all the others.
_THREADS: Final = 8


class ShortNames(Struct, frozen=True, kw_only=True):
    # Whether the tailnet's search domain came first when Tailscale last worked. None until that has been seen.
    tailnet_is_first: bool | None = None
    # The names that were last looked up, such as "nas.lan.", and those that have an address outside Tailscale.
    asked: tuple[str, ...] = ()
    answered: tuple[str, ...] = ()


def learn(
    known: ShortNames, names: Collection[str], search: Sequence[str], state: MagicDnsState, *, at_start: bool
) -> ShortNames:
    """Return `known`, updated for the current `search` domains. This call may block for `_LOOKUPS_S`."""
    tailnets = {name.partition(".")[2] for name in names}
    others = [domain for domain in search if domain not in tailnets]
    is_working, is_first = state is MagicDnsState.WORKING, known.tailnet_is_first
    if not tailnets.isdisjoint(search) and (is_working or is_first is None):
        is_first = search[0] in tailnets
    # A resolver also tries the bare name, which many home routers answer.
    suffixes = [*(f".{domain}." for domain in others), "."]
    questions = tuple(sorted(hosts.short_name(name) + suffix for name in names for suffix in suffixes))
    # While Tailscale works, ask only once. In an outage the answers decide, so they must be fresh. At boot there is no
    # network yet, and some resolvers then deny every name.
    is_due = questions != known.asked if is_working else not (at_start or asks_tailscale(names, search, state))
    if not is_due:
        return ShortNames(tailnet_is_first=is_first, asked=known.asked, answered=known.answered)
    answers, shorts = _look_up_all(questions), set(map(hosts.short_name, names))
    kept = {name for name in known.answered if name not in answers and hosts.short_name(name) in shorts}
    answered = kept.union(name for name, exists in answers.items() if exists)
    # Some tailnets override the LAN's name server, so only a denial during an outage counts.
    answered.update(name for name in known.answered if is_working and name in questions)
    return ShortNames(tailnet_is_first=is_first, asked=questions, answered=tuple(sorted(answered)))


def asks_tailscale(names: Collection[str], search: Sequence[str], state: MagicDnsState) -> bool:
    """Return whether tailscaled now answers short lookups, or holds them up."""
    is_first = bool(search) and any(name.partition(".")[2] == search[0] for name in names)
    return is_first and state is not MagicDnsState.WITHOUT_NAMES


def tailnet_is_first(known: ShortNames, search: Sequence[str]) -> bool:
    """If the tailnet's domain was never seen in resolv.conf, any other search domain may come before it."""
    return not search if known.tailnet_is_first is None else known.tailnet_is_first


def _look_up_all(names: Sequence[str]) -> dict[str, bool]:
    """Return whether each name has an address outside Tailscale. Names without a clear answer are left out."""
    answers: dict[str, bool] = {}

    def look_up(share: Sequence[str]) -> None:
        for name in share:
            try:
                found = socket.getaddrinfo(name.encode(), None, type=socket.SOCK_STREAM)
            except OSError as error:
                if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA):
                    answers[name] = False
            else:
                answers[name] = any(_is_another_machine(str(each[4][0])) for each in found)

    threads = [threading.Thread(target=look_up, args=[names[n::_THREADS]], daemon=True) for n in range(_THREADS)]
    deadline = time.monotonic() + _LOOKUPS_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return answers.copy()


def _is_another_machine(address: str) -> bool:
    # Filtering name servers answer with a loopback or an unspecified address.
    is_placeholder = address.startswith(("127.", "0.")) or address in ("::", "::1")
    return not (is_placeholder or hosts.is_tailscale_address(address))
