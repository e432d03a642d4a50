"""The subjects of verdicts, problems and faults. `str()` gives the name that storage, logs and the API use."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct


class LinkId(NamedTuple):
    """One path between two nodes. Without a path, it stands for the pair as a whole."""

    pair: tuple[str, str]
    path: str = ""

    def __str__(self) -> str:
        a, b = self.pair
        return f"{a}--{b}/{self.path}" if self.path else f"{a}--{b}"


class NodeFault(Struct, frozen=True, order=True, gc=False):
    """One fault of a node's machine. `name` tells the faults of a family apart, such as "/mnt/usb" for a mount."""

    node: str
    family: str = ""
    name: str = ""

    @property
    def id(self) -> str:
        return f"{self.family}:{self.name}" if self.family else ""

    def __str__(self) -> str:
        return f"{self.node}/{self.id}" if self.family else self.node


# A plain string is the name of a node, a controller or the fleet.
Subject = str | LinkId | NodeFault


def as_link(subject: Subject) -> LinkId:
    """Return the subject of a "link" or "stuck" problem."""
    assert isinstance(subject, LinkId), subject
    return subject


def as_fault(subject: Subject) -> NodeFault:
    """Return the subject of a "machine" problem. For any other problem, the family and the name are empty."""
    return subject if isinstance(subject, NodeFault) else NodeFault(str(subject))


def key_name(key: tuple[str, Subject]) -> str:
    """Return the name under which notifications record a problem, such as "link:austin--tokyo/backup"."""
    return f"{key[0]}:{key[1]}"


def parse_key(kind: str, name: str) -> tuple[str, Subject]:
    """Return the key of a problem that was stored by its name."""
    owner, _, rest = name.partition("/")
    if kind in ("link", "stuck"):
        a, _, b = owner.partition("--")
        return kind, LinkId((a, b), rest)
    if kind == "machine":
        family, _, part = rest.partition(":")
        return kind, NodeFault(owner, family, part)
    return kind, name


def parse_key_name(name: str) -> tuple[str, Subject]:
    """Reverse `key_name`."""
    kind, _, subject = name.partition(":")
    return parse_key(kind, subject)
