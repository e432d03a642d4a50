"""Tests which routes `vagus-agent fall-back` leaves to Tailscale, with the kernel's routes and real pings."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress

import pytest

from contract.fake_tailscaled import NODE, PEER, FakeTailscaled
from contract.netns import Netns
from vagus_agent.diagnostics import fallback_command
from vagus_agent.failover.routing.fallback import ROUNDS
from vagus_agent.failover.routing.layout import OVERRIDE_METRIC, PRIMARY_METRIC

LAN = "192.168.7.0/24"
ON_BACKUP = {(PEER, "tailscale0"), (PEER, "wg-vagus"), (LAN, "wg-vagus")}
ON_TAILSCALE = {(PEER, "tailscale0")}


class StillWaiting(Exception):
    pass


@pytest.fixture
def tailscaled() -> Iterator[FakeTailscaled]:
    """Return a node whose agent has left a peer and its LAN on the backup. Tailscale reaches the peer again."""
    with FakeTailscaled() as tailscaled, closing(Netns()) as backup:
        tailscaled.connect("wg-vagus", backup)
        for netns in (tailscaled.tailnet, backup):
            netns.ip(f"address add {PEER} dev far")
        tailscaled.node.sysctl("net.ipv4.ping_group_range", "0 0")
        own = f"src {NODE} table 5180 proto 118 metric"
        tailscaled.node.ip(
            f"route add {PEER} dev tailscale0 {own} {PRIMARY_METRIC}",
            *(f"route add {to} via 10.88.0.2 dev wg-vagus onlink {own} {OVERRIDE_METRIC}" for to in (PEER, LAN)),
        )
        yield tailscaled


@pytest.fixture
def fall_back(tailscaled: FakeTailscaled, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(fallback_command, "INTERVAL_S", 0.0)
    # The kernel answers a ping between namespaces before the call that sends it returns.
    monkeypatch.setattr(fallback_command, "_PING_TIMEOUT_S", 0.05)

    def run(rounds: str = "." * (ROUNDS + 1)) -> set[tuple[str, str]]:
        """Return the routes that remain. In a round "a" an agent runs, and in a round "x" Tailscale's ping fails."""
        remaining = list(rounds)

        def is_served() -> bool:
            if not remaining:
                raise StillWaiting
            tailscaled.answers["ping"] = {"Err": "timeout" * (remaining[0] == "x")}
            return remaining.pop(0) == "a"

        monkeypatch.setattr(fallback_command.status, "is_served", is_served)
        with suppress(StillWaiting):
            fallback_command.run(tailscaled.settings, print)
        routes = map(str.split, tailscaled.node.ip("route show table 5180").splitlines())
        return {(words[0], words[words.index("dev") + 1]) for words in routes}

    return run


@pytest.mark.parametrize("rounds", ["....", "aaa.aaa...."], ids=["stopped", "crashing"])
def test_traffic_returns_to_a_working_tailscale_while_no_agent_runs(fall_back, rounds: str) -> None:
    assert fall_back(rounds) == ON_TAILSCALE


@pytest.mark.parametrize("rounds", ["xxxxx", "...x...", "...aaaaa...."], ids=["dead", "flapping", "agent is back"])
def test_routes_stay_until_tailscale_has_worked_for_long_enough(fall_back, rounds: str) -> None:
    assert fall_back(rounds) == ON_BACKUP


UNUSABLE = {
    "silent tailscaled": lambda tailscaled: tailscaled.answers.clear(),
    "new address": lambda tailscaled: tailscaled.status.update(Self={"AllowedIPs": ["100.64.0.77/32"]}),
    "only its own pings pass": lambda tailscaled: tailscaled.tailnet.ip("address flush dev far"),
}


@pytest.mark.parametrize("fault", UNUSABLE.values(), ids=UNUSABLE)
def test_routes_stay_if_tailscale_would_lose_the_traffic(tailscaled: FakeTailscaled, fall_back, fault) -> None:
    fault(tailscaled)
    assert fall_back() == ON_BACKUP
