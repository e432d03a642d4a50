"""Certificates that expire."""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple


class Stage(Enum):
    EXPIRING = auto()
    EXPIRED = auto()
    WRONG_CLOCK = auto()


class Expiring(NamedTuple):
    """`role`, `where`: see `messages.Certificate`. `node`: where it was read; None: on this controller."""

    service: Literal["broker", "etcd"]
    role: str
    where: str
    node: str | None
    left_s: float
    stage: Stage
