"""How serious the state of a pair or a node is for the fleet's traffic.

A link's verdict describes that link alone, so a dead link is always critical. For the operator, critical means that
traffic is lost: a dead path that carries none is a warning.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.models.records import Severity
from vagus_controller.models.views import NodeView, PairView, PathView
from vagus_protocol.messages import System

_GONE: Final = ("node down", "offline")
_HOT: Final = ("high-temperature", "thermal-throttling")


def is_cut_off(pair: PairView) -> bool:
    """Return whether the pair's traffic uses a dead path, or all of its paths are dead."""
    dead = [path.path for path in pair.paths if path.unusable]
    return any(path in pair.observed for path in dead) or 0 < len(dead) == len(pair.paths)


def path_severity(pair: PairView, path: PathView) -> Severity:
    return Severity.WARNING if path.unusable and not is_cut_off(pair) else path.verdict.severity


def current_system(node: NodeView) -> System | None:
    """Return the node's machine figures, or None if the node is gone and its last figures are out of date."""
    return None if node.report is None or node.liveness.state in _GONE else node.report.system


def is_hot(node: NodeView) -> bool:
    """Return whether the controller has found the node too hot, by the thresholds that apply to it."""
    return node.machine is not None and node.machine.state in _HOT
