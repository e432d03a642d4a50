"""Runs a second controller alongside a lab's own controller."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator

from vagus_lab.fleet import until
from vagus_lab.harness import Lab
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.harness.services import command, to_toml, write_private


@contextlib.contextmanager
def run_second_controller(lab: Lab, name: str) -> Iterator[str]:
    """Run another controller with its own store, and yield its URL. `lab.api` still queries the first one."""
    host = lab["vps"]
    directory = host.directory / "second"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    overrides = {"name": name, "http": {"port": 8119}, "store": {"url": f"sqlite:///{directory}/vagus.db"}}
    config = directory / "controller.toml"
    write_private(config, to_toml(lab.controller_settings(overrides)))
    process: LabProcess = host.spawn([*command("vagus-controller"), "run", "--config", str(config)], name="second")
    try:
        until(lambda: host.is_listening(8119), "the second controller listens")
        if "second" not in lab.urls:
            lab.urls["second"] = lab.publish(host, 8119)
        yield lab.urls["second"]
    finally:
        process.thaw()
        process.kill()


@contextlib.contextmanager
def using_controller(lab: Lab, url: str) -> Iterator[None]:
    """Temporarily make `lab.api` query the controller at `url`."""
    before = lab.urls["controller"]
    lab.urls["controller"] = url
    try:
        yield
    finally:
        lab.urls["controller"] = before


def has_event(lab: Lab, url: str, text: str) -> bool:
    with using_controller(lab, url):
        return any(text in event["text"] for event in lab.api("/api/v1/events?limit=1000"))
