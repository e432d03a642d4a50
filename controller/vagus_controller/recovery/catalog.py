"""Lists the controller's stored tables, and its other state files apart from the databases.

A table needs one entry in `TABLES`. It is then loaded, replicated, checked for damage, backed up and restored.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, TypeVar

from vagus_controller.accounts import files as accounts
from vagus_controller.accounts import table as accounts_table
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.table import AccountsTable
from vagus_controller.checks.store import CheckStore, SecretChecks
from vagus_controller.config import Config
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.core.engine import Engine
from vagus_controller.history.event_log import EventLog
from vagus_controller.joining.joiner import FleetHooks, Joiner
from vagus_controller.joining.profile_store import Profiles, ProfileStore
from vagus_controller.joining.shared_joiner import LINES_FILE, SharedJoiner
from vagus_controller.notify import resolver
from vagus_controller.settings import files as settings
from vagus_controller.settings import table as settings_table
from vagus_controller.settings.store import SettingsStore
from vagus_controller.settings.table import SettingsTable
from vagus_controller.storage.formats import fallback_file
from vagus_controller.storage.state_file import StateFile
from vagus_controller.storage.tables import Restored, Restoring, TableStore
from vagus_protocol.messages import CheckOrder

S = TypeVar("S", bound=TableStore, covariant=True)


class TableContext(NamedTuple):
    """The parts of the controller that the stores use. `engine` is a function, as the engine is created after them."""

    config: Config
    fleet_key: bytes
    clock: Callable[[], float]
    log: EventLog
    engine: Callable[[], Engine]
    hooks: FleetHooks
    apply_config: Callable[[Config], None]
    standby_reason: Callable[[], str]
    open_access: Callable[[], AccessManager]

    @property
    def folder(self) -> Path:
        return self.config.http.accounts

    def apply_profiles(self, profiles: Profiles) -> None:
        self.engine().set_profiles(profiles)

    def order_checks(self, orders: Mapping[str, list[CheckOrder]], options: Mapping[str, CheckOptions]) -> None:
        self.engine().checks.set(orders, options)


@dataclass(frozen=True)
class Table(Generic[S]):
    file: Callable[[Path], StateFile]
    # Creates the store. Its second argument has the stores of the tables that are listed earlier.
    open: Callable[[TableContext, dict[Table[Any], Any]], S]
    # Merges the backup's copy with this machine's. Raises `ConfigError` if this machine's is unusable.
    keep_newer: Callable[[Restoring], Restored]
    # The field of `NodeList` in which the table travels. A table without one is encrypted.
    field: str = ""
    needs_join: bool = False

    @property
    def name(self) -> str:
        return self.file(Path()).name

    def is_used(self, config: Config) -> bool:
        return config.join is not None or not self.needs_join


SETTINGS: Final = Table(
    settings.settings_file,
    lambda c, _: SettingsTable(
        SettingsStore(c.folder, c.config, c.apply_config, c.log.decision, c.clock, c.standby_reason)
    ),
    settings_table.keep_newer,
)
ACCOUNTS: Final = Table(accounts.accounts_file, lambda c, _: AccountsTable(c.open_access), accounts_table.keep_newer)
NODES: Final = Table(
    Joiner.FILE.state_file,
    lambda c, _: Joiner(c.config, c.fleet_key, c.hooks, c.clock, c.log.decision),
    Joiner.keep_newer,
    field="content",
    needs_join=True,
)
LINES: Final = Table(
    LINES_FILE.state_file,
    lambda c, stores: SharedJoiner(c.config, c.fleet_key, stores[NODES], c.hooks, c.clock, c.log.decision, c.log.event),
    SharedJoiner.keep_newer,
    field="lines",
    needs_join=True,
)
PROFILES: Final = Table(
    ProfileStore.FILE.state_file,
    lambda c, _: ProfileStore(c.folder, c.apply_profiles, c.clock),
    ProfileStore.keep_newer,
    field="profiles",
)
CHECKS: Final = Table(
    CheckStore.FILE.state_file,
    lambda c, _: CheckStore(c.folder, c.order_checks, c.clock),
    CheckStore.keep_newer,
    field="checks",
)
SECRET_CHECKS: Final = Table(
    SecretChecks.FILE.state_file, lambda _, stores: stores[CHECKS].secret, SecretChecks.keep_newer
)
TABLES: Final[tuple[Table[TableStore], ...]] = (SETTINGS, ACCOUNTS, NODES, LINES, PROFILES, CHECKS, SECRET_CHECKS)


def all_files(config: Config) -> list[StateFile]:
    """Return every file that the controller may have written. This call blocks."""
    folder = config.http.accounts.absolute()
    versioned = (
        (settings.settings_file(folder), settings.VERSION),
        (accounts.accounts_file(folder), accounts.VERSION),
        (accounts.sessions_file(folder), accounts.VERSION),
    )
    return [
        *(table.file(folder) for table in TABLES if table.is_used(config)),
        *(fallback_file(file, version) for file, version in versioned),
        accounts.sessions_file(folder),
        *settings.url_files(folder),
        accounts.token_file(config.http.token_file),
        accounts.first_password_file(folder),
        resolver.cache_file(folder / resolver.FILE_NAME),
    ]
