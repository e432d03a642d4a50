"""Tests that vagus tells a tailnet's access control apart from an outage, with real Tailscale and shipped settings.

The tests share one fleet. The last one removes a node.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from support.ongoing import ongoing_incidents
from vagus_controller.joining import registry_file
from vagus_controller.joining.registry import Registry
from vagus_lab.fleet import (
    SHARED_KERNEL,
    HistorySince,
    assert_holds,
    both_ends_use,
    describe_state,
    failback,
    fleet,
    pair,
    until,
    until_healthy,
    until_settled,
    verdict,
)
from vagus_lab.harness import HostSpec, services
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.hosts import HERE, NETWORKS, LabHost
from vagus_lab.harness.routers import CARRIER_GRADE
from vagus_lab.tailscale import flows
from vagus_lab.tailscale.fleet import TailscaleLab

HOSTS = (HostSpec("vps", "cloud", {"broker", "controller"}), HostSpec("pi1", "a"), HostSpec("pi2", "b"))
PIS = ("pi1", "pi2")
PAIRS_OF_PI1 = [PIS, ("pi1", "vps")]
WEBHOOK_PORT = 8300
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 4)"


class JoinedLab(HomesLab, TailscaleLab):
    """A VPS and two Pis that have joined with join lines. The VPS relays the backup between the Pis."""

    def _start_overlay(self, new_hosts: Sequence[LabHost]) -> None:
        self._prepare_tailnet(new_hosts)
        for host in new_hosts:
            self._join(host)

    def controller_settings(self, overrides: services.Settings | None = None) -> dict[str, Any]:
        vps = self["vps"]
        join = {
            "address": vps.underlay,
            "service_networks": ["10.118.0.0/24", "fd76::/64"],
            "backup_networks": list(NETWORKS["backup"]),
            "certificate_file": str(vps.directory / "join.pem"),
            "release": str(vps.directory),
        }
        channel = {"name": "ops", "url": f"json://127.0.0.1:{WEBHOOK_PORT}/hook"}
        return super().controller_settings({"join": join, "notify": {"channel": [channel]}, **(overrides or {})})

    def record_joins(self) -> None:
        folder = self["vps"].directory
        pem = (folder / "broker/broker.pem").read_text() + (folder / "broker/broker.key").read_text()
        (folder / "join.pem").write_text(f"# sha256//{'A' * 43}=\n{pem}")
        (folder / "SHA256SUMS").touch()
        entries = tuple(replace(self._entry(host), joined_at=1.0) for host in self.hosts.values())
        registry_file.save(self.write_controller().parent, Registry(nodes=entries))


@pytest.fixture(scope="module")
def shared() -> Iterator[JoinedLab]:
    with JoinedLab(HOSTS, {"a": CARRIER_GRADE, "b": CARRIER_GRADE}, controller=SHARED_KERNEL) as lab:
        for host in lab.hosts.values():
            lab.hide(host)
            host.python(flows.__file__, "serve", name="serve")
        lab["vps"].python(HERE / "webhook.py", WEBHOOK_PORT, lab["vps"].directory / "notifications", name="webhook")
        lab.start_broker()
        lab.record_joins()
        lab.start_controller()
        lab.start_agents()
        yield lab


@pytest.fixture
def lab(shared: JoinedLab) -> JoinedLab:
    for entry in fleet(shared)["pairs"]:
        if entry["assigned"] == "backup":
            failback(shared, *entry["nodes"])
    until_healthy(shared)
    return shared


def connects(client: LabHost, address: str) -> bool:
    return not client.run([sys.executable, "-I", "-c", CONNECT, address, str(flows.PORT)], check=False).returncode


def doctor(host: LabHost) -> dict[str, Any]:
    """Return the doctor's findings by their code."""
    argv = [*services.command("vagus-agent"), "doctor", "--json", "--config", str(host.directory / "agent.toml")]
    findings = json.loads(host.run(argv, check=False, timeout_s=120).stdout)["findings"]
    return {finding["code"]: finding for finding in findings}


def notifications(lab: JoinedLab) -> list[str]:
    file = lab["vps"].directory / "notifications"
    sent = map(json.loads, file.read_text().splitlines()) if file.exists() else ()
    return [f"{notification['title']}\n{notification['message']}" for notification in sent]


def assert_fails_over_and_is_named(lab: JoinedLab, cause: str) -> None:
    until_settled(lab, "backup", PAIRS_OF_PI1)
    assert connects(lab["pi1"], lab["vps"].service)
    fault = until(lambda: next((each for each in fleet(lab)["faults"] if cause in each["text"]), None), cause)
    # The summary that a controller sends five minutes after its start names the cause too, but gives no advice.
    notification = until(
        lambda: next((text for text in notifications(lab) if cause in text and "] summary:" not in text), None),
        lambda: str(notifications(lab)),
    )
    for text in (fault["advice"], notification):
        assert "still has access" in text
        assert "tailscale up" in text
        assert "vagusctl nodes remove pi1" in text
        assert "not urgent" not in text


def assert_is_locked_out_and_named(lab: JoinedLab, cause: str) -> None:
    vps, pi1, pi2 = lab["vps"], lab["pi1"], lab["pi2"]
    text = until(
        lambda: next((text for text in notifications(lab) if cause in text and "] summary:" not in text), None),
        lambda: str(notifications(lab)),
    )
    assert all(part in text for part in ("only vagus' own ports", "tailscale up", "vagusctl nodes remove pi1"))
    until(lambda: all(pair(lab, *nodes)["summary"]["state"] == "cut-off" for nodes in PAIRS_OF_PI1), "the page says so")
    assert not any(connects(pi1, address) for host in (vps, pi2) for address in (host.service, host.backup))
    assert not connects(vps, pi1.backup)
    assert connects(pi2, vps.backup)


def test_nodes_that_are_hidden_from_each_other_neither_move_nor_open_an_incident(lab: JoinedLab) -> None:
    pi1, pi2 = lab["pi1"], lab["pi2"]
    until(
        lambda: not ongoing_incidents(fleet(lab)),
        lambda: describe_state(lab),
    )
    history, sent = HistorySince(lab), notifications(lab)
    lab.hide(pi1, pi2)
    lab.hide(pi2, pi1)
    until(lambda: not connects(pi1, pi2.service), "Tailscale applies the rules")
    until(lambda: verdict(lab, *PIS, "overlay")["state"] == "hidden", lambda: describe_state(lab))
    assert_holds(lambda: both_ends_use(lab, "overlay", [PIS]), 15, "the pair stays on the overlay")
    assert not connects(pi1, pi2.service)
    assert (history.moves(PIS), notifications(lab), ongoing_incidents(fleet(lab))) == (set(), sent, [])
    findings = doctor(pi1)
    assert not {"path-down", "standby-unproven"} & findings.keys()
    for advice in (pair(lab, *PIS)["summary"]["advice"], findings["peer-hidden"]["remedy"]):
        assert all(part in advice for part in (pi1.service, pi2.service, "udp:5180"))

    # Without a controller, the agents would leave a dead path by themselves.
    lab.kill_controller()
    assert_holds(lambda: both_ends_use(lab, "overlay", [PIS]), 15, "the agents do not move the pair")
    lab.start_controller()
    lab.hide(pi1)
    lab.hide(pi2)
    until_healthy(lab)


def test_raised_shields_move_nothing_and_hold_in_a_real_outage(lab: JoinedLab) -> None:
    vps, pi1 = lab["vps"], lab["pi1"]
    until(lambda: connects(vps, pi1.backup), "the echo server is open")
    history = HistorySince(lab)
    lab.tailscale(pi1, "set", "--shields-up")
    try:
        until(lambda: not connects(vps, pi1.backup), "the shields hold on the backup")
        assert_holds(lambda: both_ends_use(lab, "overlay", PAIRS_OF_PI1), 20, "the pairs stay on the overlay")
        assert not history.moves(*PAIRS_OF_PI1)
        lab.cut("overlay", "pi1", "vps")
        until_settled(lab, "backup", [("pi1", "vps")])
        assert not connects(vps, pi1.service)
        assert connects(pi1, vps.service)
        lab.restore("overlay")
        failback(lab, "pi1", "vps")
    finally:
        lab.restore("overlay")
        lab.tailscale(pi1, "set", "--shields-up=false")


def test_node_whose_key_expires_on_its_date_fails_over_and_is_named(lab: JoinedLab) -> None:
    expiry = lab.dir / "pi1.expiry"
    try:
        lab.let_keys_expire(lab["pi1"])
        assert_fails_over_and_is_named(lab, "Tailscale key of pi1 has expired")
        peers = json.loads(lab.tailscale(lab["vps"], "status", "--json").stdout)["Peer"].values()
        assert [peer["HostName"] for peer in peers if peer.get("Expired")] == ["pi1"]
        # Tailscale removes the routes to an expired node, so their absence on the VPS must not raise an alarm.
        assert "broken-tailscale" not in doctor(lab["vps"])
        assert not [text for text in notifications(lab) if "routing is broken" in text]
    finally:
        expiry.unlink()


def test_node_whose_key_was_expired_early_is_locked_out(lab: JoinedLab) -> None:
    expiry = lab.dir / "pi1.expiry"
    expiry.write_text("2019-01-01T00:00:00Z")
    try:
        assert_is_locked_out_and_named(lab, "Tailscale key of pi1 has expired ahead of its date")
    finally:
        expiry.unlink()
    until(lambda: connects(lab["pi1"], lab["vps"].backup), "the lockout ends")


def test_deleted_node_stays_locked_out_until_it_is_let_in_again(lab: JoinedLab) -> None:
    vps, pi1, pi2 = lab["vps"], lab["pi1"], lab["pi2"]
    pi2.processes["agent"].stop()
    lab.delete_node(pi1)
    try:
        lab.start_agents("pi2")
        assert_is_locked_out_and_named(lab, "pi1 was removed from the tailnet")
        for program in ("tailscaled", "agent"):
            pi2.processes[program].stop()
        pi2.run(["nft", "delete table inet vagus-access"])
        lab.start_agents("pi2")
        until(lambda: connects(vps, pi2.backup) and both_ends_use(lab, "backup", [("pi2", "vps")]), "pi2 fails over")
        assert not connects(pi1, pi2.backup)
        lab.start_tailscaled(pi2)
    finally:
        lab.undelete_node(pi1)
    until(lambda: all(connects(pi1, host.backup) for host in (vps, pi2)), "the lockout ends")


def test_tailscaled_that_has_forgotten_all_peers_fails_over(lab: JoinedLab) -> None:
    vps, pi1, pi2 = lab["vps"], lab["pi1"], lab["pi2"]
    lab.hide(pi1, vps, pi2)
    try:
        until_settled(lab, "backup", PAIRS_OF_PI1)
        assert_holds(lambda: connects(vps, pi1.service) and connects(pi2, pi1.service), 15, "pi1 admits its peers")
    finally:
        lab.hide(pi1)


def test_node_with_an_expired_key_keeps_its_access_until_it_is_removed_from_the_fleet(lab: JoinedLab) -> None:
    vps, pi1, pi2 = lab["vps"], lab["pi1"], lab["pi2"]

    def has_peer_pi1(host: LabHost) -> bool:
        return pi1.key["backup"].public in host.run(["wg", "show", lab.interfaces["backup"], "peers"]).stdout

    lab.let_keys_expire(pi1)
    until_settled(lab, "backup", PAIRS_OF_PI1)
    assert lab.transports()["pi1", "pi2"] == "relayed"
    assert connects(pi1, pi2.backup)

    # pi1 keeps its peers, as a node would that ignores its removal. pi2 is offline and misses the removal.
    pi1.processes["agent"].freeze()
    pi2.processes["agent"].stop()
    lab.api("/api/v1/joining/pi1", method="DELETE")
    until(lambda: not has_peer_pi1(vps), "the VPS drops pi1")
    assert has_peer_pi1(pi2)
    assert not any(connects(pi1, address) for host in (vps, pi2) for address in (host.service, host.backup))

    pi1.processes["agent"].thaw()
    lab.start_agents("pi2")
    until(lambda: not has_peer_pi1(pi2), "pi2 drops pi1 when it is back")
    until(lambda: connects(pi2, vps.backup), "the other nodes keep their backup")
    assert not has_peer_pi1(vps)
