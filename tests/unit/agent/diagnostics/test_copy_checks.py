"""Tests what `vagus-agent doctor` says about packet copies."""

from __future__ import annotations

import dataclasses
import os
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from vagus_agent.base.kernel import host
from vagus_agent.config import (
    Config,
    CopiesConfig,
    EtcdConfig,
    MqttConfig,
    PathConfig,
    Peer,
    RosterConfig,
    SteeringConfig,
)
from vagus_agent.diagnostics import copy_checks, doctor, saved_firewall
from vagus_agent.diagnostics.model import AgentStatus
from vagus_protocol.messages import Copies, CopyState, CopySupport, Etcd, EtcdMember, Link, LinkState, PeerCopies

CONFIG = Config(
    fleet="f",
    node="own",
    addresses=(ip_address("10.99.0.1"),),
    keys_file="/k",
    mqtt=MqttConfig(brokers=()),
    paths=(
        PathConfig(name="overlay", interface="tailscale0"),
        PathConfig(name="lte", interface="wg1", metered=True),
        PathConfig(name="backup", interface="wg0"),
    ),
)
WITH_ETCD = replace(CONFIG, etcd=EtcdConfig())
UNAVAILABLE = AgentStatus(copies=Copies(support=CopySupport.UNAVAILABLE, error="No such file or directory"))


def status(**states: str) -> AgentStatus:
    return AgentStatus(copies=Copies(peers=tuple(PeerCopies(peer=name, state=state) for name, state in states.items())))


def etcd_status(overlay_s: float | None, backup_s: float, state: str = CopyState.READY, **timers: Any) -> AgentStatus:
    """Return the status of a member with a near and a far fellow member, and a worker that is just as far away."""
    far = {"overlay": overlay_s, "lte": 5.0, "backup": backup_s}
    round_trips = {"near": dict.fromkeys(far, 0.001), "far": far, "worker": far}
    links = tuple(
        Link(peer=peer, path=path, state=LinkState.UP, rtt_s=rtt_s, current=path == "overlay")
        for peer, paths in round_trips.items()
        for path, rtt_s in paths.items()
    )
    members = tuple(EtcdMember(id=name, name=name, peer_urls=(f"https://{name}:2380",)) for name in ("near", "far"))
    return dataclasses.replace(
        status(near=CopyState.READY, far=state, worker=CopyState.READY),
        links=links,
        etcd=Etcd(answering=True, members=members, **timers),
        etcd_peers=frozenset({"near", "far"}),
    )


def findings(config: Config, agent: AgentStatus) -> dict[str, doctor.Finding]:
    """Return the findings by code, for a status that has passed through JSON as it does on the status socket."""
    received = msgspec.json.decode(msgspec.json.encode(agent), type=AgentStatus)
    return {finding.code: finding for finding in doctor.check_copies(config, received)}


def test_nothing_is_said_without_the_agents_status_or_on_a_node_that_only_monitors() -> None:
    assert list(doctor.check_copies(CONFIG, None)) == []
    assert findings(CONFIG, AgentStatus()) == {}
    off = AgentStatus(copies=Copies(support=CopySupport.OFF))
    assert findings(replace(CONFIG, steering=SteeringConfig(enabled=False)), off) == {}


def test_covered_peers_and_always_copied_ports_are_listed() -> None:
    copies = Copies(always_ports=(53, 2380), peers=(PeerCopies(peer="pi1"), PeerCopies(peer="pi2")))
    [finding] = findings(CONFIG, AgentStatus(copies=copies)).values()
    assert finding.state == "ok"
    assert "pi1, pi2" in finding.text
    assert finding.text.endswith("53, 2380")


@pytest.mark.parametrize("state", sorted(set(CopyState) - {CopyState.READY}))
def test_peers_without_copies_share_one_note_for_each_reason(state: CopyState) -> None:
    found = findings(CONFIG, status(pi1=state, vps=CopyState.READY, pi2=state))
    assert {code: finding.state for code, finding in found.items()} == {"": "ok", f"copies-{state}": "note"}
    assert "to pi1 and pi2 are not copied, because" in found[f"copies-{state}"].text
    assert "fast probing" in found[f"copies-{state}"].text
    assert "pi1" not in found[""].text


@pytest.mark.parametrize(("automatic", "cause"), [(True, "the controller"), (False, "automatic = false")])
def test_note_says_who_forbids_copies(automatic: bool, cause: str) -> None:
    found = findings(replace(CONFIG, automatic=automatic), status(pi=CopyState.NOT_ALLOWED))
    assert cause in found["copies-not-allowed"].text


@pytest.mark.parametrize("ports", [(), (53,)])
def test_copies_that_are_turned_off_are_a_note_that_mentions_ignored_settings(ports: tuple[int, ...]) -> None:
    config = replace(CONFIG, copies=CopiesConfig(enabled=False, always_ports=ports))
    [finding] = findings(config, AgentStatus(copies=Copies(support=CopySupport.OFF))).values()
    assert (finding.state, finding.code) == ("note", "copies-off")
    assert ("always_ports" in finding.text) == bool(ports)


@pytest.mark.parametrize(
    ("config", "state"),
    [
        (CONFIG, "note"),
        (replace(CONFIG, copies=CopiesConfig(always_etcd=True)), "note"),
        (replace(WITH_ETCD, copies=CopiesConfig(always_etcd=True)), "problem"),
        (replace(CONFIG, copies=CopiesConfig(always_ports=(53,))), "problem"),
    ],
)
def test_unavailable_copies_are_a_problem_only_if_the_settings_ask_for_them(config: Config, state: str) -> None:
    [finding] = findings(config, UNAVAILABLE).values()
    assert (finding.state, finding.code) == (state, "copies-unavailable")
    assert "fast probing" in finding.text


@pytest.mark.parametrize(
    ("missing", "cause", "remedy"),
    [
        (["nft_dup_ipv4", "nft_hash"], "lacks nft_dup_ipv4, nft_hash.", "install a kernel"),
        ([], "(refused)", "run `sudo modprobe -a nf_tables nft_dup_ipv4"),
        (None, "(refused)", "reboot if the kernel was upgraded"),
    ],
)
def test_remedy_depends_on_which_modules_the_kernel_has(missing: list[str] | None, cause: str, remedy: str) -> None:
    obstacle = copy_checks.unavailable("refused", missing)
    assert cause in obstacle.text
    assert obstacle.remedy.startswith(remedy)


@pytest.mark.parametrize(
    ("ruleset", "saved"),
    [
        (None, False),
        ("table inet filter {\n}\n# table ip vagus-copies {\n", False),
        ("table inet filter {\n}\ntable ip vagus-copies {\n}\n", True),
        ("table ip6 vagus-copies {\n}\n", True),
    ],
)
def test_table_in_the_saved_firewall_is_a_problem(tmp_path: Path, ruleset: str | None, saved: bool) -> None:
    file = tmp_path / "nftables.conf"
    if ruleset is not None:
        file.write_text(ruleset)
    found = [(finding.state, finding.code) for finding in saved_firewall.check(file)]
    assert found == [("problem", "copies-table-saved")] * saved


def test_modules_are_missing_unless_they_are_built_in_or_loadable(tmp_path: Path) -> None:
    names = ("nf_tables", "nft_log", "nft_hash", "nft_dup")
    assert host.missing_modules(names, tmp_path) is None
    folder = tmp_path / "lib/modules" / os.uname().release
    folder.mkdir(parents=True)
    (folder / "modules.builtin").write_text("kernel/net/netfilter/nf_tables.ko\n")
    (folder / "modules.dep").write_text("kernel/net/netfilter/nft_log.ko.xz:\nkernel/net/ipv4/nft_dup_ipv4.ko.xz:\n")
    assert host.missing_modules(names, tmp_path) == ["nft_hash", "nft_dup"]


@pytest.mark.parametrize(
    ("agent", "recommended"),
    [
        pytest.param(etcd_status(0.16, 0.16), False, id="default timers at 160 ms"),
        pytest.param(etcd_status(0.28, 0.16), True, id="a relayed overlay"),
        pytest.param(etcd_status(0.04, 0.4), True, id="a slow standby"),
        pytest.param(etcd_status(0.28, 0.28, heartbeat_s=0.5, election_s=5.0), False, id="the timers of k3s"),
        pytest.param(etcd_status(0.1, 0.1, heartbeat_s=0.1, election_s=0.5), True, id="a short election timeout"),
        pytest.param(etcd_status(0.28, 0.28, CopyState.PEER_UNSUPPORTED), False, id="a peer that accepts no copies"),
        pytest.param(etcd_status(None, 0.9), False, id="an unknown round trip"),
    ],
)
def test_always_etcd_is_recommended_where_a_cut_risks_an_election(agent: AgentStatus, recommended: bool) -> None:
    assert ("copies-etcd-timers" in findings(WITH_ETCD, agent)) == recommended


def test_recommendation_states_the_stall_the_safe_timeout_and_the_cost() -> None:
    finding = findings(WITH_ETCD, etcd_status(0.28, 0.16))["copies-etcd-timers"]
    assert finding.state == "note"
    assert "to far for about 740 ms" in finding.text
    assert "timeout to 1200 ms" in finding.remedy
    assert "1980 MB a day here (2 × (300 MB + 800 bytes every 100 ms))" in finding.remedy
    assert "copies-etcd-timers" not in findings(WITH_ETCD, etcd_status(0.28, 0.16, election_s=1.2))


def test_always_etcd_is_not_recommended_if_etcd_is_already_copied() -> None:
    agent = etcd_status(0.28, 0.28)
    assert "copies-etcd-timers" not in findings(replace(WITH_ETCD, copies=CopiesConfig(always_etcd=True)), agent)
    for port, recommended in ((2380, False), (380, True)):
        by_port = dataclasses.replace(agent, copies=replace(agent.copies, always_ports=(port,)))
        assert ("copies-etcd-timers" in findings(WITH_ETCD, by_port)) == recommended


@pytest.mark.parametrize("state", [CopyState.PEER_UNSUPPORTED, CopyState.NO_STANDBY, CopyState.NOT_ALLOWED])
def test_monitored_peer_is_not_expected_to_get_copies(state: CopyState) -> None:
    peers = (Peer(name="kiosk", addresses=(), paths=("overlay",)), Peer(name="tokyo", addresses=()))
    config = replace(CONFIG, peers=peers, roster=RosterConfig(networks=()))
    text = findings(config, status(kiosk=state, tokyo=state))[f"copies-{state}"].text
    assert "tokyo" in text
    assert "kiosk" not in text
