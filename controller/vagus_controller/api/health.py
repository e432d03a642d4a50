"""Collects the controller's own problems and warnings, for /healthz and for the event log."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from time import monotonic
from typing import Final

from vagus_controller.accounts.access import AccessManager
from vagus_controller.core.detect.store.detector import token_fault
from vagus_controller.core.detect.store.facts import FileFault, FileFaultKind
from vagus_controller.core.skipping import Results
from vagus_controller.core.state import ControllerState
from vagus_controller.history.archive import Archive
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.records import Severity
from vagus_controller.mqtt.client import BrokerSession
from vagus_controller.notify.dispatcher import Dispatcher
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.recovery.monitor import FileMonitor
from vagus_controller.recovery.open_tables import OpenTables
from vagus_controller.settings.targets import unmatched_warnings

_NO_LINKS: Final = "notifications do not link to their incidents: set http.url in the settings file"


@dataclass(kw_only=True)
class ControllerHealth:
    state: ControllerState
    on_disk_problems: Callable[[Sequence[str], float, Sequence[FileFault]], None]
    event_log: EventLog
    broker: BrokerSession
    store: HistoryStore
    archive: Archive
    tables: OpenTables
    dispatcher: Dispatcher
    heartbeat: HeartbeatSender
    files: FileMonitor
    # None until the account files have been read.
    access: AccessManager | None = None
    # Warnings that have already been recorded as events.
    _reported_notes: set[str] = field(default_factory=set, init=False)
    _reported_files: list[FileFault] = field(default_factory=list, init=False)
    _unmatched: Results[None, list[str]] = field(default_factory=Results, init=False)

    def problems(self) -> list[str]:
        """Return the problems that keep this controller from working; the list is empty if it is healthy."""
        problems = self._disk_problems()
        if not self.broker.connected:
            problems.append("no broker session")
        accounts = self.access.problems if self.access is not None else []
        files = [fault.detail for fault in self._file_faults() if not fault.kind.is_usable]
        return list(dict.fromkeys(problems + files + accounts + self.dispatcher.problems()))

    def notes(self) -> list[str]:
        """Return warnings for the operator about things that do not stop the controller from working."""
        config = self.state.config
        disks = (note for note in (self.store.note, self.archive.note) if note)
        accounts = self.access.notes if self.access is not None else []
        # A notification can link to the web page only if `http.url` is set. Operators often add a notification channel
        # before they set the URL, so mention the missing URL.
        linkless = config.notify.channel and not config.http.url
        links = [_NO_LINKS] if linkless else []
        return [
            *disks,
            *accounts,
            *(note for status in self.tables.statuses().values() for note in status.notes),
            *links,
            *self.heartbeat.notes,
            *self._unmatched_settings(),
        ]

    def report(self) -> None:
        """Report this controller's disk problems to the engine, and add each new warning to the event log.

        Warnings go into the event log so that they appear on the web page. The page does not show the daemon's own log.
        """
        for database in (*self.store.pop_damaged(), *self.archive.pop_damaged()):
            self.files.on_lost_data(database)
        files, problems = self._file_faults(), self._disk_problems()
        files += [token_fault(*token) for token in self.access.ending_tokens()] if self.access is not None else []
        self.on_disk_problems(problems, monotonic(), files)
        # The verdict's own event names only the first file.
        for fault in files if len(files) > 1 or self._reported_files or problems else ():
            if fault not in self._reported_files:
                self.event_log.event("controller", "store", self.state.config.name, fault.detail, Severity.WARNING)
        self._reported_files = files
        before, self._reported_notes = self._reported_notes, set(self.notes())
        for note in sorted(self._reported_notes - before):
            if note is _NO_LINKS:
                self.event_log.event("controller", "store", self.state.config.name, note, Severity.INFO)
            else:
                self.event_log.warn(self.state.config.name, note, "store")

    def _disk_problems(self) -> list[str]:
        lists = (status.problem for status in self.tables.statuses().values() if status.is_loaded)
        return [problem for problem in (self.store.problem, self.archive.problem, *lists) if problem]

    def _file_faults(self) -> list[FileFault]:
        """Return the files that could not be loaded, and then the faults that the latest check has found in others."""
        errors = {name: status.problem for name, status in self.tables.statuses().items() if not status.is_loaded}
        unloaded = [FileFault(name, FileFaultKind.UNREADABLE, error) for name, error in errors.items() if error]
        return unloaded + [fault for fault in self.files.faults if not errors.get(fault.name)]

    def _unmatched_settings(self) -> list[str]:
        """Return a warning for each setting that names an unknown node or site.

        Each node announces its site in a retained MQTT message. The list is therefore empty until the broker has
        delivered those messages.
        """
        nodes = self.state.fleet.nodes
        if not self.broker.settled or all(state.presence is None for state in nodes.values()):
            return []
        inputs = self.state.fleet.state_inputs
        if (warnings := self._unmatched.get(None, inputs, 0.0)) is None:
            warnings = unmatched_warnings(self.state.config, {name: state.site for name, state in nodes.items()})
            self._unmatched.keep(None, inputs, math.inf, warnings)
        return warnings
