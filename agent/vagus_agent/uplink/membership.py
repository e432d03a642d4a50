"""Manages this node's membership of the fleet.

The node publishes its *card* (its signed addresses and keys), and receives the *roster* (the controller's list of all
nodes), from which it learns its peers.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.kernel import wireguard
from vagus_agent.base.kernel.host import interface_addresses
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.base.settings import fleet as fleet_settings
from vagus_agent.base.settings.loader import load_keys
from vagus_agent.base.settings.paths import wireguard_paths
from vagus_agent.config import Config
from vagus_agent.links.assigned.state_file import RosterFile
from vagus_agent.uplink import roster
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import Card, Member, Roster, TailscaleLogin
from vagus_protocol.signing import open_roster, seal_card
from vagus_runtime import threads

log = logging.getLogger("vagus")

# Seconds to wait for the saved roster, so that a hung disk cannot keep the agent from starting.
_LOAD_TIMEOUT_S: Final = 10.0
# Seconds to wait for more network events, which come in bursts, before reading the interfaces.
_DEBOUNCE_S: Final = 0.5


def with_roster(config: Config) -> Config:
    """Return `config` with the peers and brokers from the saved roster, for commands that run outside the daemon."""
    if config.roster is None:
        return config
    membership = Membership(config, load_keys(config).node)
    membership.restore(RosterFile(config.state_dir).load())
    brokers = fleet_settings.merge_brokers(config.mqtt, membership.roster)
    return replace(membership.add_peers(config), mqtt=replace(config.mqtt, brokers=brokers))


class Membership:
    def __init__(self, config: Config, key: bytes, frugal_file: Path | None = None) -> None:
        """`config` holds the settings as loaded from the file. Without a `[roster]` table, this class does nothing.

        The node asks to be frugal while `frugal_file` exists.
        """
        self._frugal_file = frugal_file
        self._config = config
        self._key = key
        self._file = RosterFile(config.state_dir)
        self.roster: Roster | None = None
        self._member: Member | None = None
        self._login: TailscaleLogin | None = None
        self._subnets: tuple[str, ...] = ()
        self.lan: tuple[str, ...] = ()
        self._unsaved = b""
        self._wakeup = ticks.Wakeup()

    async def start(self) -> None:
        """Load the saved list of the fleet's nodes.

        With this list, a restarted agent knows its peers at once, and does not change their routes.
        """
        if self._config.roster is None:
            self.lan = roster.lan_addresses(self._config, interface_addresses(()))
            return
        try:
            payload = await asyncio.wait_for(threads.run("roster", self._file.load), _LOAD_TIMEOUT_S)
        except TimeoutError:
            log.error(
                "cannot read %s: the disk is not responding; waiting for the controller's next roster", self._file
            )
            payload = b""
        self.restore(payload)
        await self._refresh_member()

    def restore(self, payload: bytes) -> None:
        if payload and (refusal := self._accept_roster(payload)):
            log.error("ignoring %s: %s", self._file, refusal)

    def receive(self, payload: bytes) -> str | None:
        """Process a roster (the controller's list of all nodes) that arrived from the broker.

        Return "" if the roster is newer and was accepted. Return None if the payload is empty or the roster is
        unchanged. Otherwise, return the reason why the roster was refused.
        """
        if not payload:
            return None
        last = self.roster
        if refusal := self._accept_roster(payload):
            return refusal
        if self.roster is last:
            return None
        self._unsaved = payload
        self._wakeup.set()
        return ""

    def add_peers(self, config: Config) -> Config:
        """Return `config` with the nodes from the controller's list added to the peers from the settings file."""
        # Use the `[roster]` settings that the agent started with, because a change to them requires a restart.
        merged = roster.merge(replace(config, roster=self._config.roster), self.roster)
        for name, reason in merged.refused.items():
            log.warning("%s is in the fleet's roster, but was not added as a peer: %s", name, reason)
        return replace(config, peers=merged.config.peers)

    def on_network_event(self) -> None:
        self._wakeup.set()

    def set_login(self, login: TailscaleLogin | None) -> None:
        """Set the Tailscale device that this node names in its card."""
        if login != self._login:
            self._login = login
            self._wakeup.set()

    def set_subnets(self, subnets: tuple[str, ...]) -> None:
        """Set the subnet routes that this node offers in its card."""
        self._subnets = subnets
        self._wakeup.set()

    def logins(self) -> dict[str, str]:
        """Map each node to the ID of the Tailscale device that it names in its card."""
        members = self.roster.members if self.roster is not None else ()
        return {member.name: member.tailscale.id for member in members if member.tailscale is not None}

    @property
    def is_frugal(self) -> bool:
        return self.roster is not None and self.roster.frugal and not self._config.steering.enabled

    @property
    def card(self) -> str:
        if self._member is None:
            return ""
        epoch = self.roster.epoch if self.roster is not None else 0
        return seal_card(Card(v=1, fleet=self._config.fleet, member=self._member, epoch=epoch), self._key)

    async def run(self, on_card: Callable[[], None]) -> None:
        """Save new rosters, and call `on_card` when the addresses or keys that this node publishes have changed."""
        while True:
            self._wakeup.clear()
            if self._unsaved:
                payload, self._unsaved = self._unsaved, b""
                try:
                    await threads.run("roster", partial(self._save, payload))
                except OSError as error:
                    log.error(
                        "%s cannot be written: %s; after a restart the agent would use an older list of peers",
                        self._file,
                        error.strerror,
                    )
            if await self._refresh_member():
                on_card()
            if await self._wakeup.wait(periods.OWN_CARD_S) and not self._unsaved:
                await asyncio.sleep(_DEBOUNCE_S)

    def _save(self, payload: bytes) -> None:
        self._file.save(payload)
        if self.roster is not None and self.roster.failover and not self._config.steering.enabled:
            # On a node that joined for monitoring only, vagus-enable-failover.path waits for this file.
            Path(self._config.state_dir, "failover-wanted").touch()

    async def _refresh_member(self) -> bool:
        """Re-read this node's addresses and tunnels, and return whether they have changed."""
        before, lan_before = self._member, self.lan
        member, self.lan = await threads.run("interfaces", self._read_own_member)
        self._member = roster.with_known_tunnels(member, before)
        return self._member != before or self.lan != lan_before

    def _read_own_member(self) -> tuple[Member, tuple[str, ...]]:
        """Return this node's description and its LAN addresses."""
        devices, interfaces = {}, interface_addresses(())
        for path in wireguard_paths(self._config):
            try:
                state = wireguard.read(path.interface)
            except OSError as error:
                # Log at debug level only, because wireguard/service.py already warns about this.
                log.debug("%s: its WireGuard key cannot be read: %s", path.interface, error)
                continue
            if state is not None and state.key:
                devices[path.name] = state.key, state.port
        member = replace(
            roster.own_member(self._config, interfaces, devices),
            tailscale=self._login,
            subnets=self._subnets,
            wants_frugal=self._frugal_file is not None and os.path.exists(self._frugal_file),
        )
        return member, roster.lan_addresses(self._config, interfaces)

    def _accept_roster(self, payload: bytes) -> str:
        received = open_roster(payload, self._key, self._config.fleet, self._config.node)
        if isinstance(received, Rejected):
            return received.reason
        if roster.is_newer(received, self.roster):
            self.roster = received
        elif received != self.roster:
            return f"epoch {received.epoch} generation {received.generation} is older than the current roster: a replay"
        return ""
