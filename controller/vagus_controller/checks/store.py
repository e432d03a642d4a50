"""Keeps the checks in `checks.json`, and those that push or log in in `secret-checks.json`.

Release 0.10 would run a check without its login, and cannot receive pushes, so it must not see these checks. Their file
also travels to the other controllers encrypted.
"""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_controller.checks.layout import CheckDocument, CheckLayout, ids_of
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.settings.check_definition import has_right_login
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.entry_store import EntryStore
from vagus_protocol.checks import MAX_NAME_LENGTH
from vagus_protocol.messages import CheckOrder

FILE_NAME: Final = "checks.json"
VERSION: Final = 1
REMOVED: Final = StoredCheck()
# Takes the orders by node, and the options by name.
OrderChecks = Callable[[Mapping[str, list[CheckOrder]], Mapping[str, CheckOptions]], None]


class _CheckFile(EntryStore[StoredCheck]):
    LAYOUT = CheckLayout()
    EMPTY = REMOVED
    WHILE_UNREADABLE = "the checks cannot be changed, and the nodes keep those that they have"

    @property
    def checks(self) -> dict[str, StoredCheck]:
        """The checks by name, without the removed ones."""
        return {name: check for name, check in self.entries.items() if check.target}

    @property
    def ids(self) -> dict[str, str]:
        """The ID of each check by its name."""
        return ids_of(self.document)


class SecretChecks(_CheckFile):
    FILE = DocumentFile("secret-checks.json", CheckDocument, "checks", VERSION, is_secret=True)


class CheckStore(_CheckFile):
    """Reads and changes the checks of both files. Calls `order` with each node's checks after every change.

    As a table, it is only `checks.json`. The caller also reads, shares and saves the table `secret`.
    """

    # The file is secret, because a URL may contain a token.
    FILE = DocumentFile(FILE_NAME, CheckDocument, "checks", VERSION, is_secret=True)

    def __init__(self, directory: Path, order: OrderChecks, clock: Callable[[], float]) -> None:
        super().__init__(directory, lambda _entries: self.send_orders(), clock)
        self.secret = SecretChecks(directory, lambda _entries: self.send_orders(), clock)
        self._order = order
        # The ID of each push check by its token.
        self.tokens: dict[str, str] = {}

    @property
    def is_complete(self) -> bool:
        return self.is_loaded and self.secret.is_loaded

    @property
    def checks(self) -> dict[str, StoredCheck]:
        return super().checks | self.secret.checks

    @property
    def ids(self) -> dict[str, str]:
        return super().ids | self.secret.ids

    def get(self, name: str) -> StoredCheck:
        return check if (check := self.secret.get(name)).target else super().get(name)

    def new_id(self, name: str, check: StoredCheck) -> str:
        """Return the `id` of a new check. Every name that a check has ever had stays in the `entries` of its file."""
        is_plain = not (name in self.entries or name in self.secret.entries or _is_secret(check))
        return "" if is_plain else f"{name}~{secrets.token_hex(4)}"

    def update(self, changes: Mapping[str, StoredCheck]) -> None:
        for file, own in self._by_file(changes):
            EntryStore.update(file, own)

    async def commit(self, changes: Callable[[], Mapping[str, StoredCheck]]) -> None:
        for file, own in self._by_file(changes()):
            await EntryStore.commit(file, own.copy)

    def _by_file(self, changes: Mapping[str, StoredCheck]) -> list[tuple[_CheckFile, dict[str, StoredCheck]]]:
        """A check that moves is first added to its new file, so that a failed write cannot lose it."""
        parts: list[tuple[_CheckFile, dict[str, StoredCheck]]] = []
        for file in (self, self.secret):
            own = {
                name: each if _is_secret(each) == (file is self.secret) else REMOVED for name, each in changes.items()
            }
            if own := {
                name: each for name, each in own.items() if each.target or file.entries.get(name, REMOVED).target
            }:
                parts.append((file, own))
        return sorted(parts, key=lambda part: not any(each.target for each in part[1].values()))

    def _rename_namesakes(self) -> bool:
        """Rename each secret check whose name another controller or release has given to a different check."""
        plain, changes = ids_of(self.document), dict[str, StoredCheck]()
        for name, key in self.secret.ids.items():
            if plain.get(name, key) != key:
                names = (f"{name[: MAX_NAME_LENGTH - 6]} ({number})" for number in count(2))
                free = next(each for each in names if not self.get(each).target and each not in changes)
                changes |= {name: REMOVED, free: replace(self.secret.get(name), id=key)}
        self.secret.update(changes)
        return bool(changes)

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
        if not self.is_complete or self._rename_namesakes():
            return
        orders, options, ids, self.tokens = defaultdict(list), {}, self.ids, {}
        for name, check in sorted(self.checks.items()):
            # Two controllers may have changed the target and the login at the same time.
            check = check if has_right_login(check) else replace(check, login=None)
            if check.push:
                self.tokens[check.token] = ids[name]
            else:
                orders[check.node].append(check.order(name))
            is_pinned = check.pinned or check.login is not None
            options[name] = CheckOptions(
                ids[name], is_pinned, check.critical, check.muted_until, check.push, check.login
            )
        self._order(dict(orders), options)


def _is_secret(check: StoredCheck) -> bool:
    return bool(check.push or check.login)
