"""What a node and its controller exchange about releases, by HTTPS on the port where nodes join.

POST /upgrade/NODE              the node's Status; the answer is the controller's Answer
GET  /upgrade/NODE/TOKEN/FILE   a file of the release

Both messages are signed with the node's key. An Answer repeats the nonce of its Status, which the node draws anew for
each request, so a recorded Answer is valid for no other request.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Annotated, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from vagus_protocol.codec import Rejected

PATH: Final = "upgrade"
# Seconds without an order after which a node rolls back a release that is on trial.
TRIAL_S: Final = 300.0
MAX_TEXT: Final = 1000

Word = Annotated[str, Meta(max_length=64, pattern=r"^[0-9A-Za-z.+!]*\Z")]
Text = Annotated[str, Meta(max_length=MAX_TEXT)]
# upgrade: to the offered release, on trial. keep: ends the trial. rollback: to the release before.
Action = Literal["upgrade", "keep", "rollback"]


class Order(Struct, frozen=True, kw_only=True):
    """A node carries out each `id` once."""

    id: Word
    action: Action


class State(Struct, frozen=True, kw_only=True):
    """`active`, `previous`: releases. `done`: the id of the last order that it has finished, and `error` why that
    failed. `step`: what it is doing. `controller`: the machine runs one."""

    active: Word = ""
    previous: Word = ""
    on_trial: bool = False
    controller: bool = False
    step: Text = ""
    done: Word = ""
    error: Text = ""


class Status(Struct, frozen=True, kw_only=True):
    """`state`: None unless the node takes orders."""

    nonce: Word
    state: State | None = None


class Answer(Struct, frozen=True, kw_only=True):
    """`version`, `digest`: the offered release, and the SHA-256 of its SHA256SUMS; empty when there is none."""

    nonce: Word
    version: Word = ""
    digest: Word = ""
    order: Order | None = None


M = TypeVar("M", Status, Answer)


def seal(message: Status | Answer, key: bytes) -> bytes:
    body = msgspec.json.encode(message)
    return _signature(key, type(message).__name__, body) + b"\n" + body


def open_sealed(payload: bytes, kind: type[M], key: bytes) -> M | Rejected:
    signature, _, body = payload.partition(b"\n")
    if not hmac.compare_digest(signature, _signature(key, kind.__name__, body)):
        return Rejected("the signature does not match the node's key")
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return Rejected(f"{kind.__name__}: {str(error)[:300]}")


def download_token(key: bytes) -> str:
    return _signature(key, "download", b"").decode()


def is_older(version: str, other: str) -> bool:
    """By their leading numbers: 0.3.1 is older than 0.10.0."""
    return _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    head = version[: len(version) - len(version.lstrip("0123456789."))]
    return [int(part) for part in head.split(".") if part]


def _signature(key: bytes, purpose: str, body: bytes) -> bytes:
    return hmac.digest(key, f"vagus/1/upgrade/{purpose}\0".encode() + body, hashlib.sha256).hex().encode()
