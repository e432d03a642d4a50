"""Tests that the controller moves pairs off a dead overlay and back, and only when it should."""

from __future__ import annotations

import json
import time

from support import wording
from vagus_lab.fleet import (
    FAILBACK_HOLD_S,
    HistorySince,
    LabMqttClient,
    assert_holds,
    both_ends_use,
    describe_state,
    desired_topic,
    kernel_uses,
    node,
    pair,
    pair_name,
    pairs,
    post_expecting_error,
    retained,
    route,
    routing_table,
    until,
    until_settled,
    verdict,
)
from vagus_lab.harness import Lab, TcpStream, UdpStream

PAIR = ("pi1", "pi2")


def test_total_overlay_outage_moves_every_pair_and_keeps_connections(lab: Lab) -> None:
    since = HistorySince(lab)
    names = {pair_name(*item) for item in pairs(lab)}
    with (
        TcpStream(lab, *PAIR) as tcp4,
        TcpStream(lab, *PAIR, ipv6=True) as tcp6,
        UdpStream(lab, "pi2", "vps", interval_s=0.02) as udp,
    ):
        streams = (tcp4, tcp6)
        lab.cut("overlay")
        until_settled(lab, "backup")
        moved = time.monotonic()
        until(lambda: all(item.receipts()[-1].sent > moved for item in streams), "both TCP streams continue")
        until(lambda: udp.arrivals()[-1].sent > moved, "the UDP stream continues")
        assert since.moves() == {("failover", name) for name in names}
        for entry in since.ledger("failover"):
            assert entry["outcome"].startswith(wording.MOVE_DONE), entry
            assert entry["who"] == "vagus"
            assert entry["reason"] == f"Tailscale {wording.WENT_DOWN}"
            assert "the backup was proven from both ends" in entry["evidence"]
        for name in names:
            assert since.downs(f"{name}/overlay"), f"no agent event for {name}"
            assert since.events("link", "down:", f"{name}/overlay"), f"no verdict for {name}"
            assert since.events("failover", "traffic moved to the backup", name), (
                f"no event reports that the move of {name} finished"
            )

        _assert_repeated_desired_changes_nothing(lab)

        since_restore = HistorySince(lab)
        lab.restore("overlay")
        until_settled(lab, "overlay")
        moved = time.monotonic()
        until(
            lambda: all(item.receipts()[-1].sent > moved for item in streams),
            "both TCP streams continue on the primary",
        )
        assert since_restore.moves() == {("failback", name) for name in names}
        for entry in since_restore.ledger("failback"):
            held = float(entry["evidence"][0].rpartition(" for ")[2].removesuffix(" s"))
            assert held >= FAILBACK_HOLD_S, entry
        for stream in streams:
            assert stream.alive, stream.ended()
            assert stream.connections() == 1


def _assert_repeated_desired_changes_nothing(lab: Lab) -> None:
    since, before, node_before = HistorySince(lab), routing_table(lab, "pi1"), node(lab, "pi1")
    [payload] = [payload for name, payload in retained(lab, "desired").items() if name == "pi1"]
    with LabMqttClient(lab) as client:
        for _ in range(2):
            client.publish(desired_topic("pi1"), payload, retain=True)
    assert_holds(lambda: routing_table(lab, "pi1") == before, 1.5, "a repeated Desired message changed routes")
    after = node(lab, "pi1")
    assert (after["epoch"], after["generation"], after["observed"]) == (
        node_before["epoch"],
        node_before["generation"],
        node_before["observed"],
    )
    assert not since.events("steering", subject=pair_name(*PAIR))
    assert not since.events("refused")
    assert not since.moves(PAIR)


def test_only_the_pair_with_a_dead_overlay_fails_over(lab: Lab) -> None:
    since = HistorySince(lab)
    lab.cut("overlay", *PAIR)
    until_settled(lab, "backup", [PAIR])
    others = [entry for entry in pairs(lab) if entry != PAIR]
    until_settled(lab, "overlay", others)
    assert since.moves(PAIR) == {("failover", pair_name(*PAIR))}
    assert not since.unexplained_failovers()


def test_kernel_falls_back_by_itself_when_overlay_interface_disappears(lab: Lab) -> None:
    since = HistorySince(lab)
    pi1_pairs = [entry for entry in pairs(lab) if "pi1" in entry]
    peers = [b if a == "pi1" else a for a, b in pi1_pairs]
    # Freeze the agent, so that only the kernel can cause the fallback.
    lab.process("pi1", "agent").freeze()
    lab.kill_overlay("pi1")
    fallback_routes = {peer: route(lab, "pi1", peer) for peer in peers}
    lab.process("pi1", "agent").thaw()
    assert fallback_routes == dict.fromkeys(peers, ("wg0", "wg0"))
    until_settled(lab, "backup", pi1_pairs)
    assert {subject for _, subject in since.moves()} == {pair_name(*entry) for entry in pi1_pairs}
    lab.restart_overlay("pi1")
    until_settled(lab, "overlay")


def test_both_ends_move_when_packets_are_lost_in_only_one_direction(lab: Lab) -> None:
    since = HistorySince(lab)
    lab.cut("overlay", *PAIR, one_way=True)
    until_settled(lab, "backup", [PAIR])
    assert since.moves(PAIR) == {("failover", pair_name(*PAIR))}


def test_pair_does_not_fail_over_while_backup_is_down_too(lab: Lab) -> None:
    since = HistorySince(lab)
    lab.cut("backup", *PAIR)
    until(lambda: verdict(lab, *PAIR, "backup")["state"] == "down", "the backup is reported as down")
    assert not since.moves(PAIR)
    lab.cut("overlay", *PAIR)
    until(lambda: pair(lab, *PAIR)["status"] == "waiting", lambda: f"the pair waits: {describe_state(lab)}")
    assert_holds(lambda: both_ends_use(lab, "overlay", [PAIR]), 2.0, "the pair moved to a dead backup")
    assert not since.moves(PAIR)
    assert [path["proven"] for path in pair(lab, *PAIR)["paths"]] == [False, False]
    assert since.ledger("hold", pair_name(*PAIR)), "the ledger does not record why no action was taken"
    lab.restore("backup", *PAIR)
    until_settled(lab, "backup", [PAIR])


def test_controller_warns_when_tailscale_itself_runs_over_the_backup(lab: Lab) -> None:
    since = HistorySince(lab)
    file = lab["pi1"].directory / "localapi.json"
    status = json.loads(file.read_text())
    for peer in status["peers"]:
        if peer["name"] == "pi2":
            peer["endpoint"] = f"{lab['pi2'].backup}:41641"
    staging = file.with_suffix(".riding")
    staging.write_text(json.dumps(status))
    staging.rename(file)
    expected = "pi1 reaches pi2 over the backup network"
    until(
        lambda: expected in verdict(lab, *PAIR, "overlay")["reason"],
        lambda: f"the verdict names the backup network: {describe_state(lab)}",
    )
    assert verdict(lab, *PAIR, "overlay")["state"] == "riding-backup"
    assert not since.moves(PAIR)


def test_pair_moved_by_an_operator_stays_on_the_backup_until_the_operator_moves_it_back(lab: Lab) -> None:
    since = HistorySince(lab)
    name = pair_name(*PAIR)
    with TcpStream(lab, *PAIR) as stream:
        body = {"pair": name, "path": "backup", "reason": "maintenance in Tokyo"}
        entry = lab.api("/api/v1/switchover", method="POST", body=body)
        assert (entry["action"], entry["subject"]) == ("switchover", name)
        until_settled(lab, "backup", [PAIR])
        # A move that an operator ordered stays in effect although the overlay is healthy.
        assert_holds(
            lambda: both_ends_use(lab, "backup", [PAIR]), FAILBACK_HOLD_S + 1.5, "the pair failed back automatically"
        )
        assert pair(lab, *PAIR)["origin"] == "operator"
        assert post_expecting_error(lab, "/api/v1/switchover", body)[0] == 409
        lab.api("/api/v1/failback", method="POST", body={"pair": name, "reason": "done"})
        until_settled(lab, "overlay")
        moved = time.monotonic()
        until(lambda: stream.receipts()[-1].sent > moved, "the TCP stream continues")
        assert stream.connections() == 1
    assert since.moves(PAIR) == {("switchover", name), ("failback", name)}
    outcomes = [item["outcome"] for item in since.ledger() if item["subject"] == name]
    assert [item.startswith(wording.MOVE_DONE) for item in outcomes] == [True, True]
    assert since.ledger("switchover")[0]["reason"] == "maintenance in Tokyo"


def test_switchover_to_a_dead_backup_requires_force_and_a_reason(lab: Lab) -> None:
    since = HistorySince(lab)
    name = pair_name(*PAIR)
    lab.cut("backup", *PAIR)
    until(lambda: verdict(lab, *PAIR, "backup")["state"] == "down", "the backup is reported as down")
    body = {"pair": name, "path": "backup"}
    status, detail = post_expecting_error(lab, "/api/v1/switchover", body)
    assert status == 409
    assert f"backup {wording.NOT_PROVEN}" in detail
    status, detail = post_expecting_error(lab, "/api/v1/switchover", {**body, "force": True})
    assert status == 409
    assert "reason" in detail
    assert both_ends_use(lab, "overlay", [PAIR])
    assert not since.moves(PAIR)
    lab.api("/api/v1/switchover", method="POST", body={**body, "force": True, "reason": "I know why"})
    until(lambda: kernel_uses(lab, "pi1", "pi2", "backup"), "pi1 is on the backup")
    [entry] = since.ledger("switchover")
    assert "I know why" in entry["reason"]
    assert "not proven" in entry["reason"]
    # Traffic must leave a dead backup for the working overlay, even after a forced switchover.
    until_settled(lab, "overlay", [PAIR])
