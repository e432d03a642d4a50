"""Crosses the ways in which Tailscale fails with what users depend on, on real Tailscale with MagicDNS.

Tailscale fails on the VPS, which runs the controller. In every cell of the table, the thing keeps working, or the
survival forecast said beforehand that it would not. The VPS has a twin without vagus, which suffers the same failure.
Whenever the twin reaches an address, a name or a routed LAN, so must the VPS, within the bound in `twin.py`.
"""

from __future__ import annotations

import json
import sys
import time

from lab.twin import TwinComparison
from vagus_controller.config import FailoverConfig
from vagus_lab.fleet import until, until_settled
from vagus_lab.harness.hosts import HERE, HostSpec
from vagus_lab.tailscale import flows
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows, pod_address
from vagus_lab.tailscale.fleet import DOMAIN
from vagus_lab.tailscale.small import SmallLab

PUSH, PUSH_PORT = "push.example", 8300
# a1 routes its LAN without NAT. b1 has Tailscale's default, which is NAT.
LANS = {"a1": "192.168.30", "b1": "192.168.31"}
NAS, NAT_NAS = (f"{lan}.2" for lan in LANS.values())
PAIRS = [("a1", "vps"), ("b1", "vps")]
CONNECT = "import socket, sys; print(socket.create_connection((sys.argv[1], int(sys.argv[2])), 4).getpeername()[0])"


class OutageLab(SmallLab):
    def __init__(self):
        super().__init__(*LANS, kinds=["vxlan"])
        self._specs += (HostSpec("twin", "cloud", agent=False),)
        self.inbox = self.dir / "notifications"

    @property
    def twins(self):
        return self["vps"], self["twin"]

    def _start_node(self, host):
        if host.agent:
            super()._start_node(host)

    def controller_settings(self, overrides=None):
        channel = {"name": "owner", "url": f"json://{PUSH}:{PUSH_PORT}/hook"}
        settings = super().controller_settings({"notify": {"channel": [channel]}, **(overrides or {})})
        # The lab's short hold time and damping would hide any harm that the shipped ones do.
        settings["failover"] = {"failback_hold_s": FailoverConfig().failback_hold_s}
        return settings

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
        for host in self.twins:
            self.tailscale(host, "set", "--accept-routes")
        self.install()
        self.until_pods_are_proven()

    def until_lan_is_adopted(self, is_adopted):
        def routes():
            return self["vps"].run(["ip", "route", "show", "table", "5180"]).stdout

        until(lambda: (f"{LANS['a1']}.0/24" in routes()) == is_adopted, routes, every_s=0.5)

    def compare_with_twin(self):
        a1 = self["a1"].service
        targets = dict.fromkeys((a1, "a1", f"a1.{DOMAIN}"), a1) | {nas: nas for nas in (NAS, NAT_NAS)}
        self.comparison = TwinComparison(*self.twins, targets)

    def restart_tailscaled(self, *hosts):
        for host in hosts:
            host.processes["tailscaled"].stop()
        for host in hosts:
            self.start_tailscaled(host)

    def stop_node(self):
        """Stop the VPS's networking services, and the twin's tailscaled."""
        vps = self["vps"]
        for program in ("flannel-vxlan", "agent", "names", "tailscaled"):
            vps.processes[program].stop()
        vps.run(["sh", "-ec", "ip link delete flannel.1; sed -i /vagus-names/d /etc/hosts"])
        self["twin"].processes["tailscaled"].stop()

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


# Each failure breaks Tailscale, yields, and then makes the checks that apply only to it. Most of them also end it.


def packets_vanish(lab, _connections):
    lab.cut_tailscale()
    yield
    lab.restore_tailscale()
    lab.comparison.until_both_reach_everything()


def tailscaled_hangs(lab, _connections):
    for host in lab.twins:
        host.processes["tailscaled"].freeze()
    yield
    assert "systemctl restart tailscaled" in lab.until_notified("DNS lookups fail on vps")
    for host in lab.twins:
        host.processes["tailscaled"].thaw()
    lab.comparison.until_both_reach_everything()
    until(lambda: lab.reports()["vps"].dns, "DNS works again")


def tailscaled_stops(lab, _connections):
    for host in lab.twins:
        host.processes["tailscaled"].stop()
    yield
    for host in lab.twins:
        lab.start_tailscaled(host)
    lab.comparison.until_both_reach_everything()


def key_expires(lab, _connections):
    for host in lab.hosts.values():
        lab.hide(host)
    # Until `hide` takes effect, the lab's server sends maps that are dated 2020. A peer that gets the expiry in such a
    # map can keep the expired node. Real servers send the right date.
    time.sleep(3)
    lab.let_keys_expire(*lab.twins)
    yield
    lab.until_notified("the Tailscale key of vps has expired")


def everything_restarts_without_the_coordination_server(lab, connections):
    vps = lab["vps"]
    lab.internet.processes["control"].freeze()
    lab.stop_node()
    for host in lab.twins:
        lab.start_tailscaled(host)
    lab.start_agents("vps")
    until(lambda: f"{vps.service}/" in vps.run(["ip", "address", "show", "tailscale0"]).stdout, "the lent address")
    lab.start_flannel(vps, "vxlan")
    yield
    assert "coordination server" in lab.findings(vps)["tailscale-no-coordination"]["remedy"]
    lab.internet.processes["control"].thaw()
    lab.comparison.until_both_reach_everything()
    until_settled(lab, "overlay")
    connections.assert_all_pass()


FAILURES = (
    packets_vanish,
    tailscaled_hangs,
    tailscaled_stops,
    key_expires,
    everything_restarts_without_the_coordination_server,
)


# These rows are over before the owner needs a notification.


def tailscaled_restarts(lab):
    """Restart it on the routers, and then twice on the VPS, which starts flap damping."""
    for hosts in ([lab[name] for name in LANS], lab.twins, lab.twins):
        lab.restart_tailscaled(*hosts)
        lab.comparison.until_both_reach_everything()


def node_reboots(lab):
    """Take away everything that does not survive a reboot, and start it again in the order of the units."""
    vps = lab["vps"]
    for program in ("controller", "mosquitto"):
        vps.processes[program].stop()
    lab.stop_node()
    lab.uninstall(vps)
    vps.run(["nft", "delete table ip no-loop"])
    lab.start_agents("vps")
    for host in lab.twins:
        lab.start_tailscaled(host)
    lab.start_broker()
    lab.start_controller()
    lab.start_flannel(vps, "vxlan")
    lab.comparison.until_both_reach_everything()


RESTARTS = (tailscaled_restarts, node_reboots)


def check_restart_row(restart):
    with OutageLab() as lab:
        lab.start()
        lab.until_lan_is_adopted(True)
        lab.compare_with_twin()
        restart(lab)
        pod = pod_address("vxlan", lab["a1"])
        until(lambda: lab.reached(pod), "the VPS reaches the pod")
        lab.comparison.assert_no_worse()


def check_row(failure):
    with OutageLab() as lab:
        lab.start()
        a1, pod = lab["a1"].service, pod_address("vxlan", lab["a1"])
        protected = {a1: a1, "a1": a1, f"a1.{DOMAIN}": a1, pod: pod, NAS: NAS}

        def broken():
            return [target for target, address in protected.items() if lab.reached(target) != address]

        # The forecast must name only what can still fail: public DNS, the subnet route with NAT, and k3s' start.
        until(
            lambda: (
                (risks := lab.forecast()).keys() == {"tailscale-dns", "subnet-route", "k3s-start"}
                and f"reaches {LANS['b1']}.0/24 through" in risks["subnet-route"]
                and LANS["a1"] not in risks["subnet-route"]
            ),
            lab.forecast,
            every_s=1.0,
        )
        assert (broken(), lab.reached(NAT_NAS), lab.reached(PUSH, PUSH_PORT)) == ([], NAT_NAS, "127.0.0.1")
        connections = TcpFlows(lab)
        connections.open(
            [TcpFlow("vps", "host", "", a1), TcpFlow("vps", "pod", "vxlan", pod), TcpFlow("vps", "NAS", "", NAS)]
        )
        connections.assert_all_pass()

        lab.compare_with_twin()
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
        lab.comparison.assert_no_worse()
