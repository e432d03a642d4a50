"""Tests that a user's join lines end with the user's right to add nodes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from contract.controller.joining.shared_line_harness import CLIENT, Controller, machine, secret_of
from vagus_controller.accounts import model
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.api.join_site import JoinSite
from vagus_controller.joining.former_operators import FormerOperators
from vagus_controller.models.shared_lines import DAY_S


class Fleet(Controller):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        for name in ("ann", "bob"):
            self.add_user(name)

    def change(self, change) -> None:
        self.now += 1
        AccountsFile(self.folder, lambda: self.now).change(change)
        self.now += 1

    def add_user(self, name: str) -> None:
        user = model.User(name=name, role="operator", password="", serial=str(self.now), made_at=self.now)
        self.change(lambda accounts: model.add_user(accounts, user))

    def lines_of(self, who: str, node: str) -> list[str]:
        created = self.joiner.add(node, "", "", again=False, who=who), self.shared.create(2, DAY_S, "", who=who)
        return [secret_of(each.line) for each in created]

    def watch(self) -> FormerOperators:
        former = FormerOperators(self.joiner, self.shared)
        former.access = AccessManager(self.config.http, "token", lambda *_, **__: None, lambda: self.now)
        former.access.start()
        return former

    def downloads(self, secrets: list[str]) -> list[int]:
        """Return the status with which the join site answers each line's request for the release."""
        site, sent = JoinSite(self.joiner, None, self.shared, self.watch().before_join), []

        async def fetch(secret: str) -> None:
            messages = asyncio.Queue()
            messages.put_nowait({"type": "http.request", "body": b""})
            scope = {"type": "http", "method": "GET", "path": f"/{secret}/release/SHA256SUMS", "client": (CLIENT, 1)}
            await site({**scope, "raw_path": b"/", "query_string": b"", "headers": []}, messages.get, send)

        async def send(message) -> None:
            sent.append(message)

        for secret in secrets:
            asyncio.run(fetch(secret))
        return [message["status"] for message in sent if "status" in message]


@pytest.mark.parametrize("who", ["ann", "ann by token script"])
def test_lines_of_a_removed_user_end_even_if_the_name_returns(tmp_path: Path, who: str) -> None:
    fleet = Fleet(tmp_path)
    ended, kept = fleet.lines_of(who, "tokyo"), fleet.lines_of("bob", "oslo") + fleet.lines_of("ann@host", "rome")
    node = fleet.join(ended[1], machine(1))
    fleet.change(lambda accounts: model.remove_user(accounts, "ann"))
    fleet.add_user("ann")
    kept += fleet.lines_of(who, "paris")
    assert fleet.downloads(ended + kept) == [409] * 2 + [200] * 6
    assert node in fleet.joiner.names


def test_lines_of_a_new_viewer_end_at_once_and_for_good(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path)
    lines = fleet.lines_of("ann", "tokyo")
    fleet.change(lambda accounts: model.change_user(accounts, "ann", role="viewer"))
    fleet.watch().tick()
    assert fleet.states() == [("revoked", 0)]
    fleet.change(lambda accounts: model.change_user(accounts, "ann", role="operator"))
    fleet.start()
    assert fleet.downloads(lines) == [409, 409]
