"""Tests the choice of a check's stand-in, and the work that it takes in a large fleet."""

from __future__ import annotations

import cProfile
from collections import Counter
from collections.abc import Callable

import pytest

from vagus_controller.core.checks.orders import CheckSurroundings, FleetChecks
from vagus_controller.core.checks.status import CheckOptions
from vagus_lab.offline import messages as build
from vagus_protocol import checks
from vagus_protocol.messages import CheckFailure, CheckOrder, Service

PRINTER = "192.168.1.30:9100"
PRIVATE_PAGE = checks.with_text("http://192.168.1.20/", "Sign in")


class Shops:
    """Nodes are numbers. `targets` has each check's usual node and target. The `refusing` nodes run no check."""

    def __init__(
        self,
        size: int,
        targets: list[tuple[int, str]],
        site_of: Callable[[int], int] = lambda _: 0,
        lan_of: Callable[[int], str] = lambda _: "192.168.1.2",
    ) -> None:
        self.harness, self.size = build.FleetHarness(), size
        self.off: set[int] = set()
        self.refusing: set[int] = set()
        self.without_dns: set[int] = set()
        for node in range(size):
            fields = {"site": f"shop{site_of(node)}", "lan": (lan_of(node),)}
            self.harness.deliver(build.presence(f"n{node:03}", accepts_checks=True, **fields))
            self.harness.seq[f"n{node:03}"] = self.harness.event_seq[f"n{node:03}"] = 0
        around = CheckSurroundings(
            lambda: True, lambda _: None, lambda: None, lambda _: True, lambda _: False, lambda _: b""
        )
        self.checks = FleetChecks(self.harness.fleet, (), "s1", around)
        orders: dict[str, list[CheckOrder]] = {}
        for index, (node, target) in enumerate(targets):
            orders.setdefault(f"n{node:03}", []).append(CheckOrder(name=f"c{index}", target=target))
        self.checks.set(orders, {f"c{index}": CheckOptions(f"c{index}", False) for index in range(len(targets))})
        self.run(2)

    def run(self, reviews: int) -> int:
        """Return the most function calls that one review has made."""
        most = 0
        for _ in range(reviews):
            self.harness.now += 10
            for node in set(range(self.size)) - self.off:
                self._report(node)
            with cProfile.Profile() as profile:
                self.checks.tick(self.harness.now)
            most = max(most, sum(each.callcount for each in profile.getstats()))
        return most

    def _report(self, node: int) -> None:
        name, failure = f"n{node:03}", CheckFailure.NOT_ALLOWED * (node in self.refusing)
        services = tuple(
            Service(name=each.name, ok=not failure, failure=failure, order=checks.revision(each))
            for each in self.checks.for_node(name).orders or ()
        )
        self.harness.report(name, services=services, dns=node not in self.without_dns)
        self.context = self.checks.context(self.harness.fleet.nodes[name].report, self.harness.now)

    @property
    def states(self) -> list[tuple[int, str]]:
        return [(int(each.node[1:]), each.state) for each in self.checks.statuses(self.harness.now)]


@pytest.mark.parametrize("target", [PRIVATE_PAGE, "ping://192.168.1.20"])
def test_check_moves_on_until_a_node_may_run_it(target: str) -> None:
    shops = Shops(8, [(0, target)])
    shops.off, shops.refusing = {0}, {1, 2, 3, 4, 5, 6}
    shops.run(7)
    assert shops.context.unwatched == {"n000": ("c0",)}
    shops.run(8)
    assert (shops.states, shops.context.unwatched) == ([(7, "up")], {})


def test_check_that_every_node_refuses_stays_on_one_and_runs_once_it_is_allowed() -> None:
    shops = Shops(3, [(0, PRIVATE_PAGE)])
    shops.off, shops.refusing = {0}, {1, 2}
    shops.run(10)
    for _ in range(5):
        shops.run(1)
        assert shops.states == [(2, "not-allowed")]
    shops.refusing = {1}
    shops.run(1)
    assert shops.states == [(2, "up")]


def test_usual_node_gets_a_refused_check_back_at_once() -> None:
    shops = Shops(2, [(0, PRIVATE_PAGE)])
    shops.off, shops.refusing = {0}, {1}
    shops.run(10)
    shops.off = set()
    shops.run(2)
    assert shops.states == [(0, "up")]


@pytest.mark.parametrize(("other", "stand_in"), [(1, 2), (3, 3)], ids=["refuses", "allows"])
def test_first_stand_in_is_chosen_by_the_results_of_other_private_pages(other: int, stand_in: int) -> None:
    shops = Shops(4, [(0, PRIVATE_PAGE), (other, PRIVATE_PAGE)])
    shops.off, shops.refusing = {0}, {1}
    runners = set()
    for _ in range(10):
        shops.run(1)
        runners.add(shops.states[0][0])
    assert runners == {0, stand_in}


def test_stand_in_is_in_the_network_of_the_target_and_can_look_up_its_name() -> None:
    shops = Shops(4, [(0, PRINTER), (0, "https://example.org/")], lan_of=lambda node: f"192.168.{node // 3}.2")
    shops.off, shops.without_dns = {0}, {1}
    shops.run(10)
    assert shops.states == [(3, "up"), (2, "up")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("site_size", "per_node", "off", "target", "up"),
    [
        (1, 1, 100, PRINTER, 156),
        (1, 1, 400, "https://example.org/", 256),
        (500, 1, 400, PRINTER, 256),
        (500, 1, 499, PRINTER, 32),
        (500, 32, 8, PRINTER, 256),
    ],
    ids=["no neighbours", "public target", "one site", "one node left", "full nodes"],
)
def test_review_of_a_large_fleet_takes_few_calls(site_size: int, per_node: int, off: int, target: str, up: int) -> None:
    shops = Shops(500, [(index // per_node, target) for index in range(256)], lambda node: node // site_size)
    shops.off = set(range(off))
    # The takeover ranks the nodes for each check. After it, the work grows only with the sum of nodes and checks.
    assert shops.run(8) < 4 * 500 * 256
    assert shops.run(1) < 100 * (500 + 256)
    load = Counter(node for node, state in shops.states if state == "up")
    assert load.total() == up
    assert max(load.values()) <= checks.MAX_CHECKS_PER_NODE
