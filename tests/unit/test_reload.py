"""Tests reloading the agent's configuration: which settings apply at once, which need a restart, and that no state is
lost.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

import wording
from unit.agent_world import A, Word, World
from vagus_agent.config import (
    Check,
    Cluster,
    Config,
    Etcd,
    Kubernetes,
    Mqtt,
    Path,
    Peer,
    Probe,
    Report,
    Roster,
    Steering,
    Tailscale,
    Tunnel,
)
from vagus_agent.links.prober import Prober, Send
from vagus_agent.settings.reload import plan
from vagus_protocol.messages import EventKind, LinkState

PATHS = (Path(name="overlay", interface="o0"), Path(name="backup", interface="b0"))
RUNNING = Config(
    fleet="f",
    node="a",
    addresses=(ip_address("10.99.0.1"),),
    paths=PATHS,
    mqtt=Mqtt(brokers=()),
    keys_file="/k",
    peers=(Peer(name="b", addresses=(ip_address("10.99.0.2"),)),),
)
C = Peer(name="c", addresses=(ip_address("10.99.0.3"),))

# Changes to the settings, keyed by the name under which a reload reports them.
AT_ONCE: dict[str, dict[str, Any]] = {
    "cluster": {"cluster": Cluster(snat_pods=True)},
    "site": {"site": "Osaka"},
    "peers": {"peers": (*RUNNING.peers, C)},
    "reflex": {"reflex": "always"},
    "orphaned_after_s": {"orphaned_after_s": 9.0},
    "automatic": {"automatic": False},
    "on_stop": {"on_stop": "clear"},
    "report": {"report": Report(interval_s=5.0)},
    "checks": {"checks": (Check(name="db", tcp="10.99.0.2:5432"),)},
    "log_level": {"log_level": "debug"},
    "steering.recheck_s": {"steering": Steering(recheck_s=60.0)},
    "path overlay: idle_interval_s": {"paths": (replace(PATHS[0], idle_interval_s=1.0), PATHS[1])},
    "path backup: metered": {"paths": (PATHS[0], replace(PATHS[1], metered=True))},
} | {
    f"probe.{field.name}": {"probe": replace(Probe(), **{field.name: field.default + 1})}
    for field in msgspec.structs.fields(Probe)
    if field.name != "port"
}
LATER: dict[str, dict[str, Any]] = {
    "fleet": {"fleet": "g"},
    "node": {"node": "z"},
    "addresses": {"addresses": (ip_address("10.99.0.9"),)},
    "mqtt": {"mqtt": Mqtt(brokers=(), username="a")},
    "keys_file": {"keys_file": "/other"},
    "state_dir": {"state_dir": "/other"},
    "etcd": {"etcd": Etcd()},
    "tailscale": {"tailscale": Tailscale()},
    "kubernetes": {"kubernetes": Kubernetes(interval_s=7.0)},
    "roster": {"roster": Roster(networks=(ip_network("10.99.0.0/24"),))},
    "probe.port": {"probe": Probe(port=5181)},
    "paths": {"paths": (*PATHS, Path(name="lte", interface="l0"))},
    "path overlay: interface": {"paths": (replace(PATHS[0], interface="o1"), PATHS[1])},
    "path backup: tunnel": {
        "paths": (PATHS[0], replace(PATHS[1], tunnel=Tunnel(addresses=(ip_address("10.88.0.1"),), key_file="/k")))
    },
    "path backup: endpoint": {"paths": (PATHS[0], replace(PATHS[1], endpoint="tokyo.example.org:51820"))},
    "path backup: networks": {"paths": (PATHS[0], replace(PATHS[1], networks=(ip_network("10.88.0.0/24"),)))},
} | {
    f"steering.{name}": {"steering": replace(Steering(), **{name: value})}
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


@pytest.mark.parametrize("name", AT_ONCE)
def test_reloadable_setting_is_applied_immediately(name: str) -> None:
    read = replace(RUNNING, **AT_ONCE[name])
    assert plan(RUNNING, read) == (read, (name,), ())


@pytest.mark.parametrize("name", LATER)
def test_setting_that_needs_a_restart_is_reported_by_name(name: str) -> None:
    assert plan(RUNNING, replace(RUNNING, **LATER[name])) == (RUNNING, (), (name,))


def test_every_setting_is_classified_as_reloadable_or_restart_only() -> None:
    told = {name.partition(": ")[2] or name for name in (*AT_ONCE, *LATER)}
    settings = {field.name for field in msgspec.structs.fields(Config)} - {"probe", "steering"}
    settings |= {f"probe.{field.name}" for field in msgspec.structs.fields(Probe)}
    settings |= {f"steering.{field.name}" for field in msgspec.structs.fields(Steering)}
    settings |= {field.name for field in msgspec.structs.fields(Path)} - {"name"}
    assert told == settings


def test_reload_reports_applied_and_deferred_settings_separately() -> None:
    read = replace(RUNNING, peers=(C,), mqtt=Mqtt(brokers=(), username="a"), probe=Probe(port=1, burst=3))
    assert plan(RUNNING, read) == (
        replace(RUNNING, peers=(C,), probe=Probe(burst=3)),
        ("peers", "probe.burst"),
        ("mqtt", "probe.port"),
    )


def test_peer_changes_wait_for_restart_when_they_need_new_paths() -> None:
    lte = Path(name="lte", interface="l0")
    read = replace(RUNNING, paths=(*PATHS, lte), peers=(replace(RUNNING.peers[0], paths=("lte",)),))
    assert plan(RUNNING, read) == (RUNNING, (), ("paths", "peers"))


def test_reloading_an_unchanged_config_changes_nothing() -> None:
    assert plan(RUNNING, RUNNING) == (RUNNING, (), ())


# --- Probing ---------------------------------------------------------------------------------------------------------


class Wire:
    """Connects probers with a 5 ms delay. A packet is dropped if its target is missing or its path is `dead_path`."""

    def __init__(self, *configs: Config) -> None:
        self.now = 1000.0
        self.dead_path = ""
        self.ends = {
            config.node: Prober(config, b"k" * 32, number, self.now, 0.3) for number, config in enumerate(configs, 1)
        }
        self._flying: list[tuple[float, str, str, Send]] = []
        self.sent: list[tuple[str, str]] = []

    def _send(self, source: str, sends: list[Send]) -> None:
        for send in sends:
            self.sent.append((source, send.peer))
            self._flying.append((self.now + 0.005, source, send.peer, send))

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while True:
            due = min([*(prober.deadline for prober in self.ends.values()), *(one[0] for one in self._flying)])
            if due > end:
                break
            self.now = max(self.now, due)
            for one in [one for one in self._flying if one[0] <= self.now]:
                self._flying.remove(one)
                _, source, target, send = one
                if target in self.ends and send.path != self.dead_path:
                    found = self.ends[target].received(send.data, source, send.path, self.now, self.now, 0.0)
                    self._send(target, found)
            for name, prober in self.ends.items():
                self._send(name, prober.poll(self.now))
        self.now = end

    def states(self, name: str) -> dict[tuple[str, str], LinkState]:
        return {(link.peer, link.path): link.state for link in self.ends[name].links}


def node(name: str, *peers: str, **more: Any) -> Config:
    return replace(
        RUNNING,
        node=name,
        peers=tuple(Peer(name=peer, addresses=(ip_address(f"10.99.0.{ord(peer)}"),)) for peer in peers),
        **more,
    )


def test_existing_links_keep_their_state_across_a_reload() -> None:
    for moment in (0.0, 0.001, 0.006, 0.05, 0.13, 0.24):
        wire = Wire(node("a", "b"), node("b", "a"))
        wire.run(5 + moment)
        a, b = wire.ends["a"], wire.ends["b"]
        before = list(a.links)
        assert {link.state for link in before} == {LinkState.UP}
        a.changes.clear()
        b.changes.clear()
        a.reconfigure(node("a", "b", "c", probe=Probe(burst=3, up_after=9)), wire.now, 0.7)
        wire.run(26)
        assert a.links[:2] == before, "the same links, and what they know"
        assert [change for change in (*a.changes, *b.changes) if change.link.peer != "c"] == []
        assert all(link.loss(wire.now, 60) == 0 for link in (*before, *b.links))
        assert wire.states("a")["c", "overlay"] is LinkState.DOWN, "the new peer is probed, and there is none yet"


def test_reload_starts_probing_new_peers_and_stops_for_removed_ones() -> None:
    wire = Wire(node("a", "b"), node("b", "a"), node("c", "a"))
    wire.run(3)
    wire.ends["a"].reconfigure(node("a", "c"), wire.now, 0.7)
    wire.sent.clear()
    wire.run(5)
    assert set(wire.states("a").values()) == {LinkState.UP}
    assert set(wire.states("a")) == {("c", "overlay"), ("c", "backup")}
    assert set(wire.states("c").values()) == {LinkState.UP}
    assert ("a", "b") not in wire.sent
    wire.ends["a"].reconfigure(node("a", "b", "c"), wire.now, 0.7)
    wire.run(5)
    assert set(wire.states("a").values()) == {LinkState.UP}


def test_longer_or_shorter_probe_interval_applies_right_after_reload() -> None:
    wire = Wire(node("a", "b"), node("b", "a"))
    wire.run(3)
    slow = (replace(PATHS[0], idle_interval_s=2.0), replace(PATHS[1], idle_interval_s=2.0))
    for paths, least, most in ((slow, 8, 14), (PATHS, 44, 50)):
        for name, peer in (("a", "b"), ("b", "a")):
            wire.ends[name].reconfigure(node(name, peer, paths=paths), wire.now, 0.7)
        wire.sent.clear()
        wire.run(10)
        # Halve the count, since about half of the packets are echoes.
        probes = sum(source == "a" for source, _ in wire.sent) / 2
        assert least <= probes <= most
        assert set(wire.states("a").values()) == {LinkState.UP}


def test_reloaded_burst_size_applies_to_the_next_burst() -> None:
    wire = Wire(node("a", "b"), node("b", "a"))
    wire.run(3)
    wire.ends["a"].reconfigure(node("a", "b", probe=Probe(burst=3)), wire.now, 0.7)
    wire.dead_path = "overlay"
    wire.run(2)
    assert wire.ends["a"].links[0].reason.startswith(f"3 of 3 {wording.BURST_LOST}")


# --- Path selection --------------------------------------------------------------------------------------------------


def reconfigure(world: World, config: Config) -> None:
    """Apply `config` as the daemon does: update the links first, then reconfigure path selection."""
    for peer in world.links.keys() - {peer.name for peer in config.peers}:
        del world.links[peer]
        del world.kernel[peer]
    for peer in config.peers:
        offered = {path.name for path in config.paths_to(peer)}
        world.links[peer.name] = [link for link in world.links[peer.name] if link.path in offered]
    world.conduct.reconfigure(config, world.now)
    world._look()
    world.follow()


def test_reload_keeps_assigned_paths_of_remaining_peers() -> None:
    world = World()
    world.say((1, 1), b="backup", c="backup")
    world.run(1)
    reconfigure(world, replace(A, orphaned_after_s=60.0, peers=A.peers[:1]))
    world.run(1)
    assert world.paths == {"b": "backup"}
    assert world.observed.paths == {"b": "backup"}
    world.say((1, 1), b="backup", c="backup")
    assert world.said(EventKind.REFUSED) == [], "the same word again, of a peer that is gone, is no trouble"
    world.say((1, 2), b="overlay")
    assert world.paths == {"b": "overlay"}


def test_trial_is_reverted_when_reload_removes_its_path() -> None:
    world = World(proof_s=5.0)
    world.say((1, 1), b=Word("lte", trial=True), c=Word("lte", trial=True))
    world.run(0.5)
    reconfigure(world, replace(A, peers=(replace(A.peers[0], paths=("overlay", "backup")),)))
    world.run(30)
    assert world.paths == {"b": "overlay"}
    assert world.verification("b").state == "reverted"
    assert "no longer in the configuration" in world.verification("b").reason


def test_reload_ends_reflex_on_removed_path_and_applies_orphan_timeout() -> None:
    world = World(config=replace(A, reflex="always"))
    world.break_link("b", "overlay")
    world.run(3)
    assert world.paths["b"] == "backup"
    reconfigure(world, replace(A, reflex="off"))
    assert world.paths["b"] == "backup", "held: settings move nothing"
    reconfigure(world, replace(A, reflex="off", peers=(replace(A.peers[0], paths=("overlay", "lte")), A.peers[1])))
    assert world.paths["b"] == "overlay"
    world.led(False)
    reconfigure(world, replace(A, reflex="orphaned", orphaned_after_s=60.0))
    world.run(30)
    assert not world.conduct.orphaned(world.now)
    reconfigure(world, replace(A, orphaned_after_s=5.0))
    assert world.conduct.orphaned(world.now)
