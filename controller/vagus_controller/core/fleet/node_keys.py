"""Knows each node's current key. The key changes when another machine joins under the node's name."""

from __future__ import annotations

from collections.abc import Mapping

from vagus_protocol.signing import evidence_key, is_current_salt, node_key


class NodeKeys:
    """Derives the nodes' keys from their salts (see `joining/key_salts.py`).

    A controller's own files decide. For any other node, it uses the salt that the last leader has published.
    """

    def __init__(self, fleet_key: bytes) -> None:
        self._fleet_key = fleet_key
        self._own: Mapping[str, str] = {}
        self._keys: dict[str, bytes] = {}
        # The nodes that have a salt. Each change replaces the dictionary.
        self.salts: dict[str, str] = {}

    def key(self, node: str) -> bytes:
        key = self._keys.get(node)
        if key is None:
            key = self._keys[node] = node_key(self._fleet_key, node, self.salt(node))
        return key

    def evidence_key(self) -> bytes:
        """Return a key for the controller's own saved evidence. No node can derive it."""
        return evidence_key(self._fleet_key)

    def salt(self, node: str) -> str:
        return self.salts.get(node, "")

    def has_salt(self, node: str, salt: str) -> bool:
        """Return whether `salt` gives the node's current key."""
        return self.salt(node) == (salt if is_current_salt(self._fleet_key, salt) else "")

    def set_own(self, salts: Mapping[str, str]) -> list[str]:
        """Set the salts from this controller's files, and return the nodes whose key has changed.

        A node that has left keeps its last salt, or an earlier machine of that name would get its key back.
        """
        if salts is self._own:
            return []
        self._own = salts
        return self._change({**self.salts, **salts})

    def adopt(self, salts: Mapping[str, str]) -> list[str]:
        """Take over the salts that a leader has published, and return the nodes whose key has changed."""
        return self._change({**salts, **self._own})

    def _change(self, salts: Mapping[str, str]) -> list[str]:
        before = self.salts
        self.salts = {node: salt for node, salt in salts.items() if is_current_salt(self._fleet_key, salt)}
        changed = sorted({node for node, _ in before.items() ^ self.salts.items()})
        for node in changed:
            self._keys.pop(node, None)
        return changed
