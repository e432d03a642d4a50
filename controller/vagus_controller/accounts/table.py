"""The accounts as a table that controllers share, and that a restore merges."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from vagus_controller.accounts import entries
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile, accounts_file, encode
from vagus_controller.accounts.model import FIRST_USER, Accounts
from vagus_controller.storage import formats, stamps
from vagus_controller.storage.stamped_exchange import StampedExchange
from vagus_controller.storage.stamps import TableCopy
from vagus_controller.storage.tables import Mailbox, Restored, Restoring, TableStatus, TableStore, differing

# Seconds between two looks for a change by `vagus-controller users`, while there is another controller.
_WATCH_S: Final = 2.0


class AccountsTable(TableStore):
    """`open_access` loads the accounts, and blocks. `access` is None until it has returned."""

    def __init__(self, open_access: Callable[[], AccessManager]) -> None:
        self._open_access = open_access
        self._exchange = StampedExchange(self._adopt, self._export)
        self._watching: asyncio.Task[None] | None = None
        self.access: AccessManager | None = None

    def status(self) -> TableStatus:
        unread, unsaved = (self.access.read_error, self.access.save_error) if self.access is not None else ("", "")
        return TableStatus(not unread, unread or unsaved, self._exchange.notes)

    @property
    def is_saved(self) -> bool:
        return self.access is None or not self.access.save_error

    async def flush(self) -> None:
        if self.access is not None:
            await self.access.save_accounts()

    def read(self) -> None:
        self.access = self._open_access()

    def exchange(self, mailbox: Mailbox) -> None:
        if self.access is None or not mailbox.is_shared:
            return
        if self._watching is None or self._watching.done():
            self._watching = asyncio.create_task(self._watch(self.access))
        if not self.access.read_error:
            self._exchange.tick(mailbox, self.access.accounts)

    async def _watch(self, access: AccessManager) -> None:
        await access.notice_changes()
        await asyncio.sleep(_WATCH_S)

    async def _adopt(self, controller: str, remote: TableCopy) -> list[str]:
        access = self.access
        assert access is not None
        _, held_back = entries.merge(access.accounts, remote, access.own_users)
        await access.adopt(
            controller, stamps.part(remote).mark, lambda accounts: entries.merge(accounts, remote, access.own_users)[0]
        )
        return held_back

    async def _export(self) -> TableCopy:
        assert self.access is not None
        return entries.shared_copy(self.access.accounts, self.access.own_users)


def keep_newer(restoring: Restoring) -> Restored:
    """Merge the backup's accounts into this machine's, as if they came from another controller."""
    file, backup = accounts_file(restoring.folder), Accounts()
    if (data := restoring.backed_up(file)) is not None:
        backup = formats.parse(data, Accounts)
    known = backup.stamps or entries.infer(backup, restoring.made_ms, has_first_password=False)
    old = entries.as_copy(replace(backup, stamps=known))
    here = AccountsFile(restoring.folder).read()
    if (own := here.stamps) is None:
        return Restored(recovered=[*old.entries])
    if _has_started_afresh(here, backup):
        here = replace(here, stamps=replace(own, unrecorded_ms=0))
    elif own.unrecorded_ms >= restoring.made_ms:
        # Release 0.9 has written the file since the backup. What the file lacks was removed, and its values are newer.
        old = old.without(set(old.entries))
    merged, _ = entries.merge(here, old)
    before, after = (stamps.marks(entries.as_entries(each)) for each in (backup, merged))
    left_out: dict[str, tuple[str, ...]] = {}
    for user in backup.users:
        if (now := merged.find_user(user.name)) is None or now.role != user.role:
            left_out[entries.user_key(user.name)] = (
                "users",
                "set-role" if now else "add",
                user.name,
                "--role",
                user.role,
            )
    for token in backup.tokens:
        if entries.token_key(token) not in after:
            left_out[entries.token_key(token)] = ("tokens", "create", token.name, "--role", token.role)
    recovered = sorted(after.keys() - entries.as_entries(here).keys())
    return Restored({file.path: encode(merged)}, differing(after, before), left_out, recovered)


def _has_started_afresh(here: Accounts, backup: Accounts) -> bool:
    """Return whether the controller has created its first user again since the backup, because the file was lost."""
    first = here.find_user(FIRST_USER)
    own, old = map(entries.creation_times, (here, backup))
    return first is not None and first.made_at == min(own) and own.isdisjoint(old)
