"""Offers the current release to the nodes, and passes upgrade orders on to them.

An order is an instruction for one node: upgrade, keep the new release, or roll back. Nodes ask the controller for
their orders; `vagus_protocol/upgrades.py` defines the messages.

Orders are kept only in memory, and expire unless `vagusctl upgrade` keeps repeating them. An interrupted rollout
therefore leaves no order behind.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final, NamedTuple

from vagus_controller.models.phrases import count
from vagus_controller.models.records import Refused
from vagus_controller.models.upgrades import FollowerView, UpgradesView
from vagus_controller.upgrade import releases
from vagus_controller.upgrade.backlog import UpgradeBacklog
from vagus_protocol import upgrades
from vagus_protocol.codec import Rejected
from vagus_protocol.signing import node_key
from vagus_protocol.upgrades import Order, State, Status, UpgradeAnswer

ORDER_TTL_S: Final = 30.0
STATE_TTL_S: Final = 60.0
# A machine that has just booted is busy and has no proven paths, so its upgrade waits for this many seconds.
SETTLE_S: Final = 120.0
_UNKNOWN_NODE_ERROR: Final = "this node's key is not one of this fleet, or the controller does not know the node"


class OfferedRelease(NamedTuple):
    version: str = ""
    digest: str = ""


class Upgrades:
    """Tracks the nodes' upgrade states and pending orders.

    `release` is the release directory, or None if `[join]` is not configured. `names` returns the fleet's node names,
    and `record(who, action, node, reason)` writes a ledger entry. `now` is monotonic time. The methods `offer` and
    `file` read from disk. `save` receives each change of the `backlog` to store. `salt(node)` returns the salt
    of a node's key.
    """

    def __init__(
        self,
        release: Path | None = None,
        fleet_key: bytes = b"",
        names: Callable[[], Collection[str]] = tuple,
        record: Callable[[str, str, str, str], object] = lambda *_: None,
        now: float = -STATE_TTL_S,
        save: Callable[[bytes], None] = lambda _: None,
        salt: Callable[[str], str] = lambda _: "",
    ) -> None:
        self.backlog = UpgradeBacklog()
        self._save = save
        self._release = release
        self._fleet_key = fleet_key
        self._salt = salt
        self._names = names
        self._record = record
        # The controller learns that a node accepts upgrades only when the node asks. A node that has lost its
        # controller does so within 30 s.
        self._complete_at = now + 35.0
        # The nodes that wait on an open connection, each with the function that makes it ask again.
        self._idle: dict[str, Callable[[], object]] = {}
        self._states: dict[str, tuple[State, float]] = {}
        self._returned_at: dict[str, float] = {}
        self._orders: dict[str, tuple[Order, float]] = {}

    def offer(self) -> OfferedRelease:
        if self._release is None:
            return OfferedRelease()
        try:
            version = releases.read_version(self._release)
            return OfferedRelease(version, hashlib.sha256((self._release / "SHA256SUMS").read_bytes()).hexdigest())
        except (OSError, Refused):
            return OfferedRelease()

    def file(self, name: str) -> Path:
        """Return the path of a file of the release, or else of the previous one. Raises Refused and OSError."""
        assert self._release is not None
        try:
            return releases.release_file(self._release, name)
        except Refused:
            # A node that has not been upgraded yet takes the etcd client from its own release.
            previous = self._release.with_name(f"{self._release.name}.previous")
            if not previous.is_dir():
                raise
            return releases.release_file(previous, name)

    # --- Requests from nodes -----------------------------------------------------------------------------------------

    def check_token(self, node: str, token: str) -> None:
        """Check a node's download token. Raises `Refused` if it is invalid."""
        if not hmac.compare_digest(
            token.encode(errors="replace"), upgrades.download_token(self._node_key(node)).encode()
        ):
            raise Refused(_UNKNOWN_NODE_ERROR)

    def receive_status(self, node: str, payload: bytes, now: float) -> Status:
        """Verify and record a node's status message. Raises `Refused` for an unknown node or a bad signature."""
        status = upgrades.open_sealed(payload, Status, self._node_key(node))
        if isinstance(status, Rejected):
            raise Refused(_UNKNOWN_NODE_ERROR)
        if status.state is not None:
            if not self._is_present(node, now):
                self._returned_at[node] = now
            self._states[node] = status.state, now
            self.backlog.on_state(node, status.state)
        return status

    def may_wait(self, node: str, status: Status, now: float) -> bool:
        return status.can_wait and status.state is not None and self._pending_order(node, now) is None

    def on_idle(self, node: str, wake: Callable[[], object]) -> None:
        self._idle[node] = wake

    def on_idle_ended(self, node: str, now: float, *, is_broken: bool) -> None:
        """Note the end of a node's wait. Unless its connection broke, the node was there until now."""
        del self._idle[node]
        if not is_broken:
            self._states[node] = self._states[node][0], now

    def _is_present(self, node: str, now: float) -> bool:
        return node in self._idle or (node in self._states and now - self._states[node][1] < STATE_TTL_S)

    def answer(self, node: str, status: Status, offer: OfferedRelease, now: float) -> bytes:
        order = self._pending_order(node, now) if status.state is not None else None
        answer = UpgradeAnswer(
            nonce=status.nonce,
            version=offer.version,
            digest=offer.digest,
            order=order,
            may_wait=self.may_wait(node, status, now),
        )
        return upgrades.seal(answer, self._node_key(node))

    def _node_key(self, node: str) -> bytes:
        if node not in self._names():
            raise Refused(_UNKNOWN_NODE_ERROR)
        return node_key(self._fleet_key, node, self._salt(node))

    # --- Requests from operators -------------------------------------------------------------------------------------

    def view(self, offer: OfferedRelease, now: float) -> UpgradesView:
        names = sorted(self._names())
        nodes = tuple(
            FollowerView(name=name, state=self._states[name][0]) for name in names if self._is_present(name, now)
        )
        return UpgradesView(
            version=offer.version,
            nodes=nodes,
            complete_in_s=max(self._complete_at - now, 0.0),
            waiting=tuple(self.backlog.waiting(offer.version)),
            forgetful=tuple(sorted(self.backlog.lost_upgrades)),
        )

    def order(self, node: str, order: Order, who: str, now: float) -> None:
        """Give or renew an upgrade order for a node. Raises `Refused` if the node does not accept remote upgrades."""
        if node not in self._states:
            raise Refused(f"{node} does not allow remote upgrades. Run `sudo vagus-agent upgrade --allow-remote` there")
        if order != self._pending_order(node, now):
            self._record(who, "upgrade", node, f"ordered: {order.action}; it has {self._states[node][0].active}")
        self._orders[node] = order, now
        self.backlog.on_order(node, order)
        if wake := self._idle.get(node):
            wake()

    def wait_for(self, nodes: Collection[str], version: str, who: str) -> None:
        """Upgrade these nodes to `version` when they return. Raises `Refused` for an unknown node."""
        if unknown := set(nodes) - set(self._names()):
            raise Refused(f"there is no node {min(unknown)}")
        self._record(who, "upgrade", "fleet", f"postponed the upgrade of {count(len(nodes), 'node')} to {version}")
        self.backlog.add(nodes, version)
        self.save_backlog()

    def cancel_waiting(self) -> None:
        self.backlog.cancel()
        self.save_backlog()

    def save_backlog(self) -> None:
        self.backlog.save_if_changed(self._save)

    def take_due(self, version: str, now: float) -> list[str]:
        """Return the waiting nodes that are back. None is due during a rollout."""
        if any(self._pending_order(node, now) for node in self._orders):
            return []
        polling = (node for node in self._states if self._is_present(node, now))
        return self.backlog.take_due(
            version, {node for node in polling if now - self._returned_at[node] >= SETTLE_S}, now
        )

    def _pending_order(self, node: str, now: float) -> Order | None:
        pending = self._orders.get(node)
        return pending[0] if pending is not None and now - pending[1] < ORDER_TTL_S else None
