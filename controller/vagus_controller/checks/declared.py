"""Keeps the stored checks in step with `[[checks]]` in the settings file.

The file's checks are copied into `checks.json`, which also holds what the file cannot: the ID, the chosen node, the
pinned certificate and the mute. Standby controllers and backups get them from there like any other check.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from vagus_controller.checks.editor import CheckEditor
from vagus_controller.checks.rules import copy_rules, remove_rules
from vagus_controller.checks.store import REMOVED, CheckStore
from vagus_controller.core.checks.reach import has_route
from vagus_controller.core.checks.status import CheckState
from vagus_controller.core.engine import Engine
from vagus_controller.history.uptime import Uptime
from vagus_controller.models.names import fold
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import DECLARED_FIELDS, StoredCheck
from vagus_controller.settings.check_definition import as_stored, clean_name, has_right_login, host_of, with_changes
from vagus_controller.settings.store import SettingsStore
from vagus_protocol.checks import split_text

log = logging.getLogger("vagus")

_WHO: Final = "controller.toml"
_INTERVAL_S: Final = 1.0
# Seconds for which a new check waits for the silent nodes, one of which may be the best to run it.
_GATHER_S: Final = 60.0


class DeclaredChecks:
    """As with every other setting, the leader's file counts. `now` returns the engine's monotonic time."""

    def __init__(
        self,
        engine: Engine,
        store: CheckStore,
        settings: SettingsStore,
        editor: CheckEditor,
        uptime: Uptime,
        now: Callable[[], float],
    ) -> None:
        self._engine = engine
        self._store = store
        self._settings = settings
        self._editor = editor
        self._uptime = uptime
        self._now = now
        self._applied: object = None
        self._has_seen_checks = False
        self._first_report_at = math.inf

    async def run(self) -> None:
        while True:
            await self.apply()
            await asyncio.sleep(_INTERVAL_S)

    async def apply(self) -> None:
        """Apply the file once after each reload or takeover, and again while a check waits for a node."""
        config = self._settings.file_config
        self._has_seen_checks |= bool(config.checks)
        if not (self._engine.leadership.leads and self._store.is_complete):
            self._applied = None
        elif config.checks is not self._applied:
            wanted = {clean_name(each.name): as_stored(each, config.name) for each in config.checks}
            keeping = {clean_name(each.name) for each in config.checks if each.keep_login}
            ids = self._store.ids
            is_complete, moved = self._update(wanted, keeping, config.name)
            self._applied = config.checks if is_complete else None
            for old, new in moved.items():
                if not new:
                    self._uptime.forget(ids[old])
                await self._move_rules(old, new)

    def _update(
        self, wanted: dict[str, StoredCheck], keeping: set[str], controller: str
    ) -> tuple[bool, dict[str, str]]:
        """Return whether every check has a node, and the new name of each check that was renamed or removed ("").

        The checks that `keeping` names keep their stored login.
        """
        stored, ids = self._store.checks, self._store.ids
        names = {fold(name): name for name in stored}
        kept = {names.get(fold(name)) for name in wanted}
        gone = [name for name, check in stored.items() if check.declared_by == controller and name not in kept]
        counts = Counter(check.node for name, check in stored.items() if name not in gone)
        changes: dict[str, StoredCheck] = {}
        moved: dict[str, str] = {}
        is_complete = True
        for name, entry in wanted.items():
            same = (each for each in gone if (stored[each].target, stored[each].push) == (entry.target, entry.push))
            if old := names.get(fold(name)) or next(same, ""):
                check = self._merged(stored[old], entry, keeps_login=name in keeping)
            else:
                check = replace(entry, id=self._store.new_id(name, entry))
            if old in gone:
                gone.remove(old)
            node = "" if check.push else check.node or self._choose_node(name, check, counts)
            if not (node or check.push):
                is_complete = False
                continue
            counts[node] += node != self._store.get(old).node
            changes[name] = replace(check, node=node)
            if old and old != name:
                changes[name], changes[old], moved[old] = replace(changes[name], id=ids[old]), REMOVED, name
                self._audit(node, f'check "{old}" renamed to "{name}"')
            elif changes[name] != stored.get(name):
                self._audit(node, f'check "{name}" {"changed" if old else "added"}')
        for name in gone:
            if self._has_seen_checks:
                changes[name], moved[name] = REMOVED, ""
                self._audit(stored[name].node, f'check "{name}" removed')
            else:
                # A rollback puts back a file without checks, and the next upgrade starts with that file.
                changes[name] = replace(stored[name], declared_by="")
                self._audit(stored[name].node, f'check "{name}" kept, although the file has no checks any more')
        self._store.update(changes)
        return is_complete, moved

    def _merged(self, before: StoredCheck, entry: StoredCheck, *, keeps_login: bool) -> StoredCheck:
        """The result has no node if vagus has to choose one."""
        url, text = split_text(entry.target)
        fields = {field: getattr(entry, field) for field in DECLARED_FIELDS} | {"target": url, "text": text}
        fields |= {"login": None, "token": entry.token and (before.token or entry.token)}
        if entry.login:
            fields["headers"] = entry.login.headers
        elif keeps_login and has_right_login(replace(before, target=entry.target)):
            fields["login"] = before.login
        # The checks of a replaced node stay with its successor until the file names that one.
        is_replaced = entry.node in self._engine.removed and before.pinned
        if is_replaced or (not entry.node and host_of(before.target) == host_of(entry.target)):
            fields["node"] = before.node
        return replace(with_changes(before, fields), declared_by=entry.declared_by)

    def _choose_node(self, name: str, check: StoredCheck, counts: Counter[str]) -> str:
        """Return "" if it is too early to choose."""
        now, nodes, order = self._now(), sorted(self._editor.labels()), check.order(name)
        # A URL may contain a token, and the owner does not see the choice before it is made.
        nodes = [node for node in nodes if not self._engine.rosters.restriction(node)] or ([] if check.login else nodes)
        reporting = [node for node in nodes if self._engine.checks.obstacle(node, now) is not CheckState.UNSEEN]
        self._first_report_at = min(self._first_report_at, now) if reporting else math.inf
        if not reporting or (reporting != nodes and now - self._first_report_at < _GATHER_S):
            return ""
        # No trial shows whether the choice works, so prefer the nodes in the target's own network.
        near = [node for node in reporting if has_route(self._engine.fleet, node, host_of(check.target))]
        for candidates in (near, reporting):
            with suppress(Refused):
                return self._editor.suggest(order, candidates, counts)
        # The check then shows why this node cannot run it, and becomes a blind spot.
        return (near or reporting)[0]

    async def _move_rules(self, old: str, new: str) -> None:
        try:
            if new:
                await copy_rules(self._settings, old, new, who=_WHO)
            await remove_rules(self._settings, old, who=_WHO)
        except Refused as error:
            log.error('cannot update the rules about the check "%s": %s', old, error)

    def _audit(self, node: str, text: str) -> None:
        self._engine.outbox.decision(_WHO, "settings", node, text)
