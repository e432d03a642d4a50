"""Tests the prediction of which failures the fleet would survive, from the nodes' reports to the answer.

tests/lab/test_homes.py checks these predictions against real failures.
"""

from __future__ import annotations

import io

import pytest
from msgspec.structs import replace
from rich.console import Console

from unit.survival_world import RELAYED, SITES, Homes, troubled
from vagus_controller.core.commands import Commands
from vagus_controller.ctl import survival_tables
from vagus_controller.views.snapshot import Snapshot
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import ControllerPresence, KubernetesNode, PodNetwork


def risks(homes: Homes, name: str) -> dict[str, tuple[str, ...]]:
    return {each.code: each.pairs for each in homes.scenario(name).risks}


def test_the_reference_fleet_survives_each_failure() -> None:
    homes = Homes().run()
    view = homes.survival()
    assert (view.answer, view.notes) == ("yes", ())
    assert [(each.title, each.pairs.left, each.pods.left, each.quorum.left) for each in view.scenarios] == [
        ("Tailscale fails", 10, 10, 3),
        ("vps fails", 6, 6, 3),
        ("Site a fails", 3, 3, 2),
        ("Site b fails", 6, 6, 2),
        ("Site c fails", 6, 6, 2),
    ]
    assert risks(homes, "vps") == {"backup-lost": RELAYED, "controller-lost": ()}
    assert risks(homes, "overlay") == risks(homes, "a") == {}


def test_pair_without_proven_backup_is_lost_only_if_tailscale_fails() -> None:
    homes = Homes()
    homes.kill("backup", "a2--b1")
    found = homes.run().scenario("overlay")
    assert (found.answer, found.lost_pairs, found.lost_pod_pairs) == ("partly", ("a2--b1",), ("a2--b1",))
    assert (found.pairs.left, found.pods.left, found.quorum_kept) == (9, 9, True)
    assert "vagusctl why a2--b1" in found.risks[0].remedy
    assert {each.answer for each in homes.survival().scenarios[1:]} == {"yes"}


@pytest.mark.parametrize("defect", [{"large_lost_s": 30.0}, {"blocked_ports": (2380,)}, {"proven_s": 600.0}])
def test_backup_that_passes_only_probes_does_not_count_for_survival(defect: dict) -> None:
    homes = Homes()
    homes.links["a1--b1", "backup"] = defect
    assert risks(homes.run(), "overlay") == {"unproven": ("a1--b1",)}


@pytest.mark.parametrize(("dead", "kept"), [(["a1--b1", "a1--c1"], True), (["a1--b1", "a1--c1", "b1--c1"], False)])
def test_quorum_needs_one_member_that_reaches_a_majority(dead: list[str], kept: bool) -> None:
    homes = Homes()
    homes.kill("backup", *dead)
    found = homes.run().scenario("overlay")
    assert (found.quorum_kept, found.answer) == (kept, "partly" if kept else "no")


@pytest.mark.parametrize("second_relay", [False, True])
def test_without_tailscale_relayed_pairs_need_a_relay(second_relay: bool) -> None:
    homes = Homes(SITES | ({"vps2": "cloud2"} if second_relay else {}))
    homes.kill("overlay")
    found = homes.run().scenario("vps")
    assert found.lost_pairs == (() if second_relay else RELAYED)
    assert (found.quorum.left, found.controlled) == (3 if second_relay else 2, False)
    if second_relay:
        homes.kill("backup", "b1--vps2")
        assert risks(homes.run(), "vps")["relay"] == ("b1--c1",)


def test_losing_a_site_with_two_of_three_members_loses_quorum() -> None:
    homes = Homes()
    homes.members = ("a1", "a2", "b1")
    view = homes.run().survival()
    assert [each.name for each in view.scenarios if each.answer == "no"] == ["a"]
    assert view.summary == "No. The fleet would not survive the loss of site a."


def test_with_one_member_down_losing_another_site_is_not_survivable() -> None:
    homes = Homes().run()
    homes.power_off("c1")
    view = homes.run(20).survival()
    assert {each.name: each.answer for each in view.scenarios} == {"overlay": "yes", "vps": "yes", "a": "no", "b": "no"}
    assert homes.scenario("a").risks[0].remedy == "Restore the member on c1."
    assert "c1" in view.notes[0]


def test_member_without_an_agent_makes_the_quorum_forecast_unknown() -> None:
    homes = Homes()
    homes.members = ("a1", "b1", "elsewhere")
    assert [homes.run().scenario(name).quorum_kept for name in ("overlay", "a")] == [True, None]
    assert homes.survival().answer == "unknown"


def test_a_cluster_on_addresses_that_vagus_does_not_move_fails_with_tailscale() -> None:
    homes = Homes()
    for number, name in enumerate(SITES):
        homes.presences[name] = {"addresses": (f"10.118.0.{number}",)}
    for name in homes.members:
        etcd = build.member(name, *(set(homes.members) - {name}))
        listed = tuple(replace(each, peer_urls=(f"https://{homes.address(each.name)}:2380",)) for each in etcd.members)
        homes.reports[name] = {"etcd": replace(etcd, members=listed)}
    found = homes.run().scenario("overlay")
    assert (found.pairs.left, found.pods.left, found.quorum_kept) == (10, 0, False)
    assert list(risks(homes, "overlay")) == ["quorum-lost", "node-address"]
    assert homes.scenario("b").answer == "yes"


def test_paused_pair_fails_over_only_if_both_agents_may_always_move_traffic() -> None:
    homes = Homes()
    homes.presences = {"a2": {"reflex": "always"}, "b1": {"reflex": "always"}}
    Commands(homes.run().brain).pause("node", "a2", homes.now, who="me", reason="moving house", for_s=600)
    assert risks(homes, "overlay") == {"held": ("a1--a2", "a2--c1", "a2--vps")}
    assert "moving house" in homes.scenario("overlay").risks[0].text


def test_no_pair_survives_overlay_failure_in_recommend_mode() -> None:
    assert Homes(mode="recommend").run().scenario("overlay").pairs.left == 0


@pytest.mark.parametrize(("most", "left"), [(9, 0), (10, 10)])
def test_survival_requires_move_limit_to_cover_all_pairs(most: int, left: int) -> None:
    assert Homes(max_moves=most).run().scenario("overlay").pairs.left == left


def test_agent_reaching_broker_via_tailscale_needs_reflex_to_survive() -> None:
    homes = Homes()
    homes.presences["a2"] = {"reflex": "off"}
    assert risks(homes.run(), "overlay") == {}
    homes.reports["a2"] = {"broker": "100.64.0.1:8883"}
    assert risks(homes.run(), "overlay") == {"reflex-off": ("a1--a2", "a2--b1", "a2--c1", "a2--vps")}


def test_a_standby_controller_helps_only_while_the_broker_lives() -> None:
    homes = Homes().run()
    homes.brain.leadership.name = "a2-controller"

    def controlled() -> dict[str, bool]:
        return {
            each.name: each.controlled for each in homes.survival("10.88.0.1:8883").scenarios if each.kind == "host"
        }

    assert controlled() == {"a2": False, "vps": False}
    standby = ControllerPresence(v=1, controller="b1-controller", session="s0", online=True)
    homes.brain.on_message(topics.controller("test", standby.controller), encode(standby), homes.now)
    assert controlled() == {"a2": True, "b1": True, "vps": False}


@pytest.mark.parametrize(
    ("risk", "code", "left"),
    [
        ("vxlan-bound", "pods-unprotected", 6),
        ("pods-not-routed", "pods-unprotected", 6),
        ("pods-not-steered", "pods-unprotected", 6),
        ("pods-masqueraded", "pods-reset", 10),
    ],
)
def test_pods_can_be_lost_while_their_hosts_survive(risk: str, code: str, left: int) -> None:
    homes = Homes()
    homes.pod_risks["c1"] = (risk, "of-a-later-release")
    found = homes.run().scenario("overlay")
    assert (found.answer, found.pairs.left, found.pods.left) == ("partly", 10, left)
    assert [(each.code, "on c1" in each.remedy) for each in found.risks] == [(code, True)]
    assert homes.scenario("b").answer == "yes"


@pytest.mark.parametrize(("state", "answer"), [("down", "partly"), ("no-route", "partly"), ("unknown", "unknown")])
def test_pod_traffic_survives_only_if_both_ends_have_proven_it(state: str, answer: str) -> None:
    homes = Homes()
    homes.pod_states["b1", "a1"] = state
    found = homes.run().scenario("c")
    assert (found.answer, found.pods.left, found.lost_pod_pairs) == (answer, 5, ("a1--b1",))


def test_unreported_pods_and_quorum_are_none_instead_of_zero() -> None:
    homes = Homes()
    homes.members, homes.nodes = (), {}
    for name in SITES:
        homes.reports[name] = {"pods": (), "tailscale": None}
    view = homes.run().survival("192.0.2.1:8883")
    assert (view.answer, view.scenarios[0].title, len(view.notes)) == ("yes", "Path overlay fails", 3)
    assert {(each.pods, each.quorum, each.controlled) for each in view.scenarios} == {(None, None, True)}


def test_k3s_labels_name_the_members_where_no_agent_monitors_etcd() -> None:
    homes = Homes()
    homes.members = ()
    homes.nodes["a2"] = homes.node("a2", etcd=True)
    homes.nodes["c1"] = homes.node("c1")
    assert [homes.run().scenario(name).quorum_kept for name in "abc"] == [False, True, True]


def test_only_api_server_is_lost_with_its_site() -> None:
    homes = Homes()
    homes.members = ()
    homes.nodes = {name: homes.node(name, control_plane=name == "a1") for name in SITES}
    assert risks(homes.run(), "a") == {"api-server-lost": ()}


def test_single_site_fleet_does_not_survive_losing_that_site() -> None:
    homes = Homes({"a1": "a", "a2": "a"})
    homes.members, homes.nodes = (), {}
    assert (homes.run().scenario("a").answer, list(risks(homes, "a"))) == ("no", ["all-nodes-lost"])


def test_survival_is_unknown_without_nodes_or_broker() -> None:
    homes = Homes()
    assert (homes.survival().answer, homes.survival().scenarios) == ("unknown", ())
    homes.run().brain.on_session(False, "gone", homes.now)
    homes.brain.tick(homes.now)
    assert (homes.survival().answer, homes.survival().scenarios) == ("unknown", ())


# --- Comparing the Kubernetes and vagus views of the nodes -----------------------------------------------------------


def differences(homes: Homes) -> dict[str, list[str]]:
    found = {node.name: [each.code for each in node.differences] for node in homes.kubernetes().nodes}
    return {name: codes for name, codes in found.items() if codes}


def test_kubernetes_nodes_are_matched_by_address_then_by_name() -> None:
    homes = Homes()
    homes.nodes["a1"] = homes.node("a1", name="raspberrypi")
    homes.nodes["old"] = homes.node("a1", ready=None)
    homes.nodes["b1"] = homes.node("b1", name="b1.example.org", addresses=("192.168.1.7",))
    assert {each.name: each.node for each in homes.run().kubernetes().nodes} == {
        **{name: name for name in ("a2", "c1", "vps")},
        "raspberrypi": "a1",
        "b1.example.org": "b1",
        "a1": "",
    }
    assert differences(homes) == {"a1": ["no-agent"]}


def test_dead_node_is_flagged_while_kubernetes_still_calls_it_ready() -> None:
    homes = Homes().run()
    assert (differences(homes), homes.kubernetes().severity) == ({}, "ok")
    homes.power_off("b1")
    assert differences(homes.run(20)) == {"b1": ["ready-but-unreachable"]}
    homes.nodes["b1"] = homes.node("b1", ready=None)
    assert differences(homes.run(4)) == {}
    told = [homes.outbox.severities[each] for each in homes.outbox.events if each.startswith("kubernetes b1")]
    assert told == ["critical", "info"]


def test_ready_nodes_that_cannot_reach_each_other_are_flagged() -> None:
    homes = Homes().run()
    homes.kill("overlay", "a2--b1")
    assert differences(homes.run()) == {}
    homes.kill("backup", "a2--b1")
    assert differences(homes.run()) == {"a2": ["ready-but-unreachable"], "b1": ["ready-but-unreachable"]}


def test_missing_or_stale_pod_routes_are_flagged_once_they_persist() -> None:
    homes = Homes().run()
    homes.pod_states |= {("a2", "b1"): "no-route", ("b1", "a2"): "down"}
    homes.nodes["vps"] = homes.node("vps", ready=False)
    assert differences(homes.run(2)) == {}
    assert differences(homes.run(40)) == {
        "a2": ["missing-route"],
        "b1": ["pods-unreachable"],
        "vps": ["reachable-but-not-ready"],
    }
    homes.pod_states.clear()
    del homes.nodes["vps"]
    assert differences(homes.run(40)) == {name: ["stale-route"] for name in ("a1", "a2", "b1", "c1")}


def test_pod_routes_are_compared_with_all_kubernetes_nodes() -> None:
    homes = Homes()
    homes.nodes["nas"] = KubernetesNode(name="nas", ready=True, pod_networks=("10.42.8.0/24",))
    homes.other_subnets = {"a1": ("10.42.8.0/24",), "a2": ("10.42.8.0/24", "10.42.9.0/24")}
    homes.reports["b1"] = {"pods": (PodNetwork(network="10.42.0.0/16", subnet=homes.subnet("b1"), backend="vxlan"),)}
    assert {(each.kind, each.node, each.subjects) for each in homes.run(40).brain.cluster.differences} == {
        ("no-agent", "nas", ()),
        ("stale-route", "a2", ("10.42.9.0/24",)),
        ("missing-route", "b1", ("a1", "a2", "c1", "vps")),
    }


@pytest.mark.parametrize("reads_nodes", [True, False])
def test_pods_that_are_cut_off_are_reported(reads_nodes: bool) -> None:
    homes = Homes()
    homes.nodes = homes.nodes if reads_nodes else {}
    assert not homes.run().brain.cluster.differences
    homes.pod_states["b1", "a1"] = "down"
    assert homes.run().brain.cluster.differences == [("pods-unreachable", "b1", ("a1",))]
    head = Snapshot(homes.brain, homes.now).head
    assert (head.severity, head.summary) == ("critical", "Pods on b1 cannot reach those on a1")


@pytest.mark.parametrize("how", ["error", "silence"])
def test_outdated_kubernetes_node_list_is_marked_and_not_compared(how: str) -> None:
    homes = troubled()
    homes.pod_states.clear()
    if how == "error":
        homes.error = "the API server does not answer"
    else:
        homes.power_off("a1")
    view = homes.run(20).kubernetes()
    assert (view.current, len(view.nodes), len(view.errors), differences(homes)) == (False, 6, how == "error", {})


def test_survival_tables_fit_80_columns_and_escape_node_names() -> None:
    homes = troubled()
    homes.nodes["odd"] = KubernetesNode(name="[bold]\x1b[2J{node}")
    console = Console(file=(shown := io.StringIO()), width=80, markup=False)
    survival_tables.survival(console, homes.run().survival())
    survival_tables.kubernetes(console, homes.kubernetes())
    lines = shown.getvalue().splitlines()
    assert max(map(len, lines)) <= 80
    assert "Tailscale fails Partly 9 of 10 4 of 10 kept, 3 of 3" in [" ".join(line.split()) for line in lines]
    assert "Node [bold]\ufffd[2J{node} has no agent" in shown.getvalue()
