"""A Hypothesis strategy that generates random `FleetView` objects."""

from __future__ import annotations

from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from vagus_controller.models.views import FleetView

SAMPLES = (samples.healthy(), samples.troubled(), samples.stuck(), samples.quorum_at_risk(), samples.broker_lost())


def with_report_seq(fleet: FleetView, seq: int) -> FleetView:
    """Return the fleet with the sequence number of every report set to `seq`.

    Each sample fleet gets its own number, so that two different reports of a node never look like the same one.
    """
    nodes = tuple(replace(node, report=node.report and replace(node.report, seq=seq)) for node in fleet.nodes)
    return replace(fleet, nodes=nodes)


SNAPSHOTS = tuple(with_report_seq(fleet, seq) for seq, fleet in enumerate(SAMPLES))


@st.composite
def fleets(draw: st.DrawFn) -> FleetView:
    """Draw a fleet view that mixes the sample fleets: each node and pair comes from a random one, or is left out."""
    parts = {}
    for kind in ("nodes", "pairs"):
        versions = zip(*(getattr(snapshot, kind) for snapshot in SNAPSHOTS), strict=True)
        parts[kind] = tuple(
            part for choices in versions if (part := draw(st.sampled_from((None, *choices)))) is not None
        )
    return replace(draw(st.sampled_from(SNAPSHOTS)), **parts)
