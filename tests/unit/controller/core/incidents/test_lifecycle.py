"""Tests that each cause produces one incident.

Covers how problems are grouped, when an incident opens and ends, and what survives a restart.
"""

from __future__ import annotations

from itertools import product

import pytest
from msgspec.structs import replace

from vagus_controller.core.detect.subject import LinkId, parse_key
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.models.records import Refused, Severity
from vagus_lab.offline.incidents import CITIES, IncidentHarness, incident_code

pytestmark = pytest.mark.slow

THREE_NODES = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",)}
FIVE_NODES = {"austin": ("a", "d"), "berlin": ("b", "e"), "tokyo": ("c",)}


def trouble_subjects(harness: IncidentHarness) -> set[str]:
    return {trouble.subject for trouble in harness.only_incident().troubles}


def test_healthy_fleet_opens_no_incident() -> None:
    harness = IncidentHarness(CITIES, members=("austin-1", "berlin-1", "tokyo-1"))
    harness.run(120)
    assert harness.published == []


@pytest.mark.parametrize("subject", ["a--b/lte", "a--nobody/overlay"])
def test_problem_on_a_link_that_is_not_configured_opens_no_incident(subject: str) -> None:
    """A problem on such a link may have been queued before the controller knew which links exist.

    Nothing would ever report that link as healthy, so its incident would never end.
    """
    harness = IncidentHarness(THREE_NODES)
    harness.feed(
        Verdict(*parse_key("link", subject), "unproven", Severity.WARNING, "never had a reply", (), harness.now)
    )
    harness.run(60)
    assert harness.published == []


@pytest.mark.parametrize(
    ("members", "victim"),
    list(
        product(
            [(), ("austin-1", "berlin-1", "tokyo-1"), ("austin-1", "austin-2", "berlin-1")], ["austin-1", "tokyo-2"]
        )
    ),
)
def test_dead_node_is_one_incident_including_its_links_and_quorum(victim: str, members: tuple[str, ...]) -> None:
    harness = IncidentHarness(CITIES, members=members)
    harness.down = {victim}
    harness.run(60)
    incident = harness.only_incident()
    assert (incident.cause.kind, incident.cause.scope, incident.cause.target) == ("liveness", "node", victim)
    assert incident.severity is Severity.CRITICAL
    included = trouble_subjects(harness)
    assert victim in included
    assert sum(victim in item and "/" in item for item in included) == 10
    if victim in members:
        assert "test" in included, "quorum is a consequence"
        assert incident_code(incident) == f"liveness {victim} node down + quorum at-risk"
    reasons = {(item.kind, item.because) for item in incident.troubles if not item.is_cause}
    assert reasons - {("quorum", "etcd member"), ("stuck", "bad path")} == {("link", "silent node")}
    assert {item.id for item in harness.published} == {incident.id}
    harness.heal()
    harness.run(60)
    assert harness.open == ()
    assert harness.published[-1].state == "over"


def test_dead_node_in_two_node_fleet_is_one_incident() -> None:
    harness = IncidentHarness({"x": ("a",), "y": ("b",)})
    harness.down = {"b"}
    harness.run(60)
    assert incident_code(harness.only_incident()) == "liveness b node down"
    assert_cause_count(harness, causes=1)


def assert_cause_count(harness: IncidentHarness, *, causes: int) -> None:
    """Assert the number of causes of the only incident, in both its full view and its summary."""
    [brief] = harness.incidents.briefs(harness.now)
    assert (harness.only_incident().causes_total, brief.causes) == (causes, causes)


def test_a_site_that_loses_power_is_one_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.down = {"tokyo-1", "tokyo-2"}
    harness.run(60)
    incident = harness.only_incident()
    assert incident_code(incident) == "liveness tokyo node down"
    assert sum(trouble.kind == "link" for trouble in incident.troubles) == 2 * 4 * 2


@pytest.mark.parametrize("sites", [CITIES, THREE_NODES, {"one": ("a", "b", "c", "d")}])
def test_fleet_wide_overlay_outage_is_one_incident(sites: dict[str, tuple[str, ...]]) -> None:
    harness = IncidentHarness(sites)
    harness.cut("overlay")
    harness.run(30)
    incident = harness.only_incident()
    assert incident_code(incident) == "link */overlay down"
    assert incident.cause.path == "overlay"
    assert incident.did == f"{len(harness.pairs)} pairs moved to the backup"
    assert_cause_count(harness, causes=len(harness.pairs))
    harness.heal()
    harness.run(200)
    assert [view.state for view in harness.published if view.id == incident.id][-1] == "over"
    last = harness.incidents.find(incident.id, harness.now)
    assert last.did == incident.did
    assert {view.id for view in harness.published} == {incident.id}


def test_overlay_outage_between_all_sites_counts_as_fleet_wide() -> None:
    harness = IncidentHarness(CITIES)
    harness.dead = {(pair, "overlay") for pair in harness.pairs if pair[0][:3] != pair[1][:3]}
    harness.run(30)
    assert harness.open_codes == ["link */overlay down"]


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [(("tokyo-1",), "link tokyo-1/overlay down"), (("tokyo-1", "tokyo-2"), "link tokyo/overlay down")],
)
def test_overlay_outage_at_one_node_or_site_is_attributed_to_that_node_or_site(
    nodes: tuple[str, ...], expected: str
) -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay", *nodes)
    harness.run(30)
    assert harness.open_codes == [expected]


def test_node_that_still_reports_but_has_all_paths_down_is_one_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay", "tokyo-1")
    harness.cut("backup", "tokyo-1")
    harness.run(30)
    incident = harness.only_incident()
    assert incident_code(incident) == "link tokyo-1 down + 5 stuck"
    assert incident.did == "5 pairs did not fail over"


def test_pair_with_both_paths_down_is_one_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.dead = {(("austin-1", "tokyo-1"), "overlay"), (("austin-1", "tokyo-1"), "backup")}
    harness.run(30)
    assert harness.open_codes == ["link austin-1--tokyo-1 down + 1 stuck"]


def test_dead_link_and_unrelated_faulty_backup_are_separate_incidents() -> None:
    harness = IncidentHarness(CITIES)
    harness.dead = {(("austin-1", "tokyo-1"), "overlay")}
    harness.link_states = {(("berlin-1", "tokyo-1"), "backup"): "unknown"}
    harness.run(30)
    assert harness.open_codes == ["link austin-1--tokyo-1/overlay down", "link berlin-1--tokyo-1/backup unproven"]
    assert {view.severity for view in harness.open} == {Severity.WARNING}, "traffic has moved"


def test_links_of_one_node_that_fail_in_quick_succession_merge_into_one_incident() -> None:
    harness = IncidentHarness(CITIES)
    for peer in ("austin-1", "austin-2", "berlin-1", "berlin-2", "tokyo-1"):
        harness.dead.add(((min(peer, "tokyo-2"), "tokyo-2"), "overlay"))
        harness.run(20)
    assert harness.open_codes == ["link tokyo-2/overlay down"]
    incident = harness.only_incident()
    merged = {view.id: view for view in harness.published if view.state == "merged"}
    assert all(view.merged_into == incident.id for view in merged.values())
    assert incident.id == min(view.id for view in harness.published), "people know it by its first number"


def test_link_that_fails_much_later_opens_a_separate_incident() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.dead = {(("a", "b"), "overlay")}
    harness.run(400)
    harness.dead.add((("a", "c"), "overlay"))
    harness.run(30)
    assert harness.open_codes == ["link a--b/overlay down", "link a--c/overlay down"]
    harness.dead.add((("b", "c"), "overlay"))
    harness.run(30)
    assert harness.open_codes == ["link */overlay down", "link a--b/overlay down"], "the overlay works nowhere"
    assert {view.id for view in harness.published} == {1, 2}, "the incident about a--c widens to the fleet"


def test_nodes_that_die_during_an_overlay_outage_get_incidents_of_their_own() -> None:
    """Until the two nodes are known to be down, nearly every link in the fleet looks dead on both paths."""
    harness = IncidentHarness({**THREE_NODES, "frankfurt": ("v",)})
    harness.cut("overlay")
    harness.run(30)
    for _ in range(2):
        harness.down = {"a", "b"}
        harness.run(30)
        assert harness.open_codes == ["link */overlay down", "liveness a node down", "liveness b node down"]
        harness.down = set()
        harness.run(70)
    assert harness.open_codes == ["link */overlay down"]


@pytest.mark.parametrize("restart", [False, True])
def test_fleet_wide_outage_is_not_blamed_on_a_node_that_has_just_recovered(restart: bool) -> None:
    harness = IncidentHarness({**THREE_NODES, "frankfurt": ("v",)})
    harness.down = {"c"}
    harness.run(20)
    if restart:
        harness.restart()
    harness.down = set()
    harness.run(10)
    # Stagger the failures, so that the recovered node's links fail first.
    harness.cut("overlay", "c")
    harness.run(1)
    harness.cut("overlay")
    harness.run(40)
    assert harness.open_codes == ["link */overlay down"]
    assert {incident_code(view) for view in harness.published if view.state == "merged"} == set()


def test_links_that_flap_while_their_node_recovers_belong_to_the_incident_of_that_node() -> None:
    """The node's router restarts: the node is running but unreachable, and then its tunnels return one by one."""
    harness = IncidentHarness({**THREE_NODES, "frankfurt": ("v",)})
    harness.mute = {"c"}
    harness.cut("overlay", "c")
    harness.cut("backup", "c")
    harness.run(60)
    assert harness.open_codes == ["liveness c node down"]
    harness.mute.clear()
    overlay = {link for link in harness.dead if link[1] == "overlay"}
    for dead, seconds in ((overlay, 5), (set(), 4), (overlay, 12), (set(), 60)):
        harness.dead = set(dead)
        harness.run(seconds)
    assert harness.open_codes == []
    assert len({link.id for link in harness.published}) == 1


def test_link_that_fails_shortly_before_its_node_belongs_to_the_incident_of_that_node() -> None:
    """The node is declared down before its links are, because no peer was sending traffic to the node."""
    harness = IncidentHarness({**THREE_NODES, "frankfurt": ("v",)})
    harness.dead = {(("b", "c"), "backup")}
    harness.run(3)
    harness.dead = set()
    harness.run(4)
    harness.mute = {"c"}
    harness.link_states = {
        (pair, path): "suspect" for pair in harness.pairs if "c" in pair for path in ("overlay", "backup")
    }
    harness.run(15)
    assert harness.open_codes == ["liveness c node down"]
    harness.down = {"c"}
    harness.run(30)
    assert "b--c/backup" in {trouble.subject for trouble in harness.only_incident().troubles}


def test_quorum_loss_is_blamed_on_dead_nodes_during_overlay_outage() -> None:
    harness = IncidentHarness({**THREE_NODES, "frankfurt": ("v",)}, members=("a", "b", "c"))
    harness.cut("overlay")
    harness.run(40)
    for _ in range(2):
        harness.down = {"a", "b"}
        harness.run(2)
        harness.etcd = {"c": "fails"}
        harness.run(40)
        assert harness.open_codes == [
            "link */overlay down",
            "liveness a node down + quorum lost",
            "liveness b node down",
        ]
        harness.down, harness.etcd = set(), {}
        harness.run(31)


def test_a_node_that_comes_back_and_dies_again_is_one_incident() -> None:
    harness = IncidentHarness({**THREE_NODES, "frankfurt": ("v",)})
    for _ in range(3):
        harness.down = {"c"}
        harness.run(20)
        assert harness.open_codes == ["liveness c node down"]
        harness.down = set()
        harness.run(10)
    assert len({view.id for view in harness.published}) == 1


def test_node_cut_off_by_its_overlay_outage_is_one_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay", "tokyo-1")
    harness.mute = {"tokyo-1"}
    harness.run(60)
    incident = harness.only_incident()
    assert incident.cause.kind in ("link", "liveness")
    assert incident.cause.target == "tokyo-1"
    assert "cut off" in {item.state for item in incident.troubles}
    assert len({item.id for item in harness.published}) == 1


def test_stopped_agent_is_the_cause_of_its_dead_links() -> None:
    harness = IncidentHarness(CITIES)
    harness.stop("tokyo-1")
    harness.run(130)
    assert incident_code(harness.only_incident()) == "liveness tokyo-1 offline"


def test_quick_agent_restart_opens_no_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.stop("tokyo-1")
    harness.run(2)
    harness.heal()
    harness.run(60)
    assert harness.published == []


def test_controller_that_hears_no_node_opens_an_incident_only_about_itself() -> None:
    harness = IncidentHarness(CITIES)
    harness.down = {*harness.names}
    harness.run(60)
    assert incident_code(harness.only_incident()) == "controller * blind"
    assert {view.cause.kind for view in harness.published} == {"controller"}
    harness.heal()
    harness.run(60)
    assert harness.open == ()
    assert {view.cause.kind for view in harness.published} == {"controller"}


def test_short_broker_outage_opens_no_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.fleet.on_session(False, harness.now, "the broker restarts")
    harness.run(20)
    harness.fleet.on_session(True, harness.now, "back")
    harness.run(60)
    assert harness.published == []


def test_load_spike_on_etcd_member_is_the_cause_of_frequent_elections() -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.busy = {"a"}
    harness.run(20)
    assert harness.open_codes == ["load a spike"]
    assert harness.only_incident().severity is Severity.WARNING
    for _ in range(4):
        harness.term += 1
        harness.run(4)
    incident = harness.only_incident()
    assert incident_code(incident) == "load a spike + quorum churning"
    harness.etcd = dict.fromkeys("abc", "fails")
    harness.run(20)
    assert harness.only_incident().id == incident.id
    assert incident_code(harness.only_incident()) == "load a spike + quorum lost"
    assert harness.only_incident().severity is Severity.CRITICAL


def test_quorum_problem_without_other_cause_is_its_own_incident() -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.etcd = {"b": "fails"}
    harness.run(20)
    assert harness.open_codes == ["quorum at-risk"]


def test_quorum_loss_belongs_to_the_incident_that_caused_it_not_to_an_earlier_one() -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.down = {"c"}
    harness.run(600)
    assert harness.open_codes == ["liveness c node down + quorum at-risk"]
    harness.dead = {(("a", "b"), "overlay")}
    harness.etcd = {"a": "fails", "b": "fails"}
    harness.run(60)
    assert harness.open_codes == ["link a--b/overlay down + quorum lost", "liveness c node down"]


def test_load_on_the_whole_fleet_at_once_is_one_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.busy = set(harness.names)
    harness.run(30)
    assert harness.open_codes == ["load * spike"]


def test_brief_problem_opens_incident_only_if_traffic_moved() -> None:
    harness = IncidentHarness(CITIES)
    harness.link_states = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    harness.run(3)
    harness.heal()
    harness.run(60)
    assert harness.published == []
    harness.cut("overlay")
    harness.run(3)
    harness.heal()
    harness.run(200)
    assert {incident_code(view) for view in harness.published} == {"link */overlay down"}
    assert harness.published[-1].state == "over"


def test_recurring_fault_reopens_its_incident_which_then_stays_open_longer() -> None:
    harness = IncidentHarness(CITIES)
    for stays_open in (False, False, True, True):
        harness.cut("overlay", "tokyo-1")
        harness.run(20)
        assert harness.only_incident().id == 1
        harness.heal()
        harness.run(40)
        assert bool(harness.open) is stays_open
    assert (harness.published[-1].reopened, harness.published[-1].times) == (2, 4)
    harness.incidents.resolve(1, "new router", "owner", harness.now, 0.0)
    harness.fleet_harness.advance(7 * 86_400)
    harness.run(20)
    harness.cut("overlay", "tokyo-1")
    harness.run(20)
    assert harness.only_incident().id == 2, "that was long ago"


def test_incident_is_not_split_while_links_recover_one_by_one() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay")
    harness.run(20)
    for link in sorted(harness.dead):
        harness.dead.discard(link)
        harness.run(10)
        assert len(harness.open) <= 1
    harness.run(60)
    assert harness.last_id == 1


def test_incident_title_names_the_links_that_are_still_down() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay")
    harness.run(20)
    harness.dead = {(("austin-1", "tokyo-1"), "overlay")}
    harness.run(60)
    assert harness.only_incident().title == "the overlay between austin-1 and tokyo-1 is down"


def test_quorum_lost_after_load_spike_ended_is_a_separate_incident() -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.busy = {"a"}
    harness.run(40)
    harness.etcd = {"a": "stuck"}
    harness.run(40)
    assert harness.open_codes == ["load a spike + quorum at-risk"]
    harness.busy = set()
    harness.run(60)
    harness.etcd = dict.fromkeys("abc", "stuck")
    harness.run(40)
    assert harness.open_codes == ["quorum lost"]
    assert [incident_code(view) for view in harness.published if view.state == "over"] == ["load a spike"]


def test_ended_incident_title_describes_the_whole_outage() -> None:
    harness = IncidentHarness(CITIES)
    peers = [pair for pair in harness.pairs if "tokyo-1" in pair]
    harness.link_states = {(pair, "overlay"): "degraded" for pair in peers}
    harness.run(60)
    assert harness.open_codes == ["link tokyo-1/overlay degraded"]
    harness.link_states = {}
    harness.dead = {(pair, "overlay") for pair in peers[:2]}
    harness.run(60)
    assert harness.only_incident().title == "the overlay is down for austin-1 ↔ tokyo-1 and austin-2 ↔ tokyo-1"
    harness.dead = {(peers[0], "overlay")}
    harness.run(20)
    assert harness.only_incident().title == "the overlay between austin-1 and tokyo-1 is down"
    harness.heal()
    harness.run(120)
    assert harness.published[-1].state == "over"
    assert incident_code(harness.published[-1]) == "link tokyo-1/overlay down"
    assert "now" not in harness.published[-1].title


def test_incident_keeps_its_title_until_the_cause_gets_worse() -> None:
    """A link's state may change from "relayed" to "overloaded" or "slow", but for the operator it is one problem."""
    harness = IncidentHarness(CITIES)
    link = (("austin-1", "tokyo-1"), "overlay")
    path = Verdict(
        "link", LinkId(("austin-1", "tokyo-1"), "overlay"), "relayed", Severity.WARNING, "x", (), harness.now
    )
    harness.link_states = {link: "degraded"}
    for state in ("relayed", "overloaded", "slow"):
        harness.transform_verdict = lambda verdict, state=state: (  # type: ignore[method-assign,misc]
            replace(verdict, state=state) if (verdict.subject, verdict.state) == (path.subject, "degraded") else verdict
        )
        harness.links.verdicts.clear()
        harness.feed(replace(path, state=state))
        harness.run(20)
        assert harness.open_codes == ["link austin-1--tokyo-1/overlay relayed"]
    harness.link_states = {link: "down"}
    harness.run(10)
    assert harness.open_codes == ["link austin-1--tokyo-1/overlay down"]
    harness.heal()
    harness.run(60)
    assert incident_code(harness.published[-1]) == "link austin-1--tokyo-1/overlay down"


def test_incident_title_omits_a_problem_that_was_reassigned_to_another_incident() -> None:
    harness = IncidentHarness(FIVE_NODES, members=("a", "b", "c"))
    harness.busy = {"a", "b", "c", "d", "e"}
    harness.run(30)
    [load] = harness.titles
    harness.down = {"a", "b"}
    harness.etcd = {"c": "stuck"}
    harness.run(60)
    assert "liveness a node down + quorum lost" in harness.open_codes
    harness.busy = set()
    harness.heal()
    harness.run(120)
    assert harness.open == ()
    assert load in {view.title for view in harness.published if view.state == "over"}


# --- Operator actions ------------------------------------------------------------------------------------------------


def test_operator_can_acknowledge_annotate_and_resolve_an_incident() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay", "tokyo-1")
    harness.run(20)
    incidents, number = harness.incidents, harness.only_incident().id
    at = harness.only_incident().timeline[-1].at + 5.0
    assert incidents.acknowledge(number, "ines", harness.now, at).acknowledged_by == "ines"
    assert incidents.note(number, "the provider knows", "ines", harness.now, 6.0).notes[0].text == "the provider knows"
    [changed] = harness.tick()
    assert changed.acknowledged_at == at
    resolved = incidents.resolve(number, "the router is replaced tomorrow", "ines", harness.now, at + 2)
    assert (resolved.state, resolved.resolved_by, resolved.resolution) == (
        "resolved",
        "ines",
        "the router is replaced tomorrow",
    )
    assert [step.text for step in resolved.timeline if step.kind == "person"] == [
        "acknowledged by ines",
        "resolved by ines: the router is replaced tomorrow",
    ]
    harness.run(600)
    assert harness.open == ()
    with pytest.raises(Refused, match="is resolved"):
        incidents.acknowledge(number, "ines", harness.now, 8.0)
    with pytest.raises(KeyError):
        incidents.resolve(99, "x", "ines", harness.now, 8.0)


def test_manually_resolved_incident_reopens_when_the_fault_gets_worse() -> None:
    harness = IncidentHarness(CITIES)
    harness.link_states = {(("austin-1", "tokyo-1"), "overlay"): "degraded"}
    harness.run(20)
    number = harness.only_incident().id
    harness.incidents.resolve(number, "known", "ines", harness.now, 7.0)
    harness.run(60)
    assert harness.open == ()
    harness.link_states = {(("austin-1", "tokyo-1"), "overlay"): "down"}
    harness.run(5)
    incident = harness.only_incident()
    assert (incident.id, incident.state, incident.resolved_by, incident.reopened) == (number, "open", "", 1)


def test_resolved_link_incident_does_not_hide_a_later_node_failure() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay", "tokyo-1")
    harness.run(20)
    harness.incidents.resolve(1, "known", "ines", harness.now, 7.0)
    harness.run(60)
    harness.down = {"tokyo-1"}
    harness.run(30)
    incident = harness.only_incident()
    assert (incident.id, incident_code(incident)) == (2, "liveness tokyo-1 node down")
    assert harness.incidents.find(1, harness.now).state == "resolved"


# --- Persistence across restarts -------------------------------------------------------------------------------------


def test_incident_keeps_id_title_and_acknowledgement_across_restarts() -> None:
    harness = IncidentHarness(CITIES, members=("austin-1", "berlin-1", "tokyo-1"))
    harness.down = {"tokyo-1"}
    harness.run(30)
    harness.incidents.acknowledge(1, "ines", harness.now, 5.0)
    before = harness.only_incident()
    for _ in range(5):
        harness.restart()
        harness.run(20)
    after = harness.only_incident()
    assert (after.id, after.at, after.acknowledged_by) == (before.id, before.at, "ines")
    assert after.title == before.title
    harness.heal()
    harness.run(60)
    assert harness.open == ()
    assert harness.last_id == 1


def test_incident_id_is_not_reused_even_if_the_database_lost_that_incident() -> None:
    """After a power failure, the saved state may contain an incident whose row is missing from the history store."""
    harness = IncidentHarness(CITIES)
    harness.down = {"tokyo-1"}
    harness.run(30)
    first = harness.only_incident()
    harness.last_id -= 1
    harness.restart()
    harness.busy = {"austin-1"}
    harness.run(60)
    assert sorted(view.id for view in harness.open) == [first.id, first.id + 1]


def test_incident_ends_if_fault_cleared_while_controller_was_down() -> None:
    harness = IncidentHarness(CITIES)
    harness.cut("overlay")
    harness.run(30)
    harness.heal()
    harness.restart()
    harness.run(60)
    assert harness.open == ()


def test_damaged_incident_state_is_reported_and_discarded() -> None:
    harness = IncidentHarness(CITIES)
    for damage in (b"{", b"{}", b'[{"kept": 1}]', b"\xff"):
        fresh = harness.new_incident_tracker()
        assert fresh.restore(damage, 0.0)
        assert fresh.open(0.0) == ()


def test_failed_drill_keeps_incident_open_until_a_drill_passes() -> None:
    harness = IncidentHarness(THREE_NODES)
    harness.unfit[("a", "b")] = "b: service check etcd: connection refused"
    harness.run(30)
    assert incident_code(harness.only_incident()) == "stuck a--b unfit"
    assert harness.only_incident().severity is Severity.WARNING
    assert "service check etcd: connection refused" in harness.only_incident().why
    harness.restart()
    harness.run(30)
    assert incident_code(harness.only_incident()) == "stuck a--b unfit"
    harness.unfit.clear()
    harness.run(60)
    assert harness.open == ()
    assert harness.last_id == 1


# --- Network partitions ----------------------------------------------------------------------------------------------

FOUR_NODES = {"austin": ("a",), "berlin": ("b",), "tokyo": ("c",), "frankfurt": ("v",)}


def partition(harness: IncidentHarness, *groups: str, paths: tuple[str, ...] = ("overlay", "backup")) -> None:
    """Cut `paths` between all nodes in different groups. Each group is a string of one-letter node names."""
    group_of = {node: group for group in groups for node in group}
    harness.dead |= {
        (pair, path)
        for pair in harness.pairs
        for path in paths
        if {group_of.get(pair[0]), group_of.get(pair[1])}.isdisjoint({None}) and group_of[pair[0]] != group_of[pair[1]]
    }


@pytest.mark.parametrize(
    ("groups", "cause", "quorum"),
    [
        (("a", "bc"), "a--b,c", "at-risk"),
        (("a", "b", "c"), "a--b--c", "lost"),
        (("av", "bc"), "a,v--b,c", "at-risk"),
    ],
)
def test_network_partition_and_the_resulting_quorum_problem_are_one_incident(
    groups: tuple[str, ...], cause: str, quorum: str
) -> None:
    """The controller still receives reports from every node; only the links between the groups fail."""
    harness = IncidentHarness(FOUR_NODES, members=("a", "b", "c"))
    partition(harness, *groups)
    harness.etcd = dict.fromkeys("abc" if quorum == "lost" else "a", "fails")
    harness.run(60)
    incident = harness.only_incident()
    assert incident_code(incident).startswith(f"link {cause} down + quorum {quorum}")
    assert incident.cause.scope == "apart"
    assert len({view.id for view in harness.published}) == 1
    harness.heal()
    harness.run(200)
    assert harness.open == ()
    assert len({view.id for view in harness.published}) == 1


def test_partition_on_one_path_is_one_incident_and_moves_pairs() -> None:
    harness = IncidentHarness(FOUR_NODES)
    partition(harness, "a", "bc", paths=("overlay",))
    harness.run(30)
    assert harness.open_codes == ["link a--b,c/overlay down"]
    assert harness.only_incident().did == "2 pairs moved to the backup"


def test_growing_partition_keeps_its_incident_id() -> None:
    harness = IncidentHarness({**FOUR_NODES, "osaka": ("o",), "lima": ("l",)})
    for groups in (("a", "b"), ("a", "bc"), ("ao", "bc")):
        partition(harness, *groups, paths=("overlay",))
        harness.run(15)
    assert harness.open_codes == ["link a,o--b,c/overlay down"]
    assert harness.only_incident().id == min(view.id for view in harness.published)


def test_unrelated_link_failures_stay_separate_incidents() -> None:
    harness = IncidentHarness({**FOUR_NODES, "osaka": ("o",)})
    harness.dead = {(("a", "b"), "overlay"), (("c", "v"), "overlay")}
    harness.run(30)
    assert len(harness.open) == 2
    harness.heal()
    harness.run(100)
    harness.dead = {(("a", "b"), "overlay"), (("b", "c"), "overlay"), (("c", "v"), "overlay")}
    harness.run(30)
    assert len(harness.open) == 3, "all of them reach each other by way of what is left"


def test_links_of_one_node_that_fail_100_seconds_apart_are_separate_incidents() -> None:
    harness = IncidentHarness({**FOUR_NODES, "osaka": ("o",)})
    harness.dead = {(("a", "b"), "overlay")}
    harness.run(100)
    harness.dead.add((("a", "c"), "overlay"))
    harness.run(30)
    assert len(harness.open) == 2


@pytest.mark.parametrize("state", ["down", "degraded"])
def test_link_failures_between_two_sites_are_one_incident(state: str) -> None:
    harness = IncidentHarness(CITIES)
    between = [pair for pair in harness.pairs if {harness.site_of[node] for node in pair} == {"austin", "tokyo"}]
    for number, pair in enumerate(between):
        harness.link_states[pair, "overlay"] = state
        harness.run(1.0 if number < len(between) - 1 else 30.0)
    incident = harness.only_incident()
    assert (incident.cause.scope, incident_code(incident)) == ("sites", f"link austin--tokyo/overlay {state}")


def test_a_node_that_dies_in_a_partition_is_its_own_incident() -> None:
    harness = IncidentHarness({**FOUR_NODES, "osaka": ("o",), "lima": ("l",)})
    partition(harness, "a", "bc", paths=("overlay",))
    harness.run(30)
    harness.down = {"l"}
    harness.run(60)
    assert harness.open_codes == ["link a--b,c/overlay down", "liveness l node down"]


def test_partition_incident_survives_a_controller_restart() -> None:
    harness = IncidentHarness(FOUR_NODES, members=("a", "b", "c"))
    partition(harness, "a", "bc")
    harness.run(30)
    before = harness.only_incident()
    harness.restart()
    harness.run(60)
    assert (harness.only_incident().id, harness.only_incident().title) == (before.id, before.title)


# --- Controller restart during frequent etcd elections ---------------------------------------------------------------


def churning_cluster() -> IncidentHarness:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    for _ in range(5):
        harness.term += 1
        harness.run(20)
    assert harness.open_codes == ["quorum churning"]
    return harness


def test_incident_about_frequent_elections_stays_open_across_controller_restart() -> None:
    harness = churning_cluster()
    number = harness.only_incident().id
    harness.restart()
    for _ in range(10):
        harness.term += 1
        harness.run(20)
    assert {(view.id, view.state) for view in harness.published} == {(number, "open")}
    assert harness.open_codes == ["quorum churning"]
    harness.run(500)
    assert harness.open == ()


def test_incident_about_frequent_elections_ends_after_restart_once_leader_is_stable() -> None:
    harness = churning_cluster()
    harness.restart()
    harness.run(280)
    assert harness.open_codes == ["quorum churning"]
    harness.run(80)
    assert harness.open == ()
    assert [view.state for view in harness.published][-1] == "over"


# --- Two faults at once ----------------------------------------------------------------------------------------------


def test_full_etcd_database_is_not_blamed_on_a_dead_link_or_a_busy_node() -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.dead = {(("a", "b"), "overlay")}
    harness.busy = {"c"}
    harness.run(30)
    harness.alarms = ("NOSPACE on a",)
    harness.run(30)
    assert "quorum healthy" in harness.open_codes
    assert len(harness.open) == 3


@pytest.mark.parametrize(
    ("busy", "expected"),
    [
        ("a", ["load a spike + quorum at-risk"]),
        ("b", ["load b spike", "quorum at-risk"]),
    ],
)
def test_etcd_member_failure_is_blamed_on_load_only_if_its_own_node_is_busy(busy: str, expected: list[str]) -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.busy = {busy}
    harness.run(30)
    harness.etcd = {"a": "fails"}
    harness.run(30)
    assert harness.open_codes == expected


def test_stopped_etcd_member_is_not_blamed_on_load() -> None:
    harness = IncidentHarness(THREE_NODES, members=("a", "b", "c"))
    harness.busy = {"a"}
    harness.run(30)
    harness.etcd = {"a": "stopped"}
    harness.run(30)
    assert harness.open_codes == ["load a spike", "quorum at-risk"]
