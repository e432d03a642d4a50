"""Follows the README's installation section as a new user would, from a fresh VPS to the first upgrade.

The VPS, two nodes in homes and the user's laptop run the real Tailscale, and the three nodes already form an etcd
cluster on their Tailscale addresses. The tests share these hosts and must run in order.

The hosts have no internet access, so the VPS gets its packages, git and Python wheels from this machine beforehand.
"""

from __future__ import annotations

import json
import re
import shlex
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

import doc_commands
import etcd_cluster
from alarms import past_incidents, warnings_in_logs
from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from user_scripts import TERMINAL_SCRIPT, WEBHOOK_SCRIPT
from vagus_lab.chromium import chromium
from vagus_lab.harness.hosts import INTERNET
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_protocol import __version__

HOMES = {"tokyo": RouterSpec(), "berlin": CARRIER_GRADE}
NODES = ("austin", *HOMES)
# A busy test machine must not cause elections or slow disk writes, which vagus would rightly report.
ETCD_OPTIONS = ("--heartbeat-interval=1000", "--election-timeout=10000", "--unsafe-no-fsync")
SET_UP, UPGRADE_VPS, UPGRADE_NODE = doc_commands.steps("../README.md", "Install", ("the vps", "other node"))


class NewUser(JoinedFleet):
    """Plays a user who knows only the README and what the terminal shows."""

    def __init__(self, hosts: Hosts) -> None:
        super().__init__(hosts)
        self.setup_output = ""
        self.notifications = self.dir / "notifications"

    def type_on(self, name: str, commands: str) -> str:
        """Run commands at a terminal of the named host, in the clone if it has one, and return the output."""
        in_clone = "cd vagus\n" if name == "austin" else ""
        return self.run_on(name, shlex.join(["python3", "-c", TERMINAL_SCRIPT, in_clone + commands]) + " </dev/null")

    def read(self, pattern: str) -> str:
        """Return the text that matches `pattern` in the output of setup."""
        match = re.search(pattern, self.setup_output)
        assert match is not None, self.setup_output
        return match[0]

    @property
    def link(self) -> str:
        return self.read(r"(?<=in your tailnet:\n  )\S+")

    def sign_in(self, page: Page, url: str) -> None:
        page.goto(url)
        page.get_by_label("User").fill(self.read(r"(?<=Sign in as )\S+"))
        page.get_by_label("Password").fill(self.read(r"(?<=with the password )\S+"))
        page.get_by_role("button", name="Sign in").click()

    def wait_until_proven(self) -> None:
        self.until(lambda: [path["proven"] for pair in self.ctl_json("links") for path in pair["paths"]] == [True] * 6)

    def wait_for_notification(self, pattern: str) -> None:
        until(lambda: re.search(pattern, self.notifications.read_text()), self.notifications.read_text)

    def devices_between_homes(self) -> set[str]:
        """Return the interfaces through which tokyo and berlin route traffic to each other."""
        tokyo, berlin = (self.hosts[name] for name in HOMES)
        routes = (a.run(["ip", "route", "get", b.service]).stdout for a, b in ((tokyo, berlin), (berlin, tokyo)))
        return {route.split(" dev ")[1].split()[0] for route in routes}


@pytest.fixture(scope="module")
def user(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewUser]:
    folder = tmp_path_factory.mktemp("source")
    placements = {name: HostPlacement("", "", home=name) for name in HOMES}
    user = NewUser(booted(*NODES, "laptop", placements=placements, homes=HOMES, real_tailscale=True))
    for name in NODES:
        host = user.hosts[name]
        host.service, host.service6 = host.ssh("tailscale ip").stdout.split()
        packages = "curl mosquitto openssl" if name == "austin" else "curl"
        host.ssh(f"DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends {packages}")
    user.send_build_cache(folder / "dist", "x86_64", "aarch64")
    user.send_clone(folder)
    user.hosts.internet.spawn([sys.executable, "-c", WEBHOOK_SCRIPT, str(user.notifications)], name="webhook")
    with etcd_cluster.running_cluster(*(user.hosts[name] for name in NODES), options=ETCD_OPTIONS):
        yield user


@pytest.fixture(scope="module")
def page(user: NewUser) -> Iterator[Page]:
    """Yield a browser tab on the laptop."""
    with chromium(network_of=user.hosts["laptop"].pid) as browser:
        page = browser.new_page(reduced_motion="reduce")
        page.set_default_timeout(DEFAULT_TIMEOUT_S * 1000)
        expect.set_options(timeout=DEFAULT_TIMEOUT_S * 1000)
        yield page


def test_one_command_sets_up_the_vps_as_controller_and_first_node(user: NewUser) -> None:
    austin = user.hosts["austin"]
    user.setup_output = user.type_on("austin", SET_UP.commands)
    assert "To do" not in user.setup_output
    assert user.link == f"http://{austin.service}:8118"
    assert user.read(r"ssh -L .*\S") == f"ssh -L 8118:127.0.0.1:8118 root@{austin.address}"
    assert [(node["name"], node["online"]) for node in user.ctl_json("nodes")] == [("austin", True)]


def test_second_run_asks_nothing_and_ends_with_the_same_instructions(user: NewUser) -> None:
    output = user.type_on("austin", SET_UP.commands)
    assert "[y/n]" not in output.lower()
    assert output.endswith(user.read(r"(?s)Open the web page.*"))


def test_page_opens_on_the_tailnet_but_not_on_the_public_address(user: NewUser, page: Page) -> None:
    user.sign_in(page, user.link)
    expect(page.locator("#guide")).to_be_visible()
    connect = f"import socket; socket.create_connection(('{user.hosts['austin'].address}', 8118))"
    assert "ConnectionRefusedError" in user.hosts["laptop"].ssh(["python3", "-c", connect], check=False).stderr


def test_nodes_join_with_one_line_each(user: NewUser, page: Page) -> None:
    for name in HOMES:
        page.get_by_role("button", name="Add node").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Name").fill(name)
        dialog.get_by_label("Site").fill(name.capitalize())
        dialog.get_by_role("button", name="Create line").click()
        line = dialog.locator(".secret").inner_text()
        dialog.get_by_role("button", name="Copy and close").click()
        expect(dialog).to_be_hidden()
        assert "To do" not in user.type_on(name, line)
    user.wait_until_proven()


def test_guide_disappears_when_its_steps_are_done(user: NewUser, page: Page) -> None:
    def open_next_step(previous: str, link: str) -> None:
        page.goto(user.link)
        expect(page.locator(f"#guide li.done[data-step={previous}]")).to_be_visible()
        page.locator("#guide").get_by_role("link", name=link).click()

    open_next_step("nodes", "Add a channel")
    page.get_by_role("button", name="Add channel").click()
    form = page.locator("#channel-form")
    form.get_by_label("Name").fill("phone")
    form.get_by_label("Service").select_option("Webhook")
    form.get_by_label("URL").fill(f"http://{INTERNET}:8090")
    form.get_by_role("button", name="Save and send a test").click()
    until(user.notifications.exists, "the test notification arrives")

    open_next_step("channel", "Set a heartbeat")
    page.get_by_label("Heartbeat URL").fill(f"http://{INTERNET}:8090/heartbeat")
    with page.expect_response(lambda response: response.request.method != "GET"):
        page.get_by_role("button", name="Save heartbeat").click()

    open_next_step("heartbeat", "Run a drill")
    page.locator("#drill").get_by_label("Scope").select_option("pair")
    page.get_by_role("button", name="Start drill").click()
    page.get_by_role("button", name="Start the drill").click()
    expect(page.get_by_role("dialog")).to_be_hidden()

    with page.expect_response("**/api/v1/survival*"):
        open_next_step("drill", "Would it survive?")
    with page.expect_response("**/api/v1/guide") as guide:
        page.goto(user.link)
    assert guide.value.json()["active"] is False
    expect(page.locator("#guide")).to_be_hidden()


def test_installation_raised_no_alarm(user: NewUser) -> None:
    user.until(lambda: user.ctl_json("quorum")["answering"] == len(NODES))
    assert (warnings_in_logs(user.hosts), past_incidents(user.hosts["austin"])) == ([], [])


def test_traffic_moves_and_the_user_is_notified_when_tailscale_fails(user: NewUser) -> None:
    user.until(lambda: user.devices_between_homes() == {"tailscale0"})
    user.hosts.kill_overlay()
    user.until(lambda: user.devices_between_homes() == {"wg-vagus"})
    tokyo, berlin = (user.hosts[name] for name in HOMES)
    assert tokyo.ping(berlin.service, source=tokyo.service).answered == 3
    user.wait_for_notification("warning: Tailscale is down")
    assert f"{user.link}/incidents/" in user.notifications.read_text()


def test_page_opens_through_the_printed_tunnel_while_tailscale_is_down(user: NewUser, page: Page) -> None:
    laptop, (ssh, *arguments) = user.hosts["laptop"], user.read(r"ssh -L .*").split()
    laptop.spawn([ssh, *user.hosts.ssh_options, "-N", *arguments], name="tunnel")
    until(lambda: laptop.is_listening(8118), laptop.processes["tunnel"].tail)
    user.sign_in(page, user.read(r"http://127\.0\.0\.1:\d+"))
    expect(page.locator("#headline")).to_contain_text("backup")


def test_traffic_moves_back_and_the_incident_ends_when_tailscale_returns(user: NewUser) -> None:
    user.hosts.restore_links()
    user.wait_until_proven()
    user.until(lambda: user.devices_between_homes() == {"tailscale0"})
    user.wait_for_notification("resolved after [^:]+: Tailscale has recovered")


def test_git_pull_and_the_same_command_upgrade_the_fleet_quietly(user: NewUser) -> None:
    warnings = warnings_in_logs(user.hosts)
    user.run_on("austin", "echo '# A change.' >> origin/agent/vagus_agent/daemon.py")
    commit = user.publish_commit()
    user.type_on("austin", UPGRADE_VPS.commands)
    for name in HOMES:
        user.type_on(name, UPGRADE_NODE.commands)
    user.wait_for_versions(**dict.fromkeys(NODES, f"{__version__}+g{commit}"))
    user.wait_until_proven()
    assert warnings_in_logs(user.hosts) == warnings


def test_the_cut_was_the_only_incident(user: NewUser) -> None:
    [title] = past_incidents(user.hosts["austin"])
    assert re.fullmatch("Tailscale (is|was) down across the fleet", title)


def test_owner_adds_a_check_on_the_page_and_gets_one_alert_when_the_server_stops(
    user: NewUser, page: Page, tmp_path: Path
) -> None:
    """No command runs on any node during this test."""
    internet = user.hosts.internet
    server = internet.spawn([sys.executable, "-um", "http.server", "-d", str(tmp_path), "8091"], name="blog")
    until(lambda: "8091" in server.tail(), server.tail)
    page.goto(user.link)
    page.get_by_role("button", name="Add check").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name", exact=True).fill("Blog")
    form.get_by_label("URL or host:port").fill(f"http://{INTERNET}:8091/")
    form.get_by_role("button", name="Try and add").click()
    expect(form.get_by_role("status")).to_contain_text("Up: it answered")
    form.get_by_role("button", name="Done").click()
    expect(page.locator("li[data-state=up]", has_text="Blog")).to_be_visible()

    def alerts() -> list[str]:
        return [line for line in user.notifications.read_text().splitlines() if "Blog" in line]

    server.kill()
    page.set_viewport_size({"width": 390, "height": 844})
    # The check runs every 30 s, and must fail for 2 minutes.
    until(alerts, user.notifications.read_text, timeout_s=150 + DEFAULT_TIMEOUT_S)
    reason = f"{INTERNET}:8091 refused the connection"
    row = page.locator("li[data-state=down]", has_text="Blog")
    expect(row).to_contain_text(reason)
    expect(page.locator("#headline")).to_contain_text("Blog")
    assert page.evaluate("document.documentElement.scrollWidth") <= 390
    [alert] = alerts()
    assert json.loads(alert)["title"] == "[home] warning: Blog is down"
    assert reason in alert
