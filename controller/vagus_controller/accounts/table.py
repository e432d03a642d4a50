"""The accounts as a table that controllers share, and that a restore merges."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from vagus_controller.accounts import entries, ledger_times
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile, accounts_file, encode
from vagus_controller.accounts.model import FIRST_USER, Accounts
from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import HistoryQuery, HistoryReader
from vagus_controller.storage import formats, stamps
from vagus_controller.storage.stamped_exchange import StampedExchange
from vagus_controller.storage.stamps import TableCopy
from vagus_controller.storage.tables import Mailbox, Restored, Restoring, TableStatus, TableStore, restored

# Seconds between two looks for a change by `vagus-controller users`, while there is another controller.
_WATCH_S: Final = 2.0
_PAGE_ROWS: Final = 1000


class AccountsTable(TableStore):
    """`open_access` loads the accounts, and blocks. `access` is None until it has returned."""

    def __init__(self, open_access: Callable[[], AccessManager], history: HistoryReader) -> None:
        self._open_access = open_access
        self._history = history
        self._exchange = StampedExchange(self._adopt, self._export)
        self._watching: asyncio.Task[None] | None = None
        self.access: AccessManager | None = None

    def status(self) -> TableStatus:
        unread = self.access.read_error if self.access is not None else ""
        return TableStatus(not unread, unread or self._exchange.problem, self._exchange.notes)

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
        access = await self._dated()
        _, held_back = entries.merge(access.accounts, remote, access.own_users)
        await access.adopt(
            controller, stamps.part(remote).mark, lambda accounts: entries.merge(accounts, remote, access.own_users)[0]
        )
        return held_back

    async def _export(self) -> TableCopy:
        access = await self._dated()
        return entries.shared_copy(access.accounts, access.own_users)

    async def _dated(self) -> AccessManager:
        assert self.access is not None
        if not self.access.accounts.has_ledger_times:
            rows = await asyncio.to_thread(self._ledger_rows)
            await self.access.adopt("vagus", "ledger", lambda each: ledger_times.with_ledger_times(each, rows))
        return self.access

    def _ledger_rows(self) -> list[LedgerEntry]:
        rows: list[LedgerEntry] = []
        query = HistoryQuery(_PAGE_ROWS, action=ledger_times.ACTION)
        while page := self._history.ledger(query):
            rows += page
            query = query._replace(before=page[-1].id)
        return rows


def keep_newer(restoring: Restoring) -> Restored:
    """Merge the backup's accounts into this machine's, as if they came from another controller."""
    file, backup = accounts_file(restoring.folder), Accounts()
    if (data := restoring.backed_up(file)) is not None:
        backup = formats.parse(data, Accounts)
    known = backup.stamps or entries.infer(backup, restoring.made_ms, has_first_password=False)
    old = entries.as_copy(replace(backup, stamps=known))
    here = AccountsFile(restoring.folder).read()
    if (own := here.stamps) is None:
        return Restored()
    if _has_started_afresh(here, backup):
        here = replace(here, stamps=replace(own, unrecorded_ms=0))
    elif own.unrecorded_ms >= restoring.made_ms:
        # Release 0.9 has written the file since the backup. What the file lacks was removed, and its values are newer.
        old = old.without(set(old.entries))
    merged, _ = entries.merge(here, old)
    before, after = (stamps.marks(entries.as_entries(each)) for each in (backup, merged))
    return restored({file.path: encode(merged)}, before, after)


def _has_started_afresh(here: Accounts, backup: Accounts) -> bool:
    """Return whether the controller has created its first user again since the backup, because the file was lost."""
    first = here.find_user(FIRST_USER)
    own, old = map(entries.creation_times, (here, backup))
    return first is not None and first.made_at == min(own) and own.isdisjoint(old)
