"""Tests that each cause produces one incident: how troubles are grouped, when an incident opens and ends, and what
survives a restart.
"""

from __future__ import annotations

from itertools import product

import pytest
from msgspec.structs import replace

from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.records import Refused, Severity
from vagus_lab.offline.incidents import CITIES, IncidentWorld, coded

THREE = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
FIVE = {"austin": ("a", "d"), "berlin": ("b", "e"), "tokyo": ("c",)}


def subjects(world: IncidentWorld) -> set[str]:
    return {each.subject for each in world.the_one().troubles}


def test_healthy_fleet_opens_no_incident() -> None:
    world = IncidentWorld(CITIES, members=("austin-1", "berlin-1", "tokyo-1"))
    world.run(120)
    assert world.told == []


@pytest.mark.parametrize("subject", ["a--b/lte", "a--nobody/overlay"])
def test_verdict_on_unconfigured_link_opens_no_incident(subject: str) -> None:
    """Such a verdict may have been queued while the controller had no data, and its incident would never end."""
    world = IncidentWorld(THREE)
    world.incidents.verdicts(
        [Verdict("link", subject, "unproven", Severity.WARNING, "never had a reply", (), world.now)]
    )
    world.run(60)
    assert world.told == []


@pytest.mark.parametrize(
    ("members", "victim"),
    list(
        product(
            [(), ("austin-1", "berlin-1", "tokyo-1"), ("austin-1", "austin-2", "berlin-1")], ["austin-1", "tokyo-2"]
        )
    ),
)
def test_dead_node_is_one_incident_including_its_links_and_quorum(victim: str, members: tuple[str, ...]) -> None:
    world = IncidentWorld(CITIES, members=members)
    world.down = {victim}
    world.run(60)
    found = world.the_one()
    assert (found.cause.kind, found.cause.scope, found.cause.target) == ("liveness", "node", victim)
    assert found.severity is Severity.CRITICAL
    inside = subjects(world)
    assert victim in inside
    assert sum(victim in each and "/" in each for each in inside) == 10
    if victim in members:
        assert "test" in inside, "quorum is a consequence"
        assert coded(found) == f"liveness {victim} node down + quorum at-risk"
    because = {(each.kind, each.because) for each in found.troubles if not each.is_cause}
    assert because - {("quorum", "etcd member"), ("stuck", "bad path")} == {("link", "silent node")}
    assert {each.id for each in world.told} == {found.id}
    world.heal()
    world.run(60)
    assert world.open == ()
    assert world.told[-1].state == "over"


def test_dead_node_in_two_node_fleet_is_one_incident() -> None:
    world = IncidentWorld({"x": ("a",), "y": ("b",)})
    world.down = {"b"}
    world.run(60)
    assert coded(world.the_one()) == "liveness b node down"
    told(world, causes=1)


def told(world: IncidentWorld, *, causes: int) -> None:
    """Assert the number of causes of the only incident, in both its full view and its summary."""
    [brief] = world.incidents.briefs(world.now)
    assert (world.the_one().causes_total, brief.causes) == (causes, causes)


def test_a_site_that_loses_power_is_one_incident() -> None:
    world = IncidentWorld(CITIES)
    world.down = {"tokyo-1", "tokyo-2"}
    world.run(60)
    found = world.the_one()
    assert coded(found) == "liveness tokyo node down"
    assert sum(each.kind == "link" for each in found.troubles) == 2 * 4 * 2


@pytest.mark.parametrize("sites", [CITIES, THREE, {"one": ("a", "b", "c", "d")}])
def test_fleet_wide_overlay_outage_is_one_incident(sites: dict[str, tuple[str, ...]]) -> None:
    world = IncidentWorld(sites)
    world.cut("overlay")
    world.run(30)
    found = world.the_one()
    assert coded(found) == "link */overlay down"
    assert found.cause.path == "overlay"
    assert found.did == f"moved {len(world.pairs)} pairs to backup"
    told(world, causes=len(world.pairs))
    world.heal()
    world.run(200)
    assert [each.state for each in world.told if each.id == found.id][-1] == "over"
    last = world.incidents.find(found.id, world.now)
    assert last.did == f"{len(world.pairs)} pairs back on primary"
    assert any("failback" in step.text for step in last.timeline)
    assert {each.id for each in world.told} == {found.id}


def test_overlay_outage_between_all_sites_counts_as_fleet_wide() -> None:
    world = IncidentWorld(CITIES)
    world.dead = {(pair, "overlay") for pair in world.pairs if pair[0][:3] != pair[1][:3]}
    world.run(30)
    assert world.found == ["link */overlay down"]


@pytest.mark.parametrize(
    ("nodes", "found"),
    [(("tokyo-1",), "link tokyo-1/overlay down"), (("tokyo-1", "tokyo-2"), "link tokyo/overlay down")],
)
def test_overlay_outage_is_attributed_to_the_node_or_site(nodes: tuple[str, ...], found: str) -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay", *nodes)
    world.run(30)
    assert world.found == [found]


def test_reporting_node_with_all_paths_down_is_one_incident() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay", "tokyo-1")
    world.cut("backup", "tokyo-1")
    world.run(30)
    found = world.the_one()
    assert coded(found) == "link tokyo-1 down + 5 stuck"
    assert found.did == "5 pairs cannot fail over"


def test_pair_with_both_paths_down_is_one_incident() -> None:
    world = IncidentWorld(CITIES)
    world.dead = {(("austin-1", "tokyo-1"), "overlay"), (("austin-1", "tokyo-1"), "backup")}
    world.run(30)
    assert world.found == ["link austin-1--tokyo-1 down + 1 stuck"]


def test_dead_link_and_unrelated_unproven_standby_are_separate_incidents() -> None:
    world = IncidentWorld(CITIES)
    world.dead = {(("austin-1", "tokyo-1"), "overlay")}
    world.sick = {(("berlin-1", "tokyo-1"), "backup"): "unknown"}
    world.run(30)
    assert world.found == ["link austin-1--tokyo-1/overlay down", "link berlin-1--tokyo-1/backup unproven"]
    assert {each.severity for each in world.open} == {Severity.WARNING}, "traffic has moved"


def test_links_of_one_node_failing_within_minutes_merge_into_one_incident() -> None:
    world = IncidentWorld(CITIES)
    for peer in ("austin-1", "austin-2", "berlin-1", "berlin-2", "tokyo-1"):
        world.dead.add(((min(peer, "tokyo-2"), "tokyo-2"), "overlay"))
        world.run(20)
    assert world.found == ["link tokyo-2/overlay down"]
    found = world.the_one()
    merged = {each.id: each for each in world.told if each.state == "merged"}
    assert all(each.merged_into == found.id for each in merged.values())
    assert found.id == min(each.id for each in world.told), "people know it by its first number"


def test_link_that_fails_much_later_opens_a_separate_incident() -> None:
    world = IncidentWorld(THREE)
    world.dead = {(("a", "b"), "overlay")}
    world.run(400)
    world.dead.add((("a", "c"), "overlay"))
    world.run(30)
    assert world.found == ["link a--b/overlay down", "link a--c/overlay down"]
    world.dead.add((("b", "c"), "overlay"))
    world.run(30)
    assert world.found == ["link a--b/overlay down", "link c/overlay down"]
    assert {each.id for each in world.told} == {1, 2}, "what was told of a and c goes on"


def test_links_of_dying_nodes_do_not_widen_another_incident() -> None:
    """Until the two nodes are known to be down, nearly every link in the fleet looks dead on both paths."""
    world = IncidentWorld({**THREE, "frankfurt": ("v",)})
    world.cut("overlay")
    world.run(30)
    for _ in range(2):
        world.down = {"a", "b"}
        world.run(30)
        assert world.found == ["link */overlay down", "liveness a node down", "liveness b node down"]
        world.down = set()
        world.run(70)
    assert world.found == ["link */overlay down"]


@pytest.mark.parametrize("restart", [False, True])
def test_outage_soon_after_node_recovery_is_not_blamed_on_node(restart: bool) -> None:
    world = IncidentWorld({**THREE, "frankfurt": ("v",)})
    world.down = {"c"}
    world.run(20)
    if restart:
        world.restart()
    world.down = set()
    world.run(10)
    # Stagger the failures, so that the recovered node's links fail first.
    world.cut("overlay", "c")
    world.run(1)
    world.cut("overlay")
    world.run(40)
    assert world.found == ["link */overlay down"]
    assert {coded(each) for each in world.told if each.state == "merged"} == set()


def test_path_flapping_during_node_recovery_stays_in_node_incident() -> None:
    """The node's router restarts: the node is running but unreachable, and then its tunnels return one by one."""
    world = IncidentWorld({**THREE, "frankfurt": ("v",)})
    world.mute = {"c"}
    world.cut("overlay", "c")
    world.cut("backup", "c")
    world.run(60)
    assert world.found == ["liveness c node down"]
    world.mute.clear()
    overlay = {each for each in world.dead if each[1] == "overlay"}
    for dead, seconds in ((overlay, 5), (set(), 4), (overlay, 12), (set(), 60)):
        world.dead = set(dead)
        world.run(seconds)
    assert world.found == []
    assert len({each.id for each in world.told}) == 1


def test_link_that_failed_shortly_before_its_node_joins_node_incident() -> None:
    """No peer was sending traffic to the node, so its links are found dead only after the node itself."""
    world = IncidentWorld({**THREE, "frankfurt": ("v",)})
    world.dead = {(("b", "c"), "backup")}
    world.run(3)
    world.dead = set()
    world.run(4)
    world.mute = {"c"}
    world.sick = {(pair, path): "suspect" for pair in world.pairs if "c" in pair for path in ("overlay", "backup")}
    world.run(15)
    assert world.found == ["liveness c node down"]
    world.down = {"c"}
    world.run(30)
    assert "b--c/backup" in {each.subject for each in world.the_one().troubles}


def test_quorum_loss_is_blamed_on_dead_nodes_during_overlay_outage() -> None:
    world = IncidentWorld({**THREE, "frankfurt": ("v",)}, members=("a", "b", "c"))
    world.cut("overlay")
    world.run(40)
    for _ in range(2):
        world.down = {"a", "b"}
        world.run(2)
        world.etcd = {"c": "fails"}
        world.run(40)
        assert world.found == ["link */overlay down", "liveness a node down + quorum lost", "liveness b node down"]
        world.down, world.etcd = set(), {}
        world.run(31)


def test_a_node_that_comes_back_and_dies_again_is_one_incident() -> None:
    world = IncidentWorld({**THREE, "frankfurt": ("v",)})
    for _ in range(3):
        world.down = {"c"}
        world.run(20)
        assert world.found == ["liveness c node down"]
        world.down = set()
        world.run(10)
    assert len({each.id for each in world.told}) == 1


def test_node_cut_off_by_its_overlay_outage_is_one_incident() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay", "tokyo-1")
    world.mute = {"tokyo-1"}
    world.run(60)
    found = world.the_one()
    assert found.cause.kind in ("link", "liveness")
    assert found.cause.target == "tokyo-1"
    assert "cut off" in {each.state for each in found.troubles}
    assert len({each.id for each in world.told}) == 1


def test_stopped_agent_is_the_cause_of_its_dead_links() -> None:
    world = IncidentWorld(CITIES)
    world.stop("tokyo-1")
    world.run(60)
    assert coded(world.the_one()) == "liveness tokyo-1 offline"


def test_quick_agent_restart_opens_no_incident() -> None:
    world = IncidentWorld(CITIES)
    world.stop("tokyo-1")
    world.run(2)
    world.heal()
    world.run(60)
    assert world.told == []


def test_controller_that_hears_no_node_opens_only_controller_incident() -> None:
    world = IncidentWorld(CITIES)
    world.down = {*world.names}
    world.run(60)
    assert coded(world.the_one()) == "controller * blind"
    assert {each.cause.kind for each in world.told} == {"controller"}
    world.heal()
    world.run(60)
    assert world.open == ()
    assert {each.cause.kind for each in world.told} == {"controller"}


def test_short_broker_outage_opens_no_incident() -> None:
    world = IncidentWorld(CITIES)
    world.fleet.on_session(False, world.now, "the broker restarts")
    world.run(20)
    world.fleet.on_session(True, world.now, "back")
    world.run(60)
    assert world.told == []


def test_load_spike_on_etcd_member_is_the_cause_of_leader_churn() -> None:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    world.busy = {"a"}
    world.run(20)
    assert world.found == ["load a spike"]
    assert world.the_one().severity is Severity.WARNING
    for _ in range(4):
        world.term += 1
        world.run(4)
    found = world.the_one()
    assert coded(found) == "load a spike + quorum churning"
    world.etcd = dict.fromkeys("abc", "fails")
    world.run(20)
    assert world.the_one().id == found.id
    assert coded(world.the_one()) == "load a spike + quorum lost"
    assert world.the_one().severity is Severity.CRITICAL


def test_quorum_trouble_without_other_cause_is_its_own_incident() -> None:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    world.etcd = {"b": "fails"}
    world.run(20)
    assert world.found == ["quorum at-risk"]


def test_quorum_trouble_moves_to_the_incident_that_worsened_it() -> None:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    world.down = {"c"}
    world.run(600)
    assert world.found == ["liveness c node down + quorum at-risk"]
    world.dead = {(("a", "b"), "overlay")}
    world.etcd = {"a": "fails", "b": "fails"}
    world.run(60)
    assert world.found == ["link a--b/overlay down + quorum lost", "liveness c node down"]


def test_load_on_the_whole_fleet_at_once_is_one_incident() -> None:
    world = IncidentWorld(CITIES)
    world.busy = set(world.names)
    world.run(30)
    assert world.found == ["load * spike"]


def test_brief_trouble_opens_incident_only_if_traffic_moved() -> None:
    world = IncidentWorld(CITIES)
    world.sick = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    world.run(3)
    world.heal()
    world.run(60)
    assert world.told == []
    world.cut("overlay")
    world.run(3)
    world.heal()
    world.run(200)
    assert {coded(each) for each in world.told} == {"link */overlay down"}
    assert world.told[-1].state == "over"


def test_recurring_fault_reopens_incident_and_doubles_its_hold_time() -> None:
    world = IncidentWorld(CITIES)
    holds = []
    for _ in range(4):
        world.cut("overlay", "tokyo-1")
        world.run(20)
        assert world.the_one().id == 1
        world.heal()
        began = world.now
        while world.open:
            world.tick()
        holds.append(world.now - began)
    assert world.ids == 1
    assert [round(hold / 30) for hold in holds] == [1, 2, 4, 8]
    assert world.told[-1].reopened == 3
    world.run(1000)
    world.cut("overlay", "tokyo-1")
    world.run(20)
    assert world.the_one().id == 2, "that was long ago"


def test_incident_is_not_split_while_links_recover_one_by_one() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay")
    world.run(20)
    for each in sorted(world.dead):
        world.dead.discard(each)
        world.run(10)
        assert len(world.open) <= 1
    world.run(60)
    assert world.ids == 1


def test_incident_title_names_the_links_that_are_still_down() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay")
    world.run(20)
    world.dead = {(("austin-1", "tokyo-1"), "overlay")}
    world.run(60)
    assert world.the_one().title.endswith("(now only austin-1 ↔ tokyo-1)")


def test_quorum_lost_after_load_spike_ended_is_a_separate_incident() -> None:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    world.busy = {"a"}
    world.run(40)
    world.etcd = {"a": "stuck"}
    world.run(40)
    assert world.found == ["load a spike + quorum at-risk"]
    world.busy = set()
    world.run(60)
    world.etcd = dict.fromkeys("abc", "stuck")
    world.run(40)
    assert world.found == ["quorum lost"]
    assert [coded(each) for each in world.told if each.state == "over"] == ["load a spike"]


def test_ended_incident_title_describes_the_whole_outage() -> None:
    world = IncidentWorld(CITIES)
    peers = [pair for pair in world.pairs if "tokyo-1" in pair]
    world.sick = {(pair, "overlay"): "degraded" for pair in peers}
    world.run(60)
    assert world.found == ["link tokyo-1/overlay degraded"]
    world.sick = {}
    world.dead = {(pair, "overlay") for pair in peers[:2]}
    world.run(60)
    assert "(now only austin-1 ↔ tokyo-1, austin-2 ↔ tokyo-1)" in world.the_one().title
    world.dead = {(peers[0], "overlay")}
    world.run(20)
    assert "(now only austin-1 ↔ tokyo-1)" in world.the_one().title
    world.heal()
    world.run(120)
    assert world.told[-1].state == "over"
    assert coded(world.told[-1]) == "link tokyo-1/overlay down"
    assert "now" not in world.told[-1].title


def test_incident_keeps_its_title_until_the_cause_gets_worse() -> None:
    """To the paged operator, a relayed link that is later called overloaded or slow is the same problem."""
    world = IncidentWorld(CITIES)
    link = (("austin-1", "tokyo-1"), "overlay")
    path = Verdict("link", "austin-1--tokyo-1/overlay", "relayed", Severity.WARNING, "x", (), world.now)
    world.sick = {link: "degraded"}
    for state in ("relayed", "overloaded", "slow"):
        world.heard = lambda each, state=state: (  # type: ignore[method-assign,misc]
            replace(each, state=state) if (each.subject, each.state) == (path.subject, "degraded") else each
        )
        world.links.verdicts.clear()
        world.incidents.verdicts([replace(path, state=state)])
        world.run(20)
        assert world.found == ["link austin-1--tokyo-1/overlay relayed"]
    world.sick = {link: "down"}
    world.run(10)
    assert world.found == ["link austin-1--tokyo-1/overlay down"]
    world.heal()
    world.run(60)
    assert coded(world.told[-1]) == "link austin-1--tokyo-1/overlay down"


def test_trouble_moved_to_another_incident_leaves_no_trace_in_title() -> None:
    world = IncidentWorld(FIVE, members=("a", "b", "c"))
    world.busy = {"a", "b", "c", "d", "e"}
    world.run(30)
    [load] = world.titles
    world.down = {"a", "b"}
    world.etcd = {"c": "stuck"}
    world.run(60)
    assert "liveness a node down + quorum lost" in world.found
    world.busy = set()
    world.heal()
    world.run(120)
    assert world.open == ()
    assert load in {each.title for each in world.told if each.state == "over"}


# --- Operator actions ------------------------------------------------------------------------------------------------


def test_operator_can_acknowledge_annotate_and_resolve_an_incident() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay", "tokyo-1")
    world.run(20)
    incidents, number = world.incidents, world.the_one().id
    assert incidents.acknowledge(number, "ines", world.now, 5.0).acknowledged_by == "ines"
    assert incidents.note(number, "the provider knows", "ines", world.now, 6.0).notes[0].text == "the provider knows"
    [changed] = world.tick()
    assert changed.acknowledged_at == 5.0
    done = incidents.resolve(number, "the router is replaced tomorrow", "ines", world.now, 7.0)
    assert (done.state, done.resolved_by, done.resolution) == ("resolved", "ines", "the router is replaced tomorrow")
    assert [step.text for step in done.timeline[-2:]] == [
        "acknowledged by ines",
        "resolved by ines: the router is replaced tomorrow",
    ]
    world.run(600)
    assert world.open == ()
    with pytest.raises(Refused, match="is resolved"):
        incidents.acknowledge(number, "ines", world.now, 8.0)
    with pytest.raises(KeyError):
        incidents.resolve(99, "x", "ines", world.now, 8.0)


def test_resolved_incident_reopens_when_the_fault_gets_worse() -> None:
    world = IncidentWorld(CITIES)
    world.sick = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    world.run(20)
    number = world.the_one().id
    world.incidents.resolve(number, "known", "ines", world.now, 7.0)
    world.run(60)
    assert world.open == ()
    world.sick = {(("austin-1", "tokyo-1"), "overlay"): "down"}
    world.run(5)
    found = world.the_one()
    assert (found.id, found.state, found.resolved_by, found.reopened) == (number, "open", "", 1)


def test_resolved_link_incident_does_not_hide_a_later_node_failure() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay", "tokyo-1")
    world.run(20)
    world.incidents.resolve(1, "known", "ines", world.now, 7.0)
    world.run(60)
    world.down = {"tokyo-1"}
    world.run(30)
    found = world.the_one()
    assert (found.id, coded(found)) == (2, "liveness tokyo-1 node down")
    assert world.incidents.find(1, world.now).state == "resolved"


# --- Persistence across restarts -------------------------------------------------------------------------------------


def test_incident_keeps_id_title_and_acknowledgement_across_restarts() -> None:
    world = IncidentWorld(CITIES, members=("austin-1", "berlin-1", "tokyo-1"))
    world.down = {"tokyo-1"}
    world.run(30)
    world.incidents.acknowledge(1, "ines", world.now, 5.0)
    before = world.the_one()
    for _ in range(5):
        world.restart()
        world.run(20)
    after = world.the_one()
    assert (after.id, after.at, after.acknowledged_by) == (before.id, before.at, "ines")
    assert after.title == before.title
    world.heal()
    world.run(60)
    assert world.open == ()
    assert world.ids == 1


def test_incident_id_is_not_reused_when_the_store_lost_it() -> None:
    """After a power failure, the saved state may contain an incident whose row is missing from the history store."""
    world = IncidentWorld(CITIES)
    world.down = {"tokyo-1"}
    world.run(30)
    first = world.the_one()
    world.ids -= 1
    world.restart()
    world.busy = {"austin-1"}
    world.run(60)
    assert sorted(each.id for each in world.open) == [first.id, first.id + 1]


def test_incident_ends_if_fault_cleared_while_controller_was_down() -> None:
    world = IncidentWorld(CITIES)
    world.cut("overlay")
    world.run(30)
    world.heal()
    world.restart()
    world.run(60)
    assert world.open == ()


def test_damaged_incident_state_is_reported_and_discarded() -> None:
    world = IncidentWorld(CITIES)
    for damage in (b"{", b"{}", b'[{"kept": 1}]', b"\xff"):
        fresh = world.life()
        assert fresh.restore(damage, 0.0)
        assert fresh.open(0.0) == ()


def test_failed_drill_keeps_incident_open_until_a_drill_passes() -> None:
    world = IncidentWorld(THREE)
    world.unfit[("a", "b")] = "b: service check etcd: connection refused"
    world.run(30)
    assert coded(world.the_one()) == "stuck a--b unfit"
    assert world.the_one().severity is Severity.WARNING
    assert "service check etcd: connection refused" in world.the_one().why
    world.restart()
    world.run(30)
    assert coded(world.the_one()) == "stuck a--b unfit"
    world.unfit.clear()
    world.run(60)
    assert world.open == ()
    assert world.ids == 1


# --- Network partitions ----------------------------------------------------------------------------------------------

FOUR = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",), "frankfurt": ("v",)}


def part(world: IncidentWorld, *groups: str, paths: tuple[str, ...] = ("overlay", "backup")) -> None:
    """Cut `paths` between all nodes in different groups. Each group is a string of one-letter node names."""
    of = {node: group for group in groups for node in group}
    world.dead |= {
        (pair, path)
        for pair in world.pairs
        for path in paths
        if {of.get(pair[0]), of.get(pair[1])}.isdisjoint({None}) and of[pair[0]] != of[pair[1]]
    }


@pytest.mark.parametrize(
    ("groups", "cause", "quorum"),
    [
        (("a", "bc"), "a--b,c", "at-risk"),
        (("a", "b", "c"), "a--b--c", "lost"),
        (("av", "bc"), "a,v--b,c", "at-risk"),
    ],
)
def test_network_partition_is_one_incident_including_quorum_trouble(
    groups: tuple[str, ...], cause: str, quorum: str
) -> None:
    """The controller still receives reports from every node; only the links between the groups fail."""
    world = IncidentWorld(FOUR, members=("a", "b", "c"))
    part(world, *groups)
    world.etcd = dict.fromkeys("abc" if quorum == "lost" else "a", "fails")
    world.run(60)
    found = world.the_one()
    assert coded(found).startswith(f"link {cause} down + quorum {quorum}")
    assert found.cause.scope == "apart"
    assert len({each.id for each in world.told}) == 1
    world.heal()
    world.run(200)
    assert world.open == ()
    assert len({each.id for each in world.told}) == 1


def test_partition_on_one_path_is_one_incident_and_moves_pairs() -> None:
    world = IncidentWorld(FOUR)
    part(world, "a", "bc", paths=("overlay",))
    world.run(30)
    assert world.found == ["link a--b,c/overlay down"]
    assert world.the_one().did == "moved 2 pairs to backup"


def test_growing_partition_keeps_its_incident_id() -> None:
    world = IncidentWorld({**FOUR, "osaka": ("o",), "lima": ("l",)})
    for groups in (("a", "b"), ("a", "bc"), ("ao", "bc")):
        part(world, *groups, paths=("overlay",))
        world.run(15)
    assert world.found == ["link a,o--b,c/overlay down"]
    assert world.the_one().id == min(each.id for each in world.told)


def test_unrelated_link_failures_stay_separate_incidents() -> None:
    world = IncidentWorld({**FOUR, "osaka": ("o",)})
    world.dead = {(("a", "b"), "overlay"), (("c", "v"), "overlay")}
    world.run(30)
    assert len(world.open) == 2
    world.heal()
    world.run(100)
    world.dead = {(("a", "b"), "overlay"), (("b", "c"), "overlay"), (("c", "v"), "overlay")}
    world.run(30)
    assert len(world.open) == 3, "all of them reach each other by way of what is left"


def test_links_of_one_node_failing_far_apart_are_separate_incidents() -> None:
    world = IncidentWorld({**FOUR, "osaka": ("o",)})
    world.dead = {(("a", "b"), "overlay")}
    world.run(100)
    world.dead.add((("a", "c"), "overlay"))
    world.run(30)
    assert len(world.open) == 2


@pytest.mark.parametrize("state", ["down", "degraded"])
def test_link_failures_between_two_sites_are_one_incident(state: str) -> None:
    world = IncidentWorld(CITIES)
    between = [pair for pair in world.pairs if {world.site_of[node] for node in pair} == {"austin", "tokyo"}]
    for number, pair in enumerate(between):
        world.sick[pair, "overlay"] = state
        world.run(1.0 if number < len(between) - 1 else 30.0)
    found = world.the_one()
    assert (found.cause.scope, coded(found)) == ("sites", f"link austin--tokyo/overlay {state}")


def test_a_node_that_dies_in_a_partition_is_its_own_incident() -> None:
    world = IncidentWorld({**FOUR, "osaka": ("o",), "lima": ("l",)})
    part(world, "a", "bc", paths=("overlay",))
    world.run(30)
    world.down = {"l"}
    world.run(60)
    assert world.found == ["link a--b,c/overlay down", "liveness l node down"]


def test_partition_incident_survives_a_controller_restart() -> None:
    world = IncidentWorld(FOUR, members=("a", "b", "c"))
    part(world, "a", "bc")
    world.run(30)
    before = world.the_one()
    world.restart()
    world.run(60)
    assert (world.the_one().id, world.the_one().title) == (before.id, before.title)


# --- Controller restart during etcd leader churn ---------------------------------------------------------------------


def churning() -> IncidentWorld:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    for _ in range(5):
        world.term += 1
        world.run(20)
    assert world.found == ["quorum churning"]
    return world


def test_leader_churn_incident_stays_open_across_controller_restart() -> None:
    world = churning()
    number = world.the_one().id
    world.restart()
    for _ in range(10):
        world.term += 1
        world.run(20)
    assert {(each.id, each.state) for each in world.told} == {(number, "open")}
    assert world.found == ["quorum churning"]
    world.run(500)
    assert world.open == ()


def test_leader_churn_incident_ends_after_restart_once_leader_is_stable() -> None:
    world = churning()
    world.restart()
    world.run(280)
    assert world.found == ["quorum churning"]
    world.run(80)
    assert world.open == ()
    assert [each.state for each in world.told][-1] == "over"


# --- Two faults at once ----------------------------------------------------------------------------------------------


def test_full_etcd_quota_is_not_blamed_on_link_or_load() -> None:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    world.dead = {(("a", "b"), "overlay")}
    world.busy = {"c"}
    world.run(30)
    world.alarms = ("NOSPACE on a",)
    world.run(30)
    assert "quorum healthy" in world.found
    assert len(world.open) == 3


@pytest.mark.parametrize(
    ("busy", "found"),
    [
        ("a", ["load a spike + quorum at-risk"]),
        ("b", ["load b spike", "quorum at-risk"]),
    ],
)
def test_etcd_member_failure_is_blamed_only_on_its_own_node_load(busy: str, found: list[str]) -> None:
    world = IncidentWorld(THREE, members=("a", "b", "c"))
    world.busy = {busy}
    world.run(30)
    world.etcd = {"a": "fails"}
    world.run(30)
    assert world.found == found
