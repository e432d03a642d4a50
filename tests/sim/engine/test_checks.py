"""Tests the checks that the owner adds on the controller, from the order to the delivered notification."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.check_harness import LAN, CheckFleet, about_checks, failing, passing, results
from sim.engine.engine_harness import NODES
from sim.engine.health_harness import Fault, HealthHarness, on_a
from vagus_controller.core.checks.status import CheckState
from vagus_controller.models.records import Refused
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.checks import MAX_TRIALS
from vagus_protocol.messages import CheckFailure, CheckOrder, Service, Workload, Workloads

PHOTOS = CheckOrder(name="Photos", target=f"http://{LAN['b']}:2283/")
ROUTER = CheckOrder(name="Router", target="192.168.1.1:53")
DAY_S = 86_400
NO_LEADER: dict[str, Any] = {"leader_id": "", "read_s": None, "read_error": "no leader", "reads_failing_s": 60.0}
CUT_OFF = {("a--b", path) for path in build.PATHS}
B_IS_DEAD = CUT_OFF | {("b--c", path) for path in build.PATHS}


# --- orders ----------------------------------------------------------------------------------------------------------


def test_node_gets_only_its_own_orders_and_gets_them_again_from_a_new_controller() -> None:
    fleet = CheckFleet(PHOTOS)
    assert [fleet.desired(node).checks for node in NODES] == [(PHOTOS,), (), ()]
    assert b"check" not in fleet.outbox.retained[topics.node("test", "b", "desired")]
    fleet.outbox.retained.clear()
    fleet.engine.on_session(False, "", fleet.now)
    fleet.set(PHOTOS, ROUTER)
    fleet.connect()
    assert fleet.desired("a").checks == (PHOTOS, ROUTER)
    epoch = fleet.desired("a").epoch
    fleet.restart()
    fleet.live(60, results())
    assert (fleet.desired("a").checks, fleet.desired("a").epoch > epoch) == ((PHOTOS, ROUTER), True)


def test_nodes_keep_their_checks_while_the_controller_has_not_read_its_own() -> None:
    assert HealthHarness().desired("a").checks is None


def test_node_without_peers_loses_a_check_that_was_removed_while_the_controller_was_down() -> None:
    fleet = CheckFleet(PHOTOS)
    fleet.presence["peers"] = ()
    fleet.outbox.retained.clear()
    fleet.restart()
    fleet.live(60, results(passing(PHOTOS)))
    assert fleet.desired("a").checks == (PHOTOS,)
    assert topics.node("test", "b", "desired") not in fleet.outbox.retained
    fleet.orders = ()
    fleet.restart()
    fleet.live(60, results(passing(PHOTOS)))
    assert fleet.desired("a").checks == ()


def test_removed_node_stops_its_checks_and_its_replacement_takes_them_over() -> None:
    fleet = CheckFleet(PHOTOS)
    fleet.engine.remove("a")
    assert (fleet.desired("a").checks, fleet.states) == ((), [CheckState.NO_NODE])
    fleet.engine.add("a")
    fleet.receive("a", "presence", build.presence("a", "b", "c", session="new"))
    assert fleet.desired("a").checks == (PHOTOS,)


def test_trial_is_withdrawn_after_its_result_which_only_its_node_can_give() -> None:
    fleet = CheckFleet()
    trial = fleet.engine.checks.start_trial("a", ROUTER, fleet.now)
    assert [(each.id, each.session, each.check) for each in fleet.desired("a").check_trials] == [
        (trial, "a-s1", ROUTER)
    ]
    answer = {"check_trials": (Service(name="Router", ok=True, order=trial),)}
    fleet.live(10, lambda node, _: answer if node == "b" else {})
    assert fleet.engine.checks.trial_result(trial, fleet.now) is None
    fleet.live(10, on_a(**answer))
    assert fleet.engine.checks.trial_result(trial, fleet.now) == answer["check_trials"][0]
    assert fleet.desired("a").check_trials == ()


def test_trials_are_limited_and_expire() -> None:
    fleet = CheckFleet()
    trials = [fleet.engine.checks.start_trial("a", ROUTER, fleet.now) for _ in range(MAX_TRIALS)]
    with pytest.raises(Refused, match="busy"):
        fleet.engine.checks.start_trial("a", ROUTER, fleet.now)
    fleet.live(30)
    with pytest.raises(Refused, match="sent no result"):
        fleet.engine.checks.trial_result(trials[0], fleet.now)
    assert fleet.desired("a").check_trials == ()


@pytest.mark.parametrize(
    ("accepts", "state", "words"), [(None, CheckState.TOO_OLD, "too old"), (False, CheckState.REFUSED, "refuses")]
)
def test_owner_learns_that_a_node_does_not_run_its_checks(accepts: bool | None, state: CheckState, words: str) -> None:
    fleet = CheckFleet(accepts_checks=accepts)
    with pytest.raises(Refused, match=words):
        fleet.engine.checks.start_trial("a", ROUTER, fleet.now)
    fleet.set(ROUTER)
    [alert] = fleet.live(400)
    assert "does not run its checks" in alert.title
    assert words in alert.text
    assert fleet.states == [state]
    fleet.set()
    [closed] = fleet.live(200)
    assert "closed" in closed.title


# --- faults ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("order", "title", "advice"),
    [(PHOTOS, "warning: Photos is down", "On b, run `sudo ss"), (ROUTER, "warning: Router is down", "nothing listens")],
)
def test_failing_check_sends_one_alert_and_one_recovery(order: CheckOrder, title: str, advice: str) -> None:
    fleet = CheckFleet(order)
    assert fleet.live(60, results(failing(order))) + fleet.live(200, results(passing(order))) == []
    [alert] = fleet.live(200, results(failing(order)))
    assert title in alert.title
    assert "refused the connection" in alert.text
    assert advice in alert.text
    fleet.restart()
    assert {each.what for each in fleet.live(400, results(failing(order)))} <= {"summary"}
    [over] = fleet.live(200, results(passing(order)))
    assert (over.incident, "is up again" in over.title) == (alert.incident, True)


@pytest.mark.parametrize("order", [PHOTOS, ROUTER])
def test_check_of_a_silent_node_is_unseen_and_does_not_recover(order: CheckOrder) -> None:
    fleet = CheckFleet(order)
    [alert] = fleet.live(200, results(failing(order)))
    sent = fleet.live(600, results(silent="a"))
    assert fleet.states == [CheckState.UNSEEN]
    sent += fleet.live(20, results()) + fleet.live(400, results(failing(order)))
    assert [each for each in sent if each.incident == alert.incident or "check" in each.title] == []


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("after", [(), (replace(PHOTOS, status=401),)], ids=["removed", "changed"])
def test_removing_or_changing_a_failing_check_is_no_recovery(after: tuple[CheckOrder, ...], restarts: bool) -> None:
    fleet = CheckFleet(PHOTOS)
    [alert] = fleet.live(200, results(failing(PHOTOS)))
    fleet.set(*after)
    assert fleet.states == [CheckState.PENDING] * len(after)
    if restarts:
        fleet.restart()
    [closed] = (each for each in fleet.live(300, results(*map(passing, after))) if each.what != "summary")
    assert (closed.what, closed.incident) == ("over", alert.incident)
    assert "closed" in closed.title
    assert "check Photos was removed or changed" in closed.title


def test_removed_check_closes_its_incident_although_its_node_is_silent() -> None:
    fleet = CheckFleet(PHOTOS)
    [alert] = fleet.live(200, results(failing(PHOTOS)))
    fleet.live(100, results(silent="a"))
    fleet.set()
    [closed] = (each for each in fleet.live(200, results(silent="a")) if each.incident == alert.incident)
    assert "removed or changed" in closed.title


def test_changed_check_that_still_fails_keeps_its_incident() -> None:
    fleet, changed = CheckFleet(PHOTOS), replace(PHOTOS, status=401)
    assert len(fleet.live(200, results(failing(PHOTOS)))) == 1
    fleet.set(changed)
    assert fleet.live(20, results()) + fleet.live(400, results(failing(changed))) == []


def test_removing_a_failing_check_from_agent_toml_is_no_recovery() -> None:
    fleet = CheckFleet()
    assert len(fleet.live(200, results(replace(failing(ROUTER), order="", target=ROUTER.target)))) == 1
    [status] = fleet.engine.checks.statuses(fleet.now)
    assert (status.target, status.order, status.state) == (ROUTER.target, None, CheckState.DOWN)
    [closed] = fleet.live(200, results())
    assert "removed or changed" in closed.title


@pytest.mark.parametrize("from_file", [False, True])
@pytest.mark.parametrize(("dead", "silent"), [(B_IS_DEAD, "b"), (CUT_OFF, "")])
@pytest.mark.parametrize("stays_dark", [False, True])
def test_check_behind_a_dead_node_or_a_cut_off_pair_alerts_only_if_it_outlasts_that(
    dead: set[tuple[str, str]], silent: str, stays_dark: bool, from_file: bool
) -> None:
    fleet = CheckFleet(*[PHOTOS] * (not from_file))
    origin = {"order": "", "target": PHOTOS.target} if from_file else {}
    fleet.dead = dead
    sent = fleet.live(900, results(replace(failing(PHOTOS, CheckFailure.TIMEOUT), **origin), silent=silent))
    assert sent
    assert about_checks(sent) == []
    assert fleet.states == [CheckState.DOWN]
    assert [each.what for each in sent] == ["began"]
    fleet.dead = set()
    sent = fleet.live(60, results(replace(failing(PHOTOS), **origin)))
    sent += fleet.live(400, results(replace((failing if stays_dark else passing)(PHOTOS), **origin)))
    assert [each.what for each in about_checks(sent)] == ["began"] * stays_dark


def test_target_that_answers_is_not_explained_by_its_silent_agent_and_alerts_once() -> None:
    fleet = CheckFleet(PHOTOS)
    sent = fleet.live(400, results(failing(PHOTOS), silent="b")) + fleet.live(600, results(failing(PHOTOS)))
    assert [each.what for each in about_checks(sent)] == ["began"]


@pytest.mark.parametrize(("container", "earlier_s"), [("immich-server", 0), ("stack-photos-1", 600)])
def test_failed_container_explains_a_check_until_it_runs_again(container: str, earlier_s: int) -> None:
    fleet = CheckFleet(PHOTOS)
    workload = Workload(name=f"container:{container}", runtime="docker", state="dead")
    dead = Workloads(broken=(workload,), listed=(workload,), revision=1)
    sent = fleet.live(earlier_s, results(passing(PHOTOS), workloads=dead))
    sent += fleet.live(10, results(failing(PHOTOS), **({"workloads": dead} if earlier_s else {})))
    [alert] = sent + fleet.live(600, results(failing(PHOTOS), workloads=dead))
    assert container in alert.title
    running = Workloads(listed=(replace(workload, state="running"),), revision=2)
    sent = fleet.live(600, results(failing(PHOTOS), workloads=running))
    assert any("Photos is down" in each.title for each in sent)


def test_failed_container_does_not_explain_the_check_of_another_device() -> None:
    fleet = CheckFleet(ROUTER)
    dead = Workloads(broken=(Workload(name="container:db", runtime="docker", state="dead"),))
    sent = fleet.live(300, on_a(services=(failing(ROUTER),), workloads=dead))
    assert len({each.incident for each in sent}) == 2


def test_services_that_stay_dark_after_the_quorum_is_back_share_one_alert() -> None:
    orders = PHOTOS, replace(PHOTOS, name="Wiki")
    fleet = CheckFleet(*orders)

    def cluster(*services: Service, has_quorum: bool) -> Fault:
        return lambda node, _: {
            "etcd": build.member(node, *set(NODES) - {node}, **({} if has_quorum else NO_LEADER)),
            "services": services if node == "a" else (),
        }

    assert fleet.live(100, cluster(*map(passing, orders), has_quorum=True)) == []
    dark = [failing(order, CheckFailure.STATUS) for order in orders]
    sent = fleet.live(600, cluster(*dark, has_quorum=False))
    assert any("quorum" in each.title for each in sent)
    assert about_checks(sent) == []
    [alert] = about_checks(fleet.live(400, cluster(*dark, has_quorum=True)))
    assert "Photos" in alert.text
    assert "Wiki" in alert.text


def test_certificate_gets_a_warning_before_it_expires_unless_it_is_short_lived() -> None:
    fleet = CheckFleet(ROUTER)

    def certificate(left_days: float, lifetime_days: float) -> Fault:
        times = {"certificate_expires_s": left_days * DAY_S, "certificate_lifetime_s": lifetime_days * DAY_S}
        return results(passing(ROUTER, **times))

    assert fleet.live(100, certificate(15, 90)) + fleet.live(100, certificate(0.2, 0.5)) == []
    [warning] = fleet.live(100, certificate(12.5, 90))
    assert "expires within 13 days" in warning.text
    assert fleet.live(100, results(failing(ROUTER))) == []
    [over] = fleet.live(200, certificate(90, 90))
    assert "renewed" in over.title
