"""Carries the detectors' evidence across a quick restart, which then looks to them like a reconnect to the broker.

The evidence is what the nodes last reported, since when each condition has lasted, and which waits are under way. It is
saved only at a clean stop, and read only once. It needs no format and no conversion of times, because only the same
release reads it, on the same monotonic clock. It is valid only for the same settings and the same nodes, and only if no
other run has led in between. In any other case the detectors start afresh, as after a crash.

Restoring replaces the attributes of `_PARTS`. Other code may therefore keep a part, but none of its attributes.
"""

from __future__ import annotations

import hmac
import io
import pickle
from typing import Any, Final

from msgspec.structs import replace

from vagus_controller.core.engine import Engine
from vagus_faults.specs import SPECS

# After a longer stop, in seconds, the evidence says too little about the present.
MAX_GAP_S: Final = 60.0
_DIGEST: Final = "sha256"
_DIGEST_BYTES: Final = 32
# The parts of the engine that gather evidence, each with the attributes that belong to one run.
_PARTS: Final[dict[str, tuple[str, ...]]] = {
    "fleet": (
        *("connected", "session_at", "session_reason", "timeout_factor"),
        *("_expected", "_removed", "_known", "_profiles", "successors", "repair_notes"),
    ),
    "liveness": (),
    "links": (),
    "quorum": (),
    "load": (),
    "machines": ("joined",),
    "cluster": (),
    "_conditions": (),
    "_assessor": (),
    "_grace": ("_started_at",),
    "_absence": ("run", "_is_saved"),
}


def dump(engine: Engine, boot: str, now: float) -> bytes:
    """Return the evidence. `boot` is the machine's boot ID, or "" if that is unknown."""
    if not boot or not engine.removed.isdisjoint(engine.fleet.nodes):
        # Only a fresh start makes the engine forget a removed node.
        return b""
    names = {id(each): name for name, each in _shared(engine).items()}

    class EvidenceWriter(pickle.Pickler):
        def persistent_id(self, obj: Any) -> str | None:
            return names.get(id(obj))

    out = io.BytesIO()
    EvidenceWriter(out).dump((now, {name: _attributes(getattr(engine, name), own) for name, own in _PARTS.items()}))
    return _signature(engine, boot, out.getvalue()) + out.getvalue()


def restore(engine: Engine, saved: bytes, boot: str, now: float) -> bool:
    """Give the engine the result of `dump`, and return whether that was still valid."""
    signature, data = saved[:_DIGEST_BYTES], saved[_DIGEST_BYTES:]
    if not hmac.compare_digest(signature, _signature(engine, boot, data)):
        return False
    shared = _shared(engine)

    class EvidenceReader(pickle.Unpickler):
        def persistent_load(self, pid: str) -> object:
            return shared[pid]

    saved_at, parts = EvidenceReader(io.BytesIO(data)).load()
    if not 0 <= now - saved_at <= MAX_GAP_S:
        return False
    for name, attributes in parts.items():
        vars(getattr(engine, name)).update(attributes)
    engine.on_evidence_restored()
    return True


def _attributes(part: object, own: tuple[str, ...]) -> dict[str, object]:
    return {name: value for name, value in vars(part).items() if name not in own and not callable(value)}


def _shared(engine: Engine) -> dict[str, object]:
    """Return the objects that the evidence refers to by name, because each run has its own."""
    parts = {name: part for name, part in vars(engine).items() if hasattr(part, "__dict__")}
    specs = {f"spec {number}": spec for number, spec in enumerate(SPECS)}
    return {"engine": engine, "config": engine.config, **parts, **specs}


def _signature(engine: Engine, boot: str, data: bytes) -> bytes:
    """Sign the data, and all that it depends on. Unpickling can run code, so nobody else may supply the data."""
    nodes = sorted(engine.fleet.expected), sorted(engine.removed), sorted(engine.keys.salts.items())
    context = repr((boot, engine.version, engine.leadership.highest_epoch, nodes, replace(engine.config, nodes=())))
    return hmac.digest(engine.keys.evidence_key(), context.encode() + b"\0" + data, _DIGEST)
