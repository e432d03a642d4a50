"""Decides which machines may join with a shared join line, and under which names. Does no I/O.

A shared line has `count` places. Each machine that joins takes one place for good, and becomes a monitored node.

- The controller chooses the end of each name at random. A node's keys are derived from its name, so a machine must
  never be able to ask for the name of another node, whether past, present or future.
- A machine that repeats the line gets the same node. It is recognised by its key, hardware and Tailscale addresses.
- A line changes in one direction only: it gains machines, and it can be revoked. Two copies of the list can therefore
  always be merged, and no merge undoes a revocation.

A join takes three writes: the place, the node in the registry, and the place again with `is_registered`. A machine
can thus finish a join that was interrupted, while a node that was removed stays removed.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Collection, Iterable, Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.joining.registry import Registry, digest
from vagus_controller.models.records import Refused
from vagus_controller.models.shared_lines import DAY_S, SharedLineState

VERSION: Final = 1
# Seconds for which an expired line without nodes stays listed, so that a late machine learns why it is refused.
_KEEP_EXPIRED_S: Final = 30 * DAY_S
# Characters of the machine's own name that are kept. A node's name may have 63.
_MAX_STEM: Final = 50


class LineRefusal(StrEnum):
    USED_UP = "used-up"
    EXPIRED = "expired"
    REVOKED = "revoked"
    KEYS_CHANGED = "keys-changed"
    OTHER_CONTROLLER = "other-controller"
    # The machine has the settings of a node that joined from another machine.
    COPY = "copy"
    # The machine has the settings of a node that did not join with a shared line.
    ALREADY_NODE = "already-node"
    REMOVED = "removed"


_NEW_LINE: Final = "create a new one on the page or with `sudo vagusctl nodes lines create`"
_START_AGAIN: Final = "To add it as a new node, run `sudo vagus-agent uninstall` on it, and then the line again"
_REFUSAL_TEXT: Final = {
    LineRefusal.USED_UP: f"the line is used up; {_NEW_LINE}",
    LineRefusal.EXPIRED: f"the line has expired; {_NEW_LINE}",
    LineRefusal.REVOKED: f"the line was revoked; {_NEW_LINE}",
    LineRefusal.KEYS_CHANGED: f"the line ended when the fleet's keys were changed; {_NEW_LINE}",
    LineRefusal.OTHER_CONTROLLER: f"the line works only at the controller that created it; {_NEW_LINE}",
    LineRefusal.COPY: "the machine has the keys of node {node}, but other hardware or Tailscale addresses, so its disk "
    f"seems to be a copy. Make images before they join. {_START_AGAIN}",
    LineRefusal.ALREADY_NODE: f"the machine is already set up as node {{node}}. {_START_AGAIN}",
    LineRefusal.REMOVED: f"the machine joined as node {{node}}, which was removed or replaced. {_START_AGAIN}",
}


class LineRefused(Refused):
    def __init__(self, code: LineRefusal, node: str = "") -> None:
        super().__init__(_REFUSAL_TEXT[code].format(node=node))
        self.code = code
        self.node = node


class LinePlace(Struct, frozen=True, kw_only=True):
    """A machine that has used a shared line. `machine` is a hash of its key and its hardware's serial number."""

    name: str
    machine: str
    addresses: tuple[str, ...]
    joined_at: float
    is_registered: bool = False


class SharedLine(Struct, frozen=True, kw_only=True):
    """A shared join line. `secret` is the SHA-256 of its secret, and the times are Unix timestamps.

    `address` is the controller that the line calls. `key_id` identifies the fleet key with which it was created.
    """

    id: str
    secret: str
    count: int
    created_at: float
    ends_at: float
    address: str
    key_id: str
    site: str = ""
    who: str = ""
    is_revoked: bool = False
    places: tuple[LinePlace, ...] = ()


class SharedLines(Struct, frozen=True, kw_only=True):
    v: int = VERSION
    lines: tuple[SharedLine, ...] = ()


class Applicant(NamedTuple):
    """A machine that runs a shared line. `node` is the name in its agent.toml, or "" if it has none yet."""

    machine: str
    addresses: Collection[str]
    node: str = ""


def state_of(line: SharedLine, current_key_id: str, now: float) -> SharedLineState:
    if line.is_revoked:
        return SharedLineState.REVOKED
    if line.ends_at <= now:
        return SharedLineState.EXPIRED
    if line.key_id != current_key_id:
        return SharedLineState.KEYS_CHANGED
    return SharedLineState.USED_UP if len(line.places) >= line.count else SharedLineState.VALID


def find(lines: SharedLines, secret: str) -> SharedLine | None:
    hashed = digest(secret)
    return next((line for line in lines.lines if hmac.compare_digest(line.secret, hashed)), None)


def check_open(line: SharedLine, current_key_id: str, other_controllers: Collection[str], now: float) -> None:
    """Raise `LineRefused` if the line has ended. A line that is used up still serves the machines that it has added."""
    state = state_of(line, current_key_id, now)
    if state not in (SharedLineState.VALID, SharedLineState.USED_UP):
        raise LineRefused(LineRefusal(state.value))
    # Only one controller gives out a line's places. Two that have lost contact could otherwise exceed the count.
    if line.address in other_controllers:
        raise LineRefused(LineRefusal.OTHER_CONTROLLER)


def find_place(lines: SharedLines, line: SharedLine, registry: Registry, applicant: Applicant) -> LinePlace | None:
    """Return the place that the machine already has on any line, or None if it may take a new one on `line`.

    Raises `LineRefused`.
    """
    place = next((each for each in _places(lines) if _is_same_machine(each, applicant)), None)
    if applicant.node and (place is None or place.name != applicant.node):
        is_copy = any(each.name == applicant.node for each in _places(lines))
        raise LineRefused(LineRefusal.COPY if is_copy else LineRefusal.ALREADY_NODE, applicant.node)
    if place is None:
        if len(line.places) >= line.count:
            raise LineRefused(LineRefusal.USED_UP)
        return None
    is_unfinished = not place.is_registered and place.name not in {*registry.changed, *registry.removed}
    if not is_unfinished and place.name not in node_names(lines, registry):
        raise LineRefused(LineRefusal.REMOVED, place.name)
    return place


def choose_name(host_name: str, suffixes: Iterable[str], lines: SharedLines, taken: Collection[str]) -> str:
    """Return a valid node name: the machine's own name, and the first of the random `suffixes` that makes it new."""
    stem = re.sub("[^a-z0-9]+", "-", host_name.partition(".")[0].lower())[:_MAX_STEM].strip("-") or "node"
    used = {*taken, *(place.name for place in _places(lines))}
    return next(name for suffix in suffixes if (name := f"{stem}-{suffix}") not in used)


def node_names(lines: SharedLines, registry: Registry) -> set[str]:
    """Return the nodes that joined with a shared line, and have not joined again with a line of their own."""
    joined_at = {entry.name: entry.joined_at for entry in registry.nodes}
    return {place.name for place in _places(lines) if joined_at.get(place.name) == place.joined_at}


def missing_marks(lines: SharedLines | None, registry: Registry) -> dict[str, bool]:
    """Return the value of `restricted` for each node that may have joined with a shared line, and lacks that mark.

    If the lines are lost (None), every monitored node with a name like those of `choose_name` counts as restricted.
    """
    unmarked = (entry for entry in registry.nodes if entry.restricted is None and entry.joined_at is not None)
    names = [entry.name for entry in unmarked if entry.is_monitored and re.search("-[0-9a-f]{4}$", entry.name)]
    restricted = set(names) if lines is None else node_names(lines, registry)
    return {name: name in restricted for name in names}


def with_line(lines: SharedLines, line: SharedLine) -> SharedLines:
    """Add `line`, or replace the line with the same ID."""
    return replace(lines, lines=tuple(({each.id: each for each in lines.lines} | {line.id: line}).values()))


def with_place(lines: SharedLines, line: SharedLine, place: LinePlace) -> SharedLines:
    """Add the place to `line`. If any line already has the place, update it there."""
    owner = next((each for each in lines.lines if any(old.name == place.name for old in each.places)), line)
    places = {each.name: each for each in owner.places} | {place.name: place}
    return with_line(lines, replace(owner, places=tuple(places.values())))


def without_old_lines(lines: SharedLines, registry: Registry, now: float) -> SharedLines:
    """Drop the lines that expired long ago and have no nodes left. A revoked line stays until then too."""
    nodes = node_names(lines, registry)
    kept = (
        line
        for line in lines.lines
        if now < line.ends_at + _KEEP_EXPIRED_S or any(place.name in nodes for place in line.places)
    )
    return replace(lines, lines=tuple(kept))


def _places(lines: SharedLines) -> Iterator[LinePlace]:
    return (place for line in lines.lines for place in line.places)


def _is_same_machine(place: LinePlace, applicant: Applicant) -> bool:
    return place.machine == applicant.machine and not set(place.addresses).isdisjoint(applicant.addresses)
