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
from vagus_controller.maintenance import auto_setup, live, page_access
from vagus_controller.maintenance.setup import FleetOptions, new_settings
from vagus_controller.settings.loader import load
from vagus_install.apply import InstallRun
from vagus_install.machine import InstallError
from vagus_install.system import LocalSystem

PUBLIC, TAILSCALE = "203.0.113.7", "100.64.0.1"
PAGE_URL = f"http://{TAILSCALE}:8118"


class Vps(LocalSystem):
    """A machine that answers questions about its addresses, Tailscale and its agent."""

    def __init__(self) -> None:
        super().__init__()
        self.interfaces = {"lo": ["127.0.0.1"], "tailscale0": [TAILSCALE], "eth0": ["2001:db8::7", PUBLIC]}
        self.tailscale_endpoints: list[str] = []
        self.agent_unit = ""

    def call(self, *command: str) -> CompletedProcess[str]:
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
    text = new_settings(FleetOptions("farm", PUBLIC, keep_addresses=True), [], set())
    file.write_text(f'{text}\n[http]\naccounts_dir = "{tmp_path}"\n')
    return file


@pytest.fixture
def started(settings: Path) -> Config:
    """Return the settings of a controller that has started once, and has generated its first password."""
    config = load(settings)
    AccessManager(config.http, "token", lambda *_, **__: None).start()
    return replace(config, http=replace(config.http, url=PAGE_URL))


def test_new_fleet_keeps_tailscale_addresses_and_uses_the_public_address(vps: Vps, tmp_path: Path) -> None:
    options = auto_setup.fleet_options(vps, tmp_path / "missing", "", "", lambda _: None)
    assert options == FleetOptions("home", PUBLIC, keep_addresses=True)


def test_machine_behind_nat_uses_the_address_that_tailscale_reports(vps: Vps, tmp_path: Path) -> None:
    vps.interfaces["eth0"] = ["172.31.0.5"]
    with pytest.raises(InstallError, match="--address"):
        auto_setup.fleet_options(vps, tmp_path / "missing", "", "", lambda _: None)
    vps.tailscale_endpoints = ["172.31.0.5:41641", "[2001:db8::7]:41641", f"{PUBLIC}:41641"]
    output: list[str] = []
    assert auto_setup.fleet_options(vps, tmp_path / "missing", "", "", output.append) == ("home", PUBLIC, True, "")
    assert "Forward TCP 8119" in output[-1]


@pytest.mark.parametrize("address", [TAILSCALE, "vps.tail1234.ts.net"])
def test_address_that_depends_on_tailscale_is_refused(vps: Vps, tmp_path: Path, address: str) -> None:
    with pytest.raises(InstallError, match="public address"):
        auto_setup.fleet_options(vps, tmp_path / "missing", address, "", lambda _: None)


def test_only_a_new_fleet_needs_tailscale(vps: Vps, settings: Path) -> None:
    del vps.interfaces["tailscale0"]
    assert auto_setup.fleet_options(vps, settings, "", "", lambda _: None) == FleetOptions("farm", PUBLIC)
    with pytest.raises(InstallError, match="tailscale up"):
        auto_setup.fleet_options(vps, settings.with_name("missing"), "", "", lambda _: None)


@pytest.mark.parametrize(
    ("host_name", "name"),
    [("austin", "austin"), ("My_VPS--1.example.org", "my-vps-1"), ("controller", "vps"), ("東京", "vps")],
)
def test_node_name_is_derived_from_the_host_name(host_name: str, name: str) -> None:
    assert auto_setup.node_name("", host_name) == name


@pytest.mark.parametrize("chosen", ["Austin!", "controller"])
def test_invalid_node_name_is_refused(chosen: str) -> None:
    with pytest.raises(InstallError, match="--node"):
        auto_setup.node_name(chosen, "austin")


@pytest.mark.parametrize(
    ("registry", "agent_unit", "own_address", "endpoints"),
    [
        (Registry(), "", PUBLIC, [""]),
        (Registry(), "", "172.31.0.5", [f"{PUBLIC}:51820"]),
        (Registry(nodes=(RegistryEntry(name="austin"),)), "", PUBLIC, [""]),
        (Registry(nodes=(RegistryEntry(name="austin"),)), "enabled\n", PUBLIC, []),
        (Registry(nodes=(RegistryEntry(name="tokyo"),)), "", PUBLIC, []),
        (Registry(removed=("austin",)), "", PUBLIC, []),
    ],
    ids=["new", "behind NAT", "interrupted", "already a node", "other nodes", "removed"],
)
def test_machine_joins_only_an_empty_fleet(
    vps: Vps,
    settings: Path,
    monkeypatch: pytest.MonkeyPatch,
    registry: Registry,
    agent_unit: str,
    own_address: str,
    endpoints: list[str],
) -> None:
    joined: list[str] = []
    monkeypatch.setattr(live, "join_this_machine", lambda _config, _node, endpoint, **_: joined.append(endpoint))
    registry_file.save(settings.parent, registry)
    vps.agent_unit, vps.interfaces["eth0"] = agent_unit, [own_address]
    auto_setup.add_first_node(vps, load(settings), "austin", lambda _: None, yes=False)
    assert joined == endpoints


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
