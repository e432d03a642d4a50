"""Tests that two real controllers on one broker, as Ansible sets them up, share their accounts and settings."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import httpx2
import pytest

from contract.controller_process import JOIN_SETTINGS, TOKEN, ControllerProcess
from contract.webhook_receiver import WebhookReceiver
from support import previous_release
from vagus_controller.joining import registry_file
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.polling import until
from vagus_lab.ports import free_port

PASSWORD, NEW_PASSWORD = "long enough words", "some other words"
UNUSED_URL = "json://127.0.0.1:9/secret-path"


class Peer(ControllerProcess):
    def __init__(self, broker: Mosquitto, folder: Path) -> None:
        folder.mkdir()
        super().__init__(broker, folder)
        self._base_settings = self._base_settings.replace('"brain"', f'"{folder.name}"')
        self.write_settings("")
        self.url = f"http://127.0.0.1:{self.port}"

    def run(self, environ: Mapping[str, str] | None = None) -> None:
        self.start(environ)
        until(self.health, lambda: self.log, every_s=0.1)

    def ask(self, method: str, path: str, token: str = TOKEN, **body: object) -> httpx2.Response:
        headers = {"Authorization": f"Bearer {token}"}
        return httpx2.request(method, f"{self.url}/api/v1{path}", headers=headers, json=body or None, timeout=30)

    def api(self, method: str, path: str, **body: object) -> Any:
        response = self.ask(method, path, **body)
        assert response.is_success, response.text
        return response.content and response.json()

    def names(self, path: str) -> list[str]:
        return sorted(each["name"] for each in self.api("GET", path))

    def wait_for(self, path: str, *names: str) -> None:
        until(lambda: self.names(path) == sorted(names), lambda: f"{self.names(path)}\n{self.log}", every_s=0.1)

    def add_user(self, name: str, role: str = "operator") -> None:
        self.api("POST", "/users", name=name, role=role, password=PASSWORD)

    def sign_in(self, user: str, password: str = PASSWORD) -> dict[str, str]:
        return dict(httpx2.post(f"{self.url}/login", data={"user": user, "password": password}, timeout=30).cookies)

    def accepts(self, cookies: dict[str, str]) -> bool:
        headers = {"Cookie": "; ".join(map("=".join, cookies.items()))}
        return httpx2.get(f"{self.url}/api/v1/fleet", headers=headers, timeout=30).is_success

    def console(self, *arguments: str, environ: Mapping[str, str] | None = None) -> None:
        command = [sys.executable, "-m", "vagus_controller", "users", *arguments]
        command += ["--config", str(self.folder / "controller.toml")]
        subprocess.run(command, env={**os.environ, **(environ or {})}, check=True, capture_output=True)


@pytest.fixture
def pair(broker: Mosquitto, tmp_path: Path) -> Iterator[tuple[Peer, Peer]]:
    both = Peer(broker, tmp_path / "first"), Peer(broker, tmp_path / "second")
    yield both
    for each in both:
        if hasattr(each, "process"):
            each.stop(crash=True)
            assert "Traceback" not in each.log


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    return previous_release.environment(previous_release.extract(tmp_path_factory.mktemp("0.9"), "20bca15b10c0"))


def test_changes_reach_the_other_controller_and_a_replay_undoes_none(
    pair: tuple[Peer, Peer], broker: Mosquitto, webhook: WebhookReceiver
) -> None:
    first, second = pair
    first.run()
    first.add_user("lodger")
    first.add_user("ann")
    token = first.api("POST", "/tokens", name="script", role="operator")
    first.api("POST", "/notifications", name="phone", url=UNUSED_URL)
    first.api("PUT", "/heartbeat", url="http://127.0.0.1:9/first")
    assert "cryptography" not in Path(f"/proc/{first.process.pid}/maps").read_text()
    second.run()
    second.wait_for("/users", "ann", "lodger", "operator")
    second.wait_for("/notifications", "phone")
    sessions = [second.sign_in(name) for name in ("lodger", "ann")]
    assert all(map(second.accepts, sessions))
    assert second.ask("GET", "/fleet", token["secret"]).is_success
    assert second.sign_in("operator", (first.folder / "first-password").read_text().strip())
    assert json.loads((second.folder / "settings.json").read_text())["kept"][-1]["additions"]["heartbeat"] is None

    with MqttRecorder(broker.port, "vagus/1/lab/controllers/+/tables/+") as mqtt:
        recorded = mqtt.drain()
        assert len(recorded) >= 4
        for secret in (b"argon2", b"secret-path", b"lodger"):
            assert not any(secret in message.payload for message in recorded)
        first.console("remove", "lodger")
        second.wait_for("/users", "ann", "operator")

        # Each controller makes changes while the other is down.
        second.stop(crash=True)
        first.api("PUT", "/users/ann", password=NEW_PASSWORD)
        first.api("DELETE", f"/tokens/{token['token']['id']}")
        first.api("DELETE", "/notifications/phone")
        first.stop(crash=True)
        for message in recorded:
            mqtt.publish(message.topic, message.payload, retain=True)
        second.run()
        second.api("PUT", "/users/ann", role="viewer")
        second.api("POST", "/notifications", name="new-phone", url=webhook.url)
        first.run()
        for each in pair:
            each.wait_for("/notifications", "new-phone")
            each.wait_for("/tokens")
            until(lambda each=each: each.api("GET", "/users")[0]["role"] == "viewer", "ann is a viewer", every_s=0.1)
        for message in recorded:
            mqtt.publish(message.topic, message.payload)
            mqtt.publish(message.topic, message.payload[:-1])
    until(lambda: "not encrypted with the fleet's key" in second.log, lambda: second.log, every_s=0.1)
    first.add_user("later")
    second.wait_for("/users", "ann", "later", "operator")
    assert not any(map(second.accepts, sessions))
    for each in pair:
        assert (bool(each.sign_in("ann")), bool(each.sign_in("ann", NEW_PASSWORD))) == (False, True)
        assert (each.names("/notifications"), each.names("/tokens")) == (["new-phone"], [])
    first.api("POST", "/notifications/test", channel="new-phone")
    until(lambda: webhook.received, "the test message")


def test_controller_that_lost_its_files_gets_them_back_and_removes_nothing(pair: tuple[Peer, Peer]) -> None:
    first, second = pair
    first.run()
    first.add_user("ann")
    first.api("DELETE", "/users/operator")
    first.api("POST", "/notifications", name="phone", url=UNUSED_URL)
    second.run()
    second.wait_for("/users", "ann")
    second.wait_for("/notifications", "phone")
    second.stop()
    for name in ("accounts.json", "settings.json"):
        (second.folder / name).unlink()
    second.run()
    for each in (second, first):
        each.wait_for("/users", "ann")
        each.wait_for("/notifications", "phone")


def test_controllers_that_drifted_apart_under_0_9_keep_additions_and_apply_removals(
    pair: tuple[Peer, Peer], old: dict[str, str], tmp_path: Path
) -> None:
    first, second = pair
    first.run(old)
    for name in ("lodger", "ann"):
        first.add_user(name)
    tokens = {name: first.api("POST", "/tokens", name=name, role="operator") for name in ("script", "unrecorded")}
    first.api("POST", "/notifications", name="phone", url=UNUSED_URL)
    # This is the copy that `standby add` makes.
    subprocess.run(["cp", "-r", "accounts.json", "channels", second.folder], cwd=first.folder, check=True)
    (second.folder / "settings.json").touch(0o600)
    settings = (first.folder / "settings.json").read_text()
    (second.folder / "settings.json").write_text(settings.replace(str(first.folder), str(second.folder)))
    second.run(old)
    first.add_user("on-first")
    first.api("PUT", "/users/ann", password=NEW_PASSWORD)
    first.api("DELETE", "/users/lodger")
    first.api("DELETE", f"/tokens/{tokens['script']['token']['id']}")
    first.api("DELETE", "/notifications/phone")
    first.api("POST", "/notifications", name="on-first", url=UNUSED_URL)
    second.add_user("on-second")
    second.api("PUT", "/users/ann", role="viewer")
    second.api("POST", "/notifications", name="on-second", url=UNUSED_URL)
    # The ledger has no record of this revocation.
    first.console("revoke-token", tokens["unrecorded"]["token"]["id"], environ=old)
    for environ in (previous_release.environment(previous_release.extract(tmp_path, "86002372c12d")), None):
        for each in pair:
            each.stop()
            each.run(environ)
        for each in pair:
            each.wait_for("/users", "ann", "on-first", "on-second", "operator")
    for each in pair:
        each.wait_for("/notifications", "on-first", "on-second")
        assert each.api("GET", "/users")[0]["role"] == "viewer"
        assert each.sign_in("ann", NEW_PASSWORD)
    second.wait_for("/tokens", "unrecorded")
    assert first.names("/tokens") == []
    until(lambda: "only controller second has token unrecorded" in first.log, lambda: first.log, every_s=0.1)


def test_standby_of_the_previous_release_exchanges_nodes_and_labels(pair: tuple[Peer, Peer], tmp_path: Path) -> None:
    for each in pair:
        # The second broker does not run, so that both controllers use the first.
        join = JOIN_SETTINGS.format(port=free_port(), folder=each.folder)
        each.write_settings(f'{join}brokers = ["127.0.0.1", "127.0.0.2"]\nbroker_port = {free_port()}\n')
        name = each.folder.name
        nodes = {"nodes": [{"name": name + "-pi", "joined_at": 1.0}], "changed": {name + "-pi": 1}}
        (each.folder / "nodes.json").write_text(json.dumps(nodes))
        profiles = {"nodes": {name + "-pi": {"label": name, "changed_ms": 1}}}
        (each.folder / "node-profiles.json").write_text(json.dumps(profiles))
    pair[0].run()
    pair[1].run(previous_release.environment(previous_release.extract(tmp_path)))
    for each in pair:
        for file in (each.folder / "nodes.json", each.folder / "node-profiles.json"):
            until(lambda file=file: all(f"{name}-pi" in file.read_text() for name in ("first", "second")), file.name)
        assert "refused:" not in each.log


@pytest.mark.parametrize("remover", [0, 1], ids=["this release", "the previous release"])
def test_removal_of_a_node_reaches_a_controller_of_the_other_release(
    pair: tuple[Peer, Peer], tmp_path: Path, remover: int
) -> None:
    for each in pair:
        join = JOIN_SETTINGS.format(port=free_port(), folder=each.folder)
        each.write_settings(f'{join}brokers = ["127.0.0.1", "127.0.0.2"]\nbroker_port = {free_port()}\n')
        nodes = {"nodes": [{"name": "stolen", "joined_at": 1.0}], "changed": {"stolen": 1}}
        (each.folder / "nodes.json").write_text(json.dumps(nodes))
    pair[0].run()
    pair[1].run(previous_release.environment(previous_release.extract(tmp_path)))
    pair[remover].api("DELETE", "/joining/stolen")
    for each in pair:
        until(lambda each=each: registry_file.read(each.folder).removed == ("stolen",), lambda each=each: each.log)
        assert registry_file.read(each.folder).nodes == ()
