"""Tests that history rows are described from their stored facts, and that tables without facts keep working."""

from __future__ import annotations

import asyncio
from pathlib import Path
from time import time

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, MemoryOutbox
from support.settings_under_test import FILE_CONFIG, make_settings_store
from unit.controller.history.store_harness import DatabaseFile, StoreOpener, event, opened
from vagus_controller.config import Channel, HealthRule, Threshold
from vagus_controller.core.engine import Engine
from vagus_controller.history.event_log import EventLog
from vagus_controller.models.records import Severity
from vagus_controller.models.row_facts import EventFacts
from vagus_controller.models.views import HistoryQuery
from vagus_controller.settings.store import SettingsStore
from vagus_controller.views import legacy_rows
from vagus_controller.views.timeline_rows import decision_view, event_view, settings_change
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import EventDetails, EventKind

__all__ = ["opened"]

ALL = HistoryQuery(100)


@pytest.fixture
def database(tmp_path: Path) -> DatabaseFile:
    return DatabaseFile(tmp_path / "vagus.db")


def test_events_are_described_without_their_text(opened: StoreOpener, database: DatabaseFile) -> None:
    store, outbox = opened(database), MemoryOutbox()
    log = EventLog(store, lambda _: None)
    outbox.event_with_facts, outbox.verdicts = log.event_with_facts, log.verdicts
    engine = Engine(build.config(), KEY, "s1", outbox, 0.0)
    engine.on_session(True, "", 0.0)
    engine.on_message(topics.node("test", "a", "presence"), encode(build.presence("a")), 0.0)
    engine.on_settled(0.0)
    changes = {
        EventKind.TAILSCALE: EventDetails(tailscale_state="NeedsLogin"),
        EventKind.ETCD: EventDetails(etcd_term=4),
    }
    for seq, (kind, details) in enumerate(changes.items(), 1):
        sent = replace(build.event("a", "", seq=seq, age_s=3.0), kind=kind, details=details)
        engine.on_message(topics.node("test", "a", "event"), encode(sent), 0.0)
    engine.on_session(False, "refused", 1.0)
    engine.tick(2.0, time())
    store.stop()
    rows = opened(database).events(ALL)[::-1]
    tailscale, etcd, *verdicts = (event_view(replace(row, text="reworded")).summary for row in rows)
    assert (tailscale, etcd) == ("Tailscale is logged out (3 s ago)", "etcd has no leader in term 4 (3 s ago)")
    assert verdicts
    assert verdicts == [event_view(replace(row, facts=None)).summary for row in rows[2:]]


def test_text_that_only_looks_like_a_state_is_kept(opened: StoreOpener, database: DatabaseFile) -> None:
    store = opened(database)
    EventLog(store, lambda _: None).event("controller", "store", "brain", "history: left unchanged")
    store.stop()
    assert event_view(opened(database).events(ALL)[0]).summary == "history: left unchanged"


def test_changes_of_settings_are_described_without_their_text(opened: StoreOpener, database: DatabaseFile) -> None:
    store, folder = opened(database), database.file.parent
    settings = SettingsStore(folder, FILE_CONFIG, lambda _: None, EventLog(store, lambda _: None).decision, time)
    settings.read()

    async def change() -> None:
        await settings.add_channel(Channel(name="ops", url="json://localhost"), who="ana")
        await settings.change_channel(replace(settings.channel("ops"), recovery=False), who="ana")
        await settings.set_threshold(Threshold(disk_used=0.8), who="ana")
        await settings.change_limits("fleet", "", {"disk_used": None}, who="ana")
        await settings.set_health_rule(HealthRule(name="cpu"), who="ana")
        await settings.remove_health_rule(HealthRule(name="cpu"), who="ana")

    asyncio.run(change())
    store.stop()
    rows, reloaded = opened(database).ledger(ALL)[::-1][1:], make_settings_store(folder)
    summaries = [decision_view(replace(row, reason="reworded")).summary for row in rows]
    assert summaries[1] == "thresholds for the fleet set: disk 80 %"
    assert summaries == [settings_change("reworded", reloaded.facts_of(each)) for each in reloaded.versions[1:]]
    assert [row.facts for row in rows] == [legacy_rows.settings_facts(row.reason) for row in rows]


@pytest.mark.parametrize("is_writable", [True, False])
def test_tables_without_facts_are_read(opened: StoreOpener, database: DatabaseFile, *, is_writable: bool) -> None:
    store = opened(database)
    old = event(store)
    store.stop()
    for table in ("events", "ledger"):
        database.query(f"alter table {table} drop column facts")
    if not is_writable:
        # SQLite refuses to alter a view, as it refuses to alter a table on a full disk.
        database.query("alter table events rename to old_events")
        database.query("create view events as select * from old_events")
    store = opened(database)
    assert store.events(ALL) == [old]
    if is_writable:
        facts = EventFacts(state="up", reason="it answers")
        new = store.record_event(
            at=time(), source="a", kind="k", subject="s", text="t", severity=Severity.OK, facts=facts
        )
        store.stop()
        assert opened(database).events(ALL) == [new, old]
