"""Tests that the stored checks outlast restarts, damage, a standby controller and a change of nodes."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from browser.reference_fleet import ONE_HOME, SimulatedFleet
from contract.controller.joining.shared_line_harness import Controller
from support.profiles_under_test import ProfileParts
from support.settings_under_test import make_settings_store
from vagus_controller.checks.layout import CheckDocument, ids_of
from vagus_controller.checks.store import FILE_NAME, REMOVED, CheckStore
from vagus_controller.config import HealthRule
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.recovery.catalog import CHECKS
from vagus_protocol.checks import MAX_CHECKS_PER_NODE

NAS = StoredCheck(target="nas.example:80", node="pi-1")


def open_store(folder: Path, orders: list[object]) -> CheckStore:
    store = CheckStore(folder, lambda by_node, _: orders.append(by_node), lambda: 1000.0)
    store.read()
    store.secret.read()
    store.send_orders()
    return store


def test_standby_saves_and_orders_the_later_change(tmp_path: Path) -> None:
    hosts, orders = ("a.example.org", "b.example.org"), []
    first, second = (Controller(tmp_path / host, host, hosts) for host in hosts)
    stores = {first: open_store(first.folder, []), second: open_store(second.folder, orders)}

    async def send(sender: Controller, receiver: Controller) -> list[str]:
        stores[sender].exchange(sender.mailbox(CHECKS))
        sender.send_to(receiver)
        stores[receiver].exchange(receiver.mailbox(CHECKS))
        await stores[receiver].flush()
        return list(open_store(receiver.folder, []).checks)

    async def run() -> None:
        await stores[first].commit(lambda: {"NAS": NAS})
        assert await send(first, second) == ["NAS"]
        await stores[second].commit(lambda: {"NAS": REMOVED})
        assert await send(first, second) == await send(second, first) == []

    asyncio.run(run())
    assert orders == [{}, {"pi-1": [NAS.order("NAS")]}, {}]
    assert (first.folder / FILE_NAME).stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("content", ['{"checks": {"NAS"', '{"v": 2}'])
def test_unusable_file_is_kept_and_stops_no_check(tmp_path: Path, content: str) -> None:
    file, orders = tmp_path / FILE_NAME, []
    file.touch(0o600)
    file.write_text(content)
    assert not open_store(tmp_path, orders).is_loaded
    with pytest.raises(Refused, match=FILE_NAME):
        asyncio.run(SimulatedFleet(ONE_HOME).open_checks(tmp_path).editor.add("NAS", NAS, who="ann"))
    assert (orders, file.read_text()) == ([], content)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [("https://Bücher.example/A?b", "https://xn--bcher-kva.example/A?b"), ("faß.example:80", "xn--fa-hia.example:80")],
)
def test_international_host_name_is_stored_as_agents_expect_it(tmp_path: Path, typed: str, stored: str) -> None:
    editor = SimulatedFleet(ONE_HOME).open_checks(tmp_path).editor
    asyncio.run(editor.add("Shop", StoredCheck(target=typed, node="pi-1"), who="ann"))
    assert editor.checks["Shop"].target == stored


def test_checks_follow_a_replacement_and_outlast_a_removal(tmp_path: Path) -> None:
    fleet = SimulatedFleet(ONE_HOME)
    checks, engine = fleet.open_checks(tmp_path), fleet.controller.engine
    profiles = ProfileParts(
        tmp_path, engine, make_settings_store(tmp_path), lambda: fleet.controller.process.now, checks.editor.move_all
    )
    asyncio.run(checks.editor.add("NAS", NAS, who="ann"))
    fleet.power_off("pi-1")
    fleet.run(60)
    asyncio.run(profiles.editor.replace("pi-1", "pi-2", who="ann"))
    fleet.run(10)
    checks = fleet.open_checks(tmp_path)
    assert [(view.node, view.state) for view in checks.listing.current()] == [("pi-2", "up")]
    engine.remove("pi-2")
    [view] = checks.listing.current()
    assert view.state == "unseen"
    assert "another node" in view.reason
    checks.store.hand_over(engine.checks.heirs(fleet.controller.process.now))
    asyncio.run(checks.store.flush())
    assert open_store(tmp_path, []).checks["NAS"].node == "pi-3"


def test_checks_of_release_0_9_are_taken_over_unless_their_target_is_loopback(tmp_path: Path) -> None:
    targets = {"NAS": "nas.example:80", "address": "http://127.0.0.1:3000/", "name": "localhost:22", "v6": "[::1]:22"}
    stored = {name: {"target": target, "node": "pi-1", "changed_ms": 1} for name, target in targets.items()}
    (tmp_path / FILE_NAME).touch(0o600)
    (tmp_path / FILE_NAME).write_text(json.dumps({"v": 1, "checks": stored}))
    fleet = SimulatedFleet(ONE_HOME)
    listing, engine = fleet.open_checks(tmp_path).listing, fleet.controller.engine
    fleet.run(60)
    assert {(view.node, view.state) for view in listing.current()} == {("pi-1", "up")}
    fleet.power_off("pi-1")
    fleet.run(120)
    states = {view.name: (view.node, view.state, view.pinned) for view in listing.current()}
    assert states == dict.fromkeys(targets, ("pi-1", "unseen", True)) | {"NAS": ("pi-2", "up", False)}
    engine.remove("pi-1")
    assert engine.checks.heirs(fleet.controller.process.now) == {"NAS": "pi-2"}


def test_full_node_is_refused_and_not_suggested(tmp_path: Path) -> None:
    checks = SimulatedFleet(ONE_HOME).open_checks(tmp_path)
    asyncio.run(checks.store.commit(lambda: {f"check {number}": NAS for number in range(MAX_CHECKS_PER_NODE)}))
    editor = checks.editor
    with pytest.raises(Refused, match="choose another node"):
        asyncio.run(editor.add("NAS", NAS, who="ann"))
    asyncio.run(editor.add("NAS", StoredCheck(target=NAS.target), who="ann"))
    assert editor.checks["NAS"].node == "pi-2"


def test_id_and_ignore_rule_follow_a_rename_and_no_new_check_inherits_them(tmp_path: Path) -> None:
    checks = SimulatedFleet(ONE_HOME).open_checks(tmp_path)

    def rules() -> list[str]:
        return [rule.name for rule in checks.settings.config.health]

    async def run() -> None:
        await checks.editor.add("NAS", NAS, who="ann")
        await checks.settings.set_health_rule(HealthRule(name="failing-check:check:NAS"), who="ann")
        await checks.editor.change("NAS", "Storage", {}, who="ann")
        assert (checks.store.ids, rules()) == ({"Storage": "NAS"}, ["failing-check:check:Storage"])
        await checks.editor.add("NAS", NAS, who="ann")
        await checks.editor.remove("Storage", who="ann")
        await checks.editor.add("Storage", NAS, who="ann")

    asyncio.run(run())
    assert set(open_store(tmp_path, []).ids.values()).isdisjoint({"NAS", "Storage"})
    assert rules() == []


def test_two_checks_that_got_the_same_name_on_two_controllers_both_stay() -> None:
    layout, other = CheckStore.LAYOUT, replace(NAS, target="camera.example:80")
    shared = layout.stamped(CheckDocument(), CheckDocument(checks={"a": NAS, "b": other}), 1)
    first, second = (
        layout.stamped(
            shared, replace(shared, checks=shared.checks | {old: REMOVED, "New": replace(check, id=old)}), at
        )
        for old, check, at in (("a", NAS, 2), ("b", other, 3))
    )
    for merged in (layout.merge(first, second), layout.merge(second, first)):
        assert ids_of(merged) == ids_of(layout.merge(merged, second)) == {"New": "a", "New (2)": "b"}


def test_backup_of_release_0_10_revives_no_check_that_it_renamed_removed_or_replaced() -> None:
    def document(at: int, ids: dict[str, str], *freed: str) -> CheckDocument:
        checks = {name: replace(NAS, id=each) for name, each in ids.items()} | dict.fromkeys(freed, REMOVED)
        return CheckDocument(checks={name: replace(check, changed_ms=at) for name, check in checks.items()})

    backup = document(10, {"Photos": "NAS", "Removed": "Removed~1", "Replaced": "", "Lost": ""}, "NAS")
    here = document(20, {"Immich": "NAS", "Replaced": "Replaced~2"}, "NAS", "Photos", "Removed")
    upgraded = CheckStore.LAYOUT.stamped(here, here, 30)
    for each in (here, upgraded):
        merged = CheckStore.LAYOUT.merge(each, backup)
        assert ids_of(merged) == {"Immich": "NAS", "Replaced": "Replaced~2", "Lost": "Lost"}


def test_two_checks_that_release_0_10_stored_with_one_id_both_run() -> None:
    checks = {name: replace(NAS, id="NAS", changed_ms=at) for name, at in (("Photos", 2), ("Immich", 1))}
    assert ids_of(CheckDocument(checks=checks)) == {"Immich": "NAS", "Photos": "Photos~00000000"}
