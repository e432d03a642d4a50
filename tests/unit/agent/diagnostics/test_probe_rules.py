"""Tests which probes the access rules refuse, and which rule `vagus-agent doctor` then suggests."""

from __future__ import annotations

import json
from ipaddress import ip_address
from typing import Any

import pytest
from msgspec.structs import replace

from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, TailscaleConfig
from vagus_agent.diagnostics import doctor, outages, probe_rules
from vagus_agent.diagnostics.model import AgentStatus, HostFacts
from vagus_agent.overlay.policy import AccessRule, PortRange, TailnetPolicy
from vagus_agent.overlay.refused_probes import refused_links
from vagus_protocol.messages import Access, Link, LinkState

OWN, PEER = "100.64.0.1", "100.64.0.2"
CONFIG = Config(
    fleet="f",
    node="tokyo",
    addresses=(ip_address(OWN),),
    paths=(PathConfig(name="overlay", interface="tailscale0"), PathConfig(name="backup", interface="wg0")),
    mqtt=MqttConfig(brokers=()),
    keys_file="/k",
    tailscale=TailscaleConfig(),
    peers=(Peer(name="vps", addresses=(ip_address(PEER),)),),
)


def policy(port: int) -> TailnetPolicy:
    return TailnetPolicy(
        rules=(AccessRule((f"{PEER}/32",), ((f"{OWN}/32", PortRange(port, port)),)),), addresses=(OWN,)
    )


def status(state: LinkState, *, shields_up: bool = False, **overlay: Any) -> AgentStatus:
    links = (
        Link(peer="vps", path="overlay", state=state, **overlay),
        Link(peer="vps", path="backup", state=LinkState.UP),
    )
    return AgentStatus(links=links, access=Access(state="enforced", shields_up=shields_up))


def grants(remedy: str) -> list[tuple[list[str], ...]]:
    return [(grant["src"], grant["dst"], grant["ip"]) for grant in json.loads(f"[{remedy.split('`')[1]}]")]


@pytest.mark.parametrize(
    ("rules", "refused"),
    [
        (policy(5180), False),
        (policy(22), True),
        (replace(policy(5180), shields_up=True), True),
        (replace(policy(22), addresses=()), False),
        (None, False),
    ],
    ids=["open", "closed", "shields up", "not this node's address", "no rules"],
)
def test_probes_are_refused_unless_a_rule_admits_them(rules: TailnetPolicy | None, refused: bool) -> None:
    assert refused_links(CONFIG, rules) == ({("vps", "overlay")} if refused else set())


def test_doctor_suggests_a_grant_for_refused_probes_unless_the_shields_are_up() -> None:
    [finding] = probe_rules.find(CONFIG, status(LinkState.UP, refuses_probes=True))
    assert (finding.state, finding.code) == ("note", "probes-refused")
    assert grants(finding.remedy) == [([PEER], [OWN], ["udp:5180"])]
    assert not list(probe_rules.find(CONFIG, status(LinkState.UP, refuses_probes=True, shields_up=True)))


def test_hidden_peer_is_a_note_and_no_problem() -> None:
    agent = status(LinkState.UNKNOWN, unlisted=True, refuses_probes=True)
    [finding] = probe_rules.find(CONFIG, agent)
    assert (finding.state, finding.code) == ("note", "peer-hidden")
    assert grants(finding.remedy) == [([OWN], [PEER], ["udp:5180"]), ([PEER], [OWN], ["udp:5180"])]
    assert not [*outages.find(CONFIG, HostFacts(agent=agent), None), *doctor.check_standbys(CONFIG, agent)]
