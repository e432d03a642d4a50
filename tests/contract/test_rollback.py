"""Tests that a rollback to the previous release, and the next upgrade, keep everything that the owner has set up.

The previous release comes from git. docs/contributing/formats.md has the rule for changing stored data.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import pytest
from msgspec.structs import replace

from contract.controller_process import JOIN_SETTINGS, ControllerProcess
from contract.recordings import differences
from contract.rollback import open_incidents, stored_types, usage
from contract.rollback.api_recorder import ApiRecorder
from contract.rollback.scripted_nodes import SITES, ScriptedNodes
from contract.stored.record import sign_in
from contract.webhook_receiver import WebhookReceiver
from support import previous_release
from support.sources import REPOSITORY
from vagus_controller.joining import provision
from vagus_controller.recovery.catalog import all_files
from vagus_controller.settings.loader import load
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.polling import until
from vagus_lab.ports import free_port, is_listening
from vagus_protocol import __version__, topics
from vagus_protocol.messages import Orders, Peering
from vagus_protocol.signing import open_orders, orders_key

# The routes that show stored settings, each with the fields that describe the present moment instead.
SETTINGS: Final = {
    "/notifications": "service quiet state waiting sent last_sent_at",
    "/heartbeat": "state last_sent_at",
    "/thresholds": "",
    # Each release words `covers` itself, from the rule's name.
    "/health-rules": "covers",
    "/windows": "",
    "/mutes": "",
    "/pauses": "expires_s",
    # Each release words `summary` itself. `what` is the stored text.
    "/settings/versions": "summary",
    "/settings/toml": "",
    "/users": "",
    "/tokens": "used_at",
    "/joining": "line_ends_in_s",
}
# The routes that show the history, each with the fields of an entry that never change.
HISTORY: Final = {
    "/events?limit=1000": "id at source kind subject text severity",
    "/ledger?limit=1000": "id at who action subject reason evidence",
    "/incidents?show=all": "id at notes acknowledged_by resolved_by resolution",
}
RULE: Final = "see docs/contributing/formats.md"
# The previous release ignores this threshold with a warning, and keeps the others of the same entry.
NEW_LIMIT: Final = "update_age_days"
# Such windows are written to a field of their own; see controller/test_check_windows_rollback.py.
CHECK_WINDOW: Final = "settings.json.kept[].additions.windows[].scope: new value 'check'"


@pytest.fixture(scope="module")
def old_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return previous_release.extract(tmp_path_factory.mktemp("previous"))


@pytest.fixture(scope="module")
def old_schemas(old_tree: Path) -> dict[str, Any]:
    return stored_types.load_schemas(previous_release.environment(old_tree))


def test_previous_release_accepts_every_value_of_the_stored_types(old_schemas: dict[str, Any]) -> None:
    rejected = stored_types.rejections(stored_types.load_schemas({}), old_schemas)
    # `CurrentIncidents.snapshot` always leaves this table empty.
    rejected = [each for each in rejected if not each.startswith("saved notifications.notices.ended[].faults[]")]
    rejected = [each for each in rejected if NEW_LIMIT not in each and each != CHECK_WINDOW]
    assert not rejected, f"release {previous_release.VERSION} would reject {rejected}: store them elsewhere; {RULE}"


def test_new_field_or_value_that_the_previous_release_rejects_is_found(
    old_schemas: dict[str, Any], tmp_path: Path
) -> None:
    package = shutil.copytree(REPOSITORY / "controller/vagus_controller", tmp_path / "vagus_controller")
    for file, before, after in (
        ("config.py", "    recovery: bool = True\n", "    recovery: bool = True\n    loud: bool = False\n"),
        ("config.py", 'Literal["ignore", "require"]', 'Literal["ignore", "require", "restart"]'),
        ("models/records.py", '"person", "incident"]', '"person", "incident", "repair"]'),
        # The previous release ignores unknown fields of a node, so this one is allowed.
        ("joining/registry.py", "    guessed: bool = False\n", "    guessed: bool = False\n    loud: bool = False\n"),
    ):
        source = (package / file).read_text()
        assert before in source
        (package / file).write_text(source.replace(before, after))
    rejected = stored_types.rejections(stored_types.load_schemas({"PYTHONPATH": str(tmp_path)}), old_schemas)
    assert {problem for problem in rejected if not problem.startswith("saved") and NEW_LIMIT not in problem} == {
        CHECK_WINDOW,
        "settings.json.kept[].additions.channels[].loud: new field",
        "settings.json.kept[].additions.health[].action: new value 'restart'",
        "incidents.timeline[].kind: new value 'repair'",
    }


def test_open_incidents_survive_the_upgrade_and_a_rollback(old_tree: Path, tmp_path: Path) -> None:
    def run(environ: dict[str, str], events: str) -> Any:
        command = [sys.executable, "-P", open_incidents.__file__, tmp_path / "state", events]
        return json.loads(subprocess.run(command, env=os.environ | environ, capture_output=True, check=True).stdout)

    old = previous_release.environment(old_tree)
    known, _ = run(old, "acknowledge::900:0")
    assert {node: who for node, (_, who) in known.items()} == {"a": "owner", "b": "owner"}

    incidents, [warning] = run({}, "drop-out:c:600:40 drop-out:c:1800:40 drop-out:c:3000:40")
    assert "c keeps dropping out" in warning
    assert incidents == known | {"c": incidents["c"]}

    # Both releases keep the recurring incident open although its fault is absent, and neither repeats a message.
    assert run(old, "") == [incidents, []]
    assert run({}, "") == [incidents, []]


@pytest.fixture
def fleet(
    broker: Mosquitto, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[ControllerProcess, ScriptedNodes]]:
    """Provide a controller that accepts new nodes but has not started, and nodes that have not joined."""
    controller, port, release = ControllerProcess(broker, tmp_path), free_port(), tmp_path / "release"
    release.mkdir()
    (release / "SHA256SUMS").touch()
    # With this mode, a failover waits for the operator's approval.
    own = 'failover.mode = "recommend"\n'
    # With a list of nodes, a node can have rules before it has joined.
    own += 'nodes = ["listed"]\n'
    own += f'mqtt.ca_file = "{tmp_path}/ca.pem"\n'
    join = JOIN_SETTINGS.format(port=port, folder=tmp_path).replace("10.99.0.0/24", "100.64.0.0/10")
    controller.write_settings(own + join + f'keep_addresses = true\nrelease = "{release}"\n')
    # A joining node gets `mqtt.ca_file`, which is allowed only if some broker has TLS. The second one is never used.
    file, unused = tmp_path / "controller.toml", f'{{ host = "127.0.0.1", port = {free_port()}, tls = true }}'
    file.write_text(file.read_text().replace("tls = false }", f"tls = false }}, {unused}"))
    config = load(file)
    login = replace(config.mqtt, username="controller", password_file=str(tmp_path / "mqtt-password"))
    monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))
    provision.provision(replace(config, mqtt=login), tmp_path, (), print)
    with (
        MqttRecorder(broker.port, "vagus/1/lab/+/+/desired") as mqtt,
        ScriptedNodes(controller, mqtt, f"https://127.0.0.1:{port}") as nodes,
    ):
        try:
            controller.start()
            until(lambda: controller.health() and is_listening(port), lambda: controller.log)
            yield controller, nodes
        finally:
            controller.stop(crash=True)


def test_rollback_and_second_upgrade_keep_everything(
    fleet: tuple[ControllerProcess, ScriptedNodes], broker: Mosquitto, webhook: WebhookReceiver, old_tree: Path
) -> None:
    controller, nodes = fleet
    api, files_at_start = ApiRecorder(controller), set(controller.folder.rglob("*"))
    with ExitStack() as stack:
        monitor = WebhookReceiver()
        stack.callback(monitor.stop)
        usage.break_machines(nodes)
        usage.join_nodes(api, nodes)
        secrets = usage.add_accounts(api)
        usage.add_channels(api, webhook, monitor)
        usage.add_rules(api)
        usage.add_checks(api)
        usage.move_traffic(api, nodes)
        usage.order_upgrades(api, nodes)
        usage.answer_incidents(api)
        usage.replace_node(api)
        until(lambda: controller.log.count("is running for fleet") > 1, "the controller has restarted", every_s=0.1)
        wait_until_leading(controller, api)
        usage.remove_node(api)
        until(lambda: controller.log.count("is running for fleet") > 2, "the controller has restarted", every_s=0.1)
        wait_until_leading(controller, api)
        assert not api.unused(), f"add {api.unused()} to tests/contract/rollback/usage.py; {RULE}"
        until(lambda: "gone" not in str([api.get("/mutes"), api.get("/health-rules")]), "the node's rules are gone")
        until(lambda: read_history(api)["chart"], "the first point of a chart", every_s=0.5)
        settings, history, rolled_back_at = read_settings(api), read_history(api), time.time()
        join_lines = api.get("/join-lines")
        assert_new_files_are_protected(controller, files_at_start)

        switch_release(controller, api, previous_release.VERSION, previous_release.environment(old_tree))
        # The previous release need not show the fields that it does not know.
        known = {"toml": re.sub(rf"{NEW_LIMIT} = .*\n", "", settings["/settings/toml"]["toml"])}
        # It does not see the checks that push or log in.
        known["toml"] = re.sub(r'\n\[\[checks]]\nname = "Secret .*\n(.+\n)*', "", known["toml"])
        assert list(differences(read_settings(api), settings | {"/settings/toml": known})) == []
        assert list(differences(api.get("/join-lines"), join_lines)) == []
        assert_fleet_is_kept(controller, api, history, secrets)
        assert_alert_is_delivered(nodes, webhook, "/after-rollback")
        until(lambda: channel(api, "ops")["last_sent_at"], "the delivery is recorded")
        history = read_history(api)
        # An incident loses these fields if it is opened again, which depends on how long each release has run.
        incidents = history["/incidents?show=all"]
        for incident in incidents.values():
            del incident["acknowledged_by"], incident["resolved_by"], incident["resolution"]

        switch_release(controller, api, __version__, {})
        assert channel(api, "ops")["last_sent_at"] > rolled_back_at
        assert channel(api, "changed")["state"] == "works"
        assert read_settings(api) == settings
        assert api.send("PATCH", "/nodes/invited", site=SITES["c"])["label"] == "Küche"
        *plain, job, wiki = api.get("/checks")
        assert (job["state"], wiki["logs_in"]) == ("down", True)
        checks = [(each["name"], each["node"], each["public"], each["status"]) for each in plain]
        assert checks == [("Küche", "b", False, 401), ("NAS", "a", True, 401)]
        assert {(each["text"], each["timeout_s"]) for each in plain} == {("Sign in", 20)}
        assert not list(controller.folder.glob("*.damaged"))
        assert api.get("/join-lines") == join_lines
        assert_fleet_is_kept(controller, api, history, secrets)
        assert_alert_is_delivered(nodes, webhook, "/after-upgrade")
        assert published_peering(controller, broker).every_pair is False


def test_checks_and_their_uptime_survive_the_upgrade_the_settings_file_and_a_rollback(
    fleet: tuple[ControllerProcess, ScriptedNodes], old_tree: Path
) -> None:
    controller, nodes = fleet
    api, old = ApiRecorder(controller), (previous_release.VERSION, previous_release.environment(old_tree))
    file, up_s = controller.folder / "controller.toml", {}
    expected = {"Local": ("b", "127.0.0.1:22", None, False), "NAS": ("a", "https://nas.example/?key=1", 401, True)}

    def read_checks() -> dict[str, Any]:
        return {each["name"]: each for each in api.get("/checks?range=30d")}

    def read_up_s() -> dict[str, float]:
        return {name: sum(slot["up_s"] for slot in each["slots"]) for name, each in read_checks().items()}

    def assert_checks_run_on() -> None:
        """The uptime must be there at once, and then grow."""
        checks, start_s = read_checks(), read_up_s()
        fields = ("node", "target", "status", "public")
        assert {name: tuple(each[field] for field in fields) for name, each in checks.items()} == expected
        assert all(start_s[name] >= seconds for name, seconds in up_s.items()), (start_s, up_s)
        # Two samples make it impossible to reach this figure again just after a restart.
        until(lambda: all(now_s > start_s[name] + 6 for name, now_s in read_up_s().items()), read_checks, every_s=0.5)
        up_s.update(read_up_s())

    switch_release(controller, api, *old)
    for name in SITES:
        nodes.claim(name, api.send("POST", "/joining", name=name)["line"])
    nodes.start(api.get("/joining")["nodes"])
    until(lambda: len(api.get("/links")) == len(SITES), "all pairs are known")
    for name, (node, target, status, public) in expected.items():
        api.send("POST", "/checks", name=name, node=node, target=target, status=status, public=public)
    assert_checks_run_on()

    switch_release(controller, api, __version__, {})
    assert_checks_run_on()
    assert all(each["pinned"] for each in read_checks().values())

    viewer = {"Authorization": f"Bearer {api.send('POST', '/tokens', name='wall', role='viewer')['secret']}"}
    assert api.send("GET", "/settings/toml", viewer)["toml"] == ""
    old_settings = file.read_text()
    new_check = '[[checks]]\nname = "Router"\ntarget = "router.example:22"\nnode = "c"\n'
    file.write_text(old_settings + api.get("/settings/toml")["toml"] + new_check)
    controller.process.send_signal(signal.SIGHUP)
    until(lambda: [each["declared_by"] for each in read_checks().values()] == ["brain"] * 3, lambda: controller.log)
    expected["Router"] = ("c", "router.example:22", None, False)
    assert_checks_run_on()

    switch_release(controller, api, *old)
    assert_checks_run_on()

    file.write_text(old_settings)
    switch_release(controller, api, __version__, {})
    until(lambda: not any(each["declared_by"] for each in read_checks().values()), "the checks can be changed again")
    assert_checks_run_on()


def test_outages_of_a_check_survive_the_upgrade_a_restart_a_crash_and_a_rollback(
    fleet: tuple[ControllerProcess, ScriptedNodes], old_tree: Path
) -> None:
    controller, nodes = fleet
    api, old = ApiRecorder(controller), (previous_release.VERSION, previous_release.environment(old_tree))

    def read_outages() -> list[dict[str, Any]]:
        return api.get("/checks/Wiki")["outages"]

    def read_down_s() -> float:
        return sum(slot["down_s"] for slot in api.get("/checks/Wiki")["slots"])

    def see_it_down() -> None:
        nodes.failing = {"Wiki"}
        before_s = read_down_s()
        until(lambda: read_down_s() > before_s + 6, read_outages, every_s=0.5)

    def see_it_up() -> None:
        nodes.failing = set()
        until(lambda: (outage := read_outages()[0])["lasted_s"] and not outage["ongoing"], read_outages, every_s=0.5)

    switch_release(controller, api, *old)
    for name in SITES:
        nodes.claim(name, api.send("POST", "/joining", name=name)["line"])
    nodes.start(api.get("/joining")["nodes"])
    until(lambda: len(api.get("/links")) == len(SITES), "all pairs are known")
    api.send("POST", "/checks", name="Wiki", node="a", target="wiki.example:80")
    see_it_down()
    see_it_up()
    [earlier] = read_outages()

    switch_release(controller, api, __version__, {})
    see_it_down()
    began_at = read_outages()[0]["at"]
    for crash in (False, True):
        controller.stop(crash=crash)
        controller.start()
        wait_until_leading(controller, api)
        # Only the clean stop lets the detectors continue.
        assert controller.log.count("continuing with the evidence") == 1
        see_it_down()
    see_it_up()
    (outage, first), down_s = read_outages(), read_down_s()
    assert earlier.items() <= first.items()
    assert (outage["at"], outage["unseen_s"] > 0) == (began_at, True)
    assert outage["lasted_s"] == pytest.approx(outage["down_s"] + outage["unseen_s"], abs=0.2)

    switch_release(controller, api, *old)
    assert (len(read_outages()), read_down_s()) == (2, pytest.approx(down_s, abs=0.2))
    switch_release(controller, api, __version__, {})
    assert read_outages() == [outage, first]


def assert_new_files_are_protected(controller: ControllerProcess, before: set[Path]) -> None:
    """Every route has been used by now, so this also finds a file that test_damaged_files.py never creates."""
    written = {path for path in controller.folder.rglob("[!.]*") if path.is_file() and ".db" not in path.name}
    unknown = written - before - {file.path for file in all_files(load(controller.folder / "controller.toml"))}
    assert not [path for path in unknown if path.stat().st_size], "add these files to recovery/catalog.py"


def channel(api: ApiRecorder, name: str) -> Any:
    return next(each for each in api.get("/notifications") if each["name"] == name)


def published_peering(controller: ControllerProcess, broker: Mosquitto) -> Peering:
    key = orders_key(bytes.fromhex((controller.folder / "fleet.key").read_text()))
    with MqttRecorder(broker.port, topics.orders("lab", "brain")) as mqtt:
        orders = open_orders(mqtt.wait_for(bool, "the leader's orders").payload, key, "lab")
    assert isinstance(orders, Orders)
    assert orders.peering is not None
    return orders.peering


def switch_release(controller: ControllerProcess, api: ApiRecorder, version: str, environ: dict[str, str]) -> None:
    controller.stop()
    controller.start(environ)
    wait_until_leading(controller, api)
    assert api.get("/fleet")["version"] == version


def wait_until_leading(controller: ControllerProcess, api: ApiRecorder) -> None:
    until(lambda: controller.health() and api.get("/fleet")["leads"], lambda: controller.log, every_s=0.1)


def read_settings(api: ApiRecorder) -> dict[str, Any]:
    def without(value: Any, names: list[str]) -> Any:
        if isinstance(value, dict):
            return {name: without(part, names) for name, part in value.items() if name not in names}
        return [without(part, names) for part in value] if isinstance(value, list) else value

    settings = {path: without(api.get(path), changing.split()) for path, changing in SETTINGS.items()}
    assert all(settings.values()), settings
    return settings


def read_history(api: ApiRecorder) -> dict[str, dict[int, Any]]:
    chart = api.get(f"/nodes/a/history?step=10&since={int(time.time()) - 3600}")
    return {"chart": dict.fromkeys(chart["at"])} | {
        path: {entry["id"]: {name: entry[name] for name in fixed.split()} for entry in api.get(path)}
        for path, fixed in HISTORY.items()
    }


def assert_fleet_is_kept(
    controller: ControllerProcess, api: ApiRecorder, history: dict[str, Any], secrets: dict[str, str]
) -> None:
    assert list(differences(history, read_history(api))) == []
    for headers in ({"Cookie": secrets["session"]}, {"Authorization": f"Bearer {secrets['token']}"}):
        assert api.send("GET", "/me", headers)["role"] == "operator"
    assert sign_in(api.url, *usage.USER)
    assert api.get("/links/a--b")["assigned"] == "backup"
    assert not api.get("/guide")["active"]
    # A release logs an error for each saved state that it cannot read.
    assert [line for line in controller.log.splitlines() if " ERROR " in line] == []


def assert_alert_is_delivered(nodes: ScriptedNodes, webhook: WebhookReceiver, mount: str) -> None:
    usage.fill_disk(nodes, "b", mount)
    until(lambda: any(mount in str(message) for message in webhook.received), lambda: webhook.received, every_s=0.1)
