"""Samples of the formats that side.py does not cover.

These are the pings that discover WireGuard endpoints, full-size ("wide") probes,
compressed reports and upgrade messages. Every release records its samples in datagrams.json.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import msgspec

from contract.wire.side import FLEET, KEY, NODE, dump
from vagus_lab.offline import messages as build
from vagus_protocol import compression, discovery, ports, probe, signing, topics, upgrades
from vagus_protocol.codec import encode
from vagus_protocol.discovery import Endpoint, Ping
from vagus_protocol.messages import LinkState

PROBE_KEY, NODE_KEY = signing.probe_key(KEY), signing.node_key(KEY, NODE)
PATH = "backup"


def encode_samples() -> dict[str, bytes]:
    """Return one sample of each format. The first word of a sample's name tells `decode_sample` how to decode it."""
    sender, receiver = probe.name_hash("austin"), probe.name_hash(NODE)
    ipv4, ipv6 = Endpoint(ip_address("192.0.2.1"), 51820), Endpoint(ip_address("2001:db8::1"), 51821)
    pings = {
        "plain": Ping(sender, 1),
        "keepalive": Ping(sender, 2**64 - 1, keepalive=True),
        "without candidates": Ping(sender, 3, candidates=()),
        "with candidates": Ping(sender, 4, candidates=(ipv4, ipv6)),
        "pong": Ping(sender, 4, pong=True, observed=ipv6, candidates=(ipv4,)),
    }
    views = ((probe.path_hash(PATH), LinkState.UP),)
    wide = probe.Packet(probe.Kind.WIDE, sender, receiver, 0xBEA703 << 40 | 5, 6, 7, 8, 9, 10, views)
    firewall = ports.Firewall(kind="nftables", interface="wg-vagus", chain="inet filter input", explicit=True)
    enclosed = {
        "query": ports.Query(id=1, address="10.99.0.1", port=2380, blocked=(2380,)),
        "answer": ports.Answer(id=1, listening=True, overloaded=True, route=PATH, firewall=firewall),
    }
    state = upgrades.State(active="0.3.0", previous="0.2.0", on_trial=True, step="Downloading", done="7", error="none")
    response = upgrades.UpgradeAnswer(
        nonce="1", version="0.3.1", digest="ab" * 32, order=upgrades.Order(id="8", action="keep")
    )
    return {
        **{f"ping {name}": discovery.pack(ping, PROBE_KEY, NODE, PATH) for name, ping in pings.items()},
        "probe padded": probe.pack(wide, PROBE_KEY, 200),
        **{
            f"ports {name}": probe.enclose(sender, receiver, encode(message), PROBE_KEY)
            for name, message in enclosed.items()
        },
        "compressed report": compression.compress(encode(build.report(NODE))),
        "topic compressed": topics.compressed(FLEET, NODE).encode(),
        "status of an upgrade": upgrades.seal(upgrades.Status(nonce="1", state=state), NODE_KEY),
        "answer to that status": upgrades.seal(response, NODE_KEY),
        "token for downloads": upgrades.download_token(NODE_KEY).encode(),
    }


def decode_sample(name: str, data: bytes) -> Any:
    """Decode a sample with this release's code, and return it as JSON values."""
    match name.split()[0]:
        case "ping":
            decoded: Any = discovery.unpack(data, PROBE_KEY, NODE, PATH)
        case "probe":
            decoded = probe.unpack(data, PROBE_KEY)
        case "ports":
            decoded = (
                probe.unpack(data, PROBE_KEY),
                msgspec.json.decode(probe.enclosed(data), type=ports.Query | ports.Answer),
            )
        case "compressed":
            decoded = compression.expand(data)
        case "topic":
            decoded = topics.parse_compressed(data.decode())
        case "status":
            decoded = upgrades.open_sealed(data, upgrades.Status, NODE_KEY)
        case "answer":
            decoded = upgrades.open_sealed(data, upgrades.UpgradeAnswer, NODE_KEY)
        case _:
            decoded = data.decode()
    return msgspec.to_builtins(dump(decoded), enc_hook=str)


def recording() -> dict[str, Any]:
    return {
        name: {"bytes": data.hex(), "meaning": decode_sample(name, data)} for name, data in encode_samples().items()
    }
