"""Tests `vagus-controller provision` on the example settings, and checks its output with a real Mosquitto."""

from __future__ import annotations

import errno
import os
import re
import signal
import socket
import ssl
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from msgspec.structs import replace

from support.sources import REPOSITORY
from vagus_agent.base.settings.loader import load as load_agent
from vagus_agent.base.settings.loader import load_keys
from vagus_controller.__main__ import main
from vagus_controller.joining import provision, registry_file
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.settings.loader import load
from vagus_install import authority, mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port
from vagus_protocol.signing import node_key
from vagus_runtime import durable

EXAMPLES = REPOSITORY
ProvisionRunner = Callable[..., int]


@pytest.fixture
def run_provision(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ProvisionRunner:
    """Return a function that runs `provision` in `tmp_path` instead of /etc/vagus, as the test's own user."""
    monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))

    def run(*arguments: str, change: tuple[str, str] = ("", "")) -> int:
        text = (EXAMPLES / "controller/vagus_controller/examples/controller.toml").read_text()
        text = text.replace("/etc/vagus/", f"{tmp_path}/").replace(*change)
        (tmp_path / "controller.toml").write_text(text)
        return main(["provision", *arguments, "--config", str(tmp_path / "controller.toml"), "--out", str(tmp_path)])

    return run


def unpack_node(directory: Path, node: str) -> dict[str, tarfile.TarInfo]:
    """Extract the tar file that `provision` wrote for `node` into the folder `on-<node>`.

    Return the tar entries by name.
    """
    file, root = directory / f"nodes/{node}.tar", directory / f"on-{node}"
    root.mkdir()
    subprocess.run(["tar", "-x", "-C", str(root), "-f", str(file)], check=True)
    with tarfile.open(file) as archive:
        return {member.name: member for member in archive.getmembers()}


def is_listening(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def broker(run_provision: ProvisionRunner, tmp_path: Path) -> Iterator[int]:
    """Run Mosquitto with the provisioned files and yield its port. Only the port, paths and user are changed."""
    assert run_provision("broker.example.org", "10.88.0.2") == 0
    port = free_port()
    conf = tmp_path / "broker/mosquitto.conf"
    text = conf.read_text().replace("listener 8883", f"listener {port} 127.0.0.1")
    text = text.replace("/etc/vagus/", f"{tmp_path}/").replace("/var/lib/vagus-broker/", f"{tmp_path}/state/")
    (tmp_path / "state").mkdir()
    conf.write_text(f"user root\npid_file {tmp_path}/pid\n{text}")
    with (tmp_path / "log").open("w") as log, subprocess.Popen(["mosquitto", "-c", str(conf)], stdout=log) as run:
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while not is_listening(port):
            assert run.poll() is None, (tmp_path / "log").read_text()
            assert time.monotonic() < deadline, (tmp_path / "log").read_text()
            time.sleep(0.02)
        yield port
        run.terminate()
    # Mosquitto must not log its periodic database saves, because every log line wears the SD card.
    assert "Saving in-memory database" not in (tmp_path / "log").read_text()


def can_publish(port: int, etc: Path, service: str, user: str, topic: str) -> bool:
    """Return whether `user` may publish to `topic`.

    The password is read from the folder `etc / service`, and the CA certificate from the folder `etc`.
    """
    password = (etc / service / "mqtt-password").read_text().strip()
    login = ["-h", "127.0.0.1", "-p", str(port), "--cafile", str(etc / "ca.pem"), "-u", user, "-P", password]
    command = ["mosquitto_pub", *login, "-V", "5", "-q", "1", "-t", topic, "-m", "x"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    return result.returncode == 0 and "Not authorized" not in result.stderr


def test_acl_limits_each_node_to_its_own_topics(broker: int, tmp_path: Path) -> None:
    unpack_node(tmp_path, "tokyo")
    tokyo = tmp_path / "on-tokyo/etc/vagus"
    assert can_publish(broker, tokyo, "agent", "tokyo", "vagus/1/home/nodes/tokyo/report")
    assert not can_publish(broker, tokyo, "agent", "tokyo", "vagus/1/home/nodes/austin/report")
    assert not can_publish(broker, tokyo, "agent", "austin", "vagus/1/home/nodes/austin/report")
    assert can_publish(broker, tmp_path, "controller", "controller", "vagus/1/home/nodes/austin/desired")


def test_broker_certificate_lists_all_addresses_and_is_valid_from_the_year_2000(
    run_provision: ProvisionRunner, tmp_path: Path
) -> None:
    assert run_provision("broker.example.org", "10.88.0.2", "fd88::2") == 0
    context = ssl.create_default_context(cafile=str(tmp_path / "broker/ca.pem"))
    [authority] = context.get_ca_certs()
    assert authority["notBefore"] == "Jan  1 00:00:00 2000 GMT"
    pem = tmp_path / "broker/certificate.pem"
    show = ["openssl", "x509", "-in", str(pem), "-noout", "-startdate", "-enddate", "-ext", "subjectAltName"]
    output = subprocess.run(show, check=True, capture_output=True, text=True).stdout
    assert "notBefore=Jan  1 00:00:00 2000 GMT" in output
    assert "notAfter=Dec 31 23:59:59 2099 GMT" in output
    names = {"127.0.0.1", "0:0:0:0:0:0:0:1", "localhost", "broker.example.org", "10.88.0.2", "FD88:0:0:0:0:0:0:2"}
    assert set(re.findall(r"(?:DNS|IP Address):(\S+?)(?:,|\s)", output)) == names


def test_tar_file_for_a_node_contains_the_files_that_the_example_settings_refer_to(
    run_provision: ProvisionRunner, tmp_path: Path
) -> None:
    assert run_provision("10.88.0.2") == 0
    members = unpack_node(tmp_path, "austin")
    assert {name: (m.uname, m.gname, oct(m.mode)) for name, m in members.items()} == {
        "etc/vagus": ("root", "root", "0o755"),
        "etc/vagus/ca.pem": ("root", "root", "0o644"),
        "etc/vagus/agent": ("root", "vagus-agent", "0o750"),
        "etc/vagus/agent/keys.toml": ("root", "vagus-agent", "0o640"),
        "etc/vagus/agent/mqtt-password": ("root", "vagus-agent", "0o640"),
    }
    text = (EXAMPLES / "agent/vagus_agent/examples/agent.toml").read_text()
    text = text.replace("/etc/vagus/", f"{tmp_path}/on-austin/etc/vagus/")
    (tmp_path / "agent.toml").write_text(text)
    key = bytes.fromhex((tmp_path / "controller/fleet.key").read_text())
    assert load_keys(load_agent(tmp_path / "agent.toml", files=True)).node == node_key(key, "austin")


def read_tree(directory: Path) -> dict[str, bytes]:
    return {str(file.relative_to(directory)): file.read_bytes() for file in directory.rglob("*") if file.is_file()}


def test_provisioning_a_new_node_leaves_the_files_of_other_nodes_unchanged(
    run_provision: ProvisionRunner, tmp_path: Path
) -> None:
    assert run_provision("10.88.0.2") == 0
    before = read_tree(tmp_path)
    assert run_provision() == 0
    assert read_tree(tmp_path) == before
    assert run_provision(change=('"berlin"', '"lisbon"')) == 0
    changed = {name for name, data in read_tree(tmp_path).items() if before.get(name) != data}
    assert changed == {"controller.toml", "broker/passwords", "controller/issued-keys.json", "nodes/lisbon.tar"}
    assert not (tmp_path / "nodes/berlin.tar").exists()


def test_a_new_fleet_key_changes_every_password_and_key(run_provision: ProvisionRunner, tmp_path: Path) -> None:
    assert run_provision("10.88.0.2") == 0
    before = read_tree(tmp_path)
    (tmp_path / "controller/fleet.key").unlink()
    assert run_provision() == 0
    changed = {name for name, data in read_tree(tmp_path).items() if before[name] != data}
    nodes = {f"nodes/{node}.tar" for node in ("tokyo", "austin", "berlin")}
    assert changed == {"controller/fleet.key", "controller/mqtt-password", "broker/passwords", *nodes}


@pytest.mark.parametrize(
    ("arguments", "change", "expected"),
    [
        ((), ("", ""), "list every address at which nodes reach the broker"),
        (("a,IP:1.2.3.4",), ("", ""), "'a,IP:1.2.3.4' is neither an address nor a host name"),
        (("10.88.0.2",), ("nodes = [", "# nodes = ["), "nodes: missing from the settings"),
        (("10.88.0.2",), ("ca_file = ", "# ca_file = "), "mqtt.ca_file: missing from the settings"),
    ],
)
def test_invalid_input_is_reported_before_any_file_is_written(
    run_provision: ProvisionRunner,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    arguments: tuple[str, ...],
    change: tuple[str, str],
    expected: str,
) -> None:
    assert run_provision(*arguments, change=change) == 1
    assert expected in capsys.readouterr().err
    assert set(read_tree(tmp_path)) == {"controller.toml"}


@pytest.mark.parametrize(
    ("file", "content", "expected"),
    [
        ("ca.key", "", "the CA's key is damaged"),
        ("ca.pem", "rubbish", "the CA's certificate is damaged"),
        ("key.pem", "rubbish", "the certificate's key is damaged"),
        ("ca.key", authority.create_ca()["key"], "the CA's key and certificate do not match"),
    ],
    ids=["empty CA key", "damaged CA", "damaged key", "key of another CA"],
)
def test_provision_with_an_unusable_key_or_ca_keeps_the_certificate(
    run_provision: ProvisionRunner, tmp_path: Path, capsys: pytest.CaptureFixture[str], file, content, expected
) -> None:
    assert run_provision("10.88.0.2") == 0
    (tmp_path / "broker" / file).write_text(content)
    before = read_tree(tmp_path)
    assert run_provision("10.88.0.3") == 1
    assert expected in capsys.readouterr().err
    assert read_tree(tmp_path) == before


def test_provision_refuses_to_overwrite_broker_files_that_ansible_manages(
    run_provision: ProvisionRunner, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "broker").mkdir()
    (tmp_path / "broker/acl").write_text("# Written by Ansible (role vagus_broker).\n")
    assert run_provision("10.88.0.2") == 1
    assert "is managed by Ansible: change the inventory and run site.yml" in capsys.readouterr().err
    assert set(read_tree(tmp_path)) == {"controller.toml", "broker/acl"}


def test_joined_node_gets_a_user_on_a_broker_that_ansible_manages(
    run_provision: ProvisionRunner, tmp_path: Path
) -> None:
    assert run_provision("10.88.0.2") == 0
    passwords, acl = tmp_path / "broker/passwords", tmp_path / "broker/acl"
    provisioned = dict(line.split(":", 1) for line in passwords.read_text().splitlines())
    # Rewrite the files as the playbook leaves them, with passwords from its secrets file.
    from_playbook = {name: mosquitto.password_line(name, "the playbook's").partition(":")[2] for name in provisioned}
    passwords.chmod(0o600)
    passwords.write_text("".join(f"{name}:{line}\n" for name, line in from_playbook.items()))
    acl.chmod(0o600)
    acl.write_text(f"# Written by Ansible (role vagus_broker).\n{acl.read_text()}")
    networks = 'service_networks = ["10.99.0.0/24"]\nbackup_networks = ["10.88.0.0/24"]\n'
    tables = f'[join]\naddress = "10.9.9.9"\n{networks}[http]\naccounts_dir = "{tmp_path}"\n'
    before = read_tree(tmp_path)

    def users(*added: str) -> dict[str, str]:
        registry_file.save(tmp_path, Registry(nodes=tuple(RegistryEntry(name=name) for name in added)))
        assert run_provision(change=("[http]\n", tables)) == 0
        return dict(line.split(":", 1) for line in passwords.read_text().splitlines())

    joined = users("osaka", "tokyo")
    assert joined.keys() - from_playbook.keys() == {"osaka"}
    assert joined.items() >= from_playbook.items()
    assert users() == from_playbook
    assert all("nodes.json" in name for name in read_tree(tmp_path).keys() - before.keys())


def test_home_assistant_gets_a_broker_user_when_enabled(run_provision: ProvisionRunner, tmp_path: Path) -> None:
    assert run_provision("10.88.0.2", change=("enabled = false", "enabled = true")) == 0
    assert "\nuser homeassistant\ntopic readwrite homeassistant/#\n" in (tmp_path / "broker/acl").read_text()
    assert "\nhomeassistant:$7$" in (tmp_path / "broker/passwords").read_text()
    assert (tmp_path / "broker/homeassistant-password").stat().st_mode & 0o777 == 0o600


def test_removed_node_loses_its_broker_user_and_its_keys(run_provision: ProvisionRunner, tmp_path: Path) -> None:
    assert run_provision("10.88.0.2") == 0
    assert (tmp_path / "nodes/tokyo.tar").exists()
    assert run_provision(change=('"tokyo"', '"lima"')) == 0
    assert not (tmp_path / "nodes/tokyo.tar").exists()
    assert "tokyo:" not in (tmp_path / "broker/passwords").read_text()


def test_broker_refuses_a_removed_node_although_no_file_can_be_written(
    run_provision: ProvisionRunner, broker: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_space(path: Path, *_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))

    def reports(node: str) -> bool:
        return can_publish(
            broker, tmp_path / f"on-{node}/etc/vagus", "agent", node, f"vagus/1/home/nodes/{node}/report"
        )

    for node in ("tokyo", "austin"):
        unpack_node(tmp_path, node)
    assert reports("tokyo")
    monkeypatch.setattr(durable, "write", no_space)
    assert run_provision(change=('"tokyo"', '"lima"')) == 1
    os.kill(int((tmp_path / "pid").read_text()), signal.SIGHUP)
    until(lambda: not reports("tokyo"), "the broker has reloaded its passwords")
    assert reports("austin")


@pytest.mark.parametrize("issuer", ["vagus", "owner"])
def test_new_join_address_extends_only_a_certificate_from_vagus(
    run_provision: ProvisionRunner, tmp_path: Path, issuer: str
) -> None:
    assert run_provision("old.example.org") == 0
    file = tmp_path / "broker/certificate.pem"
    if issuer == "owner":
        file.write_text(
            authority.issue_server_certificate(authority.create_ca(), ["old.example.org"], "")["certificate"]
        )
    join = f"""[join]
address = "new.example.org"
service_networks = ["10.99.0.0/24"]
backup_networks = ["10.88.0.0/24"]
certificate_file = "{tmp_path}/join.pem"
"""
    settings = tmp_path / "controller.toml"
    settings.write_text(settings.read_text() + join)
    config = load(settings)
    provision.provision(replace(config, http=replace(config.http, accounts_dir=str(tmp_path))), tmp_path, (), print)
    hosts = authority.certificate_hosts(file.read_text())
    assert ("old.example.org" in hosts, "new.example.org" in hosts) == (True, issuer == "vagus")


def test_run_waits_for_another_one_to_finish(run_provision: ProvisionRunner, tmp_path: Path) -> None:
    is_waiting = re.compile(rf"-> FLOCK .*:{tmp_path.stat().st_ino} ")
    with ThreadPoolExecutor() as pool:
        with provision.exclusive(tmp_path):
            status = pool.submit(run_provision, "broker.example.org")
            until(lambda: status.done() or is_waiting.search(Path("/proc/locks").read_text()), "the run waits")
            assert not (tmp_path / "nodes").exists()
        assert status.result() == 0
    assert (tmp_path / "nodes/tokyo.tar").exists()
