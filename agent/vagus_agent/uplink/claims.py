"""Decides whether the addresses and networks of a peer really belong to another device in the tailnet.

Such a peer would receive that device's traffic on the backup, and would get its access rights.

Tailscale's status shows which device holds an address, but not which device a node is. Host names often differ from
node names. The evidence is therefore:

- the device that the node names in its card, which reveals a mistake in the node's settings, but not a lie;
- the devices that held the node's addresses before (*bindings*), which the node cannot change;
- whether an operator gave the node its addresses, in this node's settings file or with a join line.

A claim is refused only on evidence against it. An address that no listed device holds is accepted, because the list may
be out of date, or the tailnet's policy may hide the peer. The check runs again whenever the list changes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from vagus_agent.config import Address, Config, Network, Peer
from vagus_agent.overlay.devices import DeviceIndex, ListedDevice
from vagus_protocol.messages import ClaimCode, RefusedClaim, Roster, TailscaleLogin

# The values of `OS` in Tailscale's status on which no agent can run.
_OTHER_SYSTEMS: Final = frozenset({"android", "freebsd", "illumos", "ios", "macos", "openbsd", "tvos", "windows"})
# The number of bindings to keep for each peer. A login with an IPv4 and an IPv6 address takes two.
_MAX_BINDINGS: Final = 16


class Binding(Struct, frozen=True, kw_only=True):
    """Records that `device` held `address` when a peer's claim to the address was accepted.

    `assumed` is True if nothing showed that the device is the peer, and nothing showed the opposite.
    """

    address: str
    device: TailscaleLogin
    assumed: bool = False


Bindings = Mapping[str, tuple[Binding, ...]]


class Claim(NamedTuple):
    """The addresses and networks of one peer.

    `login` is the Tailscale device that the peer says it is. It is None for a peer from the settings file, and for a
    node without Tailscale. `assigned` is True if an operator gave the peer its addresses. `pod_subnets` are those of
    the peer's prefixes that the agent has learned by itself.
    """

    peer: Peer
    login: TailscaleLogin | None = None
    assigned: bool = False
    pod_subnets: frozenset[Network] = frozenset()


class ClaimJudgement(NamedTuple):
    refused: tuple[RefusedClaim, ...]
    bindings: Bindings


def collect(in_file: Sequence[Peer], peers: Sequence[Peer], roster: Roster | None) -> tuple[Claim, ...]:
    """Return the claims of `peers`, which are the peers `in_file` plus the roster's nodes and all pod subnets."""
    configured = {peer.name: peer.prefixes for peer in in_file}
    logins = {member.name: member.tailscale for member in roster.members} if roster is not None else {}
    joined = roster.joined if roster is not None else ()
    return tuple(
        Claim(
            peer,
            login=None if peer.name in configured else logins.get(peer.name),
            assigned=peer.name in configured or peer.name in joined,
            pod_subnets=frozenset(peer.prefixes).difference(configured.get(peer.name, ())),
        )
        for peer in peers
    )


def judge(claims: Sequence[Claim], devices: tuple[ListedDevice, ...], bindings: Bindings) -> ClaimJudgement:
    """Return the claims to refuse, and `bindings` updated with the claims that were accepted."""
    index = DeviceIndex(devices)
    refused: list[RefusedClaim] = []
    updated = dict(bindings)
    for claim in claims:
        known = _current_bindings(claim, bindings.get(claim.peer.name, ()), index)
        result = _judge_addresses(claim, known, index)
        if isinstance(result, RefusedClaim):
            refused.append(result)
            continue
        if result:
            updated[claim.peer.name] = result
        refused += _judge_prefixes(claim, result, index)
    return ClaimJudgement(tuple(refused), updated)


def without_refused(config: Config, refused: Collection[RefusedClaim]) -> Config:
    """Return `config` without the peers that have a refused address, and without the refused prefixes."""
    dropped = {each.peer for each in refused if each.code == ClaimCode.ADDRESS}
    prefixes = {(each.peer, each.network) for each in refused}
    peers = (
        replace(peer, prefixes=tuple(each for each in peer.prefixes if (peer.name, str(each)) not in prefixes))
        for peer in config.peers
        if peer.name not in dropped
    )
    return replace(config, peers=tuple(peers))


def login_of(device: ListedDevice) -> TailscaleLogin:
    return TailscaleLogin(id=device.id, name=device.name)


def _current_bindings(claim: Claim, saved: Sequence[Binding], index: DeviceIndex) -> tuple[Binding, ...]:
    """Return the bindings with the devices' current names. Drop the assumed ones once the peer names its device."""
    return tuple(
        replace(binding, device=login_of(device)) if (device := index.by_id.get(binding.device.id)) else binding
        for binding in saved
        if claim.login is None or not binding.assumed
    )


def _judge_addresses(
    claim: Claim, known: tuple[Binding, ...], index: DeviceIndex
) -> tuple[Binding, ...] | RefusedClaim:
    """Return the peer's new bindings, or the first address that belongs to another device."""
    held = list(_holders(claim.peer, index))
    # Start with a device that has the peer's name. If two devices hold the addresses, the other one is then reported.
    held.sort(key=lambda each: all(device.name != claim.peer.name for device in each[1]))
    for address, holders in held:
        device = next((each for each in holders if _may_hold(claim, known, address, each, index)), None)
        if device is None:
            return _refusal(claim, ClaimCode.ADDRESS, address, holders[0])
        certain = _is_same_device(claim, known, device)
        # An offline device may have passed only because it looks like an earlier login. Decide when it is online.
        if device.online or certain:
            assumed = claim.login is None and device.name != claim.peer.name
            known = _with_binding(known, Binding(address=str(address), device=login_of(device), assumed=assumed))
    return known


def _holders(peer: Peer, index: DeviceIndex) -> Iterator[tuple[Address, list[ListedDevice]]]:
    """Yield each of the peer's addresses that Tailscale sends to a device, with the devices that hold it.

    A route counts only if it is for this single address. A wider route just leads to the network that the peer is in.
    The same may be true of any route to the peer's address on a LAN, so such routes never count.
    """
    tunnel_addresses = [address for path in peer.tunnels for address in peer.via.get(path, ())]
    path_addresses = [address for addresses in peer.via.values() for address in addresses]
    for address in dict.fromkeys((*peer.addresses, *path_addresses)):
        if owner := index.owner(address):
            yield address, [owner]
        elif (address in peer.addresses or address in tunnel_addresses) and (
            routers := index.routers(ip_network(address))
        ):
            yield address, routers


def _may_hold(
    claim: Claim, known: Sequence[Binding], address: Address, device: ListedDevice, index: DeviceIndex
) -> bool:
    """Return whether the peer may use `address`, which `device` holds."""
    is_route = str(address) not in device.addresses
    if device.is_self or (device.os in _OTHER_SYSTEMS and not is_route):
        return False
    if device.name == claim.peer.name or any(binding.device.id == device.id for binding in known):
        return True
    declared = claim.login is not None and claim.login.id == device.id
    for binding in known:
        if _is_other_login(device, binding.device, index) or (declared and binding.device.name == device.name):
            return True
    if not claim.assigned and any(index.is_online(binding.device.id) for binding in known):
        # The peer's device is still connected, so the peer has not logged in as a new device.
        return False
    if claim.login is not None:
        return declared or _is_other_login(device, claim.login, index)
    # Without the peer's word, the only evidence left is that Tailscale gave its address to a new device. A route may
    # move, for example when the peer's machine is replaced.
    return is_route or all(binding.address != str(address) for binding in known)


def _is_other_login(device: ListedDevice, login: TailscaleLogin, index: DeviceIndex) -> bool:
    """Return whether `device` and `login` look like one machine before and after it logged in as a new device."""
    return device.name == login.name and not (device.online and index.is_online(login.id))


def _is_same_device(claim: Claim, known: Sequence[Binding], device: ListedDevice) -> bool:
    """Return whether the device's name or ID identifies it as the peer."""
    logins = (claim.login, *(binding.device for binding in known))
    return device.name == claim.peer.name or any(login is not None and login.id == device.id for login in logins)


def _with_binding(known: tuple[Binding, ...], binding: Binding) -> tuple[Binding, ...]:
    if any((each.address, each.device.id) == (binding.address, binding.device.id) for each in known):
        return known
    return (*known, binding)[-_MAX_BINDINGS:]


def _judge_prefixes(claim: Claim, known: Sequence[Binding], index: DeviceIndex) -> Iterator[RefusedClaim]:
    """Yield the prefixes that contain another device's Tailscale address, and the pod subnets that it now routes.

    Another device may route a prefix from the settings file, because a LAN can have two subnet routers.
    """
    holders = [device for _, devices in _holders(claim.peer, index) for device in devices]
    names = {device.name for device in holders} | {binding.device.name for binding in known}

    def is_foreign(device: ListedDevice) -> bool:
        return device.is_self or not (device in holders or _is_same_device(claim, known, device))

    for prefix in claim.peer.prefixes:
        routers = index.routers(prefix) if prefix in claim.pod_subnets else []
        if owner := next(filter(is_foreign, index.owners_inside(prefix)), None):
            yield _refusal(claim, ClaimCode.PREFIX, prefix, owner)
        elif routers and all(is_foreign(device) and device.name not in names for device in routers):
            yield _refusal(claim, ClaimCode.POD_SUBNET, prefix, routers[0])


def _refusal(claim: Claim, code: ClaimCode, network: Address | Network, owner: ListedDevice) -> RefusedClaim:
    return RefusedClaim(peer=claim.peer.name, code=code.value, network=str(network), owner=owner.name)
