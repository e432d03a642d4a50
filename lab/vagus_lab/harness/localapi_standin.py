"""A stand-in for Tailscale's LocalAPI, because the lab's overlay is wireguard-go, which has no such API.

It serves GET /localapi/v0/status, prefs, metrics and the event stream /localapi/v0/watch-ipn-bus on the Unix
socket ARGV[1]. The lab writes the overlay's state to the JSON file ARGV[2]:

    {"backend": "Running", "self": {...}, "prefs": {...}, "rules": [...],
     "peers": [{"name", "ips", "routes", "key", "path", "endpoint", "since"}]}

`path` is "direct", "relay" (as with DERP) or "cut". `since` is the monotonic time of the cut, in seconds. Counters and
handshakes come from wireguard-go. As in Tailscale, CurAddr is set only while the direct path is trusted, so it is
cleared 6.5 s after a cut.

Three keys are optional. "rules" replaces the default policy's packet filter. With "map_needs_root", only root gets the
network map, as from Tailscale 1.106 on. With "answers_pings", POST /localapi/v0/ping reports success.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import json
import os
import socket
import struct
import sys
import time
import zlib
from pathlib import Path
from typing import Any

TRUST_S = 6.5  # Same value as Tailscale's trustUDPAddrDuration.
ACTIVE_S = 120.0
DEFAULT_RULES = [{"SrcIPs": ["*"], "DstPorts": [{"IP": "*", "Ports": {"First": 0, "Last": 65535}}]}]
ZERO_TIME = "0001-01-01T00:00:00Z"


def tunnel_peers() -> dict[str, dict[str, str]]:
    """Return wireguard-go's data for each peer, by public key in hex, or {} if wireguard-go is not running."""
    peers: dict[str, dict[str, str]] = {}
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(1.0)
        sock.connect("/run/wireguard/tailscale0.sock")
        sock.sendall(b"get=1\n\n")
        with sock.makefile() as lines:
            current: dict[str, str] = {}
            for line in lines:
                key, _, value = line.strip().partition("=")
                if key == "public_key":
                    current = peers.setdefault(value, {})
                elif key == "errno":
                    break
                current[key] = value
    return peers


def read_state() -> Any:
    return json.loads(Path(sys.argv[2]).read_bytes())


def status() -> dict[str, Any]:
    state = read_state()
    running = state["backend"] == "Running"
    tunnel = tunnel_peers() if running else {}
    peers = {}
    for peer in state["peers"]:
        seen = tunnel.get(peer["key"], {})
        handshake = int(seen.get("last_handshake_time_sec", "0"))
        active = running and handshake > 0 and time.time() - handshake < ACTIVE_S + 60
        trusted = peer["path"] == "direct" or (peer["path"] == "cut" and time.monotonic() - peer["since"] < TRUST_S)
        peers[f"nodekey:{peer['key']}"] = {
            "ID": f"n{peer['name']}",
            "HostName": peer["name"],
            "DNSName": f"{peer['name']}.lab.ts.net.",
            "OS": "linux",
            "TailscaleIPs": peer["ips"],
            "AllowedIPs": [f"{ip}/{128 if ':' in ip else 32}" for ip in peer["ips"]] + peer["routes"],
            "PrimaryRoutes": peer["routes"],
            "CurAddr": peer["endpoint"] if active and trusted else "",
            "Relay": "lab",
            "PeerRelay": "",
            "RxBytes": int(seen.get("rx_bytes", "0")),
            "TxBytes": int(seen.get("tx_bytes", "0")),
            "LastHandshake": datetime.datetime.fromtimestamp(handshake, datetime.UTC).isoformat()
            if handshake
            else ZERO_TIME,
            "Online": True,
            "Active": active,
            "InEngine": active,
            "Expired": False,
        }
    own = {**state["self"], "OS": "linux", "Relay": "lab", "Online": running, "CurAddr": "", "Active": False}
    return {
        "Version": "0-lab-stand-in",
        "BackendState": state["backend"],
        "TUN": True,
        "Health": [] if running else [f"Tailscale is {state['backend'].lower()}."],
        "TailscaleIPs": state["self"]["TailscaleIPs"] if running else None,
        "Self": own,
        "Peer": peers,
    }


def network_map() -> dict[str, Any]:
    def node(ips: list[str], routes: list[str]) -> dict[str, Any]:
        addresses = [f"{ip}/{128 if ':' in ip else 32}" for ip in ips]
        return {"Addresses": addresses, "AllowedIPs": [*addresses, *routes]}

    state = read_state()
    return {
        "SelfNode": node(state["self"]["TailscaleIPs"], []),
        "Peers": [node(peer["ips"], peer["routes"]) for peer in state["peers"]],
        "PacketFilterRules": state.get("rules") or DEFAULT_RULES,
    }


def metrics() -> bytes:
    """Return the count of updates to the network map. A checksum of the map changes at the same times."""
    name, value = "controlclient_map_response_map", zlib.crc32(json.dumps(network_map()).encode())
    return f"# TYPE {name} counter\n{name} {value}\n".encode()


def may_read_map(writer: asyncio.StreamWriter) -> bool:
    credentials = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    return not read_state().get("map_needs_root") or struct.unpack("iII", credentials)[1] == 0


def announced_state() -> Any:
    """Return the state whose changes cause an event. Tailscale announces neither paths nor access rules."""
    state = read_state()
    peers = [(peer["name"], peer["ips"], peer["routes"]) for peer in state["peers"]]
    return state["backend"], state["self"], state.get("prefs"), peers


async def stream_events(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n")
    last = None
    with contextlib.closing(writer):
        while not reader.at_eof() and not writer.is_closing():
            if (state := announced_state()) != last:
                last = state
                writer.write(json.dumps({"NetMap": network_map() if may_read_map(writer) else None}).encode() + b"\n")
            await asyncio.sleep(0.5)


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
        method, target, _ = (head[0] + "  ").split(" ", 2)
        headers = {name.strip().lower(): value.strip() for name, _, value in (line.partition(":") for line in head[1:])}
        if headers.get("host", "") not in ("", "local-tailscaled.sock") or {"origin", "referer"} & headers.keys():
            code, body = "403 Forbidden", b"invalid localapi request"
        elif (method, target.partition("?")[0]) == ("GET", "/localapi/v0/status"):
            code, body = "200 OK", json.dumps(status()).encode()
        elif (method, target) == ("GET", "/localapi/v0/prefs") and (prefs := read_state().get("prefs")):
            code, body = "200 OK", json.dumps(prefs).encode()
        elif (method, target) == ("GET", "/localapi/v0/metrics") and may_read_map(writer):
            code, body = "200 OK", metrics()
        elif (method, target.partition("?")[0]) == ("GET", "/localapi/v0/watch-ipn-bus"):
            await stream_events(reader, writer)
            return
        elif (method, target.partition("?")[0]) == ("POST", "/localapi/v0/ping") and read_state().get("answers_pings"):
            code, body = "200 OK", b'{"Err": ""}'
        else:
            code, body = "404 Not Found", b"not found (lab stand-in)"
        writer.write(
            f"HTTP/1.1 {code}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
            "Connection: close\r\n\r\n".encode()
            + body
        )
        await writer.drain()
    writer.close()


async def main() -> None:
    server = await asyncio.start_unix_server(serve, sys.argv[1])
    os.chmod(sys.argv[1], 0o666)
    await server.serve_forever()


asyncio.run(main())
