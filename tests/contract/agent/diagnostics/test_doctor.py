"""Tests on a real kernel that `vagus-agent doctor` finds leftover routes and rules, and other programs' rules."""

from __future__ import annotations

import asyncio
import json
import logging
import pathlib
import re
import sys
from collections.abc import Iterator
from ipaddress import ip_address, ip_network

import pytest

from contract.netns import Netns
from support import wording
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.config import Config, EtcdConfig, MqttConfig, PathConfig, Peer
from vagus_agent.diagnostics import discovery_problem, doctor, routes_command, status
from vagus_agent.diagnostics.model import AgentStatus
from vagus_agent.failover.routing.steering import Steering
from vagus_protocol import messages
from vagus_protocol.messages import EtcdMember

CONFIG = Config(
    fleet="f",
    node="austin",
    addresses=(ip_address("10.99.0.1"),),
    paths=(PathConfig(name="overlay", interface="overlay0"), PathConfig(name="backup", interface="backup0")),
    mqtt=MqttConfig(brokers=()),
    keys_file="/nowhere",
    peers=(
        Peer(
            name="tokyo",
            addresses=(ip_address("10.99.0.2"),),
            prefixes=(ip_network("192.168.30.0/24"),),
            via={"backup": (ip_address("10.8.0.2"),)},
        ),
    ),
)
FindingSet = set[tuple[str, str, str]]


@pytest.fixture
def host() -> Iterator[Netns]:
    """Create a namespace with the agent's routes installed but no agent running."""

    async def build() -> None:
        steering = Steering(Netlink(CONFIG.steering), CONFIG, logging.getLogger("test"))
        await steering.open()
        try:
            assert not (await steering.reconcile({}, "start")).failed
        finally:
            await steering.close()

    netns = Netns()
    try:
        netns.ip("addr add 10.99.0.1/32 dev lo")
        for number, device in enumerate(("overlay0", "backup0", "lan0"), 7):
            netns.ip(
                f"link add {device} type veth peer name {device}-far",
                f"link set {device}-far up",
                f"addr add 10.{number}.0.1/24 dev {device}",
                f"link set {device} up",
            )
        with netns.inside():
            asyncio.run(build())
        yield netns
    finally:
        netns.close()


def run_doctor(host: Netns) -> FindingSet:
    """Run the doctor and return its notes and problems, leaving out subjects that these tests do not control."""
    with host.inside():
        results = asyncio.run(doctor.run_checks(CONFIG))
    return {
        (finding.state, finding.subject, finding.text)
        for finding in results
        if finding.state != "ok"
        and finding.subject not in ("agent", "keys", "pressure", "path backup", "systemd-networkd", "rp_filter")
    }


def test_doctor_finds_no_problems_on_a_healthy_node(host: Netns) -> None:
    assert run_doctor(host) == set()


def test_doctor_reports_missing_k3s_files(host: Netns, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery_problem, "FILE", tmp_path / "k3s-problem.json")
    discovery_problem.FILE.write_text('{"code": "k3s-data-missing", "text": "no data", "remedy": "mount it"}')
    assert run_doctor(host) == {("note", "k3s", "no data")}


def test_doctor_reports_leftover_routes_and_rules(host: Netns) -> None:
    host.ip(
        "rule add pref 4900 lookup 6000 protocol 118",
        "route add 10.99.0.9/32 dev backup0 metric 10 proto 118",
        "route add 10.99.0.9/32 dev backup0 metric 10 table 6000 proto 118",
    )
    assert run_doctor(host) == {
        ("problem", "rule", "a rule is left over: IPv4 rule 4900: from all lookup 6000"),
        ("problem", "ladder", "a route is left over: 10.99.0.9/32 dev backup0 metric 10 table 254"),
        ("problem", "ladder", "a route is left over: 10.99.0.9/32 dev backup0 metric 10 table 6000"),
    }


def test_doctor_reports_another_programs_rule_that_diverts_traffic_to_a_peer(host: Netns) -> None:
    host.ip("route add default dev lan0 table 77", "rule add pref 4000 to 192.168.30.0/25 lookup 77 protocol static")
    rule = "IPv4 rule 4000: from all to 192.168.30.0/25 lookup 77"
    assert run_doctor(host) == {
        ("problem", "peer tokyo", f"192.168.30.0/24 {wording.RULE_BEFORE_OURS}, and goes via dev lan0, table 77"),
        ("note", "rule", f"traffic bypasses vagus if it matches this earlier rule: {rule} (protocol 4, static)"),
    }


@pytest.mark.parametrize(
    ("condition", "expected"),
    [("ipproto tcp", " ipproto 6"), ("fwmark 0x100/0x3f00", " fwmark 0x100/0x3f00")],
    ids=["protocol", "mark"],
)
def test_rule_that_diverts_only_some_packets_is_reported_as_a_note_and_not_as_a_problem(
    host: Netns, condition: str, expected: str
) -> None:
    host.ip("route add default dev lan0 table 77", f"rule add pref 4000 {condition} lookup 77 protocol static")
    text = (
        f"traffic bypasses vagus if it matches this earlier rule: IPv4 rule 4000: from all{expected} lookup 77 "
        "(protocol 4, static)"
    )
    assert run_doctor(host) == {("note", "rule", text)}


def test_doctor_reports_a_peer_address_range_that_overlaps_a_local_network(host: Netns) -> None:
    host.ip("addr add 192.168.30.5/25 dev lan0")
    text = (
        "the prefix 192.168.30.0/24 of tokyo overlaps 192.168.30.0/25 on lan0, so traffic for that local network goes "
        "to tokyo"
    )
    assert run_doctor(host) == {("problem", "peer tokyo", text)}


def test_doctor_and_routes_show_start_with_a_verdict_and_fit_80_columns(
    host: Netns, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    host.ip("route del 10.99.0.2/32 table 5180 metric 100", "route add 10.99.0.9/32 dev backup0 table 6000 proto 118")
    with host.inside():
        assert doctor.run(CONFIG, verbose=True) == 1
        findings = capsys.readouterr().out
        assert routes_command.show(CONFIG) == 0
        routes = capsys.readouterr().out
    assert re.match(r"Found \d problems on austin", findings)
    assert re.match(r"Found \d differences from the settings of austin", routes)
    assert max(map(len, (findings + routes).splitlines())) <= 80


def test_doctor_and_routes_commands_support_json_output(host: Netns, capsys: pytest.CaptureFixture[str]) -> None:
    host.ip(
        "route del 10.99.0.2/32 table 5180 metric 100",
        "route add 10.99.0.9/32 dev backup0 metric 10 table 6000 proto 118",
    )
    with host.inside():
        assert doctor.run(CONFIG, json=True) == 1
        report = json.loads(capsys.readouterr().out)
        assert routes_command.show(CONFIG, json=True) == 0
        listing = json.loads(capsys.readouterr().out)
        assert routes_command.clear(CONFIG, False, json=True) == 0
        removed = json.loads(capsys.readouterr().out)["removed"]
    assert not report["fit"]
    assert {
        "state": "ok",
        "subject": "service address",
        "text": "the service address 10.99.0.1 is on lo",
        "remedy": "",
        "code": "",
        "evidence": [],
        "implied": False,
    } in report["findings"]
    assert {rule["state"] for rule in listing["rules"]} == {"ok"}
    states = {(route["peer"], route["destination"], route["metric"]): route["state"] for route in listing["routes"]}
    assert states["tokyo", "10.99.0.2/32", 100] == "missing"
    assert states["", "10.99.0.9/32", 10] == "left-over"
    assert states["tokyo", "10.99.0.2/32", 9999] == "ok"
    assert "10.99.0.9/32 dev backup0 metric 10 table 6000" in removed


@pytest.mark.parametrize(
    ("paths", "state"), [(("backup", ""), "problem"), (("", "backup"), "ok"), (("backup",), "ok"), (("", ""), "ok")]
)
def test_doctor_flags_etcd_member_whose_address_cannot_fail_over(
    paths: tuple[str, ...], state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    members = tuple(
        EtcdMember(id=str(number), name="", peer_urls=(f"https://10.88.0.{number}:2380",), path=path)
        for number, path in enumerate(paths)
    )
    etcd = messages.Etcd(answering=True, member_id="0", members=members, read_s=0.001)
    monkeypatch.setattr(EtcdProbe, "probe_once", lambda _: etcd)
    [finding] = doctor.check_etcd(CONFIG, EtcdConfig())
    assert finding.state == state
    assert ("cannot fail over" in finding.text) is (state == "problem")


def test_only_root_can_use_the_agents_status_socket(host: Netns) -> None:
    link = messages.Link(peer="tokyo", path="backup", state=messages.LinkState.UP, reason="x" * 1000)
    # Make the status larger than a socket buffer.
    agent_status = AgentStatus(links=(link,) * 500, faults={"backup": {"relay": "no"}}, silent=frozenset({"key"}))
    as_nobody = (
        "import os, socket; os.setuid(65534); s = socket.socket(socket.AF_UNIX);"
        f"s.connect({status._address(CONFIG)!r}); print(len(s.recv(9)))"
    )

    async def query() -> None:
        serving = asyncio.ensure_future(status.serve(CONFIG, lambda: asyncio.sleep(0, agent_status)))
        await asyncio.sleep(0)
        assert await asyncio.to_thread(host.run, sys.executable, "-c", as_nobody) == "0\n"
        assert await asyncio.to_thread(status.query, CONFIG) == agent_status
        serving.cancel()

    with host.inside():
        asyncio.run(query())
        assert status.query(CONFIG) is None
