"""Tests vagus on a node that runs real Docker or Podman. The containers are on a1, and talk to the VPS."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from kubernetes.container_root import container_root
from kubernetes.engine import ContainerEngine
from kubernetes.image import CLIENT_PATH, HTTP_PORT
from lab.copies import frozen
from vagus_lab.fleet import fleet, restart_agents, until, until_healthy, until_settled
from vagus_lab.harness.hosts import NETWORKS, LabHost
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.small import SmallLab


@pytest.fixture
def lab() -> Iterator[SmallLab]:
    with SmallLab("a1") as lab:
        lab["vps"].python(HERE / "flows.py", "serve", name="serve")
        until(lambda: lab["vps"].is_listening(PORT), "the echo server")
        yield lab


@contextlib.contextmanager
def running(lab: SmallLab, engine: str, suite: str) -> Iterator[ContainerEngine]:
    with container_root(lab["a1"], suite) as root:
        yield ContainerEngine(root, engine)


def start_app(lab: SmallLab, engine: ContainerEngine) -> list[TcpFlow]:
    """Start a container with published ports, and return connections from and to it."""
    own = lab["a1"].service
    engine.start("app", f"-p 8000:{PORT} -p {own}:8001:{PORT} -p 8080:{HTTP_PORT}")
    return [
        TcpFlow("a1", "container to peer", "app", lab["vps"].service),
        TcpFlow("vps", "published port", "", own, 8000),
        TcpFlow("vps", "port published on the Tailscale address", "", own, 8001),
    ]


def assert_old_and_new_pass(flows: TcpFlows, connections: list[TcpFlow], stage: str) -> None:
    flows.open(connections, f"{stage}: ")
    flows.assert_all_pass()


def client_address(lab: SmallLab) -> str:
    """Return the address that the container sees when the VPS connects to a published port."""
    return lab["vps"].run(["curl", "-fsS", "--noproxy", "*", f"http://{lab['a1'].service}:8080{CLIENT_PATH}"]).stdout


def advised_command(finding: dict[str, str]) -> str:
    [command] = re.findall(r"`(.*?)`", finding["remedy"])
    # The lab's hosts run commands as root, and may have no sudo.
    return command.replace("sudo ", "")


def add_file(host: LabHost, folder: str, name: str, text: str = "") -> None:
    """Make a file appear in a system folder, for this host only."""
    layer = host.directory / f"layer{folder}"
    (layer / name).parent.mkdir(parents=True)
    (layer / name).write_text(text)
    # The overlay would hide files that are mounted in the folder, such as the host's /etc/machine-id.
    keep_mounts = f"findmnt -rno TARGET | grep ^{folder}/ | xargs -r cp -rt {layer}"
    host.run(["sh", "-ec", f"{keep_mounts}; mount -t overlay -o lowerdir={layer}:{folder} none {folder}"])


@pytest.mark.parametrize("suite", ["bookworm", "trixie"])
@pytest.mark.parametrize("name", ["docker", "podman"])
def test_connections_survive_every_move(lab: SmallLab, name: str, suite: str) -> None:
    with running(lab, name, suite) as engine:
        connections, flows = start_app(lab, engine), TcpFlows(lab)
        assert_old_and_new_pass(flows, connections, "before vagus")
        lab.install()
        engine.command("network create --subnet 172.30.0.0/24 compose")
        engine.start("later", "--network compose")
        connections.append(TcpFlow("a1", "container in a new network to peer", "later", lab["vps"].service))
        assert_old_and_new_pass(flows, connections, "with vagus")
        list_table = ["nft", "list table inet vagus-containers"]
        until(lambda: "172.30.0.0/24" in lab["a1"].run(list_table, check=False).stdout, "the agent finds the network")
        assert "vagus-containers" in lab.vagus_agent(lab["a1"], "routes", "show")
        lab.until_forecast("yes")

        with frozen(lab):
            flows.assert_all_pass()
            lab.cut_tailscale()
            # No route can move yet, so only copies carry the connections.
            flows.assert_all_pass()
        until_settled(lab, "backup")
        assert_old_and_new_pass(flows, connections, "on the backup")
        lab.restore_tailscale()
        until_healthy(lab)
        assert_old_and_new_pass(flows, connections, "after the failback")

        lab.process("a1", "tailscaled").stop()
        until_settled(lab, "backup")
        assert_old_and_new_pass(flows, connections, "without tailscaled")

        # A configuration from before an upgrade lacks this setting.
        restart_agents(lab, "a1", settings={"cluster": {"snat_containers": False}})
        lab.until_finding(lab["a1"], "masqueraded")
        lab.until_forecast("partly")
        assert "vagus-containers" not in lab["a1"].run(["nft", "list", "tables"]).stdout


def test_doctor_warns_once_the_order_of_rules_makes_client_addresses_differ_between_paths(lab: SmallLab) -> None:
    vps, a1 = lab["vps"], lab["a1"]
    with running(lab, "docker", "trixie") as engine:
        connections, flows = start_app(lab, engine), TcpFlows(lab)
        assert_old_and_new_pass(flows, connections, "Docker's rules first")
        lab.install()
        assert client_address(lab) == vps.service
        assert "client-address" not in lab.findings(a1)

        # Each update of Tailscale restarts it, which puts its rules before Docker's.
        a1.processes["tailscaled"].stop()
        until_settled(lab, "backup")
        lab.start_tailscaled(a1)
        until_healthy(lab)
        assert "ts-forward" in a1.run(["iptables", "-S", "FORWARD", "1"]).stdout
        assert_old_and_new_pass(flows, connections, "Tailscale's rules first")
        assert client_address(lab) == "172.17.0.1"
        finding = lab.until_finding(a1, "client-address")

        lab.cut_tailscale()
        until_settled(lab, "backup")
        assert_old_and_new_pass(flows, connections, "on the backup")
        assert client_address(lab) == vps.service
        lab.restore_tailscale()
        until_healthy(lab)

        lab.tailscale(a1, *advised_command(finding).removeprefix("tailscale").split())
        lab.until_no_finding(a1, "client-address")
        assert client_address(lab) == vps.service
        assert_old_and_new_pass(flows, connections, "after the remedy")


@pytest.mark.parametrize("suite", ["bookworm", "trixie"])
def test_doctors_commands_let_podmans_traffic_through_ufw(lab: SmallLab, suite: str) -> None:
    vps, a1 = lab["vps"], lab["a1"]
    own_settings = "cp -a /etc/ufw /run/ufw-lab; mount --bind /run/ufw-lab /etc/ufw; ufw logging off"
    a1.run(["sh", "-ec", f"{own_settings}; ufw allow in on tailscale0; ufw allow in on wg-vagus; ufw --force enable"])
    with running(lab, "podman", suite) as engine:
        connections, flows = start_app(lab, engine), TcpFlows(lab)
        assert_old_and_new_pass(flows, connections, "before vagus")
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        findings = [lab.until_finding(vps, "ports-blocked")]
        assert advised_command(findings[0]) == "ufw route allow in on wg-vagus"
        if suite == "trixie":
            # Podman 5 has its own nftables table, so ufw also drops the connections that containers open.
            findings.append(lab.until_finding(a1, "forwarding-blocked"))
        lab.until_forecast("no")

        for finding in findings:
            a1.run(["sh", "-ec", advised_command(finding)])
        until_healthy(lab)
        lab.until_forecast("yes")
        lab.cut_tailscale()
        until_settled(lab, "backup")
        assert_old_and_new_pass(flows, connections, "on the backup")


def test_podman_that_overlaps_the_backup_network_is_reported(lab: SmallLab, monkeypatch: pytest.MonkeyPatch) -> None:
    vps, a1 = lab["vps"], lab["a1"]
    # Fleets that were set up with vagus 0.4 or older have this backup network.
    monkeypatch.setitem(NETWORKS, "backup", ("10.88.0.0/24", NETWORKS["backup"][1]))
    vps.backup, a1.backup = "10.88.0.1", "10.88.0.2"
    lab.install()
    assert "Podman" not in str(fleet(lab)["faults"])

    with running(lab, "podman", "trixie") as engine:
        # The agent runs outside Podman's root, so it gets its own copy of each file that it looks for.
        add_file(a1, "/usr/local/bin", "podman")
        engine.start("early")
        until(lambda: "Podman" in str(fleet(lab)["faults"]), lambda: fleet(lab))
        assert fleet(lab)["severity"] != "ok"
        assert "default_subnet" in lab.until_finding(a1, "network-overlap")["remedy"]

        engine.command("rm --force --time 0 early")
        settings = '[network]\ndefault_subnet = "10.90.0.0/16"\n'
        engine.root.write("/etc/containers/containers.conf", settings)
        add_file(a1, "/etc", "containers/containers.conf", settings)
        connections, flows = start_app(lab, engine), TcpFlows(lab)
        assert_old_and_new_pass(flows, connections, "after the remedy")
        lab.until_no_finding(a1, "network-overlap")
        until_healthy(lab)
