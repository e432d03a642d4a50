"""Tests the access rules when Tailscale shows them only to root, as it does from 1.106 on."""

from __future__ import annotations

import sys
from pathlib import Path
from time import monotonic

from support.access_samples import filter_rule
from vagus_agent.base.schedule.periods import ACCESS_RULES_S
from vagus_agent.overlay import netmap_helper
from vagus_agent.overlay.netmap import ROOT_SOCKET
from vagus_lab.fleet import fleet, until
from vagus_lab.tailscale.cluster import ClusterLab
from vagus_lab.tailscale.policy import Attempt, answered, serve, set_rules
from vagus_lab.tailscale.programs import programs

OPEN, CLOSED = 7101, 7102
SOCKET = "/run/without-netmap.sock"


def test_backup_stays_closed_with_an_error_until_the_root_socket_gives_the_rules():
    with ClusterLab([], size=3, etcd=False) as lab:
        vps, a1 = lab["vps"], lab["a1"]
        lab.start_broker()
        lab.start_controller()
        a1.python(Path(__file__).with_name("hide_netmap.py"), SOCKET, name="hide-netmap")
        until(lambda: a1.run(["test", "-S", SOCKET], check=False).returncode == 0, SOCKET)
        lab.start_agents("vps")
        lab.start_agents("a1", settings={"tailscale": {"socket": SOCKET}})

        def report():
            return next((entry["report"] for entry in fleet(lab)["nodes"] if entry["name"] == "a1"), None) or {}

        until(lambda: [link["state"] for link in report().get("links", ())] == ["up", "up"], lambda: str(report()))
        assert report()["access"]["state"] == "no-rules"
        assert ROOT_SOCKET in report()["access"]["read_error"]
        serve(a1, [a1.backup], [OPEN, CLOSED])
        allowed, refused = (Attempt("vps", "tcp", vps.backup, a1.backup, port) for port in (OPEN, CLOSED))
        assert not answered(lab, [allowed, refused])

        # This does what vagus-netmap.socket does. tests/rollout runs the unit itself.
        command = [sys.executable, "-I", "-S", netmap_helper.__file__, "/run/tailscale/tailscaled.sock"]
        options = ["--accept", "--inetd", f"--listen={ROOT_SOCKET}", f"--setenv=PATH={programs()}"]
        a1.spawn(["systemd-socket-activate", *options, *command], name="netmap")
        set_rules(lab, {"a1": [filter_rule([vps.service], first=OPEN)]})
        until(lambda: answered(lab, [allowed]), "the allowed port answers")
        assert not answered(lab, [refused])
        until(lambda: report()["access"] == {"state": "enforced"}, lambda: str(report()["access"]))

        def connection():
            """Return the inodes of the helper's end of its connection, and of the agent's."""
            return a1.run(["ss", "-Hx", "state", "established", "src", ROOT_SOCKET]).stdout.split()[-3::2]

        # The helper stays for three of the agent's periods, and leaves when tailscaled gets other rules.
        since: dict[tuple[str, ...], float] = {}

        def is_resting():
            inodes = tuple(connection())
            return inodes and monotonic() - since.setdefault(inodes, monotonic()) > 3 * ACCESS_RULES_S

        until(is_resting, lambda: str(since), 240, every_s=2.0)
        set_rules(lab, {"a1": [filter_rule([vps.service], first=CLOSED)]})
        until(lambda: answered(lab, [refused]), "the newly allowed port answers")
        assert not answered(lab, [allowed])
