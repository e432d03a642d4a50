"""Completes the settings file's list of peers, before any other component needs it."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from pathlib import Path

from vagus_agent.base.component import Component, run_all
from vagus_agent.collectors.system import machine_hash
from vagus_agent.config import Config
from vagus_agent.links.pods.pod_watch import PodWatch
from vagus_agent.loop.shell.news import News
from vagus_agent.uplink.claim_guard import ClaimGuard
from vagus_agent.uplink.clone_guard import CloneGuard
from vagus_agent.uplink.events import EventPublisher
from vagus_agent.uplink.membership import Membership
from vagus_agent.uplink.subnet_service import SubnetService
from vagus_protocol.messages import EventKind


class PeerSources(Component):
    """Adds the roster's nodes, their pods and their subnets, and removes what this node must not trust."""

    def __init__(
        self, config: Config, key: bytes, frugal_file: Path, pods: PodWatch, news: News, events: EventPublisher
    ) -> None:
        self._config, self._news, self._events = config, news, events
        self.pods = pods
        self.membership = Membership(config, key, frugal_file)
        self.clones = CloneGuard(config, machine_hash(), news.peers_changed)
        self.subnets = SubnetService(config, self.membership, news.peers_changed)
        self.claims = ClaimGuard(config, self.membership, self._add_prefixes, news.peers_changed)

    def add_peers(self, base: Config) -> Config:
        return self.clones.without_peers_if_clone(self.claims.add_peers(base))

    def _add_prefixes(self, base: Config) -> Config:
        return self.subnets.add_prefixes(self.pods.add_pod_prefixes(base))

    async def start(self) -> None:
        await asyncio.gather(self.claims.start(), self.clones.start())
        await self.subnets.start()
        await self.membership.start()

    async def run(self) -> None:
        loops = [super().run()]
        if self._config.roster is not None:
            loops.append(self.membership.run(self._news.presence_changed))
        if self._config.tailscale is not None:
            warn = partial(self._events.publish, EventKind.REFUSED, level=logging.WARNING)
            loops += [self.clones.run(), self.claims.run(self._news.presence_changed, warn)]
        await run_all(*loops)
