"""Decides which peers the tailnet has locked out, so that the backup does not let them back in.

Only a tailscaled that is connected to the coordination server is trusted. Without one, every decision stands, and
`witnesses.py` can add lockouts. A peer stays tied to its device until it proves that it has another (`_proven_device`).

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
EXPIRED, UNLISTED, LIST_EMPTY, REPORTED = "expired", "unlisted", "list-empty", "reported"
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
    # Why this node's own tailscaled locks the peer out, or "" if it does not.
    lockout: str = ""
    # The peer's WireGuard keys when it last proved that `device` is its own. Empty if it never has.
    keys: tuple[str, ...] = ()
    # The other peers that lock this one out, those of them that this node's tailscaled has contradicted, and whether
    # the rest are enough for a lockout.
    witnesses: frozenset[str] = frozenset()
    overruled: frozenset[str] = frozenset()
    is_reported: bool = False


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
    # For each peer whose address has answered a probe over Tailscale since the list last changed: True if the same
    # agent process answers through the peer's tunnels.
    reached: Mapping[str, bool] = {}


def judge(peers: Sequence[Peer], known: Mapping[str, Standing], evidence: TailnetEvidence) -> dict[str, Standing]:
    """Return the new standing of each peer that has one."""
    index = DeviceIndex(evidence.devices)
    # A peer can get itself dropped for a while with a false address. It must not return with a clean record.
    standings = {name: old for name, old in known.items() if old.lockout or old.keys or old.witnesses}
    for peer in peers:
        old = known.get(peer.name, Standing())
        if (device := _proven_device(peer, old, index, evidence)) is not None:
            standings[peer.name] = replace(_listed(old, device, evidence), keys=_keys(peer))
        elif (device := index.by_id.get(old.device) or _first_device(peer, old, index, evidence)) is not None:
            standings[peer.name] = _listed(old, device, evidence)
        elif old.device or old.lockout or index.holder(peer.addresses) or _should_be_listed(peer, evidence):
            standings[peer.name] = (
                replace(old, lockout=UNLISTED) if evidence.devices else _if_list_is_empty(peer, old, evidence)
            )
    return {name: standing for name, standing in standings.items() if standing != Standing()}


def locked_out(peers: Iterable[Peer], standings: Mapping[str, Standing]) -> dict[str, str]:
    """Map each peer that is locked out to the reason."""
    known = ((peer.name, standings.get(peer.name, Standing())) for peer in peers)
    return {name: each.lockout or REPORTED for name, each in known if each.lockout or each.is_reported}


def awaits_proof(peers: Sequence[Peer], standings: Mapping[str, Standing], devices: tuple[ListedDevice, ...]) -> bool:
    """Return whether a valid device holds the address of a locked-out peer, and may turn out to be that peer."""
    locked = locked_out(peers, standings)
    addresses = [address for peer in peers if peer.name in locked for address in peer.addresses]
    return bool(addresses and DeviceIndex(tuple(each for each in devices if not each.expired)).holder(addresses))


def _listed(old: Standing, device: ListedDevice, evidence: TailnetEvidence) -> Standing:
    due, stated = old.key_expiry if old.device == device.id else None, device.key_expiry
    lockout = ""
    if device.expired:
        is_on_schedule = due is not None and stated is not None and stated >= due
        lockout = "" if is_on_schedule else EXPIRED
    elif not device.is_due or (due is not None and stated is not None and stated > due):
        # "Expire now" sets a date too, and tailscaled may show that date just before it marks the device as expired.
        due = stated
    was_alone = len(evidence.devices) == 1
    return replace(old, device=device.id, host_name=device.name, key_expiry=due, was_alone=was_alone, lockout=lockout)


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


def _proven_device(peer: Peer, old: Standing, index: DeviceIndex, evidence: TailnetEvidence) -> ListedDevice | None:
    """Return the valid device that has shown itself to be the machine with the peer's WireGuard keys.

    A name, an address and the peer's word prove nothing. A stolen machine can name its successor's device, which may
    have the same name and address.
    """
    if holders := {each for address in peer.addresses if (each := index.holder([address])) and not each.expired}:
        # New keys belong to a replacement, whose tunnel may not work yet.
        is_reached = peer.name in evidence.reached and (evidence.reached[peer.name] or _keys(peer) != old.keys)
        found = [*holders] if is_reached and len(holders) == 1 else []
    else:
        # Tailscale delivers the peer's addresses to no device, so no probe can arrive. The device must speak instead.
        found = [
            device
            for each in evidence.identities
            if evidence.logins.get(peer.name, each.id) == each.id and _has_backup_address(peer, each.endpoints)
            if (device := index.by_id.get(each.id)) and _count_signs(device, peer, old, evidence) >= 2
        ]
    return next((device for device in found if not device.expired), None)


def _first_device(peer: Peer, old: Standing, index: DeviceIndex, evidence: TailnetEvidence) -> ListedDevice | None:
    """Return the likely device of a peer that has no record yet. A valid one comes first."""
    if old.device or old.lockout:
        return None
    holder = index.holder(peer.addresses)
    found = [holder] if holder and evidence.logins.get(peer.name, holder.id) == holder.id else []
    if all(device.expired for device in found):
        # As for the access rules, a peer's word alone is not enough.
        found += (device for device in evidence.devices if _count_signs(device, peer, old, evidence) >= 2)
    return min(found, key=lambda device: device.expired, default=None)


def _keys(peer: Peer) -> tuple[str, ...]:
    return tuple(sorted(tunnel.key for tunnel in peer.tunnels.values()))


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
