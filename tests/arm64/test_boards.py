"""Follows the quick start with a VPS and an emulated Raspberry Pi, once with 64 bits and once with 32.

vagus runs with its shipped settings and units. The tests of one board share its hosts and must run in order.

The hosts have no internet access, so the VPS finds Debian's packages and the wheels in its caches. This machine
compiles the 32-bit wheels beforehand, with the same builder.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import doc_commands
from arm64.board_images import apt_downloads
from arm64.boards import Board, Pi4, Pi5
from arm64.userlands import build_arm_release
from hosts import HostPlacement, Hosts, booted
from joined_fleet import JoinedFleet
from support import wording
from vagus_lab.harness import stream
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from wheelhouse import PLATFORMS

TIMEOUT_S = DEFAULT_TIMEOUT_S * Board.slowdown
[SET_UP] = doc_commands.steps("install.md", "Set up the controller from a clone", ("austin",))


class BoardFleet(JoinedFleet):
    def __init__(self, hosts: Hosts) -> None:
        super().__init__(hosts)
        board = hosts["tokyo"]
        assert isinstance(board, Board)
        self.vps, self.board = hosts["austin"], board

    def devices(self) -> list[str]:
        """Return the interfaces through which the two kernels reach each other, in IPv4 and IPv6."""
        ends = ((self.vps, self.board), (self.board, self.vps))
        routes = (a.ssh(f"ip route get {b.service}; ip route get {b.service6}").stdout for a, b in ends)
        return re.findall(r" dev (\S+)", "".join(routes))

    def wait_for_routes(self, device: str) -> None:
        until(lambda: self.devices() == [device] * 4, self.devices, TIMEOUT_S, every_s=3)

    def wait_until_proven(self, *paths: str) -> None:
        def proven() -> set[str]:
            return {path["path"] for pair in self.ctl_json("links") for path in pair["paths"] if path["proven"]}

        until(lambda: proven() == set(paths), lambda: self.run_on("austin", "vagusctl links"), TIMEOUT_S, every_s=5)

    def node(self) -> dict:
        """Return the controller's view of the board."""
        return next(node for node in self.ctl_json("nodes") if node["name"] == "tokyo")

    def assert_nothing_crashed(self) -> None:
        assert "Traceback" not in self.run_on("tokyo", "journalctl -b -o short-monotonic -u 'vagus-*'")
        assert self.run_on("tokyo", "systemctl --failed --no-legend list-units 'vagus-*'") == ""
        state = self.run_on("tokyo", "systemctl show -p NRestarts,ActiveState vagus-agent")
        assert set(state.split()) == {"NRestarts=0", "ActiveState=active"}


class Connection:
    """One TCP connection from the VPS to an echo server on the board. It sends twice a second, and never reconnects."""

    def __init__(self, fleet: BoardFleet, source: str, target: str, port: int) -> None:
        fleet.board.ssh(f"systemd-socket-activate -l {port} --accept --inetd cat >/dev/null 2>&1 &")
        until(lambda: fleet.board.ssh(f"ss -Hltn sport {port}").stdout, "the echo server listens", every_s=1)
        self._log = fleet.dir / f"connection-{port}"
        self._log.touch()
        self._client = fleet.vps.python(
            stream.__file__, "tcp-send", source, target, port, 0.5, self._log, name=str(port)
        )

    def wait_for_replies(self) -> None:
        before = self._replies()
        until(lambda: self._replies() >= before + 5, "the connection carries data", TIMEOUT_S)

    def close(self) -> None:
        self._client.kill()

    def _replies(self) -> int:
        assert self._client.alive, self._client.tail() + self._log.read_text()
        return self._log.read_text().count("]\n")


@pytest.fixture(scope="module", params=[Pi5, Pi4], ids=lambda board: f"{board.bits}bit")
def fleet(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BoardFleet]:
    folder = tmp_path_factory.mktemp("source")
    placements = {
        "austin": HostPlacement("100.64.0.1", "fd7a:115c:a1e0::1"),
        "tokyo": HostPlacement("100.64.0.2", "fd7a:115c:a1e0::2", home="tokyo", host_type=request.param),
    }
    with booted(*placements, placements=placements, homes={"tokyo": RouterSpec()}) as hosts:
        fleet = BoardFleet(hosts)
        fleet.send(apt_downloads("curl", "mosquitto", "openssl"), "var")
        fleet.run_on("austin", "cp -a var /")
        fleet.send_build_cache(folder / "dist", "x86_64", "aarch64")
        fleet.send_clone(folder)
        fleet.run_on("austin", f"cd vagus\n{SET_UP.commands}")
        yield fleet


def add_32_bit_build(fleet: BoardFleet, join_line: str, folder: Path) -> None:
    """Run the join line, which must change nothing yet, and then the one command that it prints."""
    [command] = re.findall(r"^ +(sudo .*)", fleet.run_on("tokyo", join_line, fails=True), re.MULTILINE)
    assert f"`{command}`" in doc_commands.sections("install.md")["Add a node"]
    fleet.run_on("tokyo", "test ! -e /opt/vagus; test ! -e /etc/vagus")
    build_arm_release("armv7l", folder)
    fleet.run_on("austin", "rm -r /opt/vagus/cache")
    fleet.send_build_cache(folder, *PLATFORMS)
    fleet.run_on("austin", f"cd vagus\n{command}")
    targets = json.loads(fleet.run_on("austin", "cat /opt/vagus/offered/release.json"))["targets"]
    assert {target.partition("-")[0] for target in targets} == set(PLATFORMS)


def test_board_joins_as_the_manual_says(fleet: BoardFleet, tmp_path: Path) -> None:
    machine = fleet.run_on("tokyo", "uname -m; getconf LONG_BIT; getconf PAGESIZE").split()
    assert machine == ["aarch64", str(fleet.board.bits), str(fleet.board.page_size)]
    join_line = fleet.run_on("austin", "sudo vagusctl nodes add tokyo --site Tokyo").strip()
    if fleet.board.bits == 32:
        add_32_bit_build(fleet, join_line, tmp_path)
    assert "To do" not in fleet.run_on("tokyo", join_line)
    assert fleet.parts("tokyo") == ["agent"]
    fleet.wait_until_proven("overlay", "backup")


def test_sandboxed_agent_reports_and_uses_the_kernels_wireguard_and_timestamps(fleet: BoardFleet) -> None:
    status = fleet.run_on("tokyo", "cat /proc/$(systemctl show -P MainPID vagus-agent)/status")
    assert "Seccomp:\t2" in status
    system = fleet.node()["report"]["system"]
    assert 2**30 >= system["memory_bytes"] > system["memory_available_bytes"] > 0
    [link] = json.loads(fleet.run_on("tokyo", "ip -json -details link show wg-vagus"))
    assert link["linkinfo"]["info_kind"] == "wireguard"
    assert wording.NO_TIMESTAMPS not in fleet.run_on("tokyo", "journalctl -u vagus-agent")


def test_doctor_finds_no_problem_and_packet_copies_are_ready(fleet: BoardFleet) -> None:
    findings = json.loads(fleet.run_on("tokyo", "vagus-agent doctor --json || true"))["findings"]
    assert [finding for finding in findings if finding["state"] == "problem"] == []
    assert {"broker", "copies"} <= {finding["subject"] for finding in findings if finding["state"] == "ok"}


def test_open_connections_survive_a_cut_of_the_overlay(fleet: BoardFleet) -> None:
    vps, board = fleet.vps, fleet.board
    with (
        closing(Connection(fleet, vps.service, board.service, 7004)) as ipv4,
        closing(Connection(fleet, vps.service6, board.service6, 7006)) as ipv6,
    ):
        ipv4.wait_for_replies()
        ipv6.wait_for_replies()
        fleet.wait_for_routes("tailscale0")
        board.cut_overlay()
        fleet.wait_for_routes("wg-vagus")
        ipv4.wait_for_replies()
        ipv6.wait_for_replies()
    fleet.assert_nothing_crashed()


def test_board_that_reboots_during_the_cut_returns_on_the_backup(fleet: BoardFleet) -> None:
    fleet.board.reboot()
    fleet.wait_for_routes("wg-vagus")
    fleet.wait_until_proven("backup")
    assert fleet.node()["online"]
    with closing(Connection(fleet, fleet.vps.service, fleet.board.service, 7000)) as connection:
        connection.wait_for_replies()


def test_traffic_fails_back_when_the_overlay_returns(fleet: BoardFleet) -> None:
    fleet.board.restore_overlay()
    fleet.wait_until_proven("overlay", "backup")
    fleet.wait_for_routes("tailscale0")
    fleet.assert_nothing_crashed()
