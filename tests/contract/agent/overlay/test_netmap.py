"""Tests both sources of the access rules against servers on Unix sockets. tests/tailscale uses real Tailscale."""

from __future__ import annotations

import asyncio
import json
import tempfile
from contextlib import AsyncExitStack, closing

import pytest

from support.access_samples import PI, VPS, filter_rule, policy
from vagus_agent.config import TailscaleConfig
from vagus_agent.overlay.netmap import PolicyReader, PolicyReading, read_policy

NETWORK_MAP = {
    "SelfNode": {"Addresses": [f"{PI[4]}/32", f"{PI[6]}/128"]},
    "Peers": [{"Addresses": [f"{VPS[4]}/32", f"{VPS[6]}/128"], "AllowedIPs": [f"{VPS[4]}/32", "0.0.0.0/0"]}],
    "PacketFilterRules": [filter_rule(first=22), {"SrcIPs": ["*"], "CapGrant": [{}]}, filter_rule(["group:admins"])],
}
PREFS = {"AdvertiseRoutes": ["192.168.1.0/24", "0.0.0.0/0", "::/0"]}
POLICY = policy(filter_rule(first=22), routes=("192.168.1.0/24",), unknown_rules=1)


def read(*, in_stream=None, for_root=None, states=("Running", "Running"), prefs=PREFS, reader=read_policy):
    """Read the rules from a tailscaled that has the map `in_stream`. `for_root` is the output of the root socket."""
    remaining_states = list(states)

    async def tailscaled(reader, writer):
        with closing(writer):
            resource = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode().removeprefix("/localapi/v0/")
            if not resource.startswith("watch-ipn-bus"):
                body = prefs if resource == "prefs" else {"BackendState": remaining_states.pop(0)}
                writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + json.dumps(body).encode())
            elif in_stream is None:
                writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            else:
                event = json.dumps({"NetMap": in_stream}).encode() + b"\n"
                writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                writer.writelines(b"%x\r\n%s\r\n" % (len(part), part) for part in (event[:50], event[50:] + b"{"))
                # The stream never ends by itself.
                await asyncio.gather(reader.read(), return_exceptions=True)

    def root_socket(_reader, writer):
        writer.write(for_root)
        writer.close()

    async def main(folder):
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(await asyncio.start_unix_server(tailscaled, f"{folder}/api"))
            if for_root is not None:
                await stack.enter_async_context(await asyncio.start_unix_server(root_socket, f"{folder}/root"))
            return await reader(TailscaleConfig(socket=f"{folder}/api", timeout_s=60), f"{folder}/root")

    # Use a short directory, because a Unix socket path is limited to 107 bytes.
    with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
        return asyncio.run(main(folder))


def test_rules_come_from_the_first_event_or_else_from_the_root_socket():
    assert read(in_stream=NETWORK_MAP) == PolicyReading(POLICY)
    assert read(for_root=json.dumps(NETWORK_MAP, indent=2).encode()) == PolicyReading(POLICY)


def test_state_of_tailscaled_is_asked_again_only_when_the_rules_differ():
    network_map = dict(NETWORK_MAP)

    async def read_four_times(tailscale, root_socket):
        reader = PolicyReader(pytest.fail, root_socket)
        readings = [await reader.read(tailscale) for _ in range(3)]
        network_map["PacketFilterRules"] = None
        return [*readings, await reader.read(tailscale)]

    readings = read(in_stream=network_map, states=("Running", "Running", "NeedsLogin"), reader=read_four_times)
    assert readings == [*3 * [PolicyReading(POLICY)], PolicyReading()]


def test_policy_without_rules_allows_nothing():
    assert read(in_stream=NETWORK_MAP | {"Peers": None, "PacketFilterRules": None}).policy.rules == ()


@pytest.mark.parametrize(
    "output",
    [None, b"", b"Access denied", b'{"SelfNode": {}, "Peers": []}', b"[" * 5000],
    ids=lambda output: repr(output)[:20],
)
def test_error_names_the_root_socket_if_no_source_answers(output):
    reading = read(for_root=output)
    assert reading.policy is None
    assert "/root " in reading.error


def test_invalid_address_in_the_map_is_an_error():
    reading = read(in_stream=NETWORK_MAP | {"SelfNode": {"Addresses": ["pi"]}})
    assert (reading.policy, "'pi'" in reading.error) == (None, True)


def test_unreadable_preferences_of_a_running_tailscaled_are_an_error():
    assert "ShieldsUp" in read(in_stream=NETWORK_MAP, prefs={"ShieldsUp": "maybe"}).error


@pytest.mark.parametrize("states", [["NeedsLogin"], ["Starting"], ["Running", "NeedsLogin"]])
def test_tailscaled_that_is_not_logged_in_gives_only_its_shields(states):
    assert read(in_stream=NETWORK_MAP, states=states, prefs={"ShieldsUp": True}) == PolicyReading(shields_up=True)


def test_map_from_the_disk_cache_of_tailscaled_is_ignored():
    assert read(in_stream=NETWORK_MAP | {"Cached": True}) == PolicyReading()


def test_stopped_tailscaled_is_no_error(tmp_path):
    assert asyncio.run(read_policy(TailscaleConfig(socket=str(tmp_path / "missing")))) == PolicyReading()
