"""Offers the release to nodes, and passes upgrade orders to nodes that poll for them (`vagus_protocol/upgrades.py`).

Nothing is stored on disk. An order expires unless its sender repeats it, so no order outlives its rollout.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final, NamedTuple

from vagus_controller.models.records import Refused
from vagus_controller.models.upgrades import FollowerView, UpgradesView
from vagus_controller.upgrade import releases as offered
from vagus_protocol import upgrades
from vagus_protocol.codec import Rejected
from vagus_protocol.signing import node_key
from vagus_protocol.upgrades import Answer, Order, State, Status

ORDER_S: Final = 30.0
HEARD_S: Final = 60.0
_STRANGER: Final = "this node's key is not one of this fleet, or the controller does not know the node"


class Offer(NamedTuple):
    version: str = ""
    digest: str = ""


class Upgrades:
    """Tracks the nodes' upgrade states and pending orders.

    `release` is the release directory, or None if `[join]` is not configured. `names` returns the fleet's node names,
    and `record(who, action, node, reason)` writes a ledger entry. `now` is monotonic time. The methods `offer` and
    `file` read from disk.
    """

    def __init__(
        self,
        release: Path | None = None,
        fleet_key: bytes = b"",
        names: Callable[[], Collection[str]] = tuple,
        record: Callable[[str, str, str, str], object] = lambda *_: None,
        now: float = -HEARD_S,
    ) -> None:
        self._release = release
        self._fleet_key = fleet_key
        self._names = names
        self._record = record
        # Each node polls every 10 s, so all nodes should be known 15 s after startup.
        self._complete_at = now + 15.0
        self._states: dict[str, tuple[State, float]] = {}
        self._orders: dict[str, tuple[Order, float]] = {}

    def offer(self) -> Offer:
        if self._release is None:
            return Offer()
        try:
            version = offered.version(self._release)
            return Offer(version, hashlib.sha256((self._release / "SHA256SUMS").read_bytes()).hexdigest())
        except (OSError, Refused):
            return Offer()

    def file(self, name: str) -> Path:
        """Return the path of a file of the release. Raises Refused and OSError."""
        assert self._release is not None
        return offered.file(self._release, name)

    # --- Requests from nodes -----------------------------------------------------------------------------------------

    def admit(self, node: str, token: str) -> None:
        """Check a node's download token. Raises `Refused` if it is invalid."""
        if not hmac.compare_digest(token.encode(errors="replace"), upgrades.download_token(self._key(node)).encode()):
            raise Refused(_STRANGER)

    def hear(self, node: str, payload: bytes, now: float) -> Status:
        """Verify and record a node's status message. Raises `Refused` for an unknown node or a bad signature."""
        status = upgrades.open_sealed(payload, Status, self._key(node))
        if isinstance(status, Rejected):
            raise Refused(_STRANGER)
        if status.state is not None:
            self._states[node] = status.state, now
        return status

    def answer(self, node: str, status: Status, offer: Offer, now: float) -> bytes:
        order = self._order(node, now) if status.state is not None else None
        answer = Answer(nonce=status.nonce, version=offer.version, digest=offer.digest, order=order)
        return upgrades.seal(answer, self._key(node))

    def _key(self, node: str) -> bytes:
        if node not in self._names():
            raise Refused(_STRANGER)
        return node_key(self._fleet_key, node)

    # --- Requests from operators -------------------------------------------------------------------------------------

    def view(self, offer: Offer, now: float) -> UpgradesView:
        heard = sorted((name, state) for name, (state, at) in self._states.items() if now - at < HEARD_S)
        nodes = tuple(FollowerView(name=name, state=state) for name, state in heard)
        return UpgradesView(version=offer.version, nodes=nodes, complete_in_s=max(self._complete_at - now, 0.0))

    def order(self, node: str, order: Order, who: str, now: float) -> None:
        """Give or renew an order for a node. Raises `Refused` if the node does not poll for orders."""
        if node not in self._states:
            raise Refused(f"{node} does not ask for orders: `vagus-agent upgrade --allow-remote` on it allows them")
        if order != self._order(node, now):
            self._record(who, "upgrade", node, f"ordered: {order.action}; it has {self._states[node][0].active}")
        self._orders[node] = order, now

    def _order(self, node: str, now: float) -> Order | None:
        given = self._orders.get(node)
        return given[0] if given is not None and now - given[1] < ORDER_S else None
