"""Tests that crashes and restarts of daemons and hosts move no traffic and lose no state."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from vagus_lab.fleet import (
    DEFAULT_TIMEOUT_S,
    FAILBACK_HOLD_S,
    FOUR_HOSTS,
    HistorySince,
    LabMqttClient,
    ReceivedMessage,
    assert_holds,
    both_ends_use,
    describe_state,
    fleet,
    kernel_uses,
    node,
    open_desired,
    pair,
    pair_name,
    pairs,
    post_expecting_error,
    restart_agents,
    retained,
    routing_table,
    running_fleet,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab, TcpStream, UdpStream
from vagus_lab.harness.services import FLEET, command, to_toml, write_private
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import ControllerPresence

PAIR = ("pi1", "pi2")
# Seconds of traffic that may be lost during a restart on a busy machine. The restart itself causes no loss.
MAX_LOSS_S = 1.0


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    with running_fleet(FOUR_HOSTS) as lab:
        yield lab


def database_files(lab: Lab) -> list[Path]:
    return list((lab["vps"].directory / "controller").glob("vagus.db*"))


def epochs(lab: Lab) -> set[int]:
    """Return the epoch (the leader's term number) of each assignment message that the broker retains."""
    return {open_desired(lab, name, payload).epoch for name, payload in retained(lab, "desired").items()}


# --- the controller ------------------------------------------------------------------------------------------------


def test_controller_killed_during_failover_finishes_it_after_restart(lab: Lab) -> None:
    # Stop the agents from moving traffic by themselves, so that only the restarted controller can finish the failover.
    restart_agents(lab, settings={"reflex": "off"})
    try:
        for keeps_its_database in [False, True]:
            until_healthy(lab)
            before = max(epochs(lab))
            _kill_controller_on_first_desired(lab)
            if not keeps_its_database:
                for file in database_files(lab):
                    file.unlink()
            lab.start_controller()
            until_settled(lab, "backup")
            assert min(epochs(lab)) > before
            assert fleet(lab)["epoch"] > before
            lab.restore("overlay")
            until_settled(lab, "overlay")
    finally:
        lab.restore("overlay")
        restart_agents(lab)


def _kill_controller_on_first_desired(lab: Lab) -> None:
    """Cut the overlay, and kill the controller as soon as it publishes a new path assignment."""
    fired = threading.Event()

    def on_message(message: ReceivedMessage) -> None:
        if not message.retained and not fired.is_set():
            fired.set()
            lab.kill_controller()

    with LabMqttClient(lab, "controller", f"{topics.ROOT}/{FLEET}/nodes/+/desired") as client:
        lab.cut("overlay")
        client.on_received = on_message
        assert fired.wait(DEFAULT_TIMEOUT_S), "the controller decided nothing"


@pytest.mark.parametrize("keeps_its_database", [True, False])
def test_a_controller_restarted_after_a_failover_moves_nothing(lab: Lab, keeps_its_database: bool) -> None:
    lab.cut("overlay", *PAIR)
    until_settled(lab, "backup", [PAIR])
    with UdpStream(lab, *PAIR, interval_s=0.02) as udp:
        started_at = time.monotonic()
        tables = (routing_table(lab, "pi1", "pi2"), routing_table(lab, "pi2", "pi1"))
        lab.kill_controller()
        if not keeps_its_database:
            for file in database_files(lab):
                file.unlink()
        lab.start_controller()
        until_settled(lab, "backup", [PAIR])
        assert_holds(lambda: both_ends_use(lab, "backup", [PAIR]), FAILBACK_HOLD_S + 1, "the pair left the backup")
        assert (routing_table(lab, "pi1", "pi2"), routing_table(lab, "pi2", "pi1")) == tables
        assert udp.lost_s(started_at) < MAX_LOSS_S


def leaders(lab: Lab) -> list[str]:
    """Return the names of the online controllers that claim to be the leader."""
    with LabMqttClient(lab, "controller", f"{topics.ROOT}/{FLEET}/controllers/+") as client:
        time.sleep(0.3)
        # Keep only each controller's last message, because a leader announces itself again when a client joins.
        presences = {message.topic: decode(message.payload, ControllerPresence) for message in client.received}.values()
    return [
        presence.controller
        for presence in presences
        if isinstance(presence, ControllerPresence) and presence.online and presence.leader
    ]


def test_standby_controller_takes_over_and_stays_leader_when_first_returns(lab: Lab) -> None:
    host = lab["vps"]
    directory = host.directory / "second"
    directory.mkdir()
    overrides = {"name": "second-brain", "http": {"port": 8119}, "store": {"url": f"sqlite:///{directory}/vagus.db"}}
    config = directory / "controller.toml"
    write_private(config, to_toml(lab.controller_settings(overrides)))
    second = host.spawn([*command("vagus-controller"), "run", "--config", str(config)], name="second")
    first = lab.urls["controller"]
    try:
        until(lambda: host.is_listening(8119), "the second controller listens")
        lab.urls["controller"] = lab.publish(host, 8119)
        until(lambda: all(entry["report"] for entry in fleet(lab)["nodes"]), "the second controller receives reports")
        assert leaders(lab) == ["vps-brain"]
        # Poll, because the standby's API is up before the standby knows the leader. From then on, it rejects commands
        # with the leader's name.
        order = {"pair": pair_name(*PAIR), "path": "backup"}
        until(
            lambda: "vps-brain is the leader" in post_expecting_error(lab, "/api/v1/switchover", order)[1],
            "the second controller names the leader",
        )
        assert post_expecting_error(lab, "/api/v1/switchover", order)[0] == 409
        before = max(epochs(lab))
        lab.kill_controller()
        until(lambda: leaders(lab) == ["second-brain"], "the second controller takes over")
        assert fleet(lab)["epoch"] > before
        until(lambda: min(epochs(lab)) > before, "all agents have assignments from the new epoch")
        lab.cut("overlay", *PAIR)
        until_settled(lab, "backup", [PAIR])
        lab.urls["controller"] = first
        lab.start_controller()
        assert_holds(lambda: leaders(lab) == ["second-brain"], 2.0, "the first controller displaced a live leader")
    finally:
        lab.urls["controller"] = first
        second.kill()
    until(lambda: leaders(lab) == ["vps-brain"], "the first controller takes over again")
    until_settled(lab, "backup", [PAIR])


# --- the broker ----------------------------------------------------------------------------------------------------


def test_no_node_is_declared_down_when_the_broker_restarts_without_its_data(lab: Lab) -> None:
    lab.cut("overlay", *PAIR)
    until_settled(lab, "backup", [PAIR])
    since = HistorySince(lab)
    desired = retained(lab, "desired")
    lab.kill_broker()
    for file in (lab["vps"].directory / "broker" / "data").iterdir():
        file.unlink()
    lab.start_broker()
    until(lambda: retained(lab, "presence").keys() == {"vps", "pi1", "pi2", "pi3"}, "all agents announce themselves")
    until(lambda: retained(lab, "desired") == desired, "the same Desired message is retained again")
    until(lambda: set(retained(lab, "observed")) == set(desired), "the agents' Observed messages are retained again")
    until(lambda: all(entry["liveness"]["state"] == "fresh" for entry in fleet(lab)["nodes"]), "all nodes report")
    assert settled(lab, "backup", PAIR)
    # Allow informational events: whether a report is late depends on how long the broker takes to start.
    assert not [entry for entry in since.events("liveness") if entry["severity"] in ("warning", "critical")]
    assert not since.events("steering", subject=pair_name(*PAIR))
    assert not since.moves(PAIR)


def settled(lab: Lab, path: str, nodes: tuple[str, str]) -> bool:
    entry = pair(lab, *nodes)
    return bool(entry["observed"] == [path, path] and entry["status"] == "settled")


# --- agents --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("keeps_its_state", [False, True])
def test_traffic_stays_on_the_backup_when_an_agent_is_killed_and_restarted(lab: Lab, keeps_its_state: bool) -> None:
    lab.cut("overlay", *PAIR)
    until_settled(lab, "backup", [PAIR])
    since = HistorySince(lab)
    before = routing_table(lab, "pi1", "pi2")
    node_before = node(lab, "pi1")
    with (
        UdpStream(lab, *PAIR, interval_s=0.02) as forward,
        UdpStream(lab, *PAIR[::-1], ipv6=True, interval_s=0.02) as reverse,
    ):
        started_at = time.monotonic()
        lab.process("pi1", "agent").kill()
        assert routing_table(lab, "pi1", "pi2") == before
        if not keeps_its_state:
            shutil.rmtree(lab["pi1"].directory / "agent-state")
        lab.start_agents("pi1")
        until(lambda: since.events("restart", subject="pi1"), "the restart is noticed")
        until_settled(lab, "backup", [PAIR])
        until(lambda: node(lab, "pi1")["epoch"] == node_before["epoch"], "the Desired message is accepted again")
        assert routing_table(lab, "pi1", "pi2") == before
        assert forward.lost_s(started_at) < MAX_LOSS_S
        assert reverse.lost_s(started_at) < MAX_LOSS_S
    assert not since.moves(PAIR)
    assert not since.events("steering", subject=pair_name(*PAIR))
    assert not since.events("drift", subject="pi1")


def test_stopped_agent_leaves_traffic_on_the_backup_unless_it_is_set_to_clear_its_routes(lab: Lab) -> None:
    name = pair_name(*PAIR)
    body = {"pair": name, "path": "backup", "reason": "a test"}
    lab.api("/api/v1/switchover", method="POST", body=body)
    until_settled(lab, "backup", [PAIR])
    since = HistorySince(lab)
    assert lab.process("pi1", "agent").stop() == 0
    assert kernel_uses(lab, "pi1", "pi2", "backup")
    assert "keeping overrides" in lab["pi1"].processes["agent"].tail()
    until(lambda: node(lab, "pi1")["liveness"]["state"] == "offline", "the agent's shutdown is reported")

    lab.start_agents("pi1", settings={"on_stop": "clear"})
    until_settled(lab, "backup", [PAIR])
    until(lambda: node(lab, "pi1")["liveness"]["state"] == "fresh", "the node reports again")
    assert lab.process("pi1", "agent").stop() == 0
    assert kernel_uses(lab, "pi1", "pi2", "overlay")
    assert not [line for line in routing_table(lab, "pi1") if "metric 10 " in f"{line} "]
    lab.start_agents("pi1")
    until_settled(lab, "backup", [PAIR])
    assert not since.moves(PAIR)


# --- hosts ---------------------------------------------------------------------------------------------------------


def test_frozen_host_is_declared_down_without_failing_over_its_pairs(lab: Lab) -> None:
    since = HistorySince(lab)
    pi3_pairs = [entry for entry in pairs(lab) if "pi3" in entry]
    lab["pi3"].freeze()
    try:
        until(
            lambda: node(lab, "pi3")["liveness"]["state"] == "node down",
            lambda: f"the node is reported as down: {describe_state(lab)}",
        )
        assert "no peer reaches it" in node(lab, "pi3")["liveness"]["reason"]
        assert_holds(
            lambda: all(kernel_uses(lab, a, b, "overlay") for a, b in pi3_pairs if a != "pi3"), 2.0, "a pair moved"
        )
        assert not since.moves(*pi3_pairs)
        assert fleet(lab)["observer"]["state"] == "connected"
    finally:
        lab["pi3"].thaw()
    until(lambda: node(lab, "pi3")["liveness"]["state"] == "fresh", "pi3 reports again")
    until_settled(lab, "overlay")


def test_host_uses_its_assigned_path_again_after_a_reboot(lab: Lab) -> None:
    name = pair_name("pi1", "pi3")
    lab.api("/api/v1/switchover", method="POST", body={"pair": name, "path": "backup", "reason": "a test"})
    until_settled(lab, "backup", [("pi1", "pi3")])
    since = HistorySince(lab)
    lab.kill_host("pi3")
    until(
        lambda: node(lab, "pi3")["liveness"]["state"] == "node down",
        lambda: f"the node is reported as down: {describe_state(lab)}",
    )
    assert not since.moves(("pi1", "pi3"))
    lab.boot_host("pi3")
    until(lambda: since.events("reboot", subject="pi3"), "the reboot is noticed")
    until_settled(lab, "backup", [("pi1", "pi3")])
    until(lambda: node(lab, "pi3")["liveness"]["state"] == "fresh", "the node reports again")
    assert not since.moves(("pi1", "pi3"))


def test_tcp_connection_survives_restart_of_both_agents(lab: Lab) -> None:
    with TcpStream(lab, *PAIR) as stream:
        lab.cut("overlay", *PAIR)
        until_settled(lab, "backup", [PAIR])
        for name in PAIR:
            lab.process(name, "agent").kill()
        lab.start_agents(*PAIR)
        until_settled(lab, "backup", [PAIR])
        moved = time.monotonic()
        until(lambda: stream.receipts()[-1].sent > moved, "the stream continues")
        assert stream.connections() == 1
