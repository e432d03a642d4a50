"""Tests `vagus-agent tunnel` and peer management against the real wireguard-go.

Kernel WireGuard offers the same operations over netlink. It is not used here, because the test machine may lack it.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import shlex
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from contract.netns import Netns
from support.sources import REPOSITORY
from vagus_agent import config
from vagus_agent.base.kernel import wireguard
from vagus_agent.base.kernel.entries import PeerChange
from vagus_agent.base.settings.loader import load
from vagus_agent.failover.routing.restorer import Restorer
from vagus_agent.failover.wireguard import endpoints, relay, relay_upkeep
from vagus_agent.failover.wireguard.service import WireGuardService
from vagus_agent.links.budget import ProbeBudget
from vagus_lab.polling import eventually

AGENT = str(Path(sys.executable).with_name("vagus-agent"))
PEER, OTHER = (b64encode(letter * 32).decode() for letter in (b"a", b"b"))
SETTINGS = """\
fleet = "home"
node = "tokyo"
addresses = ["10.99.0.4"]
keys_file = "/nowhere"
[[paths]]
name = "backup"
interface = "{interface}"
networks = ["10.88.0.0/24", "fd88::/64"]
tunnel = {{ addresses = ["10.88.0.4", "fd88::4"], key_file = "{directory}/key", port = 51999 }}
[[mqtt.brokers]]
host = "127.0.0.1"
"""


class TunnelHarness:
    def __init__(self, netns: Netns, directory: Path) -> None:
        # The name must be unique, because all namespaces share wireguard-go's socket directory.
        self.interface = f"vt-{secrets.token_hex(4)}"
        self._netns = netns
        self._file = directory / "agent.toml"
        self._file.write_text(SETTINGS.format(interface=self.interface, directory=directory))
        self.private = secrets.token_bytes(32)
        key = directory / "key"
        key.touch(mode=0o600)
        key.write_text(b64encode(self.private).decode() + "\n")

    def command(self, action: str) -> str:
        return self._netns.run(AGENT, "tunnel", action, "--config", str(self._file))


@pytest.fixture
def netns() -> Iterator[Netns]:
    namespace = Netns()
    yield namespace
    namespace.close()


@pytest.fixture
def tunnel(netns: Netns, tmp_path: Path) -> Iterator[TunnelHarness]:
    harness = TunnelHarness(netns, tmp_path)
    yield harness
    harness.command("down")


def test_tunnel_up_and_down_commands_can_be_repeated_safely(netns: Netns, tunnel: TunnelHarness) -> None:
    for _ in range(2):
        assert "up, with 10.88.0.4 and fd88::4, UDP port 51999" in tunnel.command("up")
    output = netns.ip(f"-br address show dev {tunnel.interface}")
    assert "10.88.0.4/24" in output
    assert "fd88::4/64" in output
    assert netns.ip("rule").count("to 10.88.0.0/24 fwmark 0x80000/0xff0000 prohibit") == 1
    for _ in range(2):
        tunnel.command("down")
    assert tunnel.interface not in netns.ip("-br link")
    assert "prohibit" not in netns.ip("rule", "-6 rule")


def test_wireguard_peers_can_be_added_changed_and_removed(tunnel: TunnelHarness) -> None:
    tunnel.command("up")
    ipv4, ipv6 = ip_network("10.88.0.2/32"), ip_network("fd88::2/128")
    near, far = map(wireguard.parse_endpoint, ("198.18.0.2:51820", "[2001:db8::2]:51820"))

    def apply_changes(*changes):
        for change in changes:
            wireguard.apply(tunnel.interface, change)
        return {key: state[:3] for key, state in wireguard.read(tunnel.interface).peers.items()}

    both = apply_changes(PeerChange(PEER, {ipv4, ipv6}, 25, near), PeerChange(OTHER, set(), 0, far))
    assert both == {PEER: ({ipv4, ipv6}, 25, near), OTHER: (set(), 0, far)}
    assert wireguard.read(tunnel.interface)[:3] == (wireguard.public_key(tunnel.private), 51999, 0x80000)
    apply_changes(
        PeerChange(PEER, {ipv6}),
        PeerChange(OTHER, remove=True),
        PeerChange(OTHER, remove=True),
        PeerChange(OTHER, endpoint=near),
    )
    # Applying the tunnel's settings again keeps the peers.
    tunnel.command("up")
    assert apply_changes() == {PEER: ({ipv6}, 25, near)}


def test_new_peer_is_added_even_if_disk_is_unwritable(
    netns: Netns, tunnel: TunnelHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The list of peers is saved later, once the disk accepts writes."""
    monkeypatch.setattr("vagus_agent.base.schedule.periods.TUNNEL_SAVE_S", 0.1)
    tunnel.command("up")
    disk = tmp_path / "disk"
    disk.touch()
    path = config.PathConfig(name="backup", interface=tunnel.interface)
    peer = config.Peer(
        name="austin", addresses=(ip_address("10.99.0.2"),), tunnels={"backup": config.PeerTunnel(key=PEER)}
    )
    settings = config.Config(
        fleet="home",
        node="tokyo",
        addresses=(ip_address("10.99.0.4"),),
        paths=(path,),
        peers=(peer,),
        mqtt=config.MqttConfig(brokers=()),
        keys_file="/nowhere",
        state_dir=str(disk),
    )

    def peers() -> list[str]:
        state = wireguard.read(tunnel.interface)
        return list(state.peers) if state is not None else []

    async def run_service() -> None:
        task = asyncio.ensure_future(WireGuardService(settings, bytes(32), ProbeBudget()).run())
        await eventually(lambda: peers() == [PEER])
        disk.unlink()
        await eventually((disk / "tunnel-peers.json").exists)
        task.cancel()

    with netns.inside():
        asyncio.run(run_service())


def test_saved_firewall_of_a_relay_finds_its_interface_at_boot(
    netns: Netns, tunnel: TunnelHarness, tmp_path: Path
) -> None:
    tunnel.command("up")
    own, *members = (ip_address(f"10.88.0.{n}") for n in (4, 2, 3))
    with netns.inside():
        relay.install(tunnel.interface, endpoints.aliases(own), members)
    (tmp_path / "nftables.conf").write_text(saved := netns.run("nft", "list ruleset"))
    tunnel.command("down")

    unit = (REPOSITORY / "agent/vagus_agent/examples/vagus-nftables.service").read_text().replace("\\\n", "")
    [command] = re.findall("^ExecStart=-(.*)", unit, re.MULTILINE)
    netns.run(*shlex.split(command.replace("/etc/", f"{tmp_path}/")))
    # New kernels load the file even without the interface, so look for the interface too.
    assert tunnel.interface in netns.run("ip", "link")
    netns.run("nft", "-f", str(tmp_path / "nftables.conf"))
    assert netns.run("nft", "list ruleset") == saved
    tunnel.command("up")
    assert netns.run("wg", "show", tunnel.interface, "listen-port").strip() == "51999"


def test_reading_a_non_wireguard_interface_returns_none() -> None:
    assert wireguard.read("lo") is None


def test_derived_public_key_matches_wg_pubkey(netns: Netns) -> None:
    for _ in range(5):
        private = secrets.token_bytes(32)
        output = netns.run("sh", "-c", f"echo {b64encode(private).decode()} | wg pubkey")
        assert wireguard.public_key(private) == output.strip()


# --- Restoring the tunnel and service addresses ----------------------------------------------------------------------


@pytest.fixture
def restore(
    netns: Netns, tunnel: TunnelHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Callable[[], list[str]]:
    """Return a function that puts back a missing tunnel or service address, and lists what it restored.

    The function has already run once, while the host was intact. A systemd unit counts as running while a file with its
    name exists in `tmp_path`.
    """
    monkeypatch.setattr("vagus_agent.base.kernel.host._RUNNING_UNIT_PREFIX", f"{tmp_path}/")
    netns.ip("address add 10.99.0.4 dev lo")
    tunnel.command("up")
    settings = partial(load, tmp_path / "agent.toml", files=False)
    restore_once = netns.inside()(Restorer(settings(), settings).restore)
    assert restore_once() == []
    return restore_once


def test_the_tunnel_is_restored_without_its_key_file(
    netns: Netns, tunnel: TunnelHarness, restore, tmp_path: Path
) -> None:
    name = tunnel.interface

    def tunnel_state():
        return netns.ip("rule", "-6 rule", f"-br address show {name} scope global"), wireguard.read(name)

    before = tunnel_state()
    (tmp_path / "key").unlink()
    for damage in (
        "ip rule del pref 5190; ip -6 rule del pref 5190",
        f"ip address flush {name}",
        f"ip link set {name} mtu 1000 down",
        f"wg set {name} fwmark 0 listen-port 7",
        f"ip link del {name}; while [ -e /run/wireguard/{name}.sock ]; do sleep 0.05; done",
    ):
        netns.run("sh", "-ec", damage)
        assert restore(), damage
        assert (tunnel_state(), restore()) == (before, []), damage
    tunnel.command("down")
    assert restore() == []


def test_old_tunnel_and_address_are_not_restored_after_the_settings_change(
    netns: Netns, tunnel: TunnelHarness, restore, tmp_path: Path
) -> None:
    file = tmp_path / "agent.toml"
    file.write_text(file.read_text().replace("port = 51999", "mtu = 1300").replace("10.99.0.4", "10.99.0.5"))
    tunnel.command("up")
    netns.ip("address del 10.99.0.4/32 dev lo")
    assert restore() == []


@pytest.mark.parametrize("unit", ["vagus-address@10.99.0.4.service", "vagus-addresses.service"])
def test_deleted_service_address_is_restored_only_while_its_systemd_unit_runs(
    netns: Netns, restore, tmp_path: Path, unit: str
) -> None:
    (tmp_path / unit).touch()
    netns.ip("address del 10.99.0.4/32 dev lo")
    assert restore() == ["service address 10.99.0.4 on lo"]
    # Stop the systemd unit. The unit removes the address when it stops. On a slow machine, the agent may put the
    # address back before it notices the stop. The agent must then remove the address again.
    (tmp_path / unit).unlink()
    for _ in range(3):
        assert restore() == []
        assert "10.99.0.4" not in netns.ip("address")


def test_failed_installation_of_the_relay_rules_is_retried_at_growing_intervals(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    attempts = []

    def refuse(*_: object) -> None:
        attempts.append(relay_upkeep.monotonic())
        raise OSError(2, "no module")

    monkeypatch.setattr(relay_upkeep.relay, "install", refuse)
    relay = relay_upkeep.RelayTable(config.PathConfig(name="backup", interface="lo"))
    for now in range(0, 200, 5):
        monkeypatch.setattr(relay_upkeep, "monotonic", partial(float, now))
        with pytest.raises(OSError, match="no module"):
            relay.reconcile(ip_address("10.88.0.1"), {"a": ip_address("10.88.0.2"), "b": ip_address("10.88.0.3")})
    assert attempts == [0, 5, 15, 35, 75, 135, 195]
