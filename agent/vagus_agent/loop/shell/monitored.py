"""Takes the place of `failover.py` on a node that is only monitored."""

from __future__ import annotations

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.links.udp import ProbeSockets
from vagus_protocol.messages import Copies, CopySupport, Report
from vagus_protocol.ports import Answer, Lockouts, Query, TrafficAnswer, TrafficQuery
from vagus_protocol.schemas import prepared


class NoFailover(Component):
    def __init__(self, sockets: ProbeSockets) -> None:
        self._sockets = sockets
        sockets.on_enclosed = self._on_message

    def _on_message(self, peer: str, path: str, payload: bytes) -> None:
        """Answer that no move would cut any traffic. A peer would otherwise repeat its question."""
        with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            message = msgspec.json.decode(
                payload, type=prepared(Query | Answer | TrafficQuery | TrafficAnswer | Lockouts)
            )
            if isinstance(message, TrafficQuery):
                self._sockets.enclose(peer, path, msgspec.json.encode(TrafficAnswer()))

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, copies=Copies(support=CopySupport.OFF))
