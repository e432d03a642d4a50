"""Limits what a node that joined with a shared join line can say about itself.

Anyone who sees such a line can add a node, so that node's messages get less trust. Whatever it sends, it stays a
monitored node at the addresses with which it joined: it gets no backup, relays nothing, and has no say about the
cluster. A join line of its own lifts these limits.
"""

from __future__ import annotations

from msgspec.structs import replace

from vagus_controller.core.fleet.facts import JoinRecord
from vagus_protocol.messages import Member, Presence, Report
from vagus_protocol.path_names import OVERLAY


def limit_member(member: Member, record: JoinRecord) -> Member:
    on_path = tuple(address for address in member.paths.get(OVERLAY, ()) if address in record.addresses)
    return replace(member, addresses=record.addresses, paths={OVERLAY: on_path}, tunnels={}, subnets=())


def limit_presence(presence: Presence, record: JoinRecord) -> Presence:
    return replace(
        presence,
        addresses=record.addresses,
        paths=tuple(replace(path, relay=False) for path in presence.paths if path.name == OVERLAY),
        peers=tuple(replace(peer, paths=(OVERLAY,)) for peer in presence.peers if OVERLAY in peer.paths),
        etcd_member=False,
        lan=(),
        monitor_only=True,
    )


def limit_report(report: Report) -> Report:
    """Return the report without its claims about the cluster, or the same object if it has none."""
    if report.etcd is None and report.kubernetes is None and not report.pods and not report.relayed:
        return report
    return replace(report, etcd=None, kubernetes=None, pods=(), relayed=())


def exceeds_limits(presence: Presence) -> bool:
    """Return whether the node announces etcd or failover, which its owner would then wrongly rely on."""
    return presence.online and (presence.etcd_member or not presence.monitor_only)
