"""Tests trials with real agents. The test plays the role of the controller.

A trial is a provisional move: both ends verify the new path, and roll back unless the controller confirms it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from vagus_lab.fleet import (
    FLEET,
    THREE_HOSTS,
    LabMqttClient,
    assert_holds,
    both_ends_use,
    desired_topic,
    kernel_uses,
    retained,
    until,
)
from vagus_lab.harness import Lab, TcpStream, UdpStream
from vagus_lab.harness.hosts import INTERFACE, PathName
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Assignment, CheckOrder, Desired, Observed, Report, Verification
from vagus_protocol.signing import node_key, seal

PAIR = ("pi1", "pi2")
# Seconds until a trial expires. This is longer than any verification takes, even on a busy machine.
WITHIN_S = 6.0
MAX_LOSS_S = 1.5
PORT = 8000
# These nftables rules make the web service on pi2 unreachable over the backup.
BACKUP_DROPS = f"""
add table ip web
add chain ip web in {{ type filter hook input priority 0; }}
add rule ip web in iifname {INTERFACE["backup"]} tcp dport {PORT} drop
"""


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    # No controller runs, so the agents would move traffic by themselves. Turn that off, so that only trials move it.
    with Lab(THREE_HOSTS, agent={"reflex": "off"}) as lab:
        lab.start_broker()
        lab.start_agents()
        yield lab


class FakeLeader:
    """Plays the controller for `PAIR`: publishes assignments and reads the agents' answers."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        # Agents refuse decisions with an older epoch number, so start higher than any earlier test did.
        self.term = (int(time.monotonic() * 1000), 0)

    def assign(self, path: PathName, *, trial: bool, within_s: float = WITHIN_S) -> tuple[int, int]:
        """Assign `path` to both ends, and return the assignment's sequence numbers, (epoch, generation)."""
        self.term = (self.term[0], self.term[1] + 1)
        with LabMqttClient(self._lab) as client:
            for name, peer in (PAIR, PAIR[::-1]):
                body = Desired(
                    v=1,
                    fleet=FLEET,
                    node=name,
                    controller="test",
                    epoch=self.term[0],
                    generation=self.term[1],
                    assignments={peer: Assignment(path=path, reason="a test", trial=trial)},
                    confirm_within_s=within_s,
                )
                payload = seal(body, node_key(self._lab.fleet_key, name))
                client.publish(desired_topic(name), payload, retain=True)
        return self.term

    def observed(self, name: str) -> Observed:
        """Wait for the node's retained `Observed` message, which lists the paths that the node uses, and return it."""
        payload = until(lambda: retained(self._lab, "observed").get(name), f"an Observed message from {name}")
        message = decode(payload, Observed)
        assert isinstance(message, Observed)
        return message

    def verifications(self) -> list[Verification | None]:
        """Return each end's result of testing the new path after a move, or None for an end that reports no result."""
        messages = {name: decode(payload, Observed) for name, payload in retained(self._lab, "observed").items()}
        results = []
        for name, peer in (PAIR, PAIR[::-1]):
            observed = messages.get(name)
            results.append(observed.verifications.get(peer) if isinstance(observed, Observed) else None)
        return results

    def until(self, *states: str) -> list[Verification]:
        """Wait until both ends report that the latest move is in one of `states`, and return their two reports."""

        def matching() -> list[Verification]:
            results = [verification for verification in self.verifications() if verification is not None]
            good = [
                verification
                for verification in results
                if (verification.epoch, verification.generation) == self.term and verification.state in states
            ]
            return good if len(good) == 2 else []

        return until(matching, lambda: f"both ends {states}: {self.verifications()}")


@pytest.fixture
def leader(shared: Lab) -> Iterator[FakeLeader]:
    leader = FakeLeader(shared)
    shared.restore("overlay")
    shared.restore("backup")
    leader.assign("overlay", trial=False)
    until(lambda: both_ends_use(shared, "overlay", [PAIR]), "the pair is on the primary")
    until(lambda: all(leader.observed(name).generation == leader.term[1] for name in PAIR), "both ends listen")
    # Run a trial on each path to make sure that both work before the test starts.
    leader.assign("backup", trial=True)
    leader.until("verified")
    leader.assign("overlay", trial=True)
    leader.until("verified")
    leader.assign("overlay", trial=False)
    until(lambda: leader.verifications() == [None, None], "confirmed")
    leaks = shared.leaks()
    yield leader
    shared.restore("overlay")
    shared.restore("backup")
    assert shared.leaks() == leaks, "packets to service addresses left a host unencrypted"


def test_move_is_kept_when_both_ends_verify_it_and_the_controller_confirms(shared: Lab, leader: FakeLeader) -> None:
    with TcpStream(shared, *PAIR) as tcp, UdpStream(shared, *PAIR) as udp:
        started_at = time.monotonic()
        leader.assign("backup", trial=True)
        for verification in leader.until("verified"):
            assert verification.path == "backup"
        leader.assign("backup", trial=False)
        assert_holds(lambda: both_ends_use(shared, "backup", [PAIR]), WITHIN_S + 1, "a confirmed path was left")
        until(lambda: tcp.receipts()[-1].sent > time.monotonic() - 1, "the TCP stream continues")
        assert tcp.connections() == 1
        assert udp.lost_s(started_at) < MAX_LOSS_S


def test_unconfirmed_move_is_rolled_back_even_after_an_agent_crash(shared: Lab, leader: FakeLeader) -> None:
    with UdpStream(shared, *PAIR) as udp:
        started_at = time.monotonic()
        leader.assign("backup", trial=True)
        leader.until("verified")
        shared.process("pi1", "agent").kill()
        assert kernel_uses(shared, "pi1", "pi2", "backup")
        shared.start_agents("pi1")
        for verification in leader.until("reverted"):
            assert verification.path == "backup"
        assert both_ends_use(shared, "overlay", [PAIR])
        assert udp.lost_s(started_at) < MAX_LOSS_S
    # The broker resends the retained assignment to a restarted agent, which must not start the trial again.
    shared.process("pi2", "agent").stop()
    shared.start_agents("pi2")
    leader.until("reverted")
    assert_holds(lambda: both_ends_use(shared, "overlay", [PAIR]), 2.0, "a finished trial started again")


def test_move_to_a_dead_path_fails_its_verification(shared: Lab, leader: FakeLeader) -> None:
    shared.cut("backup", *PAIR)
    leader.assign("backup", trial=True)
    for verification in leader.until("failed"):
        assert verification.path == "backup"
    leader.assign("overlay", trial=False)
    until(lambda: both_ends_use(shared, "overlay", [PAIR]), "the trial is rolled back")


def until_both_ends_report_down(lab: Lab, path: PathName) -> None:
    with LabMqttClient(lab, "controller", *(topics.node(FLEET, name, "report") for name in PAIR)) as client:

        def states() -> list[str]:
            latest = {message.topic: message.payload for message in client.received}
            links = [link for payload in latest.values() for link in json.loads(payload)["links"]]
            return [link["state"] for link in links if link["peer"] in PAIR and link["path"] == path]

        until(lambda: states() == ["down", "down"], lambda: f"{path} is down at both ends: {states()}")


def test_unconfirmed_move_is_not_rolled_back_if_the_old_path_is_dead(shared: Lab, leader: FakeLeader) -> None:
    shared.cut("overlay", *PAIR)
    # A controller orders a failover only after the agents have reported the failure.
    until_both_ends_report_down(shared, "overlay")
    leader.assign("backup", trial=True)
    leader.until("verified")
    until(
        lambda: all("but Tailscale is down" in each.reason for each in leader.verifications() if each),
        "the trial times out",
    )
    assert both_ends_use(shared, "backup", [PAIR])
    assert [leader.observed(name).reflex for name in PAIR] == [{"pi2": "backup"}, {"pi1": "backup"}]
    leader.assign("backup", trial=False)
    until(lambda: all(leader.observed(name).reflex == {} for name in PAIR), "the controller adopts the agents' moves")
    assert both_ends_use(shared, "backup", [PAIR])


def test_agent_reports_a_service_that_does_not_answer_over_the_new_path(shared: Lab, leader: FakeLeader) -> None:
    web = shared["pi2"]
    server = web.spawn(["python3", "-m", "http.server", "--bind", web.service, str(PORT)], name="web")
    check = {"name": "web", "http": f"http://{web.service}:{PORT}/", "peer": "pi2", "interval_s": 2.0}
    try:
        until(lambda: web.is_listening(PORT), "the service listens")
        shared.process("pi1", "agent").stop()
        shared.start_agents("pi1", settings={"checks": [check]})
        leader.assign("overlay", trial=False)
        until(lambda: leader.observed("pi1").generation == leader.term[1], "the agent is back and listens")
        leader.assign("backup", trial=True)
        assert [verification.failed_checks for verification in leader.until("verified")] == [(), ()]
        leader.assign("overlay", trial=False)
        until(lambda: both_ends_use(shared, "overlay", [PAIR]), "the trial is rolled back")
        web.run(["nft", "-f", "-"], input=BACKUP_DROPS)
        leader.assign("backup", trial=True)
        assert [verification.failed_checks for verification in leader.until("verified")] == [("web",), ()]
        leader.assign("overlay", trial=False)
        until(lambda: both_ends_use(shared, "overlay", [PAIR]), "the trial is rolled back")
    finally:
        web.run(["nft", "delete", "table", "ip", "web"], check=False)
        server.kill()
        shared.process("pi1", "agent").stop()
        shared.start_agents("pi1")


def test_agent_keeps_its_ordered_checks_across_a_restart_and_a_replay(shared: Lab, leader: FakeLeader) -> None:
    order = CheckOrder(name="web", target=f"127.0.0.1:{PORT}")
    key = node_key(shared.fleet_key, "pi1")
    earlier = Desired(
        v=1, fleet=FLEET, node="pi1", controller="test", epoch=leader.term[0], generation=101, assignments={}
    )
    with LabMqttClient(shared, "controller", f"{topics.ROOT}/{FLEET}/nodes/pi1/report") as client:

        def failing() -> set[str]:
            """Return the sessions of the agent that have reported the check's failure."""
            reports = (decode(message.payload, Report) for message in list(client.received))
            return {
                report.session
                for report in reports
                if isinstance(report, Report) and [each.failure for each in report.services] == ["refused"]
            }

        client.publish(desired_topic("pi1"), seal(replace(earlier, generation=102, checks=(order,)), key), retain=True)
        until(failing, "the agent runs the check")
        client.publish(desired_topic("pi1"), seal(earlier, key), retain=True)
        until(lambda: leader.observed("pi1").refused_generation == 101, "the agent refuses the older message")
        shared.process("pi1", "agent").stop()
        shared.start_agents("pi1")
        until(lambda: len(failing()) == 2, "the restarted agent runs the check")
    leader.term = (leader.term[0], 102)
    leader.assign("overlay", trial=False)


def test_agent_publishes_an_event_when_it_rolls_a_move_back(shared: Lab, leader: FakeLeader) -> None:
    with LabMqttClient(shared, "controller", f"{topics.ROOT}/{FLEET}/nodes/pi1/event") as client:
        leader.assign("backup", trial=True, within_s=1.0)
        until(
            lambda: [
                message
                for message in client.received
                if b"moves back to Tailscale: the move was not confirmed" in message.payload
            ],
            lambda: f"the rollback is reported: {client.received}",
        )
