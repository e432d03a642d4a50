"""Tests a standby path with a known obstacle: it raises an early warning, and is never used while unproven."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

import wording
from unit.brain_world import Floor
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import Snapshot
from vagus_protocol.messages import LinkState

NAME = "a--b"
DROP = "Tailscale's firewall drops 100.64.0.2; set node attribute disable-linux-cgnat-drop-rule"


class Standby(Floor):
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


def summary(floor: Floor) -> tuple[str, Severity]:
    view = Snapshot(floor.brain, floor.now).whole()
    return view.summary, view.severity


def test_unproven_standby_is_a_warning_while_primary_still_works() -> None:
    floor = Standby()
    assert summary(floor)[1] is Severity.OK
    floor.state, floor.obstacle = LinkState.UNKNOWN, DROP
    floor.run(5)
    text, severity = summary(floor)
    assert severity is Severity.WARNING
    assert "a ↔ b" in text
    [backup] = [path for path in floor.pair(NAME).paths if path.path == "backup"]
    assert (backup.proven, backup.verdict.state, backup.verdict.severity) == (False, "unproven", Severity.WARNING)
    assert backup.unproven.startswith(f"a: {DROP}")
    floor.state, floor.obstacle = LinkState.UP, ""
    floor.run(5)
    assert summary(floor)[1] is Severity.OK


def test_failover_to_unproven_standby_is_held_with_cause_and_fix() -> None:
    floor = Standby()
    floor.state, floor.obstacle = LinkState.DOWN, DROP
    floor.run(5)
    floor.kill("overlay", NAME)
    floor.run(5)
    assert floor.pair(NAME).assigned == "overlay"
    assert not floor.entries("failover")
    assert f"backup {wording.NOT_PROVEN}, because a: {DROP} (" in floor.entries("hold", NAME)[-1].reason


def test_proven_standby_is_used_despite_a_reported_obstacle() -> None:
    floor = Standby()
    floor.obstacle = DROP
    floor.run(5)
    assert summary(floor)[1] is Severity.WARNING
    floor.kill("overlay", NAME)
    floor.run(5)
    assert floor.pair(NAME).assigned == "backup"
