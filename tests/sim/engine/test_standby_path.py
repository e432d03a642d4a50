"""Tests a backup path on which an agent has found an obstacle, such as a firewall rule that drops packets.

The obstacle raises a warning even while the primary path works. Whether traffic may move to the backup depends only on
whether probes get through.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from sim.engine.engine_harness import ControllerHarness
from support import wording
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.messages import LinkState

PAIR_NAME = "a--b"
DROP_OBSTACLE = "Tailscale's firewall drops 100.64.0.2; set node attribute disable-linux-cgnat-drop-rule"


class StandbyHarness(ControllerHarness):
    """A fleet in which the backup between a and b has `state` at both ends, and node a reports `obstacle`."""

    state = LinkState.UP
    obstacle = ""

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(
            replace(
                link,
                state=self.state,
                proven_s=0.1 if self.state is LinkState.UP else None,
                obstacle=self.obstacle if node == "a" else "",
            )
            if {node, link.peer} == {"a", "b"} and link.path == "backup"
            else link
            for link in super().links(node)
        )


def summary(harness: ControllerHarness) -> tuple[str, Severity]:
    view = EngineSnapshot(harness.engine, harness.now).full_view()
    return view.summary, view.severity


def test_blocked_backup_is_a_warning_while_primary_still_works() -> None:
    harness = StandbyHarness()
    assert summary(harness)[1] is Severity.OK
    harness.state, harness.obstacle = LinkState.UNKNOWN, DROP_OBSTACLE
    harness.run(5)
    text, severity = summary(harness)
    assert severity is Severity.WARNING
    assert all(part in text for part in ("between a and b", DROP_OBSTACLE))
    [backup] = [path for path in harness.pair(PAIR_NAME).paths if path.path == "backup"]
    assert (backup.proven, backup.verdict.state, backup.verdict.severity) == (False, "unproven", Severity.WARNING)
    assert backup.unproven.endswith(f"a reports: {DROP_OBSTACLE}")
    harness.state, harness.obstacle = LinkState.UP, ""
    harness.run(5)
    assert summary(harness)[1] is Severity.OK


def test_pair_is_not_moved_to_a_blocked_backup_and_the_reason_is_recorded() -> None:
    harness = StandbyHarness()
    harness.state, harness.obstacle = LinkState.DOWN, DROP_OBSTACLE
    harness.run(5)
    harness.cut("overlay", PAIR_NAME)
    harness.run(5)
    assert harness.pair(PAIR_NAME).assigned == "overlay"
    assert not harness.entries("failover")
    reason = harness.entries("hold", PAIR_NAME)[-1].reason
    assert reason.endswith(f"backup is also down and {wording.CANNOT_TAKE_OVER}. a reports: {DROP_OBSTACLE}")


def test_working_backup_is_used_despite_a_reported_obstacle() -> None:
    harness = StandbyHarness()
    harness.obstacle = DROP_OBSTACLE
    harness.run(5)
    assert summary(harness)[1] is Severity.WARNING
    harness.cut("overlay", PAIR_NAME)
    harness.run(5)
    assert harness.pair(PAIR_NAME).assigned == "backup"
