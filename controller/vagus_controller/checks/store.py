"""Keeps the checks in `checks.json`."""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_controller.checks.layout import CheckDocument, CheckLayout, ids_of
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.entry_store import EntryStore
from vagus_protocol.messages import CheckOrder

FILE_NAME: Final = "checks.json"
VERSION: Final = 1
REMOVED: Final = StoredCheck()
# Takes the orders by node, and the options by name.
OrderChecks = Callable[[Mapping[str, list[CheckOrder]], Mapping[str, CheckOptions]], None]


class CheckStore(EntryStore[StoredCheck]):
    """Calls `order` with each node's checks after every change."""

    # The file is secret, because a URL may contain a token.
    FILE = DocumentFile(FILE_NAME, CheckDocument, "checks", VERSION, is_secret=True)
    LAYOUT = CheckLayout()
    EMPTY = REMOVED
    WHILE_UNREADABLE = "the checks cannot be changed, and the nodes keep those that they have"

    def __init__(self, directory: Path, order: OrderChecks, clock: Callable[[], float]) -> None:
        super().__init__(directory, lambda _entries: self.send_orders(), clock)
        self._order = order

    @property
    def checks(self) -> dict[str, StoredCheck]:
        """The checks by name, without the removed ones."""
        return {name: check for name, check in self.entries.items() if check.target}

    @property
    def ids(self) -> dict[str, str]:
        """The ID of each check by its name."""
        return ids_of(self.document)

    def new_id(self, name: str) -> str:
        """Return the `id` of a new check. Every name that a check has ever had stays in `entries`."""
        return f"{name}~{secrets.token_hex(4)}" if name in self.entries else ""

    def hand_over(self, nodes: Mapping[str, str]) -> None:
        """Give the named checks to other nodes. The change is saved in the background, or at the shutdown."""
        self.update({name: replace(self.get(name), node=node) for name, node in nodes.items()})

    def pin_certificates(self, seen: Mapping[str, str]) -> None:
        """Give the named checks these fingerprints, unless they have one. The change is saved in the background."""
        new = {name: self.get(name) for name in seen if self.get(name).accept_self_signed}
        pinned = {name: replace(check, certificate=check.certificate or seen[name]) for name, check in new.items()}
        self.update(pinned)

    def send_orders(self) -> None:
        """Order the checks, unless the file is unreadable: an empty list would stop them on every node."""
        if self.is_loaded:
            orders, options, ids = defaultdict(list), {}, self.ids
            for name, check in sorted(self.checks.items()):
                orders[check.node].append(check.order(name))
                options[name] = CheckOptions(ids[name], check.pinned, check.critical, check.muted_until)
            self._order(dict(orders), options)
