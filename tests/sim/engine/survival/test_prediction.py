"""Tests how the controller predicts, from the nodes' reports, which failures the fleet would survive.

tests/lab/test_homes.py checks these predictions against real failures.
"""

from __future__ import annotations

import io

import pytest
from msgspec.structs import replace
from rich.console import Console

from sim.engine.survival.survival_harness import RELAYED, SITES, SurvivalHarness, troubled_fleet
from vagus_controller.config import HeartbeatConfig
from vagus_controller.core.commands import Commands
from vagus_controller.ctl import survival_tables
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import ControllerPresence, KubernetesNode, PodNetwork

# Every fleet whose pods survive a Tailscale outage is told when k3s cannot start.
K3S_NOTE = {"k3s-start": ()}


def risks(harness: SurvivalHarness, name: str) -> dict[str, tuple[str, ...]]:
    return {risk.code: risk.pairs for risk in harness.scenario(name).risks}


def test_the_reference_fleet_survives_each_failure() -> None:
    harness = SurvivalHarness().run()
    view = harness.survival()
    assert (view.answer, view.notes) == ("yes", ())
    assert [
        (scenario.title, scenario.pairs.left, scenario.pods.left, scenario.quorum.left) for scenario in view.scenarios
    ] == [
        ("Tailscale fails", 10, 10, 3),
        ("vps fails", 6, 6, 3),
        ("Site a fails", 3, 3, 2),
        ("Site b fails", 6, 6, 2),
        ("Site c fails", 6, 6, 2),
    ]
    assert risks(harness, "vps") == {"backup-lost": RELAYED, "controller-lost": ()}
    assert risks(harness, "overlay") == K3S_NOTE
    assert risks(harness, "a") == {}


def test_heartbeat_is_suggested_only_until_one_is_set() -> None:
    harness = SurvivalHarness().run()
    assert "heartbeat" in harness.scenario("vps").risks[-1].remedy
    harness.engine.reconfigure(replace(harness.engine.config, heartbeat=HeartbeatConfig(url="http://127.0.0.1:9")))
    assert "standby controller" in harness.scenario("vps").risks[-1].remedy


def test_pair_without_a_working_backup_is_lost_only_if_tailscale_fails() -> None:
    harness = SurvivalHarness()
    harness.cut("backup", "a2--b1")
    scenario = harness.run().scenario("overlay")
    assert (scenario.answer, scenario.lost_pairs, scenario.lost_pod_pairs) == ("partly", ("a2--b1",), ("a2--b1",))
    assert (scenario.pairs.left, scenario.pods.left, scenario.quorum_kept) == (9, 9, True)
    assert scenario.risks[0].remedy == "On a2, run `sudo vagus-agent doctor`."
    assert {other.answer for other in harness.survival().scenarios[1:]} == {"yes"}


@pytest.mark.parametrize("defect", [{"large_lost_s": 30.0}, {"blocked_ports": (2380,)}, {"proven_s": 600.0}])
def test_backup_that_passes_only_probes_does_not_count_for_survival(defect: dict) -> None:
    harness = SurvivalHarness()
    harness.links["a1--b1", "backup"] = defect
    assert risks(harness.run(), "overlay") == K3S_NOTE | {"unproven": ("a1--b1",)}


@pytest.mark.parametrize(
    ("dead", "has_quorum"), [(["a1--b1", "a1--c1"], True), (["a1--b1", "a1--c1", "b1--c1"], False)]
)
def test_quorum_needs_one_member_that_reaches_a_majority(dead: list[str], has_quorum: bool) -> None:
    harness = SurvivalHarness()
    harness.cut("backup", *dead)
    scenario = harness.run().scenario("overlay")
    assert (scenario.quorum_kept, scenario.answer) == (has_quorum, "partly" if has_quorum else "no")


@pytest.mark.parametrize("second_relay", [False, True])
def test_with_tailscale_down_relayed_pairs_survive_losing_the_vps_only_with_a_second_relay(second_relay: bool) -> None:
    harness = SurvivalHarness(SITES | ({"vps2": "cloud2"} if second_relay else {}))
    harness.cut("overlay")
    scenario = harness.run().scenario("vps")
    assert scenario.lost_pairs == (() if second_relay else RELAYED)
    assert (scenario.quorum.left, scenario.controlled) == (3 if second_relay else 2, False)
    if second_relay:
        harness.cut("backup", "b1--vps2")
        assert risks(harness.run(), "vps")["relay"] == ("b1--c1",)


def test_losing_a_site_with_two_of_three_members_loses_quorum() -> None:
    harness = SurvivalHarness()
    harness.members = ("a1", "a2", "b1")
    view = harness.run().survival()
    assert [scenario.name for scenario in view.scenarios if scenario.answer == "no"] == ["a"]
    assert view.summary == "The cluster would have an outage if site a failed."


def test_with_one_member_down_losing_another_site_is_not_survivable() -> None:
    harness = SurvivalHarness().run()
    harness.power_off("c1")
    view = harness.run(20).survival()
    assert {scenario.name: scenario.answer for scenario in view.scenarios} == {
        "overlay": "yes",
        "vps": "yes",
        "a": "no",
        "b": "no",
    }
    assert harness.scenario("a").risks[0].remedy == "Run `sudo vagusctl quorum` to see what is wrong with etcd on c1."
    assert "c1" in view.notes[0]


def test_forecast_does_not_blame_a_failure_for_pairs_that_are_already_cut_off() -> None:
    harness = SurvivalHarness()
    for path in ("overlay", "backup"):
        harness.links["a1--b1", path] = {"state": "down"}
    texts = [risk.text for risk in harness.run().scenario("vps").risks]
    assert any(text.startswith("a1 ↔ b1 is cut off right now, and would stay so.") for text in texts)


def test_forecast_reports_a_quorum_that_is_already_lost() -> None:
    harness = SurvivalHarness().run()
    harness.reports["a1"] = {"etcd": build.member("a1", "b1", "c1", read_s=None, read_error="timed out", leader_id="")}
    harness.power_off("b1")
    harness.power_off("c1")
    view = harness.run(30).survival()
    assert view.summary == "The cluster already has an outage, because etcd has lost quorum."
    assert "etcd has already lost quorum." in [risk.text for risk in view.scenarios[0].risks]


def test_member_without_an_agent_makes_the_quorum_forecast_unknown() -> None:
    harness = SurvivalHarness()
    harness.members = ("a1", "b1", "elsewhere")
    assert [harness.run().scenario(name).quorum_kept for name in ("overlay", "a")] == [True, None]
    assert harness.survival().answer == "unknown"


def test_cluster_does_not_survive_a_tailscale_outage_if_vagus_cannot_move_its_addresses() -> None:
    harness = SurvivalHarness()
    for number, name in enumerate(SITES):
        harness.presences[name] = {"addresses": (f"10.118.0.{number}",)}
    for name in harness.members:
        etcd = build.member(name, *(set(harness.members) - {name}))
        members = tuple(
            replace(member, peer_urls=(f"https://{harness.address(member.name)}:2380",)) for member in etcd.members
        )
        harness.reports[name] = {"etcd": replace(etcd, members=members)}
    scenario = harness.run().scenario("overlay")
    assert (scenario.pairs.left, scenario.pods.left, scenario.quorum_kept) == (10, 0, False)
    assert list(risks(harness, "overlay")) == ["quorum-lost", "node-address"]
    assert harness.scenario("b").answer == "yes"


def test_paused_pair_survives_only_if_both_agents_are_set_to_fail_over_by_themselves() -> None:
    harness = SurvivalHarness()
    harness.presences = {"a2": {"reflex": "always"}, "b1": {"reflex": "always"}}
    Commands(harness.run().engine).pause("node", "a2", harness.now, who="me", reason="moving house", for_s=600)
    assert risks(harness, "overlay") == K3S_NOTE | {"held": ("a1--a2", "a2--c1", "a2--vps")}
    assert "moving house" in harness.scenario("overlay").risks[0].text


def test_no_pair_survives_overlay_failure_in_recommend_mode() -> None:
    assert SurvivalHarness(mode="recommend").run().scenario("overlay").pairs.left == 0


@pytest.mark.parametrize(("max_moves", "surviving"), [(9, 0), (10, 10)])
def test_only_as_many_pairs_survive_as_the_move_limit_allows(max_moves: int, surviving: int) -> None:
    assert SurvivalHarness(max_moves=max_moves).run().scenario("overlay").pairs.left == surviving


def test_agent_that_reaches_the_broker_via_tailscale_must_fail_over_by_itself() -> None:
    harness = SurvivalHarness()
    harness.presences["a2"] = {"reflex": "off"}
    assert risks(harness.run(), "overlay") == K3S_NOTE
    harness.reports["a2"] = {"broker": "100.64.0.1:8883"}
    assert risks(harness.run(), "overlay") == K3S_NOTE | {"reflex-off": ("a1--a2", "a2--b1", "a2--c1", "a2--vps")}


def test_standby_controller_can_replace_a_lost_leader_but_not_a_lost_broker() -> None:
    harness = SurvivalHarness().run()
    harness.engine.leadership.name = "a2-controller"

    def controlled() -> dict[str, bool]:
        return {
            scenario.name: scenario.controlled
            for scenario in harness.survival("10.88.0.1:8883").scenarios
            if scenario.kind == "host"
        }

    assert controlled() == {"a2": False, "vps": False}
    standby = ControllerPresence(v=1, controller="b1-controller", session="s0", online=True)
    harness.engine.on_message(topics.controller("test", standby.controller), encode(standby), harness.now)
    assert controlled() == {"a2": True, "b1": True, "vps": False}


@pytest.mark.parametrize(
    ("risk", "code", "surviving"),
    [
        ("vxlan-bound", "pods-unprotected", 6),
        ("pods-not-routed", "pods-unprotected", 6),
        ("pods-not-steered", "pods-unprotected", 6),
        ("pods-masqueraded", "pods-reset", 10),
    ],
)
def test_pods_can_be_lost_while_their_hosts_survive(risk: str, code: str, surviving: int) -> None:
    harness = SurvivalHarness()
    harness.pod_risks["c1"] = (risk, "of-a-later-release")
    scenario = harness.run().scenario("overlay")
    assert (scenario.answer, scenario.pairs.left, scenario.pods.left) == ("partly", 10, surviving)
    assert [(reported.code, "on c1" in reported.remedy) for reported in scenario.risks] == [
        (code, True),
        ("k3s-start", False),
    ]
    assert harness.scenario("b").answer == "yes"


@pytest.mark.parametrize(("state", "answer"), [("down", "partly"), ("no-route", "partly"), ("unknown", "unknown")])
def test_pod_traffic_survives_only_if_both_ends_have_tested_it_successfully(state: str, answer: str) -> None:
    harness = SurvivalHarness()
    harness.pod_states["b1", "a1"] = state
    scenario = harness.run().scenario("c")
    assert (scenario.answer, scenario.pods.left, scenario.lost_pod_pairs) == (answer, 5, ("a1--b1",))


def test_forecast_has_no_figures_for_pods_or_quorum_if_no_node_reports_them() -> None:
    harness = SurvivalHarness()
    harness.members, harness.nodes = (), {}
    for name in SITES:
        harness.reports[name] = {"pods": (), "tailscale": None}
    view = harness.run().survival("192.0.2.1:8883")
    assert (view.answer, view.scenarios[0].title, len(view.notes)) == ("yes", "The overlay fails", 3)
    assert {(scenario.pods, scenario.quorum, scenario.controlled) for scenario in view.scenarios} == {
        (None, None, True)
    }


def test_etcd_members_are_taken_from_k3s_labels_if_no_agent_monitors_etcd() -> None:
    harness = SurvivalHarness()
    harness.members = ()
    harness.nodes["a2"] = harness.node("a2", etcd=True)
    harness.nodes["c1"] = harness.node("c1")
    assert [harness.run().scenario(name).quorum_kept for name in "abc"] == [False, True, True]


def test_losing_the_site_of_the_only_api_server_is_reported() -> None:
    harness = SurvivalHarness()
    harness.members = ()
    harness.nodes = {name: harness.node(name, control_plane=name == "a1") for name in SITES}
    assert risks(harness.run(), "a") == {"api-server-lost": ()}


def test_single_site_fleet_does_not_survive_losing_that_site() -> None:
    harness = SurvivalHarness({"a1": "a", "a2": "a"})
    harness.members, harness.nodes = (), {}
    assert (harness.run().scenario("a").answer, list(risks(harness, "a"))) == ("no", ["all-nodes-lost"])


def test_survival_is_unknown_without_nodes_or_broker() -> None:
    harness = SurvivalHarness()
    assert (harness.survival().answer, harness.survival().scenarios) == ("unknown", ())
    harness.run().engine.on_session(False, "gone", harness.now)
    harness.engine.tick(harness.now)
    assert (harness.survival().answer, harness.survival().scenarios) == ("unknown", ())


# --- Comparing the Kubernetes and vagus views of the nodes -----------------------------------------------------------


def differences(harness: SurvivalHarness) -> dict[str, list[str]]:
    codes_by_node = {
        node.name: [difference.code for difference in node.differences] for node in harness.kubernetes().nodes
    }
    return {name: codes for name, codes in codes_by_node.items() if codes}


def test_kubernetes_nodes_are_matched_by_address_then_by_name() -> None:
    harness = SurvivalHarness()
    harness.nodes["a1"] = harness.node("a1", name="raspberrypi")
    harness.nodes["old"] = harness.node("a1", ready=None)
    harness.nodes["b1"] = harness.node("b1", name="b1.example.org", addresses=("192.168.1.7",))
    assert {node.name: node.node for node in harness.run().kubernetes().nodes} == {
        **{name: name for name in ("a2", "c1", "vps")},
        "raspberrypi": "a1",
        "b1.example.org": "b1",
        "a1": "",
    }
    assert differences(harness) == {"a1": ["no-agent"]}


def test_dead_node_is_flagged_while_kubernetes_still_calls_it_ready() -> None:
    harness = SurvivalHarness().run()
    assert (differences(harness), harness.kubernetes().severity) == ({}, "ok")
    harness.power_off("b1")
    assert differences(harness.run(20)) == {"b1": ["ready-but-unreachable"]}
    harness.nodes["b1"] = harness.node("b1", ready=None)
    assert differences(harness.run(4)) == {}
    severities = [
        harness.outbox.severities[event] for event in harness.outbox.events if event.startswith("kubernetes b1")
    ]
    assert severities == ["critical", "info"]


def test_ready_nodes_that_cannot_reach_each_other_are_flagged() -> None:
    harness = SurvivalHarness().run()
    harness.cut("overlay", "a2--b1")
    assert differences(harness.run()) == {}
    harness.cut("backup", "a2--b1")
    assert differences(harness.run()) == {"a2": ["ready-but-unreachable"], "b1": ["ready-but-unreachable"]}


def test_missing_or_stale_pod_routes_are_flagged_once_they_persist() -> None:
    harness = SurvivalHarness().run()
    harness.pod_states |= {("a2", "b1"): "no-route", ("b1", "a2"): "down"}
    harness.nodes["vps"] = harness.node("vps", ready=False)
    assert differences(harness.run(2)) == {}
    assert differences(harness.run(40)) == {
        "a2": ["missing-route"],
        "b1": ["pods-unreachable"],
        "vps": ["reachable-but-not-ready"],
    }
    harness.pod_states.clear()
    del harness.nodes["vps"]
    assert differences(harness.run(40)) == {name: ["stale-route"] for name in ("a1", "a2", "b1", "c1")}


def test_pod_routes_are_compared_with_all_kubernetes_nodes() -> None:
    harness = SurvivalHarness()
    harness.nodes["nas"] = KubernetesNode(name="nas", ready=True, pod_networks=("10.42.8.0/24",))
    harness.other_subnets = {"a1": ("10.42.8.0/24",), "a2": ("10.42.8.0/24", "10.42.9.0/24")}
    harness.reports["b1"] = {
        "pods": (PodNetwork(network="10.42.0.0/16", subnet=harness.subnet("b1"), backend="vxlan"),)
    }
    assert {
        (difference.kind, difference.node, difference.subjects)
        for difference in harness.run(40).engine.cluster.differences
    } == {
        ("no-agent", "nas", ()),
        ("stale-route", "a2", ("10.42.9.0/24",)),
        ("missing-route", "b1", ("a1", "a2", "c1", "vps")),
    }


@pytest.mark.parametrize("reads_nodes", [True, False])
def test_pods_that_are_cut_off_are_reported(reads_nodes: bool) -> None:
    harness = SurvivalHarness()
    harness.nodes = harness.nodes if reads_nodes else {}
    assert not harness.run().engine.cluster.differences
    harness.pod_states["b1", "a1"] = "down"
    assert harness.run().engine.cluster.differences == [("pods-unreachable", "b1", ("a1",))]
    head = EngineSnapshot(harness.engine, harness.now).head
    assert (head.severity, head.summary) == ("critical", "Pods on b1 cannot reach those on a1")


@pytest.mark.parametrize("cause", ["error", "silence"])
def test_outdated_kubernetes_node_list_is_not_used_to_flag_problems_on_nodes(cause: str) -> None:
    harness = troubled_fleet()
    harness.pod_states.clear()
    if cause == "error":
        harness.error = "the API server does not answer"
    else:
        harness.power_off("a1")
    view = harness.run(20).kubernetes()
    assert (view.current, len(view.nodes), len(view.errors), differences(harness)) == (False, 6, cause == "error", {})


def test_survival_tables_fit_80_columns_and_escape_node_names() -> None:
    harness = troubled_fleet()
    harness.nodes["odd"] = KubernetesNode(name="[bold]\x1b[2J{node}")
    console = Console(file=(output := io.StringIO()), width=80, markup=False)
    survival_tables.print_survival(console, harness.run().survival(), harness.kubernetes())
    survival_tables.print_kubernetes(console, harness.kubernetes())
    lines = output.getvalue().splitlines()
    assert max(map(len, lines)) <= 80
    assert "Tailscale fails Partial outage 9 of 10 4 of 10 kept, 3 of 3 left" in [
        " ".join(line.split()) for line in lines
    ]
    assert "Node [bold]\ufffd[2J{node} has no agent" in output.getvalue()


def test_pod_network_that_vagus_cannot_test_makes_a_failover_unknown():
    harness = SurvivalHarness()
    for name in harness.sites:
        harness.reports.setdefault(name, {})["pods"] = ()
    harness.run()
    failover = harness.scenario("overlay")
    assert failover.answer == "unknown"
    assert "pods-unsupported" in [risk.code for risk in failover.risks]
    assert harness.scenario("c").answer == "yes"
