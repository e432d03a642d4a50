"""Tests that the agent's decisions on claims follow Tailscale's status, and survive a restart without Tailscale."""

from __future__ import annotations

import asyncio
import json
from ipaddress import ip_address
from pathlib import Path

import pytest

from vagus_agent.config import Config, MqttConfig, Peer, TailscaleConfig
from vagus_agent.overlay.localapi import parse_status
from vagus_agent.uplink.claim_guard import ClaimGuard, saved_refusals
from vagus_agent.uplink.membership import Membership
from vagus_lab.polling import DEFAULT_TIMEOUT_S

SELF = {"ID": "n1", "HostName": "vps", "TailscaleIPs": ["100.64.0.1"]}
PI = {"ID": "n2", "HostName": "RaspberryPi", "OS": "linux", "TailscaleIPs": ["100.64.0.2"], "Online": True}
LAPTOP = {"ID": "n3", "HostName": "Lap\x1btop", "OS": "macOS", "TailscaleIPs": ["100.64.0.3"], "Online": True}


class GuardedAgent:
    """An agent with the peers berlin and tokyo. It starts while tailscaled does not answer."""

    def __init__(self, directory: Path) -> None:
        self.config = Config(
            fleet="home",
            node="vps",
            addresses=(ip_address("100.64.0.1"),),
            paths=(),
            mqtt=MqttConfig(brokers=()),
            keys_file="",
            state_dir=str(directory),
            tailscale=TailscaleConfig(socket=str(directory / "missing.sock")),
            peers=(
                Peer(name="berlin", addresses=(ip_address("100.64.0.2"),)),
                Peer(name="tokyo", addresses=(ip_address("100.64.0.3"),)),
            ),
        )
        self.updates, self.warnings = 0, []
        self.guard = ClaimGuard(self.config, Membership(self.config, b""), lambda config: config, self._on_peers)

    def _on_peers(self) -> None:
        self.updates += 1

    def poll(self, *peers: dict, state: str = "Running") -> None:
        status = {"BackendState": state, "Self": SELF, "Peer": {peer["ID"]: peer for peer in peers}}
        parse_status(json.dumps(status).encode(), {}, (), 0.0, on_devices=self.guard.set_devices)

    def peers(self) -> list[str]:
        return [peer.name for peer in self.guard.add_peers(self.config).peers]


def test_refusal_follows_the_tailnet_and_outlives_tailscale_and_the_agent(tmp_path: Path) -> None:
    async def scenario() -> None:
        agent = GuardedAgent(tmp_path)
        await agent.guard.start()
        running = asyncio.ensure_future(agent.guard.run(lambda: None, agent.warnings.append))
        agent.poll(PI)
        assert (agent.peers(), agent.updates) == (["berlin", "tokyo"], 0)
        agent.poll(PI, LAPTOP)
        assert (agent.peers(), agent.updates) == (["berlin"], 1)
        agent.poll(state="NeedsLogin")
        agent.poll(PI | {"Online": False}, LAPTOP)
        agent.poll(state="Starting")
        assert (agent.peers(), agent.updates) == (["berlin"], 1)
        async with asyncio.timeout(DEFAULT_TIMEOUT_S):
            while not saved_refusals(agent.config):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        running.cancel()
        assert [(claim.peer, claim.owner) for claim in saved_refusals(agent.config)] == [("tokyo", "laptop")]
        assert len(agent.warnings) == 1

        restarted = GuardedAgent(tmp_path)
        await restarted.guard.start()
        assert restarted.peers() == ["berlin"]
        # The laptop has left the tailnet, and a server has got the address that belonged to berlin.
        restarted.poll(PI | {"ID": "n4", "HostName": "server"})
        assert restarted.peers() == ["tokyo"]

    asyncio.run(scenario())


@pytest.mark.parametrize("content", [b"", b"\xff", b'{"devices": 3}', b"[" * 100_000], ids=range(4))
def test_damaged_file_refuses_no_peer(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "claims.json").write_bytes(content)
    agent = GuardedAgent(tmp_path)
    asyncio.run(agent.guard.start())
    assert agent.peers() == ["berlin", "tokyo"]
