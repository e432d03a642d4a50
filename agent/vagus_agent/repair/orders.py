"""Remembers the controller's orders to restart tailscaled, so that none is carried out twice."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from vagus_protocol.messages import RestartResult
from vagus_protocol.tolerance import from_later_json
from vagus_runtime.json_file import write_atomically

# The number of IDs to keep. The agent rejects much older messages anyway, by their epoch and generation.
_MAX_IDS: Final = 32


class _SavedOrders(Struct):
    ids: tuple[str, ...] = ()
    last: RestartResult | None = None


class OrderLog:
    """`is_damaged` is True if the saved orders were unreadable, so that any order may be an old one."""

    def __init__(self, state_dir: str) -> None:
        self._path = Path(state_dir, "restart-orders.json")
        self._orders = _SavedOrders()
        self.is_damaged = False

    def __contains__(self, order_id: str) -> bool:
        return order_id in self._orders.ids

    def load(self) -> RestartResult | None:
        """Read the file, and return the result of the last order."""
        try:
            self._orders = from_later_json(self._path.read_bytes(), _SavedOrders)
        except FileNotFoundError:
            pass
        except (OSError, msgspec.MsgspecError):
            self.is_damaged = True
        return self._orders.last

    def record(self, result: RestartResult) -> None:
        """Remember the result, and sync it to disk. After an OSError, it is remembered until the agent stops."""
        ids = tuple(dict.fromkeys((*self._orders.ids, result.id)))
        self._orders = _SavedOrders(ids[-_MAX_IDS:], result)
        write_atomically(self._path, msgspec.json.encode(self._orders))
