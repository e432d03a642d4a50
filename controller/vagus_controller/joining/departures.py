"""Removes the profiles, rules, pauses and pinned paths of nodes that have left the fleet.

A node can leave through the API, through another controller, through an edit of `nodes` in the settings file, or when
its join line expires unused. Looking at the result covers them all, even if the controller stopped halfway.
"""

from __future__ import annotations

import asyncio
import logging
from itertools import chain
from typing import Final

from vagus_controller.core.commands import Commands
from vagus_controller.core.engine import Engine
from vagus_controller.joining.joiner import Joiner
from vagus_controller.joining.profile_store import ProfileStore
from vagus_controller.settings.store import SettingsStore
from vagus_controller.storage.state_file import SaveError

log = logging.getLogger("vagus.joining")

# Seconds to wait after a failed write. A shorter wait would flood the log while the disk is full.
_RETRY_S: Final = 300.0


class Departures:
    def __init__(
        self, engine: Engine, joiner: Joiner, settings: SettingsStore, profiles: ProfileStore | None = None
    ) -> None:
        self._engine = engine
        self._joiner = joiner
        self._settings = settings
        self._profiles = profiles
        self._listed = frozenset(settings.file_config.nodes)
        # The nodes that have had a join line at any time since the controller started.
        self._invited = set(joiner.names)
        self._cleanup: asyncio.Task[None] | None = None

    def tick(self, now: float) -> None:
        engine, joined = self._engine, set(self._joiner.names)
        self._invited |= joined
        if self._profiles is not None:
            self._profiles.forget(*filter(self._has_left, self._profiles.named_nodes - joined - self._listed))
        pauses = [pause for pause in engine.pauses.active if pause.scope == "node"]
        by_pair = (engine.failover.intents, engine.drills.last)
        named = self._settings.named_nodes
        candidates = named.union((pause.target for pause in pauses), chain.from_iterable(chain(*by_pair)))
        departed = {node for node in candidates - joined - self._listed if self._has_left(node)}
        if not departed:
            return
        for pause in pauses:
            if pause.target in departed and engine.leadership.leads:
                Commands(engine).resume(pause.id, now, who="vagus")
        for entries in by_pair:
            # A removed node's pairs exist until the controller has restarted, and one of them may still be moving.
            for pair in [pair for pair in entries if not (departed.isdisjoint(pair) or engine.fleet.has(pair))]:
                del entries[pair]
                engine.outbox.save()
        if named & departed and (self._cleanup is None or self._cleanup.done()):
            self._cleanup = asyncio.create_task(self._forget(sorted(named & departed)))

    def _has_left(self, node: str) -> bool:
        """Return whether a node that is neither listed nor joined has certainly left. It may just be silent."""
        engine = self._engine
        if node in engine.removed:
            return True
        if (state := engine.fleet.nodes.get(node)) is not None and state.presence is not None:
            return False
        # A standby may not have heard of a new node yet.
        has_complete_list = bool(self._listed) and self._joiner.is_loaded and engine.leadership.leads
        return has_complete_list or node in self._invited

    async def _forget(self, nodes: list[str]) -> None:
        try:
            for node in nodes:
                await self._settings.forget_node(node)
        except SaveError as error:
            log.error("cannot remove the settings of a removed node: %s", error)
            await asyncio.sleep(_RETRY_S)
