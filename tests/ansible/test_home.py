"""Follows the manual in a home without a VPS: first monitoring only, and later with failover.

Three hosts behind one router run the real Tailscale and an etcd cluster. The tests share them and must run in order.
pi3 uses systemd-resolved, and the others have a plain resolv.conf.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import doc_commands
import etcd_cluster
import tailscale_real
from alarms import past_incidents, warnings_in_logs
from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from vagus_lab.harness.hosts import INTERNET
from vagus_lab.harness.measure import TcpStream
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.tailscale.fleet import DOMAIN

CONTROLLER, *OTHERS = NODES = ("austin", "pi2", "pi3")
# A busy test machine must not cause elections or slow disk writes, which vagus would rightly report.
ETCD_OPTIONS = ("--heartbeat-interval=1000", "--election-timeout=10000", "--unsafe-no-fsync")
SET_UP, *_ = doc_commands.steps("../README.md", "Install", ("the vps", "controller", "other node"))
NETWORK_STATE = """
for family in -4 -6; do ip $family rule; ip $family route show table all; done
ip -brief address; nft --stateless list ruleset
"""
USE_RESOLVED = f"""
systemctl stop tailscaled
DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends systemd-resolved
echo DNS={INTERNET} >> /etc/systemd/resolved.conf
"""
LOOK_UP = "import socket, sys; print(*map(socket.gethostbyname, sys.argv[1:]))"


class Home(JoinedFleet):
    def __init__(self, hosts: Hosts) -> None:
        super().__init__(hosts)
        self.network_without_vagus = self.network()

    def network(self) -> dict[str, list[str]]:
        return {name: host.run(["sh", "-ec", NETWORK_STATE]).stdout.splitlines() for name, host in self.hosts.items()}

    def follow(self, title: str) -> str:
        [step] = doc_commands.steps("install.md", title, ("controller",))
        return self.run_on(CONTROLLER, f"cd vagus\n{step.commands}")

    def set_failover(self, name: str, choice: str) -> None:
        output = self.run_on(CONTROLLER, f"vagusctl nodes failover {choice} {name}")
        self.run_on(name, output.splitlines()[-1])

    def paths(self) -> list[dict]:
        return [path for pair in self.ctl_json("links") for path in pair["paths"]]

    def resolves_controller(self, name):
        argv = ["timeout", "10", "python3", "-c", LOOK_UP, CONTROLLER, f"{CONTROLLER}.{DOMAIN}"]
        return self.hosts[name].ssh(argv, check=False).stdout.split() == [self.hosts[CONTROLLER].service] * 2

    def wait_until_proven(self, paths: int) -> None:
        self.until(lambda: [path["proven"] for path in self.paths()] == [True] * paths)


@pytest.fixture(scope="module")
def home(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Home]:
    folder = tmp_path_factory.mktemp("source")
    placements = {name: HostPlacement("", "", home="home") for name in NODES}
    hosts = booted(*NODES, placements=placements, homes={"home": RouterSpec()}, real_tailscale=True)
    hosts["pi3"].ssh(["sh", "-ec", USE_RESOLVED])
    hosts["pi3"].reboot()
    hosts["pi3"].ssh(tailscale_real.LOGIN)
    for name, host in hosts.items():
        host.service, host.service6 = host.ssh("tailscale ip").stdout.split()
        packages = "curl mosquitto openssl" if name == CONTROLLER else "curl"
        host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends {packages}")
    home = Home(hosts)
    home.send_build_cache(folder / "dist", "x86_64", "aarch64")
    home.send_clone(folder)
    with etcd_cluster.running_cluster(*hosts.values(), options=ETCD_OPTIONS):
        yield home


def test_setup_behind_a_router_chooses_the_lan_address_and_reports_a_failure(home: Home) -> None:
    # The tunnel cannot start, as on a kernel without WireGuard. The drop-in goes when the next setup removes the node.
    drop_in = "/etc/systemd/system/vagus-tunnel.service.d/broken.conf"
    home.hosts[CONTROLLER].write(drop_in, "[Service]\nExecStartPre=/bin/false\n")
    output = home.run_on(CONTROLLER, f"cd vagus\n{SET_UP.commands}", fails=True)
    assert "journalctl -u vagus-tunnel" in output
    settings = home.run_on(CONTROLLER, "cat /etc/vagus/controller.toml")
    assert f'address = "{home.hosts[CONTROLLER].underlay}"' in settings


def test_failed_setup_runs_again_for_monitoring_only_and_ends_with_a_working_link(home: Home) -> None:
    output = home.follow("Monitor only")
    assert re.findall(r"^(\d)/4", output, re.MULTILINE) == list("1234")
    assert "{" not in output
    assert "To do" not in output
    [link] = re.findall(r"http://100\S+", output)
    home.run_on("pi2", f"curl -fsS -o /dev/null {link}")


def test_monitoring_reports_load_quorum_and_links_and_leaves_the_network_alone(home: Home) -> None:
    with ThreadPoolExecutor() as pool:
        assert "To do" not in "".join(pool.map(home.join, OTHERS))
    home.wait_until_proven(3)
    home.until(lambda: home.ctl_json("quorum")["answering"] == len(NODES))
    home.until(lambda: {end["link"].get("relay") for path in home.paths() for end in path["ends"]} == {"direct"})
    assert [node["report"]["system"]["load1"] >= 0 for node in home.ctl_json("nodes")] == [True] * len(NODES)
    assert home.network() == home.network_without_vagus
    assert (warnings_in_logs(home.hosts), past_incidents(home.hosts[CONTROLLER])) == ([], [])


def test_monitoring_controller_answers_nobody_on_the_lan(home: Home) -> None:
    controller, connect = home.hosts[CONTROLLER], "curl -sk -m 10 -o /dev/null https://{}:8119/"
    listeners = home.run_on(CONTROLLER, "ss -Hltn sport = 8883").splitlines()
    assert {line.split()[3] for line in listeners} == {"127.0.0.1:8883", f"{controller.service}:8883"}
    home.run_on("pi2", connect.format(controller.service))
    home.run_on("pi2", connect.format(controller.underlay), fails=True)


def test_status_and_doctor_do_not_miss_the_backup(home: Home) -> None:
    status = home.run_on(CONTROLLER, "vagusctl status")
    home.run_on("pi2", "vagus-agent doctor")
    assert "no backup" not in status.lower()
    assert "only monitors" in home.run_on(CONTROLLER, "vagusctl drills")


def test_monitoring_leaves_names_to_tailscale(home):
    assert DOMAIN in home.run_on("pi3", "resolvectl domain tailscale0")
    for name in OTHERS:
        assert home.resolves_controller(name)
        assert "vagus" not in home.run_on(name, "cat /etc/hosts")


def test_one_command_turns_failover_on_everywhere_and_keeps_history_and_edits(home: Home) -> None:
    home.run_on("pi3", "echo '# mine' >> /etc/vagus/agent.toml")
    events = home.ctl_json("events pi2")
    assert events
    output = home.follow("Turn failover on")
    assert home.hosts[CONTROLLER].underlay in output
    home.wait_until_proven(6)
    assert events[0] in home.ctl_json("events pi2 --limit 500")
    assert "# mine" in home.run_on("pi3", "cat /etc/vagus/agent.toml")
    home.until(lambda: "enable-failover" not in home.run_on("pi3", "ls /etc/systemd/system; systemctl --failed"))
    assert (warnings_in_logs(home.hosts), past_incidents(home.hosts[CONTROLLER])) == ([], [])


def test_node_with_a_backup_but_without_steering_causes_no_incident(home: Home) -> None:
    home.run_on(
        "pi2", "cp /etc/vagus/agent.toml . && printf '[steering]\\nenabled = false\\n' >> /etc/vagus/agent.toml"
    )
    home.run_on("pi2", "systemctl restart vagus-agent")
    home.wait_until_proven(4)
    doctor = home.hosts["pi2"].ssh("vagus-agent doctor", check=False)
    home.run_on("pi2", "cp agent.toml /etc/vagus && systemctl restart vagus-agent")
    home.wait_until_proven(6)
    assert past_incidents(home.hosts[CONTROLLER]) == []
    assert doctor.returncode == 0, doctor.stdout


@pytest.mark.parametrize("name", OTHERS)
def test_node_changes_to_monitoring_and_back_without_losing_a_connection(home: Home, name: str) -> None:
    host, peer = home.hosts[name], home.hosts[CONTROLLER]
    with TcpStream(home.hosts, CONTROLLER, name) as stream:
        home.set_failover(name, "off")
        home.wait_until_proven(4)
        assert home.network()[name] == home.network_without_vagus[name]
        home.run_on(name, "vagus-agent doctor")
        assert "vagus" not in host.ssh("cat /etc/hosts").stdout
        home.until(lambda: len(peer.ssh("wg show wg-vagus peers").stdout.split()) == 1)
        assert [node["name"] for node in home.ctl_json("nodes") if node["monitored"]] == [name]
        home.run_on(CONTROLLER, "vagusctl status; vagusctl nodes; vagusctl survival || true")
        home.set_failover(name, "on")
        home.wait_until_proven(6)
        echoes = len(stream.receipts())
        home.until(lambda: len(stream.receipts()) > echoes)
        assert (stream.ended(), stream.connections()) == ("", 1)
    assert ("# mine" in home.run_on(name, "cat /etc/vagus/agent.toml")) is (name == "pi3")
    assert past_incidents(peer) == []


def test_page_is_served_on_the_lan_only_after_the_user_agrees(home):
    link = f"http://{home.hosts[CONTROLLER].underlay}:8118"
    home.run_on("pi2", f"curl -fsS -o /dev/null {link}", fails=True)
    output = home.run_on(CONTROLLER, "echo y | script -qec 'vagus-controller setup' /dev/null")
    assert "unencrypted" in output
    assert link in output
    home.wait_until_proven(6)


def test_traffic_then_survives_the_loss_of_tailscale(home: Home) -> None:
    pi2, pi3 = (home.hosts[name] for name in OTHERS)
    home.hosts.kill_overlay()
    pairs = ((pi2, pi3), (pi3, pi2))
    home.until(lambda: all("wg-vagus" in a.run(["ip", "route", "get", b.service]).stdout for a, b in pairs))
    assert pi2.ping(pi3.service, source=pi2.service).answered == 3


def test_page_opens_on_the_lan_without_tailscale(home):
    assert 'type="password"' in home.run_on("pi2", f"curl -fsSL http://{home.hosts[CONTROLLER].underlay}:8118")


@pytest.mark.parametrize("name", OTHERS)
def test_names_resolve_while_tailscaled_hangs(home, name):
    home.run_on(name, "systemctl kill --signal=STOP tailscaled")
    try:
        assert home.resolves_controller(name)
    finally:
        home.run_on(name, "systemctl kill --signal=CONT tailscaled")


@pytest.mark.parametrize("name", OTHERS)
def test_names_resolve_after_a_reboot_without_the_coordination_server(home, name):
    host = home.hosts[name]
    # Like k3s, this unit needs the name as soon as the network is up.
    host.write(
        "/etc/systemd/system/early.service",
        "[Unit]\nWants=network-online.target\nAfter=network-online.target\n"
        f"[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=getent hosts {CONTROLLER}\n",
    )
    host.ssh("systemctl add-wants multi-user.target early.service")
    home.hosts.internet.processes["control"].freeze()
    host.reboot()
    home.run_on(name, "systemctl is-active early")
    assert home.resolves_controller(name)


@pytest.mark.parametrize("name", OTHERS)
def test_uninstalling_removes_the_names_and_keeps_the_users_entries(home, name):
    home.run_on(name, "echo '192.0.2.7 printer' >> /etc/hosts; vagus-agent uninstall --yes")
    expected = f"127.0.0.1 localhost\n::1 localhost\n127.0.1.1 {name}\n192.0.2.7 printer\n"
    assert home.run_on(name, "cat /etc/hosts") == expected
    assert not home.resolves_controller(name)
