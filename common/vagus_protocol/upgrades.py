"""Defines the messages that a node and its controller exchange about upgrades.

The node sends HTTPS requests to the same port that new nodes use to join the fleet:

  POST /upgrade/NODE              sends the node's Status and returns the controller's UpgradeAnswer
  GET  /upgrade/NODE/TOKEN/FILE   downloads a file of the release

`Status` and `UpgradeAnswer` are both signed with the node's key. The node puts a new nonce into each `Status`, and the
answer must repeat that nonce. An old answer therefore cannot be replayed.

An idle node keeps the connection open after the answer, and nothing more is sent on it. The controller closes the
connection when it has an order, and the node then asks again. TCP keepalives tell each end that the other is there.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Annotated, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from vagus_protocol.codec import Rejected
from vagus_protocol.schemas import prepared

# The oldest release from which an upgrade works, and its commit.
OLDEST_RELEASE: Final = "0.10"
OLDEST_COMMIT: Final = "86002372"
PATH: Final = "upgrade"
DEFAULT_PORT: Final = 8119
# After an upgrade, a node waits this many seconds for the controller to confirm the new release. Without a
# confirmation, it returns to the previous release.
TRIAL_S: Final = 300.0
# The node reports such a rollback as an order with this ID.
EXPIRED_ID: Final = "expired"
MAX_TEXT: Final = 1000
# An idle node asks again after this many seconds, even if its connection is still open.
WAIT_S: Final = 1800.0

Token = Annotated[str, Meta(max_length=64, pattern=r"^[0-9A-Za-z.+!]*\Z")]
Text = Annotated[str, Meta(max_length=MAX_TEXT)]
# The action of an upgrade order. "upgrade" installs the controller's release provisionally. "keep" confirms the
# installed release. "rollback" returns to the previous release.
Action = Literal["upgrade", "keep", "rollback"]


class Order(Struct, frozen=True, kw_only=True):
    """An upgrade order from the controller. A node ignores an order whose `id` it has already carried out."""

    id: Token
    action: Action


class State(Struct, frozen=True, kw_only=True):
    """A node's upgrade state.

    `active` and `previous` are release versions. `step` is the node's current activity. `done` is the id of the last
    finished order, and `error` explains why that order failed. `controller` is True if the machine also runs a
    controller.
    """

    active: Token = ""
    previous: Token = ""
    on_trial: bool = False
    controller: bool = False
    step: Text = ""
    done: Token = ""
    error: Text = ""


class Status(Struct, frozen=True, kw_only=True):
    """A node's request to the controller. `state` is None unless the node accepts upgrade orders."""

    nonce: Token
    state: State | None = None
    # Whether the node can wait on the open connection.
    can_wait: bool = False


class UpgradeAnswer(Struct, frozen=True, kw_only=True):
    """The controller's reply to a `Status`.

    `version` is the offered release and `digest` is the SHA-256 of its SHA256SUMS file. Both are empty if no release is
    offered.
    """

    nonce: Token
    version: Token = ""
    digest: Token = ""
    order: Order | None = None
    # Whether the controller keeps the connection open until it has an order.
    may_wait: bool = False


M = TypeVar("M", Status, UpgradeAnswer)
# The signature covers these names, so they are part of the wire format and must not change.
_WIRE_NAMES: Final[dict[type, str]] = {Status: "Status", UpgradeAnswer: "Answer"}


def seal(message: Status | UpgradeAnswer, key: bytes) -> bytes:
    body = msgspec.json.encode(message)
    return _signature(key, _WIRE_NAMES[type(message)], body) + b"\n" + body


def open_sealed(payload: bytes, kind: type[M], key: bytes) -> M | Rejected:
    signature, _, body = payload.partition(b"\n")
    if not hmac.compare_digest(signature, _signature(key, _WIRE_NAMES[kind], body)):
        return Rejected("the signature does not match the node's key")
    try:
        return msgspec.json.decode(body, type=prepared(kind))
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return Rejected(f"{_WIRE_NAMES[kind]}: {str(error)[:300]}")


def download_token(key: bytes) -> str:
    return _signature(key, "download", b"").decode()


def is_older(version: str, other: str) -> bool:
    """Return whether `version` is older than `other`, comparing numerically: 0.3.1 is older than 0.10.0."""
    return _version_numbers(version) < _version_numbers(other)


def _version_numbers(version: str) -> list[int]:
    head = version[: len(version) - len(version.lstrip("0123456789."))]
    return [int(part) for part in head.split(".") if part]


def _signature(key: bytes, purpose: str, body: bytes) -> bytes:
    return hmac.digest(key, f"vagus/1/upgrade/{purpose}\0".encode() + body, hashlib.sha256).hex().encode()
