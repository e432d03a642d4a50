"""A Hypothesis strategy that generates random `FleetView` objects."""

from __future__ import annotations

from hypothesis import strategies as st
from msgspec.structs import replace

from browser import samples
from vagus_controller.models.views import FleetView

SAMPLES = (samples.calm(), samples.bad_hour(), samples.stuck(), samples.one_from_loss(), samples.blind())


def reported(fleet: FleetView, seq: int) -> FleetView:
    """Return the fleet with `seq` in every report, so that different reports never share a sequence number."""
    nodes = tuple(replace(node, report=node.report and replace(node.report, seq=seq)) for node in fleet.nodes)
    return replace(fleet, nodes=nodes)


PICTURES = tuple(reported(fleet, seq) for seq, fleet in enumerate(SAMPLES))


@st.composite
def fleets(draw: st.DrawFn) -> FleetView:
    """Draw a fleet view with a subset of the sample nodes and pairs, each taken from a random sample."""
    parts = {}
    for kind in ("nodes", "pairs"):
        versions = zip(*(getattr(picture, kind) for picture in PICTURES), strict=True)
        parts[kind] = tuple(part for of in versions if (part := draw(st.sampled_from((None, *of)))) is not None)
    return replace(draw(st.sampled_from(PICTURES)), **parts)
