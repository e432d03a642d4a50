"""Names the open connections that the backup will refuse after an upgrade from release 0.9.

That release applies the access rules only if `tailscale.enforce_access` is set, and locks out no peer. install-release
runs this module from the new release before it activates that release, and shows the output.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from vagus_agent.access import lockout
from vagus_agent.access.plan import AccessPlan, is_enforcing, networks_of, plan_access
from vagus_agent.access.saved import PolicyFile
from vagus_agent.cluster.service import with_pods
from vagus_agent.config import Address, Config
from vagus_agent.kernel import conntrack
from vagus_agent.overlay import localapi
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.policy import TCP, UDP
from vagus_agent.ports import usage
from vagus_agent.settings.loader import load
from vagus_agent.uplink.membership import saved_logins, with_roster
from vagus_agent.uplink.subnet_service import with_subnets
from vagus_protocol.phrases import join_names
from vagus_runtime.settings import read_toml

_PROTOCOLS: Final = {TCP: "TCP", UDP: "UDP"}


class OpenConnection(NamedTuple):
    protocol: int
    client: Address
    server: Address
    port: int


def notes(file: Path) -> list[str]:
    """Return the lines to print before the upgrade of the agent with this settings file."""
    if not is_enforcing(config := load(file, files=False)):
        return []
    config = with_subnets(with_pods(with_roster(config)))
    is_new = "enforce_access" not in read_toml(file)["tailscale"]
    policy, locked_out = PolicyFile(config.state_dir).load(), asyncio.run(_find_locked_out(config))
    if (plan := plan_access(config, policy, locked_out)) is None:
        return []
    lines = []
    if policy is None and is_new:
        lines.append(
            "This node has no access rules from Tailscale, so its backup will admit only vagus' own ports, and "
            "connections to it cannot fail over. Check that Tailscale is logged in, and run `sudo vagus-agent "
            "enforce-access`, which installs the helper that reads the rules"
        )
    closed = [
        text
        for peer, text in find_closed(config, plan, _open_connections())
        if peer in locked_out or (is_new and policy is not None)
    ]
    if closed:
        lines.append(
            f"The backup will refuse these open connections, because Tailscale does not allow them: "
            f"{', '.join(closed)}. To keep them, allow them in your tailnet, or set `enforce_access = false` under "
            f"[tailscale] in {file} (with Ansible: `vagus_enforce_access: false`)"
        )
    if locked_out:
        lines.append(
            f"Tailscale does not list {join_names(sorted(locked_out))} with a valid key, so the backup will admit only "
            "vagus' own ports from there"
        )
    return lines


def find_closed(config: Config, plan: AccessPlan, connections: Iterable[OpenConnection]) -> list[tuple[str, str]]:
    """Return the peer and a description of each connection that could not be opened again over the backup."""
    found, peers = set(), [(peer.name, networks_of(config, peer)) for peer in config.peers]
    for each in connections:
        port = f"{_PROTOCOLS[each.protocol]} port {each.port}"
        for name, networks in peers:
            if any(each.client in network for network in networks) and not _admits(plan, each):
                found.add((name, f"from {name} ({each.client}) to {port} at {each.server}"))
            elif any(each.server in network for network in networks) and _is_cut(config, plan, each):
                found.add((name, f"to {port} of {name} ({each.server})"))
    return sorted(found)


def _admits(plan: AccessPlan, connection: OpenConnection) -> bool:
    grants = [*plan.own_ports]
    if not any(connection.client in network for network in plan.locked_out):
        if not plan.has_rules:
            return True
        grants += (grant for source, granted in plan.sources if connection.client in source for grant in granted)
    return any(
        grant.protocol == connection.protocol and connection.server in grant.destination
        for grant in grants
        if any(first <= connection.port <= last for first, last in grant.ports)
    )


def _is_cut(config: Config, plan: AccessPlan, outgoing: OpenConnection) -> bool:
    own = {*plan.server_ports, config.probe.port, *(path.tunnel.port for path in config.paths if path.tunnel)}
    return outgoing.port not in own and any(outgoing.server in network for network in plan.locked_out)


def _open_connections() -> Iterator[OpenConnection]:
    for client, server, port in usage.tcp_connections():
        yield OpenConnection(TCP, ip_address(client), ip_address(server), port)
    # Only connection tracking knows UDP flows, and connections to containers and subnets. Not every host uses it.
    with suppress(OSError):
        for version in (4, 6):
            for each in conntrack.answered(version):
                if each.protocol in _PROTOCOLS:
                    ends = ip_address(each.client.address), ip_address(each.service.address)
                    yield OpenConnection(each.protocol, *ends, int.from_bytes(each.service.port))


async def _find_locked_out(config: Config) -> Collection[str]:
    assert config.tailscale is not None
    devices: list[ListedDevice] = []
    status, _, _ = await localapi.TailscaleProbe(config.tailscale, {}, devices.extend).read({})
    if status.offline or not devices:
        return ()
    evidence = lockout.TailnetEvidence(tuple(devices[1:]), saved_logins(config))
    return lockout.locked_out(config.peers, lockout.judge(config.peers, {}, evidence))


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in notes(Path(sys.argv[1])))
