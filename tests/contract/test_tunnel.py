"""`vagus-agent tunnel` and the peers of its interface, by the real wireguard-go; the kernel's own WireGuard answers the
same calls by netlink, and this machine's kernel may have none."""

from __future__ import annotations

import asyncio
import secrets
import sys
from base64 import b64encode
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from contract.netns import Netns
from patience import eventually
from vagus_agent import config
from vagus_agent.core.tunnel_peers import Held
from vagus_agent.net import wireguard
from vagus_agent.tunnel_keeper import TunnelKeeper
from vagus_protocol.messages import Member, Roster
from vagus_protocol.messages import Tunnel as MemberTunnel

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


class Tunnel:
    def __init__(self, netns: Netns, directory: Path) -> None:
        # Its socket is in a directory that all namespaces share.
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
    found = Netns()
    yield found
    found.close()


@pytest.fixture
def tunnel(netns: Netns, tmp_path: Path) -> Iterator[Tunnel]:
    found = Tunnel(netns, tmp_path)
    yield found
    found.command("down")


def test_an_interface_is_made_once_and_goes_with_its_rules(netns: Netns, tunnel: Tunnel) -> None:
    for _ in range(2):
        assert "up, with 10.88.0.4 and fd88::4, UDP port 51999" in tunnel.command("up")
    shown = netns.ip(f"-br address show dev {tunnel.interface}")
    assert "10.88.0.4/24" in shown
    assert "fd88::4/64" in shown
    assert netns.ip("rule").count("to 10.88.0.0/24 fwmark 0x80000/0xff0000 prohibit") == 1
    for _ in range(2):
        tunnel.command("down")
    assert tunnel.interface not in netns.ip("-br link")
    assert "prohibit" not in netns.ip("rule", "-6 rule")


def test_single_peers_come_change_and_go(tunnel: Tunnel) -> None:
    tunnel.command("up")
    four, six = ip_network("10.88.0.2/32"), ip_network("fd88::2/128")
    wireguard.set_peer(tunnel.interface, PEER, [four, six], ("198.18.0.2", 51820))
    wireguard.set_peer(tunnel.interface, OTHER, [], ("2001:db8::2", 51820))
    found = wireguard.read(tunnel.interface)
    assert found is not None
    assert found.peers == {PEER: Held(frozenset({four, six})), OTHER: Held(frozenset())}
    assert found.key == wireguard.public_key(tunnel.private)
    wireguard.set_peer(tunnel.interface, PEER, [six], None)
    wireguard.remove_peer(tunnel.interface, OTHER)
    wireguard.remove_peer(tunnel.interface, OTHER)
    # Its settings again: peers stay.
    tunnel.command("up")
    changed = wireguard.read(tunnel.interface)
    assert changed is not None
    assert changed.peers == {PEER: Held(frozenset({six}))}


def test_a_disk_that_takes_no_writes_keeps_no_new_member_out(
    tunnel: Tunnel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was not noted then is noted once it can be."""
    monkeypatch.setattr("vagus_agent.tunnel_keeper._LOOK_EVERY_S", 3600.0)
    tunnel.command("up")
    disk = tmp_path / "disk"
    disk.touch()
    path = config.Path(name="backup", interface=tunnel.interface)
    peer = config.Peer(name="austin", addresses=(ip_address("10.99.0.2"),), via={"backup": (ip_address("10.88.0.2"),)})
    settings = config.Config(
        fleet="home",
        node="tokyo",
        addresses=(ip_address("10.99.0.4"),),
        paths=(path,),
        peers=(peer,),
        mqtt=config.Mqtt(brokers=()),
        keys_file="/nowhere",
        state_dir=str(disk),
    )
    austin = Member(name="austin", addresses=(), paths={}, tunnels={"backup": MemberTunnel(key=PEER)})
    roster = Roster(v=1, fleet="home", node="tokyo", epoch=1, generation=1, members=(austin,))

    def peers() -> list[str]:
        found = wireguard.read(tunnel.interface)
        return list(found.peers) if found is not None else []

    async def keep() -> None:
        keeper = TunnelKeeper(settings, lambda: roster)
        running = asyncio.ensure_future(keeper.run())
        await eventually(lambda: peers() == [PEER])
        disk.unlink()
        keeper.reconfigure(settings, ())
        await eventually((disk / "tunnel-peers.json").exists)
        running.cancel()

    asyncio.run(keep())


def test_what_is_no_wireguard_has_no_peers() -> None:
    assert wireguard.read("lo") is None


def test_a_public_key_is_the_one_that_wg_has(netns: Netns) -> None:
    for _ in range(5):
        private = secrets.token_bytes(32)
        done = netns.run("sh", "-c", f"echo {b64encode(private).decode()} | wg pubkey")
        assert wireguard.public_key(private) == done.strip()
