"""Tests that the controller keeps no pair on a backup that drops traffic which Tailscale would carry."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import ControllerHarness
from vagus_controller.config import QualityConfig
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.views.explain import explain_pair
from vagus_protocol.messages import Access, AccessState, LinkState, PodLink, PodNetwork, Report, Unprotected
from vagus_protocol.messages import UnprotectedCode as Code

NAME, PAIR = "a--b", ("a", "b")
# A return takes one tick to decide and one to confirm.
RETURN_S = 2 * TICK_S
STAYS = {
    *(Code.MASQUERADED, Code.TRANSLATED, Code.TAILSCALE_SESSION),
    *(Code.NAMES_UNPROTECTED, Code.NAMES_ELSEWHERE, Code.TAILSCALE_DNS),
}


def finding(code, **fields):
    return lambda report: replace(report, unprotected=(Unprotected(code=code, **fields),))


def access(state, **fields):
    return lambda report: replace(report, access=Access(state=state, **fields))


def pods(**fields):
    network = PodNetwork(network="10.42.0.0/16", subnet="10.42.1.0/24", backend="vxlan", **fields)
    return lambda report: replace(report, pods=(network,))


def links(*paths, **fields):
    return lambda report: replace(
        report, links=tuple(replace(link, **fields) if link.path in paths else link for link in report.links)
    )


def lossy_tailscale(report):
    measured = links("overlay", "backup", since_s=600.0, rtt_s=0.02, jitter_s=0.001, loss_10s=0.0, loss_60s=0.0)
    return links("overlay", state=LinkState.DEGRADED, loss_10s=0.2, loss_60s=0.2)(measured(report))


BOUND = finding(Code.BOUND_SERVICE, ports=(80,))
# Each case changes the reports of node a, and says whether the pair a--b then returns early.
OBSTACLES = {
    **{code.value: (finding(code, peer="b"), code not in STAYS) for code in Code},
    "code of a later release": (finding("new"), True),
    "finding about another peer": (finding(Code.PEER_REFUSED, peer="c"), False),
    "finding about another backup": (finding(Code.FORWARDING_BLOCKED, path="lte"), False),
    "router outside the fleet": (finding(Code.SUBNET_ROUTE), False),
    "no access rules": (access(AccessState.NO_RULES), True),
    "unknown access rules": (access(AccessState.ENFORCED, unknown_rules=1), True),
    "same access rules": (access(AccessState.ENFORCED), False),
    "pods not routed": (pods(risks=("pods-not-routed",)), True),
    "pods down": (pods(links=(PodLink(peer="b", subnet="10.42.2.0/24", state="down"),)), True),
    "pods up": (pods(links=(PodLink(peer="b", subnet="10.42.2.0/24", state="up"),)), False),
    "blocked port": (links("backup", blocked_ports=(80,)), True),
    "narrow backup": (links("backup", large_lost_s=20.0), True),
    "obstacle on the backup": (links("backup", obstacles=("rp-filter",)), True),
    "obstacle on both paths": (links("overlay", "backup", obstacles=("ports-unreachable",)), False),
}


class Fleet(ControllerHarness):
    """A fleet with the shipped hold time. `changes` maps a node to a function that changes its reports."""

    def __init__(self, changes=None, **failover):
        self.changes = changes or {}
        super().__init__(**{"failback_hold_s": 60.0, **failover})

    def receive(self, node, leaf, message):
        if isinstance(message, Report) and node in self.changes:
            message = self.changes[node](message)
        super().receive(node, leaf, message)

    @property
    def path(self):
        return self.assignment(*PAIR).path

    def fail_over(self):
        self.cut("overlay", NAME)
        self.run(3)

    def recover(self):
        self.restore_links()
        self.run(RETURN_S)


@pytest.mark.parametrize("case", OBSTACLES)
def test_pair_returns_at_once_only_if_the_backup_drops_traffic(case):
    change, returns = OBSTACLES[case]
    fleet = Fleet({"a": change})
    fleet.fail_over()
    assert fleet.path == "backup", "a part of the traffic is better than none"
    fleet.recover()
    assert fleet.path == ("overlay" if returns else "backup")


def test_obstacle_that_appears_at_the_other_end_during_the_wait_ends_it():
    fleet = Fleet()
    fleet.fail_over()
    fleet.recover()
    fleet.changes["b"] = BOUND
    fleet.run(RETURN_S)
    assert fleet.path == "overlay"


@pytest.mark.parametrize("change", [BOUND, OBSTACLES["blocked port"][0]], ids=["bound server", "blocked port"])
@pytest.mark.parametrize("max_moves", [200, 3])
def test_pair_uses_a_flapping_tailscale_whenever_it_works(change, max_moves):
    fleet = Fleet({"a": change}, max_moves=max_moves)
    for _ in range(5):
        fleet.fail_over()
        fleet.recover()
        assert fleet.path == "overlay"
    assert fleet.engine.failover.damping.flaps(PAIR, fleet.now).left_s


def test_return_that_another_outage_interrupts_causes_no_backoff():
    fleet = Fleet({"a": BOUND})
    fleet.fail_over()
    fleet.restore_links()
    fleet.run(TICK_S, answering=False)
    assert fleet.assignment(*PAIR).trial
    fleet.cut("overlay", NAME)
    fleet.run(3, answering=False)
    fleet.run(TICK_S)
    assert fleet.path == "backup"
    fleet.recover()
    assert fleet.path == "overlay"


def test_return_that_fails_on_a_working_path_is_not_repeated_at_once():
    fleet = Fleet({"a": BOUND})
    fleet.fail_over()
    fleet.trial_response["a"] = "failed"
    fleet.recover()
    fleet.run(5)
    assert len(fleet.entries("failback", NAME)) == 1


@pytest.mark.parametrize(("code", "path"), [(Code.BOUND_SERVICE, "overlay"), (Code.TAILSCALE_SSH, "backup")])
def test_only_a_certain_drop_counts_for_more_than_a_lossy_tailscale(code, path):
    fleet = Fleet({"a": finding(code)})
    fleet.fail_over()
    fleet.changes = {"a": lambda report: lossy_tailscale(finding(code)(report)), "b": lossy_tailscale}
    fleet.recover()
    assert fleet.path == path


@pytest.mark.parametrize(("code", "path"), [(Code.BOUND_SERVICE, "overlay"), (Code.TAILSCALE_SSH, "backup")])
def test_pair_leaves_a_lossy_tailscale_only_for_a_backup_without_a_certain_drop(code, path):
    fleet = Fleet(quality=QualityConfig(mode="auto", for_s=2.0, most_share=1.0))
    fleet.changes = {"a": lambda report: lossy_tailscale(finding(code)(report)), "b": lossy_tailscale}
    fleet.run(15)
    assert fleet.path == path
    assert not fleet.entries("failback")


def test_operators_switchover_wins():
    fleet = Fleet({"a": BOUND})
    fleet.plan("ops", pairs=(NAME,), path="backup")
    fleet.run(5)
    assert fleet.path == "backup"


def test_pause_wins_and_does_not_count_as_a_failed_failover():
    fleet = Fleet({"a": BOUND})
    fleet.fail_over()
    fleet.commands.pause("fleet", "", fleet.now, who="ops", reason="work", for_s=600)
    fleet.recover()
    assert fleet.path == "backup"
    assert fleet.engine.failover.waiting(PAIR).guard == GuardName.PAUSE
    assert not fleet.engine.failover.stuck()
    assert any("without a wait" in check.text for check in explain_pair(fleet.engine, NAME, fleet.now))


def test_page_promises_no_wait():
    fleet = Fleet({"a": BOUND})
    fleet.fail_over()
    assert "as soon as" in fleet.pair(NAME).summary.next


def test_scheduled_drill_skips_the_pairs_whose_backup_drops_traffic():
    fleet = Fleet({"a": BOUND})
    fleet.commands.scheduled_drill(fleet.now)
    fleet.run(30)
    states = {entry.pair: entry.state for entry in fleet.engine.drills.views(fleet.now)[0].pairs}
    assert states == {"a--b": "skipped", "a--c": "skipped", "b--c": "ok"}
