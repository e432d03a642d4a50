"""Changes the entries of each stored table as an owner would, and reads back what is in effect.

A driver's `observe` returns the values of each entry by an ID that outlasts a rename. `add` and `change` get a number
that no earlier call had. A table of named entries needs no driver of its own.
"""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import asdict, replace

from contract.controller.joining.shared_line_harness import secret_of
from contract.controller.recovery.table_host import TableHost
from support.accounts_under_test import PASSWORD
from vagus_controller.config import Channel, Threshold
from vagus_controller.joining.joiner import Claim
from vagus_controller.recovery import catalog


class Driver:
    # The values that `change` can set.
    fields: tuple[str, ...] = ()

    def __init__(self, table: catalog.Table) -> None:
        self.table = table

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.table.name})"


class Users(Driver):
    fields = ("role", "password")

    def observe(self, host: TableHost) -> dict:
        # Each controller takes the password of `operator` from its own file.
        return {
            user.name: {"role": user.role, "password": user.serial if user.name != "operator" else ""}
            for user in host.access.users
        }

    async def add(self, host: TableHost, number: int) -> None:
        await host.access.add_user(host.owner, f"user{number}", "operator", PASSWORD)

    async def change(self, host: TableHost, key: str, field: str, number: int) -> None:
        role = "viewer" if host.access.user(key).role == "operator" else "operator"
        await host.access.change_user(host.owner, key, *((role, None) if field == "role" else (None, PASSWORD)))

    async def remove(self, host: TableHost, key: str) -> None:
        await host.access.remove_user(host.owner, key)


class Tokens(Driver):
    def observe(self, host: TableHost) -> dict:
        return {token.id: {"digest": token.digest} for token, _ in host.access.tokens(host.owner)}

    async def add(self, host: TableHost, number: int) -> None:
        await host.access.add_token(host.owner, f"script {number}", "operator", None)

    async def remove(self, host: TableHost, key: str) -> None:
        await host.access.revoke_token(host.owner, key)


class Channels(Driver):
    fields = ("url", "wait_s")

    def observe(self, host: TableHost) -> dict:
        return {
            each.name: {"url": each.url or Path(each.url_file).read_text().strip(), "wait_s": each.wait_s}
            for each in host.tables[self.table].store.config.notify.channel
        }

    async def add(self, host: TableHost, number: int) -> None:
        channel = Channel(name=f"phone{number}", url=f"json://127.0.0.1/{number}")
        await host.tables[self.table].store.add_channel(channel, who="ann")

    async def change(self, host: TableHost, key: str, field: str, number: int) -> None:
        store, value = host.tables[self.table].store, f"json://127.0.0.1/{number}" if field == "url" else float(number)
        await store.change_channel(replace(store.channel(key), **{field: value}), who="ann")

    async def remove(self, host: TableHost, key: str) -> None:
        await host.tables[self.table].store.remove_channel(key, who="ann")


class Thresholds(Driver):
    fields = ("limit",)

    def observe(self, host: TableHost) -> dict:
        return {each.target: {"limit": each.load_per_core} for each in host.tables[self.table].store.config.thresholds}

    async def add(self, host: TableHost, number: int) -> None:
        await self.change(host, f"site{number}", "limit", number)

    async def change(self, host: TableHost, key: str, field: str, number: int) -> None:
        threshold = Threshold(scope="site", target=key, load_per_core=float(number))
        await host.tables[self.table].store.set_threshold(threshold, who="ann")

    async def remove(self, host: TableHost, key: str) -> None:
        await host.tables[self.table].store.remove_threshold("site", key, who="ann")


class Nodes(Driver):
    fields = ("machine",)

    def observe(self, host: TableHost) -> dict:
        joiner = host.tables[self.table]
        return {
            node.name: {"machine": (node.addresses, joiner.key_salts[node.name])} for node in joiner.node_list.nodes
        }

    async def add(self, host: TableHost, number: int) -> None:
        await self.change(host, f"pi{number}", "machine", number)

    async def change(self, host: TableHost, key: str, field: str, number: int) -> None:
        joiner = host.tables[self.table]
        line = joiner.add(key, "", "", again=True, who="ann", monitored=True).line
        claim = Claim(claimant=f"{number:064x}", tailscale_addresses=(f"100.64.{number // 250}.{number % 250 + 1}",))
        joiner.claim(secret_of(line), claim, "192.0.2.7", is_local=False)

    async def remove(self, host: TableHost, key: str) -> None:
        host.tables[self.table].remove(key, who="ann")


class Lines(Driver):
    def observe(self, host: TableHost) -> dict:
        return {line.id: {"count": line.count} for line in host.tables[self.table].lines() if line.state == "valid"}

    async def add(self, host: TableHost, number: int) -> None:
        host.tables[self.table].create(number, 86_400.0, "", who="ann")

    async def remove(self, host: TableHost, key: str) -> None:
        host.tables[self.table].revoke(key, who="ann")


class Entries(Driver):
    """Sets the text and the flags of any table of named entries."""

    def __init__(self, table: catalog.Table) -> None:
        super().__init__(table)
        self._empty = table.keep_newer.__self__.EMPTY
        defaults = asdict(self._empty)
        self.fields = tuple(name for name, value in defaults.items() if value in ("", False) and name != "id")
        self.fields = tuple(name for name in self.fields if isinstance(defaults[name], str | bool))

    def names(self, host: TableHost) -> dict[str, str]:
        entries = host.tables[self.table].entries
        return {name: name for name, entry in entries.items() if replace(entry, changed_ms=0) != self._empty}

    def observe(self, host: TableHost) -> dict:
        store = host.tables[self.table]
        return {key: asdict(replace(store.get(name), changed_ms=0)) for key, name in self.names(host).items()}

    async def add(self, host: TableHost, number: int) -> None:
        entry = replace(self._empty, **{self.fields[0]: f"text{number}"})
        await host.tables[self.table].commit(lambda: {f"entry{number}": entry})

    async def change(self, host: TableHost, key: str, field: str, number: int) -> None:
        store, name = host.tables[self.table], self.names(host)[key]
        old = getattr(store.get(name), field)
        value = not old if isinstance(old, bool) else f"text{number}"
        await store.commit(lambda: {name: replace(store.get(name), **{field: value})})

    async def remove(self, host: TableHost, key: str) -> None:
        await host.tables[self.table].commit(lambda: {self.names(host)[key]: self._empty})


class Checks(Entries):
    def __init__(self, table: catalog.Table) -> None:
        super().__init__(table)
        self.fields = ("target", "public", "node", "name")

    def names(self, host: TableHost) -> dict[str, str]:
        ids = host.tables[self.table].ids
        assert len({*ids.values()}) == len(ids), f"only one of two checks with the same ID runs: {ids}"
        return {key: name for name, key in ids.items()}

    def observe(self, host: TableHost) -> dict:
        names = self.names(host)
        return {key: values | {"id": key, "name": names[key]} for key, values in super().observe(host).items()}

    async def change(self, host: TableHost, key: str, field: str, number: int) -> None:
        if field != "name":
            return await super().change(host, key, field, number)
        store, name = host.tables[self.table], self.names(host)[key]
        await store.commit(lambda: {name: self._empty, f"renamed{number}": replace(store.get(name), id=key)})


_OWN_DRIVERS = {
    catalog.ACCOUNTS: (Users, Tokens),
    catalog.SETTINGS: (Channels, Thresholds),
    catalog.NODES: (Nodes,),
    catalog.LINES: (Lines,),
    catalog.CHECKS: (Checks,),
    catalog.SECRET_CHECKS: (Checks,),
}
DRIVERS = [driver(table) for table in catalog.TABLES for driver in _OWN_DRIVERS.get(table, (Entries,))]
