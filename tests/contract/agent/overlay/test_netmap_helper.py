"""Tests that the agent asks the root helper for the network map only after a change. tailscaled is a stand-in."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from support.access_samples import PI, filter_rule, policy
from vagus_agent.config import TailscaleConfig
from vagus_agent.overlay import netmap_helper
from vagus_agent.overlay.netmap import PolicyReader, read_policy

CHECK_S = 0.01
# This limit only catches a hang.
TIMEOUT_S = 60


class Node:
    """A tailscaled that shows its map only to the command `tailscale`, the root socket, and the agent's reader."""

    def __init__(self, folder):
        self.folder, self.prefs, self.updates, self.checks = Path(folder), {}, 1, 0
        self.settings = TailscaleConfig(socket=f"{folder}/api", timeout_s=TIMEOUT_S)
        self.outdated, self.checked, self.helpers = asyncio.Event(), asyncio.Event(), []
        self.reader = PolicyReader(self.outdated.set, f"{folder}/root")
        # The helper's checks wait while this is clear.
        self.answers_checks = asyncio.Event()
        self.answers_checks.set()
        (self.folder / "tailscale").write_text(f"#!/bin/sh\necho >> {folder}/runs; exec cat {folder}/map\n")
        (self.folder / "tailscale").chmod(0o755)
        self.allow(22)

    @property
    def runs(self):
        return len((self.folder / "runs").read_text())

    def allow(self, port):
        network_map = {"SelfNode": {"Addresses": [PI[4]]}, "Peers": [], "PacketFilterRules": [filter_rule(first=port)]}
        (self.folder / "new").write_text(json.dumps(network_map))
        (self.folder / "new").replace(self.folder / "map")

    async def allows(self, port):
        return (await self.reader.read(self.settings)).policy.rules == policy(filter_rule(first=port)).rules

    async def wait_for_checks(self):
        for _ in range(3):
            self.checked.clear()
            await self.checked.wait()

    async def tailscaled(self, reader, writer):
        with closing(writer):
            resource = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode().removeprefix("/localapi/v0/")
            body = json.dumps(self.prefs if resource == "prefs" else {"BackendState": "Running"})
            if resource == "metrics":
                self.checks += 1
                self.checked.set()
                if self.checks > 1:
                    await self.answers_checks.wait()
                body = f"controlclient_map_response_map_delta {self.checks}\n"
                body += f"controlclient_map_response_map {self.updates}\n" if self.updates else ""
            writer.write(f"HTTP/1.1 200 OK\r\n\r\n{body}".encode())

    async def root_socket(self, listener):
        def helper(connection):
            with connection:
                connection.setblocking(True)
                netmap_helper.serve(connection, self.settings.socket, CHECK_S)

        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            self.helpers.append(asyncio.create_task(asyncio.to_thread(helper, connection)))


@pytest.fixture
def run(monkeypatch):
    async def main(folder, scenario):
        node = Node(folder)
        with socket.create_server(f"{folder}/root", family=socket.AF_UNIX) as listener:
            listener.setblocking(False)
            async with await asyncio.start_unix_server(node.tailscaled, node.settings.socket):
                accepting = asyncio.create_task(node.root_socket(listener))
                try:
                    await asyncio.wait_for(scenario(node), TIMEOUT_S)
                finally:
                    node.reader.forget()
                    await asyncio.gather(*node.helpers)
                    accepting.cancel()

    # Use a short directory, because a Unix socket path is limited to 107 bytes.
    with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
        monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        monkeypatch.setattr(netmap_helper, "_TIMEOUT_S", TIMEOUT_S)
        yield lambda scenario: asyncio.run(main(folder, scenario))


def test_map_is_read_again_only_after_an_update(run):
    async def scenario(node):
        for _ in range(3):
            assert await node.allows(22)
            await node.wait_for_checks()
        assert (node.runs, node.outdated.is_set()) == (2, False)
        node.allow(80)
        node.updates += 1
        await node.outdated.wait()
        assert await node.allows(80)

    run(scenario)


def test_update_that_was_counted_before_it_was_applied_is_found(run):
    async def scenario(node):
        node.answers_checks.clear()
        assert await node.allows(22)
        node.allow(80)
        node.answers_checks.set()
        await node.outdated.wait()
        assert await node.allows(80)

    run(scenario)


def test_changed_preferences_apply_without_an_update(run):
    async def scenario(node):
        assert await node.allows(22)
        node.prefs["ShieldsUp"] = True
        assert (await node.reader.read(node.settings)).policy.shields_up
        node.prefs["AdvertiseRoutes"] = ["192.168.1.0/24"]
        assert (await node.reader.read(node.settings)).policy.routes == ("192.168.1.0/24",)

    run(scenario)


def test_every_reading_gets_a_new_map_if_tailscaled_counts_no_updates(run):
    async def scenario(node):
        node.updates = None
        for port in (22, 80):
            node.allow(port)
            assert await node.allows(port)
        assert not node.outdated.is_set()

    run(scenario)


def test_map_is_outdated_when_the_count_disappears_or_the_helper_is_old(run, monkeypatch):
    async def scenario(node):
        assert await node.allows(22)
        node.updates = None
        await node.outdated.wait()
        node.outdated.clear()
        node.updates = 1
        monkeypatch.setattr(netmap_helper, "LIFETIME_S", 0.5)
        assert await node.allows(22)
        await node.outdated.wait()

    run(scenario)


def test_helper_ends_when_a_reader_such_as_an_earlier_agent_closes_the_connection(run):
    async def scenario(node):
        assert (await read_policy(node.settings, f"{node.folder}/root")).policy is not None
        await node.helpers[0]

    run(scenario)
