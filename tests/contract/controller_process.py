"""Runs a real `vagus-controller run` process with its own broker and folder."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import urllib.error
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx2

from contract.vagusctl import vagusctl
from vagus_lab.api_client import call_api
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening

TOKEN = "a-token-of-some-length"
JOIN_SETTINGS = """
[join]
address = "127.0.0.1"
host = "127.0.0.1"
port = {port}
certificate_file = "{folder}/join.pem"
service_networks = ["10.99.0.0/24"]
backup_networks = ["10.88.0.0/24"]
"""


class ControllerProcess:
    """A controller process named `brain` in the fleet `lab`.

    Call `write_settings` to create its settings before `start`. It can be restarted with different settings.
    """

    process: subprocess.Popen[bytes]

    def __init__(self, broker: Mosquitto, folder: Path, data_dir: Path | None = None, *, tls: bool = False) -> None:
        """`data_dir` is the directory for the controller's token and database. It defaults to `folder`."""
        self.folder, self.port = folder, free_port()
        data_dir = data_dir or folder
        self._base_settings = (
            f'fleet = "lab"\nname = "brain"\nfleet_key_file = "{folder}/fleet.key"\n'
            f'http = {{ port = {self.port}, token_file = "{data_dir}/token", url = "https://vagus.example" }}\n'
            f'store.url = "sqlite:///{data_dir}/vagus.db"\n'
            f'mqtt.brokers = [{{ host = "127.0.0.1", port = {broker.port}, tls = {str(tls).lower()} }}]\n'
        )
        for name, content in (("fleet.key", "ab" * 32), ("token", TOKEN)):
            (folder / name).touch(mode=0o600)
            (folder / name).write_text(content + "\n")

    def write_settings(self, extra: str) -> None:
        (self.folder / "controller.toml").write_text(self._base_settings + extra)

    def start(self, environ: Mapping[str, str] | None = None, command_prefix: Sequence[str] = ()) -> None:
        """Start the process. `command_prefix` can wrap the command, for example to run it in another namespace."""
        settings = str(self.folder / "controller.toml")
        argv = [*command_prefix, sys.executable, "-m", "vagus_controller", "run", "--config", settings]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(argv, stdout=log, stderr=log, env={**os.environ, **(environ or {})})

    def stop(self, *, crash: bool = False) -> None:
        if crash:
            self.process.kill()
        else:
            self.process.terminate()
        self.process.wait(30)

    def health(self, token: str = TOKEN) -> str:
        """Return the body of /healthz, or "" if the controller is not listening yet."""
        assert self.process.poll() is None, self.log
        if not is_listening(self.port):
            return ""
        headers = {"Authorization": f"Bearer {token}"}
        response = httpx2.get(f"http://127.0.0.1:{self.port}/healthz", headers=headers, timeout=DEFAULT_TIMEOUT_S)
        assert response.status_code != 500, self.log
        return response.text

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()


def fetch_events(controller: ControllerProcess) -> list[Any]:
    try:
        return list(call_api(f"http://127.0.0.1:{controller.port}/api/v1/events", TOKEN))
    except urllib.error.URLError:
        # The controller is not listening yet.
        assert controller.process.poll() is None, controller.log
        return []


class CtlController(ControllerProcess):
    """A controller process that tests query with `vagusctl`."""

    def ctl(self, *arguments: str, stdin: str = "") -> str:
        """Retry a `vagusctl` command until it succeeds, and return its output."""
        env = {"VAGUS_URL": f"http://127.0.0.1:{self.port}", "VAGUS_TOKEN": TOKEN, "PATH": "/usr/bin"}
        attempts = []

        def succeeded() -> bool:
            attempts.append(vagusctl(*arguments, env=env, stdin=stdin))
            assert "internal error" not in attempts[-1].stderr, self.log
            return attempts[-1].returncode == 0

        until(succeeded, lambda: attempts[-1].stderr + self.log, every_s=0.2)
        return attempts[-1].stdout

    def windows(self) -> list[tuple[int | None, str]]:
        return [(window["id"], window["reason"]) for window in json.loads(self.ctl("windows", "--json"))]
