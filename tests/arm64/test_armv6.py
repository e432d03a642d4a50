"""Installs and runs the agent on an emulated ARM1176, the CPU of the Pi 1 and Zero.

Raspberry Pi OS is the only system with hard floats for this CPU, and it is not among Debian's packages. These tests use
Debian 12's armel instead, with wheels that differ from the release's only in how they pass floats.
"""

from __future__ import annotations

import json
import secrets
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

import build_release
import compile_armv7l
from arm64.userland import chroot, run_in
from arm64.userlands import PYTHONPATH, build_arm_release, installed
from install_release import Refused
from vagus_lab.harness.namespaces import Namespace
from vagus_lab.polling import until
from wheelhouse import BuildTarget

BIN = "/opt/vagus/current/bin"
BROKER = 'fleet = "home"\nmqtt = { brokers = [{ host = "127.0.0.1", port = 1883, tls = false }] }\n'
AGENT = """node = "zero"
addresses = []
keys_file = "/root/keys.toml"
state_dir = "/root"
steering.enabled = false
paths = [{ name = "overlay", interface = "tailscale0" }]
"""
CONTROLLER = """name = "controller"
nodes = ["zero"]
fleet_key_file = "{folder}/fleet.key"
store.url = "sqlite:///{folder}/vagus.db"
http.token_file = "{folder}/token"
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    name = build_release.build_name
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(build_release, "CrossCompiler", partial(compile_armv7l.CrossCompiler, arch="armel"))
        patch.setattr(build_release, "build_name", lambda *arguments: f"{name(*arguments)}-armel")
        patch.setitem(compile_armv7l.ARMV6_ATTRIBUTES, ("ABI_VFP_args", 28), (0,))
        return build_arm_release("armv7l", tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def root(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("zero")
    with installed(release, BuildTarget("armv7l", "3.11"), "agent", folder, "armel"):
        assert run_in(folder, "armel", ["uname", "-m"], "uname") == "armv6l\n"
        yield folder


def test_etcd_monitoring_is_refused(root: Path) -> None:
    command = [PYTHONPATH, "python3", "/release/install-release", "--release", "/release", "--parts", "etcd"]
    with pytest.raises(Refused, match="etcd monitoring need ARMv7 or newer"):
        run_in(root, "armel", command, "adding etcd")


def test_join_line_asks_only_for_the_agent(root: Path) -> None:
    program = """
from vagus_install import cluster, line, system
cluster.has_plain_etcd = lambda: True
print(*line.needed_parts(system.LocalSystem()))
"""
    assert run_in(root, "armel", [f"{BIN}/python", "-c", program], "the join line's parts") == "agent\n"


def test_libraries_that_only_checks_load_work(root: Path) -> None:
    program = """
import dns.asyncresolver, h11, jeepney
from vagus_agent.collectors.checks.page import _contains
print(_contains("<meta charset=koi8-r>Вход".encode("koi8-r"), "Вход", ""))
"""
    assert run_in(root, "armel", [f"{BIN}/python", "-c", program], "decoding a page") == "True\n"


def test_agent_reports_to_a_controller(root: Path, tmp_path: Path) -> None:
    programs, config = Path(sys.executable).parent, tmp_path / "controller.toml"
    config.write_text(BROKER + CONTROLLER.format(folder=tmp_path))
    (tmp_path / "fleet.key").touch(0o600)
    (tmp_path / "fleet.key").write_text(secrets.token_hex(32))
    (root / "root/agent.toml").write_text(BROKER + AGENT)
    controller = str(programs / "vagus-controller")
    with closing(Namespace("zero", tmp_path / "host")) as host:
        host.start()
        host.ready()
        (root / "root/keys.toml").touch(0o600)
        (root / "root/keys.toml").write_text(host.run([controller, "node-keys", "zero", f"--config={config}"]).stdout)
        host.spawn(["mosquitto"], name="broker")
        host.spawn([controller, "run", f"--config={config}"], name="controller")
        agent = host.spawn([*chroot(root, "armel"), f"{BIN}/vagus-agent", "run", "--config=/root/agent.toml"], name="a")

        def nodes() -> list[dict]:
            assert agent.alive, agent.tail()
            command = [str(programs / "vagusctl"), f"--token-file={tmp_path}/token", "nodes", "--json"]
            return json.loads(host.run(command, check=False).stdout or "[]")

        until(lambda: any(node["online"] and node["report"] for node in nodes()), agent.tail, 180, every_s=3)
        assert "Traceback" not in agent.log.read_text()
