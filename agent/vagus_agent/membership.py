"""This node's place in the fleet's roster: the card that it shows, and the peers that it gets there."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_agent.config_file import load_keys
from vagus_agent.core import fleet_settings, roster
from vagus_agent.net import facts
from vagus_agent.state import RosterFile
from vagus_agent.wireguard import device, peers
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import Card, Member, Roster
from vagus_protocol.signing import open_roster, seal_card
from vagus_runtime import threads

log = logging.getLogger("vagus")

# An interface that comes later, or has another address.
_LOOK_EVERY_S: Final = 15.0
# A disk that hangs keeps no agent from its start.
_START_S: Final = 10.0


def with_roster(config: Config) -> Config:
    """`config` with the peers and brokers that the running agent has, for commands beside it."""
    if config.roster is None:
        return config
    membership = Membership(config, load_keys(config).node)
    membership.restore(RosterFile(config.state_dir).load())
    brokers = fleet_settings.brokers(config.mqtt, membership.roster)
    return replace(membership.join(config), mqtt=replace(config.mqtt, brokers=brokers))


class Membership:
    def __init__(self, config: Config, key: bytes) -> None:
        """`config`: as its file has it; without `[roster]` nothing happens here."""
        self._config = config
        self._key = key
        self._file = RosterFile(config.state_dir)
        self.roster: Roster | None = None
        self._member: Member | None = None
        self._unsaved = b""
        self._news = asyncio.Event()

    async def start(self) -> None:
        """What was known before a restart counts at once: a restart moves nothing."""
        if self._config.roster is None:
            return
        try:
            payload = await asyncio.wait_for(threads.run("roster", self._file.load), _START_S)
        except TimeoutError:
            log.error(
                "cannot read %s: the disk is not responding; waiting for the controller's next roster", self._file
            )
            payload = b""
        self.restore(payload)
        await self._look()

    def restore(self, payload: bytes) -> None:
        if payload and (trouble := self._open(payload)):
            log.error("ignoring %s: %s", self._file, trouble)

    def take(self, payload: bytes) -> str | None:
        """What the broker has as our roster. "": it is a newer one, and `join` knows it; None: the one that we have;
        else why it is refused."""
        if not payload:
            return None
        last = self.roster
        if trouble := self._open(payload):
            return trouble
        if self.roster is last:
            return None
        self._unsaved = payload
        self._news.set()
        return ""

    def join(self, config: Config) -> Config:
        """`config`, which has the file's own peers, with those of the roster."""
        # By the networks that the agent started with: the table counts after a restart.
        joined = roster.join(replace(config, roster=self._config.roster), self.roster)
        for name, why in joined.refused.items():
            log.warning("%s is in the fleet's roster, but was not added as a peer: %s", name, why)
        return replace(config, peers=joined.config.peers)

    @property
    def card(self) -> str:
        if self._member is None:
            return ""
        epoch = self.roster.epoch if self.roster is not None else 0
        return seal_card(Card(v=1, fleet=self._config.fleet, member=self._member, epoch=epoch), self._key)

    async def run(self, on_card: Callable[[], None]) -> None:
        """`on_card()`: this node has another card."""
        while True:
            if self._unsaved:
                payload, self._unsaved = self._unsaved, b""
                try:
                    await threads.run("roster", partial(self._file.save, payload))
                except OSError as error:
                    log.error(
                        "%s cannot be written: %s; after a restart the agent would use an older list of peers",
                        self._file,
                        error.strerror,
                    )
            if await self._look():
                on_card()
            self._news.clear()
            try:
                await asyncio.wait_for(self._news.wait(), _LOOK_EVERY_S)
            except TimeoutError:
                continue

    async def _look(self) -> bool:
        """Whether we are reached otherwise than before."""
        before = self._member
        self._member = roster.with_known_tunnels(await threads.run("interfaces", self._own), before)
        return self._member != before

    def _own(self) -> Member:
        devices = {}
        for path in peers.paths(self._config):
            try:
                found = device.read(path.interface)
            except OSError as error:
                # Its reconciler warns.
                log.debug("%s: its WireGuard key cannot be read: %s", path.interface, error)
                continue
            if found is not None and found.key:
                devices[path.name] = found.key, found.port
        return roster.own(self._config, facts.interfaces(()), devices)

    def _open(self, payload: bytes) -> str:
        found = open_roster(payload, self._key, self._config.fleet, self._config.node)
        if isinstance(found, Rejected):
            return found.reason
        if roster.newer(found, self.roster):
            self.roster = found
        elif found != self.roster:
            return f"epoch {found.epoch} generation {found.generation} is older than the current roster: a replay"
        return ""
