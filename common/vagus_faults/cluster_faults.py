"""Chooses the node that lists a fault of the whole Kubernetes cluster, so that the fault is reported once."""

from __future__ import annotations

from collections.abc import Callable, Collection


class ClusterFaults:
    """One node that reads the API server, the *reporter*, gets all new faults until it falls silent."""

    def __init__(self, is_reporting: Callable[[str, float], bool]) -> None:
        self._is_reporting = is_reporting
        self._reporter = ""
        # By code and then by node: the subjects that the node lists, and those of them that it ignores.
        self._held: dict[str, dict[str, tuple[set[str], set[str]]]] = {}

    def record(self, code: str, node: str, listed: set[str], ignored: set[str]) -> None:
        held = self._held.setdefault(code, {})
        if listed:
            held[node] = listed, ignored
        else:
            held.pop(node, None)

    def claim(self, code: str, node: str, subjects: Collection[str], now: float) -> set[str]:
        """Return the subjects that no node lists yet, if `node` is the reporter.

        A silent node loses its faults, because it cannot follow them. It keeps those that it ignores.
        """
        if not self._is_reporting(self._reporter, now):
            self._reporter = node
        if node != self._reporter:
            return set()
        held = self._held.get(code, {}).items()
        return set(subjects).difference(
            *(listed if self._is_reporting(name, now) else ignored for name, (listed, ignored) in held)
        )
