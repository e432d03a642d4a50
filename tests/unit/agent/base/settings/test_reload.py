"""Tests reloading the agent's configuration: which settings apply at once, which need a restart, and that no state is
lost.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from support import wording
from unit.agent.failover.selection.selector_harness import AGENT_CONFIG, AssignmentSpec, SelectorHarness
from vagus_agent.base.settings.reload import plan
from vagus_agent.config import (
    CheckConfig,
    ClusterConfig,
    Config,
    CopiesConfig,
    EtcdConfig,
    KubernetesConfig,
    MqttConfig,
    PathConfig,
    Peer,
    ProbeConfig,
    ReportConfig,
    RosterConfig,
    SteeringConfig,
    TailscaleConfig,
    TunnelConfig,
)
from vagus_agent.links.prober import ProbeDatagram, Prober
from vagus_protocol.messages import EventKind, LinkState

PATHS = (PathConfig(name="overlay", interface="o0"), PathConfig(name="backup", interface="b0"))
RUNNING = Config(
    fleet="f",
    node="a",
    addresses=(ip_address("10.99.0.1"),),
    paths=PATHS,
    mqtt=MqttConfig(brokers=()),
    keys_file="/k",
    peers=(Peer(name="b", addresses=(ip_address("10.99.0.2"),)),),
)
C = Peer(name="c", addresses=(ip_address("10.99.0.3"),))

# Changes to the settings, keyed by the name under which a reload reports them.
RELOADABLE: dict[str, dict[str, Any]] = {
    "cluster": {"cluster": ClusterConfig(snat_pods=True)},
    "copies": {"copies": CopiesConfig(always_ports=(2380,))},
    "site": {"site": "Osaka"},
    "peers": {"peers": (*RUNNING.peers, C)},
    "reflex": {"reflex": "always"},
    "orphaned_after_s": {"orphaned_after_s": 9.0},
    "automatic": {"automatic": False},
    "accept_checks": {"accept_checks": False},
    "on_stop": {"on_stop": "clear"},
    "report": {"report": ReportConfig(interval_s=5.0)},
    "checks": {"checks": (CheckConfig(name="db", tcp="10.99.0.2:5432"),)},
    "log_level": {"log_level": "debug"},
    "steering.recheck_s": {"steering": SteeringConfig(recheck_s=60.0)},
    "path overlay: idle_interval_s": {"paths": (replace(PATHS[0], idle_interval_s=1.0), PATHS[1])},
    "path backup: metered": {"paths": (PATHS[0], replace(PATHS[1], metered=True))},
} | {
    f"probe.{field.name}": {"probe": replace(ProbeConfig(), **{field.name: field.default + 1})}
    for field in msgspec.structs.fields(ProbeConfig)
    if field.name != "port"
}
NEEDS_RESTART: dict[str, dict[str, Any]] = {
    "fleet": {"fleet": "g"},
    "node": {"node": "z"},
    "addresses": {"addresses": (ip_address("10.99.0.9"),)},
    "mqtt": {"mqtt": MqttConfig(brokers=(), username="a")},
    "keys_file": {"keys_file": "/other"},
    "state_dir": {"state_dir": "/other"},
    "etcd": {"etcd": EtcdConfig()},
    "tailscale": {"tailscale": TailscaleConfig()},
    "kubernetes": {"kubernetes": KubernetesConfig(interval_s=7.0)},
    "roster": {"roster": RosterConfig(networks=(ip_network("10.99.0.0/24"),))},
    "probe.port": {"probe": ProbeConfig(port=5181)},
    "paths": {"paths": (*PATHS, PathConfig(name="lte", interface="l0"))},
    "path overlay: interface": {"paths": (replace(PATHS[0], interface="o1"), PATHS[1])},
    "path backup: tunnel": {
        "paths": (PATHS[0], replace(PATHS[1], tunnel=TunnelConfig(addresses=(ip_address("10.88.0.1"),), key_file="/k")))
    },
    "path backup: endpoint": {"paths": (PATHS[0], replace(PATHS[1], endpoint="tokyo.example.org:51820"))},
    "path backup: networks": {"paths": (PATHS[0], replace(PATHS[1], networks=(ip_network("10.88.0.0/24"),)))},
} | {
    f"steering.{name}": {"steering": replace(SteeringConfig(), **{name: value})}
    for name, value in {
        "enabled": False,
        "table": 7,
        "priority": 7,
        "protocol": 7,
        "mark": 0x10000,
        "mask": 0x30000,
        "flush_conntrack": True,
        "ahead_of_vpn": False,
    }.items()
}


@pytest.mark.parametrize("name", RELOADABLE)
def test_reloadable_setting_is_applied_immediately(name: str) -> None:
    reloaded = replace(RUNNING, **RELOADABLE[name])
    assert plan(RUNNING, reloaded) == (reloaded, (name,), ())


@pytest.mark.parametrize("name", NEEDS_RESTART)
def test_setting_that_needs_a_restart_is_reported_by_name(name: str) -> None:
    assert plan(RUNNING, replace(RUNNING, **NEEDS_RESTART[name])) == (RUNNING, (), (name,))


def test_every_setting_is_classified_as_reloadable_or_restart_only() -> None:
    classified = {name.partition(": ")[2] or name for name in (*RELOADABLE, *NEEDS_RESTART)}
    settings = {field.name for field in msgspec.structs.fields(Config)} - {"probe", "steering"}
    settings |= {f"probe.{field.name}" for field in msgspec.structs.fields(ProbeConfig)}
    settings |= {f"steering.{field.name}" for field in msgspec.structs.fields(SteeringConfig)}
    settings |= {field.name for field in msgspec.structs.fields(PathConfig)} - {"name"}
    assert classified == settings


def test_reload_states_which_changes_were_applied_and_which_need_a_restart() -> None:
    reloaded = replace(
        RUNNING, peers=(C,), mqtt=MqttConfig(brokers=(), username="a"), probe=ProbeConfig(port=1, burst=3)
    )
    assert plan(RUNNING, reloaded) == (
        replace(RUNNING, peers=(C,), probe=ProbeConfig(burst=3)),
        ("peers", "probe.burst"),
        ("mqtt", "probe.port"),
    )


def test_peer_changes_wait_for_restart_when_they_need_new_paths() -> None:
    lte = PathConfig(name="lte", interface="l0")
    reloaded = replace(RUNNING, paths=(*PATHS, lte), peers=(replace(RUNNING.peers[0], paths=("lte",)),))
    assert plan(RUNNING, reloaded) == (RUNNING, (), ("paths", "peers"))


def test_reloading_an_unchanged_config_changes_nothing() -> None:
    assert plan(RUNNING, RUNNING) == (RUNNING, (), ())


# --- Probing ---------------------------------------------------------------------------------------------------------


class ProberNetwork:
    """Connects probers with a 5 ms delay. A packet is dropped if its target is missing or its path is `dead_path`."""

    def __init__(self, *configs: Config) -> None:
        self.now = 1000.0
        self.dead_path = ""
        self.probers = {
            config.node: Prober(config, b"k" * 32, number, self.now, 0.3) for number, config in enumerate(configs, 1)
        }
        self._in_flight: list[tuple[float, str, str, ProbeDatagram]] = []
        self.sent: list[tuple[str, str]] = []

    def _send(self, source: str, sends: list[ProbeDatagram]) -> None:
        for send in sends:
            self.sent.append((source, send.peer))
            self._in_flight.append((self.now + 0.005, source, send.peer, send))

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while True:
            due = min(
                [*(prober.deadline for prober in self.probers.values()), *(packet[0] for packet in self._in_flight)]
            )
            if due > end:
                break
            self.now = max(self.now, due)
            for packet in [packet for packet in self._in_flight if packet[0] <= self.now]:
                self._in_flight.remove(packet)
                _, source, target, send = packet
                if target in self.probers and send.path != self.dead_path:
                    replies = self.probers[target].on_datagram(send.data, source, send.path, self.now, self.now, 0.0)
                    self._send(target, replies)
            for name, prober in self.probers.items():
                self._send(name, prober.poll(self.now))
        self.now = end

    def states(self, name: str) -> dict[tuple[str, str], LinkState]:
        return {(link.peer, link.path): link.state for link in self.probers[name].links}


def node_config(name: str, *peers: str, **overrides: Any) -> Config:
    return replace(
        RUNNING,
        node=name,
        peers=tuple(Peer(name=peer, addresses=(ip_address(f"10.99.0.{ord(peer)}"),)) for peer in peers),
        **overrides,
    )


@pytest.mark.slow
def test_existing_links_keep_their_state_across_a_reload() -> None:
    for moment in (0.0, 0.001, 0.006, 0.05, 0.13, 0.24):
        network = ProberNetwork(node_config("a", "b"), node_config("b", "a"))
        network.run(5 + moment)
        a, b = network.probers["a"], network.probers["b"]
        before = list(a.links)
        assert {link.state for link in before} == {LinkState.UP}
        a.changes.clear()
        b.changes.clear()
        a.reconfigure(node_config("a", "b", "c", probe=ProbeConfig(burst=3, up_after=9)), network.now, 0.7)
        network.run(26)
        assert a.links[:2] == before, "existing links must keep their state"
        assert [change for change in (*a.changes, *b.changes) if change.link.peer != "c"] == []
        assert all(link.loss(network.now, 60) == 0 for link in (*before, *b.links))
        assert network.states("a")["c", "overlay"] is LinkState.DOWN, "the new peer is probed, but is not running"


def test_reload_starts_probing_new_peers_and_stops_for_removed_ones() -> None:
    network = ProberNetwork(node_config("a", "b"), node_config("b", "a"), node_config("c", "a"))
    network.run(3)
    network.probers["a"].reconfigure(node_config("a", "c"), network.now, 0.7)
    network.sent.clear()
    network.run(5)
    assert set(network.states("a").values()) == {LinkState.UP}
    assert set(network.states("a")) == {("c", "overlay"), ("c", "backup")}
    assert set(network.states("c").values()) == {LinkState.UP}
    assert ("a", "b") not in network.sent
    network.probers["a"].reconfigure(node_config("a", "b", "c"), network.now, 0.7)
    network.run(5)
    assert set(network.states("a").values()) == {LinkState.UP}


def test_longer_or_shorter_probe_interval_applies_right_after_reload() -> None:
    network = ProberNetwork(node_config("a", "b"), node_config("b", "a"))
    network.run(3)
    slow = (replace(PATHS[0], idle_interval_s=2.0), replace(PATHS[1], idle_interval_s=2.0))
    for paths, min_probes, max_probes in ((slow, 8, 14), (PATHS, 78, 84)):
        for name, peer in (("a", "b"), ("b", "a")):
            network.probers[name].reconfigure(node_config(name, peer, paths=paths), network.now, 0.7)
        network.sent.clear()
        network.run(10)
        # Halve the count, since half of the packets are echoes.
        probes = sum(source == "a" for source, _ in network.sent) / 2
        assert min_probes <= probes <= max_probes
        assert set(network.states("a").values()) == {LinkState.UP}


def test_reloaded_probe_burst_setting_applies_to_the_next_link_failure() -> None:
    network = ProberNetwork(node_config("a", "b"), node_config("b", "a"))
    network.run(3)
    network.probers["a"].reconfigure(node_config("a", "b", probe=ProbeConfig(burst=3)), network.now, 0.7)
    network.dead_path = "overlay"
    network.run(2)
    assert network.probers["a"].links[0].reason.startswith(f"3 of 3 {wording.BURST_LOST}")


# --- Path selection --------------------------------------------------------------------------------------------------


def reconfigure(harness: SelectorHarness, config: Config) -> None:
    """Apply `config` as the daemon does: update the links first, then reconfigure path selection."""
    for peer in harness.links.keys() - {peer.name for peer in config.peers}:
        del harness.links[peer]
        del harness.kernel[peer]
    for peer in config.peers:
        offered = {path.name for path in config.paths_to(peer)}
        harness.links[peer.name] = [link for link in harness.links[peer.name] if link.path in offered]
    harness.selector.reconfigure(config, harness.now)
    harness._report_kernel()
    harness.apply_actions()


def test_reload_keeps_assigned_paths_of_remaining_peers() -> None:
    harness = SelectorHarness()
    harness.assign((1, 1), b="backup", c="backup")
    harness.run(1)
    reconfigure(harness, replace(AGENT_CONFIG, orphaned_after_s=60.0, peers=AGENT_CONFIG.peers[:1]))
    harness.run(1)
    assert harness.paths == {"b": "backup"}
    assert harness.observed.paths == {"b": "backup"}
    harness.assign((1, 1), b="backup", c="backup")
    assert harness.note_texts(EventKind.REFUSED) == [], "a repeated assignment may name a removed peer"
    harness.assign((1, 2), b="overlay")
    assert harness.paths == {"b": "overlay"}


def test_unconfirmed_move_is_rolled_back_when_a_reload_removes_its_path() -> None:
    harness = SelectorHarness(proof_s=5.0)
    harness.assign((1, 1), b=AssignmentSpec("lte", trial=True), c=AssignmentSpec("lte", trial=True))
    harness.run(0.5)
    reconfigure(harness, replace(AGENT_CONFIG, peers=(replace(AGENT_CONFIG.peers[0], paths=("overlay", "backup")),)))
    harness.run(30)
    assert harness.paths == {"b": "overlay"}
    assert harness.verification("b").state == "reverted"
    assert "no longer in the configuration" in harness.verification("b").reason


def test_agent_undoes_its_own_move_when_a_reload_removes_the_path() -> None:
    harness = SelectorHarness(config=replace(AGENT_CONFIG, reflex="always"))
    harness.break_link("b", "overlay")
    harness.run(3)
    assert harness.paths["b"] == "backup"
    reconfigure(harness, replace(AGENT_CONFIG, reflex="off"))
    assert harness.paths["b"] == "backup", "a reload must not move traffic"
    reconfigure(
        harness,
        replace(
            AGENT_CONFIG,
            reflex="off",
            peers=(replace(AGENT_CONFIG.peers[0], paths=("overlay", "lte")), AGENT_CONFIG.peers[1]),
        ),
    )
    assert harness.paths["b"] == "overlay"
    harness.set_leader(False)
    reconfigure(harness, replace(AGENT_CONFIG, reflex="orphaned", orphaned_after_s=60.0))
    harness.run(30)
    assert not harness.selector.is_orphaned(harness.now)
    reconfigure(harness, replace(AGENT_CONFIG, orphaned_after_s=5.0))
    assert harness.selector.is_orphaned(harness.now)
