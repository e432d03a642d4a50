"""Data types for findings about expiring certificates."""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple


class ExpiryStage(Enum):
    EXPIRING = auto()
    EXPIRED = auto()
    WRONG_CLOCK = auto()


class ExpiringCertificate(NamedTuple):
    """A certificate that is about to expire or is not valid now.

    `messages.Certificate` explains `role` and `where`. `node` is the node that read the certificate, or None if this
    controller read it.
    """

    service: Literal["broker", "etcd"]
    role: str
    where: str
    node: str | None
    left_s: float
    stage: ExpiryStage
