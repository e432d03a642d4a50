"""Helpers that show whether copies of packets carry a fleet's traffic, without measuring any time."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator, Sequence
from typing import Any

from vagus_agent.failover.copies.sending import peer_chain
from vagus_agent.failover.copies.table import TABLE
from vagus_lab import fleet
from vagus_lab.fleet import assert_holds, both_ends_use, pair, until
from vagus_lab.harness import Lab, TcpStream, UdpStream
from vagus_lab.harness.hosts import PathName

Pairs = Sequence[tuple[str, str]]


def copies_of(lab: Lab, node: str, peer: str) -> Any:
    """Return what the API shows about the copies that `node` exchanges with `peer`."""
    return next(end for end in pair(lab, node, peer)["copies"]["ends"] if end["node"] == node)


def list_rules_script(peer: str) -> str:
    """Return a shell script that prints the interfaces, and the IPv4 and IPv6 rules that copy packets to `peer`."""
    chains = (f"nft list chain {family} {TABLE} {peer_chain(peer)}" for family in ("ip", "ip6"))
    return "; ".join(("ip -oneline link", *chains))


def rules_copy_from(listing: str, interface: str) -> bool:
    """Return whether packets that leave on `interface` are copied to an existing interface, in both IP versions.

    `listing` is the output of `list_rules_script`. A rule gives the standby's index as the offset of a constant hash.
    """
    existing = re.findall(r"^(\d+): ", listing, re.MULTILINE)
    standbys = re.findall(rf'oifname "{interface}" .* dup to .* offset (\d+)', listing)
    return len(standbys) == 2 and set(standbys) <= set(existing)


@contextlib.contextmanager
def frozen(
    lab: Lab,
    pairs: Pairs | None = None,
    path: PathName = "overlay",
    *,
    copied: Pairs | None = None,
    agents: bool = True,
) -> Iterator[None]:
    """Suspend the controller and, unless `agents` is false, all agents. No route can move until the block ends.

    On entry, `pairs` (default: all) use `path`, and the kernels are ready to copy the packets of `copied` (default:
    `pairs`). On a busy machine that can change at any moment, so it is checked after the processes are suspended.
    """
    pairs = fleet.pairs(lab) if pairs is None else pairs
    ends = [end for a, b in (pairs if copied is None else copied) for end in ((a, b), (b, a))]
    processes = [lab.process(name, "agent") for name in fleet.agents(lab) if agents]
    processes.append(lab.host_with_role("controller").processes["controller"])

    def not_copying() -> list[tuple[str, str]]:
        def rules(node: str, peer: str) -> str:
            return lab[node].run(["sh", "-c", list_rules_script(peer)], check=False).stdout

        return [end for end in ends if not rules_copy_from(rules(*end), lab.interfaces[path])]

    def is_ready() -> bool:
        return both_ends_use(lab, path, pairs) and not not_copying()

    def freeze_if_ready() -> contextlib.ExitStack | None:
        with contextlib.ExitStack() as thaw:
            for process in reversed(processes):
                process.freeze()
                thaw.callback(process.thaw)
            return thaw.pop_all() if is_ready() else None

    with until(lambda: is_ready() and freeze_if_ready(), lambda: f"{pairs} to use {path}, and {not_copying()} to copy"):
        yield
        assert both_ends_use(lab, path, pairs), "a route moved, so the test says nothing about copies"


def last_sent(stream: TcpStream | UdpStream) -> float:
    """Return the monotonic time at which the stream's newest delivered data was sent."""
    return max(item.sent for item in (stream.receipts() if isinstance(stream, TcpStream) else stream.arrivals()))


def assert_arrives(*streams: TcpStream | UdpStream, for_s: float = 0.5) -> None:
    """Wait until each stream delivers data that is sent at least `for_s` seconds from now."""
    since = time.monotonic() + for_s

    def silent() -> list[int]:
        return [number for number, stream in enumerate(streams) if last_sent(stream) < since]

    until(lambda: not silent(), lambda: f"data in the streams at the positions {silent()}")


def assert_blocked(*streams: TcpStream | UdpStream) -> None:
    """Assert that the streams deliver nothing that is sent from now on. Copies would start well within 1 s."""
    since = time.monotonic()
    assert_holds(lambda: all(last_sent(stream) < since for stream in streams), 1.0, "a packet got through")
