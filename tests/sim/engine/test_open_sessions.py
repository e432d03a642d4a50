"""Tests that a move for poor quality does not reset a Tailscale SSH or `tailscale serve` session."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.config import QualityConfig
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.views.explain import explain_pair
from vagus_protocol.messages import Link, LinkState, Unprotected, UnprotectedCode

LOSSY = {"state": LinkState.DEGRADED, "loss_10s": 0.19, "loss_60s": 0.19}


class ImpairedFleet(PagingHarness):
    """Three nodes that confirm every move. `overlay` maps a pair to the fields that both ends report for Tailscale."""

    def __init__(self, **failover: Any) -> None:
        self.overlay: dict[str, dict[str, Any]] = {}
        super().__init__(**failover)

    def links(self, node: str) -> tuple[Link, ...]:
        def fields(link: Link) -> dict[str, Any]:
            return self.overlay.get("--".join(sorted((node, link.peer))), {}) if link.path == "overlay" else {}

        return tuple(replace(link, **{"rtt_s": 0.02, **fields(link)}) for link in super().links(node))

    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds / TICK_S)):
            super().run(TICK_S)
            self.answer()

    def open_session(self, client: str, server: str, port: int = 22) -> str:
        """Return the session's description."""
        session = Unprotected(code=UnprotectedCode.TAILSCALE_SESSION, peer=server, ports=(port,))
        self.extra[client] = {"unprotected": (session,)}
        return unprotected_text.session(UnprotectedAt(client, session))


@pytest.mark.parametrize(("client", "server", "port"), [("a", "c", 22), ("c", "a", 443)])
def test_lossy_pair_stays_until_its_session_ends_and_other_pairs_move(client: str, server: str, port: int) -> None:
    fleet = ImpairedFleet()
    session = fleet.open_session(client, server, port)
    fleet.overlay = {"a--c": LOSSY, "b--c": LOSSY}
    assert "sudo vagusctl approve a--c" in "".join(fleet.collect_notifications(90))
    assert [fleet.assignment(node, "c").path for node in "ab"] == ["overlay", "backup"]
    [held] = (check for check in explain_pair(fleet.engine, "a--c", fleet.now) if check.what == "approval")
    assert held.result == "block"
    assert session in held.text
    fleet.extra.clear()
    fleet.run(10)
    assert fleet.assignment("a", "c").path == "backup"


def test_slow_pair_stays_although_moves_for_quality_are_automatic() -> None:
    fleet = ImpairedFleet(quality=QualityConfig(mode="auto"))
    fleet.open_session("a", "c")
    fleet.run(200)
    fleet.overlay = {"a--c": {"rtt_s": 0.5}}
    fleet.run(60)
    assert (fleet.assignment("a", "c").path, fleet.engine.failover.recommended()) == ("overlay", [("a", "c")])


@pytest.mark.parametrize("cause", ["dead path", "approval"])
def test_pair_with_a_session_still_moves(cause: str) -> None:
    fleet = ImpairedFleet()
    fleet.open_session("a", "c")
    fleet.overlay = {"a--c": LOSSY}
    fleet.run(45)
    if cause == "approval":
        fleet.commands.approve("a--c", fleet.now, who="ops", reason="")
    else:
        fleet.overlay = {"a--c": {"state": LinkState.DOWN}}
    fleet.run(2)
    assert fleet.assignment("a", "c").path == "backup"


def test_session_that_opens_while_its_pair_waits_in_a_plan_is_not_reset() -> None:
    fleet = ImpairedFleet()
    fleet.overlay = {"a--c": LOSSY, "b--c": LOSSY}
    for _ in range(round(60 / TICK_S)):
        PagingHarness.run(fleet, TICK_S)
        if waiting := fleet.engine.situation(fleet.now).planned:
            break
    [(client, server)] = waiting
    fleet.open_session(client, server)
    fleet.report()
    fleet.run(30)
    assert fleet.assignment(client, server).path == "overlay"
