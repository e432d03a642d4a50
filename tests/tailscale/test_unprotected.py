"""Tests how a failover affects Tailscale SSH and `tailscale serve` in a fleet that uses Tailscale's addresses."""

from __future__ import annotations

import json
import sys

from vagus_controller.joining import settings as joining
from vagus_lab.fleet import SHARED_KERNEL, describe_state, pair, settled_on, until, until_healthy
from vagus_lab.harness import HostSpec
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.tailscale.cluster import ClusterLab

SSH_CLIENT = """import socket, sys
connection = socket.create_connection((sys.argv[1], 22))
print(connection.recv(99), flush=True)
connection.recv(99)"""
SHORT_HOLD = {"failover": {"failback_hold_s": 2.0, "damping": {"half_life_s": 1.0, "longest_hold_s": 2.0}}}


class VpsAndPi(ClusterLab):
    """Two nodes with the settings of `setup --keep-addresses`, without pods and without a host firewall."""

    def __init__(self):
        specs = (HostSpec("vps", "cloud", {"broker", "controller"}), HostSpec("pi", "a"))
        HomesLab.__init__(self, specs, {"a": RouterSpec()}, {}, controller=SHARED_KERNEL | SHORT_HOLD)
        self.kinds, self.tunnel_port, self.without_tailscale = (), joining.TUNNEL_PORT, set()

    def _network(self, host):
        return f"{super()._network(host)}\nnft delete table ip no-loop\nnft delete table inet firewall"

    def start(self):
        self.start_broker()
        self.start_controller()
        self.start_agents()
        until_healthy(self)

    def without_tailscale_scenario(self):
        """Return the controller's forecast for a Tailscale outage.

        While one of the two agents restarts, the fleet has no pair and thus no forecast. The result is then empty.
        """
        scenarios = self.api("/api/v1/survival")["scenarios"]
        return next((entry for entry in scenarios if entry["name"] == "overlay"), {"answer": "unknown", "risks": []})

    def until_risks(self, *codes):
        def risks():
            return {entry["code"]: entry for entry in self.without_tailscale_scenario()["risks"]}

        until(lambda: risks().keys() == set(codes), risks)
        return risks()

    def doctor_codes(self, name):
        findings = json.loads(self.vagus_agent(self[name], "doctor", "--json"))["findings"]
        return {entry["code"] for entry in findings}


def test_user_is_warned_that_a_move_would_cut_tailscale_ssh_and_tailscale_serve(tmp_path, monkeypatch):
    # Tailscale SSH needs a policy, and the test tailnet has none. This empty policy lets nobody log in, but the
    # client's TCP connection stays open, which is all that the test needs.
    (tmp_path / "policy").write_text('{"rules": []}')
    monkeypatch.setenv("TS_DEBUG_SSH_POLICY_FILE", str(tmp_path / "policy"))
    with VpsAndPi() as lab:
        lab["pi"].run(["sh", "-c", "[ ! -d /etc/ssh ] || mount -t tmpfs none /etc/ssh"])
        lab.tailscale(lab["pi"], "set", "--ssh")
        lab.tailscale(lab["pi"], "serve", "--bg", "--tcp", "8443", "tcp://127.0.0.1:7000")
        lab.start()
        lab.until_risks("tailscale-dns", "tailscale-ssh-only", "tailscale-serve")
        assert {"tailscale-ssh-only", "tailscale-serve"} <= lab.doctor_codes("pi")

        session = lab["vps"].spawn([sys.executable, "-I", "-c", SSH_CLIENT, lab["pi"].service], name="ssh")
        until(lambda: "SSH-2.0-Tailscale" in session.tail(), session.tail)
        lab.until_risks("tailscale-dns", "tailscale-ssh-only", "tailscale-serve", "tailscale-session")
        assert "tailscale-session" in [entry["code"] for entry in pair(lab, "pi", "vps")["move_warnings"]]

        lab.process("pi", "tailscaled").stop()
        until(lambda: settled_on(lab, "backup"), lambda: describe_state(lab))
        assert "tailscale-ssh-only" in lab.doctor_codes("pi"), "the finding outlives tailscaled"
