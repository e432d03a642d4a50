"""Tests that install-release asks a real controller of the oldest supported release about its nodes."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

import install_release
from contract.controller_process import CtlController
from support import previous_release
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.offline import messages as build
from vagus_lab.polling import until
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.upgrades import OLDEST_COMMIT, OLDEST_RELEASE

pytestmark = pytest.mark.slow


def test_controller_is_not_upgraded_while_that_would_strand_a_node(
    broker: Mosquitto, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = f"{OLDEST_RELEASE}.0"
    environment = previous_release.environment(previous_release.extract(tmp_path, OLDEST_COMMIT))
    tree = install_release.Tree(tmp_path / "opt")
    python = tree.path(old) / "bin/python"
    python.parent.mkdir(parents=True)
    # `shift` drops the option -I, which would hide the release's sources.
    python.write_text(f'#!/bin/sh\nshift\nPYTHONPATH={environment["PYTHONPATH"]} exec {sys.executable} "$@"\n')
    python.chmod(0o755)
    tree.activate(old)
    monkeypatch.setattr(install_release, "SETTINGS", str(tmp_path))
    controller = CtlController(broker, tmp_path)
    controller.write_settings("")

    def report(*, online: bool, **versions: str) -> None:
        with MqttRecorder(broker.port) as client:
            for name, version in versions.items():
                presence = encode(build.presence(name, version=version, online=online))
                client.publish(topics.node("lab", name, "presence"), presence, retain=True)
        until(lambda: all(f'"{each}"' in controller.ctl("nodes", "--json") for each in versions.values()), "versions")

    try:
        controller.start(environment)
        report(online=False, a=old, b="0.9.0", c="0.11.0")
        with pytest.raises(install_release.Refused, match=r": b \(0\.9\.0\)\. Nothing was changed"):
            install_release.check_upgrade(tree, "0.11.0")
        report(online=True, b=f"{old}+g1a2b3c4")
        install_release.check_upgrade(tree, "0.11.0")
    finally:
        controller.stop(crash=True)
