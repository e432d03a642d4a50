"""Makes it safe for several threads to decode with msgspec."""

from __future__ import annotations

import threading
from typing import Final, TypeVar

import msgspec

T = TypeVar("T")
_lock: Final = threading.RLock()


def prepared(kind: T) -> T:
    """Return the type `kind` once msgspec has analysed it. Wrap every type that msgspec decodes or converts to.

    msgspec analyses a class on first use, and shares the result before it is complete. If a second thread decodes that
    class in the meantime, even as a field of another, the process dies with a segmentation fault.
    """
    with _lock:
        msgspec.msgpack.Decoder(kind)
    return kind
