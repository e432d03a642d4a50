"""Tests labelling, moving and replacing a node, from the owner's request to the delivered notification."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from contract.controller.joining.shared_line_harness import Controller, machine
from support.profiles_under_test import ProfileParts
from support.settings_under_test import make_settings_store
from vagus_agent.collectors.system import board_hash
from vagus_controller.api.joining_routes import AddAsk, joining_routes
from vagus_controller.api.shared_line_routes import SharedLineAsk, shared_line_routes
from vagus_controller.config import Channel, Config, HealthRule, Threshold, Window
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.joining.boards import BoardWatch
from vagus_controller.joining.profile_store import FILE_NAME, ProfileStore
from vagus_controller.models.records import Refused
from vagus_controller.recovery.catalog import PROFILES
from vagus_controller.storage.state_file import SaveError
from vagus_install.shared_line import hardware
from vagus_lab.offline.modelled_fleet import ModelledFleet


class OwnedFleet(ModelledFleet):
    """The nodes' names are words that notifications also use."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        for name, site in (("power", "image"), ("disk", "Porto"), ("pi", "Faro"), ("path", "Braga")):
            self.join(name, site)
        self.settings = make_settings_store(folder, file_config=self.config, apply=self._apply, clock=lambda: self.wall)
        self.load_profiles()
        self.run(40)

    def load_profiles(self) -> None:
        self.parts = ProfileParts(self._folder, self.engine, self.settings, lambda: self.now)
        self.on_tick = self.parts.tick

    def _apply(self, config: Config) -> None:
        self.engine.reconfigure(config)
        self.engine.set_mutes(self.settings.mutes)

    def change(self, node: str, label: object = UNSET, site: object = UNSET) -> None:
        asyncio.run(self.parts.editor.change(node, label, site, who="ann"))

    def replace(self, old: str, new: str) -> None:
        asyncio.run(self.parts.editor.replace(old, new, who="ann"))

    def messages(self, seconds: float, channel: str = "owner") -> list[str]:
        self.delivered.clear()
        self.run(seconds)
        return [f"{each.title}\n{each.text}" for _, each in self.delivered if each.channel == channel]


@pytest.fixture
def fleet(tmp_path: Path) -> OwnedFleet:
    return OwnedFleet(tmp_path)


@pytest.mark.parametrize("label", ["Front door", "St. Mary {0} <b>", "玄関 a--b/c"])
def test_label_replaces_the_node_but_not_the_same_word(fleet: OwnedFleet, label: str) -> None:
    fleet.change("power", label)
    fleet.agents["power"].has_power = False
    [alert] = fleet.messages(150)
    assert f"critical: {label} is unreachable" in alert
    assert f"Check the power and network of {label}." in alert
    assert fleet.delivered[0][1].cause.target == "power"


def test_new_label_rewords_an_open_incident_without_a_message(fleet: OwnedFleet) -> None:
    fleet.change("pi", "Shed")
    fleet.agents["pi"].failed_units = ("pi.service",)
    [alert] = fleet.messages(200)
    assert "pi.service failed on Shed" in alert
    assert "--node pi`" in alert
    fleet.change("pi", "Garage")
    assert fleet.messages(150) == []
    assert [each.title for each in fleet.engine.incidents.tracker.briefs(fleet.now)] == ["pi.service failed on Garage"]
    fleet.agents["pi"].failed_units = ()
    [recovery] = fleet.messages(400)
    assert "Garage" in recovery
    assert "Shed" not in recovery


def test_bad_labels_are_refused(fleet: OwnedFleet) -> None:
    fleet.change("pi", " Front \u00a0door ")
    for label in ("front DOOR", "pi", "Disk", "a\nb", "\x1b[2J", "a\u202eb", "`reboot`", "x" * 65, "\u200b", "\ud800"):
        with pytest.raises(Refused):
            fleet.change("power", label, "Faro")
    assert {node.display_name for node in fleet.view().nodes} == {"", "Front door"}
    assert fleet.engine.fleet.site_of("power") == "image"


def test_direction_marks_are_dropped_from_a_label(fleet: OwnedFleet) -> None:
    fleet.change("pi", "\u200fמחסן \u20662\u2069\u200e")
    fleet.agents["pi"].has_power = False
    assert "critical: מחסן 2 is unreachable" in fleet.messages(150)[0]


def invite(fleet: OwnedFleet, name: str, site: str = "") -> str:
    """Create a join line through the API's handler, and return the site that the line got."""
    enrolment = Mock(wraps=fleet.parts)
    _, add, *_ = joining_routes(enrolment, Mock(), fleet.parts.editor)
    fleet.engine.add(add.fn(Mock(), AddAsk(name=name, site=site)).name)
    return enrolment.add.call_args.args[1]


def test_label_of_a_withdrawn_line_does_not_return_with_its_name(fleet: OwnedFleet) -> None:
    invite(fleet, "Front door")
    fleet.parts.remove("front-door", who="ann")
    fleet.change("pi", "Front door")
    invite(fleet, "front-door")
    assert [fleet.parts.editor.view(node).label for node in ("pi", "front-door")] == ["Front door", ""]


def test_site_of_a_new_node_is_cleaned_like_a_changed_one(fleet: OwnedFleet) -> None:
    assert [invite(fleet, "a", " porto\u00a0"), invite(fleet, "b", "Vila  Real")] == ["Porto", "Vila Real"]
    with pytest.raises(Refused, match="backtick"):
        invite(fleet, "c", "`reboot`")
    lines = Mock(create=Mock(side_effect=Refused("full")))
    _, create, *_ = shared_line_routes(lines, fleet.parts.editor)
    with pytest.raises(Refused, match="full"):
        create.fn(Mock(), SharedLineAsk(count=2, site="PORTO"))
    assert lines.create.call_args.args[2] == "Porto"


def test_name_is_derived_from_the_label(fleet: OwnedFleet) -> None:
    fleet.change("pi", "Shed")
    fleet.engine.remove("attic")
    names = {
        "Garage": "garage",
        "Front door": "front-door",
        "Küche": "kuche",
        "玄関": "node-1",
        "Straße 1": "strasse-1",
    }
    names |= {"Pi": "pi-2", "Attic": "attic-2", "Controller": "controller-2", "SHED": "pi", "a--b": "a-b"}
    for label, name in names.items():
        assert fleet.parts.editor.name_for(label, again=False) == (name, label)
    assert fleet.parts.editor.name_for("tokyo", again=False) == ("tokyo", "")


def test_new_site_outlasts_restarts_and_counts_for_incidents_and_channels(fleet: OwnedFleet) -> None:
    fleet.change("power", site="porto")
    fleet.start_controller(fleet.saved)
    fleet.load_profiles()
    fleet.resume("power")
    asyncio.run(fleet.settings.add_channel(Channel(name="porto", url="json://127.0.0.1", sites=("Porto",)), who="ann"))
    fleet.run(60)
    fleet.agents["power"].has_power = fleet.agents["disk"].has_power = False
    [alert] = fleet.messages(150, "porto")
    assert "site Porto is unreachable (2 nodes)" in alert


def test_node_that_leaves_a_muted_site_is_reported(fleet: OwnedFleet) -> None:
    fleet.change("power", site="Porto")
    asyncio.run(fleet.settings.mute("site", "Porto", 3600, who="ann"))
    fleet.agents["power"].has_power = False
    assert fleet.messages(150) == []
    fleet.change("power", site=None)
    assert "power is unreachable" in fleet.messages(30)[0]


def test_board_with_a_new_card_is_reported_and_replaced_in_one_step(fleet: OwnedFleet) -> None:
    fleet.change("power", "Garage")
    fleet.parts.boards.record("power", "c0ffee")
    fleet.agents["power"].has_power = False
    fleet.run(150)
    fleet.join("kiosk", "elsewhere")
    fleet.parts.boards.record("kiosk", "c0ffee")
    [update] = fleet.messages(90)
    assert "kiosk is probably the same board as Garage" in update
    assert "`sudo vagusctl nodes replace power kiosk`" in update
    assert not fleet.engine.removed

    settings, own = fleet.settings, {"scope": "node", "target": "power"}
    settings.reload(replace(fleet.config, health=(HealthRule(name="k3s.service", action="require", **own),)))
    asyncio.run(settings.set_health_rule(HealthRule(name="/mnt", **own), who="ann"))
    asyncio.run(settings.set_threshold(Threshold(disk_used=0.7, **own), who="ann"))
    asyncio.run(settings.add_window(Window(at="mon 02:00-03:00", reason="closed", **own), who="ann"))
    asyncio.run(settings.mute("node", "power", 600, who="ann"))
    fleet.replace("power", "kiosk")
    [new] = (node for node in fleet.view().nodes if node.name == "kiosk")
    assert (new.display_name, new.site, new.ignored, new.required) == ("Garage", "image", ("/mnt",), ("k3s.service",))
    moved = (*settings.config.thresholds, *settings.config.failover.windows, *settings.mutes)
    assert [each.target for each in moved] == ["kiosk"] * 3
    assert fleet.engine.removed == {"power"}


def test_running_machines_with_one_serial_number_are_not_one_board(fleet: OwnedFleet) -> None:
    for node in ("power", "pi"):
        fleet.parts.boards.record(node, "0000")
    fleet.run(40)
    with pytest.raises(Refused, match="still reporting"):
        fleet.replace("power", "pi")
    fleet.agents["power"].has_power = False
    [alert] = fleet.messages(150)
    assert "board" not in alert


def open_store(folder: Path) -> ProfileStore:
    store = ProfileStore(folder, lambda _: None, lambda: 1000.0)
    store.read()
    return store


def test_shared_line_and_agent_give_the_same_board(tmp_path: Path) -> None:
    controller, store, serial = Controller(tmp_path), open_store(tmp_path), tmp_path / "serial-number"
    serial.write_bytes(b"10000000c0ffee42\0")
    controller.shared.on_hardware = BoardWatch(Fleet(controller.config), store).record
    node = controller.join(controller.create(), machine(1, hardware=hardware(SimpleNamespace(path=lambda _: serial))))
    assert store.get(node).board == board_hash(str(serial)) != ""


def test_standby_saves_the_later_change(tmp_path: Path) -> None:
    hosts = ("a.example.org", "b.example.org")
    first, second = (Controller(tmp_path / host, host, hosts) for host in hosts)
    stores = {each: open_store(each.folder) for each in (first, second)}

    async def send(sender: Controller, receiver: Controller) -> str:
        stores[sender].exchange(sender.mailbox(PROFILES))
        sender.send_to(receiver)
        stores[receiver].exchange(receiver.mailbox(PROFILES))
        await stores[receiver].flush()
        return open_store(receiver.folder).get("pi").label

    async def run() -> None:
        await stores[first].change("pi", label="Garage")
        assert await send(first, second) == "Garage"
        stores[second].forget("pi")
        assert await send(first, second) == await send(second, first) == ""

    asyncio.run(run())


def test_unreadable_file_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text('{"nodes": {"pi"')
    with pytest.raises(SaveError, match="restore it from a backup"):
        asyncio.run(open_store(tmp_path).change("pi", label="Garage"))
    assert (tmp_path / FILE_NAME).read_text() == '{"nodes": {"pi"'


def test_frugal_is_stored_and_carried_over(fleet: OwnedFleet) -> None:
    def choose(node: str, *, frugal: bool) -> list[str]:
        asyncio.run(fleet.parts.editor.change(node, UNSET, UNSET, frugal=frugal, who="ann"))
        fleet.load_profiles()
        fleet.run(3)
        return [name for name, agent in fleet.agents.items() if agent.is_frugal]

    assert choose("pi", frugal=True) == ["pi"]
    fleet.agents["pi"].stop()
    fleet.run(100)
    fleet.replace("pi", "path")
    assert "path" in choose("power", frugal=False)
    assert "path" not in choose("path", frugal=False)
