"""`vagus-controller bug-report`: collects a controller's settings, state and logs."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

from vagus_controller.config import Config, HttpConfig
from vagus_controller.joining.provision import Printer
from vagus_controller.settings.files import URLS_DIRECTORY
from vagus_controller.settings.loader import ConfigError, load
from vagus_install import docker
from vagus_runtime import bug_report


def collect(settings: Path, target: Path, echo: Printer) -> None:
    """Write a bug report to `target`. This also works with broken settings or a stopped controller."""
    http, options = HttpConfig(), []
    with suppress(ConfigError):
        config = load(settings)
        http, options = config.http, ["--url", config.http.local_url, "--token-file", config.http.token_file]
    programs = Path(sys.executable).parent
    views = ("status -v", "nodes", "links -v", "quorum -v", "incidents", "events -v -n 300", "why fleet -v")
    commands = [
        [str(programs / "vagus-controller"), "--version"],
        [str(programs / "vagus-controller"), "check-config", "--config", str(settings)],
        *([str(programs / "vagusctl"), *options, *view.split()] for view in views),
        ["df", "-h", str(http.accounts)],
    ]
    secrets = [Path(http.token_file), *(http.accounts / URLS_DIRECTORY).glob("*")]
    if docker.is_inside():
        echo("The report cannot include the log. Get that with `docker compose logs`, and read it before you send it.")
    units = () if docker.is_inside() else ("vagus-controller", "vagus-broker", "vagus-provision")
    bug_report.write(target, settings, Config, commands, units, secrets, echo)
