"""Crosses the ways in which Tailscale fails with what users depend on, on real Tailscale with MagicDNS.

Tailscale fails on the VPS, which runs the controller. In every cell of the table, the thing keeps working, or the
survival forecast said beforehand that it would not.
"""

from __future__ import annotations

import json
import sys

from vagus_lab.fleet import until, until_settled
from vagus_lab.harness.hosts import HERE
from vagus_lab.tailscale import flows
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows, pod_address
from vagus_lab.tailscale.fleet import DOMAIN
from vagus_lab.tailscale.small import SmallLab

PUSH, PUSH_PORT = "push.example", 8300
# a1 routes its LAN without NAT. b1 has Tailscale's default, which is NAT.
LANS = {"a1": "192.168.30", "b1": "192.168.31"}
PAIRS = [("a1", "vps"), ("b1", "vps")]
CONNECT = "import socket, sys; print(socket.create_connection((sys.argv[1], int(sys.argv[2])), 4).getpeername()[0])"


class OutageLab(SmallLab):
    def __init__(self):
        super().__init__(*LANS, kinds=["vxlan"])
        self.inbox = self.dir / "notifications"

    def controller_settings(self, overrides=None):
        channel = {"name": "owner", "url": f"json://{PUSH}:{PUSH_PORT}/hook"}
        return super().controller_settings({"notify": {"channel": [channel]}, **(overrides or {})})

    def start(self):
        self.inbox.touch()
        self["vps"].python(HERE / "webhook.py", PUSH_PORT, self.inbox, name="webhook")
        self.start_cluster()
        for name, lan in LANS.items():
            script = f"""ip netns add nas
                ip link add eth1 up type veth peer name eth0 netns nas
                ip address add {lan}.1/24 dev eth1
                ip -n nas address add {lan}.2/24 dev eth0
                ip -n nas link set eth0 up
                ip -n nas route add default via {lan}.1"""
            self[name].run(["sh", "-ec", script])
            self[name].spawn(["ip", "netns", "exec", "nas", sys.executable, "-I", flows.__file__, "serve"], name="nas")
            self.tailscale(self[name], "set", f"--advertise-routes={lan}.0/24")
        self.tailscale(self["a1"], "set", "--snat-subnet-routes=false")
        self.tailscale(self["vps"], "set", "--accept-routes")
        self.install()
        self.until_pods_are_proven()

    def reached(self, target, port=flows.PORT):
        """Connect from the VPS, and return the address that answered, or ""."""
        argv = ["timeout", "10", sys.executable, "-I", "-S", "-c", CONNECT, target, str(port)]
        return self["vps"].run(argv, check=False).stdout.strip()

    def forecast(self):
        [scenario] = (each for each in self.api("/api/v1/survival")["scenarios"] if each["name"] == "overlay")
        return {risk["code"]: risk["text"] for risk in scenario["risks"]}

    def until_notified(self, words):
        def find():
            sent = (
                f"{each['title']}\n{each['message']}" for each in map(json.loads, self.inbox.read_text().splitlines())
            )
            return next((text for text in sent if words in text and "] summary:" not in text), None)

        return until(find, self.inbox.read_text, 400, every_s=1.0)


# Each failure breaks Tailscale, yields, and then makes the checks that apply only to it.


def packets_vanish(lab, _connections):
    lab.cut_tailscale()
    yield


def tailscaled_hangs(lab, _connections):
    lab["vps"].processes["tailscaled"].freeze()
    yield
    assert "systemctl restart tailscaled" in lab.until_notified("DNS lookups fail on vps")
    lab["vps"].processes["tailscaled"].thaw()
    until(lambda: lab.reports()["vps"].dns, "DNS works again")


def tailscaled_stops(lab, _connections):
    lab["vps"].processes["tailscaled"].stop()
    yield


def key_expires(lab, _connections):
    (lab.dir / "vps.expiry").write_text("2019-01-01T00:00:00Z")
    for host in lab.hosts.values():
        lab.hide(host)
    yield
    lab.until_notified("the Tailscale key of vps has expired")


def everything_restarts_without_the_coordination_server(lab, connections):
    vps = lab["vps"]
    lab.internet.processes["control"].freeze()
    for program in ("flannel-vxlan", "agent", "names", "tailscaled"):
        vps.processes[program].stop()
    vps.run(["sh", "-ec", "ip link delete flannel.1; sed -i /vagus-names/d /etc/hosts"])
    lab.start_tailscaled(vps)
    lab.start_agents("vps")
    until(lambda: f"{vps.service}/" in vps.run(["ip", "address", "show", "tailscale0"]).stdout, "the lent address")
    lab.start_flannel(vps, "vxlan")
    yield
    assert "coordination server" in lab.findings(vps)["tailscale-no-coordination"]["remedy"]
    lab.internet.processes["control"].thaw()
    until_settled(lab, "overlay")
    connections.assert_all_pass()


FAILURES = (
    packets_vanish,
    tailscaled_hangs,
    tailscaled_stops,
    key_expires,
    everything_restarts_without_the_coordination_server,
)


def check_row(failure):
    with OutageLab() as lab:
        lab.start()
        a1, pod = lab["a1"].service, pod_address("vxlan", lab["a1"])
        nas, nat_nas = (f"{lan}.2" for lan in LANS.values())
        protected = {a1: a1, "a1": a1, f"a1.{DOMAIN}": a1, pod: pod, nas: nas}

        def broken():
            return [target for target, address in protected.items() if lab.reached(target) != address]

        # The forecast must name only what can still fail: public DNS, the subnet route with NAT, and k3s' start.
        until(
            lambda: (
                (risks := lab.forecast()).keys() == {"tailscale-dns", "subnet-route", "k3s-start"}
                and f"reaches {LANS['b1']}.0/24 through" in risks["subnet-route"]
            ),
            lab.forecast,
            every_s=1.0,
        )
        assert (broken(), lab.reached(nat_nas), lab.reached(PUSH, PUSH_PORT)) == ([], nat_nas, "127.0.0.1")
        connections = TcpFlows(lab)
        connections.open(
            [TcpFlow("vps", "host", "", a1), TcpFlow("vps", "pod", "vxlan", pod), TcpFlow("vps", "NAS", "", nas)]
        )
        connections.assert_all_pass()

        lab.inbox.write_text("")
        steps = failure(lab, connections)
        next(steps)
        until_settled(lab, "backup", PAIRS)
        connections.assert_all_pass()
        assert not broken()
        notification = lab.until_notified("Tailscale")
        assert "No traffic is lost" not in notification
        assert "not urgent" not in notification
        # By now, every periodic check has run during the outage, and none may have taken the protection away.
        assert not broken()
        next(steps, None)
