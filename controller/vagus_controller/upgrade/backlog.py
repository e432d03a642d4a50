"""Remembers the monitored nodes that missed a rollout, and the nodes whose card has lost an upgrade."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable
from typing import Final

import msgspec

from vagus_controller.upgrade.batches import MAX_BATCH, is_bad_release
from vagus_protocol.tolerance import from_later_json
from vagus_protocol.upgrades import EXPIRED_ID, Order, State

# A node can lose its power or its line during an upgrade, so it gets several attempts.
MAX_ATTEMPTS: Final = 3
RETRY_S: Final = 600.0


class _SavedBacklog(msgspec.Struct):
    # The release that the waiting nodes have missed, and how often each was ordered to install it since.
    version: str = ""
    waiting: dict[str, int] = {}
    unhealthy: int = 0
    # The last upgrade that each node has kept: the release before it, and the one after it.
    kept: dict[str, tuple[str, str]] = {}
    forgetful: set[str] = set()
    # The waiting nodes whose last attempt has failed.
    given_up: set[str] = set()


class UpgradeBacklog:
    def __init__(self) -> None:
        self._saved = _SavedBacklog()
        self._stored = self._encoded()
        self._started_at: dict[str, float] = {}
        self._order_ids: dict[str, str] = {}
        self._last_done: dict[str, str] = {}

    def restore(self, saved: bytes | None) -> None:
        try:
            self._saved = from_later_json(saved or b"{}", _SavedBacklog)
        except msgspec.MsgspecError:
            self._saved = _SavedBacklog()
        self._stored = self._encoded()

    def save_if_changed(self, save: Callable[[bytes], None]) -> None:
        if (encoded := self._encoded()) != self._stored:
            self._stored = encoded
            save(encoded)

    def _encoded(self) -> bytes:
        return msgspec.json.encode(self._saved, order="deterministic")

    def waiting(self, version: str) -> list[str]:
        """Return the nodes that will get this release when they return. The owner has approved no other release."""
        saved = self._saved
        names = (name for name, attempts in saved.waiting.items() if attempts < MAX_ATTEMPTS)
        return sorted(set(names) - saved.forgetful) if version == saved.version else []

    @property
    def lost_upgrades(self) -> dict[str, str]:
        """The release that each forgetful node has lost."""
        return {name: after for name, (_, after) in self._saved.kept.items() if name in self._saved.forgetful}

    @property
    def failed_upgrades(self) -> dict[str, str]:
        """The release that each node has missed, and will not get without its owner."""
        saved = self._saved
        return dict.fromkeys(saved.given_up.intersection(saved.waiting) - saved.forgetful, saved.version)

    def add(self, names: Iterable[str], version: str) -> None:
        if version != self._saved.version:
            self.cancel()
        self._saved.version = version
        self._saved.waiting = dict.fromkeys(names, 0) | self._saved.waiting

    def cancel(self) -> None:
        self._saved.waiting, self._saved.unhealthy, self._saved.given_up = {}, 0, set()

    def take_due(self, version: str, present: Collection[str], now: float) -> list[str]:
        """Return the waiting nodes whose upgrade should start now. Call this only while no upgrade is running."""
        self._saved.given_up = {name for name, attempts in self._saved.waiting.items() if attempts >= MAX_ATTEMPTS}
        back = (name for name in self.waiting(version) if name in present)
        due = [name for name in back if now - self._started_at.get(name, -math.inf) >= RETRY_S]
        self._started_at |= dict.fromkeys(due, now)
        return due

    def on_order(self, node: str, order: Order) -> None:
        saved = self._saved
        if node not in saved.waiting or self._order_ids.get(node) == order.id:
            return
        self._order_ids[node] = order.id
        if order.action == "upgrade":
            saved.waiting[node] += 1
        elif order.action == "rollback":
            saved.waiting[node] = MAX_ATTEMPTS
            self._count_unhealthy()

    def _count_unhealthy(self) -> None:
        saved = self._saved
        saved.unhealthy += 1
        healthy = sum(after == saved.version for _, after in saved.kept.values())
        if is_bad_release(healthy, saved.unhealthy) or 2 * saved.unhealthy >= MAX_BATCH:
            saved.waiting = {name: MAX_ATTEMPTS for name, attempts in saved.waiting.items() if attempts}

    def on_state(self, node: str, state: State) -> None:
        saved = self._saved
        if state.on_trial:
            return
        last_done, self._last_done[node] = self._last_done.get(node, state.done), state.done
        if saved.waiting.get(node) and state.done == EXPIRED_ID != last_done:
            # The node has rolled back by itself, so the release has probably cut it off.
            self._count_unhealthy()
        if state.active == saved.version:
            saved.waiting.pop(node, None)
        before, after = saved.kept.get(node, (None, None))
        # A rollback leaves `previous` pointing at the active release. A card that discards its writes at each boot
        # has no trace of the upgrade.
        if state.active == before and state.previous not in (before, after):
            saved.forgetful.add(node)
            return
        saved.forgetful.discard(node)
        if state.previous in ("", state.active):
            saved.kept.pop(node, None)
        else:
            saved.kept[node] = state.previous, state.active

    def forget(self, names: Collection[str]) -> None:
        for name in names:
            self._saved.waiting.pop(name, None)
            self._saved.kept.pop(name, None)
            self._saved.forgetful.discard(name)
