"""Tests that vagus takes a port that the tailnet's policy closes for a decision, and not for a failure.

The VPS is the client. a1 is a new node, which enforces its rules on the backup. c1 was upgraded, and does not.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

import msgspec
import pytest

from support.access_samples import filter_rule
from support.ongoing import ongoing_incidents
from vagus_agent.failover.ports.proof import SavedPort
from vagus_lab.fleet import HistorySince, both_ends_use, fleet, until, until_healthy, until_settled
from vagus_lab.tailscale.cluster import ClusterLab, TcpFlow, TcpFlows
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.policy import Attempt, answered, serve, set_rules

SERVERS, NEVER_OPEN = ("a1", "c1"), 5432
PAIRS = [("vps", server) for server in SERVERS]
# A pair waits for a minute before it fails back, and each port is tested once a minute.
LONG_S = 300.0
RETRYING_CLIENT = """
import socket, sys, time
for _ in range(1000):
    try:
        socket.create_connection((sys.argv[1], int(sys.argv[2])), 2).close()
    except OSError:
        pass
    time.sleep(1)
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[ClusterLab]:
    with ClusterLab([], size=3, etcd=False) as lab:
        lab.start_cluster()
        lab.start_broker()
        lab.start_controller()
        lab.start_agents("vps", "a1")
        lab.start_agents("c1", settings={"tailscale": {"enforce_access": False}})
        until_healthy(lab)
        yield lab


def close(lab, port):
    rules = [filter_rule(first=1, last=port - 1), filter_rule(first=port + 1, last=65535)]
    set_rules(lab, dict.fromkeys(SERVERS, rules))


def saved_results(lab, port):
    """Return what the VPS has found out about `port` on each server that it has tested."""
    file = lab["vps"].directory / "agent-state/ports.json"
    saved = msgspec.json.decode(file.read_bytes(), type=dict[str, list[SavedPort]]) if file.exists() else {}
    return {name: entry for name in SERVERS for entry in saved.get(name, ()) if entry.target.port == port}


def until_tested(lab, port, condition):
    def is_done():
        results = saved_results(lab, port).values()
        assert not any(entry.blocked for entry in results), results
        return len(results) == len(SERVERS) and all(map(condition, results))

    until(is_done, lambda: str(saved_results(lab, port)), LONG_S)


def attempts(lab, port, address="service"):
    ends = (getattr(lab["vps"], address), [getattr(lab[name], address) for name in SERVERS])
    return [Attempt("vps", "tcp", ends[0], destination, port) for destination in ends[1]]


def test_closing_a_port_that_is_in_use_moves_nothing(lab):
    flows = TcpFlows(lab)
    flows.open([TcpFlow("vps", name, "", lab[name].service) for name in SERVERS])
    until_tested(lab, PORT, lambda entry: entry.was_open)
    until(lambda: not ongoing_incidents(fleet(lab)), "the incidents of the start are over", LONG_S)
    history = HistorySince(lab)
    close(lab, PORT)
    until_tested(lab, PORT, lambda entry: entry.unreachable)
    assert not answered(lab, attempts(lab, PORT))
    assert (history.moves(*PAIRS), ongoing_incidents(fleet(lab))) == (set(), [])
    assert both_ends_use(lab, "overlay", PAIRS)
    flows.assert_all_pass()

    new, upgraded = attempts(lab, PORT, "backup")
    until(lambda: answered(lab, [upgraded]), "the upgraded node is still open at its backup address")
    assert not answered(lab, [new])
    states = {node["name"]: node["report"]["access"]["state"] for node in fleet(lab)["nodes"]}
    assert states == {"vps": "unrestricted", "a1": "enforced", "c1": "not-enforced"}


def test_client_that_retries_a_closed_port_does_not_prevent_the_failback(lab):
    close(lab, NEVER_OPEN)
    for name in SERVERS:
        serve(lab[name], [lab[name].service], [NEVER_OPEN])
        lab["vps"].spawn([sys.executable, "-c", RETRYING_CLIENT, lab[name].service, str(NEVER_OPEN)], name=f"to-{name}")
    lab.cut_tailscale()
    until_settled(lab, "backup")
    until_tested(lab, NEVER_OPEN, lambda entry: entry.was_open or entry.unreachable)
    assert {name: entry.was_open for name, entry in saved_results(lab, NEVER_OPEN).items()} == {"a1": False, "c1": True}
    lab.restore_tailscale()
    until_tested(lab, NEVER_OPEN, lambda entry: entry.unreachable)
    until(lambda: both_ends_use(lab, "overlay", PAIRS), "both pairs are back on Tailscale", LONG_S)
    assert not answered(lab, attempts(lab, NEVER_OPEN))
