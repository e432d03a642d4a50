"""The fleet's headline."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.models.phrases import count

NO_NODES: Final = "No node has reported yet"
_ETCD_WELL: Final = {"healthy": ", and etcd has quorum"}


def all_healthy(nodes: int, pairs: int, quorum: str, ignored: int = 0) -> str:
    exception = f", apart from {count(ignored, 'ignored fault')}" if ignored else ""
    return f"All is well{exception}: {count(nodes, 'node')}, {count(pairs, 'pair')}" + _ETCD_WELL.get(quorum, "")


def summary(sentences: Sequence[str], ignored: int = 0) -> str:
    return ". ".join(sentences) + (f". Also {count(ignored, 'ignored fault')}" if ignored else "")
