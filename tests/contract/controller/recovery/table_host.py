"""A controller's stored tables with real files, which can be restarted, backed up, restored and replicated."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

from support.accounts_under_test import PASSWORD, no_audit
from vagus_controller.accounts.access import AccessManager
from vagus_controller.joining.joiner import FleetHooks
from vagus_controller.maintenance import restore
from vagus_controller.maintenance.backup import back_up
from vagus_controller.recovery import catalog
from vagus_controller.recovery.open_tables import OpenTables
from vagus_controller.settings.loader import load

TOKEN, KEY = "a-token-of-some-length", b"\xab" * 32
SETTINGS = """
fleet = "home"
name = "{name}"
fleet_key_file = "{folder}/fleet.key"
http = {{ token_file = "{folder}/state/token", password_file = "{folder}/password" }}
store.url = "sqlite:///{folder}/state/vagus.db"
mqtt = {{ ca_file = "{folder}/ca.pem", brokers = [{{ host = "127.0.0.1", tls = true }}] }}
[join]
address = "{name}.example"
brokers = ["first.example", "second.example"]
keep_addresses = true
service_networks = ["100.64.0.0/10"]
backup_networks = ["10.88.0.0/24"]
certificate_file = "{folder}/join.pem"
release = "{folder}/release"
"""


class TableHost:
    """`folder` is named `first` or `second`. `published` has this controller's retained messages by topic."""

    def __init__(self, folder: Path, clock: Callable[[], float]) -> None:
        self.folder, self.state, self.clock, self.published = folder, folder / "state", clock, {}
        files = {
            "controller.toml": SETTINGS.format(name=folder.name, folder=folder),
            "fleet.key": KEY.hex(),
            "password": f"{PASSWORD} of {folder.name}",
            "state/token": TOKEN,
            "ca.pem": "the authority",
            "join.pem": f"sha256//{'A' * 43}=",
            "release/release.json": '{"version": "9.9"}',
            "release/SHA256SUMS": "",
        }
        for name, content in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).touch(0o600)
            (folder / name).write_text(content + "\n")
        self.config = load(folder / "controller.toml")

    async def start(self) -> None:
        context = catalog.TableContext(
            config=self.config,
            fleet_key=KEY,
            clock=self.clock,
            log=Mock(),
            engine=Mock,
            hooks=FleetHooks(set, set, Mock()),
            apply_config=no_audit,
            standby_reason=str,
            open_access=self._open_access,
        )
        self.tables = OpenTables(context, lambda topic, payload: not self.published.update({topic: payload}))
        await asyncio.gather(*self.tables.read().values())
        self.owner = self.access.authenticate_token(TOKEN, "owner")
        await self.settle()

    def _open_access(self) -> AccessManager:
        access = AccessManager(self.config.http, TOKEN, no_audit, self.clock)
        access.start()
        return access

    @property
    def access(self) -> AccessManager:
        return self.tables[catalog.ACCOUNTS].access

    async def settle(self) -> None:
        """Tick until every change is merged and published, and saved if the disk allows it."""
        for _ in range(3):
            self.tables.tick()
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    async def receive(self, messages: dict[str, bytes]) -> None:
        for topic, payload in messages.items():
            assert self.tables.replica.receive(topic, payload)
        await self.settle()

    def back_up(self, name: str) -> Path:
        back_up(self.folder / "controller.toml", self.folder / name, no_audit)
        return self.folder / name

    def lose(self, table: catalog.Table) -> None:
        with suppress(FileNotFoundError):
            table.file(self.state).delete()

    async def restore(self, file: Path) -> list[str]:
        """Run the steps of `vagus-controller restore` that write files, and return the lines that they print."""
        lines: list[str] = []
        await self.tables.flush(30)
        with file.open("rb") as stream:
            plan = restore.plan_restore(stream, file, "")
            restore.unpack(stream, restore.with_newer_state(plan, lines.append, foreign=False))
        await self.start()
        return lines
