"""Tests what `vagus-controller setup` detects, asks and prints, on a fake machine."""

from __future__ import annotations

import json
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from msgspec.structs import replace

from vagus_controller.accounts import model
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.accounts.passwords import hash_password
from vagus_controller.config import Config, HttpConfig
from vagus_controller.joining import registry_file
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.maintenance import first_node, page_access, setup, setup_text
from vagus_controller.maintenance.fleet_settings import FleetOptions, new_settings
from vagus_controller.maintenance.setup_command import SetupAnswers, SetupPlan, make_plan
from vagus_controller.settings.loader import ConfigError, load
from vagus_install import mosquitto
from vagus_install.apply import InstallRun
from vagus_install.machine import InstallError
from vagus_install.system import LocalSystem

PUBLIC, TAILSCALE = "203.0.113.7", "100.64.0.1"
LAN = "192.168.1.10"
OWN = RegistryEntry(name="austin", joined_at=1.0, here=True)
TOKYO = RegistryEntry(name="tokyo", joined_at=1.0)
PAGE_URL = f"http://{TAILSCALE}:8118"


class Vps(LocalSystem):
    """A machine that answers questions about its addresses, Tailscale and its agent."""

    def __init__(self) -> None:
        super().__init__()
        self.interfaces = {"lo": ["127.0.0.1"], "tailscale0": [TAILSCALE], "eth0": ["2001:db8::7", PUBLIC]}
        self.tailscale_endpoints: list[str] = []
        self.agent_unit = ""
        self.is_virtual = True

    def read(self, name: str) -> str | None:
        return None

    def call(self, *command: str) -> CompletedProcess[str]:
        if command[0] == "systemd-detect-virt":
            return CompletedProcess(command, int(not self.is_virtual), "", "")
        if command[-1] == "route":
            return CompletedProcess(command, 0, '[{"dst": "default", "dev": "eth0"}]', "")
        devices = [
            {"ifname": name, "addr_info": [{"local": address} for address in addresses]}
            for name, addresses in self.interfaces.items()
        ]
        answers = {
            "ip": json.dumps(devices),
            "tailscale": json.dumps({"Self": {"Addrs": self.tailscale_endpoints}}),
            "systemctl": self.agent_unit,
        }
        return CompletedProcess(command, 0, answers[command[0]], "")


@pytest.fixture
def vps() -> Vps:
    return Vps()


@pytest.fixture
def settings(tmp_path: Path) -> Path:
    file = tmp_path / "controller.toml"
    text = new_settings(FleetOptions("farm", PUBLIC, keep_addresses=True), [], set(), "austin")
    file.write_text(f'{text}\n[http]\naccounts_dir = "{tmp_path}"\n')
    return file


@pytest.fixture
def started(settings: Path) -> Config:
    """Return the settings of a controller that has started once, and has generated its first password."""
    config = load(settings)
    AccessManager(config.http, "token", lambda *_, **__: None).start()
    return replace(config, http=replace(config.http, url=PAGE_URL))


def plan(vps: Vps, settings: Path, answer: bool | None = None, **options) -> SetupPlan:
    """Plan a run of the script. `answer` replies to its question, and None accepts the default."""
    answers = SetupAnswers(**{"auto": True, **options})
    return make_plan(vps, answers, settings, "austin", lambda _, default: default if answer is None else answer)


def test_new_fleet_keeps_tailscale_addresses_and_uses_the_public_address(vps: Vps, tmp_path: Path) -> None:
    config = plan(vps, tmp_path / "missing").after
    assert (config.fleet, config.name) == ("home", "austin-controller")
    assert (config.join.address, config.join.keep_addresses) == (PUBLIC, True)


@pytest.mark.parametrize(
    ("lan", "is_virtual", "answer", "address"),
    [
        (LAN, False, None, LAN),
        (LAN, True, None, LAN),
        ("10.0.0.5", False, None, "10.0.0.5"),
        (LAN, False, False, PUBLIC),
        ("172.31.0.5", True, None, PUBLIC),
        ("172.31.0.5", True, True, "172.31.0.5"),
    ],
)
def test_home_defaults_to_its_lan_address_and_a_cloud_machine_to_its_public_address(
    vps: Vps, tmp_path: Path, lan: str, is_virtual: bool, answer: bool | None, address: str
) -> None:
    vps.interfaces, vps.is_virtual = {"docker0": ["172.17.0.1"], **vps.interfaces, "eth0": [lan]}, is_virtual
    with pytest.raises(InstallError, match="--address"):
        plan(vps, tmp_path / "missing", False)
    vps.tailscale_endpoints = [f"{lan}:41641", "[2001:db8::7]:41641", f"{PUBLIC}:41641"]
    assert plan(vps, tmp_path / "missing", answer).after.join.address == address


def test_summary_names_the_ports_that_setup_chose(settings: Path) -> None:
    settings.write_text(new_settings(FleetOptions("farm", PUBLIC), [], {8883, 8119}, "austin"))
    text = setup_text.summary(
        "farm", load(settings).join, replace(OWN, endpoint=f"{PUBLIC}:51822"), is_node=True, is_behind_nat=True
    )
    assert "Forward TCP 8120, TCP 8884 and UDP 51822" in " ".join(text.split())
    assert "8883" not in text


@pytest.mark.parametrize("address", [TAILSCALE, "vps.tail1234.ts.net"])
def test_address_that_depends_on_tailscale_is_refused(vps: Vps, settings: Path, address: str) -> None:
    for file in (settings, settings.with_name("missing")):
        with pytest.raises(InstallError, match="public address"):
            plan(vps, file, address=address)


@pytest.mark.parametrize("interface", ["tailscale0", "ts0"])
def test_broker_that_is_bound_to_tailscale_is_not_changed_while_tailscale_is_down(
    vps: Vps, settings: Path, monkeypatch: pytest.MonkeyPatch, interface: str
) -> None:
    settings.write_text(new_settings(FleetOptions("farm", TAILSCALE, True, monitor_only=True), [], set(), "austin"))
    monkeypatch.setattr(vps, "read", lambda _: mosquitto.settings(hosts=("127.0.0.1", TAILSCALE)))
    vps.interfaces[interface] = vps.interfaces.pop("tailscale0")
    setup.check_listeners(vps, load(settings))
    vps.interfaces[interface] = []
    with pytest.raises(InstallError, match=r"nothing was changed.*tailscale up"):
        setup.check_listeners(vps, load(settings))
    monkeypatch.setattr(vps, "read", lambda _: mosquitto.settings(hosts=("127.0.0.1",)))
    setup.check_listeners(vps, load(settings))


def test_only_a_new_fleet_needs_tailscale(vps: Vps, settings: Path) -> None:
    del vps.interfaces["tailscale0"]
    assert plan(vps, settings).text == settings.read_text()
    with pytest.raises(InstallError, match="tailscale up"):
        plan(vps, settings.with_name("missing"))


@pytest.mark.parametrize(
    ("options", "setting", "stale_node"),
    [
        ({"address": LAN}, f'address = "{LAN}"', ""),
        ({"backup_network": "10.86.0.0/24"}, '["10.86.0.0/24", "fd87::/64"]', "austin"),
        ({"monitor_only": True}, f'address = "{TAILSCALE}"', "austin"),
        ({"auto": False, "fleet": "barn", "address": PUBLIC}, 'fleet = "barn"', "austin"),
    ],
)
def test_failed_setup_accepts_other_answers_until_another_machine_has_joined(
    vps: Vps, settings: Path, options: dict, setting: str, stale_node: str
) -> None:
    vps.agent_unit = "enabled"
    first_node.mark_unfinished(settings, "austin")
    registry_file.save(settings.parent, Registry(nodes=(OWN, RegistryEntry(name="invited"))))
    again = plan(vps, settings, **options)
    assert setting in again.text
    assert (again.node, again.stale_node) == ("austin", stale_node)
    registry_file.save(settings.parent, Registry(nodes=(OWN, TOKYO)))
    with pytest.raises(InstallError, match=r"nothing was changed.*node tokyo"):
        plan(vps, settings, **options)


def test_node_that_works_is_never_removed_for_other_answers(vps: Vps, settings: Path) -> None:
    vps.agent_unit = "enabled"
    registry_file.save(settings.parent, Registry(nodes=(OWN,)))
    assert plan(vps, settings, node="other").stale_node == ""
    with pytest.raises(InstallError, match="node austin has joined with failover"):
        plan(vps, settings, monitor_only=True)


def test_upgrade_keeps_monitoring_only_until_failover_is_asked_for(vps: Vps, settings: Path) -> None:
    settings.write_text(plan(vps, settings, monitor_only=True).text)
    vps.agent_unit = "enabled"
    registry_file.save(settings.parent, Registry(nodes=(OWN, TOKYO)))
    upgrade = plan(vps, settings)
    assert (upgrade.text, upgrade.node) == (settings.read_text(), "")
    enabled = plan(vps, settings, auto=False, enable_failover=True)
    join = enabled.after.join
    assert (join.monitor_only, join.address, join.brokers) == (False, PUBLIC, (PUBLIC,))
    assert (enabled.node, enabled.stale_node) == ("austin", "")


@pytest.mark.parametrize(
    ("host_name", "name"),
    [("austin", "austin"), ("My_VPS--1.example.org", "my-vps-1"), ("controller", "vps"), ("東京", "vps")],
)
def test_node_name_is_derived_from_the_host_name(host_name: str, name: str) -> None:
    assert first_node.node_name("", host_name) == name


@pytest.mark.parametrize("chosen", ["Austin!", "controller"])
def test_invalid_node_name_is_refused(chosen: str) -> None:
    with pytest.raises(InstallError, match="--node"):
        first_node.node_name(chosen, "austin")


@pytest.mark.parametrize(
    ("registry", "agent_unit", "chosen", "node"),
    [
        (Registry(), "", "", "austin"),
        (Registry(nodes=(RegistryEntry(name="typo"),)), "", "", "austin"),
        (Registry(nodes=(OWN,)), "enabled\n", "", ""),
        (Registry(nodes=(TOKYO,)), "", "", ""),
        (Registry(nodes=(TOKYO,)), "", "vps", "vps"),
        (Registry(removed=("austin",)), "", "", ""),
    ],
    ids=["new", "unused line", "already a node", "other nodes", "asked for", "removed"],
)
def test_machine_joins_only_an_empty_fleet_unless_asked(
    vps: Vps, settings: Path, registry: Registry, agent_unit: str, chosen: str, node: str
) -> None:
    registry_file.save(settings.parent, registry)
    vps.agent_unit = agent_unit
    assert plan(vps, settings, node=chosen).node == node


@pytest.mark.parametrize(
    ("http", "agrees", "url"),
    [
        ("", True, PAGE_URL),
        ("", False, ""),
        ('url = "http://100.64.0.9:8118"', False, PAGE_URL),
        ('url = "https://vagus.example.org"', True, "https://vagus.example.org"),
        ('host = "0.0.0.0"', True, ""),
        ('proxies = ["127.0.0.1"]', True, ""),
    ],
)
def test_page_moves_to_the_tailnet_only_with_consent(
    vps: Vps, settings: Path, http: str, agrees: bool, url: str
) -> None:
    settings.write_text(f"{settings.read_text()}{http}\n")
    config = page_access.update_url(InstallRun(vps), load(settings), settings, lambda _: agrees)
    assert config.http.url == load(settings).http.url == url


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_page_moves_to_the_tailnet_in_settings_of_any_encoding(vps: Vps, settings: Path, encoding: str) -> None:
    settings.write_text(settings.read_text(), encoding)
    assert page_access.update_url(InstallRun(vps), load(settings), settings, lambda _: True).http.url == PAGE_URL


@pytest.mark.parametrize(
    ("http", "address"),
    [
        (HttpConfig(url=PAGE_URL), TAILSCALE),
        (HttpConfig(url="http://[fd7a:115c:a1e0::1]:8118"), "fd7a:115c:a1e0::1"),
        (HttpConfig(), ""),
        (HttpConfig(url=f"http://{PUBLIC}:8118"), ""),
        (HttpConfig(url=f"https://{TAILSCALE}:8118"), ""),
        (HttpConfig(url=f"http://{TAILSCALE}"), ""),
        (HttpConfig(url=PAGE_URL, host=TAILSCALE), ""),
        (HttpConfig(url=PAGE_URL, proxies=("127.0.0.1",)), ""),
    ],
)
def test_only_a_direct_tailscale_url_adds_a_listener(http: HttpConfig, address: str) -> None:
    assert http.tailnet_address == address


@pytest.mark.parametrize(
    ("own", "before", "agrees", "after"),
    [
        ([LAN], "", True, LAN),
        ([LAN], "", False, ""),
        ([LAN], LAN, False, LAN),
        ([LAN], "192.168.7.7", False, ""),
        ([LAN, PUBLIC], "", True, ""),
        (["10.0.0.4"], "", True, ""),
    ],
    ids=["agreed", "declined", "agreed earlier", "moved", "VPS", "cloud machine behind NAT"],
)
def test_page_is_served_on_the_lan_only_at_home_and_with_consent(vps, settings, own, before, agrees, after):
    vps.interfaces["eth0"] = own
    settings.write_text(f'{settings.read_text()}lan_address = "{before}"\n')
    config = page_access.update_lan_address(InstallRun(vps), load(settings), settings, lambda _: agrees)
    assert config.http.lan_address == load(settings).http.lan_address == after


@pytest.mark.parametrize("address", [PUBLIC, "0.0.0.0", "pi.local"])
def test_lan_address_must_be_private(settings, address):
    settings.write_text(f'{settings.read_text()}lan_address = "{address}"\n')
    with pytest.raises(ConfigError, match="private IPv4 address"):
        load(settings)


def test_instructions_have_link_password_and_tunnel(vps: Vps, started: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_USER", "ines")
    text = page_access.instructions(vps, started)
    password = text.partition("with the password ")[2].split()[0]
    assert password == (started.http.accounts / "first-password").read_text().strip()
    assert f"  {PAGE_URL}\n" in text
    assert f"  ssh -L 8118:127.0.0.1:8118 ines@{PUBLIC}\n" in text
    assert max(map(len, text.splitlines())) <= 80


@pytest.mark.parametrize("file_stays", [False, True], ids=["by this release", "by an older release"])
def test_instructions_omit_a_password_that_was_changed(vps: Vps, started: Config, file_stays: bool) -> None:
    file = started.http.accounts / "first-password"
    first_password = file.read_text()
    new_hash = hash_password("another password")
    AccountsFile(started.http.accounts).change(
        lambda accounts: model.change_user(accounts, "operator", password=new_hash, serial="2")
    )
    assert not file.exists()
    if file_stays:
        file.write_text(first_password)
    text = page_access.instructions(vps, started)
    assert "as operator with your password" in text
    assert "vagus-controller users set-password operator" in text


def test_new_fleet_lets_heavy_loss_move_pairs(settings: Path) -> None:
    assert load(settings).failover.quality.heavy_loss == 0.1


def test_docker_needs_no_tailscale_and_adds_no_node(vps, settings, tmp_path, monkeypatch):
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    del vps.interfaces["tailscale0"]
    new = plan(vps, tmp_path / "new.toml", address=PUBLIC)
    assert (new.after.join.keep_addresses, new.node, plan(vps, settings, address=PUBLIC).node) == (True, "", "")


def test_docker_keeps_the_page_on_the_lan_if_it_starts_before_the_network(vps, settings, monkeypatch):
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    monkeypatch.setattr(vps, "json", lambda *_: [])
    settings.write_text(f'{settings.read_text()}lan_address = "{LAN}"\n')
    page_access.update_lan_address(InstallRun(vps), load(settings), settings, lambda _: False)
    assert load(settings).http.lan_address == LAN


@pytest.mark.parametrize(
    ("own", "given", "before", "after"),
    [
        pytest.param(LAN, LAN, "192.168.1.20", LAN, id="new address in .env"),
        pytest.param("192.168.1.20", LAN, LAN, LAN, id="one boot with another address"),
        pytest.param(LAN, LAN, "", "", id="turned off"),
        pytest.param(PUBLIC, PUBLIC, LAN, "", id="restored on a VPS"),
    ],
)
def test_page_on_the_lan_follows_the_address_given_to_docker(vps, settings, monkeypatch, own, given, before, after):
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    vps.interfaces["eth0"] = [own]
    settings.write_text(f'{settings.read_text().replace(PUBLIC, given)}lan_address = "{before}"\n')
    page_access.update_lan_address(InstallRun(vps), load(settings), settings, lambda _: False)
    assert load(settings).http.lan_address == after


def test_taken_port_of_the_page_is_refused_unless_docker_can_choose_another(settings, monkeypatch):
    with pytest.raises(InstallError, match="TCP port 8118"):
        new_settings(FleetOptions("farm", LAN), [], {8118}, "austin")
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    settings.write_text(new_settings(FleetOptions("farm", LAN), [], {8118}, "austin"))
    assert (load(settings).join.port, load(settings).http.port) == (8119, 8120)


def test_docker_keeps_the_password_out_of_its_log(vps, started, monkeypatch):
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    file, text = started.http.accounts / "first-password", page_access.instructions(vps, started)
    assert file.read_text().strip() not in text
    assert f"cat {file}" in text
