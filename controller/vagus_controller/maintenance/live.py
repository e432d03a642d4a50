"""Queries the running controller's API, as root on the same machine."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from vagus_controller.config import Config
from vagus_controller.ctl.client import ApiClient, CtlError, decode
from vagus_controller.ctl.output import new_console
from vagus_controller.ctl.upgrade_steps import fetch_steps, print_steps
from vagus_controller.joining.provision import Printer
from vagus_controller.models.records import Refused
from vagus_controller.models.views import FleetView, LineView, NodeView
from vagus_runtime.settings import ConfigError, read_line

# Seconds to wait for the controller or the nodes. If the broker refuses a node's password, the node tries again within
# a minute. The wait is long enough to include this retry.
WAIT_S: Final = 90.0


def fetch_fleet(config: Config) -> FleetView:
    """Fetch the fleet's current state from the controller. Raises `Refused` on failure."""
    try:
        return decode(_client(config).request("GET", "/fleet"), FleetView)
    except (CtlError, ConfigError) as error:
        raise Refused(str(error)) from None


def join_this_machine(config: Config, node: str, endpoint: str, *, yes: bool = False) -> bool:
    """Run a join line on this machine, and return whether it succeeded. Raises `Refused` if there is no line.

    If `node` exists, this machine takes its place. `yes` agrees to the line's questions in advance.
    """
    try:
        line = decode(
            _client(config).request("POST", "/joining", {"name": node, "again": True, "endpoint": endpoint}), LineView
        ).line
    except (CtlError, ConfigError) as error:
        raise Refused(str(error)) from None
    # This process is root already, and a minimal Debian has no sudo.
    command = line.removesuffix("sudo sh") + "sh -s -- --quiet" + (" --yes" if yes else "")
    if config.join is not None and config.join.host == "0.0.0.0":
        # Behind a router, a machine often cannot reach its own public address.
        command = command.replace("curl ", "curl --connect-to ::127.0.0.1: ", 1) + " --loopback"
    sys.stdout.flush()
    return subprocess.run(["sh", "-c", command], check=False).returncode == 0


def wait_until_started(config: Config) -> FleetView:
    """Wait until the controller answers, and return the fleet's state. Raises `Refused` on timeout."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            return fetch_fleet(config)
        except Refused:
            if time.monotonic() > deadline:
                raise Refused("the controller does not start: see `sudo journalctl -u vagus-controller`") from None
            time.sleep(1)


def print_upgrade_steps(config: Config) -> None:
    """Print what an upgrade has left to do, if anything. A failure here does not fail the setup."""
    console = new_console()
    try:
        print_steps(console, fetch_steps(_client(config), wait=True))
    except (CtlError, ConfigError):
        console.print("To see what is left to do after an upgrade, run `sudo vagusctl upgrade --steps`.")


def is_reporting(node: NodeView) -> bool:
    return node.online and node.report is not None


def wait_for_nodes(
    config: Config, names: Collection[str], echo: Printer, ready: Callable[[NodeView], bool] = is_reporting
) -> list[str]:
    """Wait until the named nodes are ready, and print each name. Return the nodes that were not ready in time."""
    missing, deadline = set(names), time.monotonic() + WAIT_S
    while missing and time.monotonic() < deadline:
        for node in wait_until_started(config).nodes:
            if node.name in missing and ready(node):
                missing.remove(node.name)
                echo(f"  {len(names) - len(missing)}/{len(names)} {node.name}")
        time.sleep(1 if missing else 0)
    return sorted(missing)


def _client(config: Config) -> ApiClient:
    return ApiClient(config.http.local_url, read_line(Path(config.http.token_file), secret=True))
