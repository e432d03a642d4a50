"""Runs the demo's broker, controller and agents as local processes, each with an ordinary settings file."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from vagus_demo import networks, settings
from vagus_demo.networks import Networks
from vagus_demo.stall import StallReporter
from vagus_protocol import signing

NODES: Final = ("austin", "berlin", "tokyo")
# Seconds to wait for the fleet to start or fail over. This is generous, so that it also suits a very busy machine.
TIMEOUT_S: Final = 60.0
_PDEATHSIG: Final = 1  # PR_SET_PDEATHSIG from linux/prctl.h
_libc = ctypes.CDLL(None)


class StartupError(Exception):
    """The demo fleet could not be started. The message is shown to the user."""


class DemoFleet:
    """The demo's processes. All files go into `directory`, and `listener` is the web page's listening socket."""

    def __init__(self, directory: Path, listener: socket.socket) -> None:
        self.directory = directory
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.token, self.password = secrets.token_urlsafe(16), secrets.token_urlsafe(9)
        # The reason why network namespaces cannot be used here, or "" if they can. Without network namespaces, the demo
        # runs this machine as its only node.
        self.obstacle = networks.obstacle(NODES)
        self.networks: Networks | None = None
        self.nodes: Sequence[str] = (_local_node_name(),) if self.obstacle else NODES
        self._listener = listener
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        """Start the fleet and wait until every node reports and every link passes its tests. Raises StartupError."""
        if not self.obstacle:
            self.networks = Networks(self.nodes)
        mqtt, http = _free_ports(2)
        self._api = f"http://127.0.0.1:{http}/api/v1"
        self._write_settings(mqtt, http)
        # Listen on all addresses only inside the demo's own network namespace. Otherwise stay on loopback.
        self._spawn_module("broker", "vagus_demo.broker", "0.0.0.0" if self.networks else "127.0.0.1", str(mqtt))
        page = [str(self._listener.fileno()), "127.0.0.1", str(http)]
        self._spawn_module("page", "vagus_demo.forward", *page, descriptors=[self._listener.fileno()])
        self._listener.close()
        self._wait_until(lambda: _is_listening(mqtt))
        self._spawn_module("controller", "vagus_controller", "run", "--config", str(self.directory / "controller.toml"))
        for node in self.nodes:
            with self.networks.inside(node) if self.networks else contextlib.nullcontext():
                self._spawn_module(node, "vagus_agent", "run", "--config", str(self.directory / node / "agent.toml"))
        self._wait_until(self._is_ready)

    def close(self) -> None:
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            try:
                process.wait(5)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def api_get(self, path: str) -> Any:
        """Send a GET request to the controller's API and return the decoded JSON."""
        # Do not use `self.url`. That address works only in the host's network namespace, and this process has moved
        # into the demo's namespace.
        request = urllib.request.Request(f"{self._api}/{path}", headers={"Authorization": f"Bearer {self.token}"})
        # Ignore any proxy set in the environment.
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10) as response:
            return json.loads(response.read())

    def logs(self, characters: int = 2000) -> str:
        return "\n".join(f"--- {log.name}\n{log.read_text()[-characters:]}" for log in self.directory.glob("*.log"))

    def _is_ready(self) -> bool:
        fleet = self.api_get("fleet")
        reporting = [node["name"] for node in fleet["nodes"] if node["report"]]
        proven = all(path["proven"] for pair in fleet["pairs"] for path in pair["paths"])
        return sorted(reporting) == sorted(self.nodes) and proven and fleet["observer"]["state"] == "connected"

    def _wait_until(self, ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        logs = ((log.stem, log) for log in sorted(self.directory.glob("*.log")))
        stall = StallReporter("the fleet to start", logs, partial(print, flush=True))
        while time.monotonic() < deadline:
            stall.report_if_due()
            try:
                if ready():
                    return
            except urllib.error.HTTPError as error:
                raise StartupError(f"the controller answered with status {error.code}") from None
            except (urllib.error.URLError, ConnectionError, TimeoutError):
                pass  # The controller is not listening yet.
            for process in self._processes:
                if process.poll() is not None:
                    raise StartupError(f"{' '.join(map(str, process.args[1:4]))} exited")  # type: ignore[index]
            time.sleep(0.05)
        raise StartupError(f"the fleet did not start within {TIMEOUT_S:.0f} s")

    def _write_settings(self, mqtt: int, http: int) -> None:
        key = secrets.token_bytes(signing.KEY_BYTES)
        files = {
            "controller.toml": settings.controller_toml(self.directory, self.nodes, mqtt, http),
            "fleet.key": key.hex() + "\n",
            "token": self.token + "\n",
            "password": self.password + "\n",
        }
        for node in self.nodes:
            node_dir = self.directory / node
            files[f"{node}/keys.toml"] = settings.keys_toml(
                signing.node_key(key, node).hex(), signing.probe_key(key).hex()
            )
            files[f"{node}/agent.toml"] = (
                settings.agent_toml(node_dir, node, self.nodes, mqtt)
                if self.networks
                else settings.single_agent_toml(node_dir, node, mqtt)
            )
        settings.write({self.directory / name: text for name, text in files.items()})

    def _spawn_module(self, name: str, module: str, *arguments: str, descriptors: Sequence[int] = ()) -> None:
        self.spawn(name, [sys.executable, "-m", module, *arguments], descriptors)

    def spawn(self, name: str, command: Sequence[str], descriptors: Sequence[int] = ()) -> None:
        """Start a child process that is terminated when this process exits, however it exits.

        The child gets its own session, so that Ctrl-C reaches only this process.
        """
        with (self.directory / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                pass_fds=descriptors,
                env=os.environ | settings.give_consent(self.directory),
                start_new_session=True,
                preexec_fn=lambda: _libc.prctl(_PDEATHSIG, signal.SIGTERM),  # noqa: PLW1509 - we are one thread
            )
        self._processes.append(process)


def _local_node_name() -> str:
    return re.sub("[^a-z0-9]+", "-", socket.gethostname().lower())[:63].strip("-") or "here"


def _is_listening(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port), 1):
        return True


def _free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [int(probe.getsockname()[1]) for probe in probes]
