"""Tests what `vagus-agent doctor` prints when links are down."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, TailscaleConfig
from vagus_agent.diagnostics import doctor, doctor_text, outages
from vagus_agent.diagnostics.checks.remedies import RESTART_TAILSCALED
from vagus_agent.diagnostics.finding import Finding
from vagus_agent.diagnostics.model import AgentStatus, HostFacts
from vagus_agent.overlay.checks import TailscalePeer, TailscaleSelf, TailscaleView
from vagus_protocol.messages import Link, LinkState, Relay, Repair

NAMES = [f"pi{number}" for number in range(2, 19)]
CONFIG = Config(
    fleet="f",
    node="tokyo",
    addresses=(ip_address("100.64.0.1"),),
    paths=(PathConfig(name="overlay", interface="tailscale0"), PathConfig(name="backup", interface="wg0")),
    mqtt=MqttConfig(brokers=()),
    keys_file="/k",
    tailscale=TailscaleConfig(),
    peers=tuple(Peer(name=name, addresses=(ip_address(f"100.64.0.{name[2:]}"),)) for name in NAMES),
)
HEALTHY = TailscaleView("Running", True, False, (), dict.fromkeys(NAMES, TailscalePeer(True, relay=Relay.DIRECT)))


def status(down: str, peers: list[str], *, current: str = "backup", proven_s: float | None = 30.0) -> AgentStatus:
    """Return an agent's status in which the paths named in `down` do not reach `peers`."""
    links = [
        Link(
            peer=name,
            path=path,
            state=LinkState.DOWN if name in peers and path in down.split() else LinkState.UP,
            current=path == (current if name in peers else "overlay"),
            proven_s=proven_s,
        )
        for name in NAMES
        for path in ("overlay", "backup")
    ]
    return AgentStatus(links=tuple(links))


def outage(agent: AgentStatus, view: TailscaleView | None = HEALTHY, **facts: Any) -> Finding:
    [finding] = outages.find(CONFIG, HostFacts(agent=agent, answering=agent.answering, **facts), view)
    return finding


def test_overlay_outage_of_a_whole_node_is_printed_as_one_problem() -> None:
    agent = status("overlay", NAMES)
    warning = "Tailscale could not connect to the 'Tokyo' relay server.\n\x1bYour Internet connection might be down."
    view = HEALTHY._replace(online=False, health=(warning,))
    findings = [outage(agent, view), *doctor.check_standbys(CONFIG, agent)]
    assert doctor_text.render(CONFIG, findings, 80, verbose=False).splitlines() == [
        "Found 1 problem on tokyo.",
        "",
        "Problem: the overlay to pi2, pi3, pi4 and 14 more is down.",
        "  - Traffic uses the backup, so pi2 is reachable at 100.64.0.2.",
        "  - Tailscale is running, and reports this node as offline.",
        "  - Tailscale warns: Tailscale could not connect to the 'Tokyo' relay server.",
        "    Your Internet connection might be down.",
        "  To do: check the coordination server (status.tailscale.com, or your",
        "    headscale), and run `tailscale netcheck`. Leave tailscaled running, because",
        "    it cannot start without that server.",
    ]


@pytest.mark.parametrize(
    ("tailscale", "evidence", "remedy"),
    [
        (None, "tailscaled does not respond", "run `sudo systemctl restart tailscaled`"),
        (HEALTHY._replace(state="Starting"), "as Starting", "run `sudo systemctl restart tailscaled`"),
        (HEALTHY._replace(shields_up=True), "blocks incoming", "run `sudo tailscale set --shields-up=false`"),
        (HEALTHY._replace(peers={}), "no route to pi2", "on pi2, check with `tailscale status`"),
        (HEALTHY._replace(peers={"pi2": TailscalePeer(False, True)}), "expired key", "on pi2, run `sudo tailscale up`"),
        (HEALTHY._replace(peers={"pi2": TailscalePeer(False)}), "pi2 as offline", "on pi2, run `tailscale status`"),
        (HEALTHY, "pi2 as online and directly connected", "run `tailscale ping --tsmp 100.64.0.2`"),
    ],
)
def test_remedy_follows_from_what_tailscale_reports(
    tailscale: TailscaleView | None, evidence: str, remedy: str
) -> None:
    finding = outage(status("overlay", ["pi2"]), tailscale)
    assert (finding.state, finding.code) == ("problem", "path-down")
    assert evidence in " ".join(finding.evidence)
    assert finding.remedy.startswith(remedy)


@pytest.mark.parametrize(("peers", "order"), [(["pi2"], "on pi2, then here"), (NAMES, "here, then on pi2")])
def test_tailscale_is_restarted_first_on_the_node_that_all_failed_links_share(peers: list[str], order: str) -> None:
    assert order in outage(status("overlay", peers)).remedy


@pytest.mark.parametrize("down", ["overlay", "overlay backup"])
def test_tailscaled_that_has_lost_its_peers_is_blamed_instead_of_the_peers(down: str) -> None:
    agent = replace(status(down, NAMES), repair=Repair(symptom="no-peers"))
    assert outage(agent, HEALTHY._replace(peers={})).remedy.startswith(f"{RESTART_TAILSCALED} on this node")


def test_tailscaled_that_carries_nothing_is_blamed_instead_of_the_access_rules() -> None:
    remedy = outage(replace(status("overlay", NAMES), repair=Repair(carries_nothing=True))).remedy
    assert remedy.startswith(f"{RESTART_TAILSCALED} on this node")
    assert "access rules" not in remedy


def test_peer_that_was_always_relayed_gets_advice_about_the_relay() -> None:
    remedy = outage(replace(status("overlay", ["pi2"]), only_relays={"pi2": "DERP fra"})).remedy
    assert remedy.startswith("check DERP fra")
    assert "restart" not in remedy


def test_cause_on_this_node_supplies_the_remedy() -> None:
    finding = outage(status("overlay", NAMES), HEALTHY._replace(state="Stopped"), tailscale=TailscaleSelf("Stopped"))
    assert finding.remedy == "run `sudo tailscale up`"


def test_obstacle_that_lets_probes_pass_is_not_taken_for_the_cause() -> None:
    agent = status("overlay", NAMES)
    assert outage(agent, tailscale=TailscaleSelf("Running", key_left_s=3600)) == outage(agent)


def test_traffic_that_has_not_moved_is_pointed_out() -> None:
    assert "`sudo vagusctl why pi2--tokyo`" in outage(status("overlay", ["pi2"], current="overlay")).evidence[0]


@pytest.mark.parametrize("proven_s", [None, 30.0])
def test_firewall_is_blamed_only_for_a_backup_that_never_worked(proven_s: float | None) -> None:
    finding = outage(status("backup", ["pi2"], current="overlay", proven_s=proven_s))
    assert ("firewalls" in finding.remedy) == (proven_s is None)
    assert "Tailscale" not in str(finding)


@pytest.mark.parametrize(("peers", "remedy"), [(["pi2"], "power and network of pi2"), (NAMES, "this node's own")])
def test_peers_that_answer_on_no_path_are_unreachable(peers: list[str], remedy: str) -> None:
    finding = outage(status("overlay backup", peers))
    assert finding.code == "peer-unreachable"
    assert remedy in finding.remedy


def test_links_that_answer_or_are_not_probed_are_no_outage() -> None:
    for agent in (status("", []), AgentStatus()):
        assert list(outages.find(CONFIG, HostFacts(agent=agent), HEALTHY)) == []
