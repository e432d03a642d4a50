"""Tests a fleet's life cycle with the playbooks: installation, reruns, changes, key rotation and removal.

The emptied hosts then get a fleet that only monitors at first.
The tests share one fleet and must run in order, because each builds on the previous playbook run.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from alarms import incident_records, past_incidents, warnings_in_logs
from hosts import HostPlacement, Hosts
from playbook_fleet import TOLERANT_PROBES, PlaybookFleet, all_proven, build_release, changed_tasks, flat_output
from snapshot import HostSnapshot, differences, left_behind
from support import wording
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_release(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], release: Path) -> PlaybookFleet:
    """Boot hosts like the example inventory's: a VPS with broker and controller, and other nodes behind routers."""
    homes = {"tokyo": RouterSpec(), "austin": CARRIER_GRADE, "osaka": RouterSpec()}
    placements = {name: HostPlacement(f"10.118.0.{n}", f"fd76::{n}", home=name) for n, name in enumerate(homes, 2)}
    hosts = booted("vps", *homes, placements=placements, homes=homes)
    hosts["osaka"].ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
    return PlaybookFleet(hosts, release, vps_is_node=True, unmanaged={"osaka"})


@pytest.fixture(scope="module")
def before(fleet: PlaybookFleet) -> dict[str, HostSnapshot]:
    return {name: host.snapshot() for name, host in fleet.hosts.items()}


def test_error_in_the_inventory_stops_the_playbook_before_it_changes_any_host(
    fleet: PlaybookFleet, before: dict[str, HostSnapshot]
) -> None:
    tokyo = fleet.hosts["tokyo"]
    fleet.write_inventory(
        host_variables={"austin": {"vagus_service_addresses": [tokyo.service], "vagus_sit": "Austin"}}
    )
    result = fleet.play("site.yml", check=False)
    fleet.write_inventory()
    assert result.returncode != 0
    assert f"{tokyo.service}/32 is in vagus_service_addresses of" in flat_output(result)
    assert f"{wording.UNKNOWN_VARIABLE}; {wording.SUGGESTION} vagus_site?" in flat_output(result)
    assert wording.NOTHING_CHANGED in flat_output(result)
    assert set(changed_tasks(result).values()) == {0}
    assert not fleet.secrets_file.exists()
    for name, host in fleet.hosts.items():
        assert differences(before[name], host.snapshot()) == []


def test_unreachable_host_stops_the_playbook_before_it_changes_any_host(
    fleet: PlaybookFleet, before: dict[str, HostSnapshot]
) -> None:
    fleet.write_inventory(host_variables={"tokyo": {"ansible_host": "198.18.77.77", "ansible_ssh_timeout": 2}})
    result = fleet.play("site.yml", check=False)
    fleet.write_inventory()
    assert result.returncode != 0
    assert "tokyo: cannot be reached" in flat_output(result)
    assert wording.NOTHING_CHANGED in flat_output(result)
    assert set(changed_tasks(result).values()) == {0}
    assert differences(before["austin"], fleet.hosts["austin"].snapshot()) == []


def test_ansible_check_mode_changes_nothing_on_fresh_hosts(
    fleet: PlaybookFleet, before: dict[str, HostSnapshot]
) -> None:
    fleet.play("site.yml", "--check", "--diff")
    assert not fleet.secrets_file.exists()
    for name, host in fleet.hosts.items():
        assert differences(before[name], host.snapshot()) == []


def test_site_playbook_installs_working_fleet_on_fresh_hosts(
    fleet: PlaybookFleet, before: dict[str, HostSnapshot]
) -> None:
    fleet.play("site.yml")
    assert fleet.secrets_file.stat().st_mode & 0o777 == 0o600
    for host in fleet.nodes:
        units = "vagus-agent vagus-addresses vagus-tunnel"
        assert host.ssh(f"systemctl is-active {units}").stdout.split() == ["active"] * 3
        assert host.ssh("stat -c %U /proc/$(systemctl show -P MainPID vagus-agent)").stdout.strip() == "vagus-agent"
    assert fleet.vps.ssh("systemctl is-active vagus-broker vagus-controller").stdout.split() == ["active"] * 2
    nodes = fleet.until("/nodes", lambda nodes: len(nodes) == 3 and all(node["online"] for node in nodes))
    assert {node["name"] for node in nodes} == {"vps", "tokyo", "austin"}
    # Both the overlay and the backup must carry the service addresses, as seen from both ends.
    fleet.until("/links", all_proven)


def test_second_run_of_site_playbook_changes_nothing(fleet: PlaybookFleet) -> None:
    assert changed_tasks(fleet.play("site.yml")) == {"vps": 0, "tokyo": 0, "austin": 0}
    assert set(changed_tasks(fleet.play("site.yml", "--check")).values()) == {0}


def test_node_is_back_online_with_working_paths_after_a_reboot(fleet: PlaybookFleet) -> None:
    fleet.hosts["tokyo"].reboot()
    # The reboot changes a link of every node, so none of them may hold its reports back.
    fleet.until("/nodes", lambda nodes: all(node["online"] and (node["report_age_s"] or 99) < 5 for node in nodes))
    fleet.until("/links", all_proven)


def write_ca_file(fleet: PlaybookFleet) -> Path:
    """Write the broker's CA certificate to a file, and return its path."""
    file = fleet.hosts.dir / "ca.pem"
    file.write_text(fleet.secrets()["ca"]["certificate"])
    return file


def test_broker_rejects_clients_without_the_right_password_or_without_tls(fleet: PlaybookFleet) -> None:
    secrets, address = fleet.secrets(), fleet.vps.underlay
    base = ["mosquitto_pub", "-h", address, "-p", "8883", "-t", "vagus/1/proving/nodes/tokyo/report", "-m", "x"]
    tls = ["--cafile", str(write_ca_file(fleet))]

    def publish(*options: str) -> int:
        return fleet.hosts.run([*base, *options], check=False).returncode

    assert publish(*tls, "-u", "tokyo", "-P", secrets["passwords"]["tokyo"]) == 0
    assert publish(*tls, "-u", "tokyo", "-P", secrets["passwords"]["austin"]) != 0
    assert publish(*tls) != 0
    assert publish("-u", "tokyo", "-P", secrets["passwords"]["tokyo"]) != 0


def test_node_cannot_read_another_nodes_mqtt_topics(fleet: PlaybookFleet) -> None:
    secrets = fleet.secrets()
    listen = ["mosquitto_sub", "-h", fleet.vps.underlay, "-p", "8883", "--cafile", str(write_ca_file(fleet))]
    listen += ["-W", "3", "-v"]
    listen += ["-u", "austin", "-P", secrets["passwords"]["austin"], "-t", "vagus/1/proving/#"]
    topics = {line.split()[0] for line in fleet.hosts.run(listen, check=False).stdout.splitlines() if line}
    assert "vagus/1/proving/nodes/austin/desired" in topics or "vagus/1/proving/nodes/austin/presence" in topics
    assert not [topic for topic in topics if "/nodes/" in topic and "/austin/" not in topic]


def test_changed_agent_setting_is_applied_by_reload_without_restart(fleet: PlaybookFleet) -> None:
    def service_pids() -> list[str]:
        units = "vagus-agent vagus-controller vagus-broker"
        return [host.ssh(f"systemctl show -P MainPID {units}").stdout for host in fleet.nodes]

    pids = service_pids()
    fleet.write_inventory({"vagus_agent_settings": {"probe": TOLERANT_PROBES | {"up_after": 6}}})
    result = fleet.play("site.yml", "--check", "--diff")
    assert "+up_after = 6" in result.stdout
    fleet.play("site.yml")
    assert service_pids() == pids
    journal = fleet.hosts["tokyo"].ssh("journalctl -u vagus-agent --no-pager").stdout
    assert f"{wording.RELOADED}; changed: probe.up_after" in journal
    fleet.write_inventory()
    fleet.play("site.yml")
    assert service_pids() == pids


def test_tunnel_is_reconfigured_when_inventory_changes(fleet: PlaybookFleet) -> None:
    tokyo, austin = fleet.hosts["tokyo"], fleet.hosts["austin"]
    index = austin.ssh("cat /sys/class/net/wg-vagus/ifindex").stdout
    secrets = fleet.secrets()
    del secrets["wireguard"]["austin"]
    fleet.secrets_file.write_text(yaml.safe_dump(secrets))
    fleet.vps.ssh("ip link del wg-vagus")
    fleet.write_inventory(
        host_variables={
            "tokyo": {"vagus_backup_interface": "wg1"},
            "austin": {"vagus_backup_mtu": 1320, "vagus_backup_port": 4500, "vagus_backup_keepalive": 10},
        }
    )
    fleet.play("site.yml")
    fleet.until("/links", lambda pairs: all_proven(pairs) and tokyo.ping(austin.backup, timeout_s=1).answered)
    assert tokyo.ssh("wg show interfaces").stdout.count("wg") == 1
    output = austin.ssh("cd /sys/class/net/wg-vagus; cat ifindex mtu; wg show wg-vagus listen-port").stdout
    assert output == f"{index}1320\n4500\n"
    # Keepalives are sent to the peer that austin reaches directly, but not to the one that it reaches through a relay.
    assert sorted(austin.ssh("wg show wg-vagus persistent-keepalive").stdout.split()[1::2]) == ["10", "off"]
    assert len(tokyo.ssh("wg show wg1 peers").stdout.split()) == 2, "austin's old key is still accepted"
    fleet.write_inventory()
    fleet.play("site.yml")
    fleet.until("/links", all_proven)


def test_new_machine_with_the_name_of_a_removed_host_gets_other_keys(fleet: PlaybookFleet) -> None:
    tokyo, files = fleet.hosts["tokyo"], ("keys.toml", "mqtt-password", "wireguard.key")
    old = {name: tokyo.ssh(f"cat /etc/vagus/agent/{name}").stdout for name in files}
    fleet.play("uninstall.yml", "-e", "vagus_uninstall=proving", "--limit", "tokyo")
    fleet.play("site.yml")
    fleet.until("/links", all_proven)
    assert [name for name in files if tokyo.ssh(f"cat /etc/vagus/agent/{name}").stdout == old[name]] == []
    login = ["--cafile", str(write_ca_file(fleet)), "-u", "tokyo", "-P", old["mqtt-password"].strip()]
    publish = ["mosquitto_pub", "-h", fleet.vps.underlay, "-p", "8883", *login, "-t", "x", "-m", "x"]
    assert fleet.hosts.run(publish, check=False).returncode != 0
    assert set(changed_tasks(fleet.play("site.yml")).values()) == {0}


def count_starts(fleet: PlaybookFleet) -> Counter[str]:
    """Count how often each vagus daemon has been started since its host booted."""
    starts: Counter[str] = Counter()
    for host in fleet.nodes:
        journal = host.ssh("journalctl -b -o cat _PID=1").stdout
        units = re.findall(r"^Starting vagus-(agent|controller|broker|tunnel)\.service", journal, re.MULTILINE)
        starts.update(f"{host.name} {unit}" for unit in units)
    return starts


def test_key_rotation_restarts_agents_and_controller_once_and_opens_no_incident(fleet: PlaybookFleet) -> None:
    old, starts = fleet.secrets(), count_starts(fleet)
    # Compare IDs, because an incident's title changes when it closes, and one from an earlier test may still be open.
    reopenings = {incident["id"]: incident["reopened"] for incident in incident_records(fleet.vps)}
    fleet.play("rotate-keys.yml")
    new = fleet.secrets()
    assert "next" not in new
    assert new["fleet_key"] != old["fleet_key"]
    assert not set(new["passwords"].values()) & set(old["passwords"].values())
    assert {key: new[key] for key in ("ca", "wireguard", "operator_password")} == {
        key: old[key] for key in ("ca", "wireguard", "operator_password")
    }
    assert count_starts(fleet) - starts == {"vps controller": 1, "vps agent": 1, "tokyo agent": 1, "austin agent": 1}
    fleet.until("/links", all_proven)
    for host in fleet.nodes:
        assert old["passwords"][host.name] not in host.ssh("cat /etc/vagus/agent/mqtt-password").stdout
    # The nodes must accept messages that the controller signs with the new key.
    nodes = fleet.until("/nodes", lambda nodes: all(node["epoch"] > 0 for node in nodes))
    assert all(not node["drift"] for node in nodes)
    incidents = incident_records(fleet.vps)
    assert {incident["id"]: incident["reopened"] for incident in incidents} == reopenings, incidents
    causes = [trouble for incident in incidents for trouble in incident["troubles"] if trouble["is_cause"]]
    assert [cause for cause in causes if not cause["over"]] == []


def test_site_playbook_changes_nothing_after_key_rotation(fleet: PlaybookFleet) -> None:
    assert changed_tasks(fleet.play("site.yml")) == {"vps": 0, "tokyo": 0, "austin": 0}


def test_interrupted_key_rotation_is_completed_by_running_it_again(fleet: PlaybookFleet) -> None:
    tokyo, file = fleet.hosts["tokyo"], "/etc/vagus/agent/keys.toml"
    # Bind-mount the key file onto itself, so that replacing it fails and interrupts the rotation.
    tokyo.ssh(f"mount --bind {file} {file}")
    assert fleet.play("rotate-keys.yml", check=False).returncode != 0
    tokyo.ssh(f"umount {file}")
    interrupted = fleet.secrets()
    assert set(interrupted["next"]) == {"fleet_key"}
    fleet.until("/nodes", lambda nodes: all(node["liveness"]["state"] == "fresh" for node in nodes))
    assert "a key rotation was interrupted: run rotate-keys.yml again" in flat_output(
        fleet.play("site.yml", check=False)
    )
    fleet.play("rotate-keys.yml")
    after = fleet.secrets()
    assert "next" not in after
    assert after["fleet_key"] == interrupted["next"]["fleet_key"] != interrupted["fleet_key"]
    fleet.until("/nodes", lambda nodes: all(node["epoch"] > 0 and not node["drift"] for node in nodes))
    fleet.until("/links", all_proven)
    assert changed_tasks(fleet.play("site.yml")) == {"vps": 0, "tokyo": 0, "austin": 0}


def test_key_rotation_is_refused_while_failover_is_paused(fleet: PlaybookFleet) -> None:
    ctl = "/opt/vagus/current/bin/vagusctl"
    fleet.vps.ssh(f"{ctl} pause --fleet --for 10m --reason 'somebody works'")
    secrets = fleet.secrets_file.read_text()
    result = fleet.play("rotate-keys.yml", check=False)
    assert result.returncode != 0
    assert "a pause is active (somebody works) and would be lost" in flat_output(result)
    assert fleet.secrets_file.read_text() == secrets
    fleet.vps.ssh(f"{ctl} resume --all")


def test_site_playbook_refuses_to_run_when_secrets_file_is_lost(fleet: PlaybookFleet) -> None:
    moved = fleet.secrets_file.with_suffix(".kept")
    fleet.secrets_file.rename(moved)
    result = fleet.play("site.yml", check=False)
    assert result.returncode != 0
    assert "already run a fleet: restore the file" in flat_output(result)
    assert not fleet.secrets_file.exists()
    moved.rename(fleet.secrets_file)


def test_secrets_file_stays_encrypted_if_the_user_encrypted_it_with_ansible_vault(fleet: PlaybookFleet) -> None:
    plain, password = fleet.secrets_file.read_bytes(), fleet.hosts.dir / "vault-password"
    password.write_text("between us\n")
    vault = [str(Path(sys.executable).with_name("ansible-vault")), "encrypt", "--vault-password-file", str(password)]
    fleet.hosts.run([*vault, str(fleet.secrets_file)])
    result = fleet.play("site.yml", check=False)
    assert result.returncode != 0
    assert "cannot be decrypted: run with --ask-vault-pass or --vault-password-file" in flat_output(result)
    unlocked = ("--vault-password-file", str(password))
    assert changed_tasks(fleet.play("site.yml", *unlocked)) == {"vps": 0, "tokyo": 0, "austin": 0}
    # Adding a broker user rewrites the secrets file, which must be encrypted with the same vault password.
    fleet.write_inventory(host_variables={"vps": {"vagus_broker_home_assistant": True}})
    fleet.play("site.yml", *unlocked)
    assert fleet.secrets_file.read_bytes().startswith(b"$ANSIBLE_VAULT;")
    fleet.hosts.run([vault[0], "decrypt", *vault[2:], str(fleet.secrets_file)])
    assert "homeassistant" in fleet.secrets()["passwords"]
    fleet.secrets_file.write_bytes(plain)
    fleet.write_inventory()
    fleet.play("site.yml")


def test_node_that_joined_without_ansible_can_be_exported_to_the_inventory(fleet: PlaybookFleet) -> None:
    join = {"address": fleet.vps.underlay, "service_networks": ["10.118.0.0/24", "fd76::/64"]}
    controller = {"vps": {"vagus_controller_settings": {"join": join, "load": {"enter_per_core": 1000.0}}}}
    fleet.write_inventory(host_variables=controller)
    fleet.play("site.yml")
    assert changed_tasks(fleet.play("site.yml")) == {"vps": 0, "tokyo": 0, "austin": 0}

    line = fleet.vps.ssh("vagusctl nodes add osaka --site Osaka").stdout
    assert "Proven: 6 of 6 paths" in fleet.hosts["osaka"].ssh(line, timeout_s=300).stdout

    def all_six_proven(pairs: list[dict[str, object]]) -> bool:
        return len(pairs) == 6 and all_proven(pairs)

    # The playbook must not touch osaka, which was added with the one-line join command and is not in the inventory.
    assert f"osaka: {wording.JOINED}" in flat_output(fleet.play("site.yml"))
    assert changed_tasks(fleet.play("site.yml")) == {"vps": 0, "tokyo": 0, "austin": 0}
    fleet.until("/links", all_six_proven)

    exported = yaml.safe_load(fleet.vps.ssh("vagusctl nodes export osaka").stdout)["vagus_nodes"]["hosts"]
    fleet.unmanaged = ()
    fleet.write_inventory(host_variables=controller | exported)
    fleet.play("site.yml")
    assert changed_tasks(fleet.play("site.yml")) == dict.fromkeys(fleet.hosts, 0)
    fleet.until("/links", all_six_proven)
    fleet.hosts["osaka"].reboot()
    fleet.until("/links", all_six_proven)


def test_no_playbook_output_ever_contains_a_secret(fleet: PlaybookFleet) -> None:
    fleet.play("site.yml", "-vvv", "--diff")
    assert len(fleet.known_secrets) > 10
    for output in fleet.outputs:
        assert not [secret for secret in fleet.known_secrets if secret in output]


def test_uninstall_playbook_leaves_nothing_behind(fleet: PlaybookFleet, before: dict[str, HostSnapshot]) -> None:
    result = fleet.play("uninstall.yml", "-e", "vagus_uninstall=another", check=False)
    assert result.returncode != 0
    assert fleet.hosts["tokyo"].ssh("systemctl is-active vagus-agent").stdout.strip() == "active"
    fleet.play("uninstall.yml", "-e", "vagus_uninstall=proving")
    for name, host in fleet.hosts.items():
        # Ignore Tailscale's preferences. Joining turned on --accept-routes, and it stays on because other software may
        # now rely on it.
        left = left_behind(before[name], host.snapshot())
        assert [line for line in left if not line.startswith("files: /var/lib/tailscale/prefs.json ")] == []
    # A second uninstall finds nothing to remove.
    assert set(changed_tasks(fleet.play("uninstall.yml", "-e", "vagus_uninstall=proving")).values()) == {0}


def write_inventory_with_tailscale_addresses(fleet: PlaybookFleet, *, monitor_only: bool) -> None:
    addresses = {host.name: {"vagus_service_addresses": [host.overlay, host.overlay6]} for host in fleet.nodes}
    fleet.write_inventory({"vagus_monitor_only": monitor_only, "vagus_cluster_manage": True}, addresses)


def wait_until_proven(fleet: PlaybookFleet, paths: int) -> None:
    fleet.until("/links", lambda pairs: all_proven(pairs) and sum(len(pair["paths"]) for pair in pairs) == paths)


def test_monitoring_only_leaves_the_network_alone_and_raises_no_alarm(fleet: PlaybookFleet) -> None:
    def network() -> list[object]:
        snapshots = (host.snapshot() for host in fleet.nodes)
        return [(state.rules, state.routes, state.links, state.kernel) for state in snapshots]

    fleet.unmanaged = {"osaka"}
    without_vagus, warnings = network(), warnings_in_logs(fleet.hosts)
    write_inventory_with_tailscale_addresses(fleet, monitor_only=True)
    fleet.play("site.yml")
    wait_until_proven(fleet, 3)
    assert set(changed_tasks(fleet.play("site.yml")).values()) == {0}
    assert network() == without_vagus
    assert (warnings_in_logs(fleet.hosts), past_incidents(fleet.vps)) == (warnings, [])


def test_site_playbook_turns_failover_on_without_an_incident(fleet: PlaybookFleet) -> None:
    write_inventory_with_tailscale_addresses(fleet, monitor_only=False)
    fleet.play("site.yml")
    wait_until_proven(fleet, 6)
    assert past_incidents(fleet.vps) == []
    tokyo, austin = fleet.hosts["tokyo"], fleet.hosts["austin"]
    fleet.hosts.kill_overlay()
    fleet.until("/links", lambda pairs: [pair["observed"] for pair in pairs] == [["backup", "backup"]] * 3)
    assert tokyo.ping(austin.overlay, source=tokyo.overlay).answered == 3
