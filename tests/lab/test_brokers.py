"""Tests how the controller's settings change what nodes report and which brokers they use.

The tests share one fleet and build on each other in order.
"""

from __future__ import annotations

import json
import shutil
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from vagus_controller.maintenance.backup import back_up
from vagus_controller.maintenance.restore import plan_restore, unpack
from vagus_lab.fleet import SHARED_KERNEL, until
from vagus_lab.harness import HostSpec, Lab, services
from vagus_lab.harness.services import HTTP_PORT, MQTT_TLS_PORT, Settings

HOSTS = (
    HostSpec("vps", roles={"broker", "controller"}, agent=False),
    HostSpec("new", agent=False),
    HostSpec("pi1"),
    HostSpec("pi2"),
)
NODES = ("pi1", "pi2")
NETWORKS = {"service_networks": ["10.118.0.0/24", "fd76::/64"], "backup_networks": ["10.87.0.0/24"]}


class ControllerSite:
    """A host with a broker and a controller."""

    def __init__(self, lab: Lab, name: str) -> None:
        self.lab, self.host = lab, lab[name]
        self.address = self.host.underlay
        self.folder = self.host.directory / "controller"
        self.file = self.folder / "controller.toml"

    def write(self, *, name: str = "brain", overrides: Settings | None = None, **join: object) -> None:
        vps = self.lab["vps"].directory
        settings = (
            services.controller_settings(self.host, (), self.host, tls=True) | SHARED_KERNEL | dict(overrides or {})
        )
        settings["mqtt"]["ca_file"] = str(vps / "broker/ca.pem")
        files = {"certificate_file": str(vps / "join.pem"), "release": str(vps)}
        settings |= {"name": name, "join": {"address": self.address, **NETWORKS, **files, **join}}
        services.write_private(self.file, services.to_toml(settings))

    def start(self) -> None:
        conf = self.lab["vps"].directory / "broker/mosquitto.conf"
        own = self.host.directory / "mosquitto.conf"
        own.write_text(conf.read_text().replace(str(conf.parent / "data"), str(self.host.directory)))
        self.host.spawn(["mosquitto", "-c", str(own)], name="mosquitto")
        self.host.spawn([*services.command("vagus-controller"), "run", "--config", str(self.file)], name="controller")
        self.url = self.lab.publish(self.host, HTTP_PORT)

    def crash(self) -> None:
        self.lab.unpublish(self.url)
        for process in ("mosquitto", "controller"):
            self.host.processes[process].kill()

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        self.lab.urls["controller"] = self.url
        return self.lab.api(f"/api/v1/{path}", method=method, body=body)

    def all_nodes_online_at(self, broker: ControllerSite) -> bool:
        nodes = {node["name"]: node for node in self.api("nodes")}
        endpoint = f"{broker.address}:{MQTT_TLS_PORT}"
        return all(name in nodes and nodes[name]["online"] and nodes[name]["broker"] == endpoint for name in NODES)

    def invited(self) -> set[str]:
        return {node["name"] for node in self.api("joining")["nodes"]}


def roster(lab: Lab, node: str) -> Any:
    return json.loads((lab[node].directory / "agent-state/roster.json").read_text())["body"]


def until_rosters_name(lab: Lab, *sites: ControllerSite) -> None:
    def named(node: str) -> list[str]:
        return [entry["host"] for entry in roster(lab, node).get("brokers", ())]

    until(lambda: all(named(node) == [site.address for site in sites] for node in NODES), "rosters name the brokers")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(HOSTS, tls=True, agent={"peers": [], "roster": {"networks": NETWORKS["service_networks"]}}) as lab:
        yield lab


@pytest.fixture(scope="module")
def sites(lab: Lab) -> tuple[ControllerSite, ControllerSite]:
    vps, new = ControllerSite(lab, "vps"), ControllerSite(lab, "new")
    broker = vps.host.directory / "broker"
    broker.mkdir()
    services.write_broker(broker, lab.passwords, ["127.0.0.1", vps.address, new.address], tls=True)
    pem = (broker / "broker.pem").read_text() + (broker / "broker.key").read_text()
    (vps.host.directory / "join.pem").write_text(f"# sha256//{'A' * 43}=\n{pem}")
    (vps.host.directory / "SHA256SUMS").touch()
    lab.write_controller()
    shutil.copytree(vps.folder, new.folder)
    # The controller's backup command looks for the CA in this folder.
    shutil.copytree(broker, vps.folder / "broker")
    vps.write()
    vps.start()
    mqtt = {"brokers": [{"host": vps.address, "port": MQTT_TLS_PORT, "tls": True}]}
    lab.start_agents("pi1", settings={"mqtt": mqtt})
    lab.start_agents("pi2", settings={"mqtt": mqtt, "report": {"mounts": ["/"]}})
    # Add routes, because on a real tailnet every machine can reach the nodes' addresses.
    lab.static_routes("overlay", "vps", "new")
    until(lambda: vps.all_nodes_online_at(vps) and vps.api("links"), "the nodes form a pair")
    return vps, new


def test_nodes_use_the_controllers_report_settings_unless_they_have_their_own(
    sites: tuple[ControllerSite, ControllerSite],
) -> None:
    vps, _ = sites

    def reported() -> list[tuple[list[str], list[str]]]:
        systems = [vps.api(f"nodes/{name}")["report"]["system"] for name in NODES]
        return [
            (
                # The configured mount comes first. The agent also finds the disks of this machine.
                [disk["mount"] for disk in entry.get("disks", ())][:1],
                [process["name"] for process in entry.get("processes", ())],
            )
            for entry in systems
        ]

    vps.write(overrides={"report": {"mounts": ["/run"], "processes": ["vagus-agent"], "interval_s": 1.0}})
    vps.host.processes["controller"].signal(signal.SIGHUP)
    expected = [(["/run"], ["vagus-agent"]), (["/"], ["vagus-agent"])]
    until(lambda: reported() == expected, lambda: f"the fleet's settings apply: {reported()}")
    vps.write()
    vps.host.processes["controller"].signal(signal.SIGHUP)
    until(lambda: [mounts for mounts, _ in reported()] == [["/"], ["/"]], lambda: f"the defaults apply: {reported()}")


def test_nodes_find_a_controller_that_was_restored_at_another_address(
    lab: Lab, sites: tuple[ControllerSite, ControllerSite]
) -> None:
    vps, new = sites
    file = lab.dir / "backup.tar.gz"
    back_up(vps.file, file, lambda _: None)
    vps.crash()
    shutil.rmtree(vps.folder)
    with file.open("rb") as stream:
        unpack(stream, plan_restore(stream, file, new.address))
    # The hosts share one file system, so the restore wrote the files to the old host's paths.
    own, new.file = new.file, vps.file
    new.start()
    new.file = own
    until(lambda: new.all_nodes_online_at(new), "the nodes report at the new address")
    until_rosters_name(lab, new)
    assert all(len(roster(lab, node)["members"]) == 2 for node in NODES)
    assert roster(lab, "pi1")["former_brokers"] == [vps.address]
    # Simulate a node that missed a key change and so has no valid copy of the controller's node list (the roster). The
    # node knows only the old broker address.
    lab.process("pi1", "agent").stop()
    (lab["pi1"].directory / "agent-state/roster.json").unlink()
    lab.start_agents("pi1", settings={"mqtt": {"brokers": [{"host": vps.address, "port": MQTT_TLS_PORT, "tls": True}]}})
    until((lab["pi1"].directory / "agent-state/roster.json").exists, "a node without a roster finds the broker too")
    new.crash()


def test_returning_controller_learns_which_nodes_the_standby_added_and_removed(
    lab: Lab, sites: tuple[ControllerSite, ControllerSite]
) -> None:
    # After the previous test, the nodes know only the new machine's address. So the new machine runs the first
    # controller here, and the old machine runs the standby.
    standby, first = sites
    for site, name in ((first, "brain"), (standby, "standby")):
        site.write(name=name, brokers=[first.address, standby.address])
    first.start()
    until(lambda: first.api("fleet")["leads"], "the first controller leads")
    standby.start()
    until_rosters_name(lab, first, standby)
    until(lambda: standby.all_nodes_online_at(first), "the standby receives the nodes' reports")
    first.api("joining", "POST", {"name": "oslo"})
    until(lambda: standby.invited() == {"oslo"}, "the standby knows the new node")

    first.crash()
    until(
        lambda: standby.api("fleet")["leads"] and standby.all_nodes_online_at(standby),
        "all clients connect to the second broker",
    )
    assert standby.address in standby.api("joining", "POST", {"name": "lima"})["line"]
    standby.api("joining/oslo", "DELETE")

    first.start()
    until(lambda: first.invited() == {"lima"}, "the first controller has the standby's changes")
    until(
        lambda: first.all_nodes_online_at(first) and standby.all_nodes_online_at(first),
        "all clients return to the first broker",
    )
    until(lambda: [site.api("fleet")["leads"] for site in sites].count(True) == 1, "exactly one controller leads")
    assert standby.invited() == {"lima"}
