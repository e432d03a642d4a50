"""Decides which peers the tailnet has locked out, so that the backup does not let them back in.

Only a tailscaled that is connected to the coordination server is trusted. Without one, every decision stands.

| what this node's tailscaled shows | result |
| --- | --- |
| the peer's device, with a valid key | admitted |
| the device, expired on the date that was known before | admitted: nobody has decided that |
| the device, expired at any other time | locked out |
| other devices, but not the peer's | locked out: the peer was deleted, or no access rule connects the two nodes |
| no device at all | see `_if_list_is_empty` |
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import ip_network
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from vagus_agent.config import Peer
from vagus_agent.overlay.devices import DeviceIndex, ListedDevice, subnets
from vagus_agent.overlay.policy import DeviceIdentity
from vagus_agent.overlay.ranges import in_tailscale_range, is_covered

# The reasons for a lockout. `LIST_EMPTY` is the only one that the peer's word can end.
EXPIRED, UNLISTED, LIST_EMPTY = "expired", "unlisted", "list-empty"
# Seconds that the peers get to contradict an empty list. They need about three to find the link down and say so.
OBJECTION_S: Final = 10.0
# Seconds for which a deleted node can still believe that it is connected. tailscaled's own timeout is 120 s.
STALE_S: Final = 130.0


class Standing(Struct, frozen=True, omit_defaults=True):
    """What this node knows about a peer's place in the tailnet."""

    # The ID and host name of the peer's device when it was last listed.
    device: str = ""
    host_name: str = ""
    # The Unix time at which the key was due to expire. None if it was not due, or has never been seen valid.
    key_expiry: float | None = None
    # True if Tailscale listed no other device at that time.
    was_alone: bool = False
    # Why the peer is locked out, or "" if it is not.
    lockout: str = ""


class TailnetEvidence(NamedTuple):
    # The other devices, according to a connected tailscaled.
    devices: tuple[ListedDevice, ...]
    # The device that each peer says it is, and what the devices have told the coordination server.
    logins: Mapping[str, str] = {}
    identities: Sequence[DeviceIdentity] = ()
    # For each peer that has lost its Tailscale link to this node and says why: True if its own tailscaled is connected
    # and lists this node, False if it is not connected.
    answers: Mapping[str, bool] = {}
    # For how many seconds the list has been empty, and for how many of the last ones no peer has objected.
    empty_s: float = 0.0
    undisputed_s: float = 0.0


def judge(peers: Sequence[Peer], known: Mapping[str, Standing], evidence: TailnetEvidence) -> dict[str, Standing]:
    """Return the new standing of each peer that has one."""
    index = DeviceIndex(evidence.devices)
    # A node that leaves the fleet and returns must not get a clean record while its device is still expired.
    standings = {name: old for name, old in known.items() if old.lockout and old.device in index.by_id}
    for peer in peers:
        old = known.get(peer.name, Standing())
        if (device := _find_device(peer, old, index, evidence)) is not None:
            standings[peer.name] = _listed(old, device, evidence)
        elif old != Standing() or _should_be_listed(peer, evidence):
            standings[peer.name] = (
                replace(old, lockout=UNLISTED) if evidence.devices else _if_list_is_empty(peer, old, evidence)
            )
    return {name: standing for name, standing in standings.items() if standing != Standing()}


def locked_out(peers: Iterable[Peer], standings: Mapping[str, Standing]) -> dict[str, str]:
    """Map each peer that is locked out to the reason."""
    return {peer.name: each.lockout for peer in peers if (each := standings.get(peer.name)) and each.lockout}


def _listed(old: Standing, device: ListedDevice, evidence: TailnetEvidence) -> Standing:
    due, stated = old.key_expiry if old.device == device.id else None, device.key_expiry
    lockout = ""
    if device.expired:
        is_on_schedule = due is not None and stated is not None and stated >= due
        lockout = "" if is_on_schedule else EXPIRED
    elif not device.is_due or (due is not None and stated is not None and stated > due):
        # "Expire now" sets a date too, and tailscaled may show that date just before it marks the device as expired.
        due = stated
    return Standing(device.id, device.name, due, len(evidence.devices) == 1, lockout)


def _if_list_is_empty(peer: Peer, old: Standing, evidence: TailnetEvidence) -> Standing:
    """Tell a deletion from a tailscaled that has forgotten all its peers, which is an outage.

    If several devices have vanished at once, no peer may object, and this one must confirm that it is outside the
    tailnet. If it was the only other device, it is locked out until it has stayed connected for `STALE_S`.
    """
    if old.lockout in (EXPIRED, UNLISTED):
        return old
    if any(evidence.answers.values()) and (not old.was_alone or evidence.empty_s >= STALE_S):
        return replace(old, was_alone=False, lockout="")
    is_confirmed = peer.name in evidence.answers and evidence.undisputed_s >= OBJECTION_S
    return replace(old, lockout=LIST_EMPTY) if old.was_alone or is_confirmed else old


def _find_device(peer: Peer, old: Standing, index: DeviceIndex, evidence: TailnetEvidence) -> ListedDevice | None:
    """Return the peer's device. A valid one comes first, because the device of an earlier login can stay listed."""
    found = [each for each in (index.by_id.get(old.device), index.holder(peer.addresses)) if each is not None]
    if all(device.expired for device in found):
        # As for the access rules, a peer's word alone is not enough.
        found += (device for device in evidence.devices if _count_signs(device, peer, old, evidence) >= 2)
    return min(found, key=lambda device: device.expired, default=None)


def _count_signs(device: ListedDevice, peer: Peer, old: Standing, evidence: TailnetEvidence) -> int:
    signs = (device.id == evidence.logins.get(peer.name)) + (device.name in (peer.name, old.host_name or peer.name))
    endpoints = (each.endpoints for each in evidence.identities if each.id == device.id) if signs else ()
    return signs + any(_has_backup_address(peer, each) for each in endpoints)


def _has_backup_address(peer: Peer, endpoints: Collection[str]) -> bool:
    return any(str(address) in endpoints for path in peer.tunnels for address in peer.via.get(path, ()))


def _should_be_listed(peer: Peer, evidence: TailnetEvidence) -> bool:
    """Return whether a peer that was never identified runs Tailscale, and nothing in the list could lead to it."""
    own = [*map(ip_network, peer.addresses)]
    if peer.name not in evidence.logins and not any(map(in_tailscale_range, own)):
        return False
    routes = [route for device in evidence.devices for route in subnets(device.routes)]
    is_routed = any(is_covered(network, routes) for network in own)
    return not is_routed and not any(_count_signs(device, peer, Standing(), evidence) for device in evidence.devices)
