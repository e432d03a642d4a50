"""Finds the firewall rule that would drop forwarded traffic after a move to the backup."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from vagus_agent.config import Network
from vagus_agent.failover.netfilter.trace import (
    TCP,
    UDP,
    Action,
    FirewallInterface,
    FirewallVerdict,
    Hook,
    Trace,
    TracedPacket,
    address_range,
    trace,
)


class ForwardedFlow(NamedTuple):
    """Traffic that this host forwards between two networks.

    `local` is reached through this host's `interface`. `remote` is on a peer or behind a peer.
    """

    local: Network
    interface: FirewallInterface
    remote: Network


def blocking_rule(
    hooks: tuple[Hook, ...],
    flow: ForwardedFlow,
    primary: FirewallInterface,
    backup: FirewallInterface,
    *,
    inbound: bool,
) -> FirewallVerdict | None:
    """Return the rule that would drop `flow` on the backup path although the flow works on the primary path."""
    for on_primary, on_backup in zip(
        _traces(hooks, flow, primary, inbound), _traces(hooks, flow, backup, inbound), strict=True
    ):
        if rule := _difference(on_primary, on_backup):
            return rule
        if _drops_everything(on_primary):
            # This packet is dropped on the primary path too, so a move would not break anything that works now.
            return None
    return None


def closing_rule(hooks: tuple[Hook, ...], flow: ForwardedFlow, path: FirewallInterface) -> FirewallVerdict | None:
    """Check whether the firewall drops all new connections of `flow` over `path`, in both directions.

    If so, return the rule that drops the inbound connections. Otherwise return None.
    """
    inbound, outbound = (next(_traces(hooks, flow, path, direction)) for direction in (True, False))
    return inbound.verdict if _drops_everything(inbound) and _drops_everything(outbound) else None


def _traces(hooks: tuple[Hook, ...], flow: ForwardedFlow, path: FirewallInterface, inbound: bool) -> Iterator[Trace]:
    """Yield what the firewall would do with a connection's first packet and with its reply, for TCP and then UDP."""
    local, remote = address_range(flow.local), address_range(flow.remote)
    entering = TracedPacket(remote, local, flow.local.version, path, flow.interface)
    leaving = TracedPacket(local, remote, flow.local.version, flow.interface, path)
    request, reply = (entering, leaving) if inbound else (leaving, entering)
    for protocol in (TCP, UDP):
        yield trace(hooks, request._replace(protocol=protocol))
        yield trace(hooks, reply._replace(protocol=protocol, is_reply=True))


def _difference(primary: Trace, backup: Trace) -> FirewallVerdict | None:
    if backup.verdict.action is Action.DROP:
        # The firewall drops the packet on the backup path. That is a problem if the firewall accepts the packet on the
        # primary path. It is also a problem if some ports are open on the primary path and none on the backup path. If
        # both paths have open ports, assume that the ports are the same, because `trace` does not evaluate port
        # numbers.
        if primary.verdict.action is not Action.DROP or (_drops_everything(backup) and not _drops_everything(primary)):
            return backup.verdict
    elif not any(exception.action is Action.DROP and exception.names_interface for exception in primary.exceptions):
        return next(
            (
                exception
                for exception in backup.exceptions
                if exception.action is Action.DROP and exception.names_interface
            ),
            None,
        )
    return None


def _drops_everything(result: Trace) -> bool:
    # A DROP verdict does not cover all packets if an earlier rule accepts some of them, such as those to one port. Such
    # a rule counts only if it is in the same table. In nftables, a packet that one table accepts can still be dropped
    # by another table.
    accepted = any(
        exception.action is Action.ACCEPT and exception.table == result.verdict.table for exception in result.exceptions
    )
    return result.verdict.action is Action.DROP and not accepted
