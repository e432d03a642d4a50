"""Tracks which of the fleet's peers are in Tailscale's list of devices.

Tailscale lists a device only if an access rule connects it with this node. A missing peer has one of two causes:

- No rule connects the two nodes. Each is then missing from the other's list. That is not an outage, so nothing moves.
- The peer has left the tailnet. That can be an accident, so the traffic fails over.

The two agents tell these apart over the backup, also without a controller. An agent that misses its peer reports their
silent link as unknown instead of down. If the peer reports the link as down nevertheless, only one of the two is
missing, and the link counts as down.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum, auto
from typing import Final

from vagus_agent.config import Address, Config
from vagus_agent.overlay.devices import DeviceIndex, ListedDevice, networks
from vagus_protocol.messages import Tailscale

# Seconds that a missing peer gets to learn of the same change of rules. It includes one poll of the peer's Tailscale.
_SPREAD_S: Final = 8.0
_LOCKED_OUT_STATES: Final = ("NeedsLogin", "NeedsMachineAuth")


class Listing(Enum):
    """Whether Tailscale lists a link's peer."""

    # Also the value for all links that do not use Tailscale.
    LISTED = auto()
    # The peer has just left the list. Its own Tailscale may not have got the new rules yet.
    JUST_MISSING = auto()
    MISSING = auto()
    # This node is not connected to the tailnet, so its peers may have dropped it from their lists.
    SELF_OUTSIDE = auto()

    @property
    def is_missing(self) -> bool:
        return self in (Listing.JUST_MISSING, Listing.MISSING)


class PeerList:
    def __init__(self) -> None:
        self._devices: tuple[ListedDevice, ...] = ()
        self._index = DeviceIndex(())
        # The ID of each peer's device. A peer whose route was withdrawn is still in the tailnet.
        self._device_ids: dict[str, str] = {}
        self._missing_since: dict[str, float] = {}

    def set_devices(self, devices: tuple[ListedDevice, ...]) -> None:
        if devices != self._devices:
            self._devices, self._index = devices, DeviceIndex(devices)

    def update(self, config: Config, status: Tailscale, routed: Collection[str], now: float) -> dict[str, Listing]:
        """Return each peer's listing after a poll. `routed` names the peers to which Tailscale has a route."""
        names, is_running = [peer.name for peer in config.peers], status.backend_state == "Running"
        if is_running:
            found = {peer.name: self._device_id(peer.addresses) for peer in config.peers}
            self._device_ids = {name: found[name] or self._device_ids.get(name, "") for name in names}
            missing = [name for name in names if name not in routed and self._device_ids[name] not in self._index.by_id]
            is_member = self._is_carried(config.addresses) and not (status.offline and len(self._devices) < 2)
        else:
            # A Tailscale that is stopped or starting has no list, so the last one still applies.
            missing = [name for name in names if name in self._missing_since]
            is_member = status.backend_state not in _LOCKED_OUT_STATES
        self._missing_since = {name: self._missing_since.get(name, now) for name in missing if is_member}
        listed = Listing.LISTED if is_member and is_running and not status.offline else Listing.SELF_OUTSIDE
        return dict.fromkeys(names, listed) | {
            name: Listing.JUST_MISSING if now - since < _SPREAD_S else Listing.MISSING
            for name, since in self._missing_since.items()
        }

    def _device_id(self, addresses: Iterable[Address]) -> str:
        return device.id if (device := self._index.holder(addresses)) else ""

    def _is_carried(self, addresses: Collection[Address]) -> bool:
        """Return whether Tailscale delivers one of this node's addresses. If not, the peers cannot find this node."""
        own = (text for device in self._devices if device.is_self for text in (*device.addresses, *device.own_routes))
        return any(address in network for network in networks(own) for address in addresses)
