"""The stored settings as a table that controllers share, and that a restore merges."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from vagus_controller.models.row_facts import SettingsFacts
from vagus_controller.settings import entries
from vagus_controller.settings.additions import Additions
from vagus_controller.settings.files import URLS_DIRECTORY, VERSION, read_urls, settings_file, url_file
from vagus_controller.settings.store import SettingsStore
from vagus_controller.settings.stored_format import DecodedSettings, SettingsDocument, decode
from vagus_controller.storage import formats, stamps
from vagus_controller.storage.stamped_exchange import StampedExchange
from vagus_controller.storage.tables import Mailbox, Restored, Restoring, TableStatus, TableStore, restored
from vagus_runtime import text


class SettingsTable(TableStore):
    def __init__(self, store: SettingsStore) -> None:
        self.store = store
        self._exchange = StampedExchange(store.adopt, store.export)

    def status(self) -> TableStatus:
        unread = "".join(self.store.problems)
        return TableStatus(not unread, unread or self._exchange.problem, [*self.store.notes, *self._exchange.notes])

    def read(self) -> None:
        self.store.read()

    def on_read(self) -> None:
        self.store.reload(self.store.file_config)

    def exchange(self, mailbox: Mailbox) -> None:
        if mailbox.is_shared and (history := self.store.shared_history) is not None:
            self._exchange.tick(mailbox, history)


def keep_newer(restoring: Restoring) -> Restored:
    """Bring the backup's settings back as a new change, which other controllers adopt. Keep all later entries.

    A URL is a credential, so a channel and the heartbeat keep the URL that they have now. Mutes stay as they are.
    """
    folder = restoring.folder.absolute()
    file = settings_file(folder)
    here = decode(formats.read_document(file, SettingsDocument, VERSION) or SettingsDocument())
    data = restoring.backed_up(file)
    backup = decode(formats.parse(data, SettingsDocument)) if data else DecodedSettings()
    if here.omissions or not (here.history.kept or here.history.mutes):
        return Restored()
    urls = read_urls(folder, here.history.current)
    local = entries.as_copy(here.history, urls)
    old = entries.as_copy(backup.history, _backed_up_urls(restoring, backup.history.current))
    merged = stamps.merge(local, old).copy
    wanted = dict(merged.entries)
    for key, entry in old.entries.items():
        if restoring.undoes_changes and "mute" not in entry:
            wanted[key] = entry | ({"url": wanted[key]["url"]} if entries.urls_of({key: wanted.get(key, {})}) else {})
    heartbeat = here.history.current.heartbeat
    if heartbeat is None or heartbeat.url_file not in urls:
        heartbeat = backup.history.current.heartbeat
    additions, mutes = entries.from_entries(
        wanted, replace(backup.history.current, heartbeat=heartbeat), folder / URLS_DIRECTORY
    )
    history = replace(backup.history, mutes=mutes)
    before, after = _marks(backup.history.current), _marks(additions)
    if before != after:
        at, what = restoring.now_ms / 1000, "newer settings kept by a restore"
        history = history.with_version(additions, at=at, who="vagus", what=what, facts=SettingsFacts())
    history = entries.with_stamps(history, merged.stamps, restoring.now_ms)
    in_use = {table.url_file for table in filter(None, (*additions.channels, heartbeat))}
    files = {Path(path): f"{url}\n".encode() for path, url in urls.items() if path in in_use}
    revived = sorted(key for key, entry in wanted.items() if "channel" in entry and key not in local.entries)
    return restored(files | {file.path: backup.encode(history)}, before, after)._replace(revived=revived)


def _backed_up_urls(restoring: Restoring, additions: Additions) -> dict[str, str]:
    files = {each.url_file: url_file(restoring.folder, Path(each.url_file).name) for each in additions.channels}
    contents = {path: restoring.backed_up(file) for path, file in files.items()}
    return {path: text.first_line(text.decode(data)) for path, data in contents.items() if data}


def _marks(additions: Additions) -> dict[str, object]:
    heartbeat = {"heartbeat": additions.heartbeat} if additions.heartbeat else {}
    return {**stamps.marks(entries.as_entries(additions)), **heartbeat}
