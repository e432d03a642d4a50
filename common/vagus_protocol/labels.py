"""How vagus names a node in text for people. Commands, URLs, subjects and JSON fields use the node's name.

A process serves one fleet, so the labels are a setting of the process, like the names of paths. They change only
words, and no decision may depend on them. A sentence gets the label when it is written, because a finished sentence
does not show whether "backup" or "disk" is a node.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import pairwise

_labels: Mapping[str, str] = {}


def use_labels(labels: Mapping[str, str]) -> None:
    global _labels
    _labels = labels


def node_label(node: str) -> str:
    """Return the node's label, or its name if it has none."""
    return _labels.get(node) or node


def node_labels(nodes: Iterable[str]) -> list[str]:
    return [node_label(node) for node in nodes]


def split_sentences(text: str) -> list[str]:
    """Split `text` at each ". ", but not within a label such as "St. Mary"."""
    inside = {
        position
        for label in _labels.values()
        if "." in label
        for match in re.finditer(re.escape(label), text)
        for position in range(*match.span())
    }
    stops = [match.start() for match in re.finditer(r"\. ", text) if match.start() not in inside]
    return [text[start + 2 : end] for start, end in pairwise((-2, *stops, len(text)))]
