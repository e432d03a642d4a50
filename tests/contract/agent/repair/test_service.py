"""Tests the agent's side of a restart, against stand-ins for the root program and for tailscaled on real sockets."""

from __future__ import annotations

import asyncio
import socket
import socketserver
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from http.server import BaseHTTPRequestHandler
from ipaddress import ip_address
from pathlib import Path
from time import monotonic
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from support.in_event_loop import in_event_loop
from vagus_agent.base.schedule import periods
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.config import Config, MqttConfig, Peer, TailscaleConfig
from vagus_agent.overlay.localapi import TailscaleProbe
from vagus_agent.overlay.peer_list import Listing
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.repair import diagnosis
from vagus_agent.repair.request import RepairAnswer
from vagus_agent.repair.service import RepairService
from vagus_protocol.messages import LinkState, Repair, RestartOrder, RestartOutcome, Tailscale, Units
from vagus_runtime import durable


@pytest.fixture
def folder() -> Iterator[Path]:
    # Use a short directory, because a Unix socket path is limited to 107 bytes.
    with tempfile.TemporaryDirectory(prefix="vagus-") as name:
        yield Path(name)


class Node:
    """A running `RepairService`. `requests` lists what the root program has received."""

    def __init__(self, folder: Path, *, allowed: bool) -> None:
        config = Config(
            fleet="home",
            node="pi",
            addresses=(),
            paths=(),
            mqtt=MqttConfig(brokers=()),
            keys_file="",
            state_dir=str(folder / "state"),
            tailscale=TailscaleConfig(repair=allowed, socket=str(folder / "tailscaled.sock")),
            peers=(Peer(name="vps", addresses=(ip_address("100.64.0.2"),)),),
        )
        self.links: dict[str, list[Mock]] = {}
        callbacks = {name: Mock() for name in ("blocked", "on_devices", "on_listings", "warn", "on_change")}
        self.watch = TailscaleWatch(config, on_peers=AsyncMock(), **callbacks)
        self.units = Mock(UnitProbe, latest=None)
        self.service = RepairService(config, self.watch, self.links, self.units, Mock(), str(folder / "repair.sock"))
        self.requests: list[str] = []
        self.may_answer = threading.Event()
        self.may_answer.set()

    def serve(self, client: socket.socket, *_: object) -> None:
        with suppress(OSError):
            self.requests.append(request := client.recv(16).decode().strip())
            self.may_answer.wait(60)
            outcome = RestartOutcome.RESTARTED if request == "restart" else None
            client.sendall(msgspec.json.encode(RepairAnswer(outcome, attempts_left=2 - self.requests.count("restart"))))

    async def until(self, is_ready: Callable[[Repair], object]) -> Repair:
        for _ in range(6000):
            report = self.service.update(monotonic())
            assert report is not None
            if is_ready(report):
                return report
            await asyncio.sleep(0.01)
        raise AssertionError(report)

    async def order(self, order_id: str) -> RestartOutcome:
        self.service.on_order(RestartOrder(id=order_id))
        report = await self.until(lambda report: report.last and report.last.id == order_id)
        assert report.last is not None
        return report.last.outcome


@asynccontextmanager
async def running(folder: Path, *, allowed: bool = True, has_socket: bool = True) -> AsyncIterator[Node]:
    node = Node(folder, allowed=allowed)
    path = folder / ("repair.sock" if has_socket else "other.sock")
    with socketserver.UnixStreamServer(str(path), node.serve) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        task = asyncio.create_task(node.service.run())
        try:
            yield node
        finally:
            task.cancel()
            node.may_answer.set()
            with suppress(asyncio.CancelledError):
                await task
            server.shutdown()
            path.unlink()


@in_event_loop
async def test_order_is_carried_out_once_despite_repeats_and_a_restart_of_the_agent(folder: Path) -> None:
    async with running(folder) as node:
        assert await node.order("a") is RestartOutcome.RESTARTED
        assert await node.order("b") is RestartOutcome.RESTARTED
        await node.until(lambda report: report.attempts_left == 0)
    async with running(folder) as node:
        assert await node.order("b") is RestartOutcome.RESTARTED
        node.service.on_order(RestartOrder(id="a"))
        await node.until(lambda _: node.requests)
        assert node.requests == ["status"]


@in_event_loop
async def test_order_that_was_interrupted_is_not_repeated(folder: Path) -> None:
    async with running(folder) as node:
        node.may_answer.clear()
        node.service.on_order(RestartOrder(id="a"))
        await node.until(lambda _: "restart" in node.requests)
    async with running(folder) as node:
        assert await node.order("a") is RestartOutcome.UNCHECKED
        assert "restart" not in node.requests


@in_event_loop
async def test_corrupt_record_blocks_only_the_waiting_order(folder: Path) -> None:
    (folder / "state").mkdir()
    (folder / "state/restart-orders.json").write_text("{")
    async with running(folder) as node:
        assert await node.order("a") is RestartOutcome.UNCHECKED
        assert await node.order("b") is RestartOutcome.RESTARTED


@in_event_loop
async def test_order_that_cannot_be_saved_is_refused(folder: Path) -> None:
    durable.partial_path(folder / "state/restart-orders.json").mkdir(parents=True)
    async with running(folder) as node:
        assert await node.order("a") is RestartOutcome.UNCHECKED
        assert "restart" not in node.requests


@in_event_loop
async def test_key_that_expired_during_the_hang_forbids_a_restart(folder: Path) -> None:
    async with running(folder) as node:
        node.watch.key_expires_at = monotonic()
        assert await node.order("a") is RestartOutcome.LOGGED_OUT


@in_event_loop
async def test_node_without_permission_never_asks_the_root_program(folder: Path) -> None:
    async with running(folder, allowed=False) as node:
        assert await node.order("a") is RestartOutcome.NOT_ALLOWED
        assert node.requests == []


@in_event_loop
async def test_missing_socket_is_reported_before_any_order(folder: Path) -> None:
    async with running(folder, has_socket=False) as node:
        report = await node.until(lambda report: report.refusal)
        assert (report.allowed, report.refusal) == (True, RestartOutcome.UNCHECKED)


@pytest.fixture
def quick_diagnosis(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periods, "TAILSCALE_SILENCE", periods.Period(0.02, 0.02))
    monkeypatch.setattr(diagnosis, "_BROKEN_AFTER_S", 0.0)


@pytest.mark.usefixtures("quick_diagnosis")
@pytest.mark.parametrize("answered", [{"disco"}, {"disco", "TSMP"}, set()], ids=["tunnel", "access rules", "relay"])
@in_event_loop
async def test_tailscaled_is_blamed_only_if_pings_pass_beside_the_tunnel_and_fail_inside(
    folder: Path, answered
) -> None:
    pings: list[str] = []

    class LocalApi(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            pings.append(kind := self.path.rpartition("type=")[2])
            with suppress(OSError):
                self.wfile.write(b'HTTP/1.1 200 OK\r\n\r\n{"Err": "%s"}' % (b"" if kind in answered else b"timeout"))

    with socketserver.UnixStreamServer(str(folder / "tailscaled.sock"), LocalApi) as server, ExitStack() as stack:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)
        async with running(folder) as node:
            link = Mock(peer="vps", path="overlay", state=LinkState.DOWN, listing=Listing.LISTED)
            node.watch.status, node.links["vps"] = Tailscale(backend_state="Running"), [link]
            report = await node.until(lambda _: len(pings) > 4)
            assert report.carries_nothing == (answered == {"disco"})
            await node.until(lambda _: ("check" in node.requests) == report.carries_nothing)
            link.state = LinkState.UP
            assert not (await node.until(bool)).carries_nothing


@pytest.mark.usefixtures("quick_diagnosis")
@in_event_loop
async def test_closed_socket_makes_the_agent_ask_systemd_and_a_failed_unit_renews_the_check(folder: Path) -> None:
    async with running(folder) as node:
        node.watch.status = Tailscale(backend_state="", error="connection refused")
        await node.until(lambda _: node.units.check_soon.called and "check" in node.requests)
        started = monotonic()
        node.units.latest = Units(failed=("tailscaled.service",))
        await node.until(lambda _: node.requests.count("check") == 2)
        assert monotonic() - started < periods.REPAIR_CHECK.active_s / 2


@in_event_loop
async def test_hang_is_still_recognised_when_the_queue_of_the_socket_is_full(folder: Path) -> None:
    path = str(folder / "tailscaled.sock")
    probe = TailscaleProbe(TailscaleConfig(socket=path, timeout_s=0.05), {})
    with ExitStack() as stack:
        frozen = stack.enter_context(socket.socket(socket.AF_UNIX))
        frozen.bind(path)
        frozen.listen(0)
        for _ in range(4):
            await probe.read({})
            assert probe.hangs
    await probe.read({})
    assert not probe.hangs
