"""Settings and tailnet policies for the tests of access rules. The node under test is `pi`, and `vps` is its peer."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from vagus_agent.config import BrokerConfig, Config, MqttConfig, PathConfig, Peer, TailscaleConfig, TunnelConfig
from vagus_agent.overlay.policy import TailnetDevice, TailnetPolicy, parse_rule

# Each node's addresses, by IP version.
PI, PI_BACKUP = {4: "100.64.0.2", 6: "fd7a:115c:a1e0::2"}, {4: "10.77.0.2", 6: "fd77::2"}
VPS, VPS_BACKUP = {4: "100.64.0.1", 6: "fd7a:115c:a1e0::1"}, {4: "10.77.0.1", 6: "fd77::1"}
OVERLAY, TUNNEL = "tailscale0", "wg-vagus"


def addresses(by_version):
    return tuple(map(ip_address, by_version.values()))


VPS_PEER = Peer(name="vps", addresses=addresses(VPS), via={"backup": addresses(VPS_BACKUP)})


def settings(**changes):
    tunnel = TunnelConfig(addresses=addresses(PI_BACKUP), key_file="wireguard.key", port=52002)
    networks = (ip_network("10.77.0.0/24"), ip_network("fd77::/64"))
    config = Config(
        fleet="test",
        node="pi",
        addresses=addresses(PI),
        paths=(
            PathConfig(name="overlay", interface=OVERLAY),
            PathConfig(name="backup", interface=TUNNEL, networks=networks, tunnel=tunnel),
        ),
        mqtt=MqttConfig(brokers=(BrokerConfig(host=VPS_BACKUP[4], port=8883),)),
        keys_file="keys.toml",
        peers=(VPS_PEER,),
        tailscale=TailscaleConfig(enforce_access=True),
    )
    return replace(config, **changes)


def filter_rule(sources=("*",), target="*", first=0, last=None, protocols=None):
    """Return a rule in Tailscale's format. It covers all ports, the port `first`, or the ports `first` to `last`."""
    ports = {"First": first, "Last": last or first or 65535}
    return {"SrcIPs": [*sources], "DstPorts": [{"IP": target, "Ports": ports}], "IPProto": protocols}


def policy(*rules, **changes):
    parsed = tuple(parse_rule(rule, {}) for rule in rules)
    return replace(TailnetPolicy(parsed, tuple(PI.values()), devices=(TailnetDevice(tuple(VPS.values())),)), **changes)
