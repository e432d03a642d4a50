"""The rarer cases of a controller whose machine has been down. The common ones are stories in `stories/one_home`."""

from random import Random

import pytest
from msgspec.structs import replace

from sim.controller import SimController
from sim.stories.catalog import LAYOUTS
from sim.stories.network_story import CONTROLLER_STOP, NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import HOUR, MINUTE, START
from vagus_controller.config import Channel
from vagus_controller.core.absence.facts import AbsenceKind
from vagus_protocol.messages import Mute

ALL = LAYOUTS["one_home"].nodes


class Home(NetworkStory):
    def __init__(self):
        self.sent = []
        super().__init__(LAYOUTS["one_home"])

    def _read_message(self, message):
        self.sent.append(message)

    def _read_page(self):
        pass

    @property
    def causes(self):
        return [(each.cause.target if each.cause.scope == "node" else "", each.cause.state) for each in self.sent]

    def cut(self, seconds, *nodes, back=()):
        cut = switch_off(self, "", *(nodes or ALL))
        self.wait(seconds)
        cut.boot("", *back)
        return cut


@pytest.fixture
def home():
    return Home()


def test_clock_that_is_set_after_the_notification_corrects_it(home):
    home.cut(2 * HOUR)
    home.wait(10 * MINUTE)
    assert len(home.sent) == 1
    home.set_clock("")
    home.wait(MINUTE)
    first, second = home.sent
    assert (first.incident, "2 h" in first.title, "2 h" in second.title) == (second.incident, False, True)
    [incident] = home.incidents.values()
    assert incident.at == pytest.approx(START, abs=MINUTE)
    assert incident.ended_at == pytest.approx(START + 2 * HOUR, abs=MINUTE)


def test_cut_that_no_clock_shows_has_a_length_and_an_event(home):
    cut = switch_off(home, "", *ALL)
    home.wait(50)
    # The clocks start from a save that is ten minutes old.
    cut._replace(began_s=cut.began_s - 10 * MINUTE).boot("")
    home.wait(5 * MINUTE)
    [incident] = home.incidents.values()
    assert 10 <= incident.duration_s <= 50
    assert [each.text for each in home.fleet.controller.events if each.subject == "pi1"].count(incident.why) == 1


def test_length_from_a_running_node_stays_when_the_clock_is_set(home):
    home.cut(20 * MINUTE, "pi1")
    home.wait(2 * MINUTE)
    home.set_clock("")
    home.wait(MINUTE)
    assert home.causes == [("pi1", AbsenceKind.CRASH)]
    [incident] = home.incidents.values()
    assert incident.ended_at == pytest.approx(START + 20 * MINUTE, abs=MINUTE)


def test_clock_with_a_battery_needs_no_correction(home):
    cut = switch_off(home, "", *ALL)
    home.wait(30 * MINUTE)
    home.end("", *cut.faults.values())
    home.wait(90)
    assert "about 30 min" in home.sent[0].title or "about 31 min" in home.sent[0].title


def test_cut_over_night_names_the_days(home):
    cut = switch_off(home, "", *ALL)
    home.fleet.controller.set_clock(26 * HOUR)
    home.end("", *cut.faults.values())
    home.wait(90)
    assert "on Tuesday. " in home.sent[0].text
    assert "05:00 UTC on Wednesday" in home.sent[0].text


def test_open_incident_counts_the_time_without_power(home):
    home.begin("", "power-cut", "pi4")
    home.wait(2 * MINUTE)
    home.cut(HOUR, *ALL[:3])
    home.set_clock("")
    home.wait(6 * MINUTE)
    assert home.causes == [("pi4", "node down"), ("", AbsenceKind.POWER_CUT)]
    assert "pi4 is unreachable" in home.sent[1].text
    [incident] = home.engine.incidents.tracker.open(home.clocks[0])
    assert incident.duration_s == pytest.approx(home.elapsed_s, abs=MINUTE)


@pytest.mark.parametrize(("kind", "has_rebooted"), [("uplink-down", False), ("power-cut", True)])
def test_node_that_was_silent_before_the_cut_has_rebooted_only_if_its_boot_id_is_new(home, kind, has_rebooted):
    fault = home.begin("", kind, "pi4")
    home.wait(2 * MINUTE)
    home.cut(MINUTE, "pi1")
    home.end("", fault)
    home.wait(2 * MINUTE)
    [recovery] = [each.title for each in home.sent if "pi4 is back" in each.title]
    assert ("reboot" in recovery) == has_rebooted


@pytest.mark.parametrize("retained", ["kept", "lost"])
def test_node_that_stays_off_is_reported(home, retained):
    cut = switch_off(home, "", *ALL)
    if retained == "lost":
        home.fleet.broker.retained.clear()
    home.wait(MINUTE)
    cut.boot("", *ALL[:3])
    home.wait(6 * MINUTE)
    assert home.causes == [("", AbsenceKind.POWER_CUT), ("pi4", "node down")]
    assert "pi4 has not reported" in home.sent[0].text


def test_node_that_fails_after_it_has_come_up_is_reported_without_the_wait(home):
    home.cut(MINUTE)
    home.wait(10)
    home.begin("", "power-cut", "pi4")
    home.wait(100)
    assert ("pi4", "node down") in home.causes


def test_reboot_of_the_controller_does_not_excuse_a_quorum_that_others_have_lost(home):
    reboot = switch_off(home, "", "pi1", kind="power-shutdown")
    home.begin("", "etcd-stop", "pi2")
    home.wait(45)
    reboot.boot("")
    assert any(each.quorum_lost for each in home.sent)


def test_etcd_that_does_not_return_is_reported(home):
    home.cut(MINUTE)
    home.cut(MINUTE)
    home.fleet.etcd.stopped |= {"pi1", "pi2"}
    home.wait(5 * MINUTE)
    assert any(each.quorum_lost for each in home.sent)


def test_etcd_that_does_not_start_on_a_node_that_has_come_back_is_reported(home):
    cut = home.begin("", "power-cut", "pi3")
    home.wait(2 * MINUTE)
    home.begin("", "etcd-stop", "pi3")
    home.end("", cut)
    home.wait(4 * MINUTE)
    assert home.causes == [("pi3", "node down")]
    home.wait(90)
    assert any("Start etcd on pi3" in each.text for each in home.sent)


def test_broker_that_does_not_start_is_reported_and_the_cut_is_told_afterwards(home):
    cut = switch_off(home, "", *ALL)
    broker = home.begin("", "broker-kill")
    home.wait(MINUTE)
    cut.boot("")
    home.wait(6 * MINUTE)
    assert [each.cause.kind for each in home.sent] == ["controller"]
    home.end("", broker)
    home.wait(2 * MINUTE)
    assert ("", AbsenceKind.POWER_CUT) in home.causes


def test_controller_that_starts_before_its_broker_waits_for_etcd_too(home):
    cut = switch_off(home, "", *ALL)
    broker, etcd = home.begin("", "broker-kill"), home.begin("", "etcd-stop", *ALL[:3])
    home.wait(MINUTE)
    home.end("", *cut.faults.values())
    home.wait(5)
    home.end("", broker)
    home.wait(MINUTE)
    home.end("", etcd)
    home.wait(2 * MINUTE)
    assert [each.cause.state for each in home.incidents.values()] == [AbsenceKind.POWER_CUT]


def test_controller_that_boots_long_after_the_others_claims_no_power_cut(home):
    cut = home.cut(MINUTE, back=ALL[1:])
    home.wait(10 * MINUTE)
    cut.boot("", "pi1")
    home.wait(3 * MINUTE)
    assert home.causes == [("pi1", AbsenceKind.CRASH)]
    assert "pi2, pi3 and pi4 booted together 11 min earlier" in home.sent[0].text


def test_cut_is_told_once_across_restarts_of_the_controller(home):
    home.cut(MINUTE)
    for kind in (CONTROLLER_STOP, "controller-kill"):
        home.happen("", kind, seconds=2)
        home.wait(6 * MINUTE)
    cut, summary = home.sent
    assert (cut.cause.state, summary.what) == (AbsenceKind.POWER_CUT, "summary")
    assert "leading controller" not in summary.text


def test_machine_whose_controller_was_replaced_by_a_standby_is_reported_once(home):
    fleet, first = home.fleet, home.fleet.controller
    config = replace(first._config, name="pi4")
    standby = SimController("pi4", fleet.scheduler, fleet.broker, config, Random(1), first._observer, fleet.trace)
    standby.boot = fleet.agents["pi4"].boot_id
    standby.start()
    home.wait(MINUTE)
    # The broker stays in reach, as the standby's own would be.
    fleet.broker_stops, fleet.broker.set_cut = lambda: None, lambda *_: None
    home.cut(5 * MINUTE, "pi1")
    home.set_clock("")
    home.wait(7 * MINUTE)
    assert standby.leads
    states = {each.cause.state for each in home.sent if each.cause}
    assert "node down" in states
    assert states.isdisjoint(AbsenceKind)
    assert {each.cause.state for each in home.incidents.values()}.isdisjoint(AbsenceKind)


def test_restored_backup_is_no_crash(home):
    home.cut(MINUTE, "pi1")
    home.engine.on_restored_from_backup()
    home.wait(7 * MINUTE)
    assert home.sent == []


def test_quiet_hours_delay_the_notification(home):
    controller = home.fleet.controller
    notify = replace(controller._config.notify, channel=(Channel(name="owner", quiet=("* 02:00-03:08",)),))
    controller._config = replace(controller._config, notify=notify)
    home.cut(MINUTE)
    home.set_clock("")
    home.wait(5 * MINUTE)
    assert home.sent == []
    home.wait(2 * MINUTE)
    assert home.causes == [("", AbsenceKind.POWER_CUT)]


def test_mute_drops_the_notification_and_keeps_the_incident(home):
    home.cut(MINUTE, "pi1")
    home.engine.set_mutes((Mute(scope="node", target="pi1", who="owner", since=START, until=START + 4 * MINUTE),))
    home.wait(5 * MINUTE)
    assert (home.sent, len(home.incidents)) == ([], 1)


def test_restart_restores_every_part_of_the_engines_state(home):
    home.wait(MINUTE)
    stop = home.begin("", CONTROLLER_STOP)
    assert all(map(home.fleet.controller.disk.load_state, ("controller", "incidents", "load", "health", "faults")))
    home.end("", stop)
    home.wait(MINUTE)
    # Without the machines' history, every node would count as new.
    assert home.engine.machines.joined == 0
