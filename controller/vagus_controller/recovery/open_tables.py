"""Loads, replicates and saves all tables of the catalog while the controller runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

from vagus_controller.checks import push_sharing
from vagus_controller.joining.replica import Replica
from vagus_controller.recovery.catalog import TABLES, Table, TableContext
from vagus_controller.storage.tables import TableStatus, TableStore
from vagus_runtime import threads

S = TypeVar("S", bound=TableStore)

# Seconds between two writes in the background, so that many first boots share one, and a full disk is not hammered.
_SAVE_INTERVAL_S: Final = 5.0


class OpenTables:
    """`publish(topic, payload)` sends a retained message, and returns False if the broker is not connected."""

    def __init__(self, context: TableContext, publish: Callable[[str, bytes], bool]) -> None:
        config = context.config
        self._stores: dict[Table[Any], TableStore] = {}
        for table in TABLES:
            self._stores[table] = table.open(context, self._stores)
        self._used = {table.name: store for table, store in self._stores.items() if table.is_used(config)}
        self._saving: dict[str, asyncio.Task[None]] = {}
        fields = {table.name: table.field for table in TABLES if table.is_used(config)} | {push_sharing.MAILBOX: ""}
        self.replica = Replica(
            config, context.fleet_key, fields, publish, lambda text: context.log.warn(config.name, text)
        )

    def __getitem__(self, table: Table[S]) -> S:
        return cast(S, self._stores[table])

    def read(self) -> dict[Table[Any], asyncio.Future[None]]:
        """Start to load each table in a thread of its own, because the disk may hang."""
        return {table: asyncio.ensure_future(_read(table.name, store)) for table, store in self._stores.items()}

    def tick(self) -> None:
        for name, store in self._used.items():
            store.exchange(self.replica.mailboxes[name])
            if not store.is_saved and (name not in self._saving or self._saving[name].done()):
                self._saving[name] = asyncio.create_task(_save_and_wait(store))
        self.replica.publish()

    @property
    def are_saved(self) -> bool:
        return all(store.is_saved for store in self._used.values())

    def statuses(self) -> dict[str, TableStatus]:
        """Return each table's status by the name of its file."""
        return {name: store.status() for name, store in self._used.items()}

    async def flush(self, timeout_s: float) -> None:
        await asyncio.wait([asyncio.ensure_future(store.flush()) for store in self._used.values()], timeout=timeout_s)


async def _read(name: str, store: TableStore) -> None:
    await threads.run(name, store.read)
    store.on_read()


async def _save_and_wait(store: TableStore) -> None:
    await store.flush()
    await asyncio.sleep(_SAVE_INTERVAL_S)
