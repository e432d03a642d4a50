"""Helpers for pairs of nodes, which are named "a--b" with the two names in sorted order."""

from __future__ import annotations

from vagus_controller.core.fleet.fleet import Pair


def ordered(a: str, b: str) -> Pair:
    return (a, b) if a < b else (b, a)


def parse_pair(name: str) -> Pair | None:
    """Parse a pair name "a--b", with the nodes in either order. Return None if the name is not valid."""
    a, separator, b = name.partition("--")
    return (min(a, b), max(a, b)) if separator and a and b and a != b else None


def subject(node: str, peer: str, path: str) -> str:
    """Return the name of a node ("a"), of a pair ("a--b") or of a link ("a--b/path"), depending on what is given."""
    if not peer:
        return node
    name = "--".join(ordered(node, peer))
    return f"{name}/{path}" if path else name
