"""Tests discovery, the installer's step that finds k3s on a node and sets up vagus for it.

Discovery must find the k3s data directory, clean up after k3s is uninstalled, and restore the Tailscale routes that k3s
withdraws.
"""

from __future__ import annotations

import json
import os
import shutil
import time

import pytest

from unit.ansible.inventory_samples import valid_fleet
from unit.install.system_harness import FakeSystem
from vagus_agent.diagnostics import discovery_problem
from vagus_install import cluster, commands, discovery_inputs, k3s, node, playbook, remove
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    AGENT_TOML,
    ETCD_TOML,
    K3S_DATA,
    K3S_DROP_IN,
    K3S_PROBLEM,
    KUBEADM_DROP_IN,
    UNITS,
    NodeSpec,
)
from vagus_inventory import descriptions, plan, secrets

SSD = "/mnt/ssd/k3s"
UNIT = f"{UNITS}/k3s.service"
CONFIG = "/etc/rancher/k3s/config.yaml"
RECORD = "/etc/vagus/installed.json"
SETTINGS = """\
addresses = ["10.99.0.2", "fd99::2"]
paths = [{ name = "overlay", interface = "tailscale0" }, { name = "backup", interface = "wg0" }]
"""
ROUTES = ["10.99.0.2/32", "fd99::2/128"]
RESTART = ["systemctl restart vagus-agent"]


def unit(*arguments, more=""):
    """Return a systemd unit like the one that the install script of k3s writes."""
    quoted = "".join(f"\t'{argument}' \\\n" for argument in arguments[1:])
    return (
        f"[Service]\nEnvironmentFile=-/etc/default/%N\nEnvironmentFile=-{UNIT}.env\n{more}\n"
        f"ExecStartPre=-/sbin/modprobe overlay\nExecStart=/usr/local/bin/k3s \\\n    {arguments[0]} \\\n{quoted}\n"
    )


def process(*command, uid=0, pids="7"):
    return {"/proc/7/cmdline": "\0".join(command) + "\0", "/proc/7/status": f"Uid:\t{uid}\t0\t0\t0\nNSpid:\t{pids}\n"}


def put_data(machine, data_dir):
    for name in ("server-ca.crt", "client.crt", "client.key"):
        machine.put(f"{data_dir}/server/tls/etcd/{name}", f"{data_dir}\n-----END X-----\n")
    for name in ("server/db/etcd/member/wal", "agent/client-kube-proxy.crt"):
        machine.put(f"{data_dir}/{name}", name)


def discover(machine):
    return machine.discover()


def run_ansible(machine, tmp_path, **variables):
    fleet = valid_fleet({"tokyo": variables})
    names = [host.name for host in fleet.nodes]
    stored_secrets, _ = secrets.generate_missing(
        {}, users=["controller", *names], tunnels=names, hosts=["a"], random=os.urandom
    )
    planned = plan.host_plan(fleet, fleet.hosts["tokyo"], stored_secrets, "") | {"release_dir": str(tmp_path)}
    (tmp_path / "systemd").mkdir(exist_ok=True)
    task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
    return playbook.run_task(InstallRun(machine, force=True), json.loads(json.dumps(task)))


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    machine = FakeSystem(tmp_path / "machine")
    node.set_up(InstallRun(machine), NodeSpec(SETTINGS), lambda _: True)
    monkeypatch.setattr(discovery_problem, "FILE", machine.path(K3S_PROBLEM))
    assert discover(machine) == []
    return machine


@pytest.fixture
def server(machine):
    machine.put(UNIT, unit("server", "--data-dir", SSD))
    put_data(machine, SSD)
    assert discover(machine) == []
    return machine


DATA_DIR_SOURCES = {
    "option": {UNIT: unit("server", "--cluster-init", "--data-dir", SSD)},
    "option with =": {UNIT: unit("server", f"--data-dir={SSD}/")},
    "short option": {UNIT: unit("server", "-d", SSD)},
    "named unit of a package": {"/usr/lib/systemd/system/k3s-home.service": unit("server", "-d", SSD)},
    "unit drop-in": {
        UNIT: unit("server", "-d", "/old"),
        f"{UNIT}.d/ssd.conf": f"[Service]\nExecStart=\nExecStart=k3s --debug server -d {SSD}\n#ExecStart=\n",
    },
    "shell": {UNIT: f"[Service]\nExecStart=/bin/sh -c 'exec /usr/bin/k3s server -d {SSD}'"},
    "variable": {UNIT: unit("server $OPTIONS"), "/etc/default/k3s": f'OPTIONS="-d {SSD}"'},
    "relative": {UNIT: unit("server", "-d", "k3s", more="WorkingDirectory=/mnt/ssd")},
    "environment file": {UNIT: unit("server"), f"{UNIT}.env": f"K3S_TOKEN='x'\nK3S_DATA_DIR='{SSD}'\n"},
    "environment": {UNIT: unit("server", more=f'Environment=A=1 "K3S_DATA_DIR={SSD}"')},
    "process": process("/usr/local/bin/k3s", "server", "--data-dir", SSD),
    "process with hidden arguments": {UNIT: unit("server", "-d", SSD)} | process("/usr/local/bin/k3s server", "", ""),
    "comments": {CONFIG: f"# data-dir: /old\ndata-dir: {SSD}  # the SSD\nother:\n  data-dir: /nested\n"},
    "quotes and CRLF": {CONFIG: f'\ufeff"data-dir": "{SSD}"\r\ntoken: x\r\n'},
    "plain and CRLF": {CONFIG: f"---\r\ndata-dir: {SSD}\r\n"},
    "indented, single quotes": {CONFIG: f"  token: x\n  data-dir: '{SSD}' # SSD"},
    "next line": {CONFIG: f"data-dir:\n  {SSD}\n"},
    "folded": {CONFIG: f"data-dir: >-\n  {SSD}\n"},
    "flow style": {CONFIG: f"{{token: x, data-dir: {SSD}, tls-san: [a, b]}}\n"},
    "config drop-ins": {
        CONFIG: "data-dir: /old",
        f"{CONFIG}.d/10.yaml": "data-dir: /older",
        f"{CONFIG}.d/20.yml": f"data-dir: {SSD}",
        f"{CONFIG}.d/30.yaml": "token: x",
        f"{CONFIG}.d/40.yaml.bak": "data-dir: /backup",
    },
    "JSON": {f"{CONFIG}.d/50-rancher.yaml": json.dumps({"token": "x", "data-dir": SSD})},
    "--config": {UNIT: unit("server", "--config", "/k3s.yaml"), "/k3s.yaml": f"data-dir: {SSD}", CONFIG: "d: /old"},
    "K3S_CONFIG_FILE": {UNIT: unit("server"), f"{UNIT}.env": "K3S_CONFIG_FILE=/c", "/c.d/a.yaml": f"data-dir: {SSD}"},
    "option before config": {UNIT: unit("server", "-d", SSD), CONFIG: "data-dir: /old"},
    "config before environment": {UNIT: unit("server"), f"{UNIT}.env": "K3S_DATA_DIR=/old", CONFIG: f"data-dir: {SSD}"},
    "enabled unit first": {
        UNIT: unit("server", "-d", "/old"),
        f"{UNITS}/k3s-new.service": unit("server", "-d", SSD),
        f"{UNITS}/multi-user.target.wants/k3s-new.service": "",
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("files", DATA_DIR_SOURCES.values(), ids=DATA_DIR_SOURCES)
def test_k3s_data_directory_is_found_wherever_it_is_configured(machine, files):
    for name, text in files.items():
        machine.put(name, text)
    # Users who move the k3s data to an SSD often leave the old copy in the default directory.
    put_data(machine, K3S_DATA)
    put_data(machine, SSD)
    assert discover(machine) == []
    assert machine.read("/etc/vagus/agent/found-etcd-key.pem").startswith(SSD)
    assert machine.read(K3S_DROP_IN) == machine.shipped()["k3s.conf"].replace(K3S_DATA, SSD)


IGNORED = {
    "a user's process": process("k3s", "server", "-d", SSD, uid=1000),
    "a container's process": process("k3s", "server", "-d", SSD, pids="7\t1"),
    "another subcommand": {f"{UNITS}/k3s-backup.service": unit("etcd-snapshot", "server", "-d", SSD)},
    "empty value": {CONFIG: f"data-dir:\n{SSD}: x\n"},
    "only a comment": {CONFIG: f"data-dir: # {SSD}\n"},
    "line break": {CONFIG: json.dumps({"data-dir": "/x\nExecStartPre=/x"})},
    "not a mapping": {CONFIG: "[" * 100_000, f"{CONFIG}.d/a.yaml": "[1]", UNIT: "ExecStart='k3s\n=\n\\"},
}


@pytest.mark.parametrize("files", IGNORED.values(), ids=IGNORED)
def test_default_data_directory_is_used_if_k3s_settings_are_untrusted_or_invalid(machine, files):
    for name, text in files.items():
        machine.put(name, text)
    put_data(machine, K3S_DATA)
    assert k3s.find(machine).data_dir == K3S_DATA


def test_percent_sign_is_escaped_for_systemd(machine):
    machine.put(CONFIG, "data-dir: /mnt/100% ssd#1")
    put_data(machine, "/mnt/100% ssd#1")
    discover(machine)
    assert "=kubeconfig:/mnt/100%% ssd#1/agent/kubeproxy.kubeconfig\n" in machine.read(K3S_DROP_IN)


def test_k3s_worker_credentials_are_used_only_if_the_user_installed_the_systemd_drop_in(machine):
    machine.put(f"{UNITS}/k3s-agent.service", unit("agent", "-d", SSD))
    put_data(machine, SSD)
    assert (discover(machine), machine.read(K3S_DROP_IN), machine.read(ETCD_TOML)) == ([], None, None)
    example = "/opt/vagus/releases/1/lib/python3/site-packages/vagus_agent/examples/k3s.conf"
    for name in (example, K3S_DROP_IN):
        machine.put(name, machine.shipped()["k3s.conf"])
    discover(machine)
    assert f"{SSD}/agent/kubeproxy.kubeconfig" in machine.read(K3S_DROP_IN)


@pytest.mark.parametrize("missing", [f"{SSD}/server", f"{SSD}/server/db", f"{SSD}/server/tls/etcd/client.key"])
def test_discovery_reports_missing_k3s_data_and_keeps_the_files_that_it_wrote_earlier(server, missing):
    before = server.files()
    server.path(missing).rename(server.path("/unmounted"))
    server.path(missing).symlink_to("nowhere")
    [note] = discover(server)
    problem = discovery_problem.read()
    assert (problem.code, note) == ("k3s-data-missing", f"{problem.text}: {problem.remedy}")
    assert f"{missing} does not exist (the data directory is set by k3s.service)" in note
    assert (server.commands, server.files()) == ([], before | {K3S_PROBLEM: server.files()[K3S_PROBLEM]})

    server.path(missing).unlink()
    server.path("/unmounted").rename(server.path(missing))
    assert (discover(server), discovery_problem.read()) == ([], None)
    assert (server.commands, server.files()) == (RESTART, before)


def test_missing_k3s_data_is_reported_during_setup_and_found_once_it_exists(machine, tmp_path):
    machine.put(UNIT, unit("server", "-d", SSD))
    [note] = run_ansible(machine, tmp_path)
    assert f"{SSD}/server does not exist" in note
    assert note in node.set_up(InstallRun(machine), node.current_spec(machine), lambda _: True)
    put_data(machine, SSD)
    assert run_ansible(machine, tmp_path) == []
    assert SSD in machine.read(K3S_DROP_IN)
    machine.path(UNIT).unlink()
    run_ansible(machine, tmp_path)
    assert (machine.read(K3S_DROP_IN), machine.read(ETCD_TOML)) == (None, None)


@pytest.mark.parametrize("keep_data", [True, False])
def test_uninstalling_k3s_removes_everything_that_discovery_wrote(server, keep_data):
    if not keep_data:
        shutil.rmtree(server.path(SSD))
        discover(server)
    server.path(UNIT).unlink()
    assert (discover(server), server.commands) == ([], RESTART)
    assert not [name for name in server.files() if "k3s" in name or "etcd" in name]


def test_edited_drop_in_is_kept_after_k3s_is_uninstalled(server):
    server.put(K3S_DROP_IN, "mine")
    server.path(UNIT).unlink()
    discover(server)
    assert server.read(K3S_DROP_IN) == "mine"


def test_uninstalling_a_node_deletes_the_record_of_its_k3s_problem(server):
    shutil.rmtree(server.path(SSD))
    discover(server)
    remove.remove(InstallRun(server), ["node"], remove_shared=False)
    assert not server.path(K3S_PROBLEM).exists()


def test_systemd_drop_in_for_kubeadm_is_present_only_while_the_cluster_exists(machine):
    scheduler, shipped = "/etc/kubernetes/scheduler.conf", machine.shipped()["kubeadm.conf"]
    machine.put(KUBEADM_DROP_IN, shipped)
    discover(machine)
    assert (machine.read(KUBEADM_DROP_IN), machine.commands) == (None, RESTART)
    machine.put(scheduler, "")
    discover(machine)
    assert (machine.read(KUBEADM_DROP_IN), machine.commands) == (shipped, RESTART)

    # Respect the user's changes: a deleted drop-in is not recreated, and an edited one is not removed.
    machine.path(KUBEADM_DROP_IN).unlink()
    discover(machine)
    assert machine.read(KUBEADM_DROP_IN) is None
    machine.path(scheduler).unlink()
    machine.put(KUBEADM_DROP_IN, shipped.replace("scheduler.conf", "reader.conf"))
    discover(machine)
    assert "reader.conf" in machine.read(KUBEADM_DROP_IN)


@pytest.mark.parametrize(
    ("remaining", "restored"),
    [
        ([], ROUTES),
        (["10.42.1.0/24"], ROUTES),
        (["0.0.0.0/0", "::/0"], ROUTES),
        (["10.99.0.0/24"], ROUTES[1:]),
    ],
    ids=["k3s-killall.sh", "--vpn-auth", "exit node", "covering route"],
)
def test_withdrawn_tailscale_routes_are_restored_and_other_routes_are_kept(machine, remaining, restored):
    machine.prefs["AdvertiseRoutes"] = remaining
    assert discover(machine) == []
    assert machine.prefs["AdvertiseRoutes"] == [*remaining, *restored]
    assert (discover(machine), machine.commands) == ([], [])


def test_tailscale_routes_are_restored_on_a_node_installed_by_release_0_3(machine):
    stored = json.loads(machine.read(RECORD))
    fields = ("written", "pending", "addresses", "undo", "ansible", "etcd_by_port")
    machine.put(RECORD, json.dumps({name: stored[name] for name in fields}))
    machine.prefs["AdvertiseRoutes"] = []
    discover(machine)
    assert machine.prefs["AdvertiseRoutes"] == ROUTES


@pytest.mark.parametrize(
    ("prefs", "files"),
    [
        ({"WantRunning": False}, {}),
        ({"LoggedOut": True}, {}),
        ({}, {AGENT_TOML: SETTINGS.replace("::2", "::7").replace(".0.2", ".0.7")}),
        ({}, {AGENT_TOML: SETTINGS.replace("tailscale0", "nebula1")}),
        ({}, {RECORD: '{"advertised": ["nonsense"]}'}),
        ({}, {RECORD: "{}"}),
    ],
    ids=["tailscale down", "logged out", "other addresses", "other overlay", "damaged record", "no setup"],
)
def test_routes_are_not_restored_when_tailscale_is_down_or_unmanaged(machine, prefs, files):
    machine.prefs |= {"AdvertiseRoutes": [], **prefs}
    for name, text in files.items():
        machine.put(name, text)
    assert (discover(machine), machine.commands) == ([], [])


def test_routes_set_by_ansible_are_restored_only_if_vagus_may_manage_tailscale(machine, tmp_path):
    for manage, restored in ((True, ["192.168.77.0/24"]), (False, [])):
        run_ansible(machine, tmp_path, vagus_tailscale_manage=manage, vagus_prefixes=["192.168.77.0/24"])
        machine.prefs["AdvertiseRoutes"] = []
        discover(machine)
        assert machine.prefs["AdvertiseRoutes"][-1:] == restored


def test_discovery_continues_if_the_tailscale_routes_cannot_be_restored(machine):
    machine.prefs["AdvertiseRoutes"] = []
    machine.failing_command = command = f"tailscale set --advertise-routes={','.join(ROUTES)}"
    put_data(machine, K3S_DATA)
    [note] = discover(machine)
    assert command in note
    assert machine.path(ETCD_TOML).exists()


def test_timer_skips_discovery_while_k3s_only_works(server):
    server.put(f"{SSD}/server/db/etcd/member/wal", "more")
    server.put("/proc/8/cmdline", "containerd-shim\0-address\0/run/k3s/containerd\0")
    server.peers = {"new": {}}
    assert discovery_inputs.are_unchanged(server, time.monotonic())
    assert not discovery_inputs.are_unchanged(server, time.monotonic() + discovery_inputs.MAX_AGE_S)


def test_k3s_that_is_started_by_hand_starts_discovery(machine):
    for name, text in process("k3s", "server", "--data-dir", SSD).items():
        machine.put(name, text)
    assert not discovery_inputs.are_unchanged(machine, time.monotonic())


def test_routes_that_are_withdrawn_again_right_after_their_restoration_are_restored(machine):
    for _ in range(2):
        machine.prefs["AdvertiseRoutes"] = []
        assert not discovery_inputs.are_unchanged(machine, time.monotonic())
        commands.discover_and_record(machine, print)
        assert machine.prefs["AdvertiseRoutes"] == ROUTES


def test_certificate_that_is_renewed_during_discovery_is_found_by_the_next_check(server, monkeypatch):
    def renew(*_):
        server.put(f"{SSD}/server/tls/etcd/client.crt", "renewed\n-----END X-----\n")

    monkeypatch.setattr(node, "_record_kubeadm_drop_in", renew)
    commands.discover_and_record(server, print)
    assert not discovery_inputs.are_unchanged(server, time.monotonic())


@pytest.mark.parametrize("text", ["", "[]", '{"at": 0, "inputs": [["new kind", "", 1]]}', '{"at": "", "inputs": []}'])
def test_damaged_record_of_the_inputs_starts_discovery(machine, text):
    machine.put(discovery_inputs.FILE, text)
    assert not discovery_inputs.are_unchanged(machine, 1.0)
