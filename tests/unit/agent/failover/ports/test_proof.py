"""Tests when a TCP port counts as blocked on a path, in virtual time."""

from __future__ import annotations

import random

import msgspec
import pytest

from vagus_agent.failover.ports import proof
from vagus_agent.failover.ports.proof import (
    PathHealth,
    PeerPathHealth,
    PortTarget,
    PortVerifier,
    SavedPort,
    Syn,
    SynOutcome,
)
from vagus_protocol import probe
from vagus_protocol.ports import Answer, Firewall

ETCD = PortTarget("10.118.0.1", "10.118.0.2", 2380)
PATHS = ("overlay", "backup")
FILTERS = [SynOutcome.UNANSWERED, SynOutcome.RESET, SynOutcome.DENIED]


class PortCheckHarness:
    """Simulates the port checks between a node and its peer.

    `silent` holds the paths that drop all packets, and `down` the paths that the prober knows to be dead.
    """

    def __init__(self, *, old_peer: bool = False) -> None:
        self.now = 0.0
        self.proof = PortVerifier((), self.now)
        self.used = [ETCD]
        self.filters: dict[str, SynOutcome] = {}
        self.silent: set[str] = set()
        self.down: set[str] = set()
        self.current = self.route = "overlay"
        self.listening, self.overloaded, self.metered, self.loss = True, False, False, 0.0
        self.refused = self.is_resting = False
        self.sent: list[tuple[float, Syn]] = []
        self.ever_blocked: set[str] = set()
        self._old_peer = old_peer
        self._replies = dict.fromkeys(PATHS, 0.0)
        self._random = random.Random(1)

    def kill_overlay(self) -> None:
        self.silent = self.down = {"overlay"}
        self.current = self.route = "backup"

    def restart(self) -> None:
        stored = msgspec.json.encode(self.proof.to_saved())
        self.proof = PortVerifier(msgspec.json.decode(stored, type=list[SavedPort]), self.now)

    def run(self, seconds: int) -> set[str]:
        """Run for `seconds`, and return the paths that count as blocked at the end."""
        for _ in range(seconds):
            self.now += 1
            self._replies |= {path: self.now for path in PATHS if path not in self.silent}
            health = {
                path: PathHealth(path not in self.down, replied_at, self.loss > 0.15, self.metered and path == "backup")
                for path, replied_at in self._replies.items()
            }
            paths = PeerPathHealth(health, self.current, self.is_resting)
            self.proof.set_targets(self.used, self.current, self.now)
            if syn := self.proof.next_syn(paths, self.now):
                self.sent.append((self.now, syn))
                self.proof.record(syn, *self._result(syn), paths, self.now)
            blocked = set(filter(self.proof.blocked, PATHS))
            self.ever_blocked |= blocked
        return blocked

    def _result(self, syn: Syn) -> tuple[SynOutcome, Answer | None]:
        outcome = self.filters.get(syn.path, SynOutcome.OPEN if self.listening else SynOutcome.RESET)
        if self.silent & {syn.path, self.route} or self.overloaded or self._random.random() < self.loss:
            outcome = SynOutcome.UNANSWERED
        if outcome is SynOutcome.OPEN or self._old_peer or syn.path in self.silent:
            return outcome, None
        return outcome, Answer(
            listening=self.listening, overloaded=self.overloaded, route=self.route, refused=self.refused
        )


@pytest.fixture(params=[False, True], ids=["current peer", "peer of 0.2"])
def pair(request: pytest.FixtureRequest) -> PortCheckHarness:
    harness = PortCheckHarness(old_peer=request.param)
    assert not harness.run(70)
    return harness


@pytest.mark.parametrize("outcome", FILTERS)
@pytest.mark.parametrize("path", PATHS)
def test_path_counts_as_blocked_only_while_a_firewall_filters_the_port(
    pair: PortCheckHarness, path: str, outcome: SynOutcome
) -> None:
    pair.filters = {path: outcome}
    assert pair.run(110) == {path}
    pair.filters = {}
    assert not pair.run(30)
    assert pair.ever_blocked == {path}


@pytest.mark.parametrize("outcome", FILTERS)
def test_port_filtered_on_all_paths_marks_no_path_as_blocked(pair: PortCheckHarness, outcome: SynOutcome) -> None:
    pair.filters = dict.fromkeys(PATHS, outcome)
    pair.run(300)
    pair.kill_overlay()
    pair.run(300)
    assert not pair.ever_blocked


@pytest.mark.parametrize("outcome", FILTERS)
def test_path_no_longer_counts_as_blocked_once_all_paths_filter_the_port(
    pair: PortCheckHarness, outcome: SynOutcome
) -> None:
    pair.filters = {"backup": outcome}
    assert pair.run(110)
    pair.filters["overlay"] = outcome
    assert not pair.run(120)


@pytest.mark.parametrize("outcome", FILTERS)
def test_port_that_is_blocked_on_every_path_is_reported_only_while_it_is_in_use(outcome: SynOutcome) -> None:
    pair = PortCheckHarness()
    pair.filters = dict.fromkeys(PATHS, outcome)
    for used in ([ETCD], [], [ETCD]):
        pair.used = used
        pair.run(120)
        assert pair.proof.filtered() == used
    pair.filters = {}
    pair.run(60)
    assert not pair.proof.filtered()


@pytest.mark.parametrize("closed_on", [["overlay"], PATHS], ids=["backup open", "rules enforced"])
def test_port_that_the_tailnet_closes_is_neither_blocked_nor_reported(closed_on: list[str]) -> None:
    pair = PortCheckHarness()
    pair.run(70)
    pair.filters, pair.refused = dict.fromkeys(closed_on, SynOutcome.UNANSWERED), True
    pair.run(200)
    pair.kill_overlay()
    pair.run(200)
    pair.silent = pair.down = set()
    pair.run(200)
    assert (pair.ever_blocked, pair.proof.filtered(), pair.proof.refused()) == (set(), [], [ETCD])
    pair.filters, pair.refused = {}, False
    pair.run(80)
    assert not pair.proof.refused()


def test_blocked_port_is_released_when_the_peer_reports_that_the_tailnet_closes_it() -> None:
    pair = PortCheckHarness()
    pair.filters = {"overlay": SynOutcome.UNANSWERED}
    assert pair.run(110) == {"overlay"}
    pair.refused = True
    assert not pair.run(30)


def test_stopped_service_is_not_mistaken_for_a_firewall(pair: PortCheckHarness) -> None:
    for seconds in range(1, 150):
        pair.listening = not pair.listening
        pair.run(seconds)
    pair.kill_overlay()
    pair.run(300)
    assert not pair.ever_blocked


@pytest.mark.slow
@pytest.mark.parametrize("loss", [0.1, 0.4])
def test_packet_loss_is_not_mistaken_for_a_firewall_and_does_not_hide_one(pair: PortCheckHarness, loss: float) -> None:
    pair.loss = loss
    pair.run(20_000)
    assert not pair.ever_blocked
    pair.filters = {"backup": SynOutcome.UNANSWERED}
    assert pair.run(900) == {"backup"}


@pytest.mark.slow
@pytest.mark.parametrize("path", PATHS)
def test_undetected_path_outage_is_not_mistaken_for_a_firewall(pair: PortCheckHarness, path: str) -> None:
    for seconds in range(1, 100):
        pair.silent ^= {path}
        pair.run(seconds)
    assert not pair.ever_blocked


@pytest.mark.parametrize("outcome", FILTERS)
def test_a_firewall_is_found_when_the_overlay_is_dead_from_the_start(outcome: SynOutcome) -> None:
    pair = PortCheckHarness()
    pair.kill_overlay()
    pair.filters = {"backup": outcome}
    assert pair.run(30) == {"backup"}


@pytest.mark.parametrize(("cause", "value"), [("overloaded", True), ("route", "overlay")])
def test_overloaded_or_misrouted_peer_is_not_mistaken_for_a_firewall(cause: str, value: object) -> None:
    pair = PortCheckHarness()
    pair.kill_overlay()
    setattr(pair, cause, value)
    assert not pair.run(300)


def test_blocked_port_is_remembered_after_a_restart(pair: PortCheckHarness) -> None:
    pair.filters = {"backup": SynOutcome.UNANSWERED}
    assert pair.run(80)
    pair.listening = False
    assert pair.run(120)
    pair.listening = True
    pair.run(70)
    pair.kill_overlay()
    pair.used = []
    pair.now += 2 * proof.REMEMBER_S
    assert pair.run(1)
    pair.restart()
    assert pair.run(1) == pair.run(300) == {"backup"}


def test_sleeping_pair_starts_no_test_but_finishes_one(pair: PortCheckHarness) -> None:
    pair.filters["backup"], pair.is_resting = SynOutcome.UNANSWERED, True
    pair.sent.clear()
    assert (pair.run(600), pair.sent) == (set(), [])
    pair.is_resting = False
    pair.run(12)
    pair.is_resting = True
    assert pair.run(600) == {"backup"}


def test_unused_ports_are_forgotten(pair: PortCheckHarness) -> None:
    pair.used = []
    pair.now += 86_400
    pair.run(1)
    assert pair.proof.in_use
    pair.run(3600)
    assert not pair.proof.in_use


@pytest.mark.slow
@pytest.mark.parametrize("listening", [True, False])
def test_probes_of_many_ports_stay_within_the_ufw_rate_limit(pair: PortCheckHarness, listening: bool) -> None:
    pair.used, pair.listening = [ETCD._replace(port=2380 + n) for n in range(100)], listening
    pair.run(900)
    assert len({syn for _, syn in pair.sent}) == 2 * proof.MAX_PORTS
    assert all(later - at >= 30 for (at, _), (later, _) in zip(pair.sent, pair.sent[3:], strict=False))


def test_ports_are_rarely_probed_on_a_metered_path_except_after_a_move(pair: PortCheckHarness) -> None:
    pair.metered, pair.sent = True, []
    pair.run(3000)
    pair.proof.retest("backup")
    pair.run(10)
    assert sum(syn.path == "backup" for _, syn in pair.sent) == 11


def test_message_between_agents_can_be_carried_inside_a_large_probe() -> None:
    key = b"k" * 32
    data = probe.enclose(1, 2, b"{}", key)
    packet = probe.unpack(data, key)
    assert isinstance(packet, probe.Packet)
    assert (packet.kind, probe.enclosed(data)) == (probe.Kind.WIDE, b"{}")
    assert not probe.enclosed(probe.pack(packet, key, 1200))


def test_peer_cannot_inject_shell_syntax_into_a_suggested_command() -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"interface": "wg0; true"}, Firewall)
