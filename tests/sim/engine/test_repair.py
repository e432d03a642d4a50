"""Tests when the controller restarts a stuck tailscaled, and what the owner learns of it."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, MemoryOutbox
from sim.engine.repair_harness import HUNG, OFFLINE, RepairHarness
from vagus_controller.config import Window
from vagus_controller.core.commands import Commands
from vagus_controller.core.engine import Engine
from vagus_controller.core.leader.leadership import TAKEOVER_S
from vagus_controller.core.repair.attempts import WINDOW_S
from vagus_controller.core.repair.restarts import ANSWER_S, RECOVERY_S, RETRY_S, STUCK_S
from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.records import Refused
from vagus_controller.views.faults import find_faults
from vagus_protocol.messages import Repair, RestartOutcome, Tailscale

DUE_S = STUCK_S + 10
BY_HAND = "`sudo systemctl restart tailscaled`"
TURN_ON = "`sudo vagus-agent setup --repair-tailscale`"
FAULTS = {"hung": RepairHarness.hang, "no-peers": RepairHarness.forget_peers}
each_fault = pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)


def stuck(**settings) -> RepairHarness:
    fleet = RepairHarness(**settings)
    fleet.hang("a")
    return fleet


def unanswered() -> RepairHarness:
    """Return a fleet in which node a has an order, but has not answered it."""
    fleet = stuck()
    fleet.answer_with = None
    fleet.run(DUE_S)
    assert fleet.desired("a").restart_tailscaled is not None
    return fleet


def repair_lines(fleet: RepairHarness) -> list[tuple[str, str]]:
    """Return the kind and the "Repair" line of each notification that has one."""
    lines = ((each.what, line) for each in fleet.notifications for line in each.text.splitlines())
    return [(what, line) for what, line in lines if line.startswith("Repair: ")]


def pause(fleet: RepairHarness, scope: str = "node", target: str = "a", for_s: float = 3600) -> None:
    fleet.commands.pause(scope, target, fleet.now, who="ann", reason="", for_s=for_s)


def take_over(fleet: RepairHarness) -> None:
    """Replace the controller with one that knows only the broker's retained messages."""
    fleet.outbox.publish(*fleet.engine.leader.presence(online=False))
    retained, fleet.outbox = fleet.outbox.retained, MemoryOutbox()
    fleet.outbox.retained = retained
    fleet.config = replace(fleet.config, name="standby")
    fleet.engine = Engine(fleet.config, KEY, "standby-session", fleet.outbox, fleet.now)
    fleet.commands = Commands(fleet.engine)
    fleet.connect()
    fleet.run(TAKEOVER_S + 4)
    assert fleet.engine.leadership.leads


# --- repairs ---


@each_fault
@pytest.mark.parametrize("nodes", [("a", "b", "c"), ("a", "b")], ids=["three nodes", "two nodes"])
def test_stuck_tailscaled_is_restarted_and_one_notification_reports_it(fault, nodes):
    fleet = RepairHarness(nodes)
    fault(fleet, "a")
    fleet.run(STUCK_S - 4)
    assert (fleet.orders, fleet.pair("a--b").assigned) == ([], "backup")
    assert [view.stuck_tailscaled for view in fleet.outbox.incident_views.values()] == [("a",)]
    fleet.run(120)
    assert (fleet.orders, fleet.states, fleet.pair("a--b").assigned) == (["a"], ["helped"], "overlay")
    assert fleet.desired("a").restart_tailscaled is None
    [entry], [incident] = fleet.entries("restart"), fleet.outbox.incident_views.values()
    assert (entry.who, entry.subject, entry.outcome) == ("vagus", "a", "done: Tailscale carries traffic again")
    assert [each.what for each in fleet.notifications] == ["began", "over"]
    assert fleet.notifications[0].text.startswith("To do: vagus will restart tailscaled on a after 3 min")
    assert incident.repair == "vagus restarted tailscaled on a, and Tailscale carries traffic again."
    assert repair_lines(fleet) == [("over", f"Repair: {incident.repair}")]


def test_node_that_only_monitors_is_repaired_if_it_allows_that():
    fleet = RepairHarness(paths=("overlay",))
    fleet.presence = {node: {"monitor_only": True} for node in fleet.nodes}
    fleet.announce()
    fleet.hang("a")
    fleet.run(DUE_S + 60)
    assert fleet.states == ["helped"]
    assert len(repair_lines(fleet)) == 1


def test_channel_without_recoveries_still_learns_of_the_restart():
    fleet = RepairHarness()
    fleet.channel = replace(fleet.channel, recovery=False)
    fleet.restart_controller()
    fleet.run(10)
    fleet.hang("a")
    fleet.run(DUE_S + 60)
    assert len(repair_lines(fleet)) == 1


def test_restart_is_reported_once_although_another_link_stays_down():
    fleet = stuck()
    fleet.cut("overlay", "a--c")
    fleet.run(DUE_S + 300)
    fleet.restore_links()
    fleet.run(90)
    assert fleet.states == ["helped"]
    assert len(repair_lines(fleet)) == 1


def test_both_nodes_of_a_pair_are_repaired_if_both_hang():
    fleet = stuck(nodes=("a", "b"))
    fleet.hang("b")
    fleet.run(DUE_S + RECOVERY_S + 60)
    assert (fleet.orders, fleet.cut_off) == (["a", "b"], set())


def test_fault_that_clears_starts_the_wait_again():
    fleet = RepairHarness()
    for _ in range(2):
        fleet.hang("a")
        fleet.run(STUCK_S - 20)
        fleet.recover("a")
        fleet.run(6)
    assert fleet.orders == []


# --- what never causes a restart ---


def owner_acts(status: Tailscale, refusal: RestartOutcome, symptom: str = "") -> Callable[[RepairHarness], None]:
    def apply(fleet: RepairHarness) -> None:
        fleet.tailscale["a"] = status
        fleet.cut_off.add("a")
        fleet.set_repair("a", refusal=refusal, symptom=symptom)

    return apply


def access_rules_hide_the_node(fleet: RepairHarness) -> None:
    fleet.forget_peers("a")
    fleet.unlisted |= {("b", "a"), ("c", "a")}


def node_loses_its_coordination_server(fleet: RepairHarness) -> None:
    fleet.forget_peers("a")
    fleet.tailscale["a"] = OFFLINE


def coordination_outage(fault: Callable[[RepairHarness, str], None]) -> Callable[[RepairHarness], None]:
    def apply(fleet: RepairHarness) -> None:
        fault(fleet, "a")
        fleet.tailscale |= {"b": OFFLINE, "c": OFFLINE}

    return apply


def peers_fail_too(fleet: RepairHarness) -> None:
    fleet.forget_peers("a")
    fleet.cut("overlay", "b--c")


def one_peer_still_gets_packets(fleet: RepairHarness) -> None:
    fleet.hang("a")
    fleet.cut_off.clear()
    fleet.cut("overlay", "a--b")


def hangs_with(**repair) -> Callable[[RepairHarness], None]:
    def apply(fleet: RepairHarness) -> None:
        fleet.hang("a")
        fleet.set_repair("a", **repair)

    return apply


def hangs_and(change: Callable[[RepairHarness], object]) -> Callable[[RepairHarness], None]:
    def apply(fleet: RepairHarness) -> None:
        fleet.hang("a")
        fleet.run(20)
        change(fleet)

    return apply


def opt_out(fleet: RepairHarness) -> None:
    fleet.presence["a"] = {"automatic": False}
    fleet.announce()


def open_window(fleet: RepairHarness) -> None:
    fleet.engine.failover.windows.reconfigure((Window(at="* 00:00-23:59", reason="updates", scope="node", target="a"),))


NEVER = {
    "tailscale down": owner_acts(Tailscale(backend_state="Stopped"), RestartOutcome.SWITCHED_OFF),
    "hung after tailscale down": owner_acts(HUNG, RestartOutcome.SWITCHED_OFF, "hung"),
    "logout": owner_acts(Tailscale(backend_state="NeedsLogin"), RestartOutcome.LOGGED_OUT),
    "expired key": owner_acts(Tailscale(backend_state="NeedsLogin", key_expires_s=-5.0), RestartOutcome.LOGGED_OUT),
    "stopped unit": owner_acts(HUNG, RestartOutcome.UNIT_STOPPED, "hung"),
    "line down": owner_acts(HUNG, RestartOutcome.LINE_DOWN, "hung"),
    "outage without a symptom": lambda fleet: fleet.cut_off.add("a"),
    "access rules": access_rules_hide_the_node,
    "node without coordination server": node_loses_its_coordination_server,
    "hung in a coordination outage": coordination_outage(RepairHarness.hang),
    "no peers in a coordination outage": coordination_outage(RepairHarness.forget_peers),
    "peers do not reach each other": peers_fail_too,
    "carries traffic": one_peer_still_gets_packets,
    "not allowed": hangs_with(allowed=False),
    "node has no attempts left": hangs_with(attempts_left=0),
    "node is silent": hangs_and(lambda fleet: fleet.silent.add("a")),
    "peers are silent": hangs_and(lambda fleet: fleet.silent.update("bc")),
    "broker is lost": hangs_and(lambda fleet: fleet.engine.on_session(False, "lost", fleet.now)),
    "node paused": hangs_and(pause),
    "fleet paused": hangs_and(lambda fleet: pause(fleet, "fleet", "")),
    "maintenance window": hangs_and(open_window),
    "automatic = false": hangs_and(opt_out),
}


@pytest.mark.parametrize("situation", NEVER.values(), ids=NEVER)
def test_tailscaled_is_never_restarted(situation):
    fleet = RepairHarness()
    situation(fleet)
    fleet.run(DUE_S + 20)
    assert (fleet.orders, fleet.entries("restart")) == ([], [])


def test_controller_that_hears_few_nodes_restarts_nothing():
    fleet = stuck(nodes=tuple("abcdef"))
    fleet.engine.set_profiles({"b": NodeProfile(site="a")})
    fleet.run(20)
    fleet.silent.update("cdef")
    fleet.cut("backup", *(f"{node}--{peer}" for node in "ab" for peer in "cdef"))
    fleet.run(DUE_S)
    assert (fleet.engine.observer.state, fleet.orders) == ("blind", [])


def test_restart_waits_again_after_a_pause():
    fleet = stuck()
    pause(fleet, for_s=200)
    fleet.run(200 + STUCK_S - 10)
    assert fleet.orders == []
    fleet.run(20)
    assert fleet.orders == ["a"]


def test_owner_is_notified_when_an_announced_restart_will_not_happen():
    fleet = stuck()
    fleet.run(90)
    fleet.tailscale |= {"b": OFFLINE, "c": OFFLINE}
    fleet.run(60)
    update = next(each for each in fleet.notifications if "unrepaired:a" in each.advice)
    assert "no automatic restart" in update.title
    assert BY_HAND in update.text
    assert "coordination server is unreachable" in update.text


# --- limits ---


@pytest.mark.parametrize("interruption", [None, RepairHarness.restart_controller, take_over])
def test_only_one_node_restarts_at_a_time(interruption):
    fleet = stuck()
    fleet.hang("b")
    fleet.answer_with = None
    fleet.run(DUE_S)
    order = fleet.desired("a").restart_tailscaled
    if interruption is not None:
        interruption(fleet)
        assert fleet.desired("a").restart_tailscaled is None
    fleet.run(ANSWER_S - 50)
    fleet.cures = False
    fleet.finish("a", order.id, RestartOutcome.RESTARTED)
    fleet.run(RECOVERY_S - 10)
    assert (fleet.orders, fleet.states) == (["a"], ["restarted"])
    fleet.recover("a")
    fleet.run(10)
    assert (fleet.orders, fleet.states) == (["a", "b"], ["helped", "ordered"])
    assert [entry.outcome.partition(":")[0] for entry in fleet.entries("restart", "a")][-1] == "done"


@pytest.mark.parametrize("interruption", [RepairHarness.restart_controller, take_over])
def test_vagus_gives_up_after_two_attempts(interruption):
    fleet = stuck()
    fleet.cures = False
    fleet.run(2 * (DUE_S + RECOVERY_S) + 40)
    [(what, line)], update = repair_lines(fleet), fleet.notifications[-1]
    assert [each.what for each in fleet.notifications] == ["began", "update"]
    assert (what, "repair failed" in update.title) == ("update", True)
    assert "journalctl -u tailscaled" in line
    assert "vagus has given up" in update.text
    interruption(fleet)
    fleet.run(DUE_S + 20)
    assert (fleet.orders, fleet.states) == (["a", "a"], ["did not help"] * 2)


def test_attempts_count_for_six_hours():
    fleet = stuck()
    fleet.cures = False
    fleet.run(2 * (DUE_S + RECOVERY_S))
    fleet.now += WINDOW_S - 600
    fleet.run(DUE_S + 60)
    assert fleet.orders == ["a"] * 2
    fleet.run(300)
    assert fleet.orders == ["a"] * 3


def test_owner_is_notified_if_tailscaled_stays_down_without_a_symptom():
    fleet = stuck()
    fleet.cures = False
    fleet.run(DUE_S)
    fleet.tailscale["a"] = Tailscale(backend_state="Starting")
    fleet.set_repair("a", symptom="")
    fleet.run(RECOVERY_S + 40)
    assert fleet.states == ["did not help"]
    assert [what for what, _ in repair_lines(fleet)] == ["update"]


def test_refusal_is_notified_with_the_next_step_and_tried_again_later():
    fleet = stuck()
    fleet.answer_with = RestartOutcome.LINE_DOWN
    fleet.run(2 * DUE_S + 20)
    [(_, line)], [entry] = repair_lines(fleet), fleet.entries("restart")
    assert "Check the internet connection of a." in line
    assert entry.outcome.startswith("refused")
    fleet.now += RETRY_S
    fleet.answer_with = RestartOutcome.RESTARTED
    fleet.run(DUE_S + 20)
    assert fleet.states == ["refused", "helped"]


# --- withdrawing an order ---

OBSOLETE = {
    "recovered": lambda fleet: fleet.recover("a"),
    "paused": pause,
    "silent": lambda fleet: fleet.silent.add("a"),
    "coordination outage": lambda fleet: fleet.tailscale.update(b=OFFLINE, c=OFFLINE),
    "controller stops": lambda fleet: fleet.engine.shut_down(fleet.now),
}


@pytest.mark.parametrize("change", OBSOLETE.values(), ids=OBSOLETE)
def test_obsolete_order_is_withdrawn(change):
    fleet = unanswered()
    change(fleet)
    fleet.run(10)
    assert fleet.desired("a").restart_tailscaled is None


def test_order_is_followed_but_not_repeated_after_a_lost_connection():
    """A restart on the controller's own node can break the connection to the broker."""
    fleet = unanswered()
    order = fleet.desired("a").restart_tailscaled
    fleet.engine.on_session(False, "lost", fleet.now)
    fleet.connect()
    assert fleet.desired("a").restart_tailscaled is None
    fleet.finish("a", order.id, RestartOutcome.RESTARTED)
    fleet.run(60)
    assert (fleet.states, len(repair_lines(fleet))) == (["helped"], 1)


def test_unanswered_order_times_out():
    fleet = unanswered()
    fleet.run(ANSWER_S)
    assert (fleet.states, fleet.desired("a").restart_tailscaled) == (["unanswered"], None)


def test_withdrawn_order_that_the_node_had_begun_is_still_followed():
    fleet = unanswered()
    order = fleet.desired("a").restart_tailscaled
    fleet.recover("a")
    fleet.run(6)
    fleet.finish("a", order.id, RestartOutcome.RESTARTED)
    fleet.run(60)
    assert (fleet.states, len(repair_lines(fleet))) == (["helped"], 1)


# --- the alert ---


@pytest.mark.parametrize("repair", [None, Repair(), Repair(allowed=True, attempts_left=2)], ids=["0.6", "off", "on"])
def test_alert_names_the_tailscaled_that_forgot_its_peers(repair):
    fleet = RepairHarness()
    fleet.repair["a"] = repair
    fleet.forget_peers("a")
    fleet.run(90)
    [notification], [fault] = fleet.notifications, find_faults(fleet.engine, fleet.now)
    for advice in (notification.text, fault.advice, fleet.pair("a--b").summary.advice):
        assert "tailscaled on a has forgotten its peers" in advice
        assert (BY_HAND in advice) != bool(repair and repair.allowed)
        assert (TURN_ON in advice) == (repair == Repair())


def test_alert_about_two_stuck_nodes_advises_each_restart_once():
    fleet = stuck()
    fleet.hang("b")
    fleet.run(90)
    [notification] = fleet.notifications
    assert [notification.text.count(f"will restart tailscaled on {node}") for node in "abc"] == [1, 1, 0]


def test_node_is_not_blamed_when_its_only_peer_left_the_tailnet():
    fleet = RepairHarness(("a", "b"))
    fleet.forget_peers("a")
    fleet.tailscale["b"] = OFFLINE
    fleet.run(DUE_S)
    assert fleet.orders == []
    assert not any(BY_HAND in each.text for each in fleet.notifications)


# --- an operator's order ---


def test_operator_restarts_at_once_and_during_a_pause():
    fleet = stuck()
    pause(fleet)
    fleet.run(10)
    view = fleet.commands.restart_tailscaled("a", fleet.now, who="ann", reason="stuck again")
    assert (view.state, view.finished) == ("ordered", False)
    with pytest.raises(Refused, match="one node at a time"):
        fleet.commands.restart_tailscaled("a", fleet.now, who="ann", reason="")
    fleet.run(10)
    [entry] = fleet.entries("restart")
    assert (fleet.states, entry.who, entry.reason) == (["helped"], "ann", "stuck again")


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda fleet: fleet.repair.update(a=None), "nothing about Tailscale"),
        (lambda fleet: fleet.silent.add("a"), "a is not reporting"),
        (lambda fleet: fleet.set_repair("a", allowed=False), TURN_ON),
        (lambda fleet: fleet.set_repair("a", attempts_left=0), "2 attempts in 6 h"),
        (lambda fleet: fleet.set_repair("a", refusal=RestartOutcome.SWITCHED_OFF), "`sudo tailscale up`"),
        (lambda fleet: fleet.recover("a"), "still receives some packets"),
    ],
    ids=["old", "offline", "not allowed", "limit", "tailscale down", "healthy"],
)
def test_operator_is_refused_with_the_reason(change, words):
    fleet = stuck()
    change(fleet)
    fleet.run(20)
    with pytest.raises(Refused, match=words):
        fleet.commands.restart_tailscaled("a", fleet.now, who="ann", reason="")
    assert (fleet.entries("restart"), fleet.desired("a").restart_tailscaled) == ([], None)


def with_kiosks(*kiosks: str) -> RepairHarness:
    fleet = RepairHarness(("a", "b", *kiosks))
    fleet.presence = {node: {"monitor_only": True} for node in kiosks}
    fleet.announce()
    return fleet


def test_cluster_does_not_wait_for_the_restarts_of_monitored_nodes():
    fleet = with_kiosks("k", "l")
    fleet.answer_with = None
    fleet.hang("k")
    fleet.hang("l")
    fleet.run(20)
    fleet.hang("a")
    fleet.run(DUE_S)
    assert fleet.orders == ["k", "a"]
    orders = {node: fleet.desired(node).restart_tailscaled.id for node in fleet.orders}
    fleet.restart_controller()
    for node, states in (("a", ["helped", "ordered"]), ("k", ["helped", "helped"])):
        fleet.finish(node, orders[node], RestartOutcome.RESTARTED)
        fleet.run(10)
        assert fleet.states == states


def test_monitored_node_without_its_coordination_server_does_not_block_a_repair():
    fleet = with_kiosks("k")
    fleet.tailscale["k"] = OFFLINE
    fleet.hang("a")
    fleet.hang("b")
    fleet.run(DUE_S)
    assert fleet.orders == ["a", "b"]
