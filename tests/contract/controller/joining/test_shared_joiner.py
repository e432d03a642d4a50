"""Tests shared join lines from the operator's request to the machine's files, with the real registry on disk."""

from __future__ import annotations

import asyncio
import json
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from contract.controller.joining.shared_line_harness import (
    CLIENT,
    CONFIGURED_ADDRESS,
    KEY,
    Controller,
    machine,
    secret_of,
)
from vagus_controller.api.join_site import JoinSite
from vagus_controller.joining import registry, registry_file
from vagus_controller.joining.joiner import Claim
from vagus_controller.joining.shared_joiner import LINES_FILE
from vagus_controller.joining.shared_lines import LineRefusal, LineRefused, SharedLines, choose_name
from vagus_controller.maintenance.backup import state_files
from vagus_controller.models.records import Refused
from vagus_controller.models.shared_lines import DAY_S
from vagus_controller.storage.state_file import StateFile
from vagus_controller.storage.tables import Restoring
from vagus_install import monitoring
from vagus_protocol.signing import broker_password, node_key, probe_key
from vagus_protocol.topics import is_name


@contextmanager
def failing_writes(monkeypatch: pytest.MonkeyPatch, after: int = 0) -> Iterator[None]:
    """Let `after` writes of state files succeed, and the others fail as on a full disk."""
    write, calls = StateFile.write, iter(range(1000))

    def fail(*arguments: object, **options: object) -> None:
        if next(calls) >= after:
            raise OSError(28, "No space left on device", "file")
        write(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(StateFile, "write", fail)
        yield


@pytest.fixture
def controller(tmp_path: Path) -> Controller:
    return Controller(tmp_path)


def test_machines_with_one_host_name_get_their_own_names_and_only_their_own_keys(controller: Controller) -> None:
    secret, names = controller.create(site="Shops"), set()
    for number in (1, 2):
        files = controller.files(secret, machine(number))
        settings = tomllib.loads(files["agent.toml"])
        names.add(name := settings["node"])
        assert files.keys() == {"agent.toml", "ca.pem", "keys.toml", "mqtt-password"}
        assert tomllib.loads(files["keys.toml"]) == {"node": node_key(KEY, name).hex(), "probe": probe_key(KEY).hex()}
        assert files["mqtt-password"].strip() == broker_password(KEY, name)
        assert monitoring.is_monitor_only(settings)
        assert (settings["site"], settings["addresses"]) == ("Shops", [f"100.64.0.{number}"])
        assert controller.ledger[-1][:3] == ("ann", "add node", name)
    assert len(names) == 2
    assert {(entry.inner, entry.endpoint, entry.here) for entry in controller.joiner.node_list.nodes} == {
        ((), "", False)
    }
    assert {name for name, record in controller.shared.records.items() if record.is_restricted} == names


@pytest.mark.parametrize("host_name", ["berlin", "controller", "", "--", "Büro Pi.local", "a" * 255, "a" * 49 + "_b"])
def test_machine_cannot_choose_its_name(controller: Controller, host_name: str) -> None:
    name = controller.join(controller.create(), machine(1, host_name=host_name))
    assert is_name(name)
    assert name != host_name


def test_name_skips_suffixes_that_are_taken() -> None:
    assert choose_name("Pi", ["aa", "bb"], SharedLines(), {"pi-aa"}) == "pi-bb"


def test_repeated_line_gives_the_same_node_after_a_restart_and_with_another_line(controller: Controller) -> None:
    secret = controller.create(count=1)
    name = controller.join(secret, machine(1))
    controller.start()
    assert controller.shared.check(secret, machine(1), CLIENT) == name
    assert controller.join(secret, machine(1, host_name="renamed")) == name
    assert controller.join(controller.create(), machine(1, node=name)) == name
    assert controller.states() == [("used-up", 1), ("valid", 0)]


@pytest.mark.parametrize("after", range(3))
def test_join_that_fails_at_any_write_is_finished_with_one_place(controller, monkeypatch, after) -> None:
    secret = controller.create(count=1)
    with failing_writes(monkeypatch, after), pytest.raises(Refused):
        controller.join(secret, machine(1))
    controller.start()
    assert (controller.join(secret, machine(1)),) == controller.joiner.names
    assert controller.states() == [("used-up", 1)]


def test_machines_that_boot_together_never_exceed_the_count(controller: Controller) -> None:
    secret, site = controller.create(count=5), JoinSite(controller.joiner, None, controller.shared)

    async def post(number: int) -> int:
        body = {"claimant": f"{number:064x}", "tailscale_addresses": [f"100.64.0.{number}"]}
        scope = {"type": "http", "method": "POST", "path": f"/{secret}/claim", "client": (CLIENT, 1), "headers": []}
        answers = []

        async def receive() -> dict:
            await asyncio.sleep(0)
            return {"type": "http.request", "body": json.dumps(body).encode()}

        async def send(message: dict) -> None:
            answers.append(message)

        await site({**scope, "raw_path": scope["path"].encode(), "query_string": b""}, receive, send)
        return answers[0]["status"]

    async def boot() -> list[int]:
        return await asyncio.gather(*map(post, range(1, 21)))

    assert sorted(asyncio.run(boot())) == [200] * 5 + [409] * 15
    assert len(controller.joiner.names) == 5
    assert controller.events == ["line-used-up"]


@pytest.mark.parametrize("change", [{"tailscale_addresses": ("100.64.0.2",)}, {"hardware": "other"}])
def test_copy_of_a_joined_machine_does_not_get_its_node(controller: Controller, change: dict) -> None:
    secret = controller.create()
    name = controller.join(secret, machine(1))
    assert controller.refusal(secret, machine(1, node=name, **change)) is LineRefusal.COPY
    assert (controller.events, controller.states()) == (["line-copy"], [("valid", 1)])


def test_image_with_only_a_leftover_key_gives_a_new_node(controller: Controller) -> None:
    secret, copy = controller.create(), machine(1, tailscale_addresses=("100.64.0.2",))
    first = controller.join(secret, machine(1))
    assert controller.shared.check(secret, copy, CLIENT) == ""
    assert controller.join(secret, copy) != first


def test_line_cannot_take_the_name_or_address_of_another_node(controller: Controller) -> None:
    secret = controller.create()
    own_line = secret_of(controller.joiner.add("tokyo", "", "", again=False, who="ann").line)
    controller.joiner.add("invited", "", "", again=False, who="ann")
    controller.joiner.claim(
        own_line, Claim(claimant=f"{1:064x}", tailscale_addresses=("100.64.0.1",)), CLIENT, is_local=False
    )
    before = controller.joiner.node_list
    for name in ("tokyo", "invited", "berlin"):
        assert controller.refusal(secret, machine(1, node=name)) is LineRefusal.ALREADY_NODE
    for address in ("100.64.0.1", CONFIGURED_ADDRESS, "10.87.0.9"):
        with pytest.raises(Refused):
            controller.join(secret, machine(2, tailscale_addresses=(address,)))
    with pytest.raises(Refused):
        controller.shared.progress(secret, "tokyo", CLIENT)
    assert (controller.joiner.node_list, controller.states()) == (before, [("valid", 0)])


def test_removed_node_stays_removed_and_keeps_its_place(controller: Controller) -> None:
    secret = controller.create()
    name = controller.join(secret, machine(1))
    controller.joiner.remove(name, who="ann")
    for claim in (machine(1), machine(1, node=name)):
        assert controller.refusal(secret, claim) is LineRefusal.REMOVED
    assert (controller.joiner.names, controller.states()) == ((), [("valid", 1)])


def test_line_of_its_own_lifts_a_nodes_limits_and_ends_its_use_of_the_shared_line(controller: Controller) -> None:
    secret = controller.create()
    name = controller.join(secret, machine(1))
    controller.now += 1
    own_line = secret_of(controller.joiner.add(name, "", "", again=True, who="ann").line)
    assert controller.shared.records[name].is_restricted
    controller.joiner.claim(own_line, machine(2), CLIENT, is_local=False)
    assert not controller.shared.records[name].is_restricted
    assert controller.refusal(secret, machine(1)) is LineRefusal.REMOVED


@pytest.mark.parametrize("code", [LineRefusal.EXPIRED, LineRefusal.REVOKED, LineRefusal.KEYS_CHANGED])
def test_ended_line_serves_nothing_even_to_its_own_machines(controller: Controller, code: LineRefusal) -> None:
    secret = controller.create()
    name = controller.join(secret, machine(1))
    controller.now += DAY_S * (code is LineRefusal.EXPIRED)
    if code is LineRefusal.REVOKED:
        controller.revoke()
    controller.start(b"n" * 32 if code is LineRefusal.KEYS_CHANGED else KEY)
    assert [controller.refusal(secret, machine(number)) for number in (1, 2)] == [code, code]
    assert controller.shared.script(secret, CLIENT).endswith("\nexit 1\n")
    with pytest.raises(LineRefused):
        controller.shared.release_file(secret, "SHA256SUMS", CLIENT)
    assert (controller.states(), controller.events) == ([(code, 1)], [f"line-{code}"])
    assert controller.joiner.names == (name,)


def test_file_is_backed_up_and_has_neither_the_secret_nor_a_machines_proof(controller: Controller) -> None:
    secret = controller.create()
    controller.join(secret, machine(1))
    file = controller.folder / LINES_FILE.name
    assert file in state_files(controller.config)
    assert [text in file.read_text() for text in (secret, machine(1).claimant)] == [False, False]
    assert registry.digest(secret) in file.read_text()


def test_revocation_applies_on_a_full_disk_and_is_saved_later(controller, monkeypatch) -> None:
    secret = controller.create()
    with failing_writes(monkeypatch):
        controller.revoke()
    assert controller.shared.problem
    assert controller.refusal(secret, machine(1)) is LineRefusal.REVOKED
    asyncio.run(controller.shared.flush())
    assert not controller.shared.problem
    controller.start()
    assert controller.states() == [("revoked", 0)]


@pytest.mark.parametrize("content", ['{"lines', '{"v": 2}', "[" * 100_000], ids=["cut", "newer", "deep"])
def test_unreadable_file_is_reported_and_left_alone(controller: Controller, content: str) -> None:
    secret, file = controller.create(), controller.folder / LINES_FILE.name
    file.write_text(content)
    controller.start()
    controller.tick()
    with pytest.raises(Refused):
        controller.create()
    assert LINES_FILE.name in controller.shared.problem
    assert (controller.shared.has(secret), file.read_text()) == (False, content)


@pytest.mark.parametrize("is_marked", [True, False], ids=["this release", "release 0.7"])
def test_nodes_keep_their_limits_when_the_lines_are_lost(controller: Controller, is_marked: bool) -> None:
    name = controller.join(controller.create(), machine(1))
    if not is_marked:
        nodes = controller.folder / registry_file.FILE_NAME
        nodes.write_text(nodes.read_text().replace('"restricted"', '"unknown"'))
    file = controller.folder / LINES_FILE.name
    for lose in (lambda: file.write_text("lost"), file.unlink):
        lose()
        controller.start()
        assert controller.shared.records[name].is_restricted
        controller.tick()
        controller.joiner.tick(0.0)


def test_invalid_name_in_a_registry_without_a_copy_keeps_other_nodes_and_all_limits(controller: Controller) -> None:
    secret, file = controller.create(), registry_file.state_file(controller.folder)
    damaged, intact = (controller.join(secret, machine(number)) for number in (1, 2))
    file.copies.remove()
    file.path.write_text(content := file.path.read_text().replace(damaged, damaged.capitalize()))
    controller.start()
    controller.tick()
    controller.joiner.tick(0.0)
    assert (controller.joiner.names, file.path.read_text()) == ((intact,), content)
    assert [controller.shared.records[name].is_restricted for name in (damaged, intact)] == [True, True]


def test_standby_lists_and_revokes_a_line_but_admits_no_machine(tmp_path: Path) -> None:
    hosts = ("a.example.org", "b.example.org")
    first, standby = (Controller(tmp_path / host, host, hosts) for host in hosts)
    secret = first.create()
    name = first.join(secret, machine(1))
    first.send_to(standby)
    assert standby.shared.records[name].is_restricted
    assert standby.refusal(secret, machine(2)) is LineRefusal.OTHER_CONTROLLER
    standby.revoke()
    # The first controller has not heard of the revocation yet, and sends a later change.
    first.join(secret, machine(2))
    first.send_to(standby)
    standby.send_to(first)
    for each in (first, standby):
        each.start()
        assert each.states() == [("revoked", 2)]


def test_restoring_an_older_backup_keeps_revocations_and_used_places(controller: Controller) -> None:
    secret, file = controller.create(), controller.folder / LINES_FILE.name
    restoring = Restoring(controller.folder, {str(file): file.read_bytes()}, 0, 0)
    controller.join(secret, machine(1))
    controller.revoke()
    restored = controller.shared.keep_newer(restoring)
    assert [*restored.left_out.values()] == [("nodes", "lines", "create", "--count=2", "--expires=24h")]
    file.write_bytes(restored.files[file])
    controller.start()
    assert controller.states() == [("revoked", 1)]


def test_long_expired_lines_are_dropped_unless_they_have_nodes(controller: Controller) -> None:
    controller.join(controller.create(), machine(1))
    controller.create()
    controller.now += 32 * DAY_S
    controller.create()
    assert controller.states() == [("expired", 1), ("valid", 0)]


def test_fleet_with_service_addresses_cannot_create_a_shared_line(controller: Controller) -> None:
    controller.config = replace(controller.config, join=replace(controller.config.join, keep_addresses=False))
    controller.start()
    with pytest.raises(Refused):
        controller.create()
    assert controller.states() == []
