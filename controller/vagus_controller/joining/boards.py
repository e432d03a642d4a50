"""Notices when a board returns as another node, usually because its card was flashed again.

A serial number is only a machine's own claim. It leads to advice, and never to a change of the fleet.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Mapping
from typing import Final

from msgspec.structs import replace

from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.joining.profile_store import ProfileStore

# Replaces a serial number that several running machines have, as cloned virtual machines and some cheap PCs do.
_NOT_UNIQUE: Final = "not unique"
# The hexadecimal digits that are kept of a serial number's hash.
_DIGITS: Final = 16


class BoardWatch:
    def __init__(self, fleet: Fleet, profiles: ProfileStore) -> None:
        self._fleet = fleet
        self._profiles = profiles
        # Since when each board has had several nodes whose reports are on time.
        self._together_since: dict[str, float] = {}

    def record(self, node: str, serial_hash: str) -> None:
        self._record({node: serial_hash})

    def _record(self, serial_hashes: Mapping[str, str]) -> None:
        """Record all boards in one update, because each update restamps every profile."""
        profiles = ((node, self._profiles.get(node), each[:_DIGITS]) for node, each in serial_hashes.items() if each)
        self._profiles.update(
            {node: replace(old, board=new) for node, old, new in profiles if old.board not in (new, _NOT_UNIQUE)}
        )

    def tick(self, joined: Container[str], now: float) -> None:
        """Update `Fleet.successors`. Only the nodes in `joined` can be replaced from the controller."""
        boards: defaultdict[str, list[NodeState]] = defaultdict(list)
        nodes = [state for name, state in self._fleet.nodes.items() if name in joined]
        self._record({state.name: state.presence.board for state in nodes if state.presence})
        for state in nodes:
            if state.profile.board not in ("", _NOT_UNIQUE):
                boards[state.profile.board].append(state)
        self._fleet.successors = {}
        for board, states in boards.items():
            if len(states) > 1:
                self._compare(board, states, now)

    def _compare(self, board: str, states: list[NodeState], now: float) -> None:
        reported = {state.name: state.report_at for state in states if state.report_at is not None}
        fresh = {state.name for state in states if self._fleet.is_fresh(state, now)}
        if len(fresh) > 1:
            # The old card's last report may still count as on time, so wait until both nodes report again.
            since = self._together_since.setdefault(board, now)
            if sum(reported[name] > since for name in fresh) > 1:
                self._record({state.name: _NOT_UNIQUE for state in states})
            return
        self._together_since.pop(board, None)
        if reported:
            latest = max(reported, key=reported.__getitem__)
            self._fleet.successors |= {state.name: latest for state in states if state.name not in (latest, *fresh)}
