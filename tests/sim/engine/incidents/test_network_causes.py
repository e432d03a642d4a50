"""Tests that the notification and the page name the same, true cause of a network fault."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from sim.engine.assessment.owner_harness import OwnerHarness
from sim.engine.engine_harness import KEY, MemoryOutbox
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.config import NotifyConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.incidents.tense_text import in_the_past
from vagus_controller.views.faults import find_faults
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Access, LinkState, Tailscale

PAIRS = ("a--b", "a--c", "b--c")
LOSSY = {"state": LinkState.DEGRADED, "rtt_s": 0.01, "loss_10s": 0.18, "loss_60s": 0.18}
RUNNING = Tailscale(backend_state="Running")
HUNG = Tailscale(backend_state="", error="tailscaled.sock: tailscaled did not answer in 2 s")
RESTART = "tailscaled does not answer on a. Run `sudo systemctl restart tailscaled` there."


def all_text(fleet: OwnerHarness) -> str:
    incidents = fleet.outbox.incident_views.values()
    texts = [f"{each.title} {each.text}" for each in (*fleet.notifications, *fleet.page.faults)]
    texts += [f"{each.title} {each.why}" for each in incidents]
    return "\n".join((*texts, *(step.text for each in incidents for step in each.timeline))).lower()


def record_link_states(fleet: OwnerHarness, subject: str) -> list[str]:
    """Return a list that gets each change in the link's state. The history has one event for each."""
    states: list[str] = []

    def record(verdicts) -> None:
        states.extend(each.state for each in verdicts if each.subject == subject and [each.state] != states[-1:])

    fleet.outbox.verdicts = record
    return states


# --- every path ---


@pytest.mark.parametrize(
    ("fields", "pairs", "backup"),
    [
        (LOSSY, PAIRS, "the backup loses packets"),
        (LOSSY, PAIRS[:2], "the backup loses packets for a ↔ b and a ↔ c"),
        ({"state": LinkState.DOWN}, PAIRS[:2], "the backup is down for a ↔ b and a ↔ c"),
        ({"blocked_ports": (22,)}, PAIRS, "the backup blocks new connections"),
    ],
    ids=["lossy", "partly lossy", "partly down", "blocked"],
)
def test_each_path_is_named_with_its_own_problem(fields, pairs, backup):
    fleet = OwnerHarness()
    fleet.link_fields = {(pair, "backup"): fields for pair in pairs}
    fleet.cut("overlay")
    fleet.run(90)
    alert = fleet.notifications[-1]
    assert ": the overlay is down across the fleet" in alert.title
    assert "backup" not in alert.title
    assert backup in alert.text.lower()
    assert "no path works for the whole fleet" not in all_text(fleet)
    fleet.link_fields.clear()
    fleet.restore_links()
    fleet.run(200)
    [incident] = fleet.outbox.incident_views.values()
    assert incident.state == "over"
    assert incident.title.startswith("the overlay was down across the fleet")
    assert in_the_past(backup) in incident.why.lower()
    assert "every path is down" not in all_text(fleet)


def test_every_path_is_down_only_while_that_is_so():
    fleet = OwnerHarness()
    fleet.cut("overlay")
    fleet.cut("backup", "a--b", "a--c")
    fleet.run(20)
    fleet.cut("backup")
    fleet.run(60)
    assert "every path is down across the fleet" in fleet.notifications[-1].title
    assert "Every path is down across the fleet" in fleet.page.faults[0].title
    fleet.dead.remove(("b--c", "backup"))
    fleet.run(10)
    [incident] = fleet.outbox.incident_views.values()
    assert "every path" not in f"{incident.title} {incident.why}".lower()
    fleet.restore_links()
    fleet.run(200)
    assert fleet.outbox.incident_views[incident.id].title.startswith("every path was down across the fleet")


# --- loss on a busy machine ---


def test_loss_is_called_loss_while_the_load_comes_and_goes():
    fleet, rng = OwnerHarness(), random.Random(1)
    states = record_link_states(fleet, "a--b/overlay")
    fleet.link_fields["a--b", "overlay"] = LOSSY
    for _ in range(90):
        fleet.extra["a"] = {"system": build.system(cores=2, load1=3.0, runnable=rng.choice((2, 7)))}
        fleet.run(2)
    assert states == ["degraded"]
    assert "between a and b loses packets" in fleet.notifications[0].title
    assert "between a and b loses packets" in fleet.page.faults[0].text
    assert "18% packet loss" in all_text(fleet)
    assert "overloaded" not in all_text(fleet)


def test_slow_link_stays_blamed_on_a_load_that_comes_and_goes():
    fleet = OwnerHarness()
    fleet.link_fields["a--b", "overlay"] = {"rtt_s": 0.01}
    fleet.run(300)
    states = record_link_states(fleet, "a--b/overlay")
    fleet.link_fields["a--b", "overlay"] = {"rtt_s": 0.3}
    for turn in range(30):
        fleet.extra["a"] = {"lag_s": 0.5 * (turn % 2), "system": build.system()}
        fleet.run(4)
    assert states in (["overloaded"], ["slow", "overloaded"])


def test_loss_that_begins_during_a_load_spike_joins_its_incident():
    fleet = OwnerHarness()
    fleet.extra["a"] = {"system": build.system(runnable=40, load1=40.0)}
    fleet.run(60)
    fleet.link_fields["a--b", "overlay"] = LOSSY
    fleet.run(60)
    [incident] = fleet.outbox.incident_views.values()
    assert incident.cause.kind == "load"
    assert "between a and b loses packets" in incident.why


# --- tailscaled ---


@pytest.mark.parametrize("noticed_after_s", [8, 100])
def test_hung_tailscaled_is_named_with_its_fix(noticed_after_s):
    fleet = OwnerHarness()
    fleet.extra = {node: {"tailscale": RUNNING} for node in "abc"}
    fleet.cut("overlay", "a--b", "a--c")
    fleet.run(noticed_after_s)
    fleet.extra["a"] = {"tailscale": HUNG}
    fleet.run(90)
    [fault] = fleet.page.faults
    for advice in (fleet.notifications[-1].text, fault.advice, fleet.pair("a--b").summary.advice):
        assert RESTART in advice
        assert "tailscale status" not in advice
    assert len(fleet.notifications) == 1 + (noticed_after_s > 60)


def test_tailscaled_that_still_carries_traffic_is_not_blamed():
    fleet = OwnerHarness()
    fleet.extra["a"] = {"tailscale": replace(HUNG, error="tailscaled.sock: Permission denied")}
    fleet.link_fields["a--b", "overlay"] = {"since_s": 30.0}
    fleet.cut("overlay", "a--b")
    fleet.run(90)
    assert "restart tailscaled" not in fleet.notifications[-1].text + fleet.page.faults[0].advice


# --- sites ---


class TwoSites:
    """Five nodes at home and five in a cloud. Those in `off` have no power, and those in `hung` no Tailscale."""

    def __init__(self) -> None:
        self.sites = {f"pi{n}": "home" for n in range(1, 6)} | {f"vps{n}": "cloud" for n in range(1, 6)}
        self.outbox, self.now, self.off, self.hung = MemoryOutbox(), 1000.0, set(), set()
        config = build.config(notify=NotifyConfig(channel=PagingHarness.channels))
        self.engine = Engine(config, KEY, "s1", self.outbox, self.now)
        self.engine.on_session(True, "", self.now)
        for node, site in self.sites.items():
            self.send(node, "presence", build.presence(node, *sorted(self.sites.keys() - {node}), site=site))
        self.engine.on_settled(self.now)
        self.run(30)

    def send(self, node, leaf, message) -> None:
        self.engine.on_message(topics.node("test", node, leaf), encode(message), self.now)

    def link(self, node: str, peer: str, path: str):
        is_down = peer in self.off or (path == "overlay" and {node, peer} & self.hung)
        return build.link(peer, path, "down" if is_down else "up")

    def run(self, seconds: int) -> None:
        for _ in range(seconds // 2):
            self.now += 2
            for node in sorted(self.sites.keys() - self.off):
                links = tuple(
                    self.link(node, peer, path) for peer in self.sites if peer != node for path in build.PATHS
                )
                tailscale = HUNG if node in self.hung else RUNNING
                self.send(node, "report", build.report(node, int(self.now), links=links, tailscale=tailscale))
            self.engine.tick(self.now, NOON + self.now)


@pytest.mark.parametrize(
    ("down", "cause", "scope"),
    [(4, "pi1, pi2, pi3 and pi4 are unreachable", "node"), (5, "site home is unreachable (5 nodes)", "site")],
)
def test_page_and_alert_count_the_same_nodes_of_a_site(down, cause, scope):
    fleet = TwoSites()
    fleet.off = {f"pi{number + 1}" for number in range(down)}
    fleet.run(90)
    [notification], [fault] = fleet.outbox.notifications, find_faults(fleet.engine, fleet.now)
    assert notification.title.endswith(cause)
    assert (fault.title.lower(), fault.scope, set(fault.nodes)) == (cause, scope, fleet.off)
    fleet.off.clear()
    fleet.run(120)
    assert [(each.state, each.title) for each in fleet.outbox.incident_views.values()] == [("over", in_the_past(cause))]


# --- lines that several nodes share ---


def advice_for(node, faults):
    [fault] = [each for each in faults if node in each.nodes]
    return fault.advice_by_node.get(node, fault.advice)


def stop_agents(fleet):
    fleet.stop("a", "b")


def report_from_both(suffix="", **fields):
    return lambda fleet: fleet.extra.update({f"{node}{suffix}": fields for node in "ab"})


@pytest.mark.parametrize(
    ("inject", "advice"),
    [
        (stop_agents, "On {}, run `sudo systemctl start vagus-agent`"),
        (report_from_both(system=build.system(runnable=40, load1=40.0)), "Reduce the load on {}."),
        (report_from_both("/observed", drift=("a route was deleted",)), "Check the routes of {}:"),
        (report_from_both(access=Access(state="no-rules")), "shows {} as logged in"),
    ],
    ids=["liveness", "load", "drift", "access"],
)
def test_each_node_with_the_same_fault_has_its_own_advice(inject, advice):
    fleet = OwnerHarness()
    inject(fleet)
    fleet.run(90)
    for node, other in ("ab", "ba"):
        assert advice.format(node) in advice_for(node, fleet.page.faults)
        assert advice.format(other) not in advice_for(node, fleet.page.faults)


def test_each_node_without_tailscale_has_its_own_advice():
    fleet = TwoSites()
    fleet.hung = {"pi1", "vps1"}
    fleet.run(30)
    faults = [each for each in find_faults(fleet.engine, fleet.now) if each.kind == "link"]
    for node in fleet.hung:
        assert f"tailscaled does not answer on {node}." in advice_for(node, faults)
