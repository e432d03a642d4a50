"""Tests that the broker and the controller start with files damaged by a power cut."""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from contract.controller_process import JOIN_SETTINGS, ControllerProcess
from vagus_install import mosquitto
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening

DAMAGE: dict[str, Callable[[bytes], bytes]] = {
    "zeros": lambda data: bytes(len(data)),
    "empty": lambda _data: b"",
    "cut in its header": lambda data: data[:9],
    "cut in half": lambda data: data[: len(data) // 2],
    "half zeros": lambda data: data[: len(data) // 2].ljust(len(data), b"\0"),
}


@contextmanager
def run_broker(folder: Path) -> Iterator[list[str]]:
    """Start Mosquitto with the commands of the shipped systemd unit, and yield arguments for its clients."""
    port = free_port()
    (folder / "mosquitto.conf").write_text(
        f"user root\nlistener {port} 127.0.0.1\nallow_anonymous true\n"
        f"persistence true\npersistence_location {folder}/\n"
    )
    unit = mosquitto.unit(memory="256M", connections=2000).replace("$$", "$")
    unit = re.sub("/var/lib/vagus-broker|/etc/vagus/broker", str(folder), unit)
    pre_start, start = map(shlex.split, re.findall(r"^ExecStart(?:Pre)?=-?(.*)", unit, re.MULTILINE))
    subprocess.run(pre_start, check=True, timeout=DEFAULT_TIMEOUT_S)
    with subprocess.Popen(start) as process:
        try:
            until(lambda: process.poll() is not None or is_listening(port))
            assert process.poll() is None
            yield ["-h", "127.0.0.1", "-p", str(port), "-q", "1", "-t", "state"]
        finally:
            process.terminate()


def publish_retained(folder: Path, text: str) -> None:
    with run_broker(folder) as client:
        subprocess.run(["mosquitto_pub", *client, "-r", "-m", text], check=True, timeout=DEFAULT_TIMEOUT_S)


@pytest.mark.parametrize("damage", DAMAGE)
def test_broker_starts_and_stores_messages_again_after_its_database_was_damaged(tmp_path: Path, damage: str) -> None:
    database = tmp_path / "mosquitto.db"
    publish_retained(tmp_path, "before" * 100)
    damaged = DAMAGE[damage](database.read_bytes())
    database.write_bytes(damaged)
    publish_retained(tmp_path, "after")
    with run_broker(tmp_path) as client:
        assert subprocess.check_output(["mosquitto_sub", *client, "-C", "1"], timeout=DEFAULT_TIMEOUT_S) == b"after\n"
    # A database that keeps Mosquitto from starting is renamed. Mosquitto can start with a database that is empty or
    # half filled with zeros, so these two cases need no renaming.
    if damage not in ("empty", "half zeros"):
        assert (tmp_path / "mosquitto.db.damaged").read_bytes() == damaged


@pytest.mark.parametrize("content", [b"", bytes(4096)], ids=["empty", "zeros"])
def test_the_controller_starts_with_all_its_state_damaged(tmp_path: Path, content: bytes) -> None:
    with Mosquitto() as server:
        controller = ControllerProcess(server, tmp_path)
        controller.write_settings(JOIN_SETTINGS.format(folder=tmp_path, port=free_port()))
        documents = ("nodes.json", "accounts.json", "sessions.json", "settings.json")
        for name in (*documents, "token", "vagus.db", "vagus-history.db"):
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_bytes(content)
        controller.start()
        try:
            until(controller.health, lambda: controller.log, every_s=0.1)
            new_token = (tmp_path / "token").read_text().strip()
            until(lambda: "nodes.json: damaged" in controller.health(new_token), lambda: controller.log, every_s=0.1)
        finally:
            controller.stop()
    assert controller.process.returncode == 0, controller.log
    assert (tmp_path / "nodes.json").read_bytes() == content
