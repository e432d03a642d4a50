"""Follows docs/install.md on three fresh hosts, up to a failover and its notification, without editing a file.

The tests depend on each other and run in the order of the manual. They use the web page in Chromium, and paste each
join line exactly as the page or `vagusctl nodes add` shows it.
"""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

import doc_commands
import etcd_cluster
import fake_tailscale
from alarms import past_incidents, warnings_in_logs
from contract.tls_server import issue_certificate
from hosts import BootedHost, HostPlacement, Hosts, booted
from playbook_fleet import transports
from user_scripts import TERMINAL_SCRIPT
from vagus_lab.chromium import chromium
from vagus_lab.harness.hosts import INTERNET
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

REPOSITORY = Path(__file__).parents[2]
NODES = ("austin", "tokyo", "berlin")
SITES = {"austin": "Austin", "tokyo": "Tokyo", "berlin": "Berlin"}
# austin is the VPS. The backup between the two homes has to be relayed.
HOMES = {"tokyo": RouterSpec(), "berlin": CARRIER_GRADE}
# Each node's Tailscale address is also its service address, the one whose traffic vagus moves between paths.
PLACEMENTS = {
    name: HostPlacement(f"100.64.0.{number}", f"fd7a:115c:a1e0::{number}", home=name if name in HOMES else "")
    for number, name in enumerate(NODES, 1)
}


# This webhook server runs on the user's computer and appends each notification to a file as one line.
WEBHOOK_SCRIPT = """
import http.server, sys
class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open(sys.argv[1], "ab") as file:
            file.write(self.rfile.read(int(self.headers["content-length"])) + b"\\n")
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()
http.server.HTTPServer(("", 8080), Hook).serve_forever()
"""


class JoiningUser:
    """Plays a user who has three machines, with a vagus release on one of them."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts

    @property
    def dir(self) -> Path:
        return self.hosts.dir

    def logs(self) -> str:
        """Return the hosts' logs, for the report of a failed test."""
        return self.hosts.logs()

    def follow(self, page: str, title: str, **replaced: str) -> str:
        """Run the commands of the manual's section `title` on the host austin, and return their output.

        The example join line is skipped, because the controller generates the real one.
        """
        steps = [
            step
            for step in doc_commands.steps(page, title, ("austin", "machine"))
            if "pinnedpubkey" not in step.commands
        ]
        output = ""
        for step in steps:
            text = doc_commands.replace_all(step.commands.replace("sudo apt-get update\n", ""), replaced)
            output += (
                self.hosts["austin"].ssh(f"export DEBIAN_FRONTEND=noninteractive\nset -e\n{text}", timeout_s=300).stdout
            )
        return output

    def sign_in(self, page: Page) -> None:
        """Sign in through the SSH tunnel, with the password of the controller's first start."""
        password = self.hosts["austin"].ssh("cat /var/lib/vagus-controller/first-password").stdout.strip()
        assert password not in self.hosts["austin"].ssh("journalctl -u vagus-controller").stdout
        page.goto("http://127.0.0.1:8118")
        page.get_by_label("User").fill("operator")
        page.get_by_label("Password").fill(password)
        page.get_by_role("button", name="Sign in").click()

    def add_node(self, name: str, *options: str) -> str:
        """Add a node with `vagusctl nodes add` and return its join line."""
        return self.hosts["austin"].ssh(["vagusctl", "nodes", "add", name, *options]).stdout.strip()

    def paste(self, name: str, line: str) -> tuple[int, str]:
        result = self.hosts[name].ssh(line, check=False, timeout_s=300)
        return result.returncode, result.stdout + result.stderr

    def pairs(self) -> dict[str, bool]:
        """Map each pair's name to whether both of its paths have passed their tests."""
        result = self.hosts["austin"].ssh("vagusctl links --json", check=False)
        links = json.loads(result.stdout) if result.returncode == 0 else []
        return {
            pair["name"]: len(pair["paths"]) == 2 and all(path["proven"] for path in pair["paths"]) for pair in links
        }

    def incidents(self) -> list[str]:
        """Return the kinds of the open incidents."""
        return [
            incident["cause"]["kind"]
            for incident in json.loads(self.hosts["austin"].ssh("vagusctl incidents --json").stdout)
        ]

    @property
    def notifications(self) -> str:
        file = self.dir / "notified"
        return file.read_text() if file.exists() else ""

    def route_device(self, source: str, target: str) -> str:
        """Return the interface through which the kernel of `source` routes traffic to `target`."""
        route = self.hosts[source].run(["ip", "route", "get", self.hosts[target].service]).stdout
        return route.split(" dev ")[1].split()[0]

    def until(self, ready: Callable[[], bool]) -> None:
        def describe() -> str:
            status = self.hosts["austin"].ssh("vagusctl status; vagusctl links; vagusctl incidents").stdout
            return status + self.notifications

        # Poll slowly, because ssh and vagusctl cost the hosts more CPU than everything else that they run.
        until(ready, describe, every_s=1)


@pytest.fixture(scope="module")
def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[JoiningUser]:
    out = tmp_path_factory.mktemp("dist")
    subprocess.run([REPOSITORY / "scripts/build-release", "--platform", "x86_64", "--out", out], check=True)
    [release] = out.glob("vagus-*")
    subprocess.run(["tar", "-C", out, "-cf", out / "release.tar", release.name], check=True)
    with booted(*NODES, placements=PLACEMENTS, homes=HOMES) as hosts:
        names = "".join(f"{host.address} {name}.example.org\n" for name, host in hosts.items())
        for name, host in hosts.items():
            host.ssh("cat >> /etc/hosts", input=names)
            if name != "austin":
                host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
        hosts["austin"].copy(out / "release.tar", "/root/release.tar")
        hosts["austin"].ssh("tar -xf release.tar && rm release.tar")
        yield JoiningUser(hosts)


@pytest.fixture(scope="module")
def page(user: JoiningUser) -> Iterator[Page]:
    """Yield the controller's web page, signed in from the user's computer through the manual's SSH tunnel."""
    hosts = user.hosts
    tunnel = ["ssh", *hosts.ssh_options, "-f", "-N", "-L", "8118:127.0.0.1:8118", f"root@{hosts['austin'].address}"]
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    assert hosts.internet.popen(tunnel, **quiet).wait(60) == 0
    hosts.internet.popen([sys.executable, "-c", WEBHOOK_SCRIPT, str(user.dir / "notified")], **quiet)
    with chromium(network_of=hosts.internet.pid) as browser:
        page = browser.new_page(reduced_motion="reduce")
        page.set_default_timeout(DEFAULT_TIMEOUT_S * 1000)
        expect.set_options(timeout=DEFAULT_TIMEOUT_S * 1000)
        user.sign_in(page)
        yield page


def create_k3s_files(host: BootedHost) -> None:
    """Create the root-only credential files that a k3s server keeps on disk."""
    host.write("/var/lib/rancher/k3s/server/token", "", "0600")
    folder = "/var/lib/rancher/k3s/agent"
    issue_certificate(host.directory, "server-ca", 1, ca=True)
    issue_certificate(host.directory, "client-kube-proxy", 1, "server-ca")
    files = {"certificate-authority": "server-ca.crt", "client-certificate": "client-kube-proxy.crt"}
    files["client-key"] = "client-kube-proxy.key"
    for name in files.values():
        host.write(f"{folder}/{name}", (host.directory / name).read_text(), "0600")
    named = "".join(f"{key}: {folder}/{name}\n" for key, name in files.items())
    host.write(f"{folder}/kubeproxy.kubeconfig", f"server: https://127.0.0.1:6443\n{named}", "0600")


def test_controller_is_set_up_by_one_command_that_is_safe_to_run_again(user: JoiningUser) -> None:
    user.follow("recipes/releases.md", "Install the controller's software")
    first = user.follow("recipes/releases.md", "Set up the controller from a release")
    instructions = first[first.index("To open the web page") :]
    assert "Setup will:" in first
    keys = user.hosts["austin"].ssh("sha256sum /etc/vagus/*/*.key").stdout
    assert "operator with the password" in instructions
    assert "ssh -L 8118:127.0.0.1:8118 root@austin.example.org" in instructions
    # Run the setup again, as a user would after an upgrade.
    again = user.hosts["austin"].ssh("cd vagus-* && vagus-controller setup home austin.example.org").stdout
    assert user.hosts["austin"].ssh("sha256sum /etc/vagus/*/*.key").stdout == keys
    assert again.endswith(instructions)
    assert "nodes keep their Tailscale addresses" in again


def test_three_machines_join_with_commands_from_the_web_page(user: JoiningUser, page: Page) -> None:
    """Every link must be known to pass real traffic by the time the pasted command finishes."""
    create_k3s_files(user.hosts["austin"])
    user.hosts["berlin"].ssh("mkdir -p /var/lib/rancher/k3s/server")
    for number, name in enumerate(NODES):
        page.get_by_role("button", name="Add node").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Name").fill(name)
        dialog.get_by_label("Site").fill(SITES[name])
        dialog.get_by_role("button", name="Create line").click()
        line = dialog.locator(".secret").inner_text()
        dialog.get_by_role("button", name="Copy and close").click()
        # Only berlin has a terminal, at which the user presses Enter to allow restarts of tailscaled.
        at_terminal = f"{shlex.join(['python3', '-c', TERMINAL_SCRIPT, line])} </dev/null"
        code, output = user.paste(name, at_terminal if name == "berlin" else line)
        assert code == 0, output
        assert f"is node {name} of fleet home, with its Tailscale address {user.hosts[name].service}" in output
        assert "To do" not in output
        has_socket = user.hosts[name].ssh("test -S /run/vagus-repair.sock", check=False).returncode == 0
        assert has_socket == (name == "berlin")
        assert json.loads(user.hosts[name].ssh("tailscale debug prefs").stdout)["RouteAll"] is False
        if number:
            assert f"Proven: {2 * number} of {2 * number} paths" in output
    assert user.pairs() == dict.fromkeys(("austin--berlin", "austin--tokyo", "berlin--tokyo"), True)
    pairs = json.loads(user.hosts["austin"].ssh("vagusctl links --json").stdout)
    assert transports(pairs)["berlin--tokyo"] == "relayed"


def test_joining_restarting_an_agent_and_restoring_raise_no_alarm(user: JoiningUser, page: Page) -> None:
    """An upgrade stops and starts each agent. This one stays away until its peers have noticed."""
    austin, tokyo = user.hosts["austin"], user.hosts["tokyo"]
    tokyo.ssh("systemctl stop vagus-agent")
    user.until(lambda: not user.pairs()["austin--tokyo"])
    tokyo.ssh("systemctl start vagus-agent")
    user.until(lambda: all(user.pairs().values()))
    assert (warnings_in_logs(user.hosts), past_incidents(austin)) == ([], [])
    # The restore ends the session. An open page would then redirect itself to the sign-in form, racing with `sign_in`.
    page.goto("about:blank")
    austin.ssh("vagus-controller backup backup.tar.gz && vagus-controller restore backup.tar.gz", timeout_s=300)
    user.until(lambda: list(user.pairs().values()) == [True] * 3)
    assert (warnings_in_logs(user.hosts), past_incidents(austin)) == ([], [])
    # A restore ends all sessions.
    user.sign_in(page)


def test_sandboxed_agent_loads_k3s_credentials_and_also_starts_without_them(user: JoiningUser) -> None:
    """No API server runs here, so a connection error shows that the agent loaded the credentials."""

    def errors() -> list[str]:
        return json.loads(user.hosts["austin"].ssh("vagusctl kubernetes --json").stdout)["errors"]

    user.until(lambda: len(errors()) == 2)
    austin, berlin = errors()
    assert "127.0.0.1:6443 cannot be reached" in austin
    assert "did not exist when the agent started" in berlin


def test_discovery_runs_only_after_a_change_and_the_names_unit_needs_no_stat(user: JoiningUser) -> None:
    tokyo, problem = user.hosts["tokyo"], "/etc/vagus/k3s-problem.json"

    def start_discovery() -> str:
        """Start the unit as its timer does, and return what the last run without changes has saved."""
        command = "systemctl reset-failed vagus-discover; systemctl start vagus-discover && cat /run/vagus-discover/*"
        return tokyo.ssh(command).stdout

    saved = start_discovery()
    assert start_discovery() == saved
    tokyo.write("/etc/systemd/system/k3s.service", "[Service]\nExecStart=/usr/local/bin/k3s server\n")
    start_discovery()
    assert "k3s-data-missing" in tokyo.ssh(["cat", problem]).stdout
    # The run that deletes the file would restart the agent.
    tokyo.ssh(f"rm /etc/systemd/system/k3s.service {problem}")
    assert start_discovery() != saved
    # The first of the names unit's stamps is that of /etc/hosts.
    same_time = '[ "$(stat -c %y /etc/hosts)" = "$(stat -c %y /run/vagus-names/0)" ]'
    user.until(lambda: tokyo.ssh(same_time, check=False).returncode == 0)


def test_traffic_fails_over_and_the_user_is_notified_when_the_overlay_dies(user: JoiningUser, page: Page) -> None:
    expect(page.locator("#vitals")).to_contain_text("3 pairs connected")
    page.get_by_role("link", name="Settings").click()
    page.get_by_role("button", name="Add channel").click()
    form = page.locator("#channel-form")
    form.get_by_label("Name").fill("phone")
    form.get_by_label("Service").select_option("Webhook")
    form.get_by_label("URL").fill(f"http://{INTERNET}:8080")
    form.get_by_role("button", name="Save and send a test").click()
    expect(page.get_by_text("phone: test sent.")).to_be_visible()
    page.get_by_role("link", name="Fleet").click()
    user.hosts["austin"].ssh("for name in '/*' cpu io; do vagusctl health ignore \"$name\"; done")
    # A fresh fleet has no incidents, except for load and disk warnings caused by the test machine itself.
    assert set(user.incidents()) <= {"load", "machine"}, user.hosts["austin"].ssh("vagusctl incidents").stdout
    user.until(lambda: user.route_device("tokyo", "berlin") == "tailscale0")
    members = [user.hosts[name] for name in HOMES]
    with etcd_cluster.running_cluster(*members):
        user.hosts.cut("overlay", "tokyo", "berlin")
        user.until(lambda: {user.route_device("tokyo", "berlin"), user.route_device("berlin", "tokyo")} == {"wg-vagus"})
        etcd_cluster.wait_for_quorum(*members)
    assert user.hosts["tokyo"].ping(user.hosts["berlin"].service, source=user.hosts["tokyo"].service).answered == 3
    expect(page.locator("#headline")).to_contain_text("between berlin and tokyo")
    user.until(lambda: "Tailscale between berlin and tokyo is down" in user.notifications)
    user.hosts.restore_links()


def test_access_rules_are_turned_on_with_one_command_and_outlive_the_agent(user: JoiningUser, page: Page) -> None:
    """berlin starts with the rules turned off, and with a Tailscale that shows its rules only to root."""
    tokyo, berlin = user.hosts["tokyo"], user.hosts["berlin"]
    assert "enforce_access = true" in tokyo.ssh("cat /etc/vagus/agent.toml").stdout
    assert "vagus-access" not in tokyo.ssh("nft list tables").stdout
    berlin.ssh("sed -i 's/^enforce_access.*/# mine\\nenforce_access = false/' /etc/vagus/agent.toml")
    berlin.ssh("systemctl reload vagus-agent")
    state_file = f"/{fake_tailscale.STATE}"
    state = json.loads(berlin.ssh(["cat", state_file]).stdout)
    rules = [{"SrcIPs": ["*"], "DstPorts": [{"IP": "*", "Ports": {"First": 2379, "Last": 2380}}]}]
    berlin.write(state_file, json.dumps(state | {"rules": rules, "map_needs_root": True}))

    def reaches_ssh_over_backup() -> bool:
        backup = json.loads(berlin.ssh("ip -4 -json address show wg-vagus").stdout)[0]["addr_info"][0]["local"]
        return tokyo.ssh(f"timeout 3 bash -c '</dev/tcp/{backup}/22'", check=False).returncode == 0

    def has_table() -> bool:
        return "vagus-access" in berlin.ssh("nft list tables").stdout

    expect(page.locator("#headline")).to_contain_text("bypasses the tailnet's access rules on berlin")
    user.until(reaches_ssh_over_backup)
    assert "now applies" in berlin.ssh("vagus-agent enforce-access").stdout
    assert "# mine" in berlin.ssh("cat /etc/vagus/agent.toml").stdout
    user.until(has_table)
    assert not reaches_ssh_over_backup()
    assert "tcp 2379-2380" in berlin.ssh("vagus-agent routes show").stdout
    expect(page.locator("#headline")).not_to_contain_text("access rules")
    # In its sandbox, the helper stays until the rules change.
    helpers = "systemctl list-units --plain --no-legend --state=running 'vagus-netmap@*'"
    user.until(lambda: berlin.ssh(f"{{ {helpers}; sleep 1; {helpers}; }} | uniq -d").stdout)
    assert "vagus-netmap@" not in berlin.ssh("journalctl -b; systemctl --failed").stdout
    assert berlin.ssh("stat -c '%U %a' /run/vagus-netmap.sock").stdout == "vagus-agent 600\n"

    berlin.ssh("systemctl stop vagus-agent")
    assert "Kept the nftables table vagus-access" in berlin.ssh("vagus-agent routes clear").stdout
    for verb in ("start", "reload", "restart"):
        # Debian's /etc/nftables.conf begins with `flush ruleset`.
        berlin.ssh(f"nft delete table inet vagus-access && systemctl {verb} nftables")
        user.until(has_table)
    assert not reaches_ssh_over_backup()
    berlin.ssh("systemctl stop vagus-tunnel")
    assert not has_table()

    berlin.write(state_file, json.dumps(state | {"map_needs_root": True}))
    berlin.ssh("systemctl restart tailscaled && systemctl start vagus-tunnel vagus-agent")
    user.until(reaches_ssh_over_backup)
    user.until(lambda: all(user.pairs().values()))


def test_restarts_of_tailscaled_are_off_without_a_terminal_until_one_command_turns_them_on(user: JoiningUser) -> None:
    tokyo, agent_pid = user.hosts["tokyo"], "systemctl show -p MainPID vagus-agent"
    before = tokyo.ssh(f"test ! -e /run/vagus-repair.sock && {agent_pid}").stdout
    tokyo.ssh("vagus-agent setup --repair-tailscale")
    assert tokyo.ssh("stat -c '%U %a' /run/vagus-repair.sock").stdout == "vagus-agent 600\n"
    tokyo.ssh("vagus-agent setup --no-repair-tailscale")
    assert tokyo.ssh(f"test ! -e /run/vagus-repair.sock && {agent_pid}").stdout == before


def test_node_whose_agent_is_stopped_on_the_backup_returns_to_tailscale(user: JoiningUser) -> None:
    berlin, state_file = user.hosts["berlin"], f"/{fake_tailscale.STATE}"
    user.hosts.cut("overlay", "tokyo", "berlin")
    user.until(lambda: user.route_device("berlin", "tokyo") == "wg-vagus")
    berlin.ssh("systemctl stop vagus-agent")
    user.hosts.restore_links()
    state = berlin.ssh(["cat", state_file]).stdout
    berlin.write(state_file, json.dumps(json.loads(state) | {"answers_pings": True}))
    user.until(lambda: user.route_device("berlin", "tokyo") == "tailscale0")
    user.until(lambda: berlin.ssh("systemctl is-active vagus-fallback", check=False).stdout == "inactive\n")
    berlin.write(state_file, state)
    berlin.ssh("systemctl start vagus-agent")
    user.until(lambda: all(user.pairs().values()))


def test_rebooted_node_reconnects_automatically(user: JoiningUser) -> None:
    user.hosts["tokyo"].reboot()
    user.until(lambda: all(user.pairs().values()))


def test_broker_starts_even_if_its_database_is_corrupt(user: JoiningUser) -> None:
    austin, database = user.hosts["austin"], "/var/lib/vagus-broker/mosquitto.db"
    austin.ssh(f"systemctl restart vagus-broker && test -s {database} && test ! -e {database}.damaged")
    austin.ssh(f"systemctl stop vagus-broker && head -c 8192 /dev/zero >{database}")
    austin.ssh(f"systemctl start vagus-broker && test -s {database}.damaged")
    user.until(lambda: austin.ssh(f"grep -qa nodes/tokyo/roster {database}", check=False).returncode == 0)
    user.until(lambda: all(user.pairs().values()))


def test_machine_cannot_join_twice_or_take_the_name_of_another_node(user: JoiningUser) -> None:
    line = user.follow("install.md", "Add a node", Tokyo="Tokyo --again").strip()
    code, output = user.paste("berlin", line)
    assert code == 1
    assert "nothing was changed: this machine is node berlin already" in output
    refused = user.hosts["austin"].ssh("vagusctl nodes add tokyo", check=False)
    assert refused.returncode == 1
    assert "--again" in refused.stderr
    user.until(lambda: all(user.pairs().values()))


def test_join_command_can_be_rerun_after_controller_crash(user: JoiningUser) -> None:
    """The node rejoins as if it had a new disk, with no vagus files left."""
    austin, tokyo = user.hosts["austin"], user.hosts["tokyo"]
    tokyo.ssh("systemctl disable -q --now vagus-agent vagus-tunnel && vagus-agent routes clear")
    tokyo.ssh("rm -rf /opt/vagus /etc/vagus /var/lib/vagus-agent /etc/systemd/system/vagus-agent*")
    line = user.add_node("tokyo", "--again")
    with ThreadPoolExecutor(1) as pool:
        pasted = pool.submit(user.paste, "tokyo", line)
        # Wait until the node has downloaded the release but has not yet received its settings.
        user.until(lambda: tokyo.ssh("test -d /opt/vagus/releases", check=False).returncode == 0)
        austin.ssh("systemctl kill -s KILL vagus-controller; systemctl stop vagus-controller")
        code, output = pasted.result()
    assert code == 1
    assert "run the same line again" in output
    austin.ssh("systemctl start vagus-controller")
    user.until(lambda: user.paste("tokyo", line)[0] == 0)
    user.until(lambda: all(user.pairs().values()))
    # The same machine may repeat the command, in case the controller's response was lost.
    assert user.paste("tokyo", line)[0] == 0


def test_controller_gets_another_address_on_the_same_machine(user: JoiningUser) -> None:
    address = user.hosts["austin"].address
    user.follow("recipes/move-controller.md", "Change the controller's address", **{"203.0.113.7": address})
    user.until(lambda: list(user.pairs().values()) == [True] * 3)
    assert f"https://{address}:" in user.add_node("tokyo", "--again")


def test_small_node_that_gains_etcd_fetches_the_client_once_the_controller_answers(user: JoiningUser) -> None:
    austin, tokyo = user.hosts["austin"], user.hosts["tokyo"]
    assert int(tokyo.ssh("du -sB1 /opt/vagus").stdout.split()[0]) < 30e6
    # Discovery looks for these files of Debian's package.
    files = "/etc/default/etcd /etc/systemd/system/multi-user.target.wants/etcd.service"
    discover = "systemctl reset-failed vagus-discover; systemctl start vagus-discover"

    def is_watched() -> bool:
        result = austin.ssh("vagusctl quorum --json", check=False)
        return result.returncode == 0 and json.loads(result.stdout)["answering"] == 1

    with etcd_cluster.running_cluster(tokyo, options=[f"--data-dir={tokyo.directory}/single-etcd"]):
        austin.ssh("systemctl stop vagus-controller")
        tokyo.ssh(f"touch {files}; {discover}")
        user.until(lambda: "cannot install the etcd client" in tokyo.ssh("journalctl -u vagus-add-etcd").stdout)
        user.until(lambda: not tokyo.ssh("systemctl list-units --all --no-legend 'vagus-add-etcd*'").stdout)
        tokyo.ssh("test ! -e /etc/vagus/etcd.toml")
        austin.ssh("systemctl start vagus-controller")
        user.until(lambda: list(user.pairs().values()) == [True] * 3)
        tokyo.ssh(discover)
        user.until(is_watched)
        tokyo.ssh(f"rm {files}; {discover}")


def test_removed_node_loses_its_routes_and_its_access_to_the_broker(user: JoiningUser) -> None:
    user.follow("maintenance.md", "Remove a node")
    user.until(lambda: user.pairs() == {"austin--berlin": True})
    for name in ("austin", "berlin"):
        output = user.hosts[name].ssh("ip route show table 5180; wg show wg-vagus allowed-ips").stdout
        assert user.hosts["tokyo"].service not in output
    user.until(lambda: "Not authorized" in user.hosts["tokyo"].ssh("journalctl -u vagus-agent -o cat -n 20").stdout)
