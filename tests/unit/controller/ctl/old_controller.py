"""Imitates the responses of an older controller."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec

from browser import samples
from vagus_controller.ctl.client import decode
from vagus_controller.models.views import FleetView

RECORDED_0_3 = Path(__file__).parents[3] / "contract" / "surface" / "0.3.json"


def from_release_0_3(fleet: FleetView) -> FleetView:
    """Return the fleet as vagusctl would decode it from a 0.3 controller, whose views have fewer fields."""
    schemas = json.loads(RECORDED_0_3.read_text())["schemas"]

    def strip(views: list[dict[str, Any]], schema: str) -> list[dict[str, Any]]:
        known = {name.rstrip("?") for name in schemas[schema]["fields"]}
        for view in views:
            for name in view.keys() - known:
                del view[name]
        return views

    document = json.loads(msgspec.json.encode(samples.rated(fleet)))
    strip([document], "FleetView")
    strip([document["quorum"]], "QuorumView")
    strip(document["quorum"]["members"], "MemberView")
    strip(document["nodes"], "NodeView")
    for pair in strip(document["pairs"], "PairView"):
        for path in strip(pair["paths"], "PathView"):
            strip(path["ends"], "LinkEnd")
    return decode(json.dumps(document).encode(), FleetView)
