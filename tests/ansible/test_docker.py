"""Follows docs/reference/docker.md with real Docker, in a home with two Pis and a NAS that has no Tailscale.

The tests share the hosts and must run in order.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import doc_commands
import tailscale_real
from docker_host import DockerHost, provide_base_image
from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from other_version import copy_source
from vagus_install import docker
from vagus_lab.harness.routers import RouterSpec
from vagus_protocol import __version__

NAS, PIS = "austin", ("pi2", "pi3")
PUBLIC = "203.0.113.7"
FOLDER = "vagus/packaging/docker"
EXEC = "docker compose exec -T vagus"


class DockerHome(JoinedFleet):
    def on_nas(self, command: str, *, fails: bool = False) -> str:
        return self.run_on(NAS, f"cd {FOLDER}\n{command}", fails=fails)

    def documented(self, title: str) -> str:
        [step] = doc_commands.steps("reference/docker.md", title, ("host",))
        return step.commands.replace("192.168.1.10", self.hosts[NAS].underlay)

    def ctl_json(self, command: str):
        result = self.hosts[NAS].ssh(f"cd {FOLDER}; {EXEC} vagusctl {command} --json", check=False)
        return json.loads(result.stdout) if result.returncode == 0 else []

    def join(self, name: str, *options: str) -> str:
        return self.run_on(name, self.hosts[NAS].ssh(f"cd {FOLDER}; {EXEC} vagusctl nodes add {name}").stdout)

    def until(self, ready: Callable[[], object]) -> None:
        try:
            super().until(ready)
        except AssertionError:
            self.on_nas(f"docker compose logs --tail 60; {EXEC} vagusctl nodes")
            raise

    def wait_for_nodes(self, *names: str) -> None:
        self.until(lambda: {node["name"] for node in self.ctl_json("nodes") if node["online"]} == {*names})

    def inspect(self) -> dict:
        return json.loads(self.hosts[NAS].ssh("docker inspect vagus-vagus-1").stdout)[0]

    def page_listeners(self) -> set[str]:
        return {line.split()[3] for line in self.run_on(NAS, "ss -Hltn sport = 8118").splitlines()}


@pytest.fixture(scope="module")
def home(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> DockerHome:
    placements = {name: HostPlacement("", "", home="home") for name in PIS}
    placements[NAS] = HostPlacement("", "", home="home", host_type=DockerHost)
    hosts = booted(NAS, *PIS, placements=placements, homes={"home": RouterSpec()}, real_tailscale=True)
    hosts[NAS].ssh("systemctl stop tailscaled")
    for host in (hosts[name] for name in PIS):
        host.service, host.service6 = host.ssh("tailscale ip").stdout.split()
        host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
    provide_base_image(hosts, NAS, tmp_path_factory.mktemp("mirror"))
    home = DockerHome(hosts)
    home.send(copy_source(tmp_path_factory.mktemp("source") / "origin", __version__).parent, "origin")
    home.run_on(NAS, "git config --global safe.directory '*'; git init -q origin")
    home.publish_commit()
    home.run_on(NAS, "umask 077; git clone -q origin vagus")
    return home


def test_compose_without_an_address_names_the_env_file(home: DockerHome) -> None:
    assert "into .env" in home.on_nas("docker compose up -d", fails=True)


def test_start_works_with_a_taken_port_and_a_corrected_address(home: DockerHome) -> None:
    address = home.hosts[NAS].underlay
    home.on_nas("systemd-run --unit other-program systemd-socket-activate --accept --listen 8118 true")
    for given in ("192.168.77.1", address):
        home.on_nas(f"VAGUS_ADDRESS={given} docker compose up -d --wait")
    compose = f"VAGUS_ADDRESS={address} docker compose"
    home.until(lambda: f"http://{address}:8120" in home.hosts[NAS].ssh(f"cd {FOLDER}; {compose} logs").stdout)
    home.run_on("pi2", f"curl -fsS http://{address}:8120/login")
    home.on_nas(f"{compose} exec -T vagus vagusctl nodes; {compose} down --volumes; systemctl stop other-program")


def test_one_address_starts_a_healthy_controller_whose_log_has_the_link_but_no_password(home: DockerHome) -> None:
    home.run_on(NAS, f"cd vagus\n{home.documented('Start')}")
    home.until(lambda: "nodes add NAME" in home.hosts[NAS].ssh(f"cd {FOLDER}; docker compose logs").stdout)
    log, link = home.on_nas("docker compose logs"), f"http://{home.hosts[NAS].underlay}:8118"
    password = home.on_nas(home.documented("Sign in")).strip()
    assert link in log
    assert password not in log
    assert not re.search("sudo|systemctl|journalctl|failed|To do", log)
    sign_in = f"curl -sS -o /dev/null -w '%{{http_code}}' -d user=operator -d password={password} {link}/login"
    assert home.run_on("pi2", f"{sign_in} -H 'Origin: {link}'") == "303"
    assert home.page_listeners() == {"127.0.0.1:8118", link.removeprefix("http://")}


def test_container_has_no_root_no_capabilities_no_published_port_and_one_volume(home: DockerHome) -> None:
    states = home.on_nas(f"{EXEC} sh -c 'cat /proc/[0-9]*/status 2>/dev/null; true' | grep -E '^(Uid|CapBnd|NoNew)'")
    assert {*re.findall(r"\t(\w+)", states)} == {"8118", "0" * 16, "1"}
    container = home.inspect()
    assert [mount["Name"] for mount in container["Mounts"]] == ["vagus_data"]
    assert not container["NetworkSettings"]["Ports"]
    home.on_nas(f"{EXEC} touch /var/tmp/file", fails=True)


def test_hints_name_commands_that_work_with_docker(home: DockerHome) -> None:
    hints = home.on_nas(f"{EXEC} vagusctl nodes; {EXEC} vagusctl status")
    assert f"{docker.EXEC} vagusctl nodes add" in " ".join(hints.split())
    assert "sudo" not in hints
    assert "down --volumes" in home.on_nas(f"{EXEC} vagus-controller uninstall --yes", fails=True)


def test_second_container_may_not_change_the_running_controllers_files(home: DockerHome) -> None:
    command = "docker compose run --rm vagus vagus-controller rotate-keys --no-ssh"
    assert "start the container" in home.on_nas(command, fails=True)


def test_nodes_join_and_fail_over_although_the_host_is_no_node(home: DockerHome) -> None:
    with ThreadPoolExecutor() as pool:
        output = "".join(pool.map(home.join, PIS))
    assert "To do" not in output
    assert f"{docker.EXEC} vagusctl nodes remove" in output
    home.until(lambda: [path["proven"] for pair in home.ctl_json("links") for path in pair["paths"]] == [True, True])
    assert "because it has no agent" in " ".join(home.on_nas(f"{EXEC} vagusctl survival").split())
    pi2, pi3 = (home.hosts[name] for name in PIS)
    home.hosts.kill_overlay()
    pairs = ((pi2, pi3), (pi3, pi2))
    home.until(lambda: all("wg-vagus" in a.run(["ip", "route", "get", b.service]).stdout for a, b in pairs))
    assert pi2.ping(pi3.service, source=pi2.service).answered == 3
    home.hosts.restore_links()


def test_stop_is_clean_and_a_damaged_broker_database_does_not_prevent_the_next_start(home: DockerHome) -> None:
    started = time.monotonic()
    home.on_nas("docker compose stop")
    assert time.monotonic() - started < 15
    assert home.inspect()["State"]["ExitCode"] == 0
    database = "/var/lib/docker/volumes/vagus_data/_data/broker/mosquitto.db"
    home.on_nas(f"test -s {database}; echo damaged-by-a-power-cut > {database}; docker compose up -d --wait")
    home.run_on(NAS, f"test -s {database}.damaged")
    home.wait_for_nodes(*PIS)


def test_health_check_fails_without_the_broker_and_a_crashed_controller_returns(home: DockerHome) -> None:
    home.on_nas(f"{EXEC} sv stop vagus-broker; sleep 1; {EXEC} check-health", fails=True)
    home.on_nas(f"{EXEC} sv start vagus-broker; {EXEC} sv kill vagus-controller")
    home.wait_for_nodes(*PIS)
    home.on_nas(f"{EXEC} check-health")


def test_another_address_is_refused_and_the_fleet_keeps_its_controller(home: DockerHome) -> None:
    log = home.on_nas("VAGUS_ADDRESS=nas.example.org docker compose up -d --wait; docker compose logs")
    assert "uses the address" in log
    home.wait_for_nodes(*PIS)


def test_host_can_join_as_a_node_and_setup_then_offers_the_tailnet(home: DockerHome) -> None:
    home.run_on(NAS, f"systemctl start tailscaled; {tailscale_real.LOGIN}")
    home.join(NAS)
    home.wait_for_nodes(NAS, *PIS)
    output = home.on_nas("echo y | script -qec 'docker compose exec vagus vagus-controller setup' /dev/null")
    assert "and a node." in output
    [link] = set(re.findall(r"http://100[\d.]+:8118", output))
    home.until(lambda: home.hosts["pi2"].ssh(f"curl -fsS -m 5 {link}", check=False).returncode == 0)


def test_pull_and_build_upgrade_the_controller_and_then_the_nodes(home: DockerHome) -> None:
    home.run_on(NAS, "echo '# changed' >> origin/common/vagus_protocol/topics.py")
    version = f"{__version__}+g{home.publish_commit()}"
    home.on_nas(home.documented("Upgrade"))
    assert home.on_nas(f"{EXEC} vagus-controller --version").split()[-1] == version
    for name in (NAS, *PIS):
        home.run_on(name, "vagus-agent upgrade")
    home.wait_for_versions(**dict.fromkeys((NAS, *PIS), version))


def test_removed_node_loses_its_broker_login(home: DockerHome) -> None:
    home.on_nas(f"{EXEC} vagusctl nodes remove pi3")
    home.until(lambda: "pi3:" not in home.on_nas(f"{EXEC} cut -c1-4 /etc/vagus/broker/passwords"))
    home.wait_for_nodes(NAS, "pi2")


def test_backup_restores_in_place(home: DockerHome) -> None:
    home.on_nas(home.documented("Back up"))
    assert "all 2 nodes report" in home.on_nas(home.documented("Restore"))


def test_page_is_not_served_on_a_public_address(home: DockerHome) -> None:
    home.on_nas(f"docker compose down --volumes; ip address add {PUBLIC}/32 dev lo")
    home.on_nas(f"VAGUS_ADDRESS={PUBLIC} docker compose up -d --wait; ip address del {PUBLIC}/32 dev lo")
    assert home.page_listeners() == {"127.0.0.1:8118", f"{home.run_on(NAS, 'tailscale ip -4').strip()}:8118"}


def test_backup_restores_into_a_new_volume(home: DockerHome) -> None:
    assert "all 2 nodes report" in home.on_nas(f"{home.documented('Restore').strip()} --force")
    home.on_nas(home.documented("Sign in"), fails=True)


def test_backup_moves_the_controller_out_of_docker_and_back(home: DockerHome) -> None:
    nas, pi = home.hosts[NAS], home.hosts["pi3"]
    home.on_nas("docker compose cp vagus:/opt/vagus/offered ~/release; docker compose stop")
    pi.ssh("base64 -d | tar -x", input=nas.ssh("tar -c release vagus-backup.tar.gz | base64").stdout)
    install = "apt-get install -qq -y --no-install-recommends mosquitto; ./install-release --release . --upgrade"
    home.run_on("pi3", f"cd release; {install} --parts controller")
    restore = f"vagus-controller restore ../vagus-backup.tar.gz --address {pi.underlay}"
    assert "all 2 nodes report" in home.run_on("pi3", f"cd release; {restore}")
    assert home.run_on("pi3", "stat -c %U /etc/vagus /etc/vagus/broker/ca.key").split() == ["root", "root"]
    home.run_on("pi3", "vagus-controller backup native.tar.gz; systemctl stop vagus-controller vagus-broker")
    nas.ssh("base64 -d > vagus-backup.tar.gz", input=pi.ssh("base64 native.tar.gz").stdout)
    home.on_nas("docker compose down --volumes; docker compose up -d --wait")
    restore = f"{home.documented('Restore').strip()} --force --address {nas.underlay}"
    assert "all 2 nodes report" in home.on_nas(restore)


def test_other_maintenance_commands_work(home: DockerHome) -> None:
    assert "Not reporting" not in home.on_nas(f"{EXEC} vagus-controller report --interval 3")
    assert "docker compose logs" in home.on_nas(f"{EXEC} vagus-controller bug-report")
    assert "--no-ssh" in home.on_nas(f"{EXEC} vagus-controller rotate-keys --force", fails=True)
    assert "The keys are changed" in home.on_nas(f"{EXEC} vagus-controller rotate-keys --force --no-ssh")
    home.until(lambda: home.hosts[NAS].ssh(f"cd {FOLDER}; {EXEC} check-health", check=False).returncode == 0)
