"""Tests the settings that operators change at run time through the API and `vagusctl`."""

from __future__ import annotations

import json
import stat
import subprocess
from collections.abc import Callable, Iterator
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
from msgspec.structs import replace

from contract.api_harness import TOKEN, ApiServer
from contract.clients import anonymous_client
from contract.controller_process import CtlController
from contract.vagusctl import vagusctl
from contract.webhook_receiver import SECRET, WebhookReceiver
from support.accounts_under_test import VIEWER, VIEWER_PASSWORD
from support.settings_under_test import FILE_CONFIG
from vagus_controller.config import Channel, NotifyConfig, Threshold
from vagus_controller.ctl.settings import channel_body
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

WINDOW = {"at": "Sun 02:00-04:00", "reason": "router firmware", "scope": "site", "target": "osaka"}


@pytest.fixture
def api(api_server: ApiServer) -> Iterator[httpx2.Client]:
    headers = {"Authorization": f"Bearer {TOKEN}", "X-Vagus-Who": "ines"}
    with httpx2.Client(base_url=f"{api_server.url}/api/v1", headers=headers, timeout=DEFAULT_TIMEOUT_S) as client:
        yield client


@pytest.fixture
def ctl(api_server: ApiServer) -> Callable[..., subprocess.CompletedProcess[str]]:
    environment = {"VAGUS_URL": api_server.url, "VAGUS_TOKEN": TOKEN, "PATH": "/usr/bin"}
    return lambda *arguments: vagusctl(*arguments, env=environment)


def test_maintenance_window_can_be_added_and_removed(api_server: ApiServer, api: httpx2.Client) -> None:
    created = api.post("/windows", json=WINDOW)
    assert created.status_code == 201
    minutes = {"weekly": True, "spans": [[8760, 8880]]}
    assert created.json() == {
        **WINDOW,
        "at": "sun 02:00-04:00",
        "open": created.json()["open"],
        "id": 1,
        "zone": "",
        **minutes,
    }
    assert api.get("/windows").json() == [created.json()]
    assert api.post("/windows", json=WINDOW).status_code == 409
    assert api.delete("/windows/1").status_code == 204
    assert api.get("/windows").json() == []
    gone = api.delete("/windows/1")
    assert (gone.status_code, gone.json()["detail"][:21]) == (404, "no removable window 1")
    assert [line[:3] for line in api_server.audit_log] == [("ines", "settings", "osaka")] * 2


@pytest.mark.parametrize(
    ("change", "status", "expected"),
    [
        ({"at": "sun 9-11pm"}, 409, 'at: "sun 9-11pm": 9-11pm is ambiguous'),
        (
            {"at": "2020-12-24 22:00-02:00 Asia/Tokyo"},
            409,
            "the hours 2020-12-24 22:00-02:00 Asia/Tokyo have already passed: choose a later date or time",
        ),
        ({"reason": " "}, 409, "reason: must not be empty: it is shown while the window blocks moves"),
        (
            {"scope": "fleet"},
            409,
            'target: "osaka" is not allowed with scope fleet: a window for the whole fleet has no target',
        ),
        ({"target": ""}, 409, "target: is missing: the site that the window covers"),
        ({"target": "osak"}, 404, "no site 'osak'; did you mean osaka?"),
        ({"scope": "node"}, 404, "no node 'osaka'"),
    ],
)
def test_invalid_maintenance_window_is_rejected_with_a_specific_error(
    api: httpx2.Client, change: dict[str, str], status: int, expected: str
) -> None:
    refused = api.post("/windows", json=WINDOW | change)
    assert refused.status_code == status
    assert expected in refused.json()["detail"]
    assert api.get("/settings/versions").json() == []


def test_viewer_can_read_settings_but_not_change_them(api_server: ApiServer) -> None:
    with anonymous_client(api_server) as client:
        assert client.post("/login", data={"user": VIEWER, "password": VIEWER_PASSWORD}).status_code == 303
        page = {"X-Vagus-Request": "page", "Sec-Fetch-Site": "same-origin"}
        assert client.get("/api/v1/windows").json() == []
        assert client.post("/api/v1/windows", json=WINDOW, headers=page).status_code == 403
        assert client.post("/api/v1/settings/restore", json={"version": 0}, headers=page).status_code == 403


def test_vagusctl_adds_removes_and_restores_maintenance_windows(
    ctl: Callable[..., subprocess.CompletedProcess[str]],
) -> None:
    assert "no maintenance windows. To add one, see `vagusctl windows add --help`" in ctl("windows").stdout
    day = str(date.today() + timedelta(days=7))
    created = ctl("windows", "add", f"{day} 22:00-02:00", "--node", "pi-osaka", "--reason", "new disk")
    assert created.returncode == 0, created.stderr
    row = ["1", day, "22:00-02:00", "node", "pi-osaka", "closed", "new", "disk"]
    assert created.stdout.splitlines()[1].split() == ctl("windows").stdout.splitlines()[1].split() == row
    assert ctl("windows", "remove", "1").stdout == "window 1 removed\n"
    assert json.loads(ctl("windows", "--json").stdout) == []
    assert f"window {day} 22:00-02:00 UTC for node pi-osaka removed" in ctl("settings", "versions").stdout
    assert "settings of version 1 restored" in ctl("settings", "restore", "1").stdout
    assert [entry["id"] for entry in json.loads(ctl("windows", "--json").stdout)] == [1]
    wrong = ctl("windows", "add", "tomorrow", "--reason", "new disk")
    assert (wrong.returncode, wrong.stdout) == (1, "")
    assert 'at: "tomorrow": must be days and hours such as' in wrong.stderr
    assert ctl("windows", "add", "* 01:00-02:00", "--reason", "x", "--site", "a", "--node", "b").returncode == 2


CHANNEL = {"name": "ops", "severities": ["critical"], "quiet": ["* 22:00-06:00"]}


def test_wait_and_reminders_are_stored_only_while_they_are_explicit(api_server: ApiServer, api: httpx2.Client) -> None:
    def stored() -> dict[str, float]:
        [channel] = json.loads(msgspec.json.encode(api_server.settings.config.notify.channel))
        return {key: value for key, value in channel.items() if key in explicit}

    explicit = {"wait_s": 60, "repeat_s": 14_400}
    api.post("/notifications", json={"name": "ops", "url": "json://127.0.0.1:9", "wait_s": None}).raise_for_status()
    assert stored() == {}
    api.put("/notifications/ops", json=explicit).raise_for_status()
    assert stored() == explicit
    api.put("/notifications/ops", json=channel_body(None, None, None, None, None, None, wait="auto")).raise_for_status()
    assert stored() == {"repeat_s": 14_400}


def test_url_of_a_notification_channel_is_stored_privately_and_never_returned(
    api_server: ApiServer, api: httpx2.Client, tmp_path: Path
) -> None:
    url = f"json://127.0.0.1:9/{SECRET}"
    assert api.post("/notifications", json=CHANNEL | {"url": url}).status_code == 204
    (channel,) = api_server.settings.config.notify.channel
    file = Path(channel.url_file)
    assert (channel.severities, channel.quiet, channel.url) == (("critical",), ("* 22:00-06:00",), "")
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode)) == (url + "\n", 0o600)
    assert api.put("/notifications/ops", json={"repeat_s": 0, "url": url + "2"}).status_code == 204
    assert api.put("/notifications/ops", json={"repeat_s": 0}).status_code == 204, "it is so already"
    assert len(api_server.settings.versions) == 2
    visible = api.get("/notifications").text + api.get("/settings/versions").text + str(api_server.audit_log)
    assert "notification channel ops changed: url, repeat_s" in visible
    copies = set(tmp_path.glob(".channels.*"))
    assert {stat.S_IMODE(item.stat().st_mode) for item in copies} == {0o600}
    files = {item for item in tmp_path.iterdir() if item.is_file() and not item.name.startswith("vagus")}
    others = [item.read_text() for item in files - copies]
    assert SECRET not in visible + "".join(others)
    assert api.delete("/notifications/ops").status_code == 204
    assert api_server.settings.config.notify.channel == ()


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"url": "nonsense"}, "url: is not a URL: expected an Apprise URL such as tgram://"),
        ({"url": f"tgram://{SECRET}"}, "url: is not a complete tgram"),
        ({"quiet": ["at night"]}, 'quiet[1]: "at night": must be days and hours'),
        ({"severities": []}, "severities: must not be empty"),
        ({"repeat_s": 5}, "repeat_s: must be 0 (never), or between 60 and 604800"),
        ({"url": "discord://123456/abcdef?template=/etc/hostname"}, "url: refers to a local file"),
    ],
)
def test_invalid_channel_is_rejected_with_a_specific_error(
    api_server: ApiServer, api: httpx2.Client, change: dict[str, Any], expected: str
) -> None:
    refused = api.post("/notifications", json=CHANNEL | {"url": "json://127.0.0.1:9/x"} | change)
    assert refused.status_code == 409
    assert expected in refused.json()["detail"]
    assert SECRET not in refused.text
    assert api_server.settings.versions == ()


def test_channels_from_settings_file_cannot_be_changed_by_api(api_server: ApiServer, api: httpx2.Client) -> None:
    from_file = Channel(name="ops", url="json://127.0.0.1:9/x")
    api_server.settings.reload(replace(FILE_CONFIG, notify=NotifyConfig(channel=(from_file,))))
    assert [(notification["name"], notification["in_file"]) for notification in api.get("/notifications").json()] == [
        ("ops", True),
        ("team", False),
    ]
    for response in (
        api.post("/notifications", json=CHANNEL | {"url": "json://127.0.0.1:9/x"}),
        api.put("/notifications/ops", json={"repeat_s": 0}),
        api.delete("/notifications/ops"),
    ):
        assert response.status_code == 409
        assert "in the settings file" in response.json()["detail"]


def test_api_token_cannot_add_a_notification_channel(api_server: ApiServer, api: httpx2.Client) -> None:
    """Otherwise, anyone with a leaked token could keep receiving notifications after it is revoked."""
    secret = api.post("/tokens", json={"name": "ci", "role": "operator"}).json()["secret"]
    response = httpx2.post(
        f"{api_server.url}/api/v1/notifications",
        json=CHANNEL | {"url": "json://127.0.0.1:9/x"},
        headers={"Authorization": f"Bearer {secret}"},
        timeout=DEFAULT_TIMEOUT_S,
    )
    assert response.status_code == 403


def test_health_rules_can_be_set_exported_and_removed(
    api_server: ApiServer, api: httpx2.Client, ctl: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    assert "ignored" in ctl("health", "ignore", "/mnt/usb", "--node", "pi-osaka").stdout
    assert "such as k3s.service" in ctl("health", "require", "k3s").stderr
    assert "must be running" in ctl("health", "require", "k3s.service").stdout
    for name in ("10.0.0.1:22", "*.service", "/mnt/usb", "a\n.service", "user@0.service"):
        assert api.put("/health-rules", json={"name": name, "action": "require"}).is_client_error
    assert "no rule of its own" in ctl("health", "reset", "/mnt/usb").stderr
    assert ctl("health", "reset", "/mnt/usb", "--node", "pi-osaka").returncode == 0
    assert api.get("/settings/toml").json()["toml"] == '[[health]]\nname = "k3s.service"\naction = "require"\n'
    api_server.settings.reload(replace(FILE_CONFIG, health=api_server.settings.config.health))
    assert "in the settings file" in ctl("health", "reset", "k3s.service").stderr


def test_mute_replaces_the_earlier_one_and_outlasts_a_restored_version(
    api_server: ApiServer, ctl: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    assert "muted for 1 h" in ctl("mute", "PI-Osaka").stdout
    for command in ("thresholds set --disk 80", "mute pi-osaka --for 3d", "settings restore 0"):
        assert ctl(*command.split()).returncode == 0
    assert [(mute.target, mute.until - mute.since) for mute in api_server.settings.mutes] == [("pi-osaka", 259_200)]
    for command, error in (
        ("mute", "specify one of"),
        ("mute pi-osak", "did you mean pi-osaka"),
        ("mute pi-osaka --for 31d", "30 days"),
        ("unmute --fleet", "muted now: node pi-osaka"),
    ):
        assert error in ctl(*command.split()).stderr
    assert ctl("unmute", "PI-Osaka").returncode == 0
    assert not api_server.settings.mutes


def test_thresholds_can_be_set_exported_and_removed(
    api_server: ApiServer, api: httpx2.Client, ctl: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    assert "no thresholds" in ctl("thresholds").stdout
    created = ctl(
        "thresholds", "set", "--node", "pi-osaka", "--disk", "90", "--temperature", "75", "--round-trip", "250"
    )
    assert created.returncode == 0, created.stderr
    row = " ".join(created.stdout.splitlines()[1].split())
    assert row == "node pi-osaka 90 % 75 °C 250 ms page or vagusctl"
    (threshold,) = api_server.settings.config.thresholds
    assert threshold == Threshold(scope="node", target="pi-osaka", disk_used=0.9, temperature_c=75.0, link_rtt_s=0.25)
    assert api.put("/thresholds", json={"disk_used": 0.8}).status_code == 204
    assert [(item["scope"], item["disk_used"], item["in_file"]) for item in api.get("/thresholds").json()] == [
        ("node", 0.9, False),
        ("fleet", 0.8, False),
    ]
    wrong = api.put("/thresholds", json={"disk_used": 90})
    assert (wrong.status_code, wrong.json()["detail"]) == (409, "disk_used: must be between 0.01 and 1, not 90.0")
    assert "65 °C" in ctl("thresholds", "set", "--node", "pi-osaka", "--nvme-temperature", "65c").stdout
    assert "nvme_temperature_c = 65.0\n" in ctl("settings", "export").stdout
    assert ctl("thresholds", "set", "--node", "pi-osaka").returncode == 0
    assert ctl("thresholds", "set", "--node", "pi-osaka").returncode == 1, "there is nothing left to remove"
    assert "[[thresholds]]\ndisk_used = 0.8\n" in ctl("settings", "export").stdout
    api_server.settings.reload(replace(FILE_CONFIG, thresholds=(Threshold(disk_used=0.95),)))
    assert "the thresholds for the fleet" in api.put("/thresholds", json={"disk_used": 0.8}).text


def test_change_keeps_the_other_thresholds_and_set_names_those_it_removes(
    api_server: ApiServer, api: httpx2.Client, ctl: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    for options in ("--disk 80 --memory 70", "--load 14", "--memory default"):
        assert ctl("thresholds", "change", "--node", "PI-Osaka", *options.split()).returncode == 0
    assert [entry.limits for entry in api_server.settings.config.thresholds] == [
        {"load_per_core": 14, "disk_used": 0.8}
    ]
    assert "Removed: disk 80 %." in ctl("thresholds", "set", "--node", "PI-Osaka", "--load", "12").stderr
    for limits, status in (({}, 400), ({"scope": 1}, 409), ({"disk_used": 90}, 409)):
        assert api.patch("/thresholds", json={"limits": limits}).status_code == status
    assert ctl("thresholds", "change", "--node", "pi-osaka", "--load", "default").returncode == 0
    assert not api_server.settings.config.thresholds


def test_api_accepts_names_in_any_case_and_informally_written_times_and_numbers(
    api_server: ApiServer,
    api: httpx2.Client,
    ctl: Callable[..., subprocess.CompletedProcess[str]],
    webhook: WebhookReceiver,
) -> None:
    window = api.post("/windows", json=WINDOW | {"at": "Sunday 10pm – 2am UTC", "target": " OSAKA"}).json()
    assert (window["at"], window["target"]) == ("sun 22:00-02:00", "osaka")
    assert (
        api.post("/pauses", json={"scope": "node", "target": "Pi-Osaka ", "for_s": 60}).json()["target"] == "pi-osaka"
    )
    assert api.post("/plans", json={"scope": "site", "target": "Osaka", "path": "backup"}).status_code == 202
    assert api.post("/drills", json={"scope": "site", "target": "Osaka"}).status_code == 202
    ctl("thresholds", "set", "--site", "Osaka", "--load", "1,5", "--disk", "90 %", "--round-trip", "1.5 s")
    assert "--disk: must be from 1 % to 100 %, not 900 %" in ctl("thresholds", "set", "--disk", "900").stderr
    assert "1,500 is ambiguous" in ctl("thresholds", "set", "--round-trip", "1,500").stderr
    assert api_server.settings.config.thresholds == (
        Threshold(scope="site", target="osaka", load_per_core=1.5, disk_used=0.9, link_rtt_s=1.5),
    )
    assert ctl("thresholds", "set", "--site", "OSAKA").returncode == 0
    api.post(
        "/notifications", json={"name": "ops", "url": webhook.url, "sites": ["Osaka", "osaca"], "quiet": ["10pm-6am"]}
    )
    assert api_server.settings.channel("ops").quiet == ("* 22:00-06:00",)
    assert (
        ctl("notify").stderr == 'warning: notification channel ops: site "osaca" matches no node; check the spelling\n'
    )


def test_added_windows_mutes_and_channels_survive_a_controller_restart(
    broker: Mosquitto, webhook: WebhookReceiver, tmp_path: Path
) -> None:
    controller = CtlController(broker, tmp_path)
    controller.write_settings('failover.windows = [{ at = "mon 01:00-02:00", reason = "of the file" }]\n')
    try:
        controller.start()
        controller.ctl("windows", "add", "* 00:00-24:00", "--reason", "of the page")
        controller.ctl("notify", "add", "ops", "--severity", "critical", stdin=webhook.url)
        controller.ctl("notify", "test", "ops")
        controller.ctl("mute", "--fleet", "--for", "2h")
        controller.stop()
        controller.start()
        controller.ctl("notify", "test", "ops")
        assert "vagusctl unmute --fleet" in controller.ctl("status")
        assert controller.windows() == [(None, "of the file"), (1, "of the page")]
        fleet = json.loads(controller.ctl("status", "--json"))
        assert [window["reason"] for window in fleet["windows"]] == ["of the page"]
        assert len(webhook.received) == 2
        assert "Traceback" not in controller.log
    finally:
        controller.stop(crash=True)


def test_maintenance_windows_and_mutes_are_replicated_between_controllers(broker: Mosquitto, tmp_path: Path) -> None:
    first, second = (CtlController(broker, tmp_path / name) for name in ("a", "b") if not (tmp_path / name).mkdir())
    first.write_settings("")
    second.write_settings("")
    settings = second.folder / "controller.toml"
    settings.write_text(settings.read_text().replace('name = "brain"', 'name = "second"'))
    try:
        first.start()
        first.ctl("windows", "add", "* 00:00-24:00", "--reason", "new router")
        first.ctl("mute", "--fleet")
        second.start()
        until(lambda: "are muted" in second.ctl("status"), lambda: second.log, every_s=0.2)
        until(lambda: second.windows() == [(1, "new router")], lambda: second.log, every_s=0.2)
        first.stop(crash=True)
        second.ctl("windows", "remove", "1")
        second.ctl("unmute", "--fleet")
        first.start()
        until(lambda: not first.windows(), lambda: first.log, every_s=0.2)
        until(lambda: "are muted" not in first.ctl("status"), lambda: first.log, every_s=0.2)
        assert "adopted from second" in first.ctl("settings", "versions")
        assert "Traceback" not in first.log + second.log
    finally:
        first.stop(crash=True)
        second.stop(crash=True)
