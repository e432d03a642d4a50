"""Builds the nftables rules that let most packets of a fast flow skip all other rules.

On a healthy path, the other rules only renew timers, which takes about ten set operations for each packet. A sample of
a flow's packets renews them just as well. Each flow is sampled separately, so a bulk transfer cannot hide a slow flow.
Twins never skip a rule, and neither do the packets of a flow that is being copied.
"""

from __future__ import annotations

from typing import Final

from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.nft_sets import TimedSet
from vagus_agent.failover.copies.packets import PacketFields

# One sample for each tick of a kernel with HZ=250. The timers of nftables sets are no finer than that tick.
_SAMPLES_PER_S: Final = 250
# After a pause, this many packets in a row are samples.
_BURST_PACKETS: Final = 10
_FLOW_KEPT_MS: Final = 1000


class SamplingRules:
    def __init__(self, fields: PacketFields) -> None:
        self._fields = fields
        self._has_ports, self._flow = fields.flow_keys()[0]
        # A forwarded packet passes both the receiving and the sending rules, so each direction needs its own set.
        self._incoming = TimedSet("rate-in", self._flow, _FLOW_KEPT_MS)
        self._outgoing = TimedSet("rate-out", self._flow, _FLOW_KEPT_MS)
        self._copied = TimedSet("copied", self._flow, _FLOW_KEPT_MS)
        self.sets = (self._incoming, self._outgoing, self._copied)

    def skip_incoming(self) -> bytes:
        return self._is_surplus(self._incoming) + nft.verdict(nft.ACCEPT)

    def skip_outgoing(self) -> bytes:
        return self._is_surplus(self._outgoing) + self._copied.lacks(self._flow) + nft.verdict(nft.ACCEPT)

    def note_copied(self) -> bytes:
        """Return the rule that turns off sampling for the flow of an outgoing packet."""
        return self._has_ports + self._copied.renew(self._flow)

    def _is_surplus(self, rates: TimedSet) -> bytes:
        too_fast = rates.exceeds_packets(self._flow, _SAMPLES_PER_S, _BURST_PACKETS)
        return self._fields.is_unmarked() + self._has_ports + too_fast
