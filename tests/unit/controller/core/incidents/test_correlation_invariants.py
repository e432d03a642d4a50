"""Property tests for the invariants of incidents, under any order of failures and controller restarts."""

from __future__ import annotations

from typing import NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from support.seed_share import examples
from vagus_controller.core.assessment.problem import Key
from vagus_lab.offline.incidents import TICK_S, IncidentHarness

pytestmark = pytest.mark.slow

SITES = st.sampled_from(
    (
        {"x": ("a", "b"), "y": ("c", "d")},
        {"x": ("a",), "y": ("b",), "z": ("c",)},
        {"": ("a", "b", "c", "d")},
        {"x": ("a", "b", "c"), "y": ("d",)},
    )
)
NAMES = ("a", "b", "c", "d")


class IncidentStep(NamedTuple):
    kind: str
    node: str
    peer: str
    path: str
    pause_s: float


STEPS = st.builds(
    IncidentStep,
    st.sampled_from(
        ("cut all", "cut node", "cut link", "sick", "down", "mute", "stop", "busy", "etcd", "heal", "restart", "term")
    ),
    st.sampled_from(NAMES),
    st.sampled_from(NAMES),
    st.sampled_from(("overlay", "backup")),
    st.sampled_from((0.5, 1.0, 3.0, 6.0, 12.0, 40.0)),
)


def apply_step(harness: IncidentHarness, step: IncidentStep) -> None:
    node = step.node if step.node in harness.names else harness.names[0]
    pair = (min(node, step.peer), max(node, step.peer))
    match step.kind:
        case "cut all":
            harness.cut(step.path)
        case "cut node":
            harness.cut(step.path, node)
        case "cut link" if pair in harness.pairs:
            harness.dead.add((pair, step.path))
        case "sick" if pair in harness.pairs:
            harness.link_states[pair, step.path] = "degraded"
        case "down":
            harness.down.add(node)
        case "mute":
            harness.mute.add(node)
        case "stop" if node not in harness.down:
            harness.stop(node)
        case "busy":
            harness.busy.add(node)
        case "etcd":
            harness.etcd[node] = "fails"
        case "term":
            harness.term += 1
        case "heal":
            harness.heal()
        case "restart":
            harness.restart()


def incidents_by_trouble(harness: IncidentHarness) -> dict[Key, list[int]]:
    """Map each ongoing problem to the indexes of the incidents that contain it, including unannounced incidents."""
    indexes: dict[Key, list[int]] = {}
    for number, incident in enumerate(harness.incidents._correlation.live.values()):
        for trouble in incident.active_troubles():
            indexes.setdefault(trouble.key, []).append(number)
    return indexes


@settings(max_examples=examples(25), suppress_health_check=[HealthCheck.too_slow])
@given(SITES, st.booleans(), st.lists(STEPS, max_size=12))
def test_each_ongoing_problem_is_in_exactly_one_incident(
    sites: dict[str, tuple[str, ...]], etcd: bool, steps: list[IncidentStep]
) -> None:
    members = tuple(sorted(name for names in sites.values() for name in names))[:3] if etcd else ()
    harness = IncidentHarness(sites, members=members)

    def check() -> None:
        by_trouble = incidents_by_trouble(harness)
        assert all(len(item) == 1 for item in by_trouble.values()), by_trouble
        if not harness.incidents._no_contact:
            assert harness.bad_verdicts() - by_trouble.keys() == set()
        for view in harness.open:
            assert view.title
            assert view.why
            assert view.state == "open"
            assert view.troubles_total

    for step in steps:
        apply_step(harness, step)
        harness.run(step.pause_s, check)
    harness.heal()
    for _ in range(200):
        harness.run(5)
        if not harness.incidents._correlation.live:
            break
    assert incidents_by_trouble(harness) == {}
    assert harness.open == ()
    latest = {item.id: item for item in harness.published}
    assert all(item.state in ("over", "merged") for item in latest.values())


@settings(max_examples=examples(20), suppress_health_check=[HealthCheck.too_slow])
@given(
    st.integers(3, 7),
    st.integers(1, 4),
    st.data(),
)
def test_dead_node_opens_exactly_one_incident_in_any_topology(count: int, sites: int, data: st.DataObject) -> None:
    names = [f"n{number}" for number in range(count)]
    all_pairs = [(a, b) for index, a in enumerate(names) for b in names[index + 1 :]]
    pairs = data.draw(st.lists(st.sampled_from(all_pairs), min_size=count - 1, unique=True))
    # Kill a node that has at least one peer, because only a peer can confirm that a node is down.
    victim = data.draw(st.sampled_from(sorted({node for pair in pairs for node in pair})))
    members = data.draw(st.sampled_from(((), tuple(names[:3]), (names[0], victim))))
    nodes_by_site: dict[str, tuple[str, ...]] = {}
    for number, name in enumerate(names):
        site = f"s{number % sites}"
        nodes_by_site[site] = (*nodes_by_site.get(site, ()), name)
    harness = IncidentHarness(nodes_by_site, members=tuple(dict.fromkeys(members)), pairs=pairs)
    harness.run(data.draw(st.sampled_from((0.0, 0.5, 1.0, 1.5))))
    harness.down = {victim}
    harness.run(60)
    incident = harness.only_incident()
    assert incident.title.startswith((f"{victim} is", "site"))
    assert len({view.id for view in harness.published}) == 1


@settings(max_examples=examples(20), suppress_health_check=[HealthCheck.too_slow])
@given(SITES, st.sampled_from(("cut all", "cut node", "down", "busy")), st.floats(0.5, 80.0), st.integers(1, 3))
def test_incident_ids_survive_controller_restart_at_any_moment(
    sites: dict[str, tuple[str, ...]], kind: str, after_s: float, times: int
) -> None:
    harness = IncidentHarness(sites)
    apply_step(harness, IncidentStep(kind, harness.names[-1], "", "overlay", 0.0))
    harness.run(round(after_s / TICK_S) * TICK_S)
    before = {view.id for view in harness.open}
    for _ in range(times):
        harness.restart()
        harness.run(15)
    after = {view.id for view in harness.open}
    assert before <= after
    assert len(after) <= 1
    harness.heal()
    harness.run(60)
    assert harness.open == ()
